//! The cryptography provider for handshakes between the processes of a cluster.

use rustls::crypto::{CryptoProvider, ring};

/// Returns the provider with the cluster's cipher suites. AES-128 is preferred because it has fewer
/// rounds, which matters on links that carry all of the cluster's traffic.
pub(super) fn crypto_provider() -> CryptoProvider {
    let mut provider = crate::auth::tls_provider();
    provider.cipher_suites = vec![
        ring::cipher_suite::TLS13_AES_128_GCM_SHA256,
        ring::cipher_suite::TLS13_CHACHA20_POLY1305_SHA256,
    ];
    provider
}

//! The cryptography of handshakes between the processes of a cluster.

use rustls::crypto::{CryptoProvider, ring};

/// AES-128 comes first, because its smaller number of rounds matters on links that carry
/// everything.
pub(super) fn crypto_provider() -> CryptoProvider {
    let mut provider = ring::default_provider();
    provider.cipher_suites = vec![
        ring::cipher_suite::TLS13_AES_128_GCM_SHA256,
        ring::cipher_suite::TLS13_CHACHA20_POLY1305_SHA256,
    ];
    provider
}

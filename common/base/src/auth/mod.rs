//! Authentication code that is shared between client ports and the links between nodes.

pub mod cluster_key;
pub mod pki;
pub mod unauthenticated;

use rustls::crypto::CryptoProvider;

/// Returns the cryptography for all of the store's TLS and QUIC connections.
///
/// rustls deprecates its `ring` provider because it has no post-quantum key exchange. The store
/// uses `ring` directly as well, so another provider would add a second cryptography library.
#[expect(deprecated)]
pub fn tls_provider() -> CryptoProvider {
    rustls::crypto::ring::default_provider()
}

//! The [cluster key's handshake](base::auth::cluster_key) over QUIC, and the diagnosis of failed
//! handshakes.

use std::sync::Arc;

use base::auth::cluster_key::ClusterKey;
use base::auth::cluster_key::tls::{Pin, Verifiers, sides};
use quinn::crypto::rustls::{QuicClientConfig, QuicServerConfig};
use rustls::AlertDescription;

/// Distinguishes our handshakes from those of other protocols over QUIC.
const ALPN: &[u8] = b"store";

/// The server name that every process uses. Authentication depends only on the key.
pub(crate) const SERVER_NAME: &str = "store";

/// The alert that [`Pin`] sends when it refuses the other side's key.
const REFUSAL: AlertDescription = AlertDescription::AccessDenied;

/// Returns the TLS configurations for dialling and for accepting over QUIC.
pub(crate) fn configs(key: &ClusterKey) -> (Arc<QuicClientConfig>, Arc<QuicServerConfig>) {
    configs_verified_by(key, |pin| (Arc::new(pin.clone()), Arc::new(pin)))
}

/// Like [`configs`], but with custom verifiers instead of the pinned key.
pub(crate) fn configs_verified_by(
    key: &ClusterKey,
    verifiers: impl FnOnce(Pin) -> Verifiers,
) -> (Arc<QuicClientConfig>, Arc<QuicServerConfig>) {
    let (client, server) = sides(key, ALPN, verifiers);
    let client = QuicClientConfig::try_from(client).expect("QUIC's initial cipher is enabled");
    let server = QuicServerConfig::try_from(server).expect("QUIC's initial cipher is enabled");
    (Arc::new(client), Arc::new(server))
}

/// Returns whether a handshake failed because one side rejected the other's key.
pub(crate) fn is_key_refusal(error: &quinn::ConnectionError) -> bool {
    alert(error) == Some(u8::from(REFUSAL))
}

/// Returns an explanation if a handshake failed because of either side's certificate.
pub(crate) fn certificate_refusal(error: &quinn::ConnectionError) -> Option<&'static str> {
    Some(match AlertDescription::from(alert(error)?) {
        AlertDescription::UnknownCA | AlertDescription::DecryptError => {
            "one side's certificate is not of an authority that the other side's cluster.key names"
        }
        AlertDescription::CertificateRevoked => "one side's certificate is revoked",
        AlertDescription::CertificateExpired => {
            "one side's certificate has expired, or a clock is wrong: run `store doctor` on both hosts"
        }
        AlertDescription::HandshakeFailure | AlertDescription::UnsupportedCertificate => {
            "one side's cluster.key names certificates, and the other's has a shared key"
        }
        _ => return None,
    })
}

/// Returns the TLS alert that ended a handshake, whichever side sent it.
pub(crate) fn alert(error: &quinn::ConnectionError) -> Option<u8> {
    let code = match error {
        quinn::ConnectionError::TransportError(error) => error.code,
        quinn::ConnectionError::ConnectionClosed(close) => close.error_code,
        _ => return None,
    };
    // The code is 0x0100 plus the alert (RFC 9001, section 4.8).
    u64::from(code).checked_sub(0x0100).and_then(|alert| u8::try_from(alert).ok())
}

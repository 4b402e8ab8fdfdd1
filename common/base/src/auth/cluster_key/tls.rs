//! Mutual TLS 1.3 in which both sides prove that they have the cluster key.
//!
//! A single Ed25519 key pair is derived from the cluster key, so all processes of a cluster share
//! the same pair. Each side does three things:
//!
//! - It sends the public key as a raw public key (RFC 7250). Without certificates, there are no
//!   dates, names or encodings to disagree about.
//! - It signs the handshake with the private key.
//! - It accepts only the same public key from its peer. During a key rotation, it accepts the
//!   public keys of both the old and the new cluster key.
//!
//! The client and the server sign different messages (RFC 8446, section 4.4.3), so a signature
//! cannot be reflected back to its sender.
//!
//! If certificates are configured (`certificates.rs`), both sides present and verify those instead.

use std::sync::Arc;

use rustls::client::danger::{HandshakeSignatureValid, ServerCertVerified, ServerCertVerifier};
use rustls::client::{AlwaysResolvesClientRawPublicKeys, ResolvesClientCert, Resumption};
use rustls::crypto::{CryptoProvider, ring as provider, verify_tls13_signature_with_raw_key};
use rustls::pki_types::{
    CertificateDer, PrivatePkcs8KeyDer, ServerName, SubjectPublicKeyInfoDer, UnixTime,
};
use rustls::server::danger::{ClientCertVerified, ClientCertVerifier};
use rustls::server::{
    AlwaysResolvesServerRawPublicKeys, NoServerSessionStorage, ResolvesServerCert,
};
use rustls::sign::{CertifiedKey, SigningKey, SingleCertAndKey};
use rustls::{CertificateError, DigitallySignedStruct, DistinguishedName, SignatureScheme};

use super::key::ClusterKey;
use super::provider::crypto_provider;

/// The ALPN id for handshakes over TCP on client ports. Links between nodes use a different id, so
/// handshake messages from such a link are not valid here.
const ALPN_TCP: &[u8] = b"store/tcp";

/// The header of a PKCS#8 document (RFC 8410, section 7) with an Ed25519 seed. The seed follows it.
const PKCS8_ED25519: [u8; 16] =
    [0x30, 0x2e, 2, 1, 0, 0x30, 5, 6, 3, 0x2b, 0x65, 0x70, 4, 0x22, 4, 0x20];

/// The verifiers for a peer that acts as the server and for a peer that acts as the client.
pub type Verifiers = (Arc<dyn ServerCertVerifier>, Arc<dyn ClientCertVerifier>);

impl ClusterKey {
    /// Returns the TLS configuration for a command-line tool that connects to a client port. Both
    /// sides prove that they have the key without revealing it. The port expects the byte
    /// `CLUSTER_KEY_MAGIC` before the handshake.
    pub fn dialling_tls(&self) -> Arc<rustls::ClientConfig> {
        Arc::new(tcp_configs(self).0)
    }

    /// Returns the TLS configuration for the server side of a client port. It accepts only
    /// command-line tools that prove that they have the key.
    pub fn accepting_tls(&self) -> Arc<rustls::ServerConfig> {
        Arc::new(tcp_configs(self).1)
    }
}

/// Builds the client and server TLS configurations for TCP.
fn tcp_configs(key: &ClusterKey) -> (rustls::ClientConfig, rustls::ServerConfig) {
    sides(key, ALPN_TCP, |pin| (Arc::new(pin.clone()), Arc::new(pin)))
}

/// The credentials that this side presents as a client and as a server.
type Credentials = (Arc<dyn ResolvesClientCert>, Arc<dyn ResolvesServerCert>);

/// Returns the credentials that this side presents, and the verifiers for its peer.
fn credentials_and_verifiers(
    key: &ClusterKey,
    verifiers: impl FnOnce(Pin) -> Verifiers,
) -> (Credentials, Verifiers) {
    if let Some(certificates) = &key.certificates {
        let own = Arc::new(SingleCertAndKey::from(certificates.own.clone()));
        return ((own.clone(), own), (certificates.clone(), certificates.verifier.clone()));
    }
    let (pair, public) = identity(key);
    let own = Arc::new(CertifiedKey::new(vec![CertificateDer::from(public.to_vec())], pair));
    let client = Arc::new(AlwaysResolvesClientRawPublicKeys::new(own.clone()));
    let server = Arc::new(AlwaysResolvesServerRawPublicKeys::new(own));
    let accepted = key.each().map(|key| identity(&key).1).collect();
    ((client, server), verifiers(Pin { accepted, provider: Arc::new(crypto_provider()) }))
}

/// Builds the client and server TLS configurations with the ALPN protocol name `alpn`.
///
/// With a shared key, `verifiers` receives the verifier for that key and may wrap it. It is not
/// called if certificates are configured.
pub fn sides(
    key: &ClusterKey,
    alpn: &[u8],
    verifiers: impl FnOnce(Pin) -> Verifiers,
) -> (rustls::ClientConfig, rustls::ServerConfig) {
    let provider = Arc::new(crypto_provider());
    let ((as_client, as_server), (servers, clients)) = credentials_and_verifiers(key, verifiers);

    let mut client = rustls::ClientConfig::builder_with_provider(provider.clone())
        .with_protocol_versions(&[&rustls::version::TLS13])
        .expect("the provider has TLS 1.3 suites")
        .dangerous()
        .with_custom_certificate_verifier(servers)
        .with_client_cert_resolver(as_client);
    client.alpn_protocols = vec![alpn.to_vec()];
    client.resumption = Resumption::disabled();
    client.enable_sni = false;

    let mut server = rustls::ServerConfig::builder_with_provider(provider)
        .with_protocol_versions(&[&rustls::version::TLS13])
        .expect("the provider has TLS 1.3 suites")
        .with_client_cert_verifier(clients)
        .with_cert_resolver(as_server);
    server.alpn_protocols = vec![alpn.to_vec()];
    server.session_storage = Arc::new(NoServerSessionStorage {});
    server.send_tls13_tickets = 0;
    (client, server)
}

/// Derives the key pair from a cluster key, and returns it with its public key.
fn identity(key: &ClusterKey) -> (Arc<dyn SigningKey>, SubjectPublicKeyInfoDer<'static>) {
    let mut seed = PKCS8_ED25519.to_vec();
    seed.extend_from_slice(&key.derive::<32>(&[b"identity"]));
    let pair = provider::sign::any_eddsa_type(&PrivatePkcs8KeyDer::from(seed))
        .expect("any 32 bytes are an Ed25519 seed");
    let public = pair.public_key().expect("an Ed25519 pair has a public key").into_owned();
    (pair, public)
}

/// A verifier that accepts only a fixed set of public keys.
#[derive(Clone, Debug)]
pub struct Pin {
    accepted: Arc<[SubjectPublicKeyInfoDer<'static>]>,
    provider: Arc<CryptoProvider>,
}

impl Pin {
    /// Returns the accepted public key that equals `presented`. Fails if there is none, or if the
    /// peer also sent `intermediates`.
    fn check(
        &self,
        presented: &CertificateDer<'_>,
        intermediates: &[CertificateDer<'_>],
    ) -> Result<&SubjectPublicKeyInfoDer<'static>, rustls::Error> {
        let found = self.accepted.iter().find(|public| public.as_ref() == presented.as_ref());
        // This error causes the TLS alert that `is_key_refusal` in the transport crate looks for.
        let refusal = CertificateError::ApplicationVerificationFailure;
        found.filter(|_| intermediates.is_empty()).ok_or_else(|| refusal.into())
    }
}

/// Implements the methods that rustls's server and client verifier traits have in common.
macro_rules! verify_signatures {
    () => {
        fn verify_tls12_signature(
            &self,
            _message: &[u8],
            _cert: &CertificateDer<'_>,
            _dss: &DigitallySignedStruct,
        ) -> Result<HandshakeSignatureValid, rustls::Error> {
            Err(rustls::PeerIncompatible::Tls12NotOffered.into())
        }

        fn verify_tls13_signature(
            &self,
            message: &[u8],
            cert: &CertificateDer<'_>,
            dss: &DigitallySignedStruct,
        ) -> Result<HandshakeSignatureValid, rustls::Error> {
            let algorithms = &self.provider.signature_verification_algorithms;
            verify_tls13_signature_with_raw_key(message, self.check(cert, &[])?, dss, algorithms)
        }

        fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
            vec![SignatureScheme::ED25519]
        }

        fn requires_raw_public_keys(&self) -> bool {
            true
        }
    };
}

impl ServerCertVerifier for Pin {
    fn verify_server_cert(
        &self,
        end_entity: &CertificateDer<'_>,
        intermediates: &[CertificateDer<'_>],
        _server_name: &ServerName<'_>,
        _ocsp_response: &[u8],
        _now: UnixTime,
    ) -> Result<ServerCertVerified, rustls::Error> {
        self.check(end_entity, intermediates)?;
        Ok(ServerCertVerified::assertion())
    }

    verify_signatures!();
}

impl ClientCertVerifier for Pin {
    fn root_hint_subjects(&self) -> &[DistinguishedName] {
        &[]
    }

    fn verify_client_cert(
        &self,
        end_entity: &CertificateDer<'_>,
        intermediates: &[CertificateDer<'_>],
        _now: UnixTime,
    ) -> Result<ClientCertVerified, rustls::Error> {
        self.check(end_entity, intermediates)?;
        Ok(ClientCertVerified::assertion())
    }

    verify_signatures!();
}

//! Authentication with certificates instead of a shared key, for deployments that have a
//! certificate authority.
//!
//! In this mode the key file contains no secret. It names this host's files instead:
//!
//! ```text
//! ca    /etc/store/ca.pem         any holder of a certificate from these authorities is a member
//! cert  /etc/store/host-1.pem     this host's certificate, followed by any intermediates
//! key   /etc/store/host-1.key     this host's private key
//! crl   /etc/store/revoked.pem    optional: certificate revocation lists
//! ```
//!
//! Both sides of a link verify the peer's certificate as a TLS client certificate. The names in the
//! certificate are ignored, because nodes can move and commands have no address.

use std::collections::BTreeMap;
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use model::limits::CERT_EXPIRY_WARNING;
use ring::digest::{SHA256, digest};
use rustls::client::danger::{HandshakeSignatureValid, ServerCertVerified, ServerCertVerifier};
use rustls::pki_types::{CertificateDer, ServerName, UnixTime};
use rustls::server::danger::ClientCertVerifier;
use rustls::server::{VerifierBuilderError, WebPkiClientVerifier};
use rustls::sign::CertifiedKey;
use rustls::{DigitallySignedStruct, SignatureScheme};

use super::provider::crypto_provider;
use crate::auth::pki::{self, PkiFile, Usage};
use crate::input::text_file::FileError;

/// The keywords that may start a line of a key file that names certificates.
const KEYWORDS: [&str; 4] = ["ca", "cert", "key", "crl"];

/// This host's certificate, and the verifier for its peers' certificates.
#[derive(Debug)]
pub struct Certificates {
    pub(super) own: Arc<CertifiedKey>,
    pub(super) verifier: Arc<dyn ClientCertVerifier>,
    /// A hash of the private key. There is no shared key in this mode, so this host derives its own
    /// secrets from this hash instead.
    pub(super) secret: [u8; 32],
    /// A hash of all the named files, used to detect changes.
    contents: [u8; 32],
}

impl PartialEq for Certificates {
    fn eq(&self, other: &Self) -> bool {
        self.contents == other.contents
    }
}

impl Eq for Certificates {}

impl Certificates {
    /// Returns whether the contents of a key file name certificates rather than shared keys.
    pub(super) fn are_named_in(text: &str) -> bool {
        let first = lines(text).next().and_then(|(_, line)| line.split_whitespace().next());
        first.is_some_and(|word| KEYWORDS.contains(&word))
    }

    /// Reads the files named in `text`. Relative paths are resolved against `dir`.
    ///
    /// # Errors
    /// Fails if a file is unusable, or if peers would reject this host's certificate. The message
    /// names the problem and the file.
    pub(super) fn read(text: &str, dir: &Path) -> Result<Self, String> {
        let files = read_named(text, dir)?;
        let file = |word| files.get(word).ok_or_else(|| format!("a line `{word} FILE` is missing"));
        let ca = file("ca")?;
        let cert = file("cert")?;
        let key = file("key")?;
        let text = |error: FileError| error.to_string();
        let roots = ca.authorities().map_err(text)?;
        let weak = ca.weak_authorities(&roots);
        if weak.len() == roots.len() {
            return Err(weak[0].to_string());
        }
        let revoked = files.get("crl").map_or(Ok(Vec::new()), PkiFile::revocation_lists);
        // While one authority is replacing another, revocation lists may exist for only one of
        // them, so allow an unknown revocation status.
        let verifier =
            WebPkiClientVerifier::builder_with_provider(roots.into(), crypto_provider().into())
                .with_crls(revoked.map_err(text)?)
                .allow_unknown_revocation_status()
                .build()
                .map_err(|error| describe_crl_error(&error))?;
        let own = pki::identity(cert, key, Usage::Client).map_err(text)?;
        let secret = hash(key.private_key().map_err(text)?.secret_der());
        let contents: Vec<_> = files.values().flat_map(|file| hash(file.bytes())).collect();

        // Verify this host's own certificate as a peer would, so that a mistake is reported now
        // instead of as failed handshakes.
        let read = Certificates { own: own.into(), verifier, secret, contents: hash(&contents) };
        let reason = match read.check(&read.own.cert, UnixTime::now()) {
            Ok(()) => return Ok(read),
            Err(rustls::Error::InvalidCertificate(reason)) => pki::explain(&reason, Usage::Client),
            Err(error) => error.to_string(),
        };
        Err(format!(
            "{} would be refused by {}: {reason}",
            cert.path().display(),
            ca.path().display()
        ))
    }

    fn check(&self, chain: &[CertificateDer<'_>], at: UnixTime) -> Result<(), rustls::Error> {
        let (first, rest) = chain.split_first().ok_or(rustls::Error::NoCertificatesPresented)?;
        self.verifier.verify_client_cert(first, rest, at).map(drop)
    }

    /// Returns whether this host's certificate will be rejected two weeks from now.
    pub(super) fn expire_soon(&self) -> bool {
        let then = Duration::from_secs(UnixTime::now().as_secs()) + CERT_EXPIRY_WARNING;
        self.check(&self.own.cert, UnixTime::since_unix_epoch(then)).is_err()
    }

    /// Returns whether any certificate in `chain` has been revoked.
    pub fn revoke(&self, chain: &[CertificateDer<'_>]) -> bool {
        self.check(chain, UnixTime::now()) == Err(rustls::CertificateError::Revoked.into())
    }
}

/// Iterates over the lines that are neither empty nor comments, with their line numbers.
fn lines(text: &str) -> impl Iterator<Item = (usize, &str)> {
    let lines = (1..).zip(text.lines().map(str::trim));
    lines.filter(|(_, line)| !line.is_empty() && !line.starts_with('#'))
}

/// Reads the files named in `text`, keyed by the keyword of their line.
fn read_named<'a>(text: &'a str, dir: &Path) -> Result<BTreeMap<&'a str, PkiFile>, String> {
    let mut files = BTreeMap::new();
    for (number, line) in lines(text) {
        // Do not quote the line in the error, because it may be a shared key.
        let named =
            line.split_once(char::is_whitespace).filter(|(word, _)| KEYWORDS.contains(word));
        let Some((word, path)) = named else {
            return Err(format!(
                "line {number} must be `ca`, `cert`, `key` or `crl`, followed by a file name"
            ));
        };
        let file = PkiFile::read(&dir.join(path.trim()));
        if files.insert(word, file.map_err(|error| format!("cannot read {error}"))?).is_some() {
            return Err(format!("there are two `{word}` lines: combine the two files into one"));
        }
    }
    Ok(files)
}

fn describe_crl_error(error: &VerifierBuilderError) -> String {
    format!(
        "a revocation list cannot be used ({error}): it must be of version 2, which `openssl ca \
         -gencrl` makes only if its configuration names a file as crlnumber"
    )
}

fn hash(bytes: &[u8]) -> [u8; 32] {
    digest(&SHA256, bytes).as_ref().try_into().expect("a SHA-256 digest is 32 bytes long")
}

impl ServerCertVerifier for Certificates {
    fn verify_server_cert(
        &self,
        end_entity: &CertificateDer<'_>,
        intermediates: &[CertificateDer<'_>],
        _server_name: &ServerName<'_>,
        _ocsp_response: &[u8],
        now: UnixTime,
    ) -> Result<ServerCertVerified, rustls::Error> {
        self.verifier.verify_client_cert(end_entity, intermediates, now)?;
        Ok(ServerCertVerified::assertion())
    }

    fn verify_tls12_signature(
        &self,
        message: &[u8],
        cert: &CertificateDer<'_>,
        dss: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, rustls::Error> {
        self.verifier.verify_tls12_signature(message, cert, dss)
    }

    fn verify_tls13_signature(
        &self,
        message: &[u8],
        cert: &CertificateDer<'_>,
        dss: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, rustls::Error> {
        self.verifier.verify_tls13_signature(message, cert, dss)
    }

    fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
        self.verifier.supported_verify_schemes()
    }
}

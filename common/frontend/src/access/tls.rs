//! TLS on a client port, implemented as a filter between the socket and the connection.
//!
//! Bytes from the socket are decrypted by a [`TlsSession`], which also encrypts the replies.
//! Everything else works as it does without TLS, so a reply still takes one write, on the thread
//! that finished the batch.

use std::io::{self, Read as _, Write as _};
use std::net::IpAddr;
use std::path::PathBuf;
use std::sync::{Arc, Mutex, MutexGuard};

use base::auth::pki::{self, PkiFile, Usage};
use base::input::text_file::FileError;
use base::os::sync::locked;
use base::telemetry::vitals::ClientCertificate;
use bytes::{Buf, BytesMut};
use cluster::control::CertificateGap;
use model::limits::CERT_EXPIRY_WARNING;
use rustls::pki_types::{CertificateDer, ServerName, UnixTime};
use rustls::server::{ParsedCertificate, WebPkiClientVerifier};
use rustls::sign::SingleCertAndKey;
use rustls::{CertificateError, ServerConfig, ServerConnection};
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::tcp::{OwnedReadHalf, OwnedWriteHalf};

/// Enough space for one TLS record: up to 16 KiB of payload, plus framing.
const RECORD_BYTES: usize = 17 * 1024;

/// The certificate and key files of a TLS port.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct TlsFiles {
    /// The server's certificate, followed by the chain that leads to a known authority (PEM).
    pub cert: PathBuf,
    /// The certificate's private key (PEM: PKCS#8, PKCS#1 or SEC1).
    pub key: PathBuf,
    /// The certificate authorities for clients (PEM). If set, clients must present a certificate
    /// that chains to one of them.
    pub client_ca: Option<PathBuf>,
}

/// The TLS configuration of a port, as loaded from its files.
pub(super) struct Tls {
    pub(super) config: Arc<ServerConfig>,
    /// The raw contents of the files, used to detect changes.
    pub(super) bytes: Vec<Vec<u8>>,
    /// Problems that make some handshakes fail, but not all.
    pub(super) warnings: Vec<FileError>,
    /// When the certificate expires, in Unix milliseconds.
    pub(super) expires_ms: Option<u64>,
    pub(super) certificate: Option<CertificateDer<'static>>,
}

impl Tls {
    pub(super) fn read(files: &TlsFiles) -> Result<Self, FileError> {
        let cert = PkiFile::read(&files.cert)?;
        let key = PkiFile::read(&files.key)?;
        let own = pki::identity(&cert, &key, Usage::Server)?;
        let mut bytes = vec![cert.bytes().to_vec(), key.bytes().to_vec()];
        // A flawed certificate is only a warning, because some TLS libraries are more lenient and
        // some clients skip verification.
        let flaw = pki::find_flaw(&own.cert, Usage::Server, UnixTime::now());
        let flaw = flaw.map(|why| format!("`client` and others refuse this certificate: {why}"));
        let mut warnings = Vec::from_iter(flaw.map(|why| FileError::new(&files.cert, why)));

        let provider = Arc::new(base::auth::tls_provider());
        let builder = ServerConfig::builder_with_provider(Arc::clone(&provider))
            .with_safe_default_protocol_versions()
            .map_err(|error| FileError::new(&files.cert, error.to_string()))?;
        let builder = match &files.client_ca {
            None => builder.with_no_client_auth(),
            Some(path) => {
                let ca = PkiFile::read(path)?;
                let roots = ca.authorities()?;
                warnings.extend(ca.weak_authorities(&roots));
                bytes.push(ca.bytes().to_vec());
                let verifier =
                    WebPkiClientVerifier::builder_with_provider(Arc::new(roots), provider).build();
                let clients = verifier.map_err(|error| FileError::new(path, error.to_string()))?;
                builder.with_client_cert_verifier(clients)
            }
        };
        let expires_ms = pki::expires_ms(&own.cert);
        let certificate = own.cert.first().cloned();
        let config = builder.with_cert_resolver(Arc::new(SingleCertAndKey::from(own)));
        Ok(Tls { config: Arc::new(config), bytes, warnings, expires_ms, certificate })
    }
}

/// Returns whether `certificate` is valid for `host`, which is a DNS name or an IP address.
pub(super) fn covers(certificate: &CertificateDer<'_>, host: &str) -> bool {
    let parsed = ParsedCertificate::try_from(certificate).ok().zip(ServerName::try_from(host).ok());
    parsed.is_some_and(|(parsed, name)| rustls::client::verify_server_name(&parsed, &name).is_ok())
}

/// Returns `None` if `certificate` is valid for `ip`, and otherwise what kind of names it covers
/// instead.
pub(super) fn certificate_gap(
    certificate: &CertificateDer<'_>,
    ip: IpAddr,
) -> Option<CertificateGap> {
    let parsed = ParsedCertificate::try_from(certificate).ok()?;
    let error = rustls::client::verify_server_name(&parsed, &ServerName::from(ip)).err()?;
    let rustls::Error::InvalidCertificate(CertificateError::NotValidForNameContext {
        presented,
        ..
    }) = error
    else {
        return None;
    };
    // rustls formats addresses like `IpAddress(10.0.0.1)`. Some of its IPv6 addresses cannot be
    // parsed.
    let mut addresses = presented.iter().filter_map(|it| it.strip_circumfix("IpAddress(", ')'));
    Some(match addresses.all(|it| it.parse().is_ok_and(|ip: IpAddr| ip.is_loopback())) {
        true => CertificateGap::OnlyNames,
        false => CertificateGap::OtherAddresses,
    })
}

/// Explains a failed handshake if the operator can do something about it. Returns `None` for cases
/// not worth logging, such as a client that disconnected or does not speak TLS.
pub(super) fn explain_handshake_error(error: &io::Error) -> Option<String> {
    Some(match error.get_ref()?.downcast_ref()? {
        rustls::Error::InvalidCertificate(refusal) => {
            format!("its certificate is refused: {}", pki::explain(refusal, Usage::Client))
        }
        rustls::Error::NoCertificatesPresented => {
            "it presented no certificate, and --tls-client-ca requires one. Clients also \
                 present none if theirs was issued by another authority, or has an unsupported \
                 key type, such as P-521"
                .to_owned()
        }
        rustls::Error::AlertReceived(alert) => {
            format!(
                "it sent the alert {alert:?}: does it know the authority and the name of \
                 --tls-cert?"
            )
        }
        rustls::Error::PeerIncompatible(why) => {
            format!("it has no TLS version, cipher or key type in common with this node ({why:?})")
        }
        _ => return None,
    })
}

/// If a handshake failed because the client's certificate has expired, returns the expiry time in
/// Unix milliseconds.
pub(super) fn expired_ms(error: &io::Error) -> Option<u64> {
    match error.get_ref()?.downcast_ref()? {
        rustls::Error::InvalidCertificate(CertificateError::ExpiredContext {
            not_after, ..
        }) => Some(not_after.as_secs() * 1000),
        _ => None,
    }
}

/// The server side of one TLS connection. Reading and writing may happen on different threads.
pub(crate) struct TlsSession(Mutex<ServerConnection>);

impl TlsSession {
    pub(super) fn new(config: Arc<ServerConfig>) -> Result<Self, rustls::Error> {
        let mut session = ServerConnection::new(config)?;
        // The callers already limit the size of replies.
        session.set_buffer_limit(None);
        Ok(TlsSession(Mutex::new(session)))
    }

    /// Performs the handshake. On entry, `input` holds the handshake bytes received so far. On
    /// return, it holds the plaintext that the client sent after the handshake.
    ///
    /// # Errors
    /// Fails if the handshake fails, for example because a required client certificate is missing,
    /// or if the client disconnects.
    pub(super) async fn handshake(
        &self,
        from: &mut OwnedReadHalf,
        to: &mut OwnedWriteHalf,
        input: &mut BytesMut,
    ) -> io::Result<()> {
        let mut sealed = BytesMut::with_capacity(RECORD_BYTES);
        sealed.extend_from_slice(input);
        input.clear();
        loop {
            let opened = self.decrypt(&mut sealed, input);
            // Send the pending output even after a failure, because the alert in it tells the
            // client why.
            let answer = take_written(&mut locked(&self.0));
            to.write_all(&answer).await?;
            opened?;
            if !locked(&self.0).is_handshaking() {
                return Ok(());
            }
            if from.read_buf(&mut sealed).await? == 0 {
                return Err(io::ErrorKind::UnexpectedEof.into());
            }
        }
    }

    /// Returns when the client's certificate expires, in Unix milliseconds.
    pub(super) fn client_expires_ms(&self) -> Option<u64> {
        pki::expires_ms(locked(&self.0).peer_certificates()?.get(..1)?)
    }

    /// Consumes the ciphertext in `sealed`, appends the plaintext to `input`, and returns the
    /// number of bytes appended.
    pub(crate) fn decrypt(&self, sealed: &mut BytesMut, input: &mut BytesMut) -> io::Result<usize> {
        let mut session = locked(&self.0);
        let before = input.len();
        while sealed.has_remaining() {
            let mut rest = &sealed[..];
            let taken = session.read_tls(&mut rest)?;
            sealed.advance(taken);
            let state = session.process_new_packets().map_err(io::Error::other)?;
            let start = input.len();
            input.resize(start + state.plaintext_bytes_to_read(), 0);
            session.reader().read_exact(&mut input[start..])?;
            if taken == 0 {
                break;
            }
        }
        Ok(input.len() - before)
    }

    /// Returns whether the client has sent `close_notify`. It may keep its socket open to wait for
    /// the remaining replies and for our own `close_notify`.
    pub(crate) fn has_ended(&self) -> bool {
        locked(&self.0).process_new_packets().is_ok_and(|state| state.peer_has_closed())
    }

    /// Consumes up to `max_bytes` bytes of `plain` and returns them encrypted.
    pub(crate) fn encrypt(&self, plain: &mut impl Buf, max_bytes: usize) -> io::Result<BytesMut> {
        let mut left = plain.remaining().min(max_bytes);
        if left == 0 {
            return Ok(BytesMut::new());
        }
        let mut session = locked(&self.0);
        let mut sealed = Vec::with_capacity(left + left / 256 + 64);
        while left > 0 {
            // Encrypting in pieces avoids a third copy of the data.
            let piece = plain.chunk().len().min(left).min(RECORD_BYTES);
            session.writer().write_all(&plain.chunk()[..piece])?;
            while session.wants_write() {
                session.write_tls(&mut sealed)?;
            }
            plain.advance(piece);
            left -= piece;
        }
        Ok(BytesMut::from(bytes::Bytes::from(sealed)))
    }

    /// Returns the `close_notify` alert, which tells the client that nothing more will be sent.
    pub(crate) fn close_notify(&self) -> Vec<u8> {
        let mut session = locked(&self.0);
        session.send_close_notify();
        take_written(&mut session)
    }
}

/// Takes the session's pending output.
fn take_written(session: &mut ServerConnection) -> Vec<u8> {
    let mut written = Vec::new();
    while session.wants_write() && session.write_tls(&mut written).is_ok() {}
    written
}

// Expiry times of the certificates that a port does not read from its own files: the host's and
// those of its clients.

/// A client certificate that has not been presented for this long is forgotten, because it may have
/// been replaced.
const FORGET_AFTER_MS: u64 = 60 * 60 * 1000;

#[derive(Default)]
pub(super) struct Expiries(Mutex<ExpiryState>);

#[derive(Default)]
struct ExpiryState {
    host_ms: Option<u64>,
    /// The most recently presented certificate that had expired or was about to, and when it was
    /// presented.
    client: Option<(ClientCertificate, u64)>,
}

impl Expiries {
    fn state(&self) -> MutexGuard<'_, ExpiryState> {
        locked(&self.0)
    }

    /// Returns when the host certificate named by the cluster key expires, in Unix milliseconds.
    pub(super) fn host_ms(&self) -> Option<u64> {
        self.state().host_ms
    }

    pub(super) fn set_host_ms(&self, expires_ms: Option<u64>) {
        self.state().host_ms = expires_ms;
    }

    /// Records a certificate that a client presented, if it has expired or expires soon.
    pub(super) fn record_client_certificate(&self, certificate: ClientCertificate, now_ms: u64) {
        if u128::from(certificate.expires_ms.saturating_sub(now_ms))
            < CERT_EXPIRY_WARNING.as_millis()
        {
            self.state().client = Some((certificate, now_ms));
        }
    }

    /// Returns a recently presented client certificate that has expired or expires soon.
    pub(super) fn client(&self, now_ms: u64) -> Option<ClientCertificate> {
        let (certificate, shown_ms) = self.state().client?;
        (now_ms < shown_ms + FORGET_AFTER_MS).then_some(certificate)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn expiring_client_certificate_is_remembered_for_an_hour() {
        let expiries = Expiries::default();
        let until = |expires_ms| ClientCertificate { from: [10, 0, 0, 1].into(), expires_ms };
        expiries.record_client_certificate(until(u64::MAX), 1000);
        assert_eq!(expiries.client(1000), None);
        expiries.record_client_certificate(until(5000), 1000);
        expiries.record_client_certificate(until(u64::MAX), 2000);
        assert_eq!(expiries.client(FORGET_AFTER_MS), Some(until(5000)));
        assert_eq!(expiries.client(FORGET_AFTER_MS + 1000), None);
    }
}

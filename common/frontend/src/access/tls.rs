//! TLS on a client port, as a filter between the socket and the connection.
//!
//! Bytes from the socket are [opened](TlsSession::open), and replies [sealed](TlsSession::seal).
//! Everything else works as without TLS. So a reply is still one write, on the thread that finished
//! the batch.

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
use model::limits::EXPIRES_SOON;
use rustls::crypto::ring as provider;
use rustls::pki_types::{CertificateDer, ServerName, UnixTime};
use rustls::server::{ParsedCertificate, WebPkiClientVerifier};
use rustls::sign::SingleCertAndKey;
use rustls::{CertificateError, ServerConfig, ServerConnection};
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::tcp::{OwnedReadHalf, OwnedWriteHalf};

/// Room for one record: at most 16 KiB, and its frame.
const RECORD_BYTES: usize = 17 * 1024;

/// The files of a port that speaks TLS.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct TlsFiles {
    /// The certificate, followed by those that lead from it to a known authority (PEM).
    pub cert: PathBuf,
    /// Its private key (PEM: PKCS#8, PKCS#1 or SEC1).
    pub key: PathBuf,
    /// The authorities for clients' certificates (PEM). If set, clients need a certificate that
    /// leads to one of them.
    pub client_ca: Option<PathBuf>,
}

/// The TLS of a port, as its files are now.
pub(super) struct Tls {
    pub(super) config: Arc<ServerConfig>,
    /// The bytes of the files.
    pub(super) bytes: Vec<Vec<u8>>,
    /// What makes some handshakes fail, but not all.
    pub(super) warnings: Vec<FileError>,
    /// When the certificate expires, in Unix milliseconds.
    pub(super) expires_ms: Option<u64>,
    pub(super) certificate: Option<CertificateDer<'static>>,
}

impl Tls {
    pub(super) fn read(files: &TlsFiles) -> Result<Self, FileError> {
        let (cert, key) = (PkiFile::read(&files.cert)?, PkiFile::read(&files.key)?);
        let own = pki::identity(&cert, &key, Usage::Server)?;
        let mut bytes = vec![cert.bytes().to_vec(), key.bytes().to_vec()];
        // The port serves all the same, as other libraries accept more, or check nothing.
        let flaw = pki::flaw(&own.cert, Usage::Server, UnixTime::now());
        let flaw = flaw.map(|why| format!("`client` and others refuse this certificate: {why}"));
        let mut warnings = Vec::from_iter(flaw.map(|why| FileError::new(&files.cert, why)));

        let provider = Arc::new(provider::default_provider());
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

/// `None` if the certificate is valid for `ip`. Otherwise, what it has instead.
pub(super) fn gap(certificate: &CertificateDer<'_>, ip: IpAddr) -> Option<CertificateGap> {
    let parsed = ParsedCertificate::try_from(certificate).ok()?;
    let error = rustls::client::verify_server_name(&parsed, &ServerName::from(ip)).err()?;
    let rustls::Error::InvalidCertificate(CertificateError::NotValidForNameContext {
        presented,
        ..
    }) = error
    else {
        return None;
    };
    // The library words them like `IpAddress(10.0.0.1)`. Not all its IPv6 addresses can be parsed.
    let mut addresses =
        presented.iter().filter_map(|it| it.strip_prefix("IpAddress(")?.strip_suffix(')'));
    Some(match addresses.all(|it| it.parse().is_ok_and(|ip: IpAddr| ip.is_loopback())) {
        true => CertificateGap::OnlyNames,
        false => CertificateGap::OtherAddresses,
    })
}

/// Why a handshake has failed, if the operator can do something about it. A client that has left,
/// or does not speak TLS at all, is not worth a line.
pub(super) fn refusal(error: &io::Error) -> Option<String> {
    Some(match error.get_ref()?.downcast_ref()? {
        rustls::Error::InvalidCertificate(refusal) => {
            format!("its certificate is refused: {}", pki::explain(refusal, Usage::Client))
        }
        rustls::Error::NoCertificatesPresented => {
            "it shows no certificate, and --tls-client-ca requires one. Clients also show none if \
             theirs is of another authority, or has a key that is not supported, such as P-521"
                .to_owned()
        }
        rustls::Error::AlertReceived(alert) => {
            format!("it says {alert:?}: does it know the authority and the name of --tls-cert?")
        }
        rustls::Error::PeerIncompatible(why) => {
            format!("it has no TLS version, cipher or kind of key in common with us ({why:?})")
        }
        _ => return None,
    })
}

/// When the client's certificate has expired, if a handshake has failed for that reason.
pub(super) fn expired_ms(error: &io::Error) -> Option<u64> {
    match error.get_ref()?.downcast_ref()? {
        rustls::Error::InvalidCertificate(CertificateError::ExpiredContext {
            not_after, ..
        }) => Some(not_after.as_secs() * 1000),
        _ => None,
    }
}

/// The server's side of one TLS connection. Reading and writing may happen on different threads.
pub(crate) struct TlsSession(Mutex<ServerConnection>);

impl TlsSession {
    pub(super) fn new(config: Arc<ServerConfig>) -> Result<Self, rustls::Error> {
        let mut session = ServerConnection::new(config)?;
        // The callers bound the size of the replies.
        session.set_buffer_limit(None);
        Ok(TlsSession(Mutex::new(session)))
    }

    /// Performs the handshake, of which the client has already sent the bytes in `input`. They are
    /// replaced by the requests that it has sent after the handshake.
    ///
    /// # Errors
    /// The client has no certificate although one is required, or has gone.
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
            let opened = self.open(&mut sealed, input);
            // The answer is sent even after a failure, because it tells the client the reason.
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

    /// When the certificate that the client has shown expires, in Unix milliseconds.
    pub(super) fn client_expires_ms(&self) -> Option<u64> {
        pki::expires_ms(locked(&self.0).peer_certificates()?.get(..1)?)
    }

    /// Takes the bytes from the socket out of `sealed`, and appends their plain text to `input`.
    /// Returns its length.
    pub(crate) fn open(&self, sealed: &mut BytesMut, input: &mut BytesMut) -> io::Result<usize> {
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

    /// Whether the client has said that it will send no more. It may keep its socket open, and wait
    /// for the answers and for the same from us.
    pub(crate) fn has_ended(&self) -> bool {
        locked(&self.0).process_new_packets().is_ok_and(|state| state.peer_has_closed())
    }

    /// Takes up to `most` bytes off `plain`. Returns them as bytes for the client.
    pub(crate) fn seal(&self, plain: &mut impl Buf, most: usize) -> io::Result<BytesMut> {
        let mut left = plain.remaining().min(most);
        if left == 0 {
            return Ok(BytesMut::new());
        }
        let mut session = locked(&self.0);
        let mut sealed = Vec::with_capacity(left + left / 256 + 64);
        while left > 0 {
            // Sealing in pieces avoids a third copy of the data.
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

    /// Returns the message that tells the client that nothing more will come.
    pub(crate) fn close_notify(&self) -> Vec<u8> {
        let mut session = locked(&self.0);
        session.send_close_notify();
        take_written(&mut session)
    }
}

/// Takes the bytes that the session has for the client.
fn take_written(session: &mut ServerConnection) -> Vec<u8> {
    let mut written = Vec::new();
    while session.wants_write() && session.write_tls(&mut written).is_ok() {}
    written
}

// When the certificates expire that a port does not read from its own files: the host's, and those
// of its clients.

/// A client's certificate is forgotten if it was not shown for this time. It may have been replaced.
const FORGET_AFTER_MS: u64 = 60 * 60 * 1000;

#[derive(Default)]
pub(super) struct Expiries(Mutex<Known>);

#[derive(Default)]
struct Known {
    host_ms: Option<u64>,
    /// The last one that was shown near or after its end, and when.
    client: Option<(ClientCertificate, u64)>,
}

impl Expiries {
    fn known(&self) -> MutexGuard<'_, Known> {
        locked(&self.0)
    }

    /// When the certificate that the cluster key names expires, in Unix milliseconds.
    pub(super) fn host_ms(&self) -> Option<u64> {
        self.known().host_ms
    }

    pub(super) fn set_host_ms(&self, expires_ms: Option<u64>) {
        self.known().host_ms = expires_ms;
    }

    /// Notes a certificate that a client has shown.
    pub(super) fn shown(&self, certificate: ClientCertificate, now_ms: u64) {
        if u128::from(certificate.expires_ms.saturating_sub(now_ms)) < EXPIRES_SOON.as_millis() {
            self.known().client = Some((certificate, now_ms));
        }
    }

    /// A certificate near or after its end that a client has shown lately.
    pub(super) fn client(&self, now_ms: u64) -> Option<ClientCertificate> {
        let (certificate, shown_ms) = self.known().client?;
        (now_ms < shown_ms + FORGET_AFTER_MS).then_some(certificate)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_certificate_near_its_end_is_remembered_for_an_hour() {
        let expiries = Expiries::default();
        let until = |expires_ms| ClientCertificate { from: [10, 0, 0, 1].into(), expires_ms };
        expiries.shown(until(u64::MAX), 1000);
        assert_eq!(expiries.client(1000), None);
        expiries.shown(until(5000), 1000);
        expiries.shown(until(u64::MAX), 2000);
        assert_eq!(expiries.client(FORGET_AFTER_MS), Some(until(5000)));
        assert_eq!(expiries.client(FORGET_AFTER_MS + 1000), None);
    }
}

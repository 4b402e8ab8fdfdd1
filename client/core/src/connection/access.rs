//! Login and TLS settings for a client. By default, a client uses neither.
//!
//! ```text
//! client --login alice.txt --tls-ca ca.pem get greeting
//! ```
//!
//! The `store` command needs no such settings, because it uses TLS to prove that it has the cluster
//! key.

use std::fmt;
use std::io::{self, ErrorKind};
use std::net::SocketAddr;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};

use base::auth::cluster_key::ClusterKey;
use base::auth::pki::{self, PkiFile, Usage};
use base::input::text_file::{self, FileError};
use base::input::{Address, RedisUrl, user_fields};
use protocol::memcached::CLUSTER_KEY_MAGIC;
use rustls::client::WebPkiServerVerifier;
use rustls::client::danger::{HandshakeSignatureValid, ServerCertVerified, ServerCertVerifier};
use rustls::pki_types::{CertificateDer, ServerName, UnixTime};
use rustls::sign::SingleCertAndKey;
use rustls::{
    AlertDescription, CertificateError, ClientConfig, ClientConnection, DigitallySignedStruct,
    Error, SignatureScheme,
};
use tokio::io::AsyncWriteExt as _;
use tokio::net::TcpStream;
use tokio_rustls::TlsConnector;
use tokio_rustls::client::TlsStream;
use tokio_util::either::Either;

use crate::error::{
    CLIENT_CERTIFICATE_REJECTED, OTHER_KEY, SERVER_CERTIFICATE_INVALID, WRONG_PASSWORD,
};

/// The TLS alerts with which a server rejects a missing or unacceptable client certificate.
const CERTIFICATE_ALERTS: [AlertDescription; 9] = [
    AlertDescription::CertificateRequired,
    AlertDescription::BadCertificate,
    AlertDescription::UnsupportedCertificate,
    AlertDescription::CertificateRevoked,
    AlertDescription::CertificateExpired,
    AlertDescription::CertificateUnknown,
    AlertDescription::UnknownCA,
    AlertDescription::DecryptError,
    AlertDescription::DecodeError,
];

/// A connection with or without TLS.
pub type Stream = Either<TcpStream, TlsStream<TcpStream>>;

/// The files and the name that a client needs for logging in and for TLS.
#[derive(Clone, Default, Debug)]
pub struct AccessArgs {
    /// A file with lines of the form `name:password`. The client logs in as its first user.
    pub login: Option<PathBuf>,
    /// A PEM file with the certificate authorities to trust. Setting it enables TLS.
    pub tls_ca: Option<PathBuf>,
    /// The name to expect in the servers' certificates. It is needed if a certificate contains
    /// neither the host name that you specified nor the server's IP address.
    pub tls_name: Option<String>,
    /// A PEM file with the client's certificate and private key.
    pub tls_identity: Option<PathBuf>,
}

/// A client's credentials and TLS settings.
#[derive(Clone, Default)]
pub struct Access {
    user: Option<User>,
    /// The TLS connector, and the name to expect in server certificates if it is not the server's
    /// IP address.
    tls: Option<(TlsConnector, Option<ServerName<'static>>)>,
    /// The verifier for server certificates, if TLS is based on certificate authorities.
    authorities: Option<Arc<WebPkiServerVerifier>>,
    /// The most likely reason for a server to reject this client's certificate, or `None` if the
    /// client has no certificate.
    rejection_hint: Option<String>,
    /// Whether TLS is used to prove possession of the cluster key.
    pub(super) uses_cluster_key: bool,
    /// The settings to fall back to if a node denies this client access.
    otherwise: Option<Arc<Access>>,
    /// The path of the Unix socket, if this client talks to a single node through one.
    #[doc(hidden)]
    pub unix_socket: Option<Arc<Path>>,
}

impl AccessArgs {
    /// Reads the files named by these options.
    ///
    /// # Errors
    /// Fails if a file cannot be read or parsed.
    pub fn read(&self) -> io::Result<Access> {
        let user = self.login.as_deref().map(User::read).transpose().map_err(invalid_input)?;
        let Some(ca) = &self.tls_ca else { return Ok(Access { user, ..Access::default() }) };
        let roots = PkiFile::read(ca).and_then(|file| file.authorities()).map_err(invalid_input)?;
        let provider = Arc::new(base::auth::tls_provider());
        let authorities =
            WebPkiServerVerifier::builder_with_provider(roots.into(), provider.clone());
        let authorities = authorities.build().map_err(io::Error::other)?;
        let config = ClientConfig::builder_with_provider(provider)
            .with_safe_default_protocol_versions()
            .map_err(io::Error::other)?
            .with_webpki_verifier(Arc::clone(&authorities));
        let (config, rejection_hint) = match &self.tls_identity {
            None => (config.with_no_client_auth(), None),
            Some(path) => {
                let (own, flaw) = identity(path).map_err(invalid_input)?;
                (config.with_client_cert_resolver(Arc::new(own)), Some(flaw))
            }
        };
        let name = self
            .tls_name
            .as_ref()
            .map(|name| name.trim().to_owned())
            .map(ServerName::try_from)
            .transpose()
            .map_err(|_| {
                let why = "--tls-name must be a host name or an address, without a port";
                io::Error::new(io::ErrorKind::InvalidInput, why)
            })?;
        let tls = Some((Arc::new(config).into(), name));
        let authorities = Some(authorities);
        Ok(Access { user, tls, authorities, rejection_hint, ..Access::default() })
    }
}

impl Access {
    /// Sets the user name and password to log in with.
    #[must_use]
    pub fn with_user(self, name: &str, password: &str) -> Self {
        Access { user: Some(User::new(name, password)), ..self }
    }

    /// Also accepts server certificates issued for these hosts, each written as `HOST` or
    /// `HOST:PORT`.
    ///
    /// By default, a server's certificate must contain its IP address. The hosts are ignored if
    /// [`AccessArgs::tls_name`] is set.
    #[must_use]
    pub fn with_host_names(self, typed: impl IntoIterator<Item = impl AsRef<str>>) -> Self {
        self.with_accepted_hosts(
            typed.into_iter().filter_map(|typed| host_name(typed.as_ref())).collect(),
        )
    }

    /// Accepts a certificate for a single server's host name or address, and sends the host name to
    /// that server (SNI).
    #[doc(hidden)]
    pub fn with_server_name(self, typed: &str, address: SocketAddr) -> Self {
        let Some(host) = host_name(typed) else { return self };
        let mut access = self.with_accepted_hosts(vec![host.clone(), address.ip().into()]);
        if let Some((_, name @ None)) = &mut access.tls {
            *name = Some(host);
        }
        access
    }

    /// Also accepts certificates for `hosts`. This has no effect unless TLS is based on certificate
    /// authorities and no server name is set.
    fn with_accepted_hosts(mut self, hosts: Vec<ServerName<'static>>) -> Self {
        if let (Some((connector, None)), Some(authorities)) = (&mut self.tls, &self.authorities) {
            let verifier = AnyOfHosts { authorities: Arc::clone(authorities), hosts };
            let mut config = ClientConfig::clone(connector.config());
            config.dangerous().set_certificate_verifier(Arc::new(verifier));
            *connector = Arc::new(config).into();
        }
        self
    }

    /// Creates settings that use the cluster key, which grants full access.
    ///
    /// Both sides prove that they have the key, so an impostor at a node's address learns nothing.
    /// Ports that are open to everyone do not support this method.
    pub fn by_key(key: &ClusterKey) -> Self {
        let connector = TlsConnector::from(key.dialling_tls());
        Access { tls: Some((connector, None)), uses_cluster_key: true, ..Access::default() }
    }

    /// Falls back to `other` at nodes that deny access with these settings. A rejected password is
    /// an error and does not cause a fallback.
    #[must_use]
    pub fn or(self, other: Access) -> Self {
        Access { otherwise: Some(Arc::new(other)), ..self }
    }

    /// Returns the same settings for connecting to the Unix socket `path`.
    #[doc(hidden)]
    pub fn at_unix_socket(self, path: Arc<Path>) -> Self {
        let other = |other: Arc<Access>| Access::clone(&other).at_unix_socket(path.clone()).into();
        Access { otherwise: self.otherwise.map(other), unix_socket: Some(path), ..self }
    }

    /// Returns the fallback settings that were set with [`or`](Self::or).
    #[doc(hidden)]
    pub fn otherwise(&self) -> Option<&Access> {
        self.otherwise.as_deref()
    }

    /// Returns whether this client logs in with a password.
    pub fn is_by_login(&self) -> bool {
        self.user.is_some()
    }

    /// Returns whether this client uses TLS.
    pub fn is_by_tls(&self) -> bool {
        self.tls.is_some()
    }

    /// Performs the TLS handshake, if this client uses TLS.
    #[doc(hidden)]
    pub async fn secure(&self, address: SocketAddr, mut stream: TcpStream) -> io::Result<Stream> {
        let Some((connector, name)) = &self.tls else { return Ok(Either::Left(stream)) };
        if self.uses_cluster_key {
            stream.write_all(&[CLUSTER_KEY_MAGIC]).await?;
        }
        let secured = connector.connect(expected_server_name(address, name), stream).await;
        Ok(Either::Right(secured.map_err(|error| self.explain(error))?))
    }

    /// Returns whether a server may still reject this client's certificate after the handshake. In
    /// TLS 1.3, the rejection arrives in place of the first reply.
    #[doc(hidden)]
    pub fn may_be_rejected_after_handshake(&self) -> bool {
        self.authorities.is_some()
    }

    /// Adds the cause and the remedy to an error about the certificate of either side.
    #[doc(hidden)]
    pub fn explain(&self, error: io::Error) -> io::Error {
        let inner = error.get_ref().and_then(|inner| inner.downcast_ref());
        let unknown_key = Error::from(CertificateError::ApplicationVerificationFailure);
        if self.uses_cluster_key && inner == Some(&unknown_key) {
            return io::Error::new(error.kind(), OTHER_KEY);
        }
        if self.authorities.is_none() {
            return error;
        }
        if let Some(rustls::Error::InvalidCertificate(refusal)) = inner {
            let why = pki::explain(refusal, Usage::Server);
            return io::Error::new(error.kind(), format!("{SERVER_CERTIFICATE_INVALID}: {why}"));
        }
        // After the handshake, the alert is available only as part of the error message.
        let text = error.to_string();
        let is_in_text =
            |alert: &_| text.contains(&rustls::Error::AlertReceived(*alert).to_string());
        let Some(alert) = CERTIFICATE_ALERTS.into_iter().find(is_in_text) else { return error };
        let why = self
            .rejection_hint
            .as_deref()
            .unwrap_or("no certificate was given; specify one with --tls-identity");
        io::Error::new(error.kind(), format!("{CLIENT_CERTIFICATE_REJECTED} ({alert:?}): {why}"))
    }

    /// Returns the error for a rejected login.
    #[doc(hidden)]
    pub fn wrong_password(&self) -> io::Error {
        let why = match self.user.as_ref().and_then(|user| user.parse_note.as_ref()) {
            Some(doubt) => format!("{WRONG_PASSWORD} ({doubt})"),
            None => WRONG_PASSWORD.to_owned(),
        };
        io::Error::new(io::ErrorKind::PermissionDenied, why)
    }

    /// Creates a TLS connection that has no socket, for callers that do their own I/O.
    #[doc(hidden)]
    pub fn tls(&self, address: SocketAddr) -> io::Result<Option<ClientConnection>> {
        let Some((connector, name)) = &self.tls else { return Ok(None) };
        let config = connector.config().clone();
        let connection = ClientConnection::new(config, expected_server_name(address, name));
        connection.map(Some).map_err(io::Error::other)
    }

    /// Returns the login requests to try, in order. As in memcached, a login is a `set` sent as the
    /// first command. Send these only to a port that requires a login, because any other port
    /// stores them as items.
    #[doc(hidden)]
    pub fn logins(&self) -> Vec<Vec<u8>> {
        self.user.as_ref().map_or_default(User::requests)
    }

    /// Returns the names and passwords to try with Redis's `AUTH`, in order. A name may be empty.
    #[doc(hidden)]
    pub fn passwords(&self) -> Vec<(String, String)> {
        self.user.as_ref().map_or_default(User::passwords)
    }

    /// Records which of the [`logins`](Self::logins) was accepted, so that it is tried first from
    /// now on.
    pub(crate) fn note_accepted(&self, login: &[u8]) {
        self.user.iter().for_each(|user| user.note_accepted(login));
    }
}

impl fmt::Debug for Access {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let user = self.user.as_ref().map(|user| &user.name);
        f.debug_struct("Access").field("user", &user).field("tls", &self.tls.is_some()).finish()
    }
}

/// Returns the name to expect in a server's certificate: `given` if it is set, and the server's IP
/// address otherwise.
fn expected_server_name(
    address: SocketAddr,
    given: &Option<ServerName<'static>>,
) -> ServerName<'static> {
    given.clone().unwrap_or_else(|| ServerName::IpAddress(address.ip().into()))
}

/// Reads this client's certificate and private key. Also returns the most likely reason why a
/// server might reject the certificate, for use in error messages.
///
/// A flawed certificate is still presented. The peer may be another product, such as Redis, which
/// accepts more certificates than this store does.
fn identity(path: &Path) -> Result<(SingleCertAndKey, String), FileError> {
    let file = PkiFile::read(path)?;
    let own = pki::identity(&file, &file, Usage::Client)?;
    let flaw = pki::find_flaw(&own.cert, Usage::Client, UnixTime::now());
    let why = flaw
        .as_deref()
        .unwrap_or("it may have been issued by another authority; see the node's log for details");
    Ok((own.into(), FileError::new(path, why).to_string()))
}

fn invalid_input(error: FileError) -> io::Error {
    io::Error::new(io::ErrorKind::InvalidInput, error)
}

// Accepts a server certificate that is valid for the server's address or for any host name that the
// user entered.
//
// A client connects to IP addresses, which come either from resolving the given names or from the
// server lists of load balancers. All of these nodes belong to one store, so each may present any
// of the given names.

#[derive(Debug)]
struct AnyOfHosts {
    authorities: Arc<WebPkiServerVerifier>,
    hosts: Vec<ServerName<'static>>,
}

impl ServerCertVerifier for AnyOfHosts {
    fn verify_server_cert(
        &self,
        own: &CertificateDer<'_>,
        intermediates: &[CertificateDer<'_>],
        address: &ServerName<'_>,
        ocsp: &[u8],
        now: UnixTime,
    ) -> Result<ServerCertVerified, Error> {
        let verify =
            |name| self.authorities.verify_server_cert(own, intermediates, name, ocsp, now);
        let mut result = verify(address);
        // Iterate in reverse so that the last error, which is the one reported, is about the first
        // name.
        for host in self.hosts.iter().rev() {
            use CertificateError::{NotValidForName, NotValidForNameContext};
            match result {
                Err(Error::InvalidCertificate(NotValidForName | NotValidForNameContext { .. })) => {
                    result = verify(host);
                }
                _ => break,
            }
        }
        result
    }

    fn verify_tls12_signature(
        &self,
        message: &[u8],
        cert: &CertificateDer<'_>,
        signed: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        self.authorities.verify_tls12_signature(message, cert, signed)
    }

    fn verify_tls13_signature(
        &self,
        message: &[u8],
        cert: &CertificateDer<'_>,
        signed: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        self.authorities.verify_tls13_signature(message, cert, signed)
    }

    fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
        self.authorities.supported_verify_schemes()
    }
}

/// Extracts the host name from `HOST` or `HOST:PORT`. Returns `None` for an IP address.
fn host_name(typed: &str) -> Option<ServerName<'static>> {
    let host = Address::parse_client_address(typed).ok().filter(Address::is_hostname)?.host;
    ServerName::try_from(host.trim_end_matches('.').to_owned()).ok()
}

// The `--login` file has lines of the form `name:password`.
//
// The file may be a memcached user file, in which everything after the first colon is the password,
// or a node's user file, in which a prefix and permissions may follow. Few lines are ambiguous. For
// those, both interpretations are tried, starting with the more likely one.

/// A user name and password.
#[derive(Clone)]
struct User {
    name: String,
    /// The login payload, `name password`, for each interpretation of the line.
    logins: Vec<String>,
    /// The index of the interpretation to try first. It is shared between connections, because a
    /// rejected login takes half a second.
    first: Arc<AtomicUsize>,
    /// A note on how the line was parsed, if its author may have meant something else.
    parse_note: Option<String>,
}

impl User {
    fn new(name: &str, password: &str) -> Self {
        let logins = vec![format!("{name} {password}")];
        User { name: name.to_owned(), logins, first: Arc::default(), parse_note: None }
    }

    /// Returns the login requests to try, in order. As in memcached, each is a `set` sent as the
    /// first command.
    fn requests(&self) -> Vec<Vec<u8>> {
        let mut requests: Vec<_> = self.logins.iter().map(|login| request(login)).collect();
        requests.rotate_left(self.first.load(Ordering::Relaxed));
        requests
    }

    /// Returns the names and passwords to try with Redis's `AUTH`, in order.
    fn passwords(&self) -> Vec<(String, String)> {
        let logins = self.logins.iter().filter_map(|login| login.split_once(' '));
        logins.map(|(name, password)| (name.to_owned(), password.to_owned())).collect()
    }

    /// Records that a server accepted this login request.
    fn note_accepted(&self, accepted: &[u8]) {
        if let Some(place) = self.logins.iter().position(|login| request(login) == accepted) {
            self.first.store(place, Ordering::Relaxed);
        }
    }

    /// Reads the first user in the file.
    fn read(path: &Path) -> Result<Self, FileError> {
        let text = text_file::read_decoded(path)
            .map_err(|error| FileError::new(path, error.to_string()))?;
        let mut lines = (1..).zip(text.lines()).filter(|(_, line)| !line.trim().starts_with('#'));
        let (number, line, user) = lines
            .find_map(|(number, line)| Some((number, line, User::parse_line(line.trim())?)))
            .ok_or_else(|| FileError::new(path, "expected a line of the form `name:password`"))?;
        let parse_note = (line.trim() != line).then(|| {
            format!(
                "in line {number} of {}, leading and trailing spaces are ignored",
                path.display()
            )
        });
        Ok(User { parse_note, ..user })
    }

    /// Parses a line of the login file, keeping each plausible interpretation of the password.
    fn parse_line(line: &str) -> Option<Self> {
        let (name, password) = line.split_once(':')?;

        // In memcached's format, everything after the first colon is the password.
        let mut user = User::new(name, password);
        let fields = user_fields(line.as_bytes());
        let fields: Vec<_> =
            fields.iter().map(|it| String::from_utf8_lossy(it.trim_ascii())).collect();

        // In a node's format, the password is only the second field. Try that first if the line
        // ends with permissions or has an escaped colon. Otherwise try it second, but only if the
        // line has at most three fields.
        if let [name, password, rest @ ..] = &fields[..] {
            let has_permissions = matches!(rest, [_, mode] if mode == "r" || mode == "rw");
            let is_likely = has_permissions || line.contains("\\:");
            if is_likely || rest.len() < 2 {
                user.logins.insert(usize::from(!is_likely), format!("{name} {password}"));
            }
        }
        user.logins.dedup();
        Some(user)
    }
}

fn request(login: &str) -> Vec<u8> {
    format!("set login 0 -1 {}\r\n{login}\r\n", login.len()).into_bytes()
}

// Login and TLS settings taken from a `redis://` or `rediss://` URL.

/// The locations of the trusted certificate authorities on Debian, Red Hat, SUSE and Alpine.
const SYSTEM_AUTHORITIES: [&str; 4] = [
    "/etc/ssl/certs/ca-certificates.crt",
    "/etc/pki/tls/certs/ca-bundle.crt",
    "/etc/ssl/ca-bundle.pem",
    "/etc/ssl/cert.pem",
];

impl AccessArgs {
    /// Reads the files named by these options, for a cluster whose `addresses` are given as the
    /// user entered them.
    ///
    /// If one of the addresses is a URL, its credentials are used unless [`login`](Self::login) is
    /// set. A `rediss://` URL trusts the system's certificate authorities unless
    /// [`tls_ca`](Self::tls_ca) is set.
    ///
    /// # Errors
    /// Fails if a file or URL is unusable.
    pub fn read_for(&self, addresses: &[impl AsRef<str>]) -> io::Result<Access> {
        let mut args = self.clone();
        if args.tls_ca.is_none() && url_among(addresses)?.is_some_and(|url| url.is_tls) {
            args.tls_ca = Some(system_authorities()?);
        }
        args.read()?.with_url_settings(addresses)
    }
}

impl Access {
    /// Adds the host names in `addresses`, along with any login or TLS that their URLs request and
    /// that is not already configured.
    pub(crate) fn with_url_settings(mut self, addresses: &[impl AsRef<str>]) -> io::Result<Self> {
        if let Some(url) = url_among(addresses)? {
            if url.is_tls && !self.is_by_tls() {
                let args = AccessArgs { tls_ca: Some(system_authorities()?), ..Default::default() };
                self = Access { user: self.user, ..args.read()? };
            }
            if let Some((name, password)) = url.login.filter(|_| !self.is_by_login()) {
                self = self.with_user(if name.is_empty() { "default" } else { &name }, &password);
            }
        }
        Ok(self.with_host_names(addresses))
    }
}

fn url_among(addresses: &[impl AsRef<str>]) -> io::Result<Option<RedisUrl>> {
    RedisUrl::first_in(addresses).map_err(|why| io::Error::new(ErrorKind::InvalidInput, why))
}

fn system_authorities() -> io::Result<PathBuf> {
    let named = std::env::var_os("SSL_CERT_FILE").filter(|path| !path.is_empty());
    let usual = || SYSTEM_AUTHORITIES.iter().map(PathBuf::from).find(|path| path.exists());
    named.map(PathBuf::from).or_else(usual).ok_or_else(|| {
        let why = "rediss:// needs a certificate authority, and none was found on this system: set \
             the variable SSL_CERT_FILE to a file that contains one";
        io::Error::new(ErrorKind::NotFound, why)
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn host_name_ignores_ip_addresses() {
        let name = |typed| host_name(typed).map(|name| name.to_str().into_owned());
        for typed in ["a.example", "a.example:5002", "a.example.:7", " memcached://a.example:7"] {
            assert_eq!(name(typed).as_deref(), Some("a.example"));
        }
        for typed in ["", "10.0.0.1", "10.0.0.1:7", "::1", "fe80::1", "[fe80::1]:7"] {
            assert_eq!(name(typed), None, "{typed}");
        }
    }

    #[test]
    fn login_line_yields_node_and_memcached_interpretations() {
        for (line, logins) in [
            ("a:pw", &["a pw"][..]),
            ("a:pw:shop/:rw", &["a pw", "a pw:shop/:rw"]),
            ("a:pw::r", &["a pw", "a pw::r"]),
            ("a:p\\:w", &["a p:w", "a p\\:w"]),
            ("a:p:w", &["a p:w", "a p"]),
            ("a:p:w:x", &["a p:w:x"]),
            ("a : pw", &["a   pw", "a pw"]),
        ] {
            assert_eq!(User::parse_line(line).unwrap().logins, logins, "{line}");
        }
    }
}

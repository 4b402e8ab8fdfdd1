//! Access control for a client port: who may connect, and what they may do.
//!
//! Three kinds of files control access, and each is optional:
//!
//! ```text
//! users      alice:secret            may do everything
//!            reports:pw:stats/:r     may read the keys that begin with stats/
//! TLS        a certificate chain and its key: the port speaks nothing but TLS
//! client CA  only clients with a certificate of this authority get in
//! ```
//!
//! Commands that manage the cluster need none of these. They prove through TLS that they have the
//! cluster key. The port proves the same, so an impostor listening on its address learns nothing.
//! The first byte of a connection selects the method:
//!
//! ```text
//! first byte   what follows
//! 1            TLS with the cluster key; then the client may do everything
//! 22           TLS with the port's certificate, if it has one
//! others       requests, unless the port has a certificate and this socket requires TLS
//! ```
//!
//! The cluster's settings add users and may require TLS ([`Access::set_settings`]).
//! [`Access::reload`] picks up changed files. If a file cannot be read or parsed, the previous
//! rules remain. Existing connections stay open unless the new rules would not admit them
//! (`gate.rs`).

mod account;
mod accounts;
mod announced;
mod client_address;
mod client_limits;
mod directives;
mod effective_rules;
mod entrances;
mod gate;
mod hashing;
mod overrides;
mod proxy;
mod saving;
mod settings;
#[cfg(test)]
mod tests;
mod tls;
mod unix_socket;
mod users_file;

use std::collections::HashSet;
use std::io;
use std::net::IpAddr;
use std::path::PathBuf;
use std::sync::atomic::{AtomicBool, AtomicUsize};
use std::sync::{Arc, Mutex, OnceLock};
use std::time::Duration;

use base::auth::cluster_key::ClusterKey;
use base::auth::unauthenticated::PendingAuth;
use base::input::text_file::{self, FileError};
use base::os::sync::locked;
use base::os::time::unix_ms;
use base::telemetry::limited_log::LimitedLog;
use base::telemetry::vitals::{ClientCertificate, Vitals};
use bytes::{Buf as _, BytesMut};
use model::limits::REQUEST_DEADLINE;
use model::settings::{
    ClusterSettings, DEFAULT_USER, PROTECTED_BY_PASSWORD, RedisConf, RequiredTls, VOTERS,
};
use protocol::Protocol;
use protocol::memcached::{CLUSTER_KEY_MAGIC, PORT_CLOSED, TLS_HANDSHAKE, TLS_REQUIRED};
use socket2::SockRef;
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::TcpStream;
use tokio::net::tcp::{OwnedReadHalf, OwnedWriteHalf};
use tokio::sync::watch;

use accounts::Accounts;
use effective_rules::SharedRules;
use entrances::Entrance;
use settings::UsersFileHasher;
use tls::{Expiries, Tls};
use users_file::UsersFile;

pub use announced::AnnounceOptions;
pub use client_address::ClientAddress;
pub(crate) use client_limits::ClientLimits;
pub(crate) use directives::{Directives, Parameter};
pub use entrances::SocketRules;
pub(crate) use gate::{Gate, Review};
pub use hashing::PasswordCheck;
pub use proxy::{Proxies, ProxySource};
pub use saving::Servers;
pub use settings::hashed_users_file;
pub use tls::TlsFiles;
pub(crate) use tls::TlsSession;
pub(crate) use unix_socket::BACKLOG;
pub use unix_socket::{UnixSocket, UnixSocketFile};

/// How long a connection keeps reading after it is closed because of an error, so that the client
/// receives the error reply instead of a reset.
pub(crate) const LINGER: Duration = Duration::from_secs(1);

// The reasons that a rejected client is given.
const PROTECTED_MODE_REASON: &str =
    "protected mode: without a password, only its own host is served";
const INTERNAL_PORT_REASON: &str = "other machines are served only at this host's port for Redis";
const UNIX_ONLY_REASON: &str = "clients are served only at the Unix socket";

/// An error from reading or parsing an access file.
pub type AccessError = FileError;

/// The files that control access to a port. By default there are none.
#[derive(Clone, PartialEq, Eq, Default, Debug)]
pub struct AccessFiles {
    /// A file of names and passwords, like that of memcached's `-Y`.
    pub users: Option<PathBuf>,
    /// The files for TLS, if the port uses it.
    pub tls: Option<TlsFiles>,
}

impl AccessFiles {
    /// Returns whether these files admit every client that can reach the port.
    pub fn are_open(&self) -> bool {
        let asks_for_certificate = self.tls.as_ref().is_some_and(|tls| tls.client_ca.is_some());
        self.users.is_none() && !asks_for_certificate
    }

    /// Reads the files and returns warnings about anything that may not work as intended. Each
    /// warning names its file and the remedy.
    ///
    /// # Errors
    /// Fails in the same cases as [`Access::load`].
    pub fn warnings(&self) -> Result<Vec<String>, AccessError> {
        Ok(FileRules::read(self)?.warnings)
    }
}

/// The parsed contents of the access files.
#[derive(Default)]
struct FileRules {
    users: Option<Arc<UsersFile>>,
    tls: Option<Arc<rustls::ServerConfig>>,
    /// The raw contents of the files, used to detect changes.
    bytes: Vec<Vec<u8>>,
    warnings: Vec<String>,
    expires_ms: Option<u64>,
    certificate: Option<rustls::pki_types::CertificateDer<'static>>,
}

/// The access rules of a client port.
#[derive(Default)]
pub struct Access {
    files: AccessFiles,
    entrances: SocketRules,
    announce: AnnounceOptions,
    /// The TLS configuration for management commands that have the cluster key.
    cluster_key_tls: Mutex<Option<Arc<rustls::ServerConfig>>>,
    file_rules: Mutex<Arc<FileRules>>,
    /// The cluster's settings. This lock also serializes changes to the rules.
    settings: Mutex<Arc<ClusterSettings>>,
    /// Whether `settings` make the cluster a shard. Connections read this without locking.
    is_shard: AtomicBool,
    /// Whether `settings` may be outdated, in which case requests for data wait.
    is_unconfirmed: AtomicBool,
    pub(crate) directives: Directives,
    servers: OnceLock<Box<dyn Servers>>,
    /// Whether the cluster's settings may remove the password that this node was started with.
    /// While this is false, that password stays in force even if the settings say that a client has
    /// removed it.
    may_lose_password: AtomicBool,
    /// The cluster's maximum value size, or 0 if it has none.
    max_value_bytes: AtomicUsize,
    /// The effective rules, which combine the files with the cluster's settings.
    shared_rules: Arc<SharedRules>,
    users_hasher: Mutex<UsersFileHasher>,
    changes: watch::Sender<()>,
    refusals: LimitedLog,
    expiries: Expiries,
}

impl Access {
    /// Reads the access files. Clients that have the cluster key `key` are admitted as well.
    ///
    /// # Errors
    /// Fails if a file cannot be read or parsed. The error names the file and the reason.
    pub fn load(files: AccessFiles, key: &ClusterKey) -> Result<Self, AccessError> {
        let file_rules = FileRules::read(&files)?;
        file_rules.warn(&FileRules::default());
        let cluster_key_tls = Mutex::new(Some(key.accepting_tls()));
        let file_rules = Mutex::new(Arc::new(file_rules));
        let access = Access { files, cluster_key_tls, file_rules, ..Access::default() };
        access.expiries.set_host_ms(key.expires_ms());
        access.recompute_rules(&ClusterSettings::default());
        Ok(access)
    }

    /// Creates the rules of a simulated host from the directives in `text`, without reading any
    /// file.
    pub fn from_directives(text: &str) -> Self {
        Access::default().with_directives(Directives::from_text(text))
    }

    /// Sets the per-socket rules of the port.
    pub(crate) fn with_entrances(self, entrances: SocketRules) -> Self {
        Access { entrances, ..self }
    }

    /// Adds the directives of a redis.conf to the rules.
    pub(crate) fn with_directives(self, directives: Directives) -> Self {
        let access = Access { directives, ..self };
        access.recompute_rules(&ClusterSettings::default());
        access
    }

    /// Replaces the cluster key that new management connections must have.
    pub fn set_key(&self, key: &ClusterKey) {
        let by_key = Some(key.accepting_tls());
        *locked(&self.cluster_key_tls) = by_key;
        self.expiries.set_host_ms(key.expires_ms());
    }

    /// Returns the certificate-related vitals, such as expiry times. All other fields have their
    /// defaults.
    pub(crate) fn vitals(&self) -> Vitals {
        Vitals {
            tls_cert_expires_ms: self.file_rules().expires_ms,
            host_cert_expires_ms: self.expiries.host_ms(),
            expiring_client_cert: self.expiries.client(unix_ms()),
            open_plain_port: self.entrances.plain_port.filter(|_| {
                self.files.required_tls() == RequiredTls::ClientCertificate
                    && !self.is_restricted()
                    && self.is_confirmed()
            }),
            ..Vitals::default()
        }
    }

    /// Reads the files again and applies any changes. Returns whether the files changed. Blocks on
    /// disk IO.
    ///
    /// # Errors
    /// Fails in the same cases as [`Access::load`], and then keeps the previous rules.
    pub fn reload(&self) -> Result<bool, AccessError> {
        self.reload_directives();
        let before = self.file_rules();
        let new = FileRules::read(&self.files)?;
        new.warn(&before);
        let is_new = before.bytes != new.bytes;
        // The warnings can change even if the files do not, because certificates expire.
        if is_new || before.warnings != new.warnings {
            *locked(&self.file_rules) = Arc::new(new);
            self.recompute_rules(&locked(&self.settings));
        }
        Ok(is_new)
    }

    fn reload_directives(&self) {
        if self.directives.reload() {
            self.recompute_rules(&locked(&self.settings));
        }
    }

    /// Returns whether there are any files to watch for changes.
    pub(crate) fn has_files(&self) -> bool {
        self.files != AccessFiles::default() || self.has_directives()
    }

    /// Returns whether every client that can reach the port is admitted.
    pub(crate) fn is_open(&self) -> bool {
        let SocketRules { plain_port, is_unix_only, .. } = self.entrances;
        (self.files.required_tls() < RequiredTls::ClientCertificate || plain_port.is_some())
            && !is_unix_only
            && !self.is_in_protected_mode()
            && self.is_open_to_plain()
    }

    fn is_open_to_plain(&self) -> bool {
        !self.needs_login() && self.closed_reason().is_none()
    }

    /// Returns whether clients need TLS or a login, or are rejected altogether.
    pub(crate) fn is_guarded(&self) -> bool {
        self.files.tls.is_some() || !self.is_open_to_plain()
    }

    /// Returns whether the client of `socket` needs TLS or a login, or is rejected altogether.
    pub(crate) fn is_guarded_at(&self, socket: &TcpStream) -> bool {
        match self.entrances.for_socket(socket) {
            Entrance::Normal => self.is_guarded(),
            Entrance::Plain => !self.is_open_to_plain(),
            Entrance::Closed => true,
        }
    }

    /// Returns the reason if the port rejects all clients.
    pub(crate) fn closed_reason(&self) -> Option<String> {
        self.shared_rules.rules().closed_reason
    }

    /// Returns whether clients must log in with a name and a password.
    pub(crate) fn needs_login(&self) -> bool {
        self.shared_rules.rules().needs_login()
    }

    /// Returns whether a client that has not logged in has less than full access.
    pub(crate) fn is_restricted(&self) -> bool {
        self.accounts()
            .is_some_and(|all| all.anonymous().is_none_or(|it| !it.scope.has_all_permissions()))
    }

    /// Returns the port's users, or `None` if access is unrestricted.
    pub(crate) fn accounts(&self) -> Option<Arc<Accounts>> {
        self.shared_rules.rules().users
    }

    /// Returns the plaintext passwords of `default` from this node's users file.
    pub(crate) fn own_default_passwords(&self) -> Vec<Vec<u8>> {
        let rules = self.file_rules();
        let all = rules.users.iter().flat_map(|users| users.with_passwords());
        all.filter(|it| it.0.name == DEFAULT_USER.as_bytes()).map(|it| it.1.to_vec()).collect()
    }

    /// Returns whether Redis's protected mode is on, whether or not a password is set.
    pub(crate) fn is_in_protected_mode(&self) -> bool {
        RedisConf(&self.directives.text()).get(PROTECTED_BY_PASSWORD).is_some()
    }

    /// Returns whether protected mode admits `client` only while the port requires a login. This
    /// applies to clients on other machines, unless they have to present a certificate.
    ///
    /// A proxy can claim any address for `client`, so the claim never makes a connection local. It
    /// can only reveal that a proxy on this machine acts for a remote client.
    fn admits_only_by_login(&self, client: ClientAddress, socket: &TcpStream) -> bool {
        let needs_certificate = || {
            self.files.required_tls() == RequiredTls::ClientCertificate
                && self.entrances.for_socket(socket) == Entrance::Normal
        };
        self.is_in_protected_mode()
            && !(is_from_this_machine(socket) && is_own_address(client.ip(), socket))
            && !needs_certificate()
    }

    /// Returns whether this is the internal port of a single-host cluster and the client is on
    /// another machine.
    fn is_internal_to(&self, socket: &TcpStream) -> bool {
        self.entrances.is_internal
            && self.settings().get(VOTERS).unwrap_or(1) == 1
            && !is_from_this_machine(socket)
    }

    /// Creates a gate for a plaintext client, with no login deadline.
    pub(crate) fn gate(&self) -> Gate {
        Gate::new(&self.shared_rules, PendingAuth::default())
    }

    /// Creates a gate for a plaintext client inherited from the previous process. Returns `None` if
    /// its entrance does not admit plaintext clients.
    pub(crate) fn readmit(
        &self,
        pending_auth: PendingAuth,
        client: ClientAddress,
        socket: &TcpStream,
    ) -> Option<Gate> {
        let is_admitted = match self.entrances.for_socket(socket) {
            Entrance::Normal => self.files.tls.is_none(),
            Entrance::Plain => true,
            Entrance::Closed => false,
        };
        let only_by_login = self.admits_only_by_login(client, socket);
        is_admitted
            .then(|| Gate::new(&self.shared_rules, pending_auth).only_by_login(only_by_login))
    }

    /// Waits until the port's settings are confirmed to be the cluster's current ones.
    pub(crate) async fn confirmed(&self) {
        // This cannot fail, because `self` owns the sender.
        let _ = self.changes().wait_for(|()| self.is_confirmed()).await;
    }

    fn file_rules(&self) -> Arc<FileRules> {
        locked(&self.file_rules).clone()
    }

    /// Waits for a client's first bytes and performs the TLS handshake if the client starts one.
    /// Returns the connection's TLS session and gate. Bytes already read for the parser are left in
    /// `input`.
    ///
    /// # Errors
    /// Fails if the client disconnects, if the port is closed to it, or if it lacks the TLS or the
    /// certificate that the port requires.
    pub(crate) async fn admit(
        &self,
        pending_auth: PendingAuth,
        client: ClientAddress,
        from: &mut OwnedReadHalf,
        to: &mut OwnedWriteHalf,
        input: &mut BytesMut,
    ) -> io::Result<(Option<TlsSession>, Gate)> {
        // The login deadline does not apply if the port requires neither TLS nor a login.
        let pending_auth = pending_auth.keep_if(self.is_guarded_at(from.as_ref()));
        if input.is_empty() && from.read_buf(input).await? == 0 {
            return Err(io::ErrorKind::UnexpectedEof.into());
        }
        // Protected mode must not reject a client before the port knows the password that the
        // cluster's settings may hold.
        let only_by_login = self.admits_only_by_login(client, from.as_ref());
        let is_protected = || only_by_login && !self.needs_login();
        if (self.is_behind() || is_protected()) && input[0] != CLUSTER_KEY_MAGIC {
            // If the settings do not arrive in time, the client's requests will wait for them
            // instead.
            let _ = tokio::time::timeout(REQUEST_DEADLINE, self.confirmed()).await;
        }

        // Determine whether TLS applies, and whether there is a reason to reject the client.
        let entrance = self.entrances.for_socket(from.as_ref());
        let is_plain = entrance == Entrance::Plain && input[0] != TLS_HANDSHAKE;
        let tls = self.file_rules().tls.clone().filter(|_| !is_plain);
        let closed = (entrance == Entrance::Closed)
            .then(|| UNIX_ONLY_REASON.to_owned())
            .or(self.closed_reason());
        let closed = closed.or_else(|| is_protected().then(|| PROTECTED_MODE_REASON.to_owned()));
        let closed = closed.or_else(|| {
            self.is_internal_to(from.as_ref()).then(|| INTERNAL_PORT_REASON.to_owned())
        });

        // The first byte selects the TLS configuration, if any. The cluster key is checked first,
        // so that management commands can connect even if the port rejects all other clients.
        let by_key = locked(&self.cluster_key_tls).clone();
        let is_by_key = input[0] == CLUSTER_KEY_MAGIC;
        let new_gate = || Gate::new(&self.shared_rules, pending_auth).only_by_login(only_by_login);
        let config = match (input[0], tls, by_key, closed) {
            (CLUSTER_KEY_MAGIC, _, Some(by_key), _) => {
                input.advance(1);
                by_key
            }
            (_, _, _, Some(why)) => {
                let line = Protocol::rejection_line(input, &format!("{PORT_CLOSED}: {why}"));
                to.write_all(line.as_bytes()).await?;
                linger(from, to).await;
                return Err(io::Error::other(why));
            }
            (TLS_HANDSHAKE, Some(tls), ..) => tls,
            (_, None, ..) => return Ok((None, new_gate())),
            (_, Some(_), ..) => {
                to.write_all(Protocol::rejection_line(input, TLS_REQUIRED).as_bytes()).await?;
                return Err(io::Error::other("it does not speak TLS"));
            }
        };
        let session = TlsSession::new(config).map_err(io::Error::other)?;
        let handshake = session.handshake(from, to, input).await;

        // Record the expiry of the client's certificate for the vitals, even if the handshake
        // failed because it has expired.
        let expires_ms =
            handshake.as_ref().map_or_else(tls::expired_ms, |()| session.client_expires_ms());
        if let Some(expires_ms) = expires_ms.filter(|_| !is_by_key) {
            self.expiries.record_client_certificate(
                ClientCertificate { from: client.ip(), expires_ms },
                unix_ms(),
            );
        }

        if let Err(error) = handshake {
            if let Some(why) = tls::explain_handshake_error(&error).filter(|_| !is_by_key) {
                self.log_failed_handshake(client, &why);
                linger(from, to).await;
            }
            return Err(error);
        }

        // A client with the cluster key gets the default gate, which allows everything.
        let gate = (!is_by_key).then(new_gate);
        Ok((Some(session), gate.unwrap_or_default()))
    }

    /// Logs a failed handshake, unless one from the same host was logged recently.
    fn log_failed_handshake(&self, client: ClientAddress, why: &str) {
        if self.refusals.should_log(client.host(), std::time::Instant::now()) {
            let why = why.replace(char::is_control, " ");
            tracing::warn!(%client, "TLS handshake with a client failed: {why}");
        }
    }
}

impl std::fmt::Debug for Access {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Access").field("files", &self.files).finish_non_exhaustive()
    }
}

impl FileRules {
    fn read(files: &AccessFiles) -> Result<Self, FileError> {
        let mut rules = FileRules::default();
        if let Some(path) = &files.users {
            let bytes = text_file::read(path)?;
            let (users, warnings) = UsersFile::parse(path, &bytes)?;
            rules.users = Some(Arc::new(users));
            rules.bytes.push(bytes);
            rules.warnings.extend(warnings.iter().map(FileError::to_string));
        }
        if let Some(files) = &files.tls {
            let Tls { config, bytes, warnings, expires_ms, certificate } = Tls::read(files)?;
            rules.certificate = certificate;
            rules.tls = Some(config);
            rules.expires_ms = expires_ms;
            rules.bytes.extend(bytes);
            rules.warnings.extend(warnings.iter().map(FileError::to_string));
        }
        Ok(rules)
    }

    /// Logs the warnings that are new compared to `before`.
    fn warn(&self, before: &FileRules) {
        let known: HashSet<_> = before.warnings.iter().collect();
        for warning in self.warnings.iter().filter(|warning| !known.contains(warning)) {
            tracing::warn!("{warning}");
        }
    }
}

/// Returns whether the peer of `socket` is on this machine. A Unix socket has no IP addresses.
fn is_from_this_machine(socket: &TcpStream) -> bool {
    match socket.peer_addr() {
        Ok(peer) => is_own_address(peer.ip(), socket),
        Err(_) => SockRef::from(socket).local_addr().is_ok_and(|it| it.is_unix()),
    }
}

/// Returns whether `ip` is a loopback address, or the address at which `socket` was accepted.
fn is_own_address(ip: IpAddr, socket: &TcpStream) -> bool {
    let ip = ip.to_canonical();
    ip.is_loopback() || socket.local_addr().is_ok_and(|own| own.ip().to_canonical() == ip)
}

/// Shuts down the write side and discards whatever the client still sends. Closing a socket with
/// unread data resets the connection, and the client could miss the error message.
async fn linger(from: &mut OwnedReadHalf, to: &mut OwnedWriteHalf) {
    let drain = async {
        to.shutdown().await?;
        tokio::io::copy(from, &mut tokio::io::sink()).await
    };
    // It does not matter whether the client closed the connection or the timeout expired.
    let _ = tokio::time::timeout(LINGER, drain).await;
}

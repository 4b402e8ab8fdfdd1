//! The endpoint, which owns the UDP socket, dials and accepts links, and closes them at shutdown.
//!
//! A [`Link`] is an authenticated QUIC connection between two nodes. It is established once both
//! sides have sent a [`Hello`], which identifies the sender and its protocol versions.

use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr, UdpSocket};
use std::sync::{Arc, Mutex};
use std::time::Duration;
use std::{fmt, io};

use base::auth::cluster_key::ClusterKey;
use base::auth::unauthenticated::{PendingAuth, UnauthenticatedTasks};
use base::os::sync::locked;
use base::telemetry::audit;
use base::telemetry::limited_log::LimitedLog;
use cluster::control::{Hello, Party};
use quinn::{ClientConfig, Connection, ConnectionError, Incoming};
use tokio::sync::{mpsc, watch};
use tokio::task::JoinSet;
use tokio::time::{Instant, MissedTickBehavior, interval, sleep_until, timeout_at};

use super::error::ConnectError;
use super::handshake::{self, HandshakeError};
use super::link::{CODE_SUPERSEDED, CODE_VERSION, Link, describe_close};
use super::settings::{self, LINK_IDLE_TIMEOUT};
use super::shared::{Identity, Shared};
use super::socket::Socket;
use super::tls::{self, SERVER_NAME};

/// How long [`Endpoint::connect`] keeps trying.
const CONNECT_TIMEOUT: Duration = Duration::from_millis(1000);

/// How long [`Endpoint::close`] waits for peers to learn of the close.
const CLOSE_TIMEOUT: Duration = Duration::from_millis(250);

/// The QUIC endpoint of one process. It is cheap to clone, and dropping the last clone closes its
/// links.
#[derive(Clone)]
pub struct Endpoint(Arc<Owner>);

struct Owner {
    shared: Arc<Shared>,
    key: Mutex<ClusterKey>,
    accepted: tokio::sync::Mutex<mpsc::Receiver<(Link, Hello)>>,
}

impl Drop for Owner {
    fn drop(&mut self) {
        self.shared.close();
    }
}

impl Endpoint {
    /// Creates an endpoint on `socket`, which peers reach at its bound address. Must be called
    /// within a tokio runtime.
    ///
    /// # Errors
    /// Fails if the socket cannot be queried or configured.
    pub fn new(socket: UdpSocket, key: &ClusterKey, hello: Hello) -> io::Result<Self> {
        let address = socket.local_addr()?;
        Self::with_advertised_addr(address, socket, key, hello)
    }

    /// Like [`new`](Self::new), for a socket that peers reach at `address`. If `hello` is `None`,
    /// no link opens until [`set_hello`](Self::set_hello) provides one.
    ///
    /// # Errors
    /// Fails if the socket cannot be queried or configured.
    pub fn with_advertised_addr(
        address: SocketAddr,
        socket: UdpSocket,
        key: &ClusterKey,
        hello: impl Into<Option<Hello>>,
    ) -> io::Result<Self> {
        settings::enlarge_buffers(&socket);
        let (client, server) = settings::client_and_server_configs(key);
        let socket = Arc::new(Socket::new(socket)?);
        let quinn = quinn::Endpoint::new_with_abstract_socket(
            settings::endpoint(key, address),
            Some(server.clone()),
            socket.clone(),
            Arc::new(quinn::TokioRuntime),
        )?;
        let shared = Arc::new(Shared {
            quinn,
            socket: Arc::downgrade(&socket),
            refusals: LimitedLog::default(),
            identity: watch::Sender::new(Identity::new(key, client, server)),
            hello: watch::Sender::new(hello.into().map(Arc::new)),
            quiet_host: Default::default(),
        });
        let (sender, accepted) = mpsc::channel(BACKLOG);
        tokio::spawn(accept_links(shared.clone(), sender));
        let key = Mutex::new(key.clone());
        Ok(Self(Arc::new(Owner { shared, key, accepted: tokio::sync::Mutex::new(accepted) })))
    }

    /// Creates an endpoint on an ephemeral port for an operator's command that talks to the node at
    /// `peer`. Must be called within a tokio runtime.
    ///
    /// # Errors
    /// Fails if the socket cannot be bound or configured.
    pub fn for_operator(peer: SocketAddr, key: &ClusterKey) -> io::Result<Self> {
        let from = match peer.ip() {
            ip if ip.is_loopback() => ip,
            IpAddr::V4(_) => Ipv4Addr::UNSPECIFIED.into(),
            IpAddr::V6(_) => Ipv6Addr::UNSPECIFIED.into(),
        };
        let hello = Hello::new(Party::Operator { name: audit::current_user_and_host() });
        Self::new(UdpSocket::bind((from, 0))?, key, hello)
    }

    /// Uses a new cluster key for all future links. Existing links stay open unless their
    /// certificates are revoked.
    ///
    /// Peers normally detect a restart at once, because the new process sends them a QUIC stateless
    /// reset. That works only if the old and the new process started with the same key. Peers
    /// therefore detect the first restart after a key change only by timeout.
    pub fn set_key(&self, key: &ClusterKey) {
        let (client, server) = settings::client_and_server_configs(key);
        self.0.shared.quinn.set_server_config(Some(server.clone()));
        self.0.shared.identity.send_replace(Identity::new(key, client, server));
        *locked(&self.0.key) = key.clone();
    }

    /// Raises the idle timeout of links dialled from now on, so that they survive a pause of
    /// several seconds.
    pub(crate) fn use_long_idle_timeout(&self) {
        let mut client = self.0.shared.identity().client.clone();
        client.transport_config(settings::transport(settings::LONG_IDLE_TIMEOUT));
        let server = self.0.shared.identity().server.clone();
        self.0.shared.identity.send_replace(Identity::new(&self.key(), client, server));
    }

    /// Makes future links with `host` send fewer keep-alive packets while idle. This is meant for
    /// nodes that share a process, where neither can vanish without the other.
    pub fn set_quiet_host(&self, host: IpAddr) {
        let _ = self.0.shared.quiet_host.set(host);
    }

    /// Returns the cluster key used for new links.
    pub fn key(&self) -> ClusterKey {
        locked(&self.0.key).clone()
    }

    /// Sets the hello message for all future links. With `None`, no link opens in either direction
    /// until the next call. Open links are unaffected.
    pub fn set_hello(&self, hello: impl Into<Option<Hello>>) {
        self.0.shared.hello.send_replace(hello.into().map(Arc::new));
    }

    /// Returns the local address of the socket.
    ///
    /// # Errors
    /// Returns any error that the socket reports.
    pub fn local_addr(&self) -> io::Result<SocketAddr> {
        self.0.shared.quinn.local_addr()
    }

    /// Dials a peer for up to a second. Returns the link and the peer's hello.
    ///
    /// # Errors
    /// Returns a [`ConnectError`] if no link could be established. The caller may retry after
    /// [`ConnectError::retry_after`].
    pub async fn connect(&self, addr: SocketAddr) -> Result<(Link, Hello), ConnectError> {
        self.connect_with_timeout(addr, CONNECT_TIMEOUT).await
    }

    /// Like [`connect`](Self::connect), with a custom timeout.
    ///
    /// # Errors
    /// Returns a [`ConnectError`] if no link could be established.
    pub async fn connect_with_timeout(
        &self,
        addr: SocketAddr,
        timeout: Duration,
    ) -> Result<(Link, Hello), ConnectError> {
        dial(&self.0.shared, addr, timeout, ATTEMPT_INTERVAL).await
    }

    /// Like [`connect`](Self::connect), for a caller that dials in a loop. The longer the peer has
    /// been absent, the fewer handshakes are started, down to one per call. QUIC retransmits the
    /// first packet of that handshake, so a peer that returns still gets a packet within half a
    /// second.
    ///
    /// # Errors
    /// Returns a [`ConnectError`] if no link could be established.
    pub async fn reconnect(
        &self,
        addr: SocketAddr,
        absent_for: Duration,
    ) -> Result<(Link, Hello), ConnectError> {
        let doublings = (absent_for.as_secs() / BACKOFF_STEP_SECS).min(MAX_DOUBLINGS);
        dial(&self.0.shared, addr, CONNECT_TIMEOUT, ATTEMPT_INTERVAL * (1 << doublings)).await
    }

    /// Like [`connect_with_timeout`](Self::connect_with_timeout), for a peer that may be too busy to
    /// answer within a second. It starts few handshakes, and both they and the link survive a pause
    /// of several seconds.
    ///
    /// # Errors
    /// Returns a [`ConnectError`] if no link could be established.
    pub async fn connect_to_busy_peer(
        &self,
        addr: SocketAddr,
        timeout: Duration,
    ) -> Result<(Link, Hello), ConnectError> {
        let shared = &self.0.shared;
        let mut config = shared.for_dialling(addr);
        config.transport_config(settings::transport(settings::LONG_IDLE_TIMEOUT));
        dial_with(shared, config, addr, timeout, CONNECT_TIMEOUT).await
    }

    /// Waits for the next incoming link whose peer has authenticated and sent its hello. Returns
    /// `None` once the endpoint is closed.
    pub async fn accept(&self) -> Option<(Link, Hello)> {
        self.0.accepted.lock().await.recv().await
    }

    /// Closes all links, waits briefly for the peers to learn of it, and releases the address.
    pub async fn close(&self) {
        self.0.shared.close();
        let _ = tokio::time::timeout(CLOSE_TIMEOUT, self.0.shared.quinn.wait_idle()).await;
        self.0.shared.socket.upgrade().iter().for_each(|socket| socket.close());
    }
}

impl fmt::Debug for Endpoint {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "Endpoint({:?})", self.local_addr())
    }
}

// Dialling peers.

/// The interval at which new handshakes are started until one is answered.
///
/// One handshake is not enough. QUIC retransmits its first packet at growing intervals, and a
/// handshake that was in progress when the peer restarted is never answered. Each handshake first
/// retransmits after 60 ms, before the next one starts, so the peer gets a packet at least every 60
/// ms.
const ATTEMPT_INTERVAL: Duration = Duration::from_millis(100);

/// `ATTEMPT_INTERVAL` doubles for each period of this length that a peer has been absent, until it
/// exceeds [`CONNECT_TIMEOUT`].
const BACKOFF_STEP_SECS: u64 = 2;
const MAX_DOUBLINGS: u64 = 4;

/// The maximum number of concurrent outgoing handshakes. It equals the number that are started
/// before the first one times out.
const MAX_ATTEMPTS: usize = (LINK_IDLE_TIMEOUT.as_millis() / ATTEMPT_INTERVAL.as_millis()) as usize;

/// The minimum time allowed for exchanging hellos after the handshake. The peer is running, so
/// giving up early would only burden a busy machine with further handshakes. If the peer vanishes,
/// [`LINK_IDLE_TIMEOUT`] ends the attempt sooner.
const HELLO_TIMEOUT: Duration = Duration::from_secs(3);

/// Dials `addr` until a link is established or `timeout` expires.
pub(crate) async fn dial(
    shared: &Shared,
    addr: SocketAddr,
    timeout: Duration,
    attempt_interval: Duration,
) -> Result<(Link, Hello), ConnectError> {
    dial_with(shared, shared.for_dialling(addr), addr, timeout, attempt_interval).await
}

async fn dial_with(
    shared: &Shared,
    config: ClientConfig,
    addr: SocketAddr,
    timeout: Duration,
    attempt_interval: Duration,
) -> Result<(Link, Hello), ConnectError> {
    let deadline = Instant::now() + timeout;
    let opened = open_connection(shared, config, addr, deadline, timeout, attempt_interval).await;
    let result = match opened {
        Ok(connection) => exchange_hellos(shared, addr, connection, deadline, timeout).await,
        Err(error) => Err(error),
    };
    if let Err(
        error @ (ConnectError::DifferentKey { .. }
        | ConnectError::Incompatible { .. }
        | ConnectError::Refused { .. }),
    ) = &result
    {
        shared.refusals.warn(addr, &error.to_string());
    }
    result
}

/// Opens an authenticated QUIC connection. Attempts start at intervals, and the first to succeed
/// wins. No hello is sent on the other attempts, so the peer never accepts them as links.
async fn open_connection(
    shared: &Shared,
    config: ClientConfig,
    addr: SocketAddr,
    deadline: Instant,
    timeout: Duration,
    attempt_interval: Duration,
) -> Result<Connection, ConnectError> {
    let mut attempts = JoinSet::new();
    let mut starts = interval(attempt_interval);
    starts.set_missed_tick_behavior(MissedTickBehavior::Delay);
    let mut last_error = None;
    loop {
        tokio::select! {
            _ = starts.tick(), if attempts.len() < MAX_ATTEMPTS => {
                let connecting = shared
                    .quinn
                    .connect_with(config.clone(), addr, SERVER_NAME)
                    .map_err(|error| to_dial_error(addr, &error))?;
                attempts.spawn(connecting);
            }
            Some(done) = attempts.join_next() => match done {
                Ok(Ok(connection)) => {
                    close_slower_attempts(attempts);
                    return Ok(connection);
                }
                Ok(Err(error)) => match to_connect_error(shared, addr, &error) {
                    // Another attempt may still succeed. Report this error only if none does.
                    Some(failure @ ConnectError::Broken { .. }) => last_error = Some(failure),
                    Some(final_failure) => return Err(final_failure),
                    None => {}
                },
                // Unreachable, because these tasks neither panic nor are cancelled before this
                // point.
                Err(_) => {}
            },
            () = sleep_until(deadline) => {
                return Err(last_error.unwrap_or(ConnectError::Timeout { addr, after: timeout }));
            }
        }
    }
}

/// Closes the slower attempts. Dropping those that are still in progress also notifies the peer.
fn close_slower_attempts(mut attempts: JoinSet<Result<Connection, ConnectionError>>) {
    while let Some(done) = attempts.try_join_next() {
        if let Ok(Ok(connection)) = done {
            connection.close(CODE_SUPERSEDED, b"another attempt was faster");
        }
    }
}

/// Exchanges hellos on a dialled connection. Allows at least [`HELLO_TIMEOUT`] for that, even if it
/// exceeds `deadline`.
async fn exchange_hellos(
    shared: &Shared,
    addr: SocketAddr,
    connection: Connection,
    deadline: Instant,
    timeout: Duration,
) -> Result<(Link, Hello), ConnectError> {
    let deadline = deadline.max(Instant::now() + HELLO_TIMEOUT);
    match timeout_at(deadline, handshake::exchange(connection, shared)).await {
        Ok(Ok(link)) => {
            shared.close_if_revoked(&link.0);
            Ok(link)
        }
        Ok(Err(HandshakeError::Refused(why))) => Err(ConnectError::Incompatible { addr, why }),
        Ok(Err(HandshakeError::Lost(error))) => Err(to_connect_error(shared, addr, &error)
            .unwrap_or(ConnectError::Timeout { addr, after: timeout })),
        Err(_) => Err(ConnectError::Timeout { addr, after: timeout }),
    }
}

/// Converts a connection error to the error for the caller. Returns `None` if no peer answered.
fn to_connect_error(
    shared: &Shared,
    addr: SocketAddr,
    error: &ConnectionError,
) -> Option<ConnectError> {
    if let Some(why) = tls::certificate_refusal(error) {
        return Some(ConnectError::Refused { addr, why: why.to_owned() });
    }
    match error {
        ConnectionError::TimedOut => None,
        ConnectionError::LocallyClosed => Some(ConnectError::Closed),
        error if tls::is_key_refusal(error) => Some(ConnectError::DifferentKey {
            addr,
            fingerprint: shared.identity().fingerprint.clone(),
        }),
        ConnectionError::ApplicationClosed(close) if close.error_code == CODE_VERSION => {
            Some(ConnectError::Incompatible { addr, why: describe_close(error) })
        }
        other => Some(ConnectError::Broken { addr, why: describe_close(other) }),
    }
}

fn to_dial_error(addr: SocketAddr, error: &quinn::ConnectError) -> ConnectError {
    match error {
        quinn::ConnectError::EndpointStopping => ConnectError::Closed,
        other => ConnectError::Unusable { addr, why: other.to_string() },
    }
}

// Accepting incoming links.

/// The maximum number of established links that the caller has not accepted yet.
pub(crate) const BACKLOG: usize = 64;

/// The maximum number of concurrent incoming handshakes. A further one evicts the oldest, so
/// stalled handshakes cannot lock out other peers. Once half this many are in progress, a peer must
/// first prove that it can receive packets at its source address.
pub(crate) const MAX_HANDSHAKES: usize = 64;

/// The maximum number of concurrent connections of any kind.
const MAX_CONNECTIONS: usize = 1024;

/// The time limit from a peer's first packet until its link is queued for the caller. It allows
/// for as much time as a busy peer takes when it dials.
pub(crate) const HANDSHAKE_TIMEOUT: Duration = CONNECT_TIMEOUT.saturating_add(HELLO_TIMEOUT);

/// Accepts links until the endpoint is closed. Each handshake runs in its own task, so a peer that
/// stalls does not delay the others.
pub(crate) async fn accept_links(shared: Arc<Shared>, links: mpsc::Sender<(Link, Hello)>) {
    let mut handshakes = UnauthenticatedTasks::default();
    while let Some(incoming) = shared.quinn.accept().await {
        if shared.quinn.open_connections() >= MAX_CONNECTIONS {
            shared.refusals.warn(incoming.remote_address(), "too many connections");
            incoming.refuse();
            continue;
        }

        // Under load, use a QUIC retry to make the peer prove that it owns its source address.
        let in_flight = handshakes.count();
        if in_flight >= MAX_HANDSHAKES / 2 && !incoming.remote_address_validated() {
            if let Err(error) = incoming.retry() {
                error.into_incoming().ignore();
            }
            continue;
        }
        if in_flight >= MAX_HANDSHAKES {
            handshakes.abort_oldest();
        }
        let shared = shared.clone();
        let links = links.clone();
        handshakes.add(|pending_auth| {
            tokio::spawn(handle_incoming(pending_auth, shared, incoming, links)).abort_handle()
        });
    }
}

/// Performs the handshake with an incoming peer and queues the link for the caller.
async fn handle_incoming(
    _pending_auth: PendingAuth,
    shared: Arc<Shared>,
    incoming: Incoming,
    links: mpsc::Sender<(Link, Hello)>,
) {
    let remote = incoming.remote_address();
    let done = async {
        if let Some(link) = accept_handshake(&shared, incoming).await {
            // This fails only if the endpoint has been dropped, which closes the link anyway.
            let _ = links.send(link).await;
        }
    };
    if tokio::time::timeout(HANDSHAKE_TIMEOUT, done).await.is_err() {
        tracing::debug!(%remote, "a peer did not finish its handshake in time");
    }
}

/// Authenticates an incoming peer and exchanges hellos. On failure, logs why and returns `None`.
async fn accept_handshake(shared: &Shared, incoming: Incoming) -> Option<(Link, Hello)> {
    let remote = incoming.remote_address();
    let accepted = async { incoming.accept_with(shared.for_accepting(remote))?.await };
    let connection = match accepted.await {
        Ok(connection) => connection,
        Err(error) => {
            log_handshake_failure(shared, remote, &error);
            return None;
        }
    };
    match handshake::exchange(connection, shared).await {
        Ok(link) => {
            shared.close_if_revoked(&link.0);
            Some(link)
        }
        Err(HandshakeError::Refused(reason)) => {
            shared.refusals.warn(remote, &reason);
            None
        }
        // The peer detected the version mismatch first.
        Err(HandshakeError::Lost(ConnectionError::ApplicationClosed(close)))
            if close.error_code == CODE_VERSION =>
        {
            shared.refusals.warn(remote, &String::from_utf8_lossy(&close.reason));
            None
        }
        Err(HandshakeError::Lost(error)) => {
            tracing::debug!(%remote, reason = describe_close(&error), "a peer left before its hello");
            None
        }
    }
}

fn log_handshake_failure(shared: &Shared, remote: SocketAddr, error: &ConnectionError) {
    if let Some(why) = tls::certificate_refusal(error) {
        return shared.refusals.warn(remote, why);
    }
    match error {
        error if tls::is_key_refusal(error) => {
            let why = format!(
                "it has a different cluster.key (ours has fingerprint {})",
                shared.identity().fingerprint
            );
            shared.refusals.warn(remote, &why);
        }
        error if tls::alert(error).is_some() => {
            shared
                .refusals
                .warn(remote, &format!("it does not prove that it has our key: {error}"));
        }
        // A dialling peer drops its other attempts once one has succeeded.
        other => tracing::debug!(%remote, reason = describe_close(other), "a handshake failed"),
    }
}

//! The owner of the UDP socket. It dials, accepts, and closes all links at the end.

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
use quinn::{Connection, ConnectionError, Incoming};
use tokio::sync::{mpsc, watch};
use tokio::task::JoinSet;
use tokio::time::{Instant, MissedTickBehavior, interval, sleep_until, timeout_at};

use super::error::ConnectError;
use super::handshake::{self, Setback};
use super::link::{CODE_SUPERSEDED, CODE_VERSION, Link, describe};
use super::settings::{self, SILENCE_LIMIT};
use super::shared::{Identity, Shared};
use super::socket::Socket;
use super::tls::{self, SERVER_NAME};

/// How long [`Endpoint::connect`] tries.
const CONNECT_TIMEOUT: Duration = Duration::from_millis(1000);

/// How long [`Endpoint::close`] waits for the peers to notice.
const CLOSE_TIMEOUT: Duration = Duration::from_millis(250);

/// The UDP side of one process. Cheap to clone. Dropping the last clone closes its links.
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
    /// Takes over a socket that others reach where it is bound. Must be called within a tokio
    /// runtime.
    ///
    /// # Errors
    /// The system's error about the socket.
    pub fn new(socket: UdpSocket, key: &ClusterKey, hello: Hello) -> io::Result<Self> {
        let address = socket.local_addr()?;
        Self::reached_at(address, socket, key, hello)
    }

    /// Like [`new`](Self::new), for a socket that others reach at `address`. Without a hello, it
    /// opens no link until [`set_hello`](Self::set_hello) gives it one.
    ///
    /// # Errors
    /// The system's error about the socket.
    pub fn reached_at(
        address: SocketAddr,
        socket: UdpSocket,
        key: &ClusterKey,
        hello: impl Into<Option<Hello>>,
    ) -> io::Result<Self> {
        settings::enlarge_buffers(&socket);
        let (client, server) = settings::sides(key);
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
            identity: watch::Sender::new(Identity::of(key, client, server)),
            hello: watch::Sender::new(hello.into().map(Arc::new)),
            quiet_host: Default::default(),
        });
        let (sender, accepted) = mpsc::channel(BACKLOG);
        tokio::spawn(accept_links(shared.clone(), sender));
        let key = Mutex::new(key.clone());
        Ok(Self(Arc::new(Owner { shared, key, accepted: tokio::sync::Mutex::new(accepted) })))
    }

    /// The endpoint of a command, whose operator wants something from the node at `peer`. Must be
    /// called within a tokio runtime.
    ///
    /// # Errors
    /// The system's error about the socket.
    pub fn of_operator(peer: SocketAddr, key: &ClusterKey) -> io::Result<Self> {
        let from = match peer.ip() {
            ip if ip.is_loopback() => ip,
            IpAddr::V4(_) => Ipv4Addr::UNSPECIFIED.into(),
            IpAddr::V6(_) => Ipv6Addr::UNSPECIFIED.into(),
        };
        let hello = Hello::new(Party::Operator { name: audit::who() });
        Self::new(UdpSocket::bind((from, 0))?, key, hello)
    }

    /// Uses another cluster key for all later links. The others stay, unless their certificates are
    /// revoked.
    ///
    /// Resets of links to this process's successor still depend on the key of its start. So, once
    /// after a change, peers notice a restart by its silence.
    pub fn set_key(&self, key: &ClusterKey) {
        let (client, server) = settings::sides(key);
        self.0.shared.quinn.set_server_config(Some(server.clone()));
        self.0.shared.identity.send_replace(Identity::of(key, client, server));
        *locked(&self.0.key) = key.clone();
    }

    /// Lets the links that it dials from now on outlast a pause of some seconds.
    pub(crate) fn tolerate_pauses(&self) {
        let mut client = self.0.shared.identity().client.clone();
        client.transport_config(settings::transport(settings::LONG_SILENCE_LIMIT));
        let server = self.0.shared.identity().server.clone();
        self.0.shared.identity.send_replace(Identity::of(&self.key(), client, server));
    }

    /// Later links with `host` send fewer packets while they are idle. It is for nodes that share a process, which
    /// cannot vanish for each other.
    pub fn quiet_within(&self, host: IpAddr) {
        let _ = self.0.shared.quiet_host.set(host);
    }

    /// The cluster key for new links.
    pub fn key(&self) -> ClusterKey {
        locked(&self.0.key).clone()
    }

    /// Sets the hello for all later links. With `None`, no link opens in either direction until the
    /// next call. Open links go on.
    pub fn set_hello(&self, hello: impl Into<Option<Hello>>) {
        self.0.shared.hello.send_replace(hello.into().map(Arc::new));
    }

    /// The address of the socket.
    ///
    /// # Errors
    /// The system's error about the socket.
    pub fn local_addr(&self) -> io::Result<SocketAddr> {
        self.0.shared.quinn.local_addr()
    }

    /// Dials a peer for up to a second. Returns the link and the peer's hello.
    ///
    /// # Errors
    /// [`ConnectError`]. The caller may try again after [`ConnectError::retry_after`].
    pub async fn connect(&self, addr: SocketAddr) -> Result<(Link, Hello), ConnectError> {
        self.connect_with_timeout(addr, CONNECT_TIMEOUT).await
    }

    /// Like [`connect`](Self::connect), with another timeout.
    ///
    /// # Errors
    /// [`ConnectError`]
    pub async fn connect_with_timeout(
        &self,
        addr: SocketAddr,
        timeout: Duration,
    ) -> Result<(Link, Hello), ConnectError> {
        dial(&self.0.shared, addr, timeout, ATTEMPT_INTERVAL).await
    }

    /// Like [`connect`](Self::connect), for a caller that dials in a loop. The longer the peer has been
    /// absent, the fewer handshakes start, down to one per call. QUIC repeats the first packet of that
    /// one, so a peer that returns still gets a packet within half a second.
    ///
    /// # Errors
    /// [`ConnectError`]
    pub async fn reconnect(
        &self,
        addr: SocketAddr,
        absent_for: Duration,
    ) -> Result<(Link, Hello), ConnectError> {
        let doublings = (absent_for.as_secs() / BACKOFF_STEP_SECS).min(MAX_DOUBLINGS);
        dial(&self.0.shared, addr, CONNECT_TIMEOUT, ATTEMPT_INTERVAL * (1 << doublings)).await
    }

    /// Waits for the next peer that has dialled, proved its key and sent its hello. Returns `None`
    /// once the endpoint is closed.
    pub async fn accept(&self) -> Option<(Link, Hello)> {
        self.0.accepted.lock().await.recv().await
    }

    /// Closes all links, waits briefly until the peers have noticed, and frees the address.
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

/// A new handshake starts at this interval until one is answered.
///
/// QUIC itself repeats the first packet at growing intervals, and a handshake that was under way
/// when the peer restarted is never answered. Each handshake's first repetition falls between two
/// starts, so the peer gets a packet at least every 60 ms.
const ATTEMPT_INTERVAL: Duration = Duration::from_millis(100);

/// That interval doubles with each such time of a peer's absence, until it exceeds [`CONNECT_TIMEOUT`].
const BACKOFF_STEP_SECS: u64 = 2;
const MAX_DOUBLINGS: u64 = 4;

/// Most handshakes under way at the same time. This is how many start before the first one is given
/// up.
const MAX_ATTEMPTS: usize = (SILENCE_LIMIT.as_millis() / ATTEMPT_INTERVAL.as_millis()) as usize;

/// The least time for the exchange of hellos after the handshake.
const HELLO_TIMEOUT: Duration = Duration::from_millis(500);

/// Dials until there is a link or the time is over.
pub(crate) async fn dial(
    shared: &Shared,
    addr: SocketAddr,
    timeout: Duration,
    attempt_interval: Duration,
) -> Result<(Link, Hello), ConnectError> {
    let deadline = Instant::now() + timeout;
    let result = match open_connection(shared, addr, deadline, timeout, attempt_interval).await {
        Ok(connection) => greet(shared, addr, connection, deadline, timeout).await,
        Err(error) => Err(error),
    };
    if let Err(error @ (ConnectError::DifferentKey { .. } | ConnectError::Refused { .. })) = &result
    {
        shared.refusals.warn(addr, &error.to_string());
    }
    result
}

/// Makes an authenticated QUIC connection. Attempts start one after the other, and the first to
/// succeed wins. The peer never gives the others to its caller, because they have sent no hello.
async fn open_connection(
    shared: &Shared,
    addr: SocketAddr,
    deadline: Instant,
    timeout: Duration,
    attempt_interval: Duration,
) -> Result<Connection, ConnectError> {
    let mut attempts = JoinSet::new();
    let mut starts = interval(attempt_interval);
    starts.set_missed_tick_behavior(MissedTickBehavior::Delay);
    let mut last = None;
    loop {
        tokio::select! {
            _ = starts.tick(), if attempts.len() < MAX_ATTEMPTS => {
                let connecting = shared
                    .quinn
                    .connect_with(shared.for_dialling(addr), addr, SERVER_NAME)
                    .map_err(|error| unusable(addr, &error))?;
                attempts.spawn(connecting);
            }
            Some(done) = attempts.join_next() => match done {
                Ok(Ok(connection)) => {
                    supersede(attempts);
                    return Ok(connection);
                }
                Ok(Err(error)) => match failure(shared, addr, &error) {
                    Some(failure @ ConnectError::Broken { .. }) => last = Some(failure),
                    Some(final_failure) => return Err(final_failure),
                    None => {}
                },
                // Never happens: no task is cancelled or panics before this.
                Err(_) => {}
            },
            () = sleep_until(deadline) => {
                return Err(last.unwrap_or(ConnectError::Timeout { addr, after: timeout }));
            }
        }
    }
}

/// Ends the slower attempts. Dropping those that are still under way also tells the peer.
fn supersede(mut attempts: JoinSet<Result<Connection, ConnectionError>>) {
    while let Some(done) = attempts.try_join_next() {
        if let Ok(Ok(connection)) = done {
            connection.close(CODE_SUPERSEDED, b"another attempt was faster");
        }
    }
}

async fn greet(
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
        Ok(Err(Setback::Refused(why))) => Err(ConnectError::Refused { addr, why }),
        Ok(Err(Setback::Lost(error))) => {
            Err(failure(shared, addr, &error)
                .unwrap_or(ConnectError::Timeout { addr, after: timeout }))
        }
        Err(_) => Err(ConnectError::Timeout { addr, after: timeout }),
    }
}

/// Translates the end of a connection for the caller. `None` means that no peer answered.
fn failure(shared: &Shared, addr: SocketAddr, error: &ConnectionError) -> Option<ConnectError> {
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
            Some(ConnectError::Refused { addr, why: describe(error) })
        }
        other => Some(ConnectError::Broken { addr, why: describe(other) }),
    }
}

fn unusable(addr: SocketAddr, error: &quinn::ConnectError) -> ConnectError {
    match error {
        quinn::ConnectError::EndpointStopping => ConnectError::Closed,
        other => ConnectError::Unusable { addr, why: other.to_string() },
    }
}

// Accepting links from peers that dial.

/// Most links that are ready but not yet taken by the caller.
pub(crate) const BACKLOG: usize = 64;

/// Most handshakes at the same time. If there is another one, the oldest ends, so handshakes that
/// stall keep nobody out. While half as many are under way, a peer must first show that it receives
/// packets at its source address.
pub(crate) const MAX_HANDSHAKES: usize = 64;

/// Most connections at the same time, of all kinds.
const MAX_CONNECTIONS: usize = 1024;

/// The time from the first packet until the caller has taken the link.
pub(crate) const HANDSHAKE_TIMEOUT: Duration = Duration::from_millis(1000);

/// Accepts links until the endpoint is closed. Each handshake has its own task, so a peer that
/// stops halfway delays no other.
pub(crate) async fn accept_links(shared: Arc<Shared>, links: mpsc::Sender<(Link, Hello)>) {
    let mut handshakes = UnauthenticatedTasks::default();
    while let Some(incoming) = shared.quinn.accept().await {
        if shared.quinn.open_connections() >= MAX_CONNECTIONS {
            shared.refusals.warn(incoming.remote_address(), "too many connections");
            incoming.refuse();
            continue;
        }
        let under_way = handshakes.count();
        if under_way >= MAX_HANDSHAKES / 2 && !incoming.remote_address_validated() {
            if let Err(error) = incoming.retry() {
                error.into_incoming().ignore();
            }
            continue;
        }
        if under_way >= MAX_HANDSHAKES {
            handshakes.end_oldest();
        }
        let (shared, links) = (shared.clone(), links.clone());
        handshakes.add(|pending_auth| {
            tokio::spawn(take(pending_auth, shared, incoming, links)).abort_handle()
        });
    }
}

/// Performs the handshake with a peer, and gives the link to the caller.
async fn take(
    _pending_auth: PendingAuth,
    shared: Arc<Shared>,
    incoming: Incoming,
    links: mpsc::Sender<(Link, Hello)>,
) {
    let remote = incoming.remote_address();
    let done = async {
        if let Some(link) = answer(&shared, incoming).await {
            // Fails only if the endpoint is gone, and the link with it.
            let _ = links.send(link).await;
        }
    };
    if tokio::time::timeout(HANDSHAKE_TIMEOUT, done).await.is_err() {
        tracing::debug!(%remote, "a peer did not finish its handshake in time");
    }
}

async fn answer(shared: &Shared, incoming: Incoming) -> Option<(Link, Hello)> {
    let remote = incoming.remote_address();
    let accepted = async { incoming.accept_with(shared.for_accepting(remote))?.await };
    let connection = match accepted.await {
        Ok(connection) => connection,
        Err(error) => {
            refused(shared, remote, &error);
            return None;
        }
    };
    match handshake::exchange(connection, shared).await {
        Ok(link) => {
            shared.close_if_revoked(&link.0);
            Some(link)
        }
        Err(Setback::Refused(reason)) => {
            shared.refusals.warn(remote, &reason);
            None
        }
        // The peer noticed first that the versions differ.
        Err(Setback::Lost(ConnectionError::ApplicationClosed(close)))
            if close.error_code == CODE_VERSION =>
        {
            shared.refusals.warn(remote, &String::from_utf8_lossy(&close.reason));
            None
        }
        Err(Setback::Lost(error)) => {
            tracing::debug!(%remote, reason = describe(&error), "a peer left before its hello");
            None
        }
    }
}

fn refused(shared: &Shared, remote: SocketAddr, error: &ConnectionError) {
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
        other => tracing::debug!(%remote, reason = describe(other), "a handshake came to nothing"),
    }
}

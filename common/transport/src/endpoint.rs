//! The owner of the UDP socket. It dials, accepts, and closes all links at the end.

use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr, UdpSocket};
use std::sync::{Arc, Mutex};
use std::time::Duration;
use std::{fmt, io};

use base::auth::cluster_key::ClusterKey;
use base::os::sync::locked;
use base::telemetry::audit;
use base::telemetry::limited_log::LimitedLog;
use cluster::control::{Hello, Party};
use tokio::sync::{mpsc, watch};

use super::error::ConnectError;
use super::link::Link;
use super::shared::{Identity, Shared};
use super::socket::Socket;
use super::{accept, dial, settings};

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

    /// Like [`new`](Self::new), for a socket that others reach at `address`.
    ///
    /// # Errors
    /// The system's error about the socket.
    pub fn reached_at(
        address: SocketAddr,
        socket: UdpSocket,
        key: &ClusterKey,
        hello: Hello,
    ) -> io::Result<Self> {
        settings::enlarge_buffers(&socket);
        let (client, server) = settings::sides(key);
        let socket = Arc::new(Socket::new(socket)?);
        let quinn = quinn::Endpoint::new_with_abstract_socket(
            settings::endpoint(key, address),
            Some(server),
            socket.clone(),
            Arc::new(quinn::TokioRuntime),
        )?;
        let shared = Arc::new(Shared {
            quinn,
            socket: Arc::downgrade(&socket),
            refusals: LimitedLog::default(),
            identity: watch::Sender::new(Identity::of(key, client)),
            hello: Mutex::new(Arc::new(hello)),
            may_greet: tokio::sync::RwLock::default(),
        });
        let (sender, accepted) = mpsc::channel(accept::BACKLOG);
        tokio::spawn(accept::run(shared.clone(), sender));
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
        self.0.shared.quinn.set_server_config(Some(server));
        self.0.shared.identity.send_replace(Identity::of(key, client));
        *locked(&self.0.key) = key.clone();
    }

    /// Lets the links that it dials from now on outlast a pause of some seconds.
    pub(crate) fn tolerate_pauses(&self) {
        let mut client = self.0.shared.identity().client.clone();
        client.transport_config(settings::transport(settings::LONG_SILENCE_LIMIT));
        self.0.shared.identity.send_replace(Identity::of(&self.key(), client));
    }

    /// The cluster key for new links.
    pub(crate) fn key(&self) -> ClusterKey {
        locked(&self.0.key).clone()
    }

    /// Sends no hello until `work` is done, so no link opens in either direction. Open ones go on.
    pub async fn without_new_links(&self, work: impl Future<Output = ()>) {
        let _held = self.0.shared.may_greet.write().await;
        work.await;
    }

    /// Sets the hello for all later links.
    pub fn set_hello(&self, hello: Hello) {
        *locked(&self.0.shared.hello) = Arc::new(hello);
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
        dial::connect(&self.0.shared, addr, timeout).await
    }

    /// Waits for the next peer that has dialled, proved its key and sent its hello. Returns `None`
    /// once the endpoint is closed.
    pub async fn accept(&self) -> Option<(Link, Hello)> {
        self.0.accepted.lock().await.recv().await
    }

    /// Closes all links, and waits briefly until the peers have noticed.
    pub async fn close(&self) {
        self.0.shared.close();
        let _ = tokio::time::timeout(CLOSE_TIMEOUT, self.0.shared.quinn.wait_idle()).await;
    }
}

impl fmt::Debug for Endpoint {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "Endpoint({:?})", self.local_addr())
    }
}

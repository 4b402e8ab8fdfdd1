//! Tracks the sockets that survive a restart. This process may inherit sockets from its
//! predecessor, and may pass sockets to its successor.
//!
//! Like file descriptors, this state is global to the process. The code that serves a port takes
//! its inherited sockets from here, and registers the sockets to pass on. The main program
//! transfers them between processes.

use std::net::SocketAddr;
use std::os::fd::{AsFd, OwnedFd};
use std::path::Path;
use std::sync::{Arc, LazyLock, Mutex, MutexGuard, Weak};

use socket2::{SockAddr, SockRef};

use crate::os::sync::locked;

/// A socket that is being passed from one process to another.
#[derive(Debug)]
pub struct PassedSocket {
    /// The socket's file descriptor.
    pub socket: OwnedFd,
    /// The port's serialized state for a connection. Empty for a listening socket.
    pub state: Vec<u8>,
}

/// A guard that keeps a listening socket registered for handover to a successor.
#[derive(Debug)]
pub struct Listening {
    _copy: Option<Arc<OwnedFd>>,
}

#[derive(Default)]
struct Table {
    /// The inherited listening sockets that no port has taken yet.
    inherited: Vec<(SockAddr, OwnedFd)>,
    /// The addresses of the inherited sockets that a supervisor also holds (socket activation).
    activated: Vec<SockAddr>,
    /// The client connections inherited from the predecessor.
    arrived: Vec<PassedSocket>,
    /// This process's listening sockets, which a successor would inherit.
    listening: Vec<Weak<OwnedFd>>,
    /// The client connections queued for the successor.
    leaving: Vec<PassedSocket>,
    has_inherited: bool,
    has_successor: bool,
}

fn table() -> MutexGuard<'static, Table> {
    static TABLE: LazyLock<Mutex<Table>> = LazyLock::new(Mutex::default);
    locked(&TABLE)
}

/// Registers a socket inherited from the previous process, or from a supervisor if `is_activated`
/// is set.
pub fn inherit(passed: PassedSocket, is_activated: bool) {
    let mut table = table();
    table.has_inherited = true;
    if !passed.state.is_empty() {
        return table.arrived.push(passed);
    }
    if let Ok(address) = SockRef::from(&passed.socket).local_addr() {
        table.activated.extend(is_activated.then(|| address.clone()));
        table.inherited.push((address, passed.socket));
    }
}

/// Returns whether two sockets would conflict if they listened on these addresses at the same time.
#[must_use]
pub fn overlap(one: SocketAddr, other: SocketAddr) -> bool {
    let covers = |all: SocketAddr, one: SocketAddr| {
        all.ip().is_unspecified() && (all.is_ipv6() || one.is_ipv4())
    };
    let shares_ip = one.ip() == other.ip() || covers(one, other) || covers(other, one);
    shares_ip && one.port() == other.port() && one.port() != 0
}

/// Takes the inherited listening socket for `address`. If none has exactly that address, this uses
/// a socket from a supervisor such as systemd whose address overlaps. Other overlapping sockets are
/// closed, because they would prevent binding.
#[must_use]
pub fn take_tcp(address: SocketAddr) -> Option<OwnedFd> {
    let exact = take(|at| at.as_socket() == Some(address));
    let mut others =
        std::iter::from_fn(|| take(|at| at.as_socket().is_some_and(|at| overlap(at, address))));
    Some(exact.or_else(|| others.find(|(at, _)| table().activated.contains(at)))?.1)
}

/// Takes the inherited Unix socket at `path`. Also returns whether its file belongs to a
/// supervisor.
pub fn take_unix(path: &Path) -> Option<(OwnedFd, bool)> {
    let (at, socket) = take(|at| at.as_pathname() == Some(path))?;
    path.exists().then(|| (socket, table().activated.contains(&at)))
}

fn take(is_wanted: impl Fn(&SockAddr) -> bool) -> Option<(SockAddr, OwnedFd)> {
    table().inherited.extract_if(.., |(at, _)| is_wanted(at)).next()
}

/// Closes the inherited listening sockets that no port has taken.
pub fn close_unused() {
    while let Some((at, _socket)) = take(|_| true) {
        if table().activated.contains(&at) {
            let path = || at.as_pathname().map(|path| path.display().to_string());
            tracing::warn!(
                address = at.as_socket().map(|at| at.to_string()).or_else(path),
                "the node does not serve this socket from systemd: give the socket unit \
                     the node's addresses"
            );
        } else if let Some(path) = at.as_pathname().filter(|_| !is_listening_at(&at)) {
            // If removal fails, the next start with this path replaces the file.
            let _ = std::fs::remove_file(path);
        }
    }
}

fn is_listening_at(address: &SockAddr) -> bool {
    let is_there =
        |it: Arc<OwnedFd>| SockRef::from(&it).local_addr().is_ok_and(|at| at == *address);
    table().listening.iter().filter_map(Weak::upgrade).any(is_there)
}

/// Returns whether any socket was inherited, in which case clients may have been waiting since
/// before this process started.
pub fn has_inherited() -> bool {
    table().has_inherited
}

/// Takes the inherited connections.
pub fn take_inherited_connections() -> Vec<PassedSocket> {
    std::mem::take(&mut table().arrived)
}

/// Registers a port's listening socket for handover, for as long as the returned guard lives.
#[must_use]
pub fn register_listener(socket: &impl AsFd) -> Listening {
    let copy = socket.as_fd().try_clone_to_owned().ok().map(Arc::new);
    let mut table = table();
    table.listening.retain(|known| known.strong_count() > 0);
    table.listening.extend(copy.as_ref().map(Arc::downgrade));
    Listening { _copy: copy }
}

/// Records that a successor process will take over, and returns the listening sockets to pass to
/// it.
#[must_use]
pub fn expect_successor() -> Vec<Arc<OwnedFd>> {
    let mut table = table();
    table.has_successor = true;
    table.listening.iter().filter_map(Weak::upgrade).collect()
}

/// Returns whether a successor process will take over this process's sockets and connections.
pub fn has_successor() -> bool {
    table().has_successor
}

/// Returns whether new connections to this TCP port will be queued for the next process instead of
/// being refused.
#[must_use]
pub fn stays_open(port: u16) -> bool {
    let table = table();
    let mut activated = table.activated.iter().filter_map(SockAddr::as_socket);
    table.has_successor || activated.any(|at| at.port() == port)
}

/// Queues a connection to be passed to the successor.
pub fn pass_to_successor(connection: PassedSocket) {
    table().leaving.push(connection);
}

/// Takes the connections queued for the successor. This also clears the successor flag, so that it
/// does not apply to another node in this process.
pub fn take_outgoing_connections() -> Vec<PassedSocket> {
    let mut table = table();
    table.has_successor = false;
    std::mem::take(&mut table.leaving)
}

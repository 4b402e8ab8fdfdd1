//! The sockets that outlast a restart: those that this process has inherited, and those for its
//! successor.
//!
//! Like descriptors, they belong to the whole process. Ports take and leave sockets here, and the
//! program moves them between processes.

use std::net::SocketAddr;
use std::os::fd::{AsFd, OwnedFd};
use std::path::Path;
use std::sync::{Arc, LazyLock, Mutex, MutexGuard, Weak};

use socket2::{SockAddr, SockRef};

use crate::os::sync::locked;

/// A socket on its way between two processes.
#[derive(Debug)]
pub struct Passed {
    /// Its descriptor.
    pub socket: OwnedFd,
    /// What its port knows of a connection. Empty for a socket that listens.
    pub state: Vec<u8>,
}

/// While this lives, a listening socket would be passed on.
#[derive(Debug)]
pub struct Listening {
    _copy: Option<Arc<OwnedFd>>,
}

#[derive(Default)]
struct Table {
    inherited: Vec<(SockAddr, OwnedFd)>,
    /// The addresses of those that a supervisor holds, too.
    activated: Vec<SockAddr>,
    arrived: Vec<Passed>,
    listening: Vec<Weak<OwnedFd>>,
    leaving: Vec<Passed>,
    has_inherited: bool,
    has_successor: bool,
}

fn table() -> MutexGuard<'static, Table> {
    static TABLE: LazyLock<Mutex<Table>> = LazyLock::new(Mutex::default);
    locked(&TABLE)
}

/// Takes a socket of the process before this one, or of a supervisor if it `is_activated`.
pub fn inherit(passed: Passed, is_activated: bool) {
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

/// Whether two sockets cannot listen at these addresses at the same time.
#[must_use]
pub fn overlap(one: SocketAddr, other: SocketAddr) -> bool {
    let covers = |all: SocketAddr, one: SocketAddr| {
        all.ip().is_unspecified() && (all.is_ipv6() || one.is_ipv4())
    };
    let shares_ip = one.ip() == other.ip() || covers(one, other) || covers(other, one);
    shares_ip && one.port() == other.port() && one.port() != 0
}

/// The inherited socket for this address. That of a supervisor may listen at more addresses, or at
/// fewer. Any other that does so is closed, because it is in the way.
#[must_use]
pub fn take_tcp(address: SocketAddr) -> Option<OwnedFd> {
    let exact = take(|at| at.as_socket() == Some(address));
    let mut others =
        std::iter::from_fn(|| take(|at| at.as_socket().is_some_and(|at| overlap(at, address))));
    Some(exact.or_else(|| others.find(|(at, _)| table().activated.contains(at)))?.1)
}

/// The inherited socket at this path, and whether its file is a supervisor's.
pub fn take_unix(path: &Path) -> Option<(OwnedFd, bool)> {
    let (at, socket) = take(|at| at.as_pathname() == Some(path))?;
    path.exists().then(|| (socket, table().activated.contains(&at)))
}

fn take(is_wanted: impl Fn(&SockAddr) -> bool) -> Option<(SockAddr, OwnedFd)> {
    table().inherited.extract_if(.., |(at, _)| is_wanted(at)).next()
}

/// Closes the listening sockets that no port has taken.
pub fn close_unused() {
    while let Some((at, _socket)) = take(|_| true) {
        if table().activated.contains(&at) {
            let path = || at.as_pathname().map(|path| path.display().to_string());
            tracing::warn!(
                address = at.as_socket().map(|at| at.to_string()).or_else(path),
                "nobody serves this socket of systemd: give the socket unit the node's addresses"
            );
        } else if let Some(path) = at.as_pathname().filter(|_| !is_listening_at(&at)) {
            // If it stays, the next start with that path replaces it.
            let _ = std::fs::remove_file(path);
        }
    }
}

fn is_listening_at(address: &SockAddr) -> bool {
    let is_there =
        |it: Arc<OwnedFd>| SockRef::from(&it).local_addr().is_ok_and(|at| at == *address);
    table().listening.iter().filter_map(Weak::upgrade).any(is_there)
}

/// Whether clients may have been waiting since before this process began.
pub fn has_inherited() -> bool {
    table().has_inherited
}

/// Takes the inherited connections.
pub fn take_arrived() -> Vec<Passed> {
    std::mem::take(&mut table().arrived)
}

/// Notes a socket at which a port listens.
#[must_use]
pub fn listening(socket: &impl AsFd) -> Listening {
    let copy = socket.as_fd().try_clone_to_owned().ok().map(Arc::new);
    let mut table = table();
    table.listening.retain(|known| known.strong_count() > 0);
    table.listening.extend(copy.as_ref().map(Arc::downgrade));
    Listening { _copy: copy }
}

/// Notes that another process will follow this one. Returns the listening sockets for it.
#[must_use]
pub fn expect_successor() -> Vec<Arc<OwnedFd>> {
    let mut table = table();
    table.has_successor = true;
    table.listening.iter().filter_map(Weak::upgrade).collect()
}

/// Whether another process will take this one's sockets and connections.
pub fn has_successor() -> bool {
    table().has_successor
}

/// Whether new clients at this TCP port will wait for the next process, and not be refused.
#[must_use]
pub fn stays_open(port: u16) -> bool {
    let table = table();
    let mut activated = table.activated.iter().filter_map(SockAddr::as_socket);
    table.has_successor || activated.any(|at| at.port() == port)
}

/// Leaves a connection to the successor.
pub fn leave(connection: Passed) {
    table().leaving.push(connection);
}

/// Takes the connections for the successor. Another node of this process has none.
pub fn take_leaving() -> Vec<Passed> {
    let mut table = table();
    table.has_successor = false;
    std::mem::take(&mut table.leaving)
}

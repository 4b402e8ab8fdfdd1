//! A port's sockets are its *entrances*. All have the same users, but some may do without TLS, or be
//! closed to clients.

use socket2::SockRef;
use tokio::net::TcpStream;

/// How the entrances of a port differ. By default, they do not.
#[derive(Clone, Copy, PartialEq, Eq, Default, Debug)]
pub struct Entrances {
    /// The TCP port at which clients need no TLS.
    pub plain_port: Option<u16>,
    /// Whether they need none at the Unix socket.
    pub is_unix_plain: bool,
    /// Whether TCP is only for commands that have the cluster key.
    pub is_unix_only: bool,
    /// Whether other machines need the cluster key while the cluster has only one voter.
    pub is_internal: bool,
}

/// What an entrance asks of a client without the cluster key.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum Entrance {
    /// TLS, if the port has a certificate.
    Usual,
    /// The client chooses whether to use TLS.
    Plain,
    Closed,
}

impl Entrances {
    /// The entrance of a connection. It follows from the socket's own address, so no proxy can claim
    /// another, and it also holds for a connection from the process before this one.
    pub(super) fn of(self, socket: &TcpStream) -> Entrance {
        if self == Entrances::default() {
            return Entrance::Usual;
        }
        let Ok(local) = SockRef::from(socket).local_addr() else { return Entrance::Closed };
        match local.as_socket() {
            Some(_) if self.is_unix_only => Entrance::Closed,
            Some(tcp) if Some(tcp.port()) == self.plain_port => Entrance::Plain,
            None if self.is_unix_plain => Entrance::Plain,
            _ => Entrance::Usual,
        }
    }
}

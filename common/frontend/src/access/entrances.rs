//! Per-socket access rules. Each listening socket of a port is an *entrance*. All entrances have
//! the same users, but some may allow plaintext or be closed to clients.

use socket2::SockRef;
use tokio::net::TcpStream;

/// How the listening sockets of a port differ in their access rules. By default, all are alike.
#[derive(Clone, Copy, PartialEq, Eq, Default, Debug)]
pub struct SocketRules {
    /// The TCP port on which clients may connect without TLS.
    pub plain_port: Option<u16>,
    /// Whether clients may use the Unix socket without TLS.
    pub is_unix_plain: bool,
    /// Whether TCP is reserved for management commands that have the cluster key.
    pub is_unix_only: bool,
    /// Whether clients on other machines need the cluster key while the cluster has only one voter.
    pub is_internal: bool,
}

/// What an entrance requires of a client without the cluster key.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum Entrance {
    /// TLS is required if the port has a certificate.
    Normal,
    /// The client chooses whether to use TLS.
    Plain,
    /// The client is rejected.
    Closed,
}

impl SocketRules {
    /// Returns the entrance through which `socket` connected. This depends only on the socket's
    /// local address, so a proxy cannot claim a different entrance, and it also works for
    /// connections inherited from the previous process.
    pub(super) fn for_socket(self, socket: &TcpStream) -> Entrance {
        if self == SocketRules::default() {
            return Entrance::Normal;
        }
        let Ok(local) = SockRef::from(socket).local_addr() else { return Entrance::Closed };
        match local.as_socket() {
            Some(_) if self.is_unix_only => Entrance::Closed,
            Some(tcp) if Some(tcp.port()) == self.plain_port => Entrance::Plain,
            None if self.is_unix_plain => Entrance::Plain,
            _ => Entrance::Normal,
        }
    }
}

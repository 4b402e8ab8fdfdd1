//! The address of a client, as shown in logs and `stats conns`.

use std::fmt;
use std::net::{IpAddr, Ipv4Addr, SocketAddr};

/// The address of a client. It does not determine the client's permissions, but protected mode uses
/// it to reject remote clients.
#[derive(
    Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug, serde::Serialize, serde::Deserialize,
)]
pub enum ClientAddress {
    /// A TCP address, taken from the connection or reported by a trusted proxy.
    Tcp(SocketAddr),
    /// A client of the Unix socket.
    Unix {
        /// The client's user id, if the OS reports it.
        uid: Option<u32>,
        /// The client's process id, if the OS reports it.
        pid: Option<i32>,
    },
}

impl ClientAddress {
    /// Returns the IP address of the client's host, which is the loopback address for a Unix
    /// socket.
    pub(crate) fn ip(self) -> IpAddr {
        match self {
            ClientAddress::Tcp(address) => address.ip(),
            ClientAddress::Unix { .. } => Ipv4Addr::LOCALHOST.into(),
        }
    }

    /// Returns the address with port 0, which is the same for all connections from one host.
    pub(super) fn host(self) -> SocketAddr {
        SocketAddr::new(self.ip(), 0)
    }

    /// Formats the address with a protocol prefix, as memcached's `stats conns` does.
    pub(crate) fn with_protocol(self) -> String {
        match self {
            ClientAddress::Tcp(SocketAddr::V4(address)) => format!("tcp:{address}"),
            ClientAddress::Tcp(SocketAddr::V6(address)) => format!("tcp6:{address}"),
            ClientAddress::Unix { .. } => self.to_string(),
        }
    }
}

impl From<SocketAddr> for ClientAddress {
    fn from(address: SocketAddr) -> Self {
        ClientAddress::Tcp(address)
    }
}

impl fmt::Display for ClientAddress {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            ClientAddress::Tcp(address) => address.fmt(f),
            ClientAddress::Unix { uid: Some(uid), pid: Some(pid) } => {
                write!(f, "unix:uid={uid},pid={pid}")
            }
            ClientAddress::Unix { uid: Some(uid), pid: None } => write!(f, "unix:uid={uid}"),
            ClientAddress::Unix { uid: None, .. } => f.write_str("unix:"),
        }
    }
}

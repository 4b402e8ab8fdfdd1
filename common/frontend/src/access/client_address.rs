//! Where a client is, for logs and `stats conns`.

use std::fmt;
use std::net::{IpAddr, Ipv4Addr, SocketAddr};

/// Where a client is. It decides nothing about access.
#[derive(
    Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug, serde::Serialize, serde::Deserialize,
)]
pub enum ClientAddress {
    /// At this address, by its connection or by the word of a trusted proxy.
    Tcp(SocketAddr),
    /// At the Unix socket.
    Unix {
        /// Its user, if the system tells.
        uid: Option<u32>,
        /// Its process, if the system tells.
        pid: Option<i32>,
    },
}

impl ClientAddress {
    /// The address of its host.
    pub(crate) fn ip(self) -> IpAddr {
        match self {
            ClientAddress::Tcp(address) => address.ip(),
            ClientAddress::Unix { .. } => Ipv4Addr::LOCALHOST.into(),
        }
    }

    /// The same for all connections of one host, although each has another port.
    pub(super) fn host(self) -> SocketAddr {
        SocketAddr::new(self.ip(), 0)
    }

    /// The form of memcached's `stats conns`, which begins with the protocol.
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

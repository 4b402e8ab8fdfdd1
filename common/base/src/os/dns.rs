//! Addresses of other processes, which may change over time if they were given as DNS names.
//!
//! In Kubernetes, for example, a service keeps its name while the addresses behind it come and go.
//! A name is therefore stored together with its last known address, and is resolved again
//! periodically.

use std::fmt;
use std::net::{Ipv4Addr, SocketAddr, ToSocketAddrs};

use serde::{Deserialize, Serialize};

/// The location of another process, given as an address or as a DNS name.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
#[serde(untagged)]
pub enum Remote {
    /// A fixed address.
    Address(SocketAddr),
    /// A DNS name, which may resolve to several addresses that change over time.
    Named {
        /// The name including the port, such as `store-registration:5001`.
        name: String,
        /// One of the addresses from the last lookup. Before the first lookup, its IP address is
        /// unspecified.
        address: SocketAddr,
    },
}

impl Remote {
    /// Creates a name that has not been resolved yet.
    pub fn named(host: &str, port: u16) -> Remote {
        let address = SocketAddr::from((Ipv4Addr::UNSPECIFIED, port));
        Remote::Named { name: format!("{host}:{port}"), address }
    }

    /// Returns the same host with a different port.
    #[must_use]
    pub fn with_port(&self, port: u16) -> Remote {
        match self {
            Remote::Address(address) => Remote::Address(SocketAddr::new(address.ip(), port)),
            Remote::Named { .. } => Remote::named(self.host(), port),
        }
    }

    /// Returns the host name, or an empty string for a fixed address.
    pub fn host(&self) -> &str {
        match self {
            Remote::Address(_) => "",
            Remote::Named { name, .. } => name.rsplit_once(':').map_or(name, |(host, _)| host),
        }
    }

    /// Returns whether the address is known.
    pub fn is_resolved(&self) -> bool {
        !self.address().ip().is_unspecified()
    }

    /// Returns the address that identifies the process, including in messages between processes.
    pub fn address(&self) -> SocketAddr {
        match self {
            Remote::Address(address) | Remote::Named { address, .. } => *address,
        }
    }

    /// Resolves the name and returns all current addresses in sorted order. If the lookup fails,
    /// returns the last known address. Blocks during the lookup.
    pub fn addresses(&self) -> Vec<SocketAddr> {
        let mut found = match self {
            Remote::Address(_) => Vec::new(),
            Remote::Named { name, .. } => {
                name.to_socket_addrs().map_or_else(|_| Vec::new(), Iterator::collect)
            }
        };
        if found.is_empty() {
            found.push(self.address());
        }
        found.sort_unstable();
        found.dedup();
        found
    }

    /// Records a resolved address as the fallback for when a later lookup fails.
    pub fn set_resolved_address(&mut self, found: SocketAddr) {
        if let Remote::Named { address, .. } = self {
            *address = found;
        }
    }

    /// Resolves the name and stores its current address. Blocks during the lookup.
    #[must_use]
    pub fn resolved(self) -> Remote {
        let now = self.addresses()[0];
        match self {
            Remote::Address(_) => self,
            Remote::Named { name, .. } => Remote::Named { name, address: now },
        }
    }
}

impl From<SocketAddr> for Remote {
    fn from(address: SocketAddr) -> Self {
        Remote::Address(address)
    }
}

impl fmt::Display for Remote {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Remote::Address(address) => address.fmt(f),
            Remote::Named { name, .. } => f.write_str(name),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn lookup_resolves_names_and_keeps_addresses() {
        let address: SocketAddr = "10.0.0.1:5001".parse().unwrap();
        let named = |name: &str| Remote::Named { name: name.to_owned(), address };
        assert_eq!(Remote::from(address).resolved().addresses(), [address]);
        let local = named("localhost:5001").resolved();
        assert!(local.address().ip().is_loopback(), "{local:?}");
        // If the lookup fails, the last known address is used.
        assert_eq!(named("no.such.name.invalid:5001").addresses(), [address]);
    }

    #[test]
    fn a_new_name_is_unresolved() {
        let named = Remote::named("localhost", 6001).with_port(7001);
        assert_eq!((named.to_string().as_str(), named.host()), ("localhost:7001", "localhost"));
        assert!(!named.is_resolved() && named.resolved().is_resolved());
    }

    #[test]
    fn remotes_round_trip_through_json() {
        let address = Remote::Address("[::1]:5001".parse().unwrap());
        assert_eq!(serde_json::to_string(&address).unwrap(), "\"[::1]:5001\"");
        let named = Remote::Named { name: "lb:5001".to_owned(), address: address.address() };
        for remote in [address, named] {
            let text = serde_json::to_string(&remote).unwrap();
            assert_eq!(serde_json::from_str::<Remote>(&text).unwrap(), remote);
        }
    }
}

//! Resolves the hosts of `--join`, identifies this host among them, and counts them.
//!
//! A name may not resolve yet, or may resolve to an outdated address. The names are therefore
//! looked up repeatedly until this host is in a cluster.

use std::collections::BTreeSet;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr, UdpSocket};
use std::time::Duration;

use base::os::dns::Remote;
use tracing::warn;

use super::location;
use crate::data_dir::DataDir;
use crate::operator::orders;
use crate::output::CommandResult;

/// The pause before a name without an address is looked up again.
const LOOKUP_INTERVAL: Duration = Duration::from_millis(250);

/// Waits until enough of the names in `hosts` resolve. A name may not resolve yet because, for
/// example, its container has not started.
///
/// If a server has run here before, the addresses that it recorded stand in for unresolved names. A
/// new cluster waits for all its hosts. If the cluster already exists, unresolved hosts are removed
/// from `hosts` instead. They announce themselves to the cluster when they start.
pub(crate) fn wait_for_names(hosts: &mut Vec<Remote>, data_dir: &DataDir) -> CommandResult {
    let known: Vec<_> = data_dir.servers()?.into_iter().flat_map(|(_, it)| it.lbs).collect();
    for host in hosts.iter_mut().filter(|host| !host.is_resolved()) {
        if let Some(before) = known.iter().find(|it| it.to_string() == host.to_string()) {
            *host = before.clone();
        } else {
            warn!("{host} in --join cannot be looked up yet: a new cluster waits for it");
        }
    }
    while !hosts.iter().all(Remote::is_resolved) {
        if can_skip_unresolved(hosts, data_dir)? {
            hosts.retain(Remote::is_resolved);
            break;
        }
        std::thread::sleep(LOOKUP_INTERVAL);
        *hosts = hosts.drain(..).map(Remote::resolved).collect();
    }
    Ok(())
}

/// Returns whether this host can start without waiting for the unresolved hosts. It can if the
/// cluster already exists, either in this data directory or on one of the resolved hosts.
fn can_skip_unresolved(hosts: &[Remote], data_dir: &DataDir) -> CommandResult<bool> {
    if location::brings_cluster(data_dir)? {
        // Only the first host of --join may contribute an existing cluster, so its address must be
        // known.
        return Ok(hosts.first().is_some_and(Remote::is_resolved));
    }
    let is_member = location::local_cluster_id(data_dir)?.is_some();
    let mut found = hosts.iter().filter(|host| host.is_resolved());
    Ok(found.any(|host| is_member || orders::reaches_leader(data_dir, host.address())))
}

/// The hosts of `--join`, each with all the addresses that its latest lookup returned.
pub(super) struct JoinList(Vec<(Remote, Vec<SocketAddr>)>);

impl JoinList {
    /// Looks up all names in parallel. A name that does not resolve keeps its last address.
    pub(super) fn resolve_all(hosts: &[Remote]) -> Self {
        std::thread::scope(|scope| {
            let lookups = Vec::from_iter(hosts.iter().map(|host| scope.spawn(|| host.addresses())));
            let found = lookups.into_iter().map(|lookup| lookup.join().unwrap_or_default());
            JoinList(hosts.iter().cloned().zip(found).collect())
        })
    }

    pub(super) fn ips(&self) -> impl Iterator<Item = IpAddr> {
        self.0.iter().flat_map(|(_, addresses)| addresses).map(SocketAddr::ip)
    }

    /// Returns the local IP address that the kernel would use to send to the other hosts.
    pub(super) fn source_address(&self) -> Option<IpAddr> {
        let all = self.0.iter().flat_map(|(_, addresses)| addresses);
        all.filter(|to| !location::is_local(to.ip())).find_map(|to| {
            let any: IpAddr = if to.is_ipv4() {
                Ipv4Addr::UNSPECIFIED.into()
            } else {
                Ipv6Addr::UNSPECIFIED.into()
            };
            let socket = UdpSocket::bind((any, 0)).ok()?;
            // Connecting a UDP socket only chooses a route. It sends nothing.
            socket.connect(to).ok()?;
            Some(socket.local_addr().ok()?.ip())
        })
    }

    /// Converts the list to `Remote`s, making sure that this host appears with the address `own`.
    ///
    /// A host's own name often resolves differently on that host than elsewhere: to 127.0.1.1 on
    /// Debian, or to all its interfaces. Such a name is replaced by `own`.
    pub(super) fn with_own(
        self,
        own: SocketAddr,
        is_local: impl Fn(IpAddr) -> bool,
    ) -> Vec<Remote> {
        let place = |(mut host, addresses): (Remote, Vec<SocketAddr>)| {
            let is_own = addresses.contains(&own);
            let is_local_name = !host.host().is_empty()
                && !own.ip().is_loopback()
                && addresses.iter().all(|at| {
                    at.port() == own.port()
                        && (at.ip().is_loopback() || is_own && is_local(at.ip()))
                });
            if is_local_name && addresses != [own] {
                return own.into();
            }

            // Otherwise keep the name, and prefer an address of the same family as `own`.
            let usable = addresses.iter().find(|at| at.is_ipv4() == own.is_ipv4());
            host.set_resolved_address(if is_own {
                own
            } else {
                usable.copied().unwrap_or(host.address())
            });
            host
        };
        self.0.into_iter().map(place).collect()
    }
}

/// Returns the number of hosts, including the one at `own`. Two names count as two hosts, even
/// while they resolve to the same address.
pub(super) fn count_hosts(hosts: &[Remote], own: Option<SocketAddr>) -> usize {
    let named = || hosts.iter().filter(|it| !it.host().is_empty());
    let addresses = hosts.iter().map(Remote::address).chain(own);
    let unnamed = addresses.filter(|at| named().all(|it| it.address() != *at));
    // Host names are equal regardless of case and of a trailing dot.
    let names = named().map(|it| it.to_string().to_lowercase().replace(".:", ":"));
    (BTreeSet::from_iter(names).len() + BTreeSet::from_iter(unnamed).len()).max(1)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::data_dir::{ServerSettings, Settings};

    fn at(ip: &str) -> SocketAddr {
        SocketAddr::new(ip.parse().unwrap(), 5001)
    }

    fn named(name: &str, ip: &str) -> Remote {
        Remote::Named { name: format!("{name}:5001"), address: at(ip) }
    }

    #[test]
    fn a_host_recognizes_its_own_name() {
        let own = at("192.168.0.2");
        let is_local = |ip: IpAddr| ip == own.ip() || ip == at("172.17.0.1").ip();
        for (addresses, expected) in [
            ("192.168.0.2", named("b", "192.168.0.2")),
            ("127.0.1.1", own.into()),
            ("127.0.1.1 192.168.0.2", own.into()),
            ("172.17.0.1 192.168.0.2", own.into()),
            ("192.168.0.1 192.168.0.2", named("b", "192.168.0.2")),
            ("172.17.0.1", named("b", "172.17.0.1")),
        ] {
            let found = addresses.split(' ').map(at).collect();
            let list = JoinList(vec![(Remote::named("b", 5001), found)]);
            assert_eq!(list.with_own(own, is_local), [expected], "{addresses}");
        }
    }

    #[test]
    fn names_with_one_address_count_as_several_hosts() {
        let own = Some(at("10.0.0.1"));
        assert_eq!(count_hosts(&["a", "b", "c"].map(|name| named(name, "10.0.0.1")), own), 3);
        assert_eq!(count_hosts(&["a", "A."].map(|name| named(name, "10.0.0.1")), own), 1);
        assert_eq!(count_hosts(&[named("b", "10.0.0.2"), at("10.0.0.2").into()], own), 2);
        assert_eq!(count_hosts(&[], None), 1);
    }

    #[test]
    fn unresolvable_host_keeps_its_recorded_address() {
        let temp = tempfile::tempdir().unwrap();
        let data_dir = DataDir::at(temp.path()).unwrap();
        let node = data_dir.node("srv-1");
        let address = at("127.0.0.1");
        let known = vec![named("a.test", "127.0.0.1")];
        std::fs::create_dir(&node.dir).unwrap();
        node.save_settings(&Settings::Server(ServerSettings::new(address, address, known.clone())))
            .unwrap();
        let mut hosts = vec![Remote::named("a.test", 5001)];
        wait_for_names(&mut hosts, &data_dir).unwrap();
        assert_eq!(hosts, known);
    }
}

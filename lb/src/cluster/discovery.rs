//! Builds the server lists that clients receive from `get-servers` and `config get cluster`.
//!
//! `get-servers` lists up to five live servers of the cluster, with servers that are still catching
//! up at the end. Clients may use any of them, because every server accepts every command, but
//! writing to the leader saves a hop. The list is empty while there is no leader. A leader that
//! this load balancer cannot reach is still listed if a majority follows it, because clients may be
//! able to reach it.
//!
//! By default, the leader comes first, followed by the other servers in id order. Under any other
//! [`Policy`], the list is computed for each request and puts slow servers after the others
//! ([`by_policy`]).
//!
//! `config get cluster` returns the newest [`ServerList`] that a server has reported.

use std::net::SocketAddr;

use cluster::control::Role;
use cluster::discovery::ServerList;
use cluster::ids::ClusterId;
use model::limits::MAX_DISCOVERY_LINES;

use super::leader::{KnownLeader, known_leader};
use super::registry::{Entry, Registry};
use crate::config::Policy;

/// The most recently published rotation, which is the list of servers that clients should use.
#[derive(Clone, Debug)]
pub struct View {
    /// Incremented on every change.
    pub version: u64,
    /// The servers' client addresses, with the leader first. Empty if there is no leader.
    pub servers: Vec<SocketAddr>,
}

impl View {
    /// Creates a view with no servers.
    pub fn empty(version: u64) -> View {
        View { version, servers: Vec::new() }
    }

    /// Publishes `servers` if they differ from the current list. Returns whether the list changed.
    pub(crate) fn update(&mut self, servers: Vec<SocketAddr>) -> bool {
        let changed = self.servers != servers;
        if changed {
            *self = View { version: self.version + 1, servers };
        }
        changed
    }
}

/// Returns the newest list that a server of `cluster` has reported.
pub(crate) fn newest_list(registry: &Registry, cluster: ClusterId) -> Option<ServerList> {
    let members = registry.iter().filter(|entry| entry.id_in(cluster).is_some());
    let newest = members.map(|entry| &entry.report).max_by_key(|report| report.list_version)?;
    (newest.list_version > 0)
        .then(|| ServerList::from_members(newest.list_version, &newest.members))
}

/// Returns the servers of `cluster` in the order in which clients should try them, or an empty list
/// if there is no leader.
pub(crate) fn leader_first(
    registry: &Registry,
    cluster: ClusterId,
    leading: Option<&KnownLeader<'_>>,
) -> Vec<SocketAddr> {
    let Some(leading) = leading else { return Vec::new() };
    let (mut up, learners) = rotation(registry, cluster);
    up.sort_by_key(|entry| entry.id_in(cluster) != Some(leading.id));
    let mut servers = addresses(up.into_iter().chain(learners));
    if let Some(unseen) = leading.address_if_unreachable() {
        servers.retain(|server| *server != unseen);
        servers.insert(0, unseen);
        servers.truncate(MAX_DISCOVERY_LINES);
    }
    servers
}

/// Returns the servers of `cluster`, ordered by `policy` for one client, which will use the first
/// server. `turn` is the number of such replies so far.
pub fn by_policy(
    registry: &Registry,
    cluster: ClusterId,
    policy: Policy,
    turn: usize,
) -> Vec<SocketAddr> {
    let leading = known_leader(registry, cluster);
    if policy == Policy::Leader {
        return leader_first(registry, cluster, leading.as_ref());
    }
    if leading.is_none() {
        return Vec::new();
    }
    let (mut up, learners) = rotation(registry, cluster);
    let first = turn.checked_rem(up.len()).unwrap_or(0);
    up.rotate_left(first);
    if policy == Policy::LeastLoaded {
        // The sort is stable, so servers with equal load stay in round-robin order.
        up.sort_by_key(|entry| entry.load());
    }
    up.sort_by_key(|entry| entry.is_slow());
    addresses(up.into_iter().chain(learners))
}

/// Returns the live members that serve clients as two lists sorted by id: those that have the
/// leader's log, and those that are still catching up.
fn rotation(registry: &Registry, cluster: ClusterId) -> (Vec<&Entry>, Vec<&Entry>) {
    let members = registry.membership(cluster);
    let serves = |entry: &&Entry| {
        entry.is_live() && entry.is_member(cluster, members) && entry.report.closed.is_none()
    };
    let mut live: Vec<_> = registry.iter().filter(serves).collect();
    live.sort_by_key(|entry| entry.id_in(cluster));
    live.into_iter().partition(|entry| entry.report.role != Role::Learner)
}

fn addresses<'a>(entries: impl Iterator<Item = &'a Entry>) -> Vec<SocketAddr> {
    entries.take(MAX_DISCOVERY_LINES).map(|entry| entry.report.info.client).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn update_increments_version_only_on_change() {
        let mut view = View::empty(7);
        let servers = vec![SocketAddr::from(([127, 0, 0, 1], 7002))];
        assert!(view.update(servers.clone()));
        assert!(!view.update(servers));
        assert_eq!(view.version, 8);
    }
}

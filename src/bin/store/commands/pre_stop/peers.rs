//! Finds the nodes that could take over from this pod, and checks their readiness.
//!
//! `store pre-stop` repeats this check until [`decision`](super::decision) lets the pod stop.

use std::net::IpAddr;

use cluster::control::LbState;
use cluster::readiness::{self, CHECK_TIMEOUT, NO_REPLY};
use cluster::status::{NodeKind, Server, Status, Vote};
use host::data_dir::DataDir;
use host::operator::{Cluster, access, query};
use host::output::CommandResult;

use super::decision::{Group, Peer};
use super::presence::Presence;

/// The node that this pod runs. If the pod has both a server and a load balancer, only the server
/// is considered. The other voters' pods then have load balancers too, so a load balancer remains
/// whenever enough voters do.
pub(super) struct OwnNode {
    pub(super) name: String,
    /// The IP address of the node's client port.
    pub(super) ip: IpAddr,
    kind: NodeKind,
    cluster: Cluster,
    /// The leader's commit index at the previous check.
    committed: Option<u64>,
}

impl OwnNode {
    /// Returns `None` if the pod has no node yet, or if its server was removed from the cluster.
    pub(super) fn find(data_dir: &DataDir) -> CommandResult<Option<OwnNode>> {
        let (node, client, kind) = match data_dir.servers()?.pop() {
            Some((_, server)) if server.removed => return Ok(None),
            Some((node, server)) => (node, server.client, NodeKind::Server),
            None => match data_dir.load_balancers()?.pop() {
                Some((node, lb)) => (node, lb.client, NodeKind::LoadBalancer),
                None => return Ok(None),
            },
        };
        let cluster = Cluster::from_data_dir(data_dir)?;
        Ok(Some(OwnNode { name: node.name, ip: client.ip(), kind, cluster, committed: None }))
    }

    /// Checks this node and its peers. Returns `None` if no node reports the cluster's status.
    pub(super) fn survey(&mut self, presence: &mut Presence) -> Option<Group> {
        // A load balancer that has just started knows no members yet, so ask the servers instead.
        let status = self.cluster.status().ok().filter(|status| status.voters().1 > 0);
        let status = status.or_else(|| self.cluster.status_from_servers().ok()?)?;
        Some(match self.kind {
            NodeKind::Server => self.voters(&status, presence),
            NodeKind::LoadBalancer => self.load_balancers(&status, presence),
        })
    }

    fn voters(&mut self, status: &Status, presence: &mut Presence) -> Group {
        // Measure catching up against the commit index of the previous check, because a follower's
        // report may always trail the leader's latest one.
        let latest = status.leader().and_then(|it| it.said.as_ref()).map(|it| it.commit_index);
        let committed = std::mem::replace(&mut self.committed, latest);
        let is_voter = |server: &Server| server.vote == Some(Vote::Voter);
        let others = status.servers.iter().filter(|(name, it)| **name != self.name && is_voter(it));
        let peers = Vec::from_iter(others.map(|(name, server)| Peer {
            name: name.clone(),
            is_live: server.state.is_live(),
            is_ready: is_ready(server, committed),
            hook: presence.hook_of(name, server.client.ip()),
        }));
        let own = status.servers.get(&self.name).filter(|server| is_voter(server));
        let (_, voters, majority) = status.voters();
        // With only one or two voters, stopping any of them loses the majority, so waiting would
        // not help. The exception is a cluster of two that expects a third voter.
        let is_redundant = voters > 2 || (voters == 2 && status.wanted_voters > Some(2));
        Group {
            is_own_ready: own.is_some_and(|server| is_ready(server, committed)),
            peers,
            required_peers: if own.is_some() && is_redundant { majority } else { 0 },
        }
    }

    fn load_balancers(&self, status: &Status, presence: &mut Presence) -> Group {
        let others = status.load_balancers.iter().filter(|lb| lb.name != self.name);
        let peers = others.map(|lb| {
            let is_live = lb.state == LbState::Live;
            // A live load balancer can reach the leader. Query it only to see whether it refuses
            // clients, and assume that it does not if a network policy blocks the query.
            let is_refusing = || {
                query::status(&[lb.client]).is_ok_and(|it| readiness::check_balancer(&it).is_err())
            };
            Peer {
                name: lb.name.clone(),
                is_live,
                is_ready: is_live && !is_refusing(),
                hook: presence.hook_of(&lb.name, lb.client.ip()),
            }
        });
        let is_own_ready = readiness::check_balancer(status).is_ok();
        Group { is_own_ready, peers: peers.collect(), required_peers: 1 }
    }
}

/// Returns whether a server would pass its readiness probe. A network policy may block the server's
/// client port. If the server does not reply there, its report in the cluster's status is used
/// instead: it is ready if it has caught up to the index `committed`.
fn is_ready(server: &Server, committed: Option<u64>) -> bool {
    if !server.state.is_live() {
        return false;
    }
    match query::block_on(client::status::ready(server.client, &access::access())) {
        Ok(Err(why)) if why.starts_with(NO_REPLY) => committed
            .is_some_and(|index| readiness::is_reported_ready(server, index, CHECK_TIMEOUT)),
        reply => matches!(reply, Ok(Ok(()))),
    }
}

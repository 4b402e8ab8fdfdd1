//! The servers that clients are told of: `get-servers` and `config get cluster`.

use std::net::SocketAddr;

use cluster::discovery::ServerList;
use frontend::Responder;
use model::response::Response;
use raft::Membership;

use crate::requests::local::LocalState;
use crate::requests::local::cluster::members::moves_of;

/// In an earlier release, the first version of a load balancer was the Unix time of its start.
/// Clients that still run would ignore every lower one. A signed number of 32 bits leaves room for
/// 7,000 servers that come and go.
const FIRST_VERSION: u64 = 2_000_000_000;

/// What a step in the life of a member adds to the version. The moves of a member no longer count
/// once it is removed, so this is more than it will ever move.
const STEP: u64 = 10_000;

/// The version of the list of voters. It is higher after each change of that list.
///
/// It is derived from the membership alone, so all servers agree on it. The index of the membership's
/// entry cannot serve, as checkpoints do not keep it. Each id goes one way: learner, voter, removed.
/// So the steps of all ids only ever grow, and between two steps, the moves do.
pub(super) fn list_version(membership: &Membership) -> u64 {
    let removed = (membership.next_id - 1).saturating_sub(membership.members.len() as u64);
    let steps = membership.voters().count() as u64 + 2 * removed;
    let moves: u64 = membership.members.values().map(|member| moves_of(&member.info)).sum();
    FIRST_VERSION.saturating_add(steps.saturating_mul(STEP)).saturating_add(moves)
}

/// Answers `config get cluster`; or `get-servers` with the leader first, and with no server if
/// there is no leader.
pub(crate) fn answer_discovery(local: &LocalState, elasticache: bool, to: &mut Responder<'_>) {
    if elasticache {
        let version = local.node.committed_membership().map_or(0, list_version);
        let voters = ServerList::of(version, &local.roster().committed());
        return to.send(voters.response());
    }
    let mut servers: Vec<SocketAddr> = Vec::new();
    if let Some(leader) = local.node.leader() {
        let mut members = local.roster().in_force();
        members.sort_by_key(|member| member.id.0 != leader.0);
        servers.extend(members.iter().map(|member| member.info.client));
    }
    to.send(Response::Servers(&servers));
}

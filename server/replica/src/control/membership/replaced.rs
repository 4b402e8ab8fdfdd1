//! Finds members whose disk was lost, and whose address has a new server now.

use cluster::control::MemberRecord;
use raft::{NodeId, PeerStatus};

use super::{HEARD_LATELY, is_heard};
use crate::requests::Now;

/// Silent members whose address belongs to a later member that is heard, or to this leader itself.
///
/// For example, the disk of server 2 is lost, and a new server 5 starts at its address. Then 2 will
/// not return: with its data, it would not have left the address to another one. If it does return
/// elsewhere with its data, it is admitted again like any other server.
///
/// `own` is this leader. `members` is only called if a peer is silent.
pub(super) fn replaced(
    own: NodeId,
    now: Now,
    peers: &[PeerStatus],
    members: impl FnOnce() -> Vec<MemberRecord>,
) -> Vec<NodeId> {
    let is_heard = |peer: &PeerStatus| is_heard(now, peer, HEARD_LATELY);
    if peers.iter().all(is_heard) {
        return Vec::new();
    }
    let is_there =
        |id: NodeId| id == own || peers.iter().any(|peer| peer.id == id && is_heard(peer));
    let members = members();
    let has_successor = |old: &&MemberRecord| {
        let at_its_address = |new: &MemberRecord| {
            new.id > old.id && new.info.peer == old.info.peer && is_there(NodeId(new.id.0))
        };
        !is_there(NodeId(old.id.0)) && members.iter().any(at_its_address)
    };
    members.iter().filter(has_successor).map(|old| NodeId(old.id.0)).collect()
}

/// Whether a voter remains at `learner`'s address: its former self, whose disk was lost. If both
/// voted, the loss of one more server could be too much.
pub(super) fn follows_a_voter(learner: NodeId, members: &[MemberRecord]) -> bool {
    let Some(own) = members.iter().find(|member| member.id.0 == learner.0) else { return false };
    let is_former =
        |old: &MemberRecord| old.voter && old.id < own.id && old.info.peer == own.info.peer;
    members.iter().any(is_former)
}

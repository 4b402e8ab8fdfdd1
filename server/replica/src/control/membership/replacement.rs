//! Replaces a server that has lost its disk. The server rejoins as a new member, the *successor* of
//! its old membership entry.
//!
//! The membership goes through these steps when C' replaces C:
//!
//! ```text
//! voters    A B C  ->  A B C             ->  A B  ->  A B C'
//! learner              C' (catches up)       C'
//! ```
//!
//! The predecessor is removed before the successor is promoted. Otherwise there would be four
//! voters with one lost, and the cluster would need all three others. In a cluster of three voters,
//! however, the predecessor stays until its successor is ready to vote, because it may only appear
//! to be lost. If a removed predecessor later returns with its data, it is readmitted like any
//! other server.

use cluster::control::MemberRecord;
use raft::{NodeId, PeerStatus, Status};

use super::{LIVENESS_WINDOW, TOLERANT_VOTERS, was_alive_within, was_heard_within};
use crate::requests::{Node, Now};

/// Returns whether `new` is a later member with the same address as `old` or, if `by_name` is set,
/// the same name. A Kubernetes pod keeps its name but not its address.
pub(crate) fn is_successor(new: &MemberRecord, old: &MemberRecord, by_name: bool) -> bool {
    let has_its_name = by_name && new.info.name == old.info.name;
    new.id > old.id && (new.info.peer == old.info.peer || has_its_name)
}

/// The leader's view of which members replace which.
pub(super) struct Replacements<'a> {
    pub(super) now: Now,
    pub(super) node: &'a Node,
    pub(super) status: &'a Status,
    /// The members of the latest membership, whether or not it is committed.
    pub(super) members: Vec<MemberRecord>,
    pub(super) by_name: bool,
}

impl Replacements<'_> {
    /// Returns the silent members that should now be removed in favor of their successors.
    pub(super) fn due(&self) -> Vec<NodeId> {
        let has_spare_voter = self.status.membership.voters().count() > TOLERANT_VOTERS;
        let is_due = |old: &&MemberRecord| {
            let mut successors =
                self.members.iter().filter(|new| is_successor(new, old, self.by_name));
            match old.voter && !has_spare_voter {
                true => successors.any(|new| self.is_promotable(new)),
                false => successors.any(|new| !self.is_silent(new)),
            }
        };
        let silent = self.members.iter().filter(|old| self.is_silent(old));
        silent.filter(is_due).map(|old| NodeId(old.id.0)).collect()
    }

    /// Returns the learners that cannot be promoted yet because their predecessors are still
    /// voters.
    pub(super) fn waiting(&self) -> Vec<NodeId> {
        let waits = |new: &&MemberRecord| {
            let mut voters = self.members.iter().filter(|old| old.voter);
            voters.any(|old| is_successor(new, old, self.by_name) && !self.follows(old))
        };
        let learners = self.members.iter().filter(|new| !new.voter);
        learners.filter(waits).map(|new| NodeId(new.id.0)).collect()
    }

    fn is_promotable(&self, member: &MemberRecord) -> bool {
        !member.voter
            && !member.info.standby
            && self.follows(member)
            && self.node.is_caught_up(NodeId(member.id.0))
    }

    /// Returns whether the member is responsive and has the latest membership in its log. This
    /// proves that it was running after every other member had joined.
    fn follows(&self, member: &MemberRecord) -> bool {
        self.peer(member).is_none_or(|peer| {
            was_alive_within(self.now, peer, LIVENESS_WINDOW)
                && peer.matched >= self.status.membership_index
        })
    }

    fn is_silent(&self, member: &MemberRecord) -> bool {
        self.peer(member).is_some_and(|peer| !was_heard_within(self.now, peer, LIVENESS_WINDOW))
    }

    /// Returns the member's replication status, or `None` for the leader itself.
    fn peer(&self, member: &MemberRecord) -> Option<&PeerStatus> {
        self.status.peers.iter().find(|peer| peer.id.0 == member.id.0)
    }
}

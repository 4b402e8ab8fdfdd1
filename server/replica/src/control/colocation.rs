//! Moves leadership to the host of the *master*, the load balancer that is advertised to Sentinel
//! clients. A write then takes one round trip between hosts instead of two. Moving the master
//! instead would disconnect its clients.
//!
//! There is one exception. If the previous leader handed over leadership and is still running, then
//! either an operator requested the transfer or that leader was unhealthy. Moving leadership again
//! could undo that transfer, so leadership stays where it is until the master changes. If the
//! previous leader was merely slow, the exception also ends after a limited time.
//!
//! The delay before a move doubles with each move. A host that keeps losing leadership therefore
//! soon stops receiving it.

use std::collections::BTreeMap;

use cluster::control::{Cause, LbState};
use raft::{NodeId, PeerState, Suffrage, Term, Time};

use crate::requests::{Driver, Now};

const SECOND_US: Time = 1_000_000;
/// How long a server must be continuously eligible before it receives leadership.
const MIN_ELIGIBLE_US: Time = 3 * SECOND_US;
/// How long leadership stays on the server that a slow leader handed it to.
const AFTER_SLOWNESS_US: Time = 20 * SECOND_US;
/// The maximum backoff between moves. The backoff also resets after this long without a move.
const MAX_BACKOFF_US: Time = 600 * SECOND_US;

/// The state from which a leader decides when to move leadership to the master's host.
#[derive(Default, Debug)]
pub(super) struct Colocation {
    /// The term in which this server leads, the time at which it became leader, and the epoch of
    /// the load balancer list at that time. The epoch increases whenever a new master is chosen.
    leading: (Term, Time, u64),
    /// When the link to each peer was last lost.
    lost_at: BTreeMap<NodeId, Time>,
    /// The most recent term that a slow leader offered to this server.
    offered: Term,
    /// The server that should lead, and when it became the candidate.
    candidate: Option<(NodeId, Time)>,
    /// The time of the last move, and the number of moves made in close succession.
    moved: (Time, u32),
}

impl Colocation {
    pub(super) fn link_lost(&mut self, now: Now, peer: NodeId) {
        self.lost_at.insert(peer, now.mono_us);
    }

    /// Records that the leader of `term` is handing leadership to this server because that leader
    /// is slow.
    pub(super) fn note_slow_leader(&mut self, term: Term) {
        self.offered = term.saturating_add(1);
    }

    /// Transfers leadership if a move is due. Called several times a second. `is_fit` returns
    /// whether a peer is healthy enough to lead.
    pub(super) fn tick(&mut self, now: Now, driver: &mut Driver, is_fit: impl Fn(NodeId) -> bool) {
        let candidate = self.candidate_of(now.mono_us, driver).filter(|peer| is_fit(*peer));
        if let Some(to) = self.due(now.mono_us, candidate)
            && driver.node_mut().transfer(now.mono_us, Some(to)).is_ok()
        {
            tracing::info!(to = to.0, "moving leadership to the host that the sentinels report");
        }
    }

    /// Returns an up-to-date voter on the master's host, if this server leads from a different host
    /// and did not receive leadership through a deliberate transfer.
    fn candidate_of(&mut self, now: Time, driver: &Driver) -> Option<NodeId> {
        let node = driver.node();
        let list = driver.published().lb_list.as_ref().filter(|_| node.is_leader())?;
        if self.leading.0 != node.term() {
            self.leading = (node.term(), now, list.epoch);
        }
        let host = list.master().filter(|lb| lb.state == LbState::Live)?.client.ip();
        let cause = driver.local.telemetry.succession.elected(node);
        if host == driver.process().info.client.ip()
            || self.is_deliberate_transfer(now, cause, list.epoch)
            || driver.local.blocks_writes()
        {
            return None;
        }
        let peers = node.status().peers.into_iter();
        let follows =
            peers.filter(|it| it.suffrage == Suffrage::Voter && it.state == PeerState::Replicate);
        // A follower whose next entry is no longer in memory is still catching up.
        let near = follows
            .filter(|it| it.matched == node.last_index() || node.entry(it.matched + 1).is_some());
        near.map(|it| it.id)
            .find(|id| driver.roster().member_info(*id).is_some_and(|it| it.client.ip() == host))
    }

    /// Returns whether this server became leader through a transfer that must not be undone yet.
    /// `cause` is the reason for its election, and `epoch` is the current epoch of the load
    /// balancer list. See the module documentation for the rules.
    fn is_deliberate_transfer(&self, now: Time, cause: Option<Cause>, epoch: u64) -> bool {
        let Some(Cause::HandOver(from)) = cause else { return false };
        let (term, since, first_epoch) = self.leading;
        if term == self.offered && now >= since + AFTER_SLOWNESS_US {
            return false;
        }

        // The previous leader counts as still running unless its link was lost after the election,
        // or up to a second before it.
        let lost_at = self.lost_at.get(&NodeId(from.0));
        epoch == first_epoch && lost_at.is_none_or(|at| at + SECOND_US < since)
    }

    /// Returns the candidate once it has remained unchanged for the current backoff period.
    fn due(&mut self, now: Time, candidate: Option<NodeId>) -> Option<NodeId> {
        self.candidate.take_if(|(known, _)| Some(*known) != candidate);
        let (to, since) = *self.candidate.get_or_insert((candidate?, now));

        // Each recent move doubles the delay.
        let moves = if since < self.moved.0 + MAX_BACKOFF_US { self.moved.1 } else { 0 };
        (now >= since + (MIN_ELIGIBLE_US << moves.min(8)).min(MAX_BACKOFF_US)).then(|| {
            (self.candidate, self.moved) = (None, (now, moves + 1));
            to
        })
    }
}

#[cfg(test)]
mod tests {
    use cluster::ids::ServerId;

    use super::*;

    const PEER: NodeId = NodeId(2);

    #[test]
    fn repeated_moves_back_off_exponentially() {
        let mut it = Colocation::default();
        let moves = (0..3000).filter(|second| it.due(second * SECOND_US, Some(PEER)).is_some());
        assert_eq!(Vec::from_iter(moves), [3, 10, 23, 48, 97, 194, 387, 772, 1373, 1974, 2575]);
    }

    #[test]
    fn intermittently_fit_server_never_receives_leadership() {
        let mut it = Colocation::default();
        assert!(
            (0..100).all(|second| it
                .due(second * SECOND_US, (second % 3 > 0).then_some(PEER))
                .is_none())
        );
    }

    #[test]
    fn transfer_from_slow_leader_blocks_moves_temporarily() {
        let mut it = Colocation { leading: (5, 60 * SECOND_US, 1), ..Colocation::default() };
        let handed = Some(Cause::HandOver(ServerId(2)));
        for (term, holds) in [(3, [true, true]), (4, [true, false])] {
            it.note_slow_leader(term);
            assert_eq!(
                [79, 80].map(|second| it.is_deliberate_transfer(second * SECOND_US, handed, 1)),
                holds
            );
        }
    }

    #[test]
    fn transfer_blocks_moves_until_old_leader_stops_or_master_changes() {
        let mut it = Colocation { leading: (5, 60 * SECOND_US, 1), ..Colocation::default() };
        let handed = Some(Cause::HandOver(ServerId(2)));
        it.lost_at.insert(PEER, 10 * SECOND_US);
        assert!(it.is_deliberate_transfer(MAX_BACKOFF_US, handed, 1));
        assert!(!it.is_deliberate_transfer(MAX_BACKOFF_US, handed, 2));
        assert!(!it.is_deliberate_transfer(MAX_BACKOFF_US, Some(Cause::Silence(300)), 1));
        it.lost_at.insert(PEER, 60 * SECOND_US);
        assert!(!it.is_deliberate_transfer(MAX_BACKOFF_US, handed, 1));
    }
}

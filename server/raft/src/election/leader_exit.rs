//! Fast elections after a hint that the leader's process has exited. See "Hints" in the crate
//! documentation.
//!
//! Hints do not affect the rules for terms, votes and logs, on which safety depends. A replica that
//! acts on a hint merely stops waiting for the leader, and then grants and requests votes as it
//! would after an election timeout.

use crate::interface::types::{NodeId, Payload, Position, Term, Time};
use crate::node::{Node, Role};

/// After the leader exits, the voters campaign one after another, in order of id. The delay between
/// two voters is the heartbeat interval divided by this value. That is enough time for one
/// election, so split votes are rare. It is also short enough that little time is lost if the first
/// voters are down or behind.
const TURNS_PER_HEARTBEAT: u64 = 4;

/// A replica that knows of the leader's exit repeats its pre-vote requests this many times per
/// heartbeat interval. The other replicas refuse until they notice the exit too, which happens
/// almost at the same time, so a quick retry is likely to succeed.
const PRE_VOTES_PER_HEARTBEAT: u64 = 16;

/// Records that the leader's process has exited. Cleared when a new leader is known.
#[derive(Clone, Copy, Debug)]
pub(crate) struct LeaderExit {
    leader: NodeId,
    /// The term in which `leader` led.
    term: Term,
    /// The time at which elections revert to their normal timing. If no leader has been elected by
    /// then, there is no majority.
    until: Time,
    /// How long this replica waits to campaign after the first voter in id order.
    wait_us: u64,
    /// The candidate to which this replica last yielded. It yields only once to the same candidate,
    /// in case that candidate cannot win.
    yielded_to: Option<NodeId>,
}

impl<P: Payload> Node<P> {
    /// Reports that the process of `leader`, the leader of `term`, has exited. If this replica is
    /// following `leader` in that term, it stops doing so, schedules an early pre-vote and returns
    /// `true`. Otherwise, this returns `false`.
    ///
    /// A false report is harmless unless a majority acts on it: the other replicas still refuse
    /// pre-votes, and the leader's next message cancels the report. If a majority acts on it, the
    /// cost is one election.
    pub fn leader_gone(&mut self, now: Time, leader: NodeId, term: Term) -> bool {
        self.advance(now);
        let follows = matches!(self.role, Role::Follower(_)) && self.leader == Some(leader);
        if !follows || term != self.term() {
            return false;
        }
        let until = self.now.saturating_add(self.config.election_timeout_max_us);

        // Wait one turn for each remaining voter with a lower id.
        let voters = self.memberships.current().voters();
        let before = voters.filter(|voter| *voter != leader && *voter < self.config.id);
        let turn = self.config.heartbeat_us / TURNS_PER_HEARTBEAT;
        let wait_us = turn.saturating_mul(before.count() as u64);
        self.leader_exit = Some(LeaderExit { leader, term, until, wait_us, yielded_to: None });
        self.leader = None;
        self.heard_at = None;
        self.emit_role_event();
        if self.may_campaign() {
            self.election_deadline = self.now.saturating_add(wait_us);
            self.tick_follower();
        }
        true
    }

    /// Returns the id and term of the last leader, if its process was recently reported to have
    /// exited and no new leader is known yet.
    pub fn exited_leader(&self) -> Option<(NodeId, Term)> {
        self.leader_exit.filter(|gone| self.now < gone.until).map(|gone| (gone.leader, gone.term))
    }

    /// Returns the time at which a candidate should resend its vote or pre-vote requests.
    pub(crate) fn ask_again_at(&self, pre: bool) -> Time {
        let heartbeat = self.config.heartbeat_us;
        let soon = pre && self.exited_leader().is_some();
        let wait = if soon { (heartbeat / PRE_VOTES_PER_HEARTBEAT).max(1) } else { heartbeat };
        self.now.saturating_add(wait)
    }

    /// Postpones this replica's own campaign because it granted a pre-vote to `to`, whose log ends
    /// at `last`. If two replicas run a pre-vote at the same time, as happens when messages are
    /// slow, the one with the longer log continues. Ties go to the smaller id.
    pub(crate) fn yield_to_candidate(&mut self, to: NodeId, last: Position) {
        let Some(gone) = &mut self.leader_exit else { return };
        if self.now >= gone.until || gone.yielded_to.replace(to) == Some(to) {
            return;
        }
        let pause = self.config.heartbeat_us.saturating_add(gone.wait_us);
        let later = self.now.saturating_add(pause);
        // A pre-vote is only granted to a log that is at least as up to date, so a different
        // position means a better log.
        let is_better = last != self.log.last() || to < self.config.id;
        match &self.role {
            Role::Follower(_) => self.election_deadline = self.election_deadline.max(later),
            Role::Candidate(own) if own.is_pre_vote && is_better => {
                self.become_follower(self.term());
                self.election_deadline = later;
            }
            Role::Candidate(_) | Role::Leader(_) => {}
        }
    }

    /// Starts a pre-vote without waiting for this replica's turn, because a candidate with a
    /// shorter log has asked for one. This is common, since a busy leader lets one follower lag
    /// (see `replication/replicate.rs`).
    pub(crate) fn campaign_out_of_turn(&mut self) {
        let waits =
            self.leader_exit.is_some_and(|gone| self.now < gone.until && gone.yielded_to.is_none());
        if waits && matches!(self.role, Role::Follower(_)) && self.may_campaign() {
            self.election_deadline = self.now;
            self.tick_follower();
        }
    }

    /// Schedules an early retry after a split vote that followed the leader's exit. The next
    /// election starts after a short random delay, unless a winner makes contact first.
    pub(crate) fn schedule_early_retry(&mut self) {
        if self.exited_leader().is_some() {
            let heartbeat = self.config.heartbeat_us;
            let wait = self.rng.between(heartbeat / TURNS_PER_HEARTBEAT, heartbeat);
            self.election_deadline = self.now.saturating_add(wait);
        }
    }
}

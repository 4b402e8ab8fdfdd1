//! Elections after a hint that the leader's process has ended: see "Hints" on the crate's page.
//!
//! This does not touch the basis of safety (terms, votes, logs). A replica that believes the hint
//! only stops waiting for the leader. It grants votes and asks for them as it would after the
//! timeout.

use crate::interface::types::{NodeId, Payload, Position, Term, Time};
use crate::node::{Node, Role};

/// Voters campaign one after the other, by id, with a pause of this part of a heartbeat. That is
/// long enough for an election, so two candidates hardly ever divide the votes. And the wait stays
/// short if the first voters are down or behind, too.
const TURNS_PER_HEARTBEAT: u64 = 4;

/// After this part of a heartbeat, a replica that has noticed asks the others again, since they
/// notice at about the same time.
const ASKS_PER_HEARTBEAT: u64 = 16;

/// The knowledge that the leader is gone. It lasts until another leader is known.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Gone {
    leader: NodeId,
    /// The term in which it led.
    term: Term,
    /// From then on, elections take their usual time again, because there is no majority.
    until: Time,
    /// This replica campaigns so long after the first in line.
    wait_us: u64,
    /// The candidate that this replica has let go first. It does so only once per candidate, in
    /// case that election fails.
    gave_way_to: Option<NodeId>,
}

impl<P: Payload> Node<P> {
    /// The process of `leader`, which leads in `term`, has ended. If this replica follows it there,
    /// it stops doing so, and soon asks whether it could be elected. Returns whether it did follow
    /// it.
    ///
    /// A false alarm is harmless unless a majority believes it. The others still refuse pre-votes,
    /// and the leader's next message ends the matter. With a majority, it costs an election.
    pub fn leader_gone(&mut self, now: Time, leader: NodeId, term: Term) -> bool {
        self.advance(now);
        let follows = matches!(self.role, Role::Follower(_)) && self.leader == Some(leader);
        if !follows || term != self.term() {
            return false;
        }
        let until = self.now.saturating_add(self.config.election_timeout_max_us);
        let voters = self.memberships.current().voters();
        let before = voters.filter(|voter| *voter != leader && *voter < self.config.id);
        let turn = self.config.heartbeat_us / TURNS_PER_HEARTBEAT;
        let wait_us = turn.saturating_mul(before.count() as u64);
        self.gone = Some(Gone { leader, term, until, wait_us, gave_way_to: None });
        self.leader = None;
        self.heard_at = None;
        self.note_role();
        if self.may_campaign() {
            self.election_deadline = self.now.saturating_add(wait_us);
            self.tick_follower();
        }
        true
    }

    /// The last leader and its term, if its process is known to have ended lately and no other
    /// leader is known yet.
    pub fn gone_leader(&self) -> Option<(NodeId, Term)> {
        self.gone.filter(|gone| self.now < gone.until).map(|gone| (gone.leader, gone.term))
    }

    /// The time at which a candidate asks again.
    pub(crate) fn ask_again_at(&self, pre: bool) -> Time {
        let heartbeat = self.config.heartbeat_us;
        let soon = pre && self.gone_leader().is_some();
        let wait = if soon { (heartbeat / ASKS_PER_HEARTBEAT).max(1) } else { heartbeat };
        self.now.saturating_add(wait)
    }

    /// This replica would vote for `to`, whose log ends at `last`, so it lets `to` go first. If two
    /// replicas ask at the same time, as happens with slow messages, the one with the longer log
    /// continues, or else the one with the smaller id.
    pub(crate) fn give_way(&mut self, to: NodeId, last: Position) {
        let Some(gone) = &mut self.gone else { return };
        if self.now >= gone.until || gone.gave_way_to.replace(to) == Some(to) {
            return;
        }
        let pause = self.config.heartbeat_us.saturating_add(gone.wait_us);
        let later = self.now.saturating_add(pause);
        let is_better = last != self.log.last() || to < self.config.id;
        match &self.role {
            Role::Follower(_) => self.election_deadline = self.election_deadline.max(later),
            Role::Candidate(own) if own.pre && is_better => {
                self.become_follower(self.term());
                self.election_deadline = later;
            }
            Role::Candidate(_) | Role::Leader(_) => {}
        }
    }

    /// A candidate with a shorter log has asked, so this replica does not wait for its turn. That is
    /// usual: a busy leader lets one follower lag (`replication/replicate.rs`).
    pub(crate) fn go_first(&mut self) {
        let waits =
            self.gone.is_some_and(|gone| self.now < gone.until && gone.gave_way_to.is_none());
        if waits && matches!(self.role, Role::Follower(_)) && self.may_campaign() {
            self.election_deadline = self.now;
            self.tick_follower();
        }
    }

    /// The votes were divided, and no candidate won. The next election begins soon, at a random
    /// time, unless a winner is heard before.
    pub(crate) fn try_again_soon(&mut self) {
        if self.gone_leader().is_some() {
            let heartbeat = self.config.heartbeat_us;
            let wait = self.rng.between(heartbeat / TURNS_PER_HEARTBEAT, heartbeat);
            self.election_deadline = self.now.saturating_add(wait);
        }
    }
}

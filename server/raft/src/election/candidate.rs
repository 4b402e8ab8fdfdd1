//! The candidate role. A candidate first checks whether it could win (pre-vote), and then requests
//! votes.

use alloc::vec::Vec;

use crate::interface::message::Message;
use crate::interface::types::{NodeId, Payload, Term, Time};
use crate::node::step::MAX_TERM;
use crate::node::{Node, Role};
use crate::replication::progress::is_majority;

/// The reason for an election.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum ElectionCause {
    /// A majority has not heard from a leader.
    Timeout,
    /// The driver requested the election with `Node::campaign`.
    Hint,
    /// The leader is transferring leadership to this replica.
    Transfer,
}

/// The state of a candidate during the pre-vote or the election itself.
#[derive(Clone, Debug)]
pub(crate) struct Candidate {
    /// Whether this is the pre-vote phase, in which the candidate has not incremented its term yet.
    pub(crate) is_pre_vote: bool,
    pub(crate) cause: ElectionCause,
    /// The latest time at which an earlier leader's lease may expire, according to the vote
    /// replies.
    pub(crate) leased_until: Time,
    granted: Vec<NodeId>,
    refused: Vec<NodeId>,
    /// The time at which to resend the request to voters that have not replied.
    pub(crate) ask_again_at: Time,
}

impl<P: Payload> Node<P> {
    /// Starts an election immediately, without a pre-vote. Use this to elect the first leader of a
    /// new cluster, or on a hint that the leader's process has exited.
    ///
    /// The resulting vote requests override leader stickiness: replicas consider them even if they
    /// have just heard from a leader. If the hint is wrong, a live leader is deposed, but no other
    /// harm is done.
    pub fn campaign(&mut self, now: Time) {
        self.advance(now);
        if !self.is_leader() && self.may_campaign() {
            self.start_election(ElectionCause::Hint);
        }
    }

    /// Returns whether this replica is campaigning because the leader is transferring leadership to
    /// it.
    pub fn is_transfer_candidate(&self) -> bool {
        matches!(&self.role, Role::Candidate(candidate) if candidate.cause == ElectionCause::Transfer)
    }

    /// Returns whether this replica may campaign, which requires all of the following:
    ///
    /// - It is a voter in a membership that is or may become the committed one (dissertation,
    ///   section 4.2.1).
    /// - It is not installing a snapshot.
    /// - Its log contains everything that it has acknowledged. A replica that lost entries may vote
    ///   only for logs that reach its *floor*, the position before the loss. It therefore cannot
    ///   vote for itself.
    /// - Its term is below `MAX_TERM`.
    pub(crate) fn may_campaign(&self) -> bool {
        self.memberships.may_be_voter(self.config.id, self.commit)
            && self.floor.is_none()
            && !self.is_installing()
            && self.term() < MAX_TERM
    }

    pub(crate) fn start_pre_vote(&mut self) {
        self.become_candidate(true, ElectionCause::Timeout);
        self.count_vote(self.config.id, true);
    }

    pub(crate) fn start_election(&mut self, call: ElectionCause) {
        let term = self.term() + 1;
        self.adopt_term(term);
        self.ballot.current.vote = Some(self.config.id);
        // The candidate's own vote counts only once it is durable. See `count_own_vote`.
        self.become_candidate(false, call);
    }

    fn become_candidate(&mut self, is_pre_vote: bool, cause: ElectionCause) {
        self.fail_forwarded();
        self.incoming = None;
        self.leader = None;
        self.restart_election_timer();
        let candidate = Candidate {
            is_pre_vote,
            cause,
            leased_until: 0,
            granted: Vec::new(),
            refused: Vec::new(),
            ask_again_at: self.now,
        };
        self.role = Role::Candidate(candidate);
        self.emit_role_event();
        self.ask_for_votes();
    }

    pub(crate) fn tick_candidate(&mut self) {
        if self.now >= self.election_deadline {
            if self.may_campaign() {
                self.start_pre_vote();
            } else {
                self.become_follower(self.term());
                self.restart_election_timer();
            }
            return;
        }
        let Role::Candidate(candidate) = &mut self.role else { return };
        if self.now < candidate.ask_again_at {
            return;
        }
        if candidate.is_pre_vote || self.ballot.is_durable() {
            self.ask_for_votes();
        } else {
            // The first requests are still held back until the term and vote are durable.
            candidate.ask_again_at = self.now.saturating_add(self.config.heartbeat_us);
        }
    }

    /// Sends a request to each voter that has not replied. During the pre-vote, voters that refused
    /// are asked again too. They may have refused only because they had recently heard from the
    /// leader, and that reason expires.
    fn ask_for_votes(&mut self) {
        let last = self.log.last();
        let Role::Candidate(candidate) = &self.role else { return };
        let ask_again_at = self.ask_again_at(candidate.is_pre_vote);
        let Role::Candidate(candidate) = &mut self.role else { return };
        candidate.ask_again_at = ask_again_at;
        let membership = self.memberships.current();
        for voter in membership.voters() {
            let answered = candidate.granted.contains(&voter)
                || (!candidate.is_pre_vote && candidate.refused.contains(&voter));
            if voter == self.config.id || answered {
                continue;
            }
            let last_index = last.index;
            let last_term = last.term;
            if candidate.is_pre_vote {
                let term = self.ballot.term() + 1;
                self.out.send_now(voter, term, Message::PreVote { last_index, last_term });
            } else {
                let transfer = candidate.cause != ElectionCause::Timeout;
                let vote = Message::Vote { last_index, last_term, transfer };
                self.out.send_when_durable(&self.ballot, voter, vote);
            }
        }
    }

    pub(crate) fn on_pre_vote_reply(&mut self, from: NodeId, term: Term, granted: bool) {
        let Role::Candidate(candidate) = &self.role else { return };
        if candidate.is_pre_vote && granted && term == self.term() + 1 {
            self.count_vote(from, true);
        }
    }

    pub(crate) fn on_vote_reply(&mut self, from: NodeId, granted: bool, lease_us: u64) {
        let Role::Candidate(candidate) = &mut self.role else { return };
        if !candidate.is_pre_vote {
            let leased_until = self.now.saturating_add(lease_us.min(self.config.lease_us));
            candidate.leased_until = candidate.leased_until.max(leased_until);
            self.count_vote(from, granted);
        }
    }

    /// Counts a candidate's vote for itself. Called once the term and vote are durable.
    pub(crate) fn count_own_vote(&mut self) {
        let Role::Candidate(candidate) = &self.role else { return };
        if !candidate.is_pre_vote && self.ballot.current.vote == Some(self.config.id) {
            self.count_vote(self.config.id, true);
        }
    }

    /// Counts a granted or refused vote, provided that the sender is a voter in this replica's
    /// membership. Replies from learners are ignored.
    fn count_vote(&mut self, from: NodeId, granted: bool) {
        if !self.memberships.current().is_voter(from) {
            return;
        }
        let voters = self.memberships.current().voter_count();
        let gone = self.exited_leader().map(|(leader, _)| leader);
        let gone = gone.filter(|leader| self.memberships.current().is_voter(*leader));
        let Role::Candidate(candidate) = &mut self.role else { return };
        let answers = if granted { &mut candidate.granted } else { &mut candidate.refused };
        if !answers.contains(&from) {
            answers.push(from);
        }
        let won = is_majority(candidate.granted.len(), voters);
        // A leader that has exited will not reply, so count it as a refusal unless it has already
        // restarted and replied.
        let silent = gone.is_some_and(|gone| {
            !candidate.is_pre_vote
                && !candidate.granted.contains(&gone)
                && !candidate.refused.contains(&gone)
        });
        let against = candidate.refused.len() + usize::from(silent);
        let lost = !is_majority(voters.saturating_sub(against), voters);
        match (won, candidate.is_pre_vote) {
            // The pre-vote has succeeded, so start the real election.
            (true, true) => self.start_election(ElectionCause::Timeout),
            (true, false) => self.become_leader(),
            (false, _) if lost => {
                self.become_follower(self.term());
                self.schedule_early_retry();
            }
            (false, _) => {}
        }
    }
}

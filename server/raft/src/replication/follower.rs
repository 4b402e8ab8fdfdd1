//! The follower's handling of appends and heartbeats, and the handling of vote requests in every
//! role.

use alloc::vec::Vec;

use crate::interface::message::Message;
use crate::interface::output::{COMMITTED_DIFFERS, Event};
use crate::interface::types::{Body, Entry, Index, NodeId, Payload, Position, Term, Time};
use crate::node::{Node, Role};
use crate::reads::ForwardedReads;

/// A follower's replication state for the current term.
#[derive(Clone, Debug, Default)]
pub(crate) struct Follower {
    /// The index up to which this replica's log is known to match the leader's.
    matched: Index,
    /// The last index that was acknowledged to the leader.
    acked: Index,
    /// Whether an append still needs to be acknowledged.
    reply_due: bool,
    /// The newest read round in the leader's messages.
    read_round: u64,
    /// The reads that need a read index from the leader.
    pub(crate) forward: ForwardedReads,
}

/// The header of an append.
#[derive(Clone, Copy, Debug)]
pub(crate) struct AppendHeader {
    pub(crate) prev: Position,
    pub(crate) commit: Index,
    pub(crate) read_round: u64,
}

impl<P: Payload> Node<P> {
    /// Starts a pre-vote if the election timer has expired. This is also called when a forwarded
    /// read is due to be resent, which [`forward_reads`](Self::forward_reads) handles.
    ///
    /// If the timer fires late, this replica itself was stalled, and messages from the leader may
    /// have arrived without being processed yet. It then waits for one more heartbeat interval
    /// before campaigning.
    pub(crate) fn tick_follower(&mut self) {
        let late = self.now.saturating_sub(self.election_deadline);
        if late > self.config.heartbeat_us && self.leader.is_some() && !self.was_late {
            self.was_late = true;
            self.election_deadline = self.now.saturating_add(self.config.heartbeat_us);
        }
        if self.now >= self.election_deadline {
            self.restart_election_timer();
            if self.may_campaign() {
                self.start_pre_vote();
            } else if self.leader.take().is_some() {
                self.emit_role_event();
            }
            if self.leader.is_none() {
                self.fail_forwarded();
            }
        }
    }

    /// Records the arrival of a current-term message that only a leader sends. Returns `false` if
    /// the sender cannot be the leader.
    pub(crate) fn hear_leader(&mut self, from: NodeId) -> bool {
        match &self.role {
            Role::Leader(_) => {
                self.out.reject(from, "claims to lead in the term that this replica leads");
                return false;
            }
            Role::Candidate(_) => self.become_follower(self.term()),
            Role::Follower(_) => {}
        }
        match self.leader {
            None => {
                self.leader = Some(from);
                self.leader_exit = None;
                if let Role::Follower(follower) = &mut self.role {
                    follower.forward.resend_now();
                }
                self.emit_role_event();
            }
            Some(leader) if leader != from => {
                self.out.reject(from, "claims to lead in the term of another leader");
                return false;
            }
            Some(_) => {}
        }
        self.heard_at = Some(self.now);
        self.was_late = false;
        self.record_leader_contact();
        self.restart_election_timer();
        true
    }

    /// Handles AppendEntries as the receiver (paper, figure 2).
    pub(crate) fn on_append(
        &mut self,
        from: NodeId,
        header: AppendHeader,
        mut entries: Vec<Entry<P>>,
    ) {
        if !self.hear_leader(from) || self.is_installing() {
            return;
        }
        let mut prev = header.prev;
        let last_new = prev.index + entries.len() as u64;
        if prev.index < self.commit {
            // Committed entries are the same on all replicas, and may no longer exist here.
            let known = entries.partition_point(|entry| entry.index <= self.commit);
            let last_committed = entries.drain(..known).next_back();
            let differs = |entry: Entry<P>| {
                self.log.term_at(entry.index).is_some_and(|term| term != entry.term)
            };
            if last_committed.is_some_and(differs) {
                self.out.reject(from, COMMITTED_DIFFERS);
                return;
            }
            prev.index = self.commit.min(last_new);
        } else if self.log.term_at(prev.index) != Some(prev.term) {
            // The logs do not match at `prev`. Tell the leader the last index at which they may.
            let near = prev.index.min(self.log.last().index);
            let hint_index = self.log.last_possible_match(near, prev.term);
            let hint_term = self.log.term_at(hint_index).unwrap_or(0);
            let reject = Message::AppendReject { prev_index: prev.index, hint_index, hint_term };
            self.out.send_when_durable(&self.ballot, from, reject);
            return;
        }

        // Entries that are committed, or that this leader has already sent, must not be replaced.
        let Role::Follower(follower) = &self.role else { return };
        let settled = self.commit.max(follower.matched);
        if !self.accept_entries(entries, settled) {
            self.out.reject(from, "append contradicts what it sent before, or what is committed");
            return;
        }

        // `acknowledge` sends the reply later, once the entries are durable.
        let Role::Follower(follower) = &mut self.role else { return };
        follower.matched = follower.matched.max(last_new.max(prev.index));
        follower.read_round = follower.read_round.max(header.read_round);
        follower.reply_due = true;
        self.commit_to(header.commit.min(last_new));
    }

    /// Appends the `entries` that are not in the log yet, after truncating any conflicting entries.
    /// The entry that precedes `entries` must match the log. Returns `false` and changes nothing if
    /// there is a conflict at or before `settled`.
    fn accept_entries(&mut self, mut entries: Vec<Entry<P>>, settled: Index) -> bool {
        let last = self.log.last().index;
        if entries.first().is_some_and(|first| first.index <= last) {
            let known = entries
                .iter()
                .take_while(|entry| self.log.term_at(entry.index) == Some(entry.term))
                .count();
            entries.drain(..known);
            if let Some(conflict) = entries.first().map(|entry| entry.index)
                && conflict <= last
            {
                if conflict <= settled {
                    return false;
                }
                self.truncate_log(conflict);
            }
        }
        for entry in entries {
            if let Body::Membership(membership) = &entry.body {
                self.memberships.push(entry.index, membership.clone());
                self.emit_membership_event();
            }
            self.log.append(entry);
        }
        self.clear_floor_if_reached();
        true
    }

    pub(crate) fn truncate_log(&mut self, from: Index) {
        self.log.truncate(from);
        self.out.events.push(Event::Truncated { from });
        if self.memberships.truncate(from) {
            self.emit_membership_event();
        }
    }

    /// Handles a heartbeat. The leader has capped `commit` at the last entry that it knows this
    /// replica to have.
    pub(crate) fn on_heartbeat(
        &mut self,
        from: NodeId,
        commit: Index,
        (read_round, lease): (u64, bool),
    ) {
        if !self.hear_leader(from) {
            return;
        }
        if lease {
            self.leased_until = self.now.saturating_add(self.config.lease_us);
        }
        if let Role::Follower(follower) = &mut self.role {
            follower.read_round = follower.read_round.max(read_round);
        }
        // The leader believes that this replica has all entries up to `commit`, but this replica
        // may have lost some. Commit them only if they are known to match the leader's log. That is
        // the case if an append in this term matched them. It is also the case if the entry at
        // `commit` is of this term, because only this leader creates such entries.
        let matched = matches!(&self.role, Role::Follower(follower) if commit <= follower.matched);
        if !self.is_installing() && (matched || self.log.term_at(commit) == Some(self.term())) {
            self.commit_to(commit);
        }
        let last_index = self.log.last().index;
        self.out.send_when_durable(
            &self.ballot,
            from,
            Message::HeartbeatReply { read_round, last_index },
        );
    }

    /// Advances the commit index towards the leader's commit `index`, but only over entries that
    /// are known to match the leader's log.
    pub(crate) fn commit_matched(&mut self, index: Index) {
        if let Role::Follower(follower) = &self.role {
            let known = index.min(follower.matched);
            self.commit_to(known);
        }
    }

    /// Records that a snapshot made the log match the leader's up to `index`. The snapshot reply
    /// serves as the acknowledgement.
    pub(crate) fn matched_by_snapshot(&mut self, index: Index) {
        if let Role::Follower(follower) = &mut self.role {
            follower.matched = follower.matched.max(index);
            follower.acked = follower.acked.max(index);
        }
    }

    /// Returns whether an acknowledgement is ready to be sent.
    pub(crate) fn acknowledgement_due(&self) -> bool {
        let Role::Follower(follower) = &self.role else { return false };
        let durable = follower.matched.min(self.log.durable());
        // While no leader is known, keep the acknowledgement pending in case the leader returns.
        self.leader.is_some()
            && follower.reply_due
            && (durable == follower.matched || durable > follower.acked)
    }

    /// Acknowledges the durable entries. One reply covers all appends of a turn, and another
    /// follows whenever more of their entries become durable.
    pub(crate) fn acknowledge(&mut self) {
        if !self.acknowledgement_due() {
            return;
        }
        let Some(leader) = self.leader else { return };
        let Role::Follower(follower) = &mut self.role else { return };
        let match_index = follower.matched.min(self.log.durable());
        follower.acked = match_index;
        follower.reply_due = match_index < follower.matched;
        let read_round = follower.read_round;
        self.out.send_when_durable(
            &self.ballot,
            leader,
            Message::AppendReply { match_index, read_round },
        );
    }

    /// Returns the time of the last message from another leader. Returns `None` if leader
    /// stickiness has since been lifted, for example by a hint that the leader has exited.
    pub fn last_leader_contact(&self) -> Option<Time> {
        self.heard_at
    }

    /// Returns whether this replica is the leader, or has heard from one within the minimum
    /// election timeout. In that case, no replica can have a valid reason to campaign
    /// (dissertation, section 4.2.3).
    pub(crate) fn is_sticky(&self) -> bool {
        let is_recent = |heard| self.now.saturating_sub(heard) < self.min_election_timeout();
        self.is_leader() || self.heard_at.is_some_and(is_recent)
    }

    /// Replies to a pre-vote without changing the term or vote (dissertation, section 9.6).
    ///
    /// Here and in [`on_vote`](Self::on_vote), a replica replies to every candidate, because its
    /// own membership may be older than the candidate's (dissertation, section 4.1). A learner
    /// therefore replies too: it is only asked by candidates in whose membership it is already a
    /// voter.
    pub(crate) fn on_pre_vote(&mut self, from: NodeId, term: Term, last: Position) {
        let granted = term > self.term() && last.covers(self.vote_floor()) && !self.is_sticky();
        if granted {
            self.yield_to_candidate(from, last);
        }
        let term = if granted { term } else { self.term() };
        self.out.send_now(from, term, Message::PreVoteReply { granted });
        if !last.covers(self.log.last()) {
            self.campaign_out_of_turn();
        }
    }

    /// Handles RequestVote as the receiver (paper, figure 2), in the current term.
    pub(crate) fn on_vote(&mut self, from: NodeId, last: Position) {
        let may_vote = match self.ballot.current.vote {
            Some(voted) => voted == from,
            None => self.leader.is_none(),
        };
        let granted = may_vote && last.covers(self.vote_floor()) && !self.is_leader();
        if granted {
            self.ballot.current.vote = Some(from);
            self.restart_election_timer();
        }
        let lease_us = self.leased_until.saturating_sub(self.now);
        self.out.send_when_durable(&self.ballot, from, Message::VoteReply { granted, lease_us });
    }
}

//! The leader role: proposals, heartbeats, replies from peers, and commits.

use alloc::boxed::Box;
use alloc::vec::Vec;

use super::progress::{Peer, ReplicationMode, majority_value};
use super::replicate::CommitRate;
use crate::election::transfer::Transfer;
use crate::interface::error::{ChangeError, ProposeError};
use crate::interface::message::Message;
use crate::interface::types::{Body, Change, Entry, Index, NodeId, Payload, Suffrage, Term, Time};
use crate::node::{Node, Role};
use crate::reads::Reads;

/// The state that only a leader needs.
#[derive(Clone, Debug, Default)]
pub(crate) struct Leader {
    /// All other members, including recently removed ones, sorted by id.
    pub(crate) peers: Vec<Peer>,
    pub(crate) reads: Reads,
    pub(crate) commit_rate: CommitRate,
    pub(crate) transfer: Option<Transfer>,
    /// The index of this leader's first entry in its term.
    pub(crate) first_own_index: Index,
    /// The time before which nothing may be committed, because an earlier leader may still hold a
    /// lease.
    pub(crate) commits_from: Option<Time>,
    /// Whether this leader has given up its lease for the rest of the term, because of a transfer.
    pub(crate) gave_up_lease: bool,
    pub(crate) next_heartbeat: Time,
    /// The last index at the previous heartbeat.
    last_at_heartbeat: Index,
    /// A buffer for sorting the voters' values.
    scratch: Vec<u64>,
}

impl Leader {
    pub(crate) fn peer(&mut self, id: NodeId) -> Option<&mut Peer> {
        self.peers.iter_mut().find(|peer| peer.id == id)
    }

    /// Returns the highest value that a majority of the voters has reached. `own` is this replica's
    /// value if it is a voter, and `of` extracts the value of a peer.
    pub(crate) fn majority(&mut self, own: Option<u64>, of: impl Fn(&Peer) -> u64) -> Option<u64> {
        self.scratch.clear();
        self.scratch.extend(own);
        self.scratch.extend(self.peers.iter().filter(|peer| peer.voter).map(of));
        majority_value(&mut self.scratch)
    }
}

impl<P: Payload> Node<P> {
    /// Appends a command to the log and returns its index and term. The command is committed once
    /// an entry with that index and term appears in `Output::committed`. If a different entry
    /// appears at that index, the command was lost.
    ///
    /// # Errors
    /// Fails without appending anything if this replica is not the leader, is transferring
    /// leadership, or has too many uncommitted bytes.
    pub fn propose(&mut self, now: Time, payload: P) -> Result<(Index, Term), ProposeError> {
        self.advance(now);
        self.check_proposal()?;
        Ok(self.append_own(Body::Command(payload)))
    }

    /// Checks that the next call of [`Node::propose`] will succeed.
    ///
    /// # Errors
    /// Returns the error with which that call would fail.
    #[inline]
    pub fn check_proposal(&self) -> Result<(), ProposeError> {
        let Role::Leader(leader) = &self.role else {
            return Err(ProposeError::NotLeader { leader: self.leader });
        };
        if leader.transfer.is_some() {
            return Err(ProposeError::Transferring);
        }
        // A committed entry stays in memory until it is also durable locally, so count such entries
        // against the limit too.
        let settled = self.commit.min(self.log.durable());
        if self.log.bytes_from(settled + 1) >= self.config.max_uncommitted_bytes {
            return Err(ProposeError::Full);
        }
        Ok(())
    }

    /// Appends a membership change. A new learner gets the id that `membership().next_id` had
    /// before the call.
    ///
    /// # Errors
    /// Fails without appending anything if this replica is not the leader, another change is not
    /// committed yet, or the change is invalid. See `ChangeError` for all cases.
    pub fn change(&mut self, now: Time, change: Change) -> Result<(Index, Term), ChangeError> {
        self.advance(now);
        let Role::Leader(leader) = &self.role else {
            return Err(ChangeError::NotLeader { leader: self.leader });
        };
        if leader.transfer.is_some() {
            return Err(ChangeError::Transferring);
        }
        // Wait until this leader has committed an entry of its term. Before that, an earlier
        // leader's uncommitted change could still be in effect on some servers. A majority of that
        // membership might not overlap a majority of the new one (Ongaro, "bug in single-server
        // membership changes", 2015).
        if self.log.term_at(self.commit) != Some(self.ballot.term()) {
            return Err(ChangeError::NoCurrentTermCommit);
        }
        if self.memberships.index() > self.commit {
            return Err(ChangeError::InFlight);
        }
        if let Change::Promote(id) = change
            && !self.is_caught_up(id)
        {
            return Err(ChangeError::Lagging(id));
        }
        let next = self.memberships.current().with_change(change)?;
        let at = self.append_own(Body::Membership(next.clone()));
        self.memberships.push(at.0, next);
        self.emit_membership_event();
        self.refresh_peers();
        self.advance_commit();
        Ok(at)
    }

    /// Returns whether the learner `id` is close enough to this leader's log to be promoted. A
    /// voter that is far behind would stall the commits that depend on it.
    pub fn is_caught_up(&self, id: NodeId) -> bool {
        let Role::Leader(leader) = &self.role else { return false };
        let last = self.log.last().index;
        let limit = self.config.promote_lag;
        let lags = |peer: &Peer| !peer.is_caught_up && last.saturating_sub(peer.matched) > limit;
        let peer = leader.peers.iter().find(|peer| peer.id == id);
        !peer.is_some_and(lags)
    }

    pub(crate) fn become_leader(&mut self) {
        self.drop_resigned();
        let commits_from = self.end_of_leases();
        let first_own_index = self.log.last().index + 1;
        let leader = Leader { commits_from, first_own_index, ..Leader::default() };
        self.role = Role::Leader(Box::new(leader));
        self.leader = Some(self.config.id);
        self.leader_exit = None;
        self.emit_role_event();
        self.refresh_peers();
        // Append an entry of this term. Entries of earlier terms are committed together with it,
        // and reads wait for it (paper, sections 5.4.2 and 8). The very first entry of a log
        // carries the initial membership, because servers that join later have no other way to
        // learn it.
        if self.memberships.index() == 0 {
            let first = self.memberships.current().clone();
            let (index, _) = self.append_own(Body::Membership(first.clone()));
            self.memberships.push(index, first);
            self.emit_membership_event();
        } else {
            self.append_own(Body::Noop);
        }
        self.heartbeat_all();
    }

    pub(crate) fn append_own(&mut self, body: Body<P>) -> (Index, Term) {
        let index = self.log.last().index + 1;
        let term = self.term();
        self.log.append(Entry { index, term, body });
        (index, term)
    }

    /// Updates the list of peers after a change of membership.
    fn refresh_peers(&mut self) {
        let Role::Leader(leader) = &mut self.role else { return };
        let membership = self.memberships.current();
        let leave_at = self.now.saturating_add(2 * self.config.election_timeout_max_us);
        for peer in &mut leader.peers {
            let member = membership.members.get(&peer.id);
            peer.voter = member.is_some_and(|member| member.suffrage == Suffrage::Voter);
            if member.is_none() && peer.leaving.is_none() {
                peer.leaving = Some(leave_at);
            }
        }
        for (&id, member) in &membership.members {
            if id != self.config.id && leader.peer(id).is_none() {
                let voter = member.suffrage == Suffrage::Voter;
                leader.peers.push(Peer::new(id, voter, self.log.last().index + 1, self.now));
            }
        }
        leader.peers.sort_unstable_by_key(|peer| peer.id);
    }

    pub(crate) fn tick_leader(&mut self) {
        self.discount_own_stall();
        if !self.has_quorum_contact() {
            // CheckQuorum: a replica that cannot commit must not look like a leader (dissertation,
            // section 6.2).
            self.resign();
            return;
        }
        let Role::Leader(leader) = &mut self.role else { return };
        if leader.transfer.as_ref().is_some_and(|transfer| self.now >= transfer.deadline) {
            leader.transfer = None;
        }
        if leader.commits_from.take_if(|from| *from <= self.now).is_some() {
            self.advance_commit();
        }
        let Role::Leader(leader) = &mut self.role else { return };
        if self.now >= leader.next_heartbeat {
            self.heartbeat_all();
            self.drop_removed_peers();
            self.update_caught_up_learners();
        }
        self.ask_other_voters();
    }

    /// Returns `value` if this replica is a voter, and therefore counts towards a majority.
    pub(crate) fn if_voter<T>(&self, value: T) -> Option<T> {
        self.memberships.current().is_voter(self.config.id).then_some(value)
    }

    /// Discounts the time for which this leader was stalled from each peer's silence, because peers
    /// cannot reply to heartbeats that were never sent.
    fn discount_own_stall(&mut self) {
        let now = self.now;
        let Role::Leader(leader) = &mut self.role else { return };
        let late = now.saturating_sub(leader.next_heartbeat);
        if late > self.config.heartbeat_us {
            for peer in &mut leader.peers {
                peer.last_contact = peer.last_contact.saturating_add(late).min(now);
            }
        }
    }

    /// Returns whether a majority of the voters has replied within the maximum election timeout.
    fn has_quorum_contact(&mut self) -> bool {
        let own = self.if_voter(self.now);
        let Role::Leader(leader) = &mut self.role else { return true };
        let heard = leader.majority(own, |peer| peer.last_contact).unwrap_or(self.now);
        self.now.saturating_sub(heard) <= self.max_election_timeout()
    }

    /// Sends a heartbeat to every peer. This begins a new read round, so that the replies can be
    /// told apart from delayed replies to earlier heartbeats.
    pub(crate) fn heartbeat_all(&mut self) {
        let lease = self.uses_leases();
        let Role::Leader(leader) = &mut self.role else { return };
        leader.next_heartbeat = self.now.saturating_add(self.config.heartbeat_us);
        leader.reads.ask_others_at = None;
        if let Some(transfer) = &mut leader.transfer {
            transfer.timeout_now_sent = false;
        }
        leader.reads.round += 1;
        for peer in &mut leader.peers {
            peer.on_heartbeat_sent(leader.reads.round, self.now);
            let commit = self.commit.min(peer.matched);
            let heartbeat = Message::Heartbeat { commit, read_round: leader.reads.round, lease };
            self.out.send_when_durable(&self.ballot, peer.id, heartbeat);
        }
        self.confirm_reads();
    }

    /// Stops replicating to removed peers once they have the committed entry that removes them, or
    /// their grace period has expired.
    fn drop_removed_peers(&mut self) {
        let now = self.now;
        let removal = self.memberships.index();
        let commit = self.commit;
        let Role::Leader(leader) = &mut self.role else { return };
        leader.peers.retain(|peer| {
            let has_removal = commit >= removal && peer.matched >= removal;
            peer.leaving.is_none_or(|until| !has_removal && now < until)
        });
    }

    /// Updates which learners have caught up: those that are within `promote_lag` entries, or have
    /// every entry that existed at the previous heartbeat. The second rule is for high write rates,
    /// at which `promote_lag` entries represent very little time.
    fn update_caught_up_learners(&mut self) {
        let now = self.now;
        let last = self.log.last().index;
        let Role::Leader(leader) = &mut self.role else { return };
        let before = core::mem::replace(&mut leader.last_at_heartbeat, last);
        for peer in leader.peers.iter_mut().filter(|peer| !peer.voter && peer.leaving.is_none()) {
            let lag = last.saturating_sub(peer.matched);
            let heard = now.saturating_sub(peer.last_contact) <= 2 * self.config.heartbeat_us;
            let near = lag <= self.config.promote_lag || peer.matched >= before;
            peer.is_caught_up = heard && peer.matched > 0 && near;
        }
    }

    /// Records a reply from `from`. Returns `false` if this replica is the leader and `from` is not
    /// one of its peers.
    pub(crate) fn record_reply(&mut self, from: NodeId) -> bool {
        let now = self.now;
        let Role::Leader(leader) = &mut self.role else { return true };
        let Some(peer) = leader.peer(from) else { return false };
        let before = core::mem::replace(&mut peer.last_contact, now);
        if peer.voter {
            self.note_silence(now.saturating_sub(before));
        }
        true
    }

    pub(crate) fn on_append_reply(&mut self, from: NodeId, match_index: Index, read_round: u64) {
        let now = self.now;
        let last = self.log.last().index;
        let Role::Leader(leader) = &mut self.role else { return };
        let newest = leader.reads.round;
        let Some(peer) = leader.peer(from) else { return };
        if match_index > last || read_round > newest {
            self.out.reject(from, "acknowledges what was never sent");
            return;
        }
        let echoed = peer.record_echo(read_round);
        let moved = match_index > peer.matched;
        peer.acknowledged(match_index, now);
        if moved {
            self.advance_commit();
        }
        if echoed {
            self.confirm_reads();
        }
    }

    /// Handles a rejected append by probing the peer's log from the last index at which it may
    /// still match. Rejections of outdated appends are ignored.
    pub(crate) fn on_append_reject(
        &mut self,
        from: NodeId,
        prev_index: Index,
        hint_index: Index,
        hint_term: Term,
    ) {
        let Role::Leader(leader) = &mut self.role else { return };
        let Some(peer) = leader.peer(from) else { return };
        let current = match &peer.mode {
            ReplicationMode::Probe { sent, .. } => {
                sent.is_some_and(|probe| probe.prev == prev_index)
            }
            ReplicationMode::Replicate => prev_index < peer.next,
            ReplicationMode::Snapshot(_) => false,
        };
        // A rejection at or below `matched` is stale, because the peer has already acknowledged
        // those entries.
        if current && prev_index > peer.matched {
            let before = hint_index.min(prev_index - 1);
            let agree = self.log.last_possible_match(before, hint_term);
            peer.probe_from(agree + 1, false);
        }
    }

    /// Handles a heartbeat reply, and detects lost appends and lost entries.
    ///
    /// **If the peer has acknowledged nothing for a heartbeat interval**, the leader sends it an
    /// empty append, which is queued behind the appends in flight. If those were lost, the peer
    /// rejects the empty append. If they are merely slow, the empty append is delayed with them.
    /// Resending the entries instead would make a slow link even slower.
    ///
    /// **If the peer repeatedly reports a log that ends before what it acknowledged**, it has lost
    /// the remaining entries (see "Damage" in the crate documentation).
    pub(crate) fn on_heartbeat_reply(&mut self, from: NodeId, read_round: u64, last_index: Index) {
        let now = self.now;
        let Role::Leader(leader) = &mut self.role else { return };
        let newest = leader.reads.round;
        let Some(peer) = leader.peer(from) else { return };
        if read_round > newest {
            self.out.reject(from, "echoes a read round that never began");
            return;
        }
        peer.on_heartbeat_reply(read_round);
        let echoed = peer.record_echo(read_round);
        if peer.detect_lost_entries(last_index, now, self.config.heartbeat_us / 2) {
            peer.rewind_to(last_index);
        }
        let stuck = now.saturating_sub(peer.progressed_at) >= self.config.heartbeat_us;
        // Read rounds cause many replies per heartbeat interval, so rate-limit the empty appends.
        // The limit is half an interval to allow for jitter in the replies.
        let may_send = now.saturating_sub(peer.nudged_at) >= self.config.heartbeat_us / 2;
        if matches!(peer.mode, ReplicationMode::Replicate)
            && peer.has_inflight()
            && stuck
            && may_send
        {
            let sent = peer.next - 1;
            if let Some(prev_term) = self.log.term_at(sent) {
                peer.nudged_at = now;
                self.out.send_when_durable(
                    &self.ballot,
                    from,
                    empty_append(sent, prev_term, self.commit, newest),
                );
            } else {
                peer.probe_from(peer.matched + 1, false);
            }
        }
        if echoed {
            self.confirm_reads();
        }
    }

    /// Commits the entries that are durable on a majority of the voters, provided that the last of
    /// them is of this term. Entries of earlier terms are committed only along with such an entry
    /// (paper, section 5.4.2 and figure 8). The leader counts itself only for entries that are
    /// durable on its own disk.
    pub(crate) fn advance_commit(&mut self) {
        let own = self.if_voter(self.log.durable());
        let Role::Leader(leader) = &mut self.role else { return };
        let Some(reached) = leader.majority(own, |peer| peer.matched) else { return };
        let own_term = self.log.term_at(reached) == Some(self.ballot.term());
        let may_commit = leader.commits_from.is_none_or(|from| from <= self.now);
        if reached > self.commit && own_term && may_commit {
            self.commit = reached;
            leader.defer_unneeded_voters(&self.config, self.now, reached);
        }
        let removed = !self.memberships.current().is_voter(self.config.id);
        if removed && self.memberships.index() <= self.commit {
            self.step_down_after_removal();
        }
    }

    /// Steps down once a membership in which this leader is not a voter is committed (dissertation,
    /// section 4.2.2), and tells a successor to campaign immediately.
    fn step_down_after_removal(&mut self) {
        self.heartbeat_all();
        let successor = self.best_successor().filter(|_| self.has_committed_own_term());
        if let Some(successor) = successor {
            self.out.send_when_durable(&self.ballot, successor, Message::TimeoutNow);
        }
        self.become_follower(self.term());
    }
}

/// Builds an empty append, whose only purpose is to elicit a reply.
fn empty_append<P>(
    prev_index: Index,
    prev_term: Term,
    commit: Index,
    read_round: u64,
) -> Message<P> {
    Message::Append { prev_index, prev_term, commit, read_round, entries: Vec::new() }
}

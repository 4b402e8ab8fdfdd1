//! The `Node` type: the state of a replica and the methods that its driver calls.
//!
//! The *driver* is the code that owns a `Node` and performs all I/O on its behalf. A *turn* is one
//! iteration of the driver's loop, which passes in the available inputs and then takes the output.

pub(crate) mod outbox;
pub(crate) mod rng;
pub(crate) mod step;

use alloc::boxed::Box;
use alloc::vec::Vec;

use crate::election::adaptive_timeout::AdaptiveTimeout;
use crate::election::candidate::Candidate;
use crate::election::leader_exit::LeaderExit;
use crate::interface::config::{Config, RestoredState};
use crate::interface::output::{DurableMark, Event, Output, Persist, RoleKind, Status};
use crate::interface::types::{
    Entry, Index, Membership, NodeId, Payload, Position, SnapshotMeta, Term, Time,
};
use crate::log::Log;
use crate::membership::Memberships;
use crate::replication::follower::Follower;
use crate::replication::leader::Leader;
use crate::replication::snapshot::IncomingSnapshot;
use outbox::{Ballot, Outbox};
use rng::Rng;

/// One Raft replica. The crate documentation describes how to drive it.
#[derive(Clone, Debug)]
pub struct Node<P: Payload> {
    pub(crate) config: Config,
    pub(crate) rng: Rng,
    /// The latest time passed with any input.
    pub(crate) now: Time,
    pub(crate) ballot: Ballot,
    pub(crate) log: Log<P>,
    /// The position that the log must reach again after losing durable entries. `None` once it has.
    /// See "Damage" in the crate documentation.
    pub(crate) floor: Option<Position>,
    pub(crate) commit: Index,
    /// The last index returned to the driver to be applied.
    pub(crate) applied: Index,
    pub(crate) memberships: Memberships,
    /// The newest local checkpoint.
    pub(crate) checkpoint: Position,
    pub(crate) role: Role,
    pub(crate) leader: Option<NodeId>,
    /// The time of the last message from a leader, used for leader stickiness.
    pub(crate) heard_at: Option<Time>,
    /// The time until which a leader may hold a lease granted by this replica.
    pub(crate) leased_until: Time,
    /// The time at which leases were enabled. Heartbeats sent up to this time may not have
    /// requested a lease.
    pub(crate) unleased_until: Option<Time>,
    /// Set while the last leader's process is known to have exited and no new leader is known.
    pub(crate) leader_exit: Option<LeaderExit>,
    pub(crate) election_deadline: Time,
    pub(crate) adaptive_timeout: AdaptiveTimeout,
    /// Whether the election timer fired late and was already extended by one heartbeat interval.
    /// See `tick_follower`.
    pub(crate) was_late: bool,
    /// The snapshot that is being received from the leader, if any.
    pub(crate) incoming: Option<IncomingSnapshot>,
    /// The number of snapshot chunks that the driver has not written yet, including those of
    /// abandoned transfers.
    pub(crate) unwritten_chunks: u64,
    /// The id of the last `ReadIndex` request sent to a leader.
    pub(crate) read_number: u64,
    pub(crate) out: Outbox<P>,
}

/// The role of a replica, with the state specific to that role.
#[derive(Clone, Debug)]
pub(crate) enum Role {
    Follower(Follower),
    Candidate(Candidate),
    Leader(Box<Leader>),
}

impl<P: Payload> Node<P> {
    /// Creates a follower from the state found on disk. The first call to `take_output` returns the
    /// entries after the snapshot that are known to be committed.
    ///
    /// # Panics
    /// Panics if `restored.entries` do not follow the snapshot consecutively. A driver must not
    /// skip over lost entries.
    pub fn new(now: Time, config: Config, mut restored: RestoredState<P>) -> Self {
        restored.discard_unconnected();
        let indexes = restored.snapshot.index + 1..;
        assert!(
            restored.entries.iter().zip(indexes).all(|(entry, index)| entry.index == index),
            "the restored log has a gap: damaged entries must not be skipped"
        );
        let log = Log::restore(&mut restored, config.cache_bytes);
        let snapshot = restored.snapshot;
        let mut memberships = Memberships::new(snapshot.index, snapshot.membership);
        for (index, membership) in restored.memberships {
            if index > snapshot.index && index <= log.last().index {
                memberships.push(index, membership);
            }
        }
        let floor = restored.floor.filter(|floor| !log.last().covers(*floor));

        // The current term is at least the term of any entry that the log has, or has lost.
        let known = floor.unwrap_or_default().term.max(log.last().term);
        let term = restored.hard_state.term.max(known);
        let mut hard_state = restored.hard_state;
        if term > hard_state.term {
            hard_state.vote = None;
            hard_state.term = term;
        }
        // Read request ids must not repeat across restarts. Otherwise, a delayed reply to a request
        // from before the restart could let a read see stale state.
        let mut rng = Rng::new(config.seed ^ config.id.0.rotate_left(32));
        let read_number = (rng.next() ^ now) >> 1;
        // This replica may have granted a lease just before it restarted.
        let leased_until = if term > 0 { now.saturating_add(config.lease_us) } else { 0 };
        let mut node = Node {
            out: Outbox::new(config.id),
            commit: restored.commit.min(log.last().index).max(snapshot.index),
            applied: snapshot.index,
            checkpoint: Position { index: snapshot.index, term: snapshot.term },
            ballot: Ballot::new(hard_state),
            role: Role::Follower(Follower::default()),
            leader: None,
            election_deadline: now,
            adaptive_timeout: AdaptiveTimeout::default(),
            was_late: false,
            incoming: None,
            unwritten_chunks: 0,
            config,
            rng,
            now,
            log,
            floor,
            memberships,
            heard_at: None,
            leased_until,
            unleased_until: None,
            leader_exit: None,
            read_number,
        };
        node.restart_election_timer();
        node
    }

    /// Runs the timers that are due. Call this when `now >= next_deadline()`. Calling it earlier is
    /// harmless.
    pub fn tick(&mut self, now: Time) {
        self.advance(now);
        match self.role {
            Role::Follower(_) => self.tick_follower(),
            Role::Candidate(_) => self.tick_candidate(),
            Role::Leader(_) => self.tick_leader(),
        }
    }

    /// Returns the time at which `tick` and `take_output` must next be called if no input arrives
    /// first.
    pub fn next_deadline(&self) -> Time {
        match &self.role {
            Role::Follower(follower) if self.leader.is_some() => {
                self.election_deadline.min(follower.forward.retry_at(&self.config))
            }
            Role::Follower(_) => self.election_deadline,
            Role::Candidate(candidate) => self.election_deadline.min(candidate.ask_again_at),
            Role::Leader(_) => self.leader_deadline(),
        }
    }

    /// Reports that the batch with this mark, and every earlier batch, is durable.
    pub fn synced(&mut self, now: Time, mark: DurableMark) {
        self.advance(now);
        if !self.log.synced(&mark) {
            return;
        }
        let was_durable = self.ballot.is_durable();
        self.ballot.durable = mark.hard_state;
        if !was_durable && self.ballot.is_durable() {
            self.out.release();
            self.count_own_vote();
        }
        self.advance_commit();
    }

    /// Reports that a checkpoint of the applied state at `index` is durable, so that peers can
    /// receive it as a snapshot.
    pub fn checkpointed(&mut self, index: Index) {
        if index > self.applied || index <= self.checkpoint.index {
            return;
        }
        if let Some(term) = self.log.term_at(index) {
            self.checkpoint = Position { index, term };
            self.memberships.forget_before(index);
        }
    }

    /// Reports that the newest checkpoint on disk ends at `index`. This can be earlier than the
    /// state from which the replica was restored, because a driver may apply entries before it
    /// creates the replica. Peers that need entries older than the log then receive that
    /// checkpoint.
    pub fn set_checkpoint(&mut self, index: Index) {
        if index < self.checkpoint.index
            && let Some(term) = self.log.term_at(index)
        {
            self.checkpoint = Position { index, term };
        }
    }

    /// Reports that the log on disk now begins at `first_kept`. The driver may only remove entries
    /// that are durable and covered by a checkpoint.
    pub fn compact(&mut self, first_kept: Index) {
        let first = first_kept.min(self.checkpoint.index.min(self.log.durable()) + 1);
        if first > self.log.base().index + 1 {
            self.log.compact(first);
        }
    }

    /// Returns the metadata for a checkpoint of the state at `index`. Returns `None` if `index` has
    /// not been returned to be applied yet, or precedes the newest checkpoint.
    pub fn snapshot_meta(&self, index: Index) -> Option<SnapshotMeta> {
        if index > self.applied {
            return None;
        }
        let term = self.log.term_at(index)?;
        let membership = self.memberships.at(index)?.clone();
        Some(SnapshotMeta { index, term, membership })
    }

    /// Returns the latest committed membership, even if its entry has not been applied yet. Every
    /// later leader also has this membership in its log.
    pub fn committed_membership(&self) -> Option<&Membership> {
        self.memberships.at(self.commit)
    }

    /// Returns the id of this replica.
    pub fn id(&self) -> NodeId {
        self.config.id
    }

    /// Returns the configuration of this replica.
    pub fn config(&self) -> &Config {
        &self.config
    }

    /// Returns the current term.
    pub fn term(&self) -> Term {
        self.ballot.term()
    }

    /// Returns the current role.
    pub fn role(&self) -> RoleKind {
        match self.role {
            Role::Follower(_) => RoleKind::Follower,
            Role::Candidate(_) => RoleKind::Candidate,
            Role::Leader(_) => RoleKind::Leader,
        }
    }

    /// Returns whether this replica considers itself the leader.
    pub fn is_leader(&self) -> bool {
        matches!(self.role, Role::Leader(_))
    }

    /// Returns the known leader, which may be this replica.
    pub fn leader(&self) -> Option<NodeId> {
        self.leader
    }

    /// Returns the highest index known to be committed.
    pub fn commit(&self) -> Index {
        self.commit
    }

    /// Returns the index of the last log entry.
    pub fn last_index(&self) -> Index {
        self.log.last().index
    }

    /// Returns the position that the log must reach again after a data loss. See `Status::floor`.
    pub fn floor(&self) -> Option<Position> {
        self.floor
    }

    /// Returns the term of the entry at `index`, or `None` if `index` is outside the log.
    pub fn term_at(&self, index: Index) -> Option<Term> {
        self.log.term_at(index)
    }

    /// Returns a lower bound for the term of the entry at `index`, or 0 if nothing is known. A
    /// leader also knows the term of its own entries after they have been compacted.
    pub fn min_term_at(&self, index: Index) -> Term {
        let own = match &self.role {
            Role::Leader(leader) if index >= leader.first_own_index => self.term(),
            _ => 0,
        };
        self.log.term_at(index).unwrap_or(own)
    }

    /// Returns the newest command in the log, committed or not. Returns `None` if that command has
    /// been applied and is no longer in memory.
    pub fn newest_command(&self) -> Option<&P> {
        self.log.newest_command()
    }

    /// Returns the commands in the log after `index`, oldest first. Commands already returned to be
    /// applied may be missing.
    pub fn commands_after(&self, index: Index) -> impl Iterator<Item = &P> {
        self.log.commands_after(index)
    }

    /// Returns the entry at `index`, if it is in memory. Entries already returned to be applied may
    /// have been evicted.
    pub fn entry(&self, index: Index) -> Option<&Entry<P>> {
        self.log.cached(index)
    }

    /// Returns the current membership, committed or not.
    pub fn membership(&self) -> &Membership {
        self.memberships.current()
    }

    /// Returns a shared handle to the current membership. The handle points to the same allocation
    /// until the membership changes.
    pub fn shared_membership(&self) -> alloc::sync::Arc<Membership> {
        self.memberships.shared()
    }

    /// Returns a summary of the replica's state. This allocates, so avoid calling it on every turn.
    pub fn status(&self) -> Status {
        Status {
            id: self.config.id,
            role: self.role(),
            term: self.term(),
            vote: self.ballot.current.vote,
            leader: self.leader,
            first_index: self.log.base().index + 1,
            last_index: self.log.last().index,
            floor: self.floor,
            durable: self.log.durable(),
            commit: self.commit,
            applied: self.applied,
            checkpoint: self.checkpoint.index,
            membership: self.memberships.shared(),
            membership_index: self.memberships.index(),
            peers: match &self.role {
                Role::Leader(leader) => leader.peers.iter().map(|peer| peer.status()).collect(),
                Role::Follower(_) | Role::Candidate(_) => Vec::new(),
            },
            uncommitted_bytes: self.log.bytes_from(self.commit + 1),
            rejected: self.out.rejected,
        }
    }

    /// Advances the replica's clock to `now`. An earlier time is ignored.
    pub(crate) fn advance(&mut self, now: Time) {
        self.now = self.now.max(now);
    }

    pub(crate) fn restart_election_timer(&mut self) {
        let (min, max) = match self.leader {
            Some(_) => self.election_timeouts(),
            None => self.candidate_timeouts(),
        };
        let timeout = self.rng.between(min, max);
        self.election_deadline = self.now.saturating_add(timeout);
    }

    /// Enters `term` and clears the vote.
    pub(crate) fn adopt_term(&mut self, term: Term) {
        self.ballot.current.term = term;
        self.ballot.current.vote = None;
        self.out.drop_held();
    }

    /// Leaves the current role and becomes a follower with no known leader.
    pub(crate) fn become_follower(&mut self, term: Term) {
        let new_term = term > self.term();
        if new_term {
            self.adopt_term(term);
        } else if matches!(self.role, Role::Follower(_)) {
            return;
        }
        self.leader = None;
        let latest = self.now.saturating_add(self.candidate_timeouts().1);
        if self.election_deadline > latest {
            // The timer was based on the adaptive timeout for a leader that has since been deposed.
            self.restart_election_timer();
        }
        let mut follower = Follower::default();
        match core::mem::replace(&mut self.role, Role::Follower(Follower::default())) {
            // Keep the forwarded reads, so that they are resent to the next leader.
            Role::Follower(before) => follower.forward = before.forward,
            Role::Candidate(_) => self.out.drop_vote_requests(),
            Role::Leader(leader) => {
                leader.reads.fail_all(&mut self.out, &self.ballot);
                self.restart_election_timer();
            }
        }
        self.role = Role::Follower(follower);
        self.emit_role_event();
    }

    /// Reports a change of role, term or leader.
    pub(crate) fn emit_role_event(&mut self) {
        let event = Event::Role { role: self.role(), term: self.term(), leader: self.leader };
        self.out.events.push(event);
    }

    pub(crate) fn emit_membership_event(&mut self) {
        self.out.events.push(Event::Membership {
            index: self.memberships.index(),
            membership: self.memberships.current().clone(),
        });
    }

    /// Clears the floor if the log has reached it. At that point, the log again contains every
    /// committed entry that was acknowledged before the loss (see "Damage" in the crate
    /// documentation).
    pub(crate) fn clear_floor_if_reached(&mut self) {
        if self.floor.is_some_and(|floor| self.log.last().covers(floor)) {
            self.floor = None;
            self.out.events.push(Event::FloorReached { last: self.log.last() });
        }
    }

    /// Returns the position that a candidate's log must reach to get this replica's vote: the end
    /// of this replica's log, including any lost entries (paper, section 5.4.1).
    pub(crate) fn vote_floor(&self) -> Position {
        let last = self.log.last();
        self.floor.map_or(last, |floor| last.furthest(floor))
    }

    /// Advances the commit index to `index`, capped at the end of the log. It never decreases.
    pub(crate) fn commit_to(&mut self, index: Index) {
        self.commit = self.commit.max(index.min(self.log.last().index));
    }
}

// Output is collected at the end of a turn, so that the results of all its inputs are batched.

impl<P: Payload> Node<P> {
    /// Appends the output of this turn to `out`, whose buffers the driver drains and reuses. This
    /// is where appends are batched and pending reads are grouped into one round.
    ///
    /// If `out.persist` is still occupied or the driver has set `out.holds_batch`, the next batch
    /// is held back. So are snapshot tasks, which must not overtake that batch. A driver that
    /// writes one batch at a time thus receives everything that accumulates during a write as the
    /// next batch.
    pub fn take_output(&mut self, now: Time, out: &mut Output<P>) {
        self.advance(now);

        // Produce the messages that were deferred so that they cover all inputs of the turn.
        self.acknowledge();
        self.forward_reads();
        self.begin_read_round();
        self.replicate();
        self.send_commit_to_readers();

        if out.persist.is_none() && !(out.holds_batch && self.has_batch()) {
            self.persist(out);
            out.snapshots.append(&mut self.out.snapshots);
        }
        let applicable = self.applicable();
        if applicable > self.applied {
            self.log.copy(self.applied + 1, applicable, &mut out.committed);
            self.applied = applicable;
        }
        self.log.trim_cache(self.applied, self.replicated_to_all());
        out.send.append(&mut self.out.send);
        out.reads.append(&mut self.out.reads);
        out.reads_failed.append(&mut self.out.reads_failed);
        out.fetch.append(&mut self.out.fetch);
        out.events.append(&mut self.out.events);
    }

    /// Returns whether `take_output` would produce anything now, assuming that `out.persist` is
    /// empty.
    pub fn has_output(&self) -> bool {
        self.has_batch() || !self.out.snapshots.is_empty() || self.has_output_except_batch()
    }

    /// Returns whether `take_output` would produce anything now if it cannot return a batch. Output
    /// that has to wait for the batch is not counted, because a driver that loops while there is
    /// output would otherwise spin.
    pub fn has_output_except_batch(&self) -> bool {
        !self.out.is_empty_except_snapshots()
            || self.applicable() > self.applied
            || self.acknowledgement_due()
            || self.forward_due()
            || self.read_round_due()
            || self.replication_due()
            || self.commit_notice_due()
    }

    /// Returns the index up to which no peer needs entries from this replica.
    fn replicated_to_all(&self) -> Index {
        let Role::Leader(leader) = &self.role else { return Index::MAX };
        leader.peers.iter().map(|peer| peer.matched).min().unwrap_or(Index::MAX)
    }

    /// Returns whether a new term, a new vote or new entries are ready to be written. A leader may
    /// delay its own write of entries (see `Leader::syncs_with_append`).
    fn has_batch(&self) -> bool {
        let persisted = self.log.persisted();
        let waits =
            matches!(&self.role, Role::Leader(leader) if leader.syncs_with_append(persisted));
        (self.log.has_unpersisted() && !waits) || self.ballot.persisted != self.ballot.current
    }

    fn persist(&mut self, out: &mut Output<P>) {
        if self.has_batch() {
            let hard_changed = self.ballot.persisted != self.ballot.current;
            let batch = self.log.take_batch(self.ballot.current, hard_changed);
            out.persist = Some(Persist { commit: self.commit, ..batch });
            self.ballot.persisted = self.ballot.current;
        }
    }

    /// Returns the last index that may be applied. On the leader, this is the commit index: a
    /// majority has the entries durably, even if the leader's own disk does not yet. On other
    /// replicas, the entries must also be durable locally.
    fn applicable(&self) -> Index {
        match self.role {
            _ if self.is_installing() => self.applied,
            Role::Leader(_) => self.commit,
            Role::Follower(_) | Role::Candidate(_) => self.commit.min(self.log.durable()),
        }
    }
}

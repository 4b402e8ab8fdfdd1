//! The replica: its state, its clock, and the calls of its driver.

pub(crate) mod outbox;
pub(crate) mod rng;
pub(crate) mod step;

use alloc::boxed::Box;
use alloc::vec::Vec;

use crate::election::adaptive_timeout::AdaptiveTimeout;
use crate::election::candidate::Candidate;
use crate::election::leader_exit::Gone;
use crate::interface::config::{Config, Restored};
use crate::interface::output::{DurableMark, Event, Output, Persist, RoleKind, Status};
use crate::interface::types::{
    Entry, Index, Membership, NodeId, Payload, Position, SnapshotMeta, Term, Time,
};
use crate::log::Log;
use crate::membership::Memberships;
use crate::replication::follower::Follower;
use crate::replication::leader::Leader;
use crate::replication::snapshot::Incoming;
use outbox::{Ballot, Outbox};
use rng::Rng;

/// A replica. The crate's page describes how to drive it.
#[derive(Clone, Debug)]
pub struct Node<P: Payload> {
    pub(crate) config: Config,
    pub(crate) rng: Rng,
    /// The latest time in any input.
    pub(crate) now: Time,
    pub(crate) ballot: Ballot,
    pub(crate) log: Log<P>,
    /// The floor, while the log ends below it after a loss.
    pub(crate) floor: Option<Position>,
    pub(crate) commit: Index,
    /// The last index that was returned to be applied.
    pub(crate) applied: Index,
    pub(crate) memberships: Memberships,
    /// The newest local checkpoint.
    pub(crate) checkpoint: Position,
    pub(crate) role: Role,
    pub(crate) leader: Option<NodeId>,
    /// The time at which a leader was last heard. It makes a voter stick to that leader.
    pub(crate) heard_at: Option<Time>,
    /// Until then, a leader that this replica has heard may have a lease.
    pub(crate) leased_until: Time,
    /// Heartbeats up to this time may have asked for no lease.
    pub(crate) unleased_until: Option<Time>,
    /// Set while the last leader is known to have ended, and no other one is known.
    pub(crate) gone: Option<Gone>,
    pub(crate) election_deadline: Time,
    pub(crate) adaptive_timeout: AdaptiveTimeout,
    /// This replica's own timer was late, so it waits for another heartbeat before it campaigns.
    pub(crate) was_late: bool,
    pub(crate) incoming: Option<Incoming>,
    /// The chunks of snapshots that the driver has not written yet, also those of transfers that
    /// were given up.
    pub(crate) unwritten_chunks: u64,
    /// The number of the last read request to a leader.
    pub(crate) read_number: u64,
    pub(crate) out: Outbox<P>,
}

/// The role, with the data that only this role needs.
#[derive(Clone, Debug)]
pub(crate) enum Role {
    Follower(Follower),
    Candidate(Candidate),
    Leader(Box<Leader>),
}

impl<P: Payload> Node<P> {
    /// A follower with the state that was found on disk. The first `take_output` returns the
    /// entries after the snapshot that are known to be committed.
    ///
    /// # Panics
    /// When `restored.entries` are not consecutive after the snapshot. A driver that has lost
    /// entries must not start like this.
    pub fn new(now: Time, config: Config, mut restored: Restored<P>) -> Self {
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
        let known = floor.unwrap_or_default().term.max(log.last().term);
        let term = restored.hard_state.term.max(known);
        let mut hard_state = restored.hard_state;
        if term > hard_state.term {
            hard_state.vote = None;
            hard_state.term = term;
        }
        // Read numbers must not repeat after a restart. Otherwise an answer to an earlier life's
        // request could let a read see an old state.
        let mut rng = Rng::new(config.seed ^ config.id.0.rotate_left(32));
        let read_number = (rng.next() ^ now) >> 1;
        // It may have heard a leader with a lease just before its restart.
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
            gone: None,
            read_number,
        };
        node.restart_election_timer();
        node
    }

    /// Does the work that is due by time. Call it when `now >= next_deadline()`. Other calls do no
    /// harm.
    pub fn tick(&mut self, now: Time) {
        self.advance(now);
        match self.role {
            Role::Follower(_) => self.tick_follower(),
            Role::Candidate(_) => self.tick_candidate(),
            Role::Leader(_) => self.tick_leader(),
        }
    }

    /// The time for the next `tick` and `take_output`, if nothing else happens before.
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

    /// The batch with this mark is durable, and so are all before it.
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

    /// A checkpoint of the applied state at `index` is durable. Peers can receive it as a snapshot.
    pub fn checkpointed(&mut self, index: Index) {
        if index > self.applied || index <= self.checkpoint.index {
            return;
        }
        if let Some(term) = self.log.term_at(index) {
            self.checkpoint = Position { index, term };
            self.memberships.forget_before(index);
        }
    }

    /// The newest checkpoint on disk ends at `index`, which may lie before the state that this
    /// replica was restored from: a driver may apply entries before it creates the replica. Peers
    /// that need older entries than the log has then get that checkpoint.
    pub fn set_checkpoint(&mut self, index: Index) {
        if index < self.checkpoint.index
            && let Some(term) = self.log.term_at(index)
        {
            self.checkpoint = Position { index, term };
        }
    }

    /// The log on disk now begins at `first_kept`. Only entries that a checkpoint contains and that
    /// were durable may be removed.
    pub fn compact(&mut self, first_kept: Index) {
        let first = first_kept.min(self.checkpoint.index.min(self.log.durable()) + 1);
        if first > self.log.base().index + 1 {
            self.log.compact(first);
        }
    }

    /// The metadata for a checkpoint of the state at `index`. `None` if `index` was not returned to
    /// be applied yet, or lies before the newest checkpoint.
    pub fn snapshot_meta(&self, index: Index) -> Option<SnapshotMeta> {
        if index > self.applied {
            return None;
        }
        let term = self.log.term_at(index)?;
        let membership = self.memberships.at(index)?.clone();
        Some(SnapshotMeta { index, term, membership })
    }

    /// The committed membership, whether or not it was returned to be applied. Every later leader
    /// has it, too.
    pub fn committed_membership(&self) -> Option<&Membership> {
        self.memberships.at(self.commit)
    }

    /// The id of this replica.
    pub fn id(&self) -> NodeId {
        self.config.id
    }

    /// Its settings.
    pub fn config(&self) -> &Config {
        &self.config
    }

    /// Its term.
    pub fn term(&self) -> Term {
        self.ballot.term()
    }

    /// Its role.
    pub fn role(&self) -> RoleKind {
        match self.role {
            Role::Follower(_) => RoleKind::Follower,
            Role::Candidate(_) => RoleKind::Candidate,
            Role::Leader(_) => RoleKind::Leader,
        }
    }

    /// Whether it leads, as far as it knows.
    pub fn is_leader(&self) -> bool {
        matches!(self.role, Role::Leader(_))
    }

    /// The leader, as far as it knows. On the leader, itself.
    pub fn leader(&self) -> Option<NodeId> {
        self.leader
    }

    /// The highest index that it knows to be committed.
    pub fn commit(&self) -> Index {
        self.commit
    }

    /// The last index of the log.
    pub fn last_index(&self) -> Index {
        self.log.last().index
    }

    /// See `Status::floor`.
    pub fn floor(&self) -> Option<Position> {
        self.floor
    }

    /// The term of the entry at `index`. `None` if its log does not tell.
    pub fn term_at(&self, index: Index) -> Option<Term> {
        self.log.term_at(index)
    }

    /// A lower bound for the term of the entry at `index`, or 0. A leader also knows it for its own
    /// entries that are no longer in its log.
    pub fn least_term_at(&self, index: Index) -> Term {
        let own = match &self.role {
            Role::Leader(leader) if index >= leader.first_own => self.term(),
            _ => 0,
        };
        self.log.term_at(index).unwrap_or(own)
    }

    /// The newest command in its log, committed or not. `None` if that was applied and is no longer
    /// in memory.
    pub fn newest_command(&self) -> Option<&P> {
        self.log.newest_command()
    }

    /// The commands in its log after `index`, oldest first. Those that were returned to be applied
    /// may be missing.
    pub fn commands_after(&self, index: Index) -> impl Iterator<Item = &P> {
        self.log.commands_after(index)
    }

    /// The entry at `index`, if it is in memory. One that was returned to be applied may be missing.
    pub fn entry(&self, index: Index) -> Option<&Entry<P>> {
        self.log.cached(index)
    }

    /// The membership in force, committed or not.
    pub fn membership(&self) -> &Membership {
        self.memberships.current()
    }

    /// The same, to keep. It is the same allocation until the membership changes.
    pub fn shared_membership(&self) -> alloc::sync::Arc<Membership> {
        self.memberships.shared()
    }

    /// The replica's view of itself. This allocates memory, so do not call it every turn.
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

    /// Notes the time. A clock that goes back counts as standing still.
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

    /// Adopts a term, with a free vote in it.
    pub(crate) fn adopt_term(&mut self, term: Term) {
        self.ballot.current.term = term;
        self.ballot.current.vote = None;
        self.out.drop_held();
    }

    /// Ends the current role and becomes a follower, without a known leader.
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
            // The timer was set for a leader that has lost its leadership.
            self.restart_election_timer();
        }
        let mut follower = Follower::default();
        match core::mem::replace(&mut self.role, Role::Follower(Follower::default())) {
            // Reads on their way to a leader go to the next one.
            Role::Follower(before) => follower.forward = before.forward,
            Role::Candidate(_) => self.out.drop_vote_requests(),
            Role::Leader(leader) => {
                leader.reads.fail_all(&mut self.out, &self.ballot);
                self.restart_election_timer();
            }
        }
        self.role = Role::Follower(follower);
        self.note_role();
    }

    /// Reports a change of role, term or leader.
    pub(crate) fn note_role(&mut self) {
        let event = Event::Role { role: self.role(), term: self.term(), leader: self.leader };
        self.out.events.push(event);
    }

    pub(crate) fn note_membership(&mut self) {
        self.out.events.push(Event::Membership {
            index: self.memberships.index(),
            membership: self.memberships.current().clone(),
        });
    }

    /// Ends the floor if the log has grown to reach it. Then all committed entries that were
    /// acknowledged before the loss are here again (crate page, "Damage").
    pub(crate) fn note_floor(&mut self) {
        if self.floor.is_some_and(|floor| self.log.last().covers(floor)) {
            self.floor = None;
            self.out.events.push(Event::FloorReached { last: self.log.last() });
        }
    }

    /// The position that a candidate's log must reach to get this replica's vote: the end of its
    /// own log, including any lost part (paper, section 5.4.1).
    pub(crate) fn vote_floor(&self) -> Position {
        let last = self.log.last();
        self.floor.map_or(last, |floor| last.furthest(floor))
    }

    /// Advances the commit index, which never goes back.
    pub(crate) fn commit_to(&mut self, index: Index) {
        self.commit = self.commit.max(index.min(self.log.last().index));
    }
}

// The end of a turn. The results of all its inputs come out together, so that they are batched.

impl<P: Payload> Node<P> {
    /// Appends the output of this turn to `out`. The driver has emptied the buffers of `out`, and
    /// keeps them. Appends are batched here, and reads share a round.
    ///
    /// If `out.persist` is still occupied, or the driver has set `out.holds_batch`, no further batch
    /// comes out, and no snapshot tasks, which must not overtake it. So a driver that writes one
    /// batch at a time receives everything that comes meanwhile as the next batch.
    pub fn take_output(&mut self, now: Time, out: &mut Output<P>) {
        self.advance(now);
        self.acknowledge();
        self.forward_reads();
        self.begin_read_round();
        self.replicate();
        self.tell_readers();
        if out.persist.is_none() && !(out.holds_batch && self.has_batch()) {
            self.persist(out);
            out.snapshots.append(&mut self.out.snapshots);
        }
        let applicable = self.applicable();
        if applicable > self.applied {
            self.log.copy(self.applied + 1, applicable, &mut out.committed);
            self.applied = applicable;
        }
        self.log.trim_cache(self.applied, self.supplied());
        out.send.append(&mut self.out.send);
        out.reads.append(&mut self.out.reads);
        out.reads_failed.append(&mut self.out.reads_failed);
        out.fetch.append(&mut self.out.fetch);
        out.events.append(&mut self.out.events);
    }

    /// Whether `take_output` would produce anything now, if `out.persist` is free.
    pub fn has_output(&self) -> bool {
        self.has_batch() || !self.out.snapshots.is_empty() || self.has_output_beside_batch()
    }

    /// Whether `take_output` would produce anything now, while no batch can come out. Output
    /// that waits for that does not count. Otherwise a driver that continues while there is
    /// output would never end.
    pub fn has_output_beside_batch(&self) -> bool {
        !self.out.is_empty_beside_snapshots()
            || self.applicable() > self.applied
            || self.acknowledgement_due()
            || self.forward_due()
            || self.read_round_due()
            || self.supply_due()
            || self.readers_due()
    }

    /// The last index that this replica has to send to nobody.
    fn supplied(&self) -> Index {
        let Role::Leader(leader) = &self.role else { return Index::MAX };
        leader.peers.iter().map(|peer| peer.matched).min().unwrap_or(Index::MAX)
    }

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

    /// The last index that may be applied. On a leader, this is the commit index: a majority has
    /// these entries durably, though perhaps not yet its own disk. On others, the entries must also
    /// be durable here.
    fn applicable(&self) -> Index {
        match self.role {
            _ if self.is_installing() => self.applied,
            Role::Leader(_) => self.commit,
            Role::Follower(_) | Role::Candidate(_) => self.commit.min(self.log.durable()),
        }
    }
}

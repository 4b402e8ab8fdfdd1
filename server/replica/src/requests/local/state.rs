//! Defines `LocalState`, which holds the Raft core and the keystore (the replicated state machine)
//! for all of the driver's components. It also proposes the entries that do not originate from a
//! client, such as clock updates and integrity checks.

use bytes::BytesMut;
use cluster::control::{HandOver, Trouble};
use model::item::Stamp;
use model::shards::{Layout, Stage};
use model::transaction::KillSwitch;
use raft::{Entry, Index, NodeId, Term, TransferError};
use state::command::{Action, Command, Payload};
use state::keystore::{Keystore, KeystoreLimits};

use super::ahead::RunAhead;
use super::cluster::{Roster, Versions};
use super::health::{Obstacles, Progress};
use super::integrity::{DigestReport, Integrity, IntegrityOptions};
use super::shard_start::ShardStart;
use super::telemetry::{ProcessInfo, Telemetry};
use super::time::{Clock, Context};
use super::{Node, Now};

/// The budget of one turn for expiry, eviction, freeing and listings. It amounts to a few
/// milliseconds.
const TURN_SLOTS: usize = 32 * 1024;

/// The replicated state machine at this server, which all requests read or write.
pub struct LocalState {
    pub(in crate::requests) node: Node,
    pub(crate) committed: Committed,
    pub(in crate::requests) keystore: Keystore,
    pub(in crate::requests) ahead: RunAhead,
    /// Whether the keystore is empty because its state was released to make space for a snapshot.
    pub awaits_snapshot: bool,
    pub(in crate::requests) write_lock: Option<WriteLock>,
    /// Whether writes are paused so that slots can be handed over to another shard.
    pub(in crate::requests) is_handing_over: bool,
    pub(crate) shard_start: ShardStart,
    /// The kill switch of the script that holds the write lock.
    pub(in crate::requests) running_script: Option<KillSwitch>,
    pub(in crate::requests) integrity: Integrity,
    pub(in crate::requests) clock: Clock,
    pub(crate) versions: Versions,
    /// Whether this server exits at the end of the turn, because a member runs an old release. It
    /// must not raise the log's format until then.
    pub(super) has_outdated_member: bool,
    pub(crate) obstacles: Obstacles,
    pub(crate) progress: Progress,
    pub(crate) telemetry: Telemetry,
    pub(in crate::requests) process: ProcessInfo,
}

/// A long transaction's lock on the log. While it is held, no other entry may change an item or
/// advance the clock.
pub(crate) struct WriteLock {
    pub(crate) term: Term,
    pub(crate) stamp: Stamp,
    /// Whether the transaction is still running on its thread. While it runs, entries that change
    /// no item may still be proposed. Once it has finished, it proposes its own entries, and no
    /// other entry may come between them.
    pub(crate) is_running: bool,
}

/// Returns the stamp of the newest entry in `node`'s log, or that of `keystore` if it has none.
#[inline]
pub(super) fn newest_stamp(node: &Node, keystore: &Keystore) -> Stamp {
    let newest = node.newest_command().and_then(|it| Command::decode_stamp(&it.0).ok());
    newest.unwrap_or_else(|| keystore.stamp())
}

impl LocalState {
    pub(crate) fn new(node: Node, mut keystore: Keystore, process: ProcessInfo) -> Self {
        keystore.limit_work(TURN_SLOTS);
        LocalState {
            node,
            committed: Committed::default(),
            telemetry: Telemetry::new(&keystore),
            keystore,
            ahead: RunAhead::default(),
            awaits_snapshot: false,
            write_lock: None,
            is_handing_over: false,
            shard_start: ShardStart::default(),
            running_script: None,
            integrity: Integrity::default(),
            clock: Clock::default(),
            versions: Versions::new(process.newest),
            has_outdated_member: false,
            obstacles: Obstacles::default(),
            progress: Progress::default(),
            process,
        }
    }

    /// Returns the leader, if it is another server.
    #[inline]
    pub(crate) fn other_leader(&self) -> Option<NodeId> {
        self.node.leader().filter(|leader| *leader != self.node.id())
    }

    /// Returns whether this server can serve reads promptly. Without a writable log, a new term
    /// cannot become durable, so no read can be confirmed in it. A snapshot may take minutes to
    /// arrive, and a leader of release 1.1.0 may never raise an outdated format.
    pub(crate) fn can_read(&self) -> bool {
        self.obstacles.refusal_for_writes().is_none()
            && !self.node.awaits_snapshot()
            && !self.awaits_current_format()
    }

    /// Returns whether other writes, evictions and clock updates must wait.
    #[inline]
    pub(crate) fn blocks_writes(&self) -> bool {
        self.write_lock.is_some() || self.keystore.is_half_applied() || self.is_handing_over
    }

    /// Returns whether committed entries remain to be applied in the next turn.
    pub(crate) fn has_more_to_apply(&self) -> bool {
        self.committed.len() > 0 || self.keystore.is_half_applied()
    }

    /// Returns this server's current trouble, if any.
    pub(crate) fn trouble(&self) -> Option<Trouble> {
        let repairs = || self.node.status().floor.is_some().then_some(Trouble::Repairing);
        self.obstacles.trouble.or_else(repairs)
    }

    /// Returns the stamp of the newest entry in this server's log, whether or not it is applied.
    #[inline]
    pub(crate) fn newest_stamp(&self) -> Stamp {
        newest_stamp(&self.node, &self.keystore)
    }

    /// Returns the clock, along with the state that it depends on.
    #[inline]
    pub(crate) fn clock(&mut self) -> (&mut Clock, Context<'_>) {
        let newest = self.newest_stamp();
        let settings = self.keystore.settings();
        (&mut self.clock, Context { node: &self.node, versions: &self.versions, newest, settings })
    }

    /// Returns the *stamp* for entries proposed now: the cluster time, its offset from Unix time,
    /// and the format version. Returns `None` if this server is not the leader or does not know the
    /// cluster time yet.
    #[inline]
    pub(crate) fn stamp(&mut self, now: Now) -> Option<Stamp> {
        let (clock, context) = self.clock();
        let Context { node, versions, newest, .. } = context;
        let clock_ms = clock.time_ms(now, context)?;
        Some(Stamp { clock_ms, version: versions.write_version(node, newest), ..newest })
    }

    /// Returns the stamp for an internal transaction, if this server is the leader and can write
    /// now.
    pub(crate) fn stamp_for_own_transaction(&mut self, now: Now) -> Option<Stamp> {
        let obstacle = self.obstacles.refusal_for_writes().or(self.obstacles.refusal_for_all());
        if obstacle.is_some() || self.blocks_writes() { None } else { self.stamp(now) }
    }

    /// Proposes an internal command, and returns whether the Raft core accepted it. A refused
    /// command needs no retry, because a later command of the same kind has the same effect.
    pub(crate) fn propose_internal(&mut self, now: Now, action: Action<'_>) -> bool {
        let stamp = self
            .stamp(now)
            .unwrap_or_else(|| Stamp { version: self.version(), ..self.newest_stamp() });
        self.propose_stamped(now, stamp, action)
    }

    /// Like [`LocalState::propose_internal`], but uses `stamp`, or the stamp of the [`WriteLock`]
    /// if one is held.
    pub(crate) fn propose_stamped(&mut self, now: Now, stamp: Stamp, action: Action<'_>) -> bool {
        if self.has_outdated_member {
            return false;
        }
        let changes_no_item = matches!(
            action,
            Action::Check { .. } | Action::Verdict { .. } | Action::Configure { .. }
        );
        let stamp = match &self.write_lock {
            None => stamp,
            Some(lock) if !lock.is_running || lock.term != self.node.term() => return false,
            Some(lock) if changes_no_item => lock.stamp,
            Some(_) => return false,
        };
        let mut bytes = BytesMut::new();
        Command::new(stamp, None, action).encode(&mut bytes);
        let proposed = self.node.propose(now.mono_us, Payload(bytes.freeze()));
        if let Err(error) = &proposed {
            tracing::debug!(?error, "an internal log entry could not be proposed");
        }
        proposed.is_ok()
    }

    /// Records that long-running work is in progress, which extends the deadlines of waiting
    /// requests.
    pub(crate) fn note_progress(&mut self, now: Now) {
        self.progress.note(now, &self.node);
    }

    /// Returns the version in which a leader writes new entries. See `cluster.rs`.
    pub fn version(&self) -> u32 {
        self.versions.write_version(&self.node, self.newest_stamp())
    }

    /// Returns the layout in the applied state, if the cluster is a shard.
    #[inline]
    pub(crate) fn shard_layout(&self) -> Option<&Layout> {
        self.keystore.settings().shard_layout()
    }

    /// Returns whether the applied state holds a proposed [setup](model::shards::setup), which may
    /// turn the cluster into a shard at any moment.
    ///
    /// A setup continues only after its proposal has been applied. Only a new leader that [has
    /// earlier entries to apply](LocalState::has_earlier_terms_to_apply) can therefore miss one
    /// here.
    #[inline]
    pub(crate) fn may_become_shard(&self) -> bool {
        self.keystore.settings().recorded_layout().is_some_and(|it| it.stage == Stage::Proposed)
    }

    /// Returns whether this leader has not yet applied all entries of earlier leaders.
    #[inline]
    pub(crate) fn has_earlier_terms_to_apply(&self) -> bool {
        self.node.min_term_at(self.keystore.applied()) != self.node.term()
    }

    /// Returns the members, with their names and addresses.
    pub(crate) fn roster(&self) -> Roster<'_> {
        Roster { node: &self.node }
    }

    /// Handles a peer's digest from an integrity check.
    pub(crate) fn handle_digest(&mut self, now: Now, from: NodeId, report: DigestReport) {
        if let Some(verdict) = self.integrity.reported(&self.node, from, report) {
            self.propose_internal(now, verdict);
        }
    }

    /// Transfers leadership to `to`, or by default to the most up-to-date voter.
    ///
    /// # Errors
    /// Returns the Raft core's reason for refusing the transfer.
    pub fn transfer(
        &mut self,
        now: Now,
        to: Option<NodeId>,
        why: HandOver,
    ) -> Result<(), TransferError> {
        self.node.transfer(now.mono_us, to)?;
        self.telemetry.succession.record_hand_over(self.node.term(), why);
        Ok(())
    }

    /// Returns the members that this server notifies of progress. There are none unless it is the
    /// leader.
    pub(crate) fn progress_recipients(&self) -> impl Iterator<Item = NodeId> {
        let members = self.node.membership().members.keys().copied();
        members.filter(|peer| self.node.is_leader() && *peer != self.node.id())
    }

    /// Applies new keystore limits and the lease read setting.
    pub(crate) fn set_rules(&mut self, limits: KeystoreLimits, lease_reads: bool) {
        self.keystore.set_limits(limits);
        self.node.set_lease_reads(lease_reads);
    }

    /// Records a new link to a peer that supports versions up to `newest`.
    pub(crate) fn handle_link_up(&mut self, peer: NodeId, newest: u32) {
        self.versions.set(peer, newest);
        self.clock.peer_connected(peer);
    }

    /// Sets the intervals of integrity checks.
    pub fn set_integrity(&mut self, options: IntegrityOptions) {
        self.integrity.options = options;
    }

    /// Swaps the keystore with `state`, a snapshot at `index`. On return, `state` holds the old
    /// keystore.
    pub(crate) fn install(&mut self, index: Index, state: &mut Keystore) {
        self.committed.skip(index);
        state.set_limits(self.keystore.limits());
        if let Err(why) = state.take_over_from(&mut self.keystore) {
            let why = format!("the state machine refuses the leader's snapshot at {index}: {why}");
            self.committed.halt(why);
        }
        std::mem::swap(&mut self.keystore, state);
        self.awaits_snapshot = false;
        self.integrity.restart();
    }

    /// Gives up the keystore to free memory for a snapshot.
    pub(crate) fn release(&mut self) -> Option<Keystore> {
        let mut empty = Keystore::new(self.keystore.limits());
        // An embedding program keeps its own state until it receives the snapshot's.
        empty.take_over_from(&mut self.keystore).ok()?;
        self.committed.skip(Index::MAX);
        self.awaits_snapshot = true;
        Some(std::mem::replace(&mut self.keystore, empty))
    }
}

/// The queue of committed entries to apply. Nothing is applied after an entry that this server
/// cannot decode, because skipping it would make the data diverge from servers that can.
#[derive(Default)]
pub(crate) struct Committed {
    entries: Vec<Entry<Payload>>,
    unreadable: Option<String>,
}

impl Committed {
    /// Adds newly committed entries.
    pub(crate) fn append(&mut self, entries: &mut Vec<Entry<Payload>>) {
        match self.entries.is_empty() {
            true => std::mem::swap(&mut self.entries, entries),
            false => self.entries.append(entries),
        }
    }

    /// Returns the number of entries that can be applied.
    pub(crate) fn len(&self) -> usize {
        if self.unreadable.is_some() { 0 } else { self.entries.len() }
    }

    /// Returns the entry at `index`, if it is in the queue.
    pub(crate) fn get(&self, index: Index) -> Option<&Entry<Payload>> {
        self.entries.get(usize::try_from(index.checked_sub(self.entries.first()?.index)?).ok()?)
    }

    /// Returns whether the first queued entry belongs to `term`.
    pub(crate) fn begins_in(&self, term: Term) -> bool {
        self.entries.first().is_some_and(|first| first.term == term)
    }

    /// Removes and returns up to `max` entries from the front of the queue.
    pub(crate) fn take(&mut self, max: usize) -> Vec<Entry<Payload>> {
        let rest = self.entries.split_off(self.len().min(max));
        std::mem::replace(&mut self.entries, rest)
    }

    /// Takes back the buffer that `take` returned, along with any entries in it that were not
    /// applied.
    pub(crate) fn reuse(&mut self, mut left: Vec<Entry<Payload>>) {
        left.append(&mut self.entries);
        self.entries = left;
    }

    /// Discards the entries up to `index`, which a snapshot already contains.
    pub(crate) fn skip(&mut self, index: Index) {
        self.entries.retain(|entry| entry.index > index);
    }

    /// Stops applying entries, for the given reason.
    pub(crate) fn halt(&mut self, why: String) {
        self.unreadable = Some(why);
    }

    /// Returns the reason why entries are no longer applied, if any.
    pub(crate) fn unreadable(&self) -> Option<&str> {
        self.unreadable.as_deref()
    }
}

#[cfg(test)]
mod tests {
    use raft::Body;

    use super::*;

    #[test]
    fn no_entries_are_returned_after_unreadable_entry() {
        let mut committed = Committed::default();
        let add = |committed: &mut Committed, indexes: std::ops::RangeInclusive<Index>| {
            let entries = indexes.map(|index| Entry { index, term: 1, body: Body::Noop });
            committed.append(&mut entries.collect());
        };
        add(&mut committed, 1..=5);
        committed.skip(3);
        for index in [4, 5] {
            let mut taken = committed.take(1);
            assert_eq!(taken.drain(..).map(|entry| entry.index).collect::<Vec<_>>(), [index]);
            committed.reuse(taken);
        }
        committed.halt("of a newer version".to_owned());
        add(&mut committed, 6..=7);
        assert!(committed.take(9).is_empty() && committed.unreadable().is_some());
    }
}

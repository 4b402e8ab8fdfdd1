//! Lets a leader execute entries before they are committed. `dataset/undo` explains the design.
//!
//! An entry that the undo log cannot take back is a *barrier*. It is executed only once it is
//! committed, and the leader runs no transaction after it until then. All barriers are rare:
//!
//! - flushes, prefix deletes, swaps of databases, and changes of settings, of the format or of the
//!   clock's offset
//! - the parts of a series, integrity checks, resignations, and writes from a format 0 log
//! - the commands of an embedding program, whose state machine cannot undo them
//! - an advance of the clock that triggers a delayed flush, or that expires more items than one
//!   turn can report

use model::operation::Target;
use model::transaction::{Edit, Effects};

use super::Keystore;
use crate::command::{Action, Command};
use crate::keystore::dataset::Dataset;
use crate::keystore::dataset::undo::UndoMismatch;
use crate::keystore::feeds::expiries::{few_expiries, steps_left};
use crate::keystore::items::WorkShare;
use crate::keystore::program::ProgramState;

/// The number of records at which the undo log is full, which bounds the time of a rewind.
const MAX_UNDO_RECORDS: usize = 32 * 1024;

/// The undo log is also full at one part in this many of the memory limit, within the two bounds
/// below.
const UNDO_SHARE_OF_LIMIT: u64 = 32;
const MIN_UNDO_BYTES: u64 = 1 << 20;
const MAX_UNDO_BYTES: u64 = 64 << 20;

/// The totals as of the last applied entry, which are safe to report.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct AppliedTotals {
    /// See [`Keystore::len`].
    pub items: u64,
    /// See [`Keystore::memory_bytes`].
    pub memory_bytes: u64,
    /// See [`Position::writes`](crate::keystore::Position::writes).
    pub writes: u64,
    /// The number of writes and evictions since this server started.
    pub changes: u64,
    /// See [`Keystore::cas_counter`].
    pub cas_counter: u64,
}

impl Keystore {
    /// Returns the index of the last entry that is both executed and committed.
    #[inline]
    pub fn applied(&self) -> u64 {
        self.data.undo.applied().map_or_else(|| self.executed(), |applied| applied.index)
    }

    /// Returns the index of the last entry that the items reflect. On a leader, it may be beyond
    /// [`Keystore::applied`].
    #[inline]
    pub fn executed(&self) -> u64 {
        self.data.keyspace.position.applied
    }

    /// Returns whether any executed entry is not committed yet.
    #[inline]
    pub fn is_ahead(&self) -> bool {
        self.data.undo.is_ahead()
    }

    /// Returns the totals without the uncommitted entries.
    pub fn applied_totals(&self) -> AppliedTotals {
        let Dataset { keyspace, undo, changes, .. } = &self.data;
        let (items, sum, writes, changes) = match undo.applied() {
            Some(applied) => (applied.len, applied.sum, applied.writes, applied.changes),
            None => (keyspace.len(), keyspace.position.sum, keyspace.position.writes, *changes),
        };
        let cas_counter = undo.applied().map_or(keyspace.position.cas_counter, |it| it.cas_counter);
        let memory_bytes = sum.clamped_memory_bytes();
        AppliedTotals { items, memory_bytes, writes, changes, cas_counter }
    }

    /// Returns the number of writes and evictions that are executed but not committed.
    pub fn uncommitted_changes(&self) -> u64 {
        self.data.undo.applied().map_or(0, |applied| self.data.changes - applied.changes)
    }

    /// Returns the memory that the uncommitted entries need until they are committed.
    #[inline]
    pub fn undo_bytes(&self) -> u64 {
        let others = self.data.feeds.staged_bytes() + self.session_undo.memory_bytes();
        self.data.undo.memory_bytes() + others as u64
    }

    /// Returns whether the undo log has space for another entry. Once it is full, only a commit
    /// makes space.
    #[inline]
    pub fn has_undo_space(&self) -> bool {
        let share = self.limits().memory_bytes.map_or(u64::MAX, |it| it / UNDO_SHARE_OF_LIMIT);
        self.data.undo.len() < MAX_UNDO_RECORDS
            && self.undo_bytes() < share.clamp(MIN_UNDO_BYTES, MAX_UNDO_BYTES)
    }

    /// Starts recording the next entry, so that it can be executed before it is committed. `command`
    /// is `None` for an entry without one. The caller then executes it like a committed entry.
    ///
    /// Returns `false`, and does nothing, if the entry is a barrier or the turn's budget is spent.
    #[inline]
    pub fn try_run_ahead(&mut self, command: Option<&Command<'_>>) -> bool {
        let is_undoable = self.slots_left(WorkShare::Applying) > 0
            && self.series.parts.is_empty()
            && !self.is_preparing()
            && !self.history().has_outlived_inheritance()
            && command.is_none_or(|command| self.can_undo(command));
        if is_undoable {
            self.data.begin_uncommitted();
        }
        is_undoable
    }

    #[inline]
    fn can_undo(&self, command: &Command<'_>) -> bool {
        let position = self.position();
        (command.version, command.offset_ms) == (position.version, position.offset_ms)
            && (command.clock_ms <= self.clock_ms() || self.can_undo_clock(command.clock_ms))
            && match &command.action {
                Action::Effects(effects) => can_undo_effects(effects),
                Action::Bundle(_) => command
                    .unbundle()
                    .all(|it| matches!(&it.action, Action::Effects(it) if can_undo_effects(it))),
                Action::Write(operation) => match operation.target() {
                    Target::Item(_) | Target::Items(_) => {
                        !matches!(self.program, ProgramState::Running(_))
                    }
                    Target::Session(_) => true,
                    Target::Prefix(_) | Target::All(_) => false,
                },
                Action::Evict { .. } | Action::Clock => true,
                Action::Format0(_)
                | Action::Part(_)
                | Action::Check { .. }
                | Action::Verdict { .. }
                | Action::Configure { .. }
                | Action::Resign { .. } => false,
            }
    }

    /// Returns whether an advance of the clock to `clock_ms` can be undone.
    fn can_undo_clock(&self, clock_ms: u64) -> bool {
        let Dataset { keyspace, indexes, .. } = &self.data;
        let is_reached = |ms: Option<u64>| ms.is_some_and(|ms| ms <= clock_ms);
        // A server remembers the expiries in slots that it has handed over.
        let is_handing_over =
            || keyspace.layout.as_ref().is_some_and(|it| it.moves.handed_over().is_some());
        !is_reached(keyspace.position.delayed_flush_ms())
            && keyspace.sums.frontier_before(clock_ms).is_none()
            // The sum of a step still counts the items that a prefix delete has hidden. If the step
            // were restored, the sweep could not tell which of them it has subtracted.
            && (!is_reached(keyspace.sums.first_step_ms()) || self.is_settled())
            && (!is_reached(indexes.deadlines.next_ms())
                || (!is_handing_over() && !is_reached(self.mass_expiry_ms())))
    }

    /// Returns the earliest time by which more items expire than this turn can report.
    fn mass_expiry_ms(&self) -> Option<u64> {
        let few = few_expiries(steps_left(&self.data.budget));
        self.data.indexes.deadlines.nth_after(self.clock_ms(), few).map(|due| due.ms)
    }

    /// If too many items expire by `clock_ms` for one uncommitted entry, returns an earlier time to
    /// which such an entry can advance the clock. Returns `None` if there are few enough, or if the
    /// next deadline alone has too many.
    #[inline]
    pub fn clock_step_before(&self, clock_ms: u64) -> Option<u64> {
        let next_ms = self.data.indexes.deadlines.next_ms().filter(|ms| *ms <= clock_ms)?;
        let mass_ms = self.mass_expiry_ms().filter(|ms| *ms <= clock_ms)?;
        (next_ms < mass_ms).then_some(mass_ms - 1)
    }

    /// Marks the executed entries up to `index` as committed. Their events and messages become
    /// visible, and they can no longer be undone.
    pub fn commit(&mut self, index: u64) {
        self.data.commit(index);
        self.session_undo.commit(index);
    }

    /// Undoes all uncommitted entries, which gives the state at the applied index. The entries may
    /// be executed again afterwards.
    ///
    /// If the items then differ from those before the entries, see [`Keystore::undo_mismatch`].
    pub fn rewind(&mut self) {
        if self.is_ahead() {
            assert!(!self.is_begun, "cannot rewind in the middle of an entry");
            self.session_undo.rewind(&mut self.sessions);
            if let Err(mismatch) = self.data.rewind() {
                self.undo_mismatch = Some(mismatch);
            }
        }
    }

    /// Returns the error of a rewind that failed. The keystore must then be loaded from the files
    /// again.
    #[inline]
    pub fn undo_mismatch(&self) -> Option<UndoMismatch> {
        self.undo_mismatch
    }

    /// Notes that a reply depends on all executed entries, as statistics do.
    #[inline]
    pub fn depend_on_all(&self) {
        self.data.undo.depend_on(self.executed());
    }

    /// Returns the newest uncommitted entry that a read has depended on since the last call. The
    /// replies of those reads must wait for its commit.
    #[inline]
    pub fn take_dependency(&self) -> Option<u64> {
        Some(self.data.undo.take_dependency()).filter(|index| *index > self.applied())
    }
}

/// Returns whether `effects` change only individual items, apart from publishing messages.
#[inline]
fn can_undo_effects(effects: &Effects<'_>) -> bool {
    !effects.flushes_or_swaps() && effects.iter().all(|it| !matches!(it.edit, Edit::Configure(_)))
}

//! Handles `SAVE` and `BGSAVE`, which are reads that freeze the keystore for a Redis snapshot.
//!
//! The snapshot is written just before the next checkpoint, which may have to wait for a running
//! one. The state is therefore frozen when the command is answered, and held here until then. If
//! several saves are waiting, only the newest state is kept, because its snapshot would replace the
//! others.

use model::commands::MEMORY_ONLY;
use model::commands::draft::SaveKind;
use model::transaction::{Reply, SaveMode};
use raft::Index;
use state::keystore::FrozenKeystore;

use crate::requests::job::{Job, Step};
use crate::requests::local::{LocalState, Now};

const NOT_WRITTEN: Reply = Reply::static_error(
    "ERR the checkpoint could not be written: the leader's log says why. No data are lost",
);

/// The state to write as a Redis snapshot.
#[derive(Debug)]
pub struct DumpState {
    /// The frozen keystore.
    pub frozen: FrozenKeystore,
    /// The number of this server's writes that the state includes. Save points (Redis's `save`
    /// rules) count further writes from this number.
    pub writes: u64,
    /// The number of writes that this server had applied, for `rdb_changes_since_last_save`.
    pub changes: u64,
}

impl DumpState {
    /// Freezes the keystore, or returns `None` if this server does not keep a Redis snapshot.
    fn capture(local: &mut LocalState) -> Option<Self> {
        let LocalState { keystore, telemetry, .. } = local;
        let writes = telemetry.counts.writes();
        telemetry.saves.dump().as_mut()?.writes = writes;
        // The uncommitted writes are already counted, but must count toward the next save.
        let writes = writes.saturating_sub(keystore.uncommitted_changes());
        keystore.rewind();
        Some(DumpState {
            frozen: keystore.freeze(),
            writes,
            changes: keystore.applied_totals().changes,
        })
    }
}

/// Saves or rewrites that transactions have scheduled.
#[derive(Clone, Copy)]
struct Scheduled {
    count: u64,
    /// The effects of those transactions are at or before this log index.
    through: Index,
}

/// The saves whose checkpoint has not begun yet.
#[derive(Default)]
pub(crate) struct PendingSaves {
    state: Option<DumpState>,
    /// Indexed by `SaveKind`.
    scheduled: [Option<Scheduled>; 2],
}

impl PendingSaves {
    /// Answers a batch that consists of a single `SAVE` or `BGSAVE`, or returns the step with which
    /// it waits. The batch's read index must already be applied.
    #[cold]
    pub(crate) fn answer(
        &mut self,
        now: Now,
        local: &mut LocalState,
        mode: SaveMode,
        mut job: Box<Job>,
    ) -> Step {
        let saves = local.telemetry.saves.clone();
        if saves.is_memory_only() {
            job.finish_with(&MEMORY_ONLY);
            return Step::Done;
        }
        let number = *job.checkpoint.get_or_insert_with(|| self.request(local));
        if mode == SaveMode::Background {
            job.finish_with(&Reply::status("Background saving started"));
            return Step::Done;
        }
        saves.mark_awaited(number);
        match saves.outcome_of_save(number) {
            Some(is_written) => {
                job.finish_with(&match saves.dump_error() {
                    Some(error) => Reply::error(format!("ERR {error}")),
                    None if is_written => Reply::OK,
                    None => NOT_WRITTEN,
                });
                Step::Done
            }
            // A server that stops does not complete its checkpoint.
            None if local.obstacles.refusal_for_all().is_some() => Step::Route(job),
            None => {
                local.note_progress(now);
                Step::AwaitTime(job)
            }
        }
    }

    /// Requests the saves and rewrites that transactions have scheduled, once their effects are
    /// applied. No long write may be in progress, because the log would not have its effects yet.
    #[inline]
    pub(crate) fn request_scheduled(&mut self, local: &mut LocalState) {
        for kind in [SaveKind::Snapshot, SaveKind::Rewrite] {
            let count = local.telemetry.saves.scheduled(kind);
            if count == 0 || local.awaits_snapshot {
                continue;
            }
            let last = local.node.last_index();
            let slot = &mut self.scheduled[kind as usize];
            let scheduled = *slot.get_or_insert(Scheduled { count, through: last });
            // Another leader may have shortened the log meanwhile.
            if local.keystore.applied() >= scheduled.through.min(last) {
                *slot = None;
                match kind {
                    SaveKind::Snapshot => _ = self.request(local),
                    SaveKind::Rewrite => local.telemetry.saves.request_rewrite(),
                }
                local.telemetry.saves.end_scheduled(kind, scheduled.count);
            }
        }
    }

    /// Returns whether a frozen state is waiting for the next checkpoint.
    pub(crate) fn holds_state(&self) -> bool {
        self.state.is_some()
    }

    /// Takes the state for the Redis snapshot that accompanies the checkpoint now starting, if a
    /// save was requested. A save that was triggered by a save point (Redis's `save` rules) has not
    /// frozen a state, so the current state is used.
    pub(crate) fn take_state(&mut self, local: &mut LocalState) -> Option<DumpState> {
        if !local.telemetry.saves.has_queued_save() {
            return None;
        }
        self.state.take().or_else(|| DumpState::capture(local))
    }

    /// Requests a save of the current state, and returns the number of its checkpoint.
    #[cold]
    fn request(&mut self, local: &mut LocalState) -> u64 {
        self.state = DumpState::capture(local);
        local.telemetry.saves.request_save()
    }
}

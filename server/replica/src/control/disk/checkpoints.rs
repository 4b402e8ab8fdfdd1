//! Decides when a checkpoint is written, and how much of the log it replaces.
//!
//! A *checkpoint* is a copy of the keystore (the replicated state machine) on disk. Once it is
//! written, the log before it can be removed, except for a *tail* that is kept for lagging servers.
//! `Files` in `mod.rs` calls this module from the event loop.

use std::time::Duration;

use raft::{Index, NodeId, SnapshotMeta, Time};
use state::keystore::FrozenKeystore;
use storage::keystore_file::WriteError;

use super::log::Log;
use super::space::{DiskSpace, MIN_LIMIT_BYTES, Space};
use crate::control::{CheckpointStore, StartupFiles, elapsed};
use crate::requests::{Driver, DumpState, Now};

/// The delay before a failed checkpoint is retried.
pub(crate) const RETRY_AFTER: Duration = Duration::from_secs(10);

/// The maximum data size for which a final checkpoint is written at shutdown. Writing this much
/// takes tens of milliseconds.
const MAX_SHUTDOWN_CHECKPOINT_BYTES: u64 = 16 * 1024 * 1024;

/// A checkpoint is also due once the data has shrunk to a quarter of its size in the last
/// checkpoint, and by more than this many bytes.
const SHRUNK_BYTES: u64 = 16 * 1024 * 1024;

/// Under light load, a checkpoint is also due once this time has passed and the log has grown by
/// both this many bytes and four times the data size. This keeps disk usage low for small data
/// sets, and adds almost no writes on a busy server.
const LIGHT_LOAD: (Duration, u64) = (Duration::from_secs(60), 8 * 1024 * 1024);

/// The number of groups into which servers are divided by node ID. Each group writes its first
/// checkpoint at a different log size. All logs grow at the same rate, so the servers would
/// otherwise write their checkpoints simultaneously. With staggering, a checkpoint slows down only
/// one server, and the others still form a majority.
const STAGGER_GROUPS: u64 = 3;

/// The state of the checkpoint scheduler.
#[derive(Debug)]
pub(crate) struct Checkpoints {
    /// The index of the last entry in the newest checkpoint.
    newest: Index,
    /// The state for the next checkpoint, held until the local log is durable up to its index.
    frozen: Option<(FrozenKeystore, SnapshotMeta)>,
    /// The state for a Redis snapshot to be written with the next checkpoint, if any.
    dump: Option<DumpState>,
    is_writing: bool,
    /// Whether to write a checkpoint even without new entries, because the newest checkpoint or the
    /// log before it is damaged.
    renew: bool,
    /// Whether the next checkpoint replaces the entire log before it, leaving no tail.
    no_tail: bool,
    /// A checkpoint is due when the log has grown by this many bytes, or by the size of the last
    /// checkpoint if that is larger. Checkpoints therefore cost at most about as much as writing
    /// the log, and the log to replay at startup is bounded.
    after_bytes: u64,
    /// Additional log growth required before the first checkpoint, which staggers the servers.
    delay_bytes: u64,
    /// Size of the data in the newest checkpoint.
    data_bytes: u64,
    /// When the newest checkpoint was started. If this process has not started one yet, this is the
    /// time at which it first checked whether one was due.
    began: Option<Time>,
    /// The time of the last attempt, if it failed.
    failed: Option<Time>,
    /// Whether the disk is full, in which case only a checkpoint can free space.
    pub(super) is_disk_full: bool,
    /// The last measurement of the disk.
    pub(super) disk: Option<DiskSpace>,
}

impl Checkpoints {
    pub(crate) fn new(id: NodeId, found: &StartupFiles, after_bytes: u64) -> Self {
        let stage = if found.checkpoint == 0 { id.0.wrapping_sub(1) % STAGGER_GROUPS } else { 0 };
        Checkpoints {
            newest: found.checkpoint,
            frozen: None,
            dump: None,
            is_writing: false,
            renew: found.checkpoint_lost,
            no_tail: false,
            after_bytes,
            delay_bytes: after_bytes / STAGGER_GROUPS * stage,
            data_bytes: found.data_bytes,
            began: None,
            failed: None,
            is_disk_full: false,
            disk: None,
        }
    }

    pub(super) fn space(&self, driver: &Driver) -> Space {
        Space::new(self.disk, driver.keystore().memory_bytes(), self.data_bytes)
    }

    /// Returns whether the log has used up the space allotted to it between two checkpoints.
    pub(super) fn is_urgent(&self, driver: &Driver, log: &Log) -> bool {
        log.grown_bytes() >= self.space(driver).between_checkpoints()
    }

    pub(super) fn newest(&self) -> Index {
        self.newest
    }

    /// Starts a checkpoint if one is due. Freezing the keystore takes microseconds, and a thread
    /// writes the frozen state while the server keeps running.
    ///
    /// A leader applies entries once a majority has them, possibly before they reach its own disk.
    /// A checkpoint that is ahead of the log would leave a gap between the two. The frozen state is
    /// therefore held until the log reaches it, which also works if the log always lags slightly.
    pub(crate) fn start_if_due(
        &mut self,
        now: Now,
        driver: &mut Driver,
        log: &mut Log,
        devices: &mut impl CheckpointStore,
    ) {
        if driver.node().is_installing() {
            self.frozen = None;
            return;
        }
        if self.is_writing {
            return;
        }
        self.began.get_or_insert(now.mono_us);
        if self.frozen.is_none() && self.is_due(now, driver, log) {
            self.frozen = freeze(driver);
            if self.frozen.is_some() {
                // If there is no new state for a Redis snapshot, keep the state of an earlier save.
                // That state may still be unwritten, because a pending checkpoint is dropped when a
                // peer's snapshot arrives.
                self.dump = driver.take_dump_state().or(self.dump.take());
                driver.saves().begin(self.dump.as_ref().map_or(driver.changes(), |it| it.changes));
            }
        }

        // Start writing once the local log has caught up with the frozen state.
        if let Some((state, meta)) = self.frozen.take_if(|(_, meta)| is_durable(driver, meta)) {
            (self.is_writing, self.began) = (true, Some(now.mono_us));
            (self.renew, self.delay_bytes) = (false, 0);
            log.begin_checkpoint(self.space(driver).during_checkpoint());
            self.data_bytes = driver.keystore().memory_bytes();
            devices.write_checkpoint(self.trim_to_fit(state, driver), meta, self.dump.take());
        }
    }

    /// Omits the watch history and the ring of published messages from the checkpoint if the disk
    /// has no space for them. They are also omitted if the checkpoint is a requested rewrite of the
    /// files and they would make up most of it. In both cases, they remain in memory.
    fn trim_to_fit(&self, state: FrozenKeystore, driver: &Driver) -> FrozenKeystore {
        let keystore = driver.keystore();
        let max_bytes = match () {
            () if self.is_disk_full => MIN_LIMIT_BYTES,
            () if driver.saves().is_rewriting() => keystore
                .memory_bytes()
                .clamp(MIN_LIMIT_BYTES, self.space(driver).for_tail_or_history()),
            () => self.space(driver).for_tail_or_history(),
        };
        if keystore.history().bytes() + keystore.ring().bytes() > max_bytes {
            state.without_history()
        } else {
            state
        }
    }

    /// Returns the amount of log growth at which a checkpoint is due.
    fn due_bytes(&self, driver: &Driver) -> u64 {
        (self.after_bytes.max(self.data_bytes).saturating_add(self.delay_bytes))
            .min(self.space(driver).between_checkpoints())
    }

    /// Returns whether a checkpoint should start now. The usual reason is that the log has grown
    /// enough. A checkpoint is also due if it would free disk space, if a client requested it, or
    /// if the last one failed or is damaged. After a failure, the retry waits for `RETRY_AFTER`,
    /// unless the log is running out of space or the data has shrunk.
    fn is_due(&self, now: Now, driver: &Driver, log: &Log) -> bool {
        let keystore = driver.keystore();

        // Check whether a checkpoint would free enough disk space to be worth writing early.
        let live_bytes = keystore.memory_bytes();
        let has_shrunk = live_bytes < self.data_bytes / 4
            && (self.is_disk_full || live_bytes + SHRUNK_BYTES < self.data_bytes);
        let is_light = log.grown_bytes() > LIGHT_LOAD.1.max(4 * live_bytes)
            && self.began.is_some_and(|at| elapsed(now, at) > LIGHT_LOAD.0);
        let frees_space =
            has_shrunk || is_light || (self.is_disk_full && log.grown_bytes() > MIN_LIMIT_BYTES);

        let due = match keystore.checkpoint_after() {
            // The size of an embedding program's state is unknown, so count entries instead.
            Some(entries) => keystore.applied() >= self.newest.saturating_add(entries),
            None => {
                (frees_space || log.grown_bytes() >= self.due_bytes(driver)) && keystore.applied() > self.newest
                    // A series is a large write that is split over several log entries. While it is
                    // unfinished, every checkpoint would have to store all of its parts again.
                    && !keystore.has_large_series()
            }
        };

        let is_backing_off = !has_shrunk
            && !self.is_urgent(driver, log)
            && self.failed.is_some_and(|at| elapsed(now, at) < RETRY_AFTER);
        !is_backing_off
            && (due || self.renew || self.failed.is_some() || driver.saves().is_pending())
    }

    /// Returns whether a checkpoint is still being written although the log has already grown by a
    /// quarter of the threshold for the next one. The disk may not hold much more, because the old
    /// log is removed only after the checkpoint completes.
    pub(crate) fn lags_behind(&self, log: &Log, driver: &Driver) -> bool {
        let keystore = driver.keystore();
        let has_grown = match keystore.checkpoint_after() {
            Some(entries) => {
                keystore.applied() > self.newest.saturating_add(entries.saturating_mul(2))
            }
            None => log.grown_bytes() > self.due_bytes(driver) / 4,
        };
        self.is_writing && has_grown
    }

    /// Returns whether the last attempt to write a checkpoint failed.
    pub(crate) fn last_attempt_failed(&self) -> bool {
        self.failed.is_some()
    }

    pub(crate) fn is_writing(&self) -> bool {
        self.is_writing
    }

    /// Requests a new checkpoint, because the newest one is damaged.
    pub(crate) fn renew(&mut self) {
        self.renew = true;
    }

    /// Requests a checkpoint that replaces the entire log, because an old entry is damaged. Peers
    /// that need the entry receive a snapshot instead.
    pub(crate) fn replace_log(&mut self) {
        self.renew = true;
        self.no_tail = true;
    }

    /// Returns the state for a final checkpoint at shutdown, if anything changed since the last
    /// one. Large data sets are skipped to keep shutdown fast, and the next start replays the log
    /// instead.
    pub(crate) fn final_checkpoint(
        &self,
        driver: &mut Driver,
    ) -> Option<(FrozenKeystore, SnapshotMeta)> {
        let keystore = driver.keystore();
        // Saved usage statistics identify items by hash, and only a checkpoint persists the hash
        // seed.
        let needs_seed = self.newest == 0 && keystore.evicts_by_usage();
        if keystore.applied() <= self.newest
            || (keystore.memory_bytes() > MAX_SHUTDOWN_CHECKPOINT_BYTES && !needs_seed)
        {
            return None;
        }
        freeze(driver).filter(|(_, meta)| is_durable(driver, meta))
    }

    /// Records that a received snapshot has replaced the newest checkpoint.
    pub(crate) fn installed(&mut self, index: Index, data_bytes: u64) {
        self.newest = index;
        self.frozen = None;
        self.data_bytes = data_bytes;
    }

    /// Records a completed checkpoint and returns the index of the first log entry to keep. Lagging
    /// servers need the entries from `tail` onward, and a peer that is receiving the snapshot at
    /// index `sent` needs the entries after it.
    pub(super) fn written(&mut self, index: Index, sent: Option<Index>, tail: Index) -> Index {
        self.is_writing = false;
        self.newest = index;
        self.failed = None;
        match std::mem::take(&mut self.no_tail) {
            true => index + 1,
            false => tail.min(sent.unwrap_or(index) + 1),
        }
    }

    /// Records a failed attempt to write a checkpoint.
    pub(super) fn record_failure(&mut self, now: Now, error: &WriteError) {
        self.is_writing = false;
        // Log the first failure only.
        if self.failed.replace(now.mono_us).is_none() {
            tracing::error!(
                %error,
                "no checkpoint was written: the log-file keeps all entries, and the \
                     checkpoint is retried every {} seconds",
                RETRY_AFTER.as_secs()
            );
        }
    }
}

/// Returns whether the local log is durable up to the checkpoint's index.
fn is_durable(driver: &Driver, meta: &SnapshotMeta) -> bool {
    driver.node().status().durable >= meta.index
}

/// Freezes the keystore and returns it with its index and membership, or returns `None` if the
/// current state cannot be checkpointed.
fn freeze(driver: &mut Driver) -> Option<(FrozenKeystore, SnapshotMeta)> {
    let index = driver.keystore().applied();
    if index == 0 || driver.keystore().is_half_applied() {
        return None;
    }
    let meta = driver.node().snapshot_meta(index)?;
    // A server that lost its checkpoint may not know the members yet.
    meta.membership.voters().next()?;
    Some((driver.freeze(), meta))
}

//! Decides when a checkpoint is written, and how much of the log it replaces.

use std::time::Duration;

use raft::{Index, NodeId, SnapshotMeta, Time};
use state::keystore::Frozen;
use storage::keystore_file::WriteError;

use super::log::Log;
use super::space::{DiskSpace, LEAST_BYTES, Space};
use crate::control::{CheckpointStore, Found, elapsed};
use crate::requests::{Driver, DumpState, Now};

/// The pause after a checkpoint that could not be written.
pub(crate) const RETRY_AFTER: Duration = Duration::from_secs(10);

/// Data of up to this size are written once more at the end, in some hundredths of a second.
const MOST_AT_END: u64 = 16 * 1024 * 1024;

/// A checkpoint is also due once the data have shrunk to a quarter, and by this much.
const SHRUNK_BYTES: u64 = 16 * 1024 * 1024;

/// Under a light load, a checkpoint is also due after this time, once the log has grown by so many bytes, and
/// by four times the data. So few data need little disk, and a busy server writes hardly more.
const LIGHT_LOAD: (Duration, u64) = (Duration::from_secs(60), 8 * 1024 * 1024);

/// All logs grow alike, so all servers would write their checkpoints at the same time. Instead they
/// begin in so many stages, by their ids. While one of them is slower, the others are a majority.
const STAGES: u64 = 3;

#[derive(Debug)]
pub(crate) struct Checkpoints {
    /// The last index in the newest checkpoint.
    newest: Index,
    /// The state of the next checkpoint, until the log on this disk reaches it.
    frozen: Option<(Frozen, SnapshotMeta)>,
    /// The state of Redis's snapshot, if that is written before the next checkpoint.
    dump: Option<DumpState>,
    is_writing: bool,
    /// Write a checkpoint even without new entries, because the newest one, or the log before it,
    /// is damaged.
    renew: bool,
    /// The next checkpoint replaces the whole log before it, without a tail.
    no_tail: bool,
    /// A checkpoint is due when the log has grown by this many bytes, or by the size of the last
    /// checkpoint if that is more. So checkpoints cost at most about as much as writing the log,
    /// and a start replays a log of limited length.
    after_bytes: u64,
    /// The first checkpoint waits for so many bytes more.
    delay_bytes: u64,
    /// Size of the data in the newest checkpoint.
    data_bytes: u64,
    /// When the newest checkpoint was begun, or else when this server first considered one.
    began: Option<Time>,
    /// The time of the last attempt, if it failed.
    failed: Option<Time>,
    /// Then a checkpoint is the only way to get room.
    pub(super) is_disk_full: bool,
    /// The last measurement of the disk.
    pub(super) disk: Option<DiskSpace>,
}

impl Checkpoints {
    pub(crate) fn new(id: NodeId, found: &Found, after_bytes: u64) -> Self {
        let stage = if found.checkpoint == 0 { id.0.wrapping_sub(1) % STAGES } else { 0 };
        Checkpoints {
            newest: found.checkpoint,
            frozen: None,
            dump: None,
            is_writing: false,
            renew: found.checkpoint_lost,
            no_tail: false,
            after_bytes,
            delay_bytes: after_bytes / STAGES * stage,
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

    /// Whether the log has used up the room that it has between two checkpoints.
    pub(super) fn is_urgent(&self, driver: &Driver, log: &Log) -> bool {
        log.grown_bytes() >= self.space(driver).between_checkpoints()
    }

    pub(super) fn newest(&self) -> Index {
        self.newest
    }

    /// Begins a checkpoint when one is due. Freezing the keystore takes microseconds. A thread
    /// writes it while the server continues.
    ///
    /// A leader applies entries that a majority has, perhaps before they are on its own disk. A
    /// checkpoint ahead of the log would leave a gap between them. So it waits for the log, which
    /// may always be a little behind.
    pub(crate) fn consider(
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
                // The arrival of a peer's snapshot may have dropped the checkpoint of an earlier save.
                self.dump = driver.take_dump_state().or(self.dump.take());
                driver.saves().begin(self.dump.as_ref().map_or(driver.changes(), |it| it.changes));
            }
        }
        if let Some((state, meta)) = self.frozen.take_if(|(_, meta)| is_durable(driver, meta)) {
            (self.is_writing, self.began) = (true, Some(now.mono_us));
            (self.renew, self.delay_bytes) = (false, 0);
            log.begin_checkpoint(self.space(driver).during_checkpoint());
            self.data_bytes = driver.keystore().memory_bytes();
            devices.write_checkpoint(self.fitted(state, driver), meta, self.dump.take());
        }
    }

    /// Leaves the history and the newest messages out if there is no room for them, or if they would be most of
    /// a rewrite. They stay in memory.
    fn fitted(&self, state: Frozen, driver: &Driver) -> Frozen {
        let keystore = driver.keystore();
        let room = match () {
            () if self.is_disk_full => LEAST_BYTES,
            () if driver.saves().is_rewriting() => {
                keystore.memory_bytes().clamp(LEAST_BYTES, self.space(driver).for_tail_or_history())
            }
            () => self.space(driver).for_tail_or_history(),
        };
        if keystore.history().bytes() + keystore.ring().bytes() > room {
            state.without_history()
        } else {
            state
        }
    }

    /// The growth of the log that makes a checkpoint due.
    fn due_bytes(&self, driver: &Driver) -> u64 {
        (self.after_bytes.max(self.data_bytes).saturating_add(self.delay_bytes))
            .min(self.space(driver).between_checkpoints())
    }

    fn is_due(&self, now: Now, driver: &Driver, log: &Log) -> bool {
        let keystore = driver.keystore();
        let left = keystore.memory_bytes();
        let has_shrunk = left < self.data_bytes / 4
            && (self.is_disk_full || left + SHRUNK_BYTES < self.data_bytes);
        let is_light = log.grown_bytes() > LIGHT_LOAD.1.max(4 * left)
            && self.began.is_some_and(|at| elapsed(now, at) > LIGHT_LOAD.0);
        let makes_room =
            has_shrunk || is_light || (self.is_disk_full && log.grown_bytes() > LEAST_BYTES);
        let due = match keystore.checkpoint_after() {
            // The size of a program's state is not known.
            Some(entries) => keystore.applied() >= self.newest.saturating_add(entries),
            None => {
                (makes_room || log.grown_bytes() >= self.due_bytes(driver)) && keystore.applied() > self.newest
                    // Each checkpoint would write all of its parts again.
                    && !keystore.has_large_series()
            }
        };
        let pauses = !has_shrunk
            && !self.is_urgent(driver, log)
            && self.failed.is_some_and(|at| elapsed(now, at) < RETRY_AFTER);
        !pauses && (due || self.renew || self.failed.is_some() || driver.saves().is_pending())
    }

    /// Whether a checkpoint is being written while the log has grown by a quarter of what makes the
    /// next one due. The disk has no room for much more, as the old log goes only afterwards.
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

    /// Whether the last attempt failed.
    pub(crate) fn have_failed(&self) -> bool {
        self.failed.is_some()
    }

    /// Whether a checkpoint is being written.
    pub(crate) fn is_writing(&self) -> bool {
        self.is_writing
    }

    /// Requests a new checkpoint, because the newest one is damaged.
    pub(crate) fn renew(&mut self) {
        self.renew = true;
    }

    /// Requests a checkpoint that replaces the whole log, because an old entry is damaged. Peers
    /// that need the entry get a snapshot instead.
    pub(crate) fn replace_log(&mut self) {
        self.renew = true;
        self.no_tail = true;
    }

    /// The last checkpoint of a server that ends, if there is anything new. A stop does not wait
    /// until many data are written: the next start replays the log instead.
    pub(crate) fn last(&self, driver: &Driver) -> Option<(Frozen, SnapshotMeta)> {
        let keystore = driver.keystore();
        // Only a checkpoint keeps the seed of the hashes, by which saved usages name their items.
        let needs_seed = self.newest == 0 && keystore.evicts_by_usage();
        if keystore.applied() <= self.newest
            || (keystore.memory_bytes() > MOST_AT_END && !needs_seed)
        {
            return None;
        }
        freeze(driver).filter(|(_, meta)| is_durable(driver, meta))
    }

    /// Notes that a snapshot has replaced the newest checkpoint.
    pub(crate) fn installed(&mut self, index: Index, data_bytes: u64) {
        self.newest = index;
        self.frozen = None;
        self.data_bytes = data_bytes;
    }

    /// Notes that a checkpoint is written, and returns the first entry of the log to keep. Slow
    /// servers need the tail, which begins at `tail`, and a peer that receives the snapshot at
    /// `sent` needs the entries after it.
    pub(super) fn written(&mut self, index: Index, sent: Option<Index>, tail: Index) -> Index {
        self.is_writing = false;
        self.newest = index;
        self.failed = None;
        match std::mem::take(&mut self.no_tail) {
            true => index + 1,
            false => tail.min(sent.unwrap_or(index) + 1),
        }
    }

    /// Notes that the attempt failed.
    pub(super) fn not_written(&mut self, now: Now, error: &WriteError) {
        self.is_writing = false;
        // Log the first failure only.
        if self.failed.replace(now.mono_us).is_none() {
            tracing::error!(
                %error,
                "no checkpoint was written: the log-file keeps everything, and it is tried again \
                 every {} seconds",
                RETRY_AFTER.as_secs()
            );
        }
    }
}

/// Whether the log on this disk has everything in a checkpoint.
fn is_durable(driver: &Driver, meta: &SnapshotMeta) -> bool {
    driver.node().status().durable >= meta.index
}

/// The current state of the keystore, with its index and membership. `None`: it cannot become a
/// checkpoint now.
fn freeze(driver: &Driver) -> Option<(Frozen, SnapshotMeta)> {
    let index = driver.keystore().applied();
    if index == 0 || driver.keystore().is_half_applied() {
        return None;
    }
    let meta = driver.node().snapshot_meta(index)?;
    // A server that lost its checkpoint may not know the members yet.
    meta.membership.voters().next()?;
    Some((driver.keystore().freeze(), meta))
}

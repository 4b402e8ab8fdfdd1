//! Manages a server's files: the log, checkpoints, and snapshots exchanged with peers. This module
//! coordinates the operations that involve more than one of them. The replica's event loop calls
//! it, and the actual I/O goes through the traits in `control/devices.rs`.
//!
//! The log's *tail* is the part that a checkpoint leaves in place for lagging servers. The
//! *reserve* is disk space that is set aside so that deletes can still be logged on a full disk.

mod checkpoints;
mod data_limit;
pub(super) mod log;
pub(super) mod snapshots;
pub(super) mod space;
mod tail;
pub(super) mod write_errors;

use raft::{Index, SnapshotMeta, Status};
use state::keystore::FrozenKeystore;
use storage::keystore_file::WriteError;

use self::space::DiskSpace;
use super::reporter::{Condition, Reporter};
use super::shutdown::Shutdown;
use super::{
    CheckpointStore, Links, LoadBalancers, LogStore, NeedsRestart, SnapshotStore, StartupFiles,
};
use crate::requests::{Driver, Now};
use checkpoints::Checkpoints;
use data_limit::DataLimits;
use log::Log;
use snapshots::Snapshots;
use write_errors::WriteErrors;

/// The maximum length of the log tail when no peer or backup needs it. A short tail is still kept
/// so that an operator can inspect the latest writes.
const SINGLE_MEMBER_TAIL_BYTES: u64 = 8 * 1024 * 1024;

/// The event loop's view of the server's files.
pub(super) struct Files {
    pub(super) log: Log,
    pub(super) checkpoints: Checkpoints,
    pub(super) snapshots: Snapshots,
    pub(super) write_errors: WriteErrors,
    pub(super) data_limits: DataLimits,
    /// The segment size limit that was last passed to the log-file.
    segment_bytes: u64,
    /// The index of the last checkpoint whose log tail was discarded because the disk was full.
    tail_dropped_at: Index,
}

impl Files {
    /// Creates the state for the files found at startup. A checkpoint is due after `after_bytes` of
    /// log growth, and leaves `tail_bytes` of the log in place.
    pub(super) fn new(
        driver: &Driver,
        found: &StartupFiles,
        after_bytes: u64,
        tail_bytes: u64,
    ) -> Self {
        let Status { id, first_index, last_index, .. } = driver.node().status();
        Files {
            log: Log::new(first_index..=last_index, found, tail_bytes),
            checkpoints: Checkpoints::new(id, found, after_bytes),
            snapshots: Snapshots::default(),
            write_errors: WriteErrors::default(),
            data_limits: DataLimits::default(),
            segment_bytes: space::default_segment_bytes(),
            tail_dropped_at: 0,
        }
    }

    /// Records the commit index in the log-file if it is newer than the recorded one.
    pub(super) fn note_commit(&mut self, driver: &Driver, devices: &mut impl LogStore) {
        // Cap the index at the durable entries. Beyond them, the log-file may still hold different
        // entries than the committed ones.
        let status = driver.node().status();
        if let Some(commit) = self.log.commit_to_record(status.commit.min(status.durable))
            && devices.record_commit(commit)
        {
            self.log.set_recorded_commit(commit);
        }
    }

    /// Adapts the log to the available disk space. If the disk is full, frees as much of the log as
    /// possible.
    pub(super) fn adapt_to_disk_space(
        &mut self,
        now: Now,
        driver: &mut Driver,
        reporter: &mut Reporter,
        devices: &mut (impl LogStore + LoadBalancers + Links),
    ) {
        let disk = devices.disk_space();
        self.checkpoints.disk = disk;
        self.data_limits.tick(now, disk, driver, devices);

        let space = self.checkpoints.space(driver);
        let is_little = disk.is_some_and(DiskSpace::is_little);
        if is_little || self.write_errors.is_on_reserve() {
            self.write_errors.maintain_reserve(now, driver, reporter, devices);
        }
        let is_full = is_little
            && (self.write_errors.is_disk_full() || self.checkpoints.last_attempt_failed());
        self.checkpoints.is_disk_full = is_full;

        // The log is removed in whole segments, so use the smallest segments while as much of it as
        // possible must be removable.
        let bytes = if is_full || driver.saves().is_rewriting() {
            space::MIN_LIMIT_BYTES
        } else {
            space.for_segment()
        };
        if std::mem::replace(&mut self.segment_bytes, bytes) != bytes {
            devices.limit_segment_size(bytes);
        }

        // On a full disk, give up the tail. This is done once per checkpoint.
        let newest = self.checkpoints.newest();
        if is_full
            && !driver.node().is_installing()
            && std::mem::replace(&mut self.tail_dropped_at, newest) != newest
        {
            driver.node_mut().compact(newest + 1);
            devices.compact(driver.node().status().first_index);
        }
    }

    /// Starts a checkpoint if one is due, and speeds up a running checkpoint if other work is
    /// waiting for it.
    pub(super) fn tick_checkpoints(
        &mut self,
        now: Now,
        driver: &mut Driver,
        devices: &mut impl CheckpointStore,
    ) {
        if driver.saves().is_memory_only() {
            return;
        }
        self.checkpoints.start_if_due(now, driver, &mut self.log, devices);
        let lags = self.checkpoints.lags_behind(&self.log, driver);
        let is_awaited = driver.saves().is_awaited() || driver.holds_dump_state();
        if lags || is_awaited || driver.node().is_installing() {
            devices.hurry_checkpoint();
        }
    }

    /// Checks for an urgent checkpoint after a batch becomes durable. On a small disk, the log can
    /// use up its space long before the next tick.
    pub(super) fn synced(
        &mut self,
        now: Now,
        driver: &mut Driver,
        devices: &mut impl CheckpointStore,
    ) {
        if self.checkpoints.is_urgent(driver, &self.log) {
            self.tick_checkpoints(now, driver, devices);
        }
    }

    /// Handles the result of writing a checkpoint. On success, removes the part of the log that is
    /// no longer needed.
    pub(super) fn checkpointed(
        &mut self,
        now: Now,
        result: Result<Index, WriteError>,
        driver: &mut Driver,
        reporter: &mut Reporter,
        shutdown: &mut Shutdown,
        devices: &mut (impl LogStore + SnapshotStore + LoadBalancers),
    ) {
        let sent = self.snapshots.oldest_sent(now, driver, devices);
        self.log.end_checkpoint();
        let is_rewrite = driver.saves().is_rewriting();
        driver.saves().end(result.is_ok());
        match result {
            Ok(index) => {
                // Find the first index of the tail. If checkpoints are scheduled by entry count,
                // the tail has that many entries. A requested rewrite of the files leaves no tail,
                // unless old entries are still needed. Otherwise the tail is limited in bytes.
                let tail = match driver.keystore().checkpoint_after() {
                    Some(entries) => (index + 1).saturating_sub(entries),
                    None if is_rewrite && !driver.needs_old_entries() => index + 1,
                    None => {
                        let is_lone = driver.node().membership().members.len() == 1
                            && !driver.needs_old_entries();
                        let max_bytes = self.checkpoints.space(driver).for_tail_or_history();
                        self.log.tail_start(if is_lone {
                            max_bytes.min(SINGLE_MEMBER_TAIL_BYTES)
                        } else {
                            max_bytes
                        })
                    }
                };
                let first = self.checkpoints.written(index, sent, tail);
                driver.node_mut().checkpointed(index);
                driver.node_mut().compact(first);
                devices.compact(driver.node().status().first_index);
                tracing::info!(index, log_from = first, "checkpoint written");
            }
            Err(error) => {
                self.checkpoints.record_failure(now, &error);
                if matches!(error, WriteError::Contents { .. }) {
                    shutdown.end(NeedsRestart::memory_failed(error).into());
                }
            }
        }
        self.snapshots.checkpoint_ended(now, driver, &self.checkpoints);
        let has_failed = self.checkpoints.last_attempt_failed();
        reporter.set_condition(now, Condition::Checkpoint { has_failed }, driver, devices);
        self.snapshots.remove_if_abandoned(now, driver, devices);
    }

    /// Completes the installation of a snapshot that has replaced the keystore-file and the log.
    pub(super) fn placed(
        &mut self,
        now: Now,
        driver: &mut Driver,
        reporter: &mut Reporter,
        devices: &mut (impl SnapshotStore + LoadBalancers),
    ) {
        self.log.placed();
        self.write_errors.record_success(now, driver, reporter, devices);
        self.snapshots.placed(now, driver, &mut self.checkpoints, devices);
    }

    /// Returns the state for a final checkpoint at shutdown, unless the keystore-file is already
    /// being written or replaced.
    pub(super) fn last_checkpoint(
        &self,
        driver: &mut Driver,
    ) -> Option<(FrozenKeystore, SnapshotMeta)> {
        let is_idle = !self.checkpoints.is_writing() && !driver.node().is_installing();
        if is_idle { self.checkpoints.final_checkpoint(driver) } else { None }
    }
}

//! Syncs that run while later batches are being written. On a slow disk, a batch then waits only
//! for its own sync, and not also for the remainder of the previous one.
//!
//! The kernel reports a failed write only once to each open file handle. If two syncs shared a
//! handle, one of them could consume the error for the other's batch, and the other would wrongly
//! report success. Each sync therefore uses its own handle, which is opened before its batch is
//! written.

use std::io;

use raft::{Entry, HardState, Index};
use state::command::Payload;

use super::error::LogError;
use super::writer::LogFile;
use crate::files::File;

/// The pending sync of one batch, which can be run on any thread.
#[derive(Debug)]
pub struct PendingSync {
    file: File,
    segment: u64,
    end: usize,
}

impl PendingSync {
    /// Performs the sync, blocking until the disk has finished. Pass the result to
    /// [`LogFile::end_sync`].
    ///
    /// # Errors
    /// Returns any error from the operating system.
    pub fn run(&self) -> io::Result<()> {
        self.file.sync_data()
    }
}

impl LogFile {
    /// Appends a batch like [`LogFile::append`] and returns its pending sync. If the result is
    /// `None`, the caller must wait for all pending syncs to end and then call [`LogFile::sync`].
    ///
    /// # Errors
    /// Fails like [`LogFile::append`].
    pub fn append_overlapping(
        &mut self,
        hard_state: Option<HardState>,
        entries: &[Entry<Payload>],
        commit: Index,
    ) -> Result<Option<PendingSync>, LogError> {
        let file = File::open_rw(&self.active.path);
        let segment = self.active.number;
        self.append(hard_state, entries, commit)?;
        let is_usual = segment == self.active.number && !self.high_water_is_stale;
        Ok(file.ok().filter(|_| is_usual).map(|file| PendingSync { file, segment, end: self.end }))
    }

    /// Records the result of a pending sync. Must be called in batch order, because a batch is
    /// durable only if all earlier batches are.
    ///
    /// # Errors
    /// Fails like [`LogFile::sync`], and also if an earlier sync has failed.
    pub fn end_sync(&mut self, sync: &PendingSync, result: io::Result<()>) -> Result<(), LogError> {
        if self.poisoned {
            return Err(LogError::Poisoned);
        }
        result.map_err(|source| self.sync_failed(source))?;
        if sync.segment == self.active.number {
            self.durable = self.durable.max(sync.end);
        }
        Ok(())
    }
}

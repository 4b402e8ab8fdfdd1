//! Syncs that run while later batches are written. On a slow disk, a batch then waits for one sync, and not
//! also for the rest of the one before.
//!
//! The system reports a failed write once to each open file. If two syncs shared one, the wrong one could
//! get the error, and the other would report success. So each opens the segment before its batch is written.

use std::io;

use raft::{Entry, HardState, Index};
use state::command::Payload;

use super::error::LogError;
use super::writer::LogFile;
use crate::files::File;

/// The sync of one batch, for any thread.
#[derive(Debug)]
pub struct PendingSync {
    file: File,
    segment: u64,
    end: usize,
}

impl PendingSync {
    /// Waits for the disk. The result goes to [`LogFile::end_sync`].
    ///
    /// # Errors
    /// That of the system.
    pub fn run(&self) -> io::Result<()> {
        self.file.sync_data()
    }
}

impl LogFile {
    /// Like [`LogFile::append`], and returns the batch's sync. `None`: it needs [`LogFile::sync`], after all
    /// pending ones have ended.
    ///
    /// # Errors
    /// As [`LogFile::append`].
    pub fn append_overlapping(
        &mut self,
        hard_state: Option<HardState>,
        entries: &[Entry<Payload>],
        commit: Index,
    ) -> Result<Option<PendingSync>, LogError> {
        let (file, segment) = (File::open_rw(&self.active.path), self.active.number);
        self.append(hard_state, entries, commit)?;
        let is_usual = segment == self.active.number && !self.noteworthy;
        Ok(file.ok().filter(|_| is_usual).map(|file| PendingSync { file, segment, end: self.end }))
    }

    /// Takes the result of a sync. Call it in the order of the batches: one is durable only if all before it
    /// are.
    ///
    /// # Errors
    /// As [`LogFile::sync`], also if an earlier sync has failed.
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

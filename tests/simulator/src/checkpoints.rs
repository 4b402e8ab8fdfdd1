//! Checks that servers write no unnecessary checkpoints, since each costs time and disk space.
//!
//! A checkpoint is justified if the log has grown enough, the previous attempt failed, or something
//! on the disk is damaged or missing.

use raft::Persist;
use replica::control::StartupFiles;
use state::command::Payload;

use crate::disk::entry_bytes;
use crate::oracle::Violation;

/// The reasons of a running server for a checkpoint.
#[derive(Default, Debug)]
pub(crate) struct Reasons {
    /// A checkpoint is due when the log has grown by this much.
    due_after: u64,
    /// Bytes of the log since the last checkpoint began.
    grown: u64,
    /// Whether there is a reason besides the log's length.
    others: bool,
    /// Bytes of the log that this process has written.
    pub(crate) written: u64,
}

impl Reasons {
    pub(crate) fn new(due_after: u64, found: &StartupFiles) -> Self {
        Reasons {
            due_after,
            grown: found.replayed_bytes,
            others: found.checkpoint_lost,
            written: 0,
        }
    }

    /// The server is told that a checkpoint failed, or that its disk is damaged.
    pub(crate) fn add(&mut self) {
        self.others = true;
    }

    pub(crate) fn wrote(&mut self, persist: &Persist<Payload>) {
        let bytes = persist.entries.iter().map(|entry| entry_bytes(entry) as u64).sum::<u64>();
        self.grown += bytes;
        self.written += bytes;
    }

    /// A checkpoint begins.
    pub(crate) fn check(&mut self) -> Result<(), Violation> {
        let Reasons { due_after, grown, others, .. } = *self;
        (self.grown, self.others) = (0, false);
        if grown >= due_after || others {
            return Ok(());
        }
        let what = format!("after {grown} bytes of log, not {due_after}");
        Err(Violation::new("a checkpoint has a reason", what))
    }
}

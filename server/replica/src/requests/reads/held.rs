//! Holds the reads that a leader has answered from entries that are not committed yet.
//!
//! A read runs on the leader's keystore as it is. If its result depends on an uncommitted entry,
//! such as a write of the same key, the batch waits here for that entry's commit. Other reads do
//! not wait.
//!
//! Reads must keep working while the disk is slow or full. If commits stall, the leader therefore
//! rewinds its keystore, and runs the held reads again on the committed state.

use raft::{Index, Time};

use crate::requests::job::{Job, JobMark, Jobs};
use crate::requests::local::Now;

/// Commits have stalled if a read has waited for this long without any entry being applied.
const STALLED_AFTER_US: Time = 20_000;

struct Held {
    job: Box<Job>,
    /// The batch's progress before its reads.
    mark: JobMark,
    /// The newest entry that the replies depend on.
    through: Index,
}

impl Held {
    fn withdraw(mut self) -> Box<Job> {
        self.job.rewind(self.mark);
        self.job
    }
}

/// The batches of reads that wait for a commit.
#[derive(Default)]
pub(crate) struct HeldReads {
    held: Vec<Held>,
    /// When the first of them arrived, or when an entry was last applied, whichever is later.
    since: Time,
}

impl HeldReads {
    #[inline]
    pub(crate) fn is_empty(&self) -> bool {
        self.held.is_empty()
    }

    /// Holds a batch, whose replies since `mark` depend on the entries up to `through`.
    pub(crate) fn push(&mut self, now: Now, job: Box<Job>, mark: JobMark, through: Index) {
        if self.held.is_empty() {
            self.since = now.mono_us;
        }
        self.held.push(Held { job, mark, through });
    }

    /// Records that entries were just applied.
    #[inline]
    pub(crate) fn note_applied(&mut self, now: Now) {
        self.since = now.mono_us;
    }

    /// Returns the time at which commits count as stalled, if any read is held.
    #[inline]
    pub(crate) fn stalls_at(&self) -> Option<Time> {
        (!self.held.is_empty()).then_some(self.since + STALLED_AFTER_US)
    }

    /// Removes and returns the batches whose replies depend on no entry after `applied`.
    pub(crate) fn take_committed(&mut self, applied: Index) -> Jobs {
        self.held.extract_if(.., |held| held.through <= applied).map(|held| held.job).collect()
    }

    /// Removes and returns the matching batches, without the replies that were held.
    pub(crate) fn take_if(&mut self, matches: impl Fn(&Job) -> bool) -> Jobs {
        let taken = self.held.extract_if(.., |held| held.job.as_of(Some(held.mark), &matches));
        taken.map(Held::withdraw).collect()
    }
}

//! Applies the last entry of a series, a part in each turn. Meanwhile nothing reads the keystore.

use common::cluster::forward::Ended;
use raft::Entry;
use state::command::Payload;
use state::keystore::Applied;

use crate::requests::job::Job;
use crate::requests::job::prefetch::decode;
use crate::requests::{Driver, Now};

/// The entry that is half applied, and the batch that waits for it.
pub(crate) struct Unfinished {
    pub(crate) entry: Entry<Payload>,
    pub(crate) job: Option<Box<Job>>,
}

impl Driver {
    /// Applies the next part.
    #[cold]
    pub(super) fn apply_part(&mut self, now: Now) {
        self.note_progress(now);
        let applied = self.keystore.apply_more();
        if applied != Applied::Unfinished
            && let Some(Unfinished { entry, job }) = self.unfinished.take()
            && let Some(Ok(command)) = decode(&entry)
        {
            self.answer_applied(now, entry.index, &command, (applied, None), job);
        }
    }

    /// Ends the batch of that entry without its answer.
    pub(super) fn abandon_unfinished(&mut self, now: Now) {
        if let Some(Unfinished { job: Some(job), .. }) = self.unfinished.take() {
            self.ended(now, job, Ended::Unanswered);
        }
    }
}

//! Withdraws the replies of a batch, if the state from which they were computed may never commit.

use protocol::Mark;

use super::Job;

/// How far a batch had been answered at some moment.
#[derive(Clone, Copy, Debug)]
pub(crate) struct JobMark {
    cursor: usize,
    replies: Mark,
    no_session: usize,
    applied: usize,
}

impl Job {
    /// Returns the batch's current progress.
    #[inline]
    pub(crate) fn mark(&self) -> JobMark {
        let Job { cursor, no_session, applied, .. } = *self;
        JobMark { cursor, replies: self.batch.out.mark(), no_session, applied }
    }

    /// Calls `ask` with the cursor temporarily back at `mark`, if there is one.
    pub(crate) fn as_of<T>(&mut self, mark: Option<JobMark>, ask: impl FnOnce(&Job) -> T) -> T {
        let cursor = self.cursor;
        self.cursor = mark.map_or(cursor, |mark| mark.cursor);
        let answer = ask(self);
        self.cursor = cursor;
        answer
    }

    /// Withdraws all replies since `mark`. Their requests count as unanswered again.
    #[cold]
    pub(crate) fn rewind(&mut self, mark: JobMark) {
        self.attempt.retreat(self.cursor - mark.cursor);
        self.batch.out.reset(mark.replies);
        (self.cursor, self.no_session, self.applied) = (mark.cursor, mark.no_session, mark.applied);
        self.has_lost_session = false;
        self.first_answer = None;
    }
}

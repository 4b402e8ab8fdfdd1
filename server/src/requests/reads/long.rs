//! A long transaction that only reads. Any server runs it, and no write waits for it.

use common::protocol::Replies;

use crate::requests::job::Job;
use crate::requests::{Driver, Now};

impl Job {
    /// Whether the request at the cursor has turned out to need more than a turn.
    #[inline]
    pub(crate) fn is_at_long_read(&self) -> bool {
        self.long_read == Some(self.cursor)
    }
}

impl Driver {
    /// Runs the transaction at the cursor of a confirmed batch, or lets it wait for the thread.
    pub(crate) fn begin_long_read(&mut self, job: Box<Job>) {
        if self.transactions.long.read.is_some() {
            return self.transactions.long.waiting_reads.push_back(job);
        }
        let task = self.task(&job, job.cursor, self.keystore.present());
        let long = &mut self.transactions.long;
        long.read = Some((long.start(task), Some(job)));
    }

    pub(crate) fn end_long_read(&mut self, now: Now, job: Option<Box<Job>>, reply: Replies) {
        // Their items may have expired meanwhile, so they take the way of all confirmed reads.
        for waiting in self.transactions.long.waiting_reads.drain(..) {
            self.reads.await_time(waiting);
        }
        let Some(mut job) = job else { return };
        job.answer_encoded(reply);
        match job.left().is_empty() {
            true => job.finish(),
            false => self.route(now, job),
        }
    }
}

//! A long transaction that only reads. Any server runs it, and no write waits for it.

use protocol::Replies;

use crate::requests::job::{Job, Jobs, Step, take_matching};
use crate::requests::local::LocalState;
use crate::requests::transactions::Executor;
use crate::requests::transactions::task::Ran;

/// One long read runs at a time. Further ones wait in their order.
#[derive(Default)]
pub(crate) struct LongReads {
    /// The number of the task, and its batch unless that has ended.
    running: Option<(u64, Option<Box<Job>>)>,
    waiting: Jobs,
}

impl LongReads {
    #[inline]
    pub(crate) fn is_running(&self) -> bool {
        self.running.is_some()
    }

    /// Whether this is the result of the running read.
    pub(crate) fn awaits(&self, ran: &Ran) -> bool {
        self.running.as_ref().is_some_and(|(number, _)| *number == ran.number)
    }

    /// Runs the transaction at the cursor of a confirmed batch, or lets it wait for the thread.
    pub(crate) fn begin(&mut self, local: &LocalState, executor: &mut Executor, job: Box<Job>) {
        if self.is_running() {
            return self.waiting.push_back(job);
        }
        let task = executor.task(local, &job, job.cursor, local.keystore.present());
        self.running = Some((task.number, Some(job)));
        executor.spawn(task);
    }

    /// Answers the running read. Those that have waited move to `deferred`, to be checked again like
    /// all confirmed reads: their items may have expired meanwhile.
    pub(crate) fn finish(&mut self, reply: Replies, deferred: &mut Jobs) -> Step {
        deferred.append(&mut self.waiting);
        let Some((_, Some(mut job))) = self.running.take() else { return Step::Done };
        job.answer_encoded(reply);
        if !job.left().is_empty() {
            return Step::Route(job);
        }
        job.finish();
        Step::Done
    }

    /// Moves the matching batches to `taken`.
    pub(crate) fn take_if(&mut self, matches: impl Fn(&Job) -> bool, taken: &mut Jobs) {
        taken.extend(self.running.as_mut().and_then(|(_, job)| job.take_if(|job| matches(job))));
        take_matching(&mut self.waiting, matches, taken);
    }
}

//! Answers the writes that have got no entry: see `writes/unlogged.rs`.

use base::telemetry::counts::Counted;
use model::response::Response;

use super::Driver;
use crate::requests::job::Job;
use crate::requests::local::Now;
use crate::requests::writes::unlogged::Results;

impl Driver {
    /// Answers those whose wait is over. What is left of their batches is routed again.
    pub(super) fn answer_unlogged(&mut self, now: Now) {
        while let Some((mut job, results)) = self.writes.unlogged.take_due(&self.local) {
            if let Some(results) = results {
                self.answer_with(&mut job, results);
            }
            if job.left().is_empty() { job.finish() } else { self.route(now, job) }
        }
    }

    fn answer_with(&mut self, job: &mut Job, results: Results) {
        match results {
            Results::Short(results) => {
                // The reads among them must not run again, on a later state.
                job.log_reads(job.cursor..results.last().map_or(job.cursor, |(last, _)| last + 1));
                for (position, done) in results {
                    self.answer_reads(job, false);
                    debug_assert_eq!(job.cursor, position);
                    self.local.telemetry.counts.add_get(done.keys_read, done.hits);
                    self.local.telemetry.counts.add(Counted::CmdSet, 1);
                    job.batch.responder(job.cursor).send(Response::Replied(&done.reply));
                    job.pass();
                }
            }
            Results::Long => {
                self.answer_reads(job, false);
                self.local.telemetry.counts.add(Counted::CmdSet, 1);
                let reply = job.encoded_reply.take().expect("its task has left it");
                job.answer_encoded(*reply);
            }
        }
        // As after an entry, the reads behind them need no round of their own.
        self.answer_reads(job, false);
    }
}

//! Answers transactions: those whose effects are applied, and those that only read.

use common::telemetry::counts::Counted;
use model::operation::Outcome;
use model::request::{Left, Request};
use model::response::refusal::Refusal;
use model::response::{Hit, Items as _, Response};
use model::transaction::{Effects, REPLY_TOO_LARGE, ReplyForm};
use raft::Index;
use state::command::Command;

use super::task::stored_by;
use crate::requests::job::Job;
use crate::requests::job::items::bytes_of;
use crate::requests::{Driver, Now};

impl Driver {
    /// Answers the transaction at the cursor, whose entry was just applied, or skipped as a repeat.
    pub(crate) fn answer_effects(
        &mut self,
        job: &mut Job,
        (command, effects): (&Command<'_>, &Effects<'_>),
        outcome: Outcome,
    ) {
        let stored = stored_by(effects);
        let counts = &mut self.telemetry.counts;
        counts.add(if effects.flushes == 0 { Counted::CmdSet } else { Counted::CmdFlush }, 1);
        counts.add(Counted::TotalItems, stored as u64);
        if let Some(reply) = job.encoded_reply.take()
            && !self.keystore.has_skipped()
        {
            job.answer_encoded(*reply);
            return job.applied();
        }
        let (reply, room) = (self.keystore.reply_to(command, effects, outcome), job.reply_room());
        job.batch.responder(job.cursor).send(match &reply {
            Some(reply) if reply.is_error() || reply.bytes() <= room => Response::Replied(reply),
            Some(_) | None => Response::Refused(Refusal::OutcomeUnknown),
        });
        job.pass();
        job.applied();
    }

    /// Notes that the entry at `index` was outdated. So are all later ones of its batch, which begins
    /// again there.
    pub(crate) fn run_again(&mut self, now: Now, index: Index, job: Option<Box<Job>>) {
        // Those that were proposed with the same prediction say nothing about a new one.
        if index > self.transactions.mispredicted {
            self.transactions.mispredicted = self.node.last_index();
            self.transactions.lookahead.clear();
        }
        #[cfg(any(test, feature = "simulation"))]
        {
            self.transactions.seen.0 += 1;
        }
        if let Some(job) = job {
            self.proposals.abandon(index);
            self.route(now, job);
        }
    }

    /// Counts a transaction that is answered with the reply of an earlier entry.
    #[cfg(any(test, feature = "simulation"))]
    pub(crate) fn count_repeat(&mut self) {
        self.transactions.seen.1 += 1;
    }

    /// Lets the batches that have waited for their turn ask again.
    pub(crate) fn wake_transactions(&mut self, now: Now) {
        self.transactions.pacing.wake(now.mono_us);
    }

    /// Returns a batch of confirmed reads if its transactions may run now.
    #[inline]
    pub(crate) fn pace_reads(&mut self, now: Now, job: Box<Job>) -> Option<Box<Job>> {
        if !job.has_transactions {
            return Some(job);
        }
        if !self.transactions.pacing.allows(now.mono_us, false) {
            self.note_progress(now);
            self.defer(now, job);
            return None;
        }
        // Replies tell the time that items have left, in milliseconds.
        if std::mem::replace(&mut self.transactions.timed_at, now.mono_us) != now.mono_us {
            let (clock, context) = self.clock();
            let time_ms = clock.estimate_ms(now, context);
            self.keystore.see_time(time_ms);
        }
        Some(job)
    }

    /// Answers the transaction at the cursor, which only reads. If the batch has had enough replies
    /// or time, it leaves all remaining requests for later instead.
    /// Returns whether it has answered. It does not answer a [long](Job::is_at_long_read) one.
    pub(crate) fn answer_reading(&mut self, job: &mut Job) -> bool {
        let has_had_enough = job.has_many_replies() || self.transactions.pacing.is_spent(false);
        if has_had_enough && job.can_end_here() {
            job.batch.leave(Left { requests: job.left().len(), keys: 0 });
            return false;
        }
        let room = job.reply_room();
        if self.answer_get(job, room).is_some() {
            return true;
        }
        if let Request::Transaction(transaction) = &job.batch.requests[job.cursor] {
            let done = self.run(transaction, self.keystore.present(), false);
            if done.is_unfinished && (job.can_end_here() || !job.has_writes()) {
                match job.can_end_here() {
                    true => job.batch.leave(Left { requests: job.left().len(), keys: 0 }),
                    false => job.long_read = Some(job.cursor),
                }
                return false;
            }
            self.telemetry.counts.add_get(done.keys_read, done.hits);
            let reply = if done.reply.bytes() <= room { done.reply } else { REPLY_TOO_LARGE };
            job.batch.responder(job.cursor).send(Response::Replied(&reply));
        }
        true
    }

    /// Answers a `GET` of a plain item as memcached's `get` is answered: the value goes from the item
    /// to the replies. `None` for all else, which has to run as a transaction.
    #[inline]
    fn answer_get(&mut self, job: &mut Job, room: usize) -> Option<()> {
        let mut to = job.batch.responder(job.cursor);
        let key =
            to.request.transaction().filter(|it| it.form != ReplyForm::Packed)?.key_of_get()?;
        let room = room.min(self.transactions.long.thresholds.turn.reply_bytes);
        let found = &self.keystore.look(key, true).ok().filter(|found| bytes_of(found) <= room)?;
        to.send(Response::Item(Hit { found, share: &|| self.keystore.share(key) }));
        self.telemetry.counts.add_get(1, 1);
        Some(())
    }
}

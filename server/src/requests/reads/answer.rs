//! Answers the requests of a batch, in their order.

use std::collections::BTreeSet;

use model::operation::{Marks, Operation, Outcome};
use model::request::Request;
use model::response::Response;
use model::response::refusal::Refusal;
use state::keystore::{AsWritten, PREFETCH_KEYS};

use crate::requests::Driver;
use crate::requests::job::items::{answer_read, answer_write};
use crate::requests::job::{Job, prefetch};
use crate::requests::writes::expiry::SWEPT_SLOTS;

impl Driver {
    /// The first reader of a stale item is asked to make a new value. To claim that task is a
    /// write. Returns whether the batch has such a read, also of an item that the batch itself makes
    /// stale before.
    pub(crate) fn claim_stale(&self, job: &mut Job) -> bool {
        let may_be_stale = self.keystore.may_be_stale();
        let is_stale = |key: &[u8]| {
            let marks = self.keystore.get(key).map(|item| item.marks);
            marks == Some(Marks { stale: true, claimed: false })
        };
        let (mut claims, mut invalidated) = (false, BTreeSet::new());
        for request in &mut job.batch.requests[job.cursor..] {
            if let Request::Write { operation: Operation::Meta(meta), .. } = request {
                if meta.terms.stale {
                    invalidated.insert(meta.key().clone());
                }
            } else if let Request::MetaGet { key, claims: true, .. } = request
                && (invalidated.contains(key) || (may_be_stale && is_stale(key)))
            {
                request.claim();
                claims = true;
            }
        }
        claims
    }

    /// Answers the write at the cursor after it was applied. `cas` is the token of the item that it
    /// stored.
    pub(crate) fn answer_write(&mut self, job: &mut Job, outcome: Outcome, cas: Option<u64>) {
        let limit = job.reply_limit();
        if job.cursor < job.batch.requests.len()
            && let mut to = job.batch.responder(job.cursor)
            && let Request::Write { operation, confirm } = to.request
        {
            self.telemetry.counts.add_write(operation, confirm, outcome);
            let lookups = answer_write(outcome, cas, &AsWritten(&self.keystore), limit, &mut to);
            self.telemetry.counts.add_missing(&lookups);
        }
        job.pass();
        job.applied();
    }

    /// Answers requests from the cursor up to the next one that needs an entry of its own.
    pub(crate) fn answer_until_log(&mut self, job: &mut Job) {
        self.answer_reads(job, false);
    }

    /// Like [`Driver::answer_until_log`]. With `is_past`, the write after these reads took effect
    /// earlier, so the state that they should see is gone. Unless their items were kept, they are
    /// refused, since they must not see later writes.
    #[inline]
    pub(crate) fn answer_reads(&mut self, job: &mut Job, is_past: bool) {
        let next = job.left().first().and_then(Request::transaction);
        let awaits_entry = next.is_some_and(|it| it.needs().entry) && job.refusal().is_none();
        if is_past || !awaits_entry {
            self.answer_each(job, is_past);
        }
    }

    fn answer_each(&mut self, job: &mut Job, is_past: bool) {
        while job.cursor < job.batch.requests.len() && !job.leave_if_enough() {
            if is_past && self.answer_recalled(job) {
                continue;
            }
            let request = &job.batch.requests[job.cursor];
            // The caller has done this for the first requests.
            if job.cursor > 0 && job.cursor.is_multiple_of(PREFETCH_KEYS) {
                prefetch::of_next_reads(&self.keystore, job);
            }
            let refusal = if request.is_write() { job.refusal() } else { None };
            if !is_past && request.transaction().is_some_and(|it| !it.needs().entry) {
                if job.is_at_long_read() {
                    return;
                }
                if self.answer_reading(job) {
                    job.pass();
                }
                continue;
            }
            let limit = job.reply_limit();
            let to = &mut job.batch.responder(job.cursor);
            match to.request {
                Request::Transaction(transaction) if !transaction.needs().entry => {
                    to.send(Response::Refused(Refusal::NoLeader));
                }
                Request::Write { .. } | Request::Transaction(_) => match refusal {
                    Some(why) => to.send(Response::Refused(why)),
                    None => return,
                },
                Request::Get { .. } | Request::MetaGet { .. } if is_past => {
                    to.send(Response::Refused(Refusal::NoLeader));
                }
                Request::Get { .. } | Request::MetaGet { .. } => {
                    let lookups = answer_read(&self.keystore, limit, to);
                    self.telemetry.counts.add_read(to.request, &lookups);
                }
                // It has a batch of its own, and `reads/lists.rs` answers that.
                Request::List(_) => to.send(Response::Unsupported),
                Request::Stats { what } => {
                    // So a few items that `mx` has just deleted are not counted.
                    self.keystore.sweep(SWEPT_SLOTS);
                    self.answer_stats(what, to);
                }
                Request::Discover { elasticache } => self.answer_discovery(*elasticache, to),
                Request::Version
                | Request::Verbosity { .. }
                | Request::Quit
                | Request::Replied(_)
                | Request::Answered { .. } => to.send(Response::Done),
            }
            job.pass();
        }
    }
}

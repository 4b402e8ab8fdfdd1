//! Answers the requests of a batch, in their order.

use std::collections::BTreeSet;

use common::port::{Batch, answer_local};
use common::protocol::memcached::{self, Reply, Request, answer_read, answer_write};
use model::operation::{Marks, Operation, Outcome};
use state::keystore::{AHEAD, AsWritten};

use super::job::Job;
use super::time::expiry::SWEPT_SLOTS;
use super::{Driver, prefetch};

impl Driver {
    /// The first reader of a stale item is asked to make a new value. To claim that task is a
    /// write. Returns whether the batch has such a read, also of an item that the batch itself makes
    /// stale before.
    pub(super) fn claim_stale(&self, job: &mut Job) -> bool {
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
    pub(super) fn answer_write(&mut self, job: &mut Job, outcome: Outcome, cas: Option<u64>) {
        let limit = job.reply_limit();
        let Batch { requests, out, .. } = &mut job.batch;
        if let Some(Request::Write { operation, confirm }) = requests.get(job.cursor) {
            self.telemetry.counts.add_write(operation, confirm, outcome);
            let items = AsWritten(&self.keystore);
            let lookups = answer_write((operation, confirm), outcome, cas, &items, limit, out);
            self.telemetry.counts.add_missing(&lookups);
        }
        job.pass();
        job.applied();
    }

    /// Answers requests from the cursor up to the next one that needs an entry of its own.
    pub(super) fn answer_until_log(&mut self, job: &mut Job) {
        self.answer_reads(job, false);
    }

    /// Like [`Driver::answer_until_log`]. With `is_past`, the write after these reads took effect
    /// earlier, so the state that they should see is gone. They are refused, since they must not
    /// see later writes.
    pub(super) fn answer_reads(&mut self, job: &mut Job, is_past: bool) {
        while let Some(request) = job.batch.requests.get(job.cursor) {
            // The caller has done this for the first requests.
            if job.cursor > 0 && job.cursor.is_multiple_of(AHEAD) {
                prefetch::of_next_reads(&self.keystore, job);
            }
            match request {
                Request::Write { .. } => match job.refusal() {
                    Some(why) => {
                        job.answer(Reply::Line(why));
                        continue;
                    }
                    None => return,
                },
                Request::Get { .. } | Request::MetaGet { .. } if is_past => {
                    Reply::Line(memcached::NO_LEADER).write(&mut job.batch.out.text);
                }
                Request::Get { .. } | Request::MetaGet { .. } => {
                    let limit = job.reply_limit();
                    let lookups = answer_read(request, &self.keystore, limit, &mut job.batch.out);
                    self.telemetry.counts.add_read(request, &lookups);
                }
                // It has a batch of its own, and [`Lists`](super::reads::lists::Lists) answer that.
                Request::List(_) => {
                    Reply::Line(memcached::ERROR).write(&mut job.batch.out.text);
                }
                Request::Stats { what } => {
                    // So a few items that `mx` has just deleted are not counted.
                    self.keystore.sweep(SWEPT_SLOTS);
                    self.write_stats(what, &mut job.batch.out.text);
                }
                Request::Discover { elasticache } => {
                    self.write_servers(*elasticache, &mut job.batch.out.text);
                }
                Request::Version
                | Request::Verbosity { .. }
                | Request::Quit
                | Request::Answered { .. } => {
                    answer_local(request, &mut job.batch.out.text);
                }
            }
            job.pass();
        }
    }
}

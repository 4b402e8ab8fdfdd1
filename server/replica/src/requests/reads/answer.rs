//! Answers the requests of a batch that need no log entry, in order: reads, read-only transactions
//! and refused writes. A [`Job`] holds the batch, and its *cursor* is the position of the first
//! request that has no reply yet.

use std::collections::BTreeSet;

use model::commands::draft::check_slots;
use model::item::Marks;
use model::operation::Operation;
use model::request::Request;
use model::response::{Hit, ItemSource as _, Refusal, Response};
use model::transaction::{REPLY_TOO_LARGE, ReplyEncoding};
use state::keystore::PREFETCH_KEYS;

use super::retained::RetainedReads;
use crate::requests::job::items::{answer_read, reply_size};
use crate::requests::job::{Job, prefetch};
use crate::requests::local::LocalState;
use crate::requests::local::status::answer_discovery;
use crate::requests::placement::refusal_of_keys;
use crate::requests::transactions::Executor;

/// Turns reads of stale items into writes. The first reader of a stale item is asked to recompute
/// its value, and claiming that task is a write. This includes items that an earlier write in the
/// same batch marks as stale. Returns whether the batch contains such a read.
pub(crate) fn claim_stale(local: &LocalState, job: &mut Job) -> bool {
    let may_be_stale = local.keystore.may_be_stale();
    let is_stale = |key: &[u8]| {
        let marks = local.keystore.get(key).map(|item| item.marks);
        marks == Some(Marks { stale: true, claimed: false })
    };
    let mut claims = false;
    let mut invalidated = BTreeSet::new();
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

/// Answers requests from the cursor up to the next one that needs a log entry or a thread. Also
/// stops at `stats`, which needs all of the driver's components, and returns whether it stopped
/// there.
///
/// `past` is given if this is a retry, and the write after these reads already took effect in an
/// earlier attempt. The reads must see the state before that write, which no longer exists. They
/// are answered from the items retained in `past`, or refused if those items are missing.
#[inline(always)]
pub(crate) fn answer_each(
    local: &mut LocalState,
    executor: &mut Executor,
    job: &mut Job,
    past: Option<&RetainedReads>,
) -> bool {
    let is_past = past.is_some();
    while job.cursor < job.batch.requests.len() && !job.split_if_full() {
        if past.is_some_and(|past| past.answer_from_retained(job)) {
            continue;
        }
        let request = &job.batch.requests[job.cursor];
        // The caller has already prefetched for the first requests.
        if job.cursor > 0 && job.cursor.is_multiple_of(PREFETCH_KEYS) {
            prefetch::of_requests(&local.keystore, job.remaining());
        }
        let refusal = if request.is_write() { job.refusal() } else { None };

        // Run a read-only transaction, unless it is so long that it needs a thread.
        if !is_past && request.transaction().is_some_and(|it| !it.needs().entry) {
            if job.is_at_long_read() {
                break;
            }
            if answer_transaction(local, executor, job) {
                job.advance();
            }
            continue;
        }
        let limit = job.reply_limit();
        let to = &mut job.batch.responder(job.cursor);
        match to.request {
            // A read-only transaction gets here only if it needs the state before an earlier write.
            Request::Transaction(transaction) if !transaction.needs().entry => {
                to.send(Response::Refused(Refusal::NoLeader));
            }
            Request::Write { .. } | Request::Transaction(_) => match refusal {
                Some(reason) => to.send(Response::Refused(reason)),
                None => break,
            },
            Request::Get { .. } | Request::MetaGet { .. } if is_past => {
                to.send(Response::Refused(Refusal::NoLeader));
            }
            Request::Get { .. } | Request::MetaGet { .. }
                if let Some(layout) = local.shard_layout()
                    && let Some(why) = refusal_of_keys(layout, to.request.keys_to_read()) =>
            {
                to.send(Response::Refused(why));
            }
            Request::Get { .. } | Request::MetaGet { .. } => {
                let lookups = answer_read(&local.keystore, limit, to);
                local.telemetry.counts.add_read(to.request, &lookups);
            }
            // Listings and polls always have a batch of their own, which is answered elsewhere.
            Request::List(_) | Request::Poll(_) => to.send(Response::Unsupported),
            Request::Stats { .. } => return true,
            Request::Discover { elasticache } => answer_discovery(local, *elasticache, to),
            Request::Version
            | Request::Verbosity { .. }
            | Request::Quit
            | Request::Replied(_)
            | Request::Answered { .. } => to.send(Response::Done),
        }
        job.advance();
    }
    false
}

/// Answers the read-only transaction at the cursor. If the batch has used up its reply size or
/// time, leaves all remaining requests for later instead. Returns whether it answered. It does not
/// answer a [long](Job::is_at_long_read) transaction.
fn answer_transaction(local: &mut LocalState, executor: &mut Executor, job: &mut Job) -> bool {
    let is_over_budget = job.should_flush_replies() || executor.pacing.is_spent(false);
    if is_over_budget && job.can_end_here() {
        job.split_at_cursor();
        return false;
    }
    let space = job.reply_capacity();
    if answer_get(local, job, space.min(executor.thresholds.turn.reply_bytes)).is_some() {
        return true;
    }
    if let Request::Transaction(transaction) = &job.batch.requests[job.cursor] {
        let done = executor.run(local, transaction, local.keystore.now_stamp(), false);

        // The transaction exceeded one turn's budget. Leave it for a later batch if this one can be
        // split here, and otherwise mark it to run on a thread.
        if done.is_unfinished && (job.can_end_here() || !job.has_writes()) {
            match job.can_end_here() {
                true => job.split_at_cursor(),
                false => job.long_read = Some(job.cursor),
            }
            return false;
        }
        local.telemetry.counts.add_get(done.keys_read, done.hits);
        let reply = if done.reply.bytes() <= space { done.reply } else { REPLY_TOO_LARGE };
        job.batch.responder(job.cursor).send(Response::Replied(&reply));
    }
    true
}

/// A fast path that answers a `GET` of a plain item like a memcached `get`, passing the value
/// directly from the item to the replies. Returns `None` for anything else, which must run as a
/// transaction.
#[inline]
fn answer_get(local: &mut LocalState, job: &mut Job, space: usize) -> Option<()> {
    let mut to = job.batch.responder(job.cursor);
    let get =
        to.request.transaction().filter(|it| it.form != ReplyEncoding::Packed && !it.peeks)?;
    let key = get.key_of_get()?;
    if let Some(layout) = local.shard_layout() {
        check_slots(layout, [key].into_iter()).ok()?;
    }
    let found =
        &local.keystore.lookup(key, true).ok().filter(|found| reply_size(found) <= space)?;
    to.send(Response::Item(Hit { found, share: &|| local.keystore.share(key) }));
    local.telemetry.counts.add_get(1, 1);
    Some(())
}

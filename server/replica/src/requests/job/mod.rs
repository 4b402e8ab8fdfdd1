//! Defines `Job`, a batch of requests together with its processing state.
//!
//! A *forwarder* is a server or load balancer that sent a batch to this server on behalf of its
//! clients.
//!
//! A batch is *exposed* if an earlier attempt may already have executed it. Its writes must then
//! keep their IDs, so that they take effect only once.
//!
//! A job's *cursor* is the position of its first unanswered request. *Splitting* a batch ends it
//! early and leaves the remaining requests for their sender to send again.

pub(super) mod early_reads;
pub(super) mod items;
pub(super) mod prefetch;
mod progress;

use std::collections::{BTreeMap, VecDeque};
use std::ops::Range;
use std::time::Duration;

use bytes::Bytes;
use cluster::forward::{Attempt, Failure, Mandate, PendingBatch, WriteIds};
use cluster::status::CURRENT;
use frontend::{Batch, LogPosition, WaitTimes};
use model::commands::Demand;
use model::limits::{
    MAX_FORWARDED_REPLY_BYTES, MAX_KEYS_PER_STEP, MAX_READ_REPLY_BYTES, REPLY_PART_BYTES,
};
use model::operation::{Fetch, Operation};
use model::request::poll::{KeysReply, Poll};
use model::request::{DeferredCount, Keys, Request, RequestKind};
use model::response::{ItemSource, ItemWithUsage, MissReason, Prefetcher, Refusal, Response};
use model::transaction::{Reply, Transaction};
use protocol::Replies;
use raft::{Index, NodeId};
use state::command::RequestId;

use items::reply_size;
pub(crate) use progress::JobMark;

/// A queue of batches.
pub(super) type Jobs = VecDeque<Box<Job>>;

/// A batch of requests that the driver is working on. Jobs are boxed because they pass through
/// several owners, and each move would copy half a kilobyte.
#[derive(Debug)]
pub(crate) struct Job {
    pub(super) batch: Box<Batch>,
    /// The position of the first unanswered request.
    pub(super) cursor: usize,
    /// The deadline on the monotonic clock. Long-running work extends it, see `local/health.rs`.
    pub(super) deadline: Duration,
    /// The time until which the client keeps waiting during an outage.
    paused_until: Duration,
    /// See [`Batch::leader_wait_deadline`].
    pub(super) lapses_at: Duration,
    /// The forwarder and its number for the batch, if the batch was forwarded to this server.
    pub(super) forwarded: Option<ForwardId>,
    /// Whether the batch came from the load balancer in this process and bypassed its router. The
    /// router can still take over the batch and retry it elsewhere.
    pub(super) is_direct: bool,
    /// Set if the sender checks this server's leadership itself. The mandate names the term and the
    /// voters. The sender discards the replies unless the followers confirm it.
    pub(super) mandate: Option<Mandate>,
    /// The IDs of the requests from the cursor onward, and whether they were sent before.
    pub(super) attempt: Attempt,
    /// What the batch has waited for, for the slow request log.
    pub(super) waits: WaitTimes,
    /// The cluster time at which this leader first tried to answer the batch's reads.
    pub(super) read_at_ms: Option<u64>,
    /// The number of the checkpoint that the batch's `SAVE` is waiting for.
    pub(super) checkpoint: Option<u64>,
    /// Whether any of its requests is a transaction.
    pub(super) has_transactions: bool,
    /// Whether even transactions without effects need log entries. See `writes/unlogged.rs`.
    pub(super) needs_entries: bool,
    /// The position of a read that needs more than a turn.
    pub(super) long_read: Option<usize>,
    /// The position of a long script that is rerun because the memory limit refused it.
    pub(super) refused_script: Option<usize>,
    /// The reply to the most recently proposed long transaction, unless its entry contains the
    /// reply.
    pub(super) encoded_reply: Option<Box<Replies>>,
    /// Whether the write at the cursor found its session unknown, and the remaining requests go back
    /// to their sender instead of being answered.
    pub(super) has_lost_session: bool,
    /// Whether the batch's transactions stopped only because an entry had to be committed first.
    pub(super) is_at_barrier: bool,
    /// What the first poll of a waiter has read, while that waits for a commit.
    pub(super) first_answer: Option<Box<(KeysReply, Demand)>>,
    /// Whether the batch was forwarded and consists only of single-key gets. Such a batch is split
    /// while it is being answered, which avoids looking up each key twice.
    splits_while_replying: bool,
    /// The positions of the writes that this server refuses, with the reasons.
    refused: BTreeMap<usize, Refusal>,
    /// Number of writes that were not applied because their session is unknown. `applied` counts
    /// all other answered writes.
    no_session: usize,
    applied: usize,
}

impl PendingBatch for Job {
    fn deadline(&self) -> Duration {
        self.deadline
    }

    fn bytes(&self) -> usize {
        self.batch.bytes
    }
}

impl Job {
    /// Creates a job for `batch`. `ids` are the IDs of its writes, if the sender assigned any.
    pub(super) fn new(
        mut batch: Box<Batch>,
        ids: WriteIds,
        deadline: Duration,
        forwarded: Option<ForwardId>,
    ) -> Box<Self> {
        let waits = WaitTimes::of(&ids);
        let attempt = Attempt::with_ids(ids);
        let refused = BTreeMap::new();
        let gets_one = |it: &Request| matches!(it, Request::Get { keys: Keys::One(_), .. });
        Box::new(Job {
            splits_while_replying: forwarded.is_some() && batch.requests.iter().all(gets_one),
            has_transactions: batch.requests.iter().any(|request| request.transaction().is_some()),
            paused_until: batch.overtime().map_or(Duration::ZERO, |more| deadline + more),
            is_direct: std::mem::take(&mut batch.is_direct),
            lapses_at: Duration::MAX,
            batch,
            cursor: 0,
            deadline,
            forwarded,
            attempt,
            waits,
            mandate: None,
            read_at_ms: None,
            checkpoint: None,
            needs_entries: false,
            long_read: None,
            refused_script: None,
            encoded_reply: None,
            has_lost_session: false,
            is_at_barrier: false,
            first_answer: None,
            refused,
            no_session: 0,
            applied: 0,
        })
    }

    /// Returns the ID of the request at `position`.
    pub(super) fn request_id_at(&self, position: usize) -> Option<RequestId> {
        let ids = self.attempt.ids_at(position - self.cursor)?;
        let WriteIds { session, first_sequence: sequence, done_below, .. } = ids;
        Some(RequestId { session, sequence, done_below })
    }

    /// Returns the log position of the previous batch, if this is a follow-up batch: one that was
    /// sent before the previous batch was answered. Returns `None` once the first request is
    /// answered, because that proves that the previous batch took effect.
    #[inline]
    pub(super) fn follows(&self) -> Option<LogPosition> {
        self.batch.follows.filter(|_| self.cursor == 0)
    }

    /// Returns whether the batch comes from a client of this server that assigned its own write
    /// IDs.
    pub(super) fn has_client_ids(&self) -> bool {
        self.forwarded.is_none() && self.attempt.has_ids() && !self.attempt.has_local_ids()
    }

    /// Drops the IDs that this server assigned in order to forward the batch. They are no longer
    /// needed once this server is the leader itself, and the batch is then treated as new. The IDs
    /// are kept if another server may already have executed the batch.
    pub(super) fn forget_own_ids(&mut self) {
        if self.attempt.has_local_ids() && !self.attempt.may_have_executed() {
            self.attempt = Attempt::default();
        }
    }

    /// Returns whether every answered write was rejected because its session is unknown.
    pub(super) fn has_no_session(&self) -> bool {
        self.no_session > 0 && self.applied == 0
    }

    /// Returns whether the session of a forwarded batch ended partway through it. Called after a
    /// write found its session unknown. The result is true if earlier writes of the batch were
    /// applied, and the remaining requests can be returned to the forwarder.
    pub(super) fn has_outlived_its_session(&self) -> bool {
        self.forwarded.is_some() && self.applied > 0 && self.is_done_in_part()
    }

    /// Returns whether the batch is empty, in which case it only asks for confirmation that this
    /// server's data is current.
    fn is_barrier(&self) -> bool {
        self.batch.requests.is_empty()
    }

    /// Returns whether only this server can answer the batch, using its current data. This applies
    /// to a barrier and to requests for [`CURRENT`].
    pub(super) fn is_about_this_server(&self) -> bool {
        let is_report =
            |request: &Request| matches!(request, Request::Stats { what } if what == CURRENT);
        self.batch.requests.iter().all(is_report)
    }

    /// Returns the unanswered requests.
    pub(super) fn remaining(&self) -> &[Request] {
        &self.batch.requests[self.cursor..]
    }

    /// Returns `Write` if an unrefused write remains, otherwise `Read` if a read remains, and
    /// otherwise `None`.
    pub(super) fn required_kind(&self) -> Option<RequestKind> {
        if self.entries().next().is_some() {
            return Some(RequestKind::Write);
        }
        if self.is_about_this_server() {
            return Some(RequestKind::Read);
        }
        let is_read = |request: &Request| match request.kind() {
            RequestKind::Read => true,
            RequestKind::Write | RequestKind::Cluster | RequestKind::Local => false,
        };
        self.remaining().iter().any(is_read).then_some(RequestKind::Read)
    }

    /// Returns the remaining requests that need a log entry and are not refused, with their
    /// positions.
    pub(super) fn entries(&self) -> impl Iterator<Item = (usize, &Request)> {
        let left = self.batch.requests.iter().enumerate().skip(self.cursor);
        left.filter(|(position, request)| {
            request.is_write() && !self.refused.contains_key(position)
        })
    }

    /// Returns the operations of the remaining unrefused writes, up to the first transaction.
    pub(super) fn writes(&self) -> impl Iterator<Item = (usize, &Operation<Bytes>)> {
        self.entries().map_while(|(position, request)| {
            let Request::Write { operation, .. } = request else { return None };
            Some((position, operation))
        })
    }

    /// Returns the unanswered transactions.
    pub(super) fn transactions(&self) -> impl Iterator<Item = &Transaction> {
        let left = if self.has_transactions { self.remaining() } else { &[] };
        left.iter().filter_map(Request::transaction)
    }

    /// Returns the position of the first unrefused transaction among `positions`.
    #[inline]
    pub(super) fn next_transaction(&self, mut positions: Range<usize>) -> Option<usize> {
        positions.find(|at| {
            self.batch.requests[*at].transaction().is_some() && !self.refused.contains_key(at)
        })
    }

    /// Refuses the writes at these positions, for this reason.
    pub(super) fn refuse(&mut self, positions: Vec<usize>, why: Refusal) {
        self.refused.extend(positions.into_iter().map(|position| (position, why)));
    }

    /// Refuses all remaining writes.
    pub(super) fn refuse_writes(&mut self, why: Refusal) {
        let positions = self.entries().map(|(position, _)| position).collect();
        self.refuse(positions, why);
    }

    /// Forgets the refusals, because another server may have capacity for these writes.
    pub(super) fn clear_refusals(&mut self) {
        self.refused.clear();
        self.refused_script = None;
    }

    /// Returns the reason why the request at the cursor is refused, if it is.
    pub(super) fn refusal(&self) -> Option<Refusal> {
        self.refused.get(&self.cursor).copied()
    }

    /// Returns whether any remaining request is a write that must be executed.
    pub(super) fn has_writes(&self) -> bool {
        self.required_kind() == Some(RequestKind::Write)
    }

    /// Splits off the requests whose replies would not fit into one frame, leaving them for the
    /// forwarder to resend. Batches from this server's own clients have no such limit.
    ///
    /// Split-off requests get new IDs, so a write that an earlier attempt may have executed must
    /// stay in the batch. Otherwise it could run twice. The earlier attempt may have fit into one
    /// frame because the values were smaller then. Reads whose values no longer fit are answered
    /// with errors.
    pub(super) fn split_by_reply_size(&mut self, items: &impl ItemSource) {
        // The replies to transactions are measured as they are produced.
        let is_measured_later = self.has_transactions || self.splits_while_replying;
        if self.forwarded.is_some() && !self.batch.has_deferred() && !is_measured_later {
            let may_be_done = |left: &DeferredCount| {
                let at = self.batch.requests.len() - left.requests;
                self.attempt.may_have_executed()
                    && self.batch.requests[at..].iter().any(Request::is_write)
            };
            let cut =
                |part| split_point(self.remaining(), items, (part, MAX_FORWARDED_REPLY_BYTES));
            // The second split point lies later in the batch, possibly after the last write.
            let mut cuts = [REPLY_PART_BYTES, MAX_FORWARDED_REPLY_BYTES].into_iter().map_while(cut);
            if let Some(left) = cuts.find(|left| !may_be_done(left)) {
                self.batch.defer(left);
            }
        }
    }

    /// Splits off the remaining requests if the replies so far are large enough to send. This
    /// applies only to a forwarded batch of single-key gets, which is not measured in advance.
    /// Returns whether the batch was split.
    #[inline]
    pub(super) fn split_if_full(&mut self) -> bool {
        let has_enough =
            self.splits_while_replying && self.should_flush_replies() && !self.batch.has_deferred();
        if has_enough {
            self.split_at_cursor();
        }
        has_enough
    }

    /// Splits off reads that would take too long to answer at once. Call this only right before
    /// answering, because a `get` that is split cannot be forwarded to another server.
    pub(super) fn split_by_key_count(&mut self) {
        if !self.splits_while_replying
            && !self.batch.has_deferred()
            && let Some(left) = split_point(self.remaining(), &NoItems, (usize::MAX, usize::MAX))
        {
            self.batch.defer(left);
        }
    }

    /// Returns the reply size at which no more values are written. Values may have grown since
    /// [`Job::split_by_reply_size`].
    pub(super) fn reply_limit(&self) -> usize {
        match self.forwarded {
            Some(_) => MAX_READ_REPLY_BYTES + REPLY_PART_BYTES,
            None => usize::MAX,
        }
    }

    /// Returns the maximum size of the next transaction's reply.
    pub(super) fn reply_capacity(&self) -> usize {
        self.reply_limit()
            .min(MAX_READ_REPLY_BYTES + REPLY_PART_BYTES)
            .saturating_sub(self.batch.out.len())
    }

    /// Returns whether the replies so far should be sent before more are added.
    pub(super) fn should_flush_replies(&self) -> bool {
        let out = &self.batch.out;
        let counts_shared = self.forwarded.is_some() || self.has_transactions;
        (if counts_shared { out.len() } else { out.own_bytes() }) > REPLY_PART_BYTES
    }

    /// Returns whether some requests are answered and the rest can be returned to the forwarder as
    /// new requests. That is impossible if an earlier attempt may have executed them.
    pub(super) fn is_done_in_part(&self) -> bool {
        self.cursor > 0 && !self.attempt.may_have_executed() && !self.batch.is_split()
    }

    /// Returns whether the router in this process can take over the unexecuted requests.
    pub(super) fn can_go_to_router(&self) -> bool {
        self.is_direct && !self.attempt.may_have_executed() && !self.batch.is_split()
    }

    /// Returns whether a batch of transactions can end at the cursor and leave the rest for later.
    pub(super) fn can_end_here(&self) -> bool {
        self.cursor > 0
            && !self.batch.is_split()
            && !(self.attempt.may_have_executed() && self.has_writes())
    }

    /// Sends the replies so far. The remaining requests were not executed, and their sender sends
    /// them again.
    pub(super) fn finish_in_part(mut self: Box<Self>) {
        self.split_at_cursor();
        self.finish();
    }

    /// Sends the replies to the client, or to the forwarder.
    pub(super) fn finish(self: Box<Self>) {
        self.batch.finish_with_waits(self.waits);
    }

    /// Returns whether the request at the cursor may be answered without a log entry. `is_past` is
    /// whether the next write already took effect in an earlier attempt.
    #[inline]
    pub(super) fn is_at_read(&self, is_past: bool) -> bool {
        self.remaining()
            .first()
            .is_some_and(|next| is_past || !next.is_write() || self.refusal().is_some())
    }

    /// Returns whether the transaction at the cursor counts as a write.
    #[inline]
    pub(super) fn is_at_write(&self) -> bool {
        self.batch.requests[self.cursor].transaction().is_some_and(Transaction::writes)
    }

    /// Returns the poll, if the batch consists of a single poll.
    #[inline]
    pub(super) fn poll(&self) -> Option<&Poll> {
        if let [only] = &self.batch.requests[..] { only.poll() } else { None }
    }

    /// Returns the transaction, if the batch consists of a single transaction.
    #[inline]
    pub(super) fn only_transaction(&self) -> Option<&Transaction> {
        let [Request::Transaction(only)] = &self.batch.requests[..] else { return None };
        Some(only)
    }

    /// Leaves the remaining requests for their sender to send again.
    pub(super) fn split_at_cursor(&mut self) {
        self.batch.defer(DeferredCount { requests: self.remaining().len(), keys: 0 });
    }

    /// Leaves the requests from `position` on, if there are any, for their sender to send again.
    pub(super) fn split_before(&mut self, position: usize) {
        if let requests @ 1.. = self.batch.requests.len() - position {
            self.batch.defer(DeferredCount { requests, keys: 0 });
        }
    }

    /// Answers the batch's only request and finishes the batch.
    pub(super) fn finish_with(mut self: Box<Self>, reply: &Reply) {
        self.batch.responder(0).send(Response::Replied(reply));
        self.finish();
    }

    /// Returns whether the outcome of the batch's writes is worth waiting for past its deadline.
    /// See [`Batch::needs_outcome`] and [`Batch::overtime`].
    pub(super) fn awaits_outcome(&self, now: Duration) -> bool {
        self.batch.needs_outcome()
            || (now < self.paused_until && self.has_writes() && !self.batch.is_abandoned())
    }

    /// Returns whether the batch keeps waiting for a leader past its deadline.
    pub(super) fn waits_past_deadline(&self, now: Duration) -> bool {
        self.attempt.may_have_executed() && self.awaits_outcome(now)
    }

    /// Refuses the request at the cursor and moves on to the next one.
    pub(super) fn answer_refused(&mut self, why: Refusal) {
        self.batch.responder(self.cursor).send(Response::Refused(why));
        self.advance();
    }

    /// Moves on to the next request, after the one at the cursor was answered.
    pub(super) fn advance(&mut self) {
        self.cursor += 1;
        self.attempt.advance(1);
    }

    /// Answers the write at the cursor, which was not applied because its session is unknown.
    pub(super) fn answer_without_session(&mut self) {
        self.no_session += 1;
        self.answer_refused(match self.attempt.may_have_executed() {
            _ if !self.has_client_ids() => Refusal::OutcomeUnknown,
            true => Refusal::SessionOver,
            false => Refusal::SessionUnknown,
        });
    }

    /// Counts a write that was applied and answered.
    pub(super) fn applied(&mut self) {
        self.applied += 1;
    }

    /// Ends the batch without executing the remaining requests. If they were sent before, their
    /// outcome is unknown.
    pub(super) fn abandon(self: Box<Self>, why: Refusal) {
        if matches!(why, Refusal::ShuttingDown | Refusal::DataDiffer) && self.can_go_to_router() {
            return self.finish_in_part();
        }
        let failure = self.attempt.abandon(why);
        self.fail(failure);
    }

    /// Ends the batch with an error for all remaining requests. A barrier is dropped instead:
    /// finishing it would mean that it was reached.
    pub(super) fn fail(mut self: Box<Self>, failure: Failure) {
        if self.is_barrier() {
            return;
        }
        self.batch.fail(self.cursor..self.batch.requests.len(), failure);
        self.finish();
    }

    /// Returns whether the next request that needs a log entry is a transaction.
    pub(super) fn proposes_transactions(&self) -> bool {
        self.has_transactions
            && self.entries().next().is_some_and(|(_, it)| it.transaction().is_some())
    }

    /// Returns whether the request at the cursor has turned out to need more than one turn.
    #[inline]
    pub(super) fn is_at_long_read(&self) -> bool {
        self.long_read == Some(self.cursor)
    }

    /// Answers the transaction at the cursor with the reply that its task has encoded.
    pub(super) fn answer_encoded(&mut self, reply: Replies) {
        if self.batch.out.is_empty() {
            self.batch.out = reply;
        } else {
            self.batch.out.join(reply);
        }
        self.advance();
    }
}

/// The sender of a forwarded batch.
#[derive(Clone, Copy, PartialEq, Eq, Hash, Debug)]
pub enum Forwarder {
    /// Another server.
    Peer(NodeId),
    /// A load balancer, by the runtime's number for its link.
    LoadBalancer(u64),
}

/// Identifies a batch that was forwarded to this server.
#[derive(Clone, Copy, PartialEq, Eq, Hash, Debug)]
pub struct ForwardId {
    /// The forwarder that sent the batch.
    pub from: Forwarder,
    /// The sender's number for the batch.
    pub number: u64,
}

/// What happens to a batch after one of the driver's components has processed it.
#[must_use]
pub(super) enum Step {
    /// The component has answered the batch or keeps it.
    Done,
    /// Route the remaining requests like a new batch.
    Route(Box<Job>),
    /// Forward the batch to the leader.
    Forward(Box<Job>),
    /// This attempt did not execute the batch. Return it to its forwarder, or park it.
    Retry(Box<Job>),
    /// Wait for the cluster time, for an entry that carries it, or for a checkpoint.
    AwaitTime(Box<Job>),
    /// Continue with a confirmed read once the entry at this index is committed.
    AwaitCommit(Box<Job>, Index),
    /// Wait for a later turn, or refuse the batch as busy if its deadline is near.
    Throttle(Box<Job>),
}

/// Moves the matching batches to the end of `taken`, in their order.
pub(super) fn take_matching(jobs: &mut Jobs, matches: impl Fn(&Job) -> bool, taken: &mut Jobs) {
    for job in std::mem::take(jobs) {
        if matches(&job) { taken.push_back(job) } else { jobs.push_back(job) }
    }
}

/// Returns the approximate size of the item under `key` in a reply.
fn reply_size_of_key(items: &impl ItemSource, key: &[u8]) -> usize {
    items.lookup(key, false).map_or(0, |found| reply_size(&found))
}

/// An empty item source, with which [`split_point`] only counts keys.
pub(crate) struct NoItems;

impl ItemSource for NoItems {
    fn lookup(&self, _: &[u8], _: bool) -> Result<ItemWithUsage<'_>, MissReason> {
        Err(MissReason::Absent)
    }

    fn share(&self, _: &[u8]) -> Bytes {
        Bytes::new()
    }
}

/// Finds where to split a batch so that its reply has at most about `target` bytes and
/// [`MAX_KEYS_PER_STEP`] keys. Returns the part that is left for later, or `None` if everything
/// fits.
///
/// The first request is kept even if its reply exceeds `target`. If it is a multi-key `get`, it is
/// split between two keys once its reply exceeds `limit`.
fn split_point(
    requests: &[Request],
    items: &impl ItemSource,
    (target, limit): (usize, usize),
) -> Option<DeferredCount> {
    if let [Request::Get { keys: Keys::One(_), .. }] = requests {
        return None;
    }
    // Prefetch across requests, because pipelined requests usually have one key each.
    let mut prefetcher = Prefetcher::new(requests.iter().flat_map(Request::keys_to_read));
    let mut size = |key| {
        prefetcher.step(items);
        reply_size_of_key(items, key)
    };
    let mut bytes = 0;
    let mut key_count = 0;
    for (position, request) in requests.iter().enumerate() {
        let left = requests.len() - position;
        match request {
            Request::Get { keys, .. } => {
                for (answered, key) in keys.iter().enumerate() {
                    bytes += size(key);
                    key_count += 1;
                    if position > 0 && (bytes > target || key_count > MAX_KEYS_PER_STEP) {
                        return Some(DeferredCount { requests: left, keys: 0 });
                    }
                    if answered > 0 && (bytes > limit || key_count > MAX_KEYS_PER_STEP) {
                        return Some(DeferredCount {
                            requests: left,
                            keys: keys.iter().count() - answered,
                        });
                    }
                }
            }
            Request::MetaGet { key, .. } => bytes += size(key),
            Request::Write { operation: Operation::Touch(touch), .. }
                if touch.fetch != Fetch::Outcome =>
            {
                bytes += touch.keys().map(|key| reply_size_of_key(items, key)).sum::<usize>();
            }
            Request::Write { .. }
            | Request::Transaction(_)
            | Request::Poll(_)
            | Request::Replied(_)
            | Request::List(_)
            | Request::Version
            | Request::Stats { .. }
            | Request::Verbosity { .. }
            | Request::Discover { .. }
            | Request::Quit
            | Request::Answered { .. } => {}
        }
        if position > 0 && bytes > target {
            return Some(DeferredCount { requests: left, keys: 0 });
        }
    }
    None
}

#[cfg(test)]
mod tests {
    use std::cell::RefCell;

    use model::request::ItemFormat;

    use model::response::PREFETCH_KEYS;

    use super::*;

    /// An empty item source that records each prefetch and lookup.
    #[derive(Default)]
    struct Watched {
        announced: RefCell<Vec<Vec<Vec<u8>>>>,
        looked: RefCell<Vec<Vec<u8>>>,
    }

    impl ItemSource for Watched {
        fn lookup(&self, key: &[u8], _: bool) -> Result<ItemWithUsage<'_>, MissReason> {
            let is_expected = |keys: &Vec<Vec<u8>>| keys.iter().any(|expected| expected == key);
            assert!(self.announced.borrow().last().is_some_and(is_expected), "{key:?}");
            self.looked.borrow_mut().push(key.to_vec());
            Err(MissReason::Absent)
        }

        fn share(&self, _: &[u8]) -> Bytes {
            Bytes::new()
        }

        fn prefetch<'k>(&self, keys: impl Iterator<Item = &'k [u8]>) {
            self.announced.borrow_mut().push(keys.map(<[u8]>::to_vec).collect());
        }
    }

    #[test]
    fn pipelined_keys_are_prefetched_together() {
        let get = |number: usize| Request::Get {
            keys: Keys::One(number.to_string().into()),
            form: ItemFormat::Lines,
        };
        let requests: Vec<_> = (0..PREFETCH_KEYS + 8).map(get).collect();
        let items = Watched::default();
        assert_eq!(split_point(&requests, &items, (1000, 1000)), None);
        let announced = items.announced.into_inner();
        assert_eq!(announced.iter().map(Vec::len).collect::<Vec<_>>(), [PREFETCH_KEYS, 8]);
        assert_eq!(announced.concat(), items.looked.into_inner());
    }
}

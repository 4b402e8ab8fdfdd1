//! Batches, which carry requests to a service and bring the replies back.
//!
//! A connection collects the requests of one read into a [`Batch`] and passes it to a [`Service`],
//! which is a server or a load balancer.
//!
//! A batch's *origin* is the object that receives it when it is finished. A *forwarder* is the
//! component of a node that sends batches on to the leader. A *waiter* runs a blocking command such
//! as `BLPOP`.

use std::ops::Range;
use std::pin::Pin;
use std::sync::{Arc, Mutex, Weak};
use std::task;
use std::time::Duration;

use base::os::sync::locked;
use bytes::BytesMut;
use cluster::forward::{BatchReply, EncodedWrites, Failure};
use model::limits::{
    LATE_BATCH_GRACE, LIST_DEADLINE, MAX_BATCH_BYTES, MAX_REPLY_BYTES, REQUEST_DEADLINE,
};
use model::request::poll::{KeysReply, Poll};
use model::request::{DeferredCount, Request, RequestKind, TraceId, WriteIds};
use model::response::{Refusal, Response};
use model::transaction::Reply;
use protocol::{Mark, Protocol, Relayed, Replies, memcached};
use tokio::sync::oneshot;

pub use crate::rdb_source::RdbSource;

/// Answers client requests. Implemented by a server's driver and by a load balancer's router.
pub trait Service: Send + Sync + 'static {
    /// Takes ownership of a batch. This runs on the connection's task, so it must not block. The
    /// batch may be finished immediately, or later on any thread.
    fn call(&self, batch: Box<Batch>);
}

/// Requests that were read together from one connection, with a buffer for their replies.
///
/// The service answers the requests in order, each through its [`Batch::responder`], and then calls
/// [`Batch::finish`]. If it drops the batch instead, the connection is closed, so that no client
/// waits for a reply that will never come.
///
/// A service may also defer requests with [`Batch::defer`], for example because their replies are
/// too large. They are submitted again as a new batch once the client has read the earlier replies.
///
/// A batch is always boxed, because it is large and changes owners a dozen times on its way.
pub struct Batch {
    /// The requests, in the order in which they were sent.
    pub requests: Vec<Request>,
    /// The original encoding of the writes, if another node forwarded them.
    pub encoded: EncodedWrites,
    /// The protocol in which replies are encoded.
    pub protocol: Protocol,
    /// The replies encoded so far.
    pub out: Replies,
    /// The approximate size of `requests` in bytes, used to limit the memory of queued batches.
    pub bytes: usize,
    /// The write ids assigned by the client, or session 0 if there are none. If ids are present,
    /// all requests are writes with consecutive sequence numbers.
    pub ids: WriteIds,
    /// How long the batch has waited behind other batches that were read at the same time.
    pub waited: Duration,
    /// Set while the batch travels from a load balancer to a single-member server in the same
    /// process, until the server accepts it. If the batch is dropped in that time, it is [given
    /// back](Batch::defer_all).
    pub is_direct: bool,
    /// Whether the batch may wait beyond its time limit for a slow disk. False if the user chose
    /// the limit.
    pub waits_for_disk: bool,
    /// Set for a follow-up, which is a batch sent before its predecessor was answered. Holds the
    /// predecessor's place in the log. If this batch cannot be logged after that place, it must be
    /// [given back](Batch::defer_all).
    pub follows: Option<LogPosition>,
    /// The [version](model::shards::Layout::version) of the layout by which a load balancer has
    /// chosen this batch's shard, or 0. If the shard has another layout, it executes nothing and
    /// [gives the batch back](Batch::defer_all).
    pub layout_version: u64,
    /// Whether the origin submits the batch again at once if it is given back. A connection does
    /// not set this for a batch that has already been given back, which prevents a busy loop.
    pub is_resubmitted: bool,
    /// The refusals with which requests were last [failed](Batch::fail), and the number of reads and
    /// writes that got them.
    failure: Option<(Failure, usize)>,
    /// Whether the origin is waiting for the batch's [place in the log](Batch::report_place).
    pub(crate) wants_place: bool,
    /// The time limit for the reply.
    reply_timeout: Duration,
    /// The requests that were left for later.
    pub(crate) rest: DeferredRequests,
    /// Whether the connection must close if the first reply is an error.
    pub(crate) closes_on_error: bool,
    /// Set for a waiter's request. The waiter holds the matching `Arc` as long as it wants the
    /// request to be sent.
    pub(crate) interest: Option<Weak<()>>,
    /// Set for the request of a waiter with a timeout. See [`Batch::leader_wait_deadline`].
    pub(crate) lapses_after: Option<Duration>,
    /// Set if the client waits through outages. Holds a token that lives until the client
    /// disconnects, and the client's remaining waiting time.
    outage_wait: Option<(Weak<()>, Duration)>,
    origin: Option<Arc<dyn BatchOrigin>>,
}

/// Identifies where a leader has logged all requests of a batch. A later entry with the same term
/// takes effect only if those requests did. A follow-up batch relies on this to stay in order.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct LogPosition {
    /// The leader's term.
    pub term: u64,
}

/// Requests that a service has left unanswered.
#[derive(Default, Debug)]
pub struct DeferredRequests {
    /// The unanswered requests, in their original order.
    pub requests: Vec<Request>,
    /// Whether the first request is the second half of a `get` or `gat` whose first half has been
    /// answered. The reply's terminator has not been sent yet.
    pub is_split: bool,
}

impl DeferredRequests {
    /// Drops the second half of a request whose first half was refused.
    pub(crate) fn drop_second_half(&mut self) {
        self.requests.remove(0);
        self.is_split = false;
    }
}

/// The origin of a batch, to which the batch returns.
pub trait BatchOrigin: Send + Sync {
    /// Receives the buffers of a batch, whether or not it was answered.
    fn finish(&self, finished: FinishedBatch);

    /// Receives the [receipt](model::request::waiter) for a waiter's first poll. Returns false if
    /// this origin cannot accept receipts.
    fn take_receipt(&self, _: &KeysReply) -> bool {
        false
    }

    /// Receives the batch's place in the leader's log, before the batch itself returns.
    fn take_position(&self, _: LogPosition) {}
}

/// Creates an origin, and a future that resolves when a batch returns to it.
pub fn return_channel() -> (Arc<dyn BatchOrigin>, FinishedFuture) {
    return_channel_via(None)
}

/// Like `return_channel`, but also passes the batch's log place straight on to `origin`.
pub(crate) fn return_channel_via(
    origin: Option<Arc<dyn BatchOrigin>>,
) -> (Arc<dyn BatchOrigin>, FinishedFuture) {
    struct Back(Mutex<Option<oneshot::Sender<FinishedBatch>>>, Option<Arc<dyn BatchOrigin>>);

    impl BatchOrigin for Back {
        fn finish(&self, finished: FinishedBatch) {
            if let Some(back) = locked(&self.0).take() {
                let _ = back.send(finished);
            }
        }

        fn take_position(&self, place: LogPosition) {
            self.1.iter().for_each(|origin| origin.take_position(place));
        }
    }

    let (back, finished) = oneshot::channel();
    (Arc::new(Back(Some(back).into(), origin)), FinishedFuture(finished))
}

/// Resolves when the batch of a [`return_channel`] is finished or dropped.
pub struct FinishedFuture(oneshot::Receiver<FinishedBatch>);

impl Future for FinishedFuture {
    type Output = FinishedBatch;

    fn poll(mut self: Pin<&mut Self>, cx: &mut task::Context<'_>) -> task::Poll<FinishedBatch> {
        Pin::new(&mut self.0).poll(cx).map(|back| back.expect("a batch returns even if dropped"))
    }
}

/// The parts of a finished batch that return to its origin.
pub struct FinishedBatch {
    /// The requests. The vector can be cleared and reused.
    pub requests: Vec<Request>,
    /// The encoded replies.
    pub out: Replies,
    /// The requests that were left for later.
    pub rest: DeferredRequests,
    /// How long the batch spent in each kind of wait.
    pub waits: WaitTimes,
    /// The refusals with which all reads and writes were [failed](Batch::fail), if they were.
    pub failure: Option<Failure>,
    /// Whether the service finished the batch normally. False if the batch was dropped.
    pub complete: bool,
}

impl FinishedBatch {
    /// Returns whether the batch was [given back](Batch::defer_all), meaning that nothing in it was
    /// executed or answered.
    pub fn is_given_back(&self) -> bool {
        self.requests.is_empty() && !self.rest.requests.is_empty()
    }

    /// Returns the result of a batch with a single `set` that this process issued itself.
    ///
    /// # Errors
    /// Returns the refusal if the write was refused.
    pub fn write_result(self) -> Result<(), Refusal> {
        memcached::parse_write_reply(&self.out.into_text())
    }

    /// Returns the result of a batch with a single transaction whose reply is packed. That reply
    /// is framed as a memcached data block, which this method hides from the rest of the port.
    pub fn result_of_transaction(self) -> Result<Reply, Refusal> {
        match self.complete && !self.is_given_back() {
            true => memcached::parse_transaction_reply(self.out),
            false => Err(Refusal::NoLeader),
        }
    }

    /// Converts this into the reply for the node that forwarded the batch.
    #[inline]
    pub fn into_forward_reply(self) -> BatchReply {
        let has_causes = Protocol::from_requests(&self.requests) == Protocol::Resp;
        BatchReply { left: self.left(), replies: self.out, has_causes }
    }

    /// Counts the unanswered requests, so that the sender of the batch can call [`Batch::defer`].
    pub fn left(&self) -> DeferredCount {
        let mut keys = 0;
        if self.rest.is_split
            && let Some(Request::Get { keys: second, .. }) = self.rest.requests.first()
        {
            keys = second.iter().count();
        }
        DeferredCount { requests: self.rest.requests.len(), keys }
    }
}

impl Batch {
    /// Creates a batch that returns to `origin`. A poll encoded as a transaction, as the client
    /// library sends it, is converted to a typed poll.
    pub fn new(
        mut requests: Vec<Request>,
        out: BytesMut,
        bytes: usize,
        origin: Arc<dyn BatchOrigin>,
    ) -> Box<Self> {
        if let [only] = &mut requests[..]
            && let Some(poll) = only.transaction().and_then(Poll::from_transaction)
        {
            *only = poll.map_or_else(|error| error_reply_request(only, &error), Request::from);
        }
        Box::new(Batch {
            protocol: Protocol::from_requests(&requests),
            requests,
            encoded: EncodedWrites::default(),
            out: out.into(),
            bytes,
            ids: WriteIds::default(),
            waited: Duration::ZERO,
            is_direct: false,
            waits_for_disk: true,
            follows: None,
            layout_version: 0,
            is_resubmitted: false,
            failure: None,
            wants_place: false,
            reply_timeout: REQUEST_DEADLINE,
            rest: DeferredRequests::default(),
            closes_on_error: false,
            interest: None,
            lapses_after: None,
            outage_wait: None,
            origin: Some(origin),
        })
    }

    /// Creates a batch that nobody waits for. Its replies stay in `out`.
    pub fn detached(requests: Vec<Request>) -> Box<Self> {
        Batch::new(requests, BytesMut::new(), 0, return_channel().0)
    }

    /// Creates a batch with which a load balancer carries out a part of this one at some shard. It
    /// waits as long as this batch does, and passes receipts on to this batch's origin.
    pub fn part(&self, requests: Vec<Request>, bytes: usize) -> (Box<Batch>, FinishedFuture) {
        struct PartOrigin(Arc<dyn BatchOrigin>, Option<Arc<dyn BatchOrigin>>);

        impl BatchOrigin for PartOrigin {
            fn finish(&self, finished: FinishedBatch) {
                self.0.finish(finished);
            }

            fn take_receipt(&self, receipt: &KeysReply) -> bool {
                self.1.as_ref().is_some_and(|origin| origin.take_receipt(receipt))
            }
        }

        let (mut origin, finished) = return_channel();
        if matches!(requests[..], [Request::Poll(_)]) {
            origin = Arc::new(PartOrigin(origin, self.origin.clone()));
        }
        let mut part = Batch::new(requests, BytesMut::new(), bytes, origin);
        (part.waited, part.reply_timeout) = (self.waited, self.reply_timeout);
        (part.waits_for_disk, part.lapses_after) = (self.waits_for_disk, self.lapses_after);
        (part.interest, part.outage_wait) = (self.interest.clone(), self.outage_wait.clone());
        (part, finished)
    }

    /// Sets the write ids that the client assigned.
    #[must_use]
    pub fn with_write_ids(mut self: Box<Self>, ids: WriteIds) -> Box<Self> {
        self.ids = ids;
        self
    }

    /// Sets how long the batch has already waited behind others.
    #[must_use]
    pub fn with_waited(mut self: Box<Self>, waited: Duration) -> Box<Self> {
        self.waited = waited;
        self
    }

    /// Sets the time limit for the reply.
    #[must_use]
    pub fn with_time_limit(mut self: Box<Self>, limit: Duration) -> Box<Self> {
        self.reply_timeout = limit;
        self
    }

    /// Returns the time remaining for the reply. The time limit starts when the batch was read from
    /// the socket. If it started when the batch reached the service, the batches of a deep pipeline
    /// could each wait out the full limit, one after another.
    pub fn time_left(&self) -> Duration {
        let deadline = match &self.requests[..] {
            [Request::Poll(poll)] => self.reply_timeout + poll.wait(),
            [Request::Transaction(only)] if only.is_standalone() || only.lists_keys() => {
                LIST_DEADLINE
            }
            [Request::List(_)] => LIST_DEADLINE,
            [..] => self.reply_timeout,
        };
        deadline.saturating_sub(self.waited)
    }

    /// Returns whether the batch belongs to a waiter that is gone, or to a client that disconnected
    /// while waiting through an outage. Such a batch must not be sent again.
    #[inline]
    pub fn is_abandoned(&self) -> bool {
        let client = self.outage_wait.as_ref().map(|(presence, _)| presence);
        self.interest.as_ref().or(client).is_some_and(|interest| interest.strong_count() == 0)
    }

    /// Returns how long after its deadline the batch should be retried if its writes may have been
    /// executed. The connection itself retries requests that certainly were not.
    #[inline]
    pub fn overtime(&self) -> Option<Duration> {
        self.outage_wait.as_ref().map(|(_, left)| *left)
    }

    /// Records that the client will wait for an additional `overtime`, as long as `presence` is
    /// alive.
    #[inline]
    pub fn set_outage_wait(&mut self, presence: &Arc<()>, overtime: Duration) {
        self.outage_wait = Some((Arc::downgrade(presence), overtime));
    }

    /// Returns whether this is the pop of a waiter that is still present. Once such a pop may have
    /// been executed, it has no deadline. Giving up could lose the element, which may already have
    /// been removed.
    #[inline]
    pub fn needs_outcome(&self) -> bool {
        self.interest.is_some()
            && !self.is_abandoned()
            && self.requests.iter().any(Request::is_write)
    }

    /// Returns the time after which a batch arriving at `now` stops waiting for a leader, even if
    /// it may have been executed.
    #[inline]
    pub fn leader_wait_deadline(&self, now: Duration) -> Duration {
        self.lapses_after.map_or(Duration::MAX, |after| now.saturating_add(after))
    }

    /// Returns how long the batch may wait without any progress.
    pub fn time_limit(&self) -> Duration {
        self.reply_timeout
    }

    /// Returns the minimum time that the batch gets while there is a leader, however long it has
    /// already waited. A batch with a large value gets more, because it is slower to process and
    /// has queued behind the large values of other clients.
    pub fn min_time_limit(&self) -> Duration {
        let minimum =
            if self.bytes > MAX_BATCH_BYTES { REQUEST_DEADLINE } else { LATE_BATCH_GRACE };
        minimum.min(self.reply_timeout)
    }

    /// If the batch is a `gat` of more than `max_items` items, defers the excess. This keeps
    /// the reply within the size limit between servers, however large the values are.
    ///
    /// The request is split before it is executed, and always at the same position, so a retried
    /// part touches the same items and takes effect only once.
    #[must_use]
    pub(crate) fn with_max_items(mut self: Box<Self>, max_items: usize) -> Box<Self> {
        if let [request] = &self.requests[..]
            && let keys @ 1.. = request.touched_items().saturating_sub(max_items)
        {
            self.defer(DeferredCount { requests: 1, keys });
        }
        self
    }

    /// Removes trailing requests from `requests` and leaves them for later. If `left` splits a
    /// `get`, the first half stays in `requests` and its reply gets no terminator. After such a
    /// split, this method must not be called again.
    pub fn defer(&mut self, left: DeferredCount) {
        debug_assert!(!self.rest.is_split, "{:?}", self.rest);
        let at = self.requests.len().saturating_sub(left.requests);
        let mut rest = self.requests.split_off(at);
        // The first half of a `gat` differs from the write that was received, so its original
        // encoding no longer applies.
        self.encoded.truncate(at);
        if left.keys > 0
            && let Some(request) = rest.first_mut()
            && let Some(second) = request.split_off_last(left.keys)
        {
            self.requests.push(std::mem::replace(request, second));
        }
        rest.append(&mut self.rest.requests);
        self.rest = DeferredRequests { requests: rest, is_split: left.keys > 0 };
    }

    /// Replaces the batch's origin with the result of `wrap`, which must pass the batch on to it.
    pub(crate) fn wrap_origin(
        &mut self,
        wrap: impl FnOnce(Arc<dyn BatchOrigin>) -> Arc<dyn BatchOrigin>,
    ) {
        self.origin = self.origin.take().map(wrap);
    }

    /// Returns whether any requests were left for later.
    pub fn has_deferred(&self) -> bool {
        !self.rest.requests.is_empty()
    }

    /// Returns whether the second half of the last request was left for later.
    pub fn is_split(&self) -> bool {
        self.rest.is_split
    }

    /// Handles the receipt with which the leader acknowledges a waiter's first poll. Passes it to
    /// the origin, and returns whether the origin accepted it.
    ///
    /// The receipt contains a ticket, which is the waiter's position in the queue. The ticket is
    /// copied into the poll, so that the poll keeps that position if it is sent again. The batch's
    /// [time limit](Batch::time_left) restarts.
    pub fn pass_receipt(&mut self, receipt: &KeysReply) -> bool {
        let [Request::Poll(poll)] = &mut self.requests[..] else { return false };
        let Poll::Keys(poll) = &mut **poll else { return false };
        let Some(next) = poll.after_receipt(receipt) else { return false };
        *poll = next;
        self.origin.as_ref().is_some_and(|origin| origin.take_receipt(receipt))
    }

    /// Tells the origin where all of the batch's requests are logged, which allows the origin to
    /// send a follow-up batch.
    ///
    /// Only the first call has an effect. If the batch has to run again, a follow-up to its first
    /// place may already be in flight. Reporting a second place would allow another follow-up,
    /// which could overtake that one.
    #[inline]
    pub fn report_place(&mut self, place: LogPosition) {
        if std::mem::take(&mut self.wants_place)
            && let Some(origin) = &self.origin
        {
            origin.take_position(place);
        }
    }

    /// Returns the batch to its origin with all requests left for later.
    #[cold]
    pub fn defer_all(mut self: Box<Self>) {
        self.defer(DeferredCount { requests: self.requests.len(), keys: 0 });
        self.finish();
    }

    /// Returns the batch to its origin. `out` must hold the replies to all of `requests`.
    pub fn finish(self: Box<Self>) {
        self.finish_with_waits(WaitTimes::default());
    }

    /// Like [`Batch::finish`], but also reports what the batch waited for, for the slow request
    /// log.
    pub fn finish_with_waits(mut self: Box<Self>, waits: WaitTimes) {
        self.return_to_origin(true, waits);
    }

    fn return_to_origin(&mut self, complete: bool, waits: WaitTimes) {
        if let Some(origin) = self.origin.take() {
            let is_broken = self.closes_on_error && self.protocol.begins_with_refusal(&self.out);
            let failure = self.failure.filter(|(_, count)| *count == count_data(&self.requests));
            origin.finish(FinishedBatch {
                requests: std::mem::take(&mut self.requests),
                out: std::mem::take(&mut self.out),
                rest: std::mem::take(&mut self.rest),
                waits,
                failure: failure.map(|(failure, _)| failure),
                complete: complete && !is_broken,
            });
        }
    }
}

/// Returns the number of reads and writes among `requests`.
#[cold]
fn count_data(requests: &[Request]) -> usize {
    requests.iter().filter(|it| matches!(it.kind(), RequestKind::Read | RequestKind::Write)).count()
}

/// Returns a pre-answered request that replies to a packed transaction with `error`.
#[cold]
fn error_reply_request(request: &Request, error: &Reply) -> Request {
    let mut out = Replies::default();
    Protocol::Memcached.encode(request, Response::Replied(error), &mut out);
    Request::Replied(out.into_text().freeze())
}

impl Drop for Batch {
    fn drop(&mut self) {
        // The server never accepted this batch, so give it back instead of failing the connection.
        if self.is_direct {
            self.defer(DeferredCount { requests: self.requests.len(), keys: 0 });
        }
        self.return_to_origin(self.is_direct, WaitTimes::default());
    }
}

impl std::fmt::Debug for Batch {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Batch")
            .field("requests", &self.requests)
            .field("out", &self.out.len())
            .finish_non_exhaustive()
    }
}

/// Encodes the responses to one request in the batch's protocol.
pub struct Responder<'a> {
    /// The request being answered.
    pub request: &'a Request,
    protocol: Protocol,
    out: &'a mut Replies,
    /// The requests left for later, if they begin with the second half of this request.
    second_half: Option<&'a mut DeferredRequests>,
}

impl Responder<'_> {
    /// Appends a response. If this is the first half of a split request, the terminator is omitted,
    /// and a refusal answers both halves.
    #[inline(always)]
    pub fn send(&mut self, response: Response<'_>) {
        if let Response::End = response
            && self.second_half.is_some()
        {
            return;
        }
        if let Response::Refused(_) = response
            && let Some(rest) = self.second_half.take()
        {
            rest.drop_second_half();
        }
        self.protocol.encode(self.request, response, self.out);
    }

    /// Returns whether the batch's replies can grow by `bytes` without exceeding `limit`.
    #[inline]
    pub fn has_capacity(&self, bytes: usize, limit: usize) -> bool {
        self.out.len() + bytes <= limit && self.out.own_bytes() <= MAX_REPLY_BYTES
    }

    /// Returns the current end of the replies, for use with [`Responder::truncate_to`].
    #[inline]
    pub fn mark(&self) -> Mark {
        self.out.mark()
    }

    /// Discards the responses appended since `mark`.
    pub fn truncate_to(&mut self, mark: Mark) {
        self.out.reset(mark);
    }
}

impl Batch {
    /// Returns the responder for the request at `position`. Requests must be answered in order.
    #[inline]
    pub fn responder(&mut self, position: usize) -> Responder<'_> {
        let is_halved = self.rest.is_split && position + 1 == self.requests.len();
        Responder {
            request: &self.requests[position],
            protocol: self.protocol,
            out: &mut self.out,
            second_half: is_halved.then_some(&mut self.rest),
        }
    }

    /// Fails the requests at `positions`, which no server has answered. Requests that need no
    /// server get their normal reply. For example, an error in response to `quit` would be one
    /// reply too many.
    pub fn fail(&mut self, positions: Range<usize>, failure: Failure) {
        let before = self.failure.filter(|it| it.0 == failure).map_or(0, |(_, count)| count);
        self.failure = Some((failure, before + count_data(&self.requests[positions.clone()])));
        for position in positions {
            let mut responder = self.responder(position);
            responder.send(match responder.request.kind() {
                RequestKind::Local => Response::Done,
                RequestKind::Write => Response::Refused(failure.writes),
                RequestKind::Read | RequestKind::Cluster => Response::Refused(failure.others),
            });
        }
    }

    /// Replaces the requests that are `refused` with ones that are already answered with `why`.
    pub fn refuse_where(&mut self, why: Refusal, refused: impl Fn(&Request) -> bool) {
        for request in self.requests.iter_mut().filter(|request| refused(request)) {
            let mut out = Replies::default();
            self.protocol.encode(request, Response::Refused(why), &mut out);
            *request = Request::Replied(out.into_text().freeze());
        }
    }

    /// Appends replies that another node has encoded. If that node left requests for later, call
    /// [`Batch::defer`] afterwards.
    pub fn relay(&mut self, mut replies: Relayed) {
        if self.rest.is_split {
            match self.protocol.strip_end_line(&replies.bytes) {
                Some(half) => replies.bytes = half,
                None => self.rest.drop_second_half(),
            }
        }
        self.protocol.relay(replies, &mut self.out);
    }

    /// Like `relay`, but for replies from a node in this process. Large values are shared rather
    /// than copied.
    pub fn relay_direct(&mut self, replies: Replies) {
        if self.rest.is_split {
            self.relay(replies.into_text().freeze().into());
        } else if self.out.is_empty() {
            self.out = replies;
        } else {
            self.out.join(replies);
        }
    }
}

/// What a batch is waiting for.
#[derive(Clone, Copy, PartialEq, Eq, Default, Debug)]
pub enum Wait {
    /// Its turn to be processed.
    #[default]
    Quantum,
    /// A leader to become available.
    Leader,
    /// The reply of another server.
    Answer,
    /// A majority to persist its writes, or to confirm the leader for its reads.
    Majority,
}

/// A breakdown of a batch's latency, as reported by its service.
#[derive(Clone, Copy, Default, Debug)]
pub struct WaitTimes {
    current: Wait,
    /// When the current wait began, on the service's clock. `None` until the service reports a
    /// wait.
    since: Option<Duration>,
    /// The microseconds spent in each [`Wait`]. A `u32` holds over an hour, and a batch fails long
    /// before that.
    spent_us: [u32; 4],
    disk_us: u32,
    /// Whether the batch has waited for a leader, however briefly.
    pub(crate) has_lacked_leader: bool,
    /// The id that identifies the batch on other nodes.
    pub(crate) trace: Option<TraceId>,
}

impl WaitTimes {
    /// Creates the record for a batch that another node sent with `ids`.
    pub fn of(ids: &WriteIds) -> WaitTimes {
        WaitTimes { trace: ids.trace(), ..WaitTimes::default() }
    }

    /// Records that the batch was sent to another node with `ids`, and is waiting for the reply as
    /// of `now`.
    pub fn send(&mut self, ids: &WriteIds, now: Duration) {
        self.trace = ids.trace();
        self.begin(Wait::Answer, now);
    }

    /// Ends the current wait and starts `next` at `now`.
    pub fn begin(&mut self, next: Wait, now: Duration) {
        if let Some(since) = self.since {
            let spent = &mut self.spent_us[self.current as usize];
            *spent = spent.saturating_add(micros(now.saturating_sub(since)));
        }
        self.has_lacked_leader |= next == Wait::Leader;
        (self.current, self.since) = (next, Some(now));
    }

    /// Records that this server's own disk synced the writes at `time`. Call this while the batch
    /// is waiting for a majority.
    pub fn synced(&mut self, time: Duration) {
        self.disk_us = micros(time.saturating_sub(self.since.unwrap_or(time)));
    }

    /// Splits the total latency `took` into the milliseconds spent in each wait and on this
    /// server's disk.
    pub(crate) fn millis(&self, took: Duration) -> ([u64; 4], u64) {
        let mut spent_us = self.spent_us.map(u64::from);

        // Attribute the time that is not accounted for to the wait that was still in progress.
        let known_us: u64 = spent_us.iter().sum();
        spent_us[self.current as usize] += u64::from(micros(took)).saturating_sub(known_us);

        // The local disk sync is part of the wait for a majority, so don't count it twice.
        let majority_us = &mut spent_us[Wait::Majority as usize];
        let disk_us = u64::from(self.disk_us).min(*majority_us);
        *majority_us -= disk_us;
        (spent_us.map(|us| us / 1000), disk_us / 1000)
    }
}

fn micros(time: Duration) -> u32 {
    u32::try_from(time.as_micros()).unwrap_or(u32::MAX)
}

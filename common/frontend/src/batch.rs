//! Batches: requests on their way to a service, and the replies on their way back.

use std::ops::Range;
use std::pin::Pin;
use std::sync::{Arc, Mutex, Weak};
use std::task;
use std::time::Duration;

use base::os::sync::locked;
use bytes::BytesMut;
use cluster::forward::{BatchAnswer, EncodedWrites, Failure};
use model::limits::{
    LATE_CHANCE, LIST_DEADLINE, MAX_BATCH_BYTES, MAX_REPLY_BYTES, REQUEST_DEADLINE,
};
use model::request::poll::{KeysAnswer, Poll};
use model::request::{Kind, Left, Request, TraceId, WriteIds};
use model::response::{Refusal, Response};
use model::transaction::Reply;
use protocol::{Mark, Protocol, Relayed, Replies, memcached};
use tokio::sync::oneshot;

pub use crate::rdb_source::RdbSource;

/// Answers the requests of clients: a server's driver, or a load balancer's router.
pub trait Service: Send + Sync + 'static {
    /// Takes over a batch. This is called on the connection's task, so it must not block. The batch
    /// may be finished at once, or later on any thread.
    fn call(&self, batch: Batch);
}

/// Requests that were read from one connection in one go, with a buffer for their replies.
///
/// The service answers the requests in their order, each through its [`Batch::responder`].
/// Then it calls [`Batch::finish`]. If it drops the batch instead, the connection
/// is closed, so no client waits for an answer that will never come.
///
/// A service may also [leave](Batch::leave) requests for later, for example because their replies
/// are too large. Once the client has read the replies so far, they come again as another batch.
pub struct Batch {
    /// The requests, in the order in which they were sent.
    pub requests: Vec<Request>,
    /// Their writes as they came, if another node has forwarded them.
    pub encoded: EncodedWrites,
    /// The protocol of the replies.
    pub protocol: Protocol,
    /// The replies so far.
    pub out: Replies,
    /// The approximate size of `requests`, for bounds on waiting batches.
    pub bytes: usize,
    /// The ids of the requests, if their client has assigned them. Then all requests are writes,
    /// with consecutive sequences. Session 0 means that the client has not.
    pub ids: WriteIds,
    /// How long the batch has waited behind others that were read together with it.
    pub waited: Duration,
    /// Whether it must fail at a server that does not lead, instead of going on to the leader.
    pub stays_here: bool,
    /// Set on its way from a load balancer to the lone server in its process, until that takes it. If it is
    /// dropped meanwhile, it is [given back](Batch::give_back).
    pub is_direct: bool,
    /// Whether its replies must fit into one frame, because its forwarder knows no long frames.
    pub needs_one_frame: bool,
    /// Whether a slow disk makes its reply late. False if a user has chosen its time limit.
    pub waits_for_disk: bool,
    /// Set for a follow-up: the place of the batch before it, which may not be answered yet. Unless this one
    /// can be logged behind that, it must be [given back](Batch::give_back).
    pub follows: Option<LogPlace>,
    /// Whether its origin waits for [its place](Batch::report_place).
    pub(crate) wants_place: bool,
    /// The time limit for the answer.
    answer_within: Duration,
    /// What is left for later.
    pub(crate) rest: Rest,
    /// Whether the connection must close if the first reply is an error.
    pub(crate) breaks_on_error: bool,
    /// Set for the request of a waiter. It lives as long as that wants the request to be sent.
    pub(crate) interest: Option<Weak<()>>,
    /// Set for the request of a waiter with a timeout: see [`Batch::lapses_at`].
    pub(crate) lapses_after: Option<Duration>,
    /// Set if its client waits through an outage: something that lives until the client leaves, and
    /// the time that it has left.
    patience: Option<(Weak<()>, Duration)>,
    origin: Option<Arc<dyn Finish>>,
}

/// Where a leader has logged all requests of a batch. A later entry with the same term and guard takes effect
/// only if those have.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct LogPlace {
    /// The leader's term.
    pub term: u64,
    /// The guard of the entries, if they have one.
    pub guard: Option<u64>,
}

/// Requests that a service has left unanswered.
#[derive(Default, Debug)]
pub struct Rest {
    /// In their order.
    pub requests: Vec<Request>,
    /// Whether the first one is the second half of a `get` or `gat` whose first half is answered. Its
    /// end is still to come.
    pub is_halved: bool,
}

impl Rest {
    /// Drops the second half of a request, because its first half was refused.
    pub(crate) fn drop_second_half(&mut self) {
        self.requests.remove(0);
        self.is_halved = false;
    }
}

/// The origin of a batch, which gets it back.
pub trait Finish: Send + Sync {
    /// Takes back the buffers of a batch, answered or not.
    fn finish(&self, finished: Finished);

    /// Takes the [receipt](model::request::waiter) for a first poll. Returns false if it cannot.
    fn take_receipt(&self, _: &KeysAnswer) -> bool {
        false
    }

    /// Takes the place of a batch in the leader's log, before that batch returns.
    fn take_place(&self, _: LogPlace) {}
}

/// An origin that hands its batch to the task that awaits it.
pub fn return_channel() -> (Arc<dyn Finish>, Returning) {
    detour(None)
}

/// The same in front of another origin, which still gets the batch's place at once.
pub(crate) fn detour(origin: Option<Arc<dyn Finish>>) -> (Arc<dyn Finish>, Returning) {
    struct Back(Mutex<Option<oneshot::Sender<Finished>>>, Option<Arc<dyn Finish>>);

    impl Finish for Back {
        fn finish(&self, finished: Finished) {
            if let Some(back) = locked(&self.0).take() {
                let _ = back.send(finished);
            }
        }

        fn take_place(&self, place: LogPlace) {
            self.1.iter().for_each(|origin| origin.take_place(place));
        }
    }

    let (back, finished) = oneshot::channel();
    (Arc::new(Back(Some(back).into(), origin)), Returning(finished))
}

/// Resolves when the batch of a [`return_channel`] is finished or dropped.
pub struct Returning(oneshot::Receiver<Finished>);

impl Future for Returning {
    type Output = Finished;

    fn poll(mut self: Pin<&mut Self>, cx: &mut task::Context<'_>) -> task::Poll<Finished> {
        Pin::new(&mut self.0).poll(cx).map(|back| back.expect("even a dropped batch returns"))
    }
}

/// The parts of a finished batch, for its origin.
pub struct Finished {
    /// The requests, whose buffer can be cleared and used again.
    pub requests: Vec<Request>,
    /// The replies.
    pub out: Replies,
    /// The requests that are not answered.
    pub rest: Rest,
    /// What it has waited for.
    pub waits: Waits,
    /// Whether all requests are answered. If not, the batch was dropped.
    pub complete: bool,
}

impl Finished {
    /// Whether the batch was [given back](Batch::give_back): nothing of it was executed, and it has no reply.
    pub fn is_given_back(&self) -> bool {
        self.requests.is_empty() && !self.rest.requests.is_empty()
    }

    /// The result of a batch with one `set`, which this process has made itself.
    ///
    /// # Errors
    /// The write was refused.
    pub fn result_of_write(self) -> Result<(), Refusal> {
        memcached::result_of_write(&self.out.into_text())
    }

    /// The same for one transaction with a packed reply. The released framing of that is a block of
    /// memcached's protocol, which nothing else in the port sees.
    pub(crate) fn result_of_transaction(self) -> Result<Reply, Refusal> {
        match self.complete && !self.is_given_back() {
            true => memcached::result_of_transaction(self.out),
            false => Err(Refusal::NoLeader),
        }
    }

    /// What goes back to the node that has forwarded the batch.
    #[inline]
    pub fn into_answer(self) -> BatchAnswer {
        let has_causes = self.requests.iter().any(Request::wants_causes);
        BatchAnswer { left: self.left(), replies: self.out, has_causes }
    }

    /// The requests that are not answered, for [`Batch::leave`] at the sender of the batch.
    pub fn left(&self) -> Left {
        let mut keys = 0;
        if self.rest.is_halved
            && let Some(Request::Get { keys: second, .. }) = self.rest.requests.first()
        {
            keys = second.iter().count();
        }
        Left { requests: self.rest.requests.len(), keys }
    }
}

impl Batch {
    /// Creates a batch that returns to `origin`. A poll in its released form gets its type here.
    pub fn new(
        mut requests: Vec<Request>,
        out: BytesMut,
        bytes: usize,
        origin: Arc<dyn Finish>,
    ) -> Self {
        if let [only] = &mut requests[..]
            && let Some(poll) = only.transaction().and_then(Poll::of)
        {
            *only = poll.map_or_else(|error| answered(only, &error), Request::from);
        }
        Batch {
            protocol: Protocol::of_requests(&requests),
            requests,
            encoded: EncodedWrites::default(),
            out: out.into(),
            bytes,
            ids: WriteIds::default(),
            waited: Duration::ZERO,
            stays_here: false,
            is_direct: false,
            needs_one_frame: false,
            waits_for_disk: true,
            follows: None,
            wants_place: false,
            answer_within: REQUEST_DEADLINE,
            rest: Rest::default(),
            breaks_on_error: false,
            interest: None,
            lapses_after: None,
            patience: None,
            origin: Some(origin),
        }
    }

    /// A batch that returns to nobody. Its replies stay in `out`.
    pub fn unheard(requests: Vec<Request>) -> Self {
        Batch::new(requests, BytesMut::new(), 0, return_channel().0)
    }

    /// The same batch with ids from the client.
    #[must_use]
    pub fn named(mut self, ids: WriteIds) -> Self {
        self.ids = ids;
        self
    }

    /// The same batch after it has waited behind others.
    #[must_use]
    pub fn after(mut self, waited: Duration) -> Self {
        self.waited = waited;
        self
    }

    /// The same batch with another time limit for the answer.
    #[must_use]
    pub fn within(mut self, limit: Duration) -> Self {
        self.answer_within = limit;
        self
    }

    /// The remaining time for the answer. The time runs from the moment when the batch was read.
    /// Otherwise, each batch of a deep pipeline could wait in vain for the full time, one after the
    /// other.
    pub fn time_left(&self) -> Duration {
        let deadline = match &self.requests[..] {
            [Request::Poll(poll)] => self.answer_within + poll.wait(),
            [Request::Transaction(only)] if only.is_standalone() || only.lists_keys() => {
                LIST_DEADLINE
            }
            [Request::List(_)] => LIST_DEADLINE,
            [..] => self.answer_within,
        };
        deadline.saturating_sub(self.waited)
    }

    /// Whether it is the request of a waiter or a patient client that has left. It must not be sent any
    /// more.
    #[inline]
    pub fn is_abandoned(&self) -> bool {
        let client = self.patience.as_ref().map(|(presence, _)| presence);
        self.interest.as_ref().or(client).is_some_and(|interest| interest.strong_count() == 0)
    }

    /// For how long after its deadline it is repeated, if its writes may have been executed. Its
    /// connection itself repeats what was certainly not.
    #[inline]
    pub fn overtime(&self) -> Option<Duration> {
        self.patience.as_ref().map(|(_, left)| *left)
    }

    /// Says that its client waits for `overtime` more, while `presence` lives.
    #[inline]
    pub fn set_patience(&mut self, presence: &Arc<()>, overtime: Duration) {
        self.patience = Some((Arc::downgrade(presence), overtime));
    }

    /// Whether it is the pop of a waiter that is still there. Once that may have been executed, it
    /// has no deadline: an unknown outcome would be a lost element.
    #[inline]
    pub fn needs_outcome(&self) -> bool {
        self.interest.is_some()
            && !self.is_abandoned()
            && self.requests.iter().any(Request::is_write)
    }

    /// From when on a batch that arrives `now` waits for no leader, even if it may have been executed.
    #[inline]
    pub fn lapses_at(&self, now: Duration) -> Duration {
        self.lapses_after.map_or(Duration::MAX, |after| now.saturating_add(after))
    }

    /// The time that the batch may wait without any progress.
    pub fn time_limit(&self) -> Duration {
        self.answer_within
    }

    /// The least time for this batch if there is a leader, however long it has waited. A large value
    /// takes longer, and has also waited for its turn behind those of other clients.
    pub fn late_chance(&self) -> Duration {
        let least = if self.bytes > MAX_BATCH_BYTES { REQUEST_DEADLINE } else { LATE_CHANCE };
        least.min(self.answer_within)
    }

    /// The same batch. If it is a `gat` of more than `most` items, the others are left for later. So
    /// the reply fits into an answer between servers, however large the values are.
    ///
    /// It is cut before anybody executes it, and always at the same place. So if a part is sent
    /// again, it touches the same items, and takes effect once.
    #[must_use]
    pub(crate) fn with_items(mut self, most: usize) -> Self {
        if let [request] = &self.requests[..]
            && let keys @ 1.. = request.touched_items().saturating_sub(most)
        {
            self.leave(Left { requests: 1, keys });
        }
        self
    }

    /// Leaves requests for later. They are no longer in `requests`. If `left` cuts a `get`, its
    /// first half stays there, and its reply gets no end. After that, nothing more can be left.
    pub fn leave(&mut self, left: Left) {
        debug_assert!(!self.rest.is_halved, "{:?}", self.rest);
        let at = self.requests.len().saturating_sub(left.requests);
        let mut rest = self.requests.split_off(at);
        // The first half of a `gat` is another write than the one that came.
        self.encoded.truncate(at);
        if left.keys > 0
            && let Some(request) = rest.first_mut()
            && let Some(second) = request.split_off_last(left.keys)
        {
            self.requests.push(std::mem::replace(request, second));
        }
        rest.append(&mut self.rest.requests);
        self.rest = Rest { requests: rest, is_halved: left.keys > 0 };
    }

    /// Gives the batch to `call`. Whichever thread finishes it, its origin gets it on this task.
    pub(crate) async fn finish_here(mut self, call: impl FnOnce(Batch)) {
        let (back, finished) = detour(self.origin.clone().filter(|_| self.wants_place));
        let origin = self.origin.replace(back);
        call(self);
        if let Some(origin) = origin {
            origin.finish(finished.await);
        }
    }

    /// Whether requests were left for later.
    pub fn has_rest(&self) -> bool {
        !self.rest.requests.is_empty()
    }

    /// Whether the second half of the last request was left for later.
    pub fn is_halved(&self) -> bool {
        self.rest.is_halved
    }

    /// Passes on the receipt for a first poll, and returns whether its origin has taken that. The batch
    /// becomes a poll with this ticket, so that it keeps its place if it is sent again. Its
    /// [time](Batch::time_left) begins anew.
    pub fn pass_receipt(&mut self, receipt: &KeysAnswer) -> bool {
        let [Request::Poll(poll)] = &mut self.requests[..] else { return false };
        let Poll::Keys(poll) = &mut **poll else { return false };
        let Some(next) = poll.after_receipt(receipt) else { return false };
        *poll = next;
        self.origin.as_ref().is_some_and(|origin| origin.take_receipt(receipt))
    }

    /// Tells its origin where all of its requests are logged. Only the first call counts: if the batch runs
    /// again, a follow-up may be under way, and no further one may pass that.
    #[inline]
    pub fn report_place(&mut self, place: LogPlace) {
        if std::mem::take(&mut self.wants_place)
            && let Some(origin) = &self.origin
        {
            origin.take_place(place);
        }
    }

    /// Returns the batch to its origin with all requests left for later.
    #[cold]
    pub fn give_back(mut self) {
        self.leave(Left { requests: self.requests.len(), keys: 0 });
        self.finish();
    }

    /// Returns the batch to its origin. All requests must be answered in `out`.
    pub fn finish(self) {
        self.finish_after(Waits::default());
    }

    /// As [`Batch::finish`], with what the batch has waited for, for the log of slow requests.
    pub fn finish_after(mut self, waits: Waits) {
        self.return_to_origin(true, waits);
    }

    fn return_to_origin(&mut self, complete: bool, waits: Waits) {
        if let Some(origin) = self.origin.take() {
            let is_broken = self.breaks_on_error && self.protocol.begins_with_refusal(&self.out);
            origin.finish(Finished {
                requests: std::mem::take(&mut self.requests),
                out: std::mem::take(&mut self.out),
                rest: std::mem::take(&mut self.rest),
                waits,
                complete: complete && !is_broken,
            });
        }
    }
}

/// The request whose answer is the `error` of a packed transaction.
#[cold]
fn answered(request: &Request, error: &Reply) -> Request {
    let mut out = Replies::default();
    Protocol::Memcached.encode(request, Response::Replied(error), &mut out);
    Request::Replied(out.into_text().freeze())
}

impl Drop for Batch {
    fn drop(&mut self) {
        if self.is_direct {
            self.leave(Left { requests: self.requests.len(), keys: 0 });
        }
        self.return_to_origin(self.is_direct, Waits::default());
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

/// Takes the responses to one request, and has the batch's protocol encode them.
pub struct Responder<'a> {
    /// The request.
    pub request: &'a Request,
    protocol: Protocol,
    out: &'a mut Replies,
    /// What is left of the batch, if it begins with the second half of this request.
    second_half: Option<&'a mut Rest>,
}

impl Responder<'_> {
    /// Adds a response. The first half of a request has no end, and its refusal is the answer to
    /// both halves.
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

    /// Whether the replies of the batch may grow by `bytes`, if they may have `limit` bytes.
    #[inline]
    pub fn has_room(&self, bytes: usize, limit: usize) -> bool {
        self.out.len() + bytes <= limit && self.out.own_bytes() <= MAX_REPLY_BYTES
    }

    /// The end of the responses so far, for [`Responder::take_back`].
    #[inline]
    pub fn mark(&self) -> Mark {
        self.out.mark()
    }

    /// Takes back the responses since `mark`.
    pub fn take_back(&mut self, mark: Mark) {
        self.out.reset(mark);
    }
}

impl Batch {
    /// The responder for the request at `position`. Requests are answered in their order.
    #[inline]
    pub fn responder(&mut self, position: usize) -> Responder<'_> {
        let is_halved = self.rest.is_halved && position + 1 == self.requests.len();
        Responder {
            request: &self.requests[position],
            protocol: self.protocol,
            out: &mut self.out,
            second_half: is_halved.then_some(&mut self.rest),
        }
    }

    /// Answers the requests at `positions`, which no server has answered. Those that need no server
    /// get their usual answer: for example, an error after `quit` would be one too many.
    pub fn fail(&mut self, positions: Range<usize>, failure: Failure) {
        for position in positions {
            let mut responder = self.responder(position);
            responder.send(match responder.request.kind() {
                Kind::Local => Response::Done,
                Kind::Write => Response::Refused(failure.writes),
                Kind::Read | Kind::Cluster => Response::Refused(failure.others),
            });
        }
    }

    /// Appends replies that another node has encoded. If that node has left requests for later,
    /// [leave](Batch::leave) them afterwards.
    pub fn relay(&mut self, mut replies: Relayed) {
        if self.rest.is_halved {
            match self.protocol.without_end(&replies.bytes) {
                Some(half) => replies.bytes = half,
                None => self.rest.drop_second_half(),
            }
        }
        self.protocol.relay(replies, &mut self.out);
    }

    /// The same for the replies of a node in this process. Large values stay shared.
    pub fn relay_direct(&mut self, replies: Replies) {
        if self.rest.is_halved {
            self.relay(replies.into_text().freeze().into());
        } else if self.out.is_empty() {
            self.out = replies;
        } else {
            self.out.join(replies);
        }
    }
}

/// What a batch waits for.
#[derive(Clone, Copy, PartialEq, Eq, Default, Debug)]
pub enum Wait {
    /// Its turn.
    #[default]
    Quantum,
    /// A leader.
    Leader,
    /// The answer of another server.
    Answer,
    /// A majority that has the writes on its disks, or that confirms the leader for reads.
    Majority,
}

/// Where the time of a batch went, as far as its service tells.
#[derive(Clone, Copy, Default, Debug)]
pub struct Waits {
    now: Wait,
    /// On the service's clock. `None`: it has not told anything yet.
    since: Option<Duration>,
    /// For each [`Wait`], in microseconds. A batch that waits for an hour has failed long before.
    spent_us: [u32; 4],
    disk_us: u32,
    /// Whether it has waited for a leader, however briefly.
    pub(crate) has_lacked_leader: bool,
    /// The name by which other nodes know the batch.
    pub(crate) trace: Option<TraceId>,
}

impl Waits {
    /// The waits of a batch that another node has sent with these ids.
    pub fn of(ids: &WriteIds) -> Waits {
        Waits { trace: ids.trace(), ..Waits::default() }
    }

    /// The batch is sent to another node, with these ids. From `now` on, it waits for the answer.
    pub fn send(&mut self, ids: &WriteIds, now: Duration) {
        self.trace = ids.trace();
        self.begin(Wait::Answer, now);
    }

    /// From `now` on, the batch waits for `next`.
    pub fn begin(&mut self, next: Wait, now: Duration) {
        if let Some(since) = self.since {
            let spent = &mut self.spent_us[self.now as usize];
            *spent = spent.saturating_add(micros(now.saturating_sub(since)));
        }
        self.has_lacked_leader |= next == Wait::Leader;
        (self.now, self.since) = (next, Some(now));
    }

    /// While the batch waits for a majority: this server's own disk had the writes at `time`.
    pub fn synced(&mut self, time: Duration) {
        self.disk_us = micros(time.saturating_sub(self.since.unwrap_or(time)));
    }

    /// The milliseconds of each wait and of this server's disk, if the batch took `took`.
    pub(crate) fn millis(&self, took: Duration) -> ([u64; 4], u64) {
        let mut spent_us = self.spent_us.map(u64::from);
        let known_us: u64 = spent_us.iter().sum();
        spent_us[self.now as usize] += u64::from(micros(took)).saturating_sub(known_us);
        let majority_us = &mut spent_us[Wait::Majority as usize];
        let disk_us = u64::from(self.disk_us).min(*majority_us);
        *majority_us -= disk_us;
        (spent_us.map(|us| us / 1000), disk_us / 1000)
    }
}

fn micros(time: Duration) -> u32 {
    u32::try_from(time.as_micros()).unwrap_or(u32::MAX)
}

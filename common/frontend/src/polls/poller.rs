//! Sends a request on the port's own behalf, decodes its outcome, and schedules its repetition.
//!
//! A [`Poller`] has at most one request in flight. After a reply of the expected kind, the next
//! request is due at once. After an error or a refusal, it is due after a short delay.

use std::pin::Pin;
use std::sync::{Arc, Mutex, Weak};
use std::task::{Context, Poll};
use std::time::Duration;

use base::os::sync::locked;
use bytes::BytesMut;
use model::request::Request;
use model::request::poll::{KeysReply, PollKind, PollReply};
use model::response::Refusal;
use model::transaction::Reply;
use tokio::sync::oneshot;

use crate::batch::{Batch, BatchOrigin, FinishedBatch, FinishedFuture, Service, return_channel};

/// The delay before a failed request is retried.
const RETRY_AFTER: Duration = Duration::from_millis(50);

/// While the cluster is busy, the retry delay doubles up to this limit, so that retries do not keep
/// it busy.
const MAX_RETRY_DELAY: Duration = Duration::from_millis(800);

/// A request that the port makes on behalf of its clients.
#[derive(Debug)]
pub struct Call {
    pub(super) request: Request,
    /// Set if a blocking command wants the reply. The command holds the matching `Arc`. The
    /// forwarder, which sends requests on to the leader, retries the call only while that `Arc`
    /// exists.
    pub(super) interest: Option<Weak<()>>,
    /// See [`Batch::leader_wait_deadline`].
    pub(super) lapses_after: Option<Duration>,
}

impl Call {
    pub(super) fn new(request: impl Into<Request>) -> Self {
        Call { request: request.into(), interest: None, lapses_after: None }
    }
    /// Returns whether a waiter wants the reply to this call, which supersedes its earlier calls.
    pub fn wants_reply(&self) -> bool {
        self.interest.is_some()
    }

    /// Converts the call to a batch that has the default time limit and returns to `origin`.
    pub fn into_batch(self, origin: Arc<dyn BatchOrigin>) -> Box<Batch> {
        // Count a pop as 0 bytes, because it shares memory that its connection already holds. If
        // its bytes were counted, large batches of other clients could use up the capacity for
        // requests that wait for a new leader, and the pop would be refused.
        let is_pop = self.interest.is_some() && self.request.is_write();
        let bytes = match self.request.transaction() {
            Some(_) if is_pop => 0,
            Some(transaction) => transaction.body().len(),
            None => self.request.poll().map_or(0, |poll| poll.bytes()),
        };
        let requests = vec![self.request];
        let mut batch = Batch::new(requests, BytesMut::new(), bytes, origin);
        batch.interest = self.interest;
        batch.lapses_after = self.lapses_after;
        batch
    }

    pub(crate) fn submit(self, service: &dyn Service, answer_within: Duration) -> FinishedFuture {
        let (origin, returning) = return_channel();
        service.call(self.into_batch(origin).with_time_limit(answer_within));
        returning
    }
}

/// The outcome of a call.
#[derive(PartialEq, Debug)]
pub(super) enum Outcome {
    /// A reply of the kind of poll that the poller expects.
    Answered(PollReply),
    /// An error reply, or a reply that the poller was not asked to decode.
    Replied(Reply),
    Refused(Refusal),
}

impl Outcome {
    pub(super) fn is_outage(&self) -> bool {
        matches!(self, Outcome::Refused(why) if why.is_outage())
    }

    /// Converts the outcome to the form in which a client receives it.
    pub(super) fn into_result(self) -> Result<Reply, Refusal> {
        match self {
            Outcome::Answered(answer) => Ok(answer.into_reply()),
            Outcome::Replied(reply) => Ok(reply),
            Outcome::Refused(why) => Err(why),
        }
    }
}

/// The retry schedule of a repeated request. It must be given only the reply to its latest call.
#[derive(Debug)]
pub(super) struct Poller {
    /// The kind of poll whose replies to decode, or `None` to leave replies undecoded.
    kind: Option<PollKind>,
    /// When to send the next call. `None` while a call is in flight, or if no more are needed.
    due_at: Option<Duration>,
    pause: Duration,
}

impl Poller {
    pub(super) fn new(now: Duration, kind: Option<PollKind>) -> Self {
        Poller { kind, due_at: Some(now), pause: RETRY_AFTER }
    }

    pub(super) fn due_at(&self) -> Option<Duration> {
        self.due_at
    }

    pub(super) fn is_due(&self, now: Duration) -> bool {
        self.due_at.is_some_and(|at| at <= now)
    }

    pub(super) fn is_sent(&self) -> bool {
        self.due_at.is_none()
    }

    pub(super) fn send(&mut self, request: impl Into<Request>) -> Call {
        self.due_at = None;
        Call::new(request)
    }

    /// Decodes the outcome of the call in flight, and schedules the next call.
    pub(super) fn handle_reply(&mut self, now: Duration, finished: FinishedBatch) -> Outcome {
        let outcome = finished.result_of_transaction().map_or_else(Outcome::Refused, |reply| {
            let answer = self.kind.and_then(|kind| PollReply::from_reply(kind, &reply));
            answer.map_or(Outcome::Replied(reply), Outcome::Answered)
        });
        let is_busy = matches!(outcome, Outcome::Refused(Refusal::Busy));
        self.pause = if is_busy { (2 * self.pause).min(MAX_RETRY_DELAY) } else { RETRY_AFTER };
        match outcome {
            Outcome::Answered(_) => self.repeat(now),
            Outcome::Replied(_) | Outcome::Refused(_) => self.back_off(now),
        }
        outcome
    }

    pub(super) fn repeat(&mut self, now: Duration) {
        self.due_at = Some(now);
    }

    pub(super) fn back_off(&mut self, now: Duration) {
        self.due_at = Some(now + self.pause);
    }

    pub(super) fn stop(&mut self) {
        self.due_at = None;
    }
}

/// A waiter's call that is in flight.
pub(crate) struct PendingCall {
    receipt: Option<oneshot::Receiver<KeysReply>>,
    pub(crate) reply: FinishedFuture,
}

/// Passes a call's receipt and its final reply to the [`PendingCall`], on separate channels.
struct Origin {
    receipt: Mutex<Option<oneshot::Sender<KeysReply>>>,
    reply: Arc<dyn BatchOrigin>,
}

impl BatchOrigin for Origin {
    fn finish(&self, finished: FinishedBatch) {
        self.reply.finish(finished);
    }

    fn take_receipt(&self, receipt: &KeysReply) -> bool {
        locked(&self.receipt).take().is_some_and(|to| to.send(receipt.clone()).is_ok())
    }
}

impl PendingCall {
    pub(crate) fn submit(call: Call, service: &dyn Service, within: Duration) -> Self {
        let (back, reply) = return_channel();
        let (sender, receipt) = oneshot::channel();
        let origin = Origin { receipt: Some(sender).into(), reply: back };
        service.call(call.into_batch(Arc::new(origin)).with_time_limit(within));
        PendingCall { receipt: Some(receipt), reply }
    }

    /// Returns the call's receipt once it has arrived. A receipt is the leader's early notice that
    /// it has queued a blocking command. Most calls never get one.
    pub(crate) fn poll_receipt(&mut self, cx: &mut Context<'_>) -> Option<KeysReply> {
        let Poll::Ready(receipt) = Pin::new(self.receipt.as_mut()?).poll(cx) else { return None };
        self.receipt = None;
        receipt.ok()
    }
}

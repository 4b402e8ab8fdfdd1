//! Waits for the events of a watch on behalf of a connection.
//!
//! A *watch* follows the changes under a key prefix, and is unrelated to Redis's `WATCH` command.
//! Each of its requests, such as an `XREAD` or a poll for events, is a *step*.
//!
//! The watcher sends polls to the service one after another, until one returns something for the
//! client or the client's timeout expires. Replies go to the connection's task and not directly to
//! its socket, so a client that disconnects frees its connection immediately, even while a server
//! still holds its poll.

use std::sync::Arc;
use std::time::{Duration, Instant};

use model::item::EventId;
use model::limits::MAX_POLL_WAIT;
use model::request::Request;
use model::request::poll::{EventsPoll, EventsReply, Poll, PollKind, PollReply};
use model::response::{Refusal, Response};
use model::transaction::{Reply, Transaction};
use protocol::resp::Xread;
use protocol::{Protocol, Replies};
use tokio::sync::Semaphore;

use super::poller::{Outcome, Poller};
use crate::batch::Service;

/// A poll counts as overdue this long after its wait should have ended. This can happen after a
/// failover, when the poll is sent to another server and starts its wait again.
const OVERDUE_AFTER: Duration = Duration::from_millis(250);

/// Limits the number of concurrent multi-page listings in a process, because each may accumulate a
/// reply of the maximum size.
static LONG_LISTINGS: Semaphore = Semaphore::const_new(2);

/// A connection's last `XREAD` that found nothing, and how far it searched. The client repeats the
/// same id, but the next `XREAD` need not search that range again.
pub(crate) type LastRead = Option<Box<(Xread, EventId)>>;

/// Answers one step of a watch.
pub(crate) struct Watcher {
    service: Arc<dyn Service>,
    reply_timeout: Duration,
    /// How long to keep retrying a request that is refused because of an outage.
    max_pause: Duration,
    began: Instant,
    poller: Poller,
    last_read: LastRead,
}

/// Returns whether this step of a watch may wait for an event.
pub(crate) fn may_wait(transaction: &Transaction) -> bool {
    match Xread::of(transaction) {
        Some(read) => read.is_ok_and(|read| !read.block.is_zero() && read.listing().is_none()),
        None => {
            matches!(Poll::from_transaction(transaction), Some(Ok(Poll::Events(poll))) if !poll.wait.is_zero())
        }
    }
}

impl Watcher {
    pub(crate) fn new(
        service: Arc<dyn Service>,
        (reply_timeout, max_pause): (Duration, Option<Duration>),
        last_read: LastRead,
    ) -> Self {
        let poller = Poller::new(Duration::ZERO, None);
        let max_pause = max_pause.unwrap_or_default();
        Watcher { service, reply_timeout, max_pause, began: Instant::now(), poller, last_read }
    }

    /// Runs `step` and returns the reply for the client. A client that sends polls itself gets
    /// their replies undecoded.
    pub(crate) async fn answer(mut self, step: Transaction) -> (Replies, LastRead) {
        let outcome = match (Xread::of(&step), Poll::from_transaction(&step)) {
            (Some(Ok(read)), _) => match self.read(read).await {
                Ok(entries) => return (entries, self.last_read),
                Err(outcome) => outcome,
            },
            (Some(Err(error)), _) | (_, Some(Err(error))) => Outcome::Replied(error),
            (None, Some(Ok(Poll::Events(poll)))) => self.poll(&poll).await,
            (None, _) => self.send_with_retries(Ok(step.clone().into())).await,
        };
        (encode(&step, &outcome.into_result()), self.last_read)
    }

    /// Returns the entries for an `XREAD`, or the outcome to send to the client instead.
    async fn read(&mut self, mut read: Xread) -> Result<Replies, Outcome> {
        // A listing returns existing keys instead of events. Fetch pages until the reply is
        // complete. Only a listing that needs a second page takes a permit.
        if let Some(mut listing) = read.listing() {
            let mut permit = None;
            loop {
                let answer = self
                    .send_with_retries(listing.request().map(Request::from))
                    .await
                    .into_result()
                    .map_err(Outcome::Refused)?;
                if let Some(entries) = listing.handle(answer).map_err(Outcome::Replied)? {
                    return Ok(entries);
                }
                if permit.is_none() {
                    permit = LONG_LISTINGS.acquire().await.ok();
                }
            }
        }
        self.poller = Poller::new(Duration::ZERO, Some(PollKind::Events));
        // Resolve `$` only once. A retried poll would resolve it at a later position and skip
        // events.
        if read.has_unresolved_ids() {
            let latest = EventsPoll { db: read.poll().db, ..EventsPoll::default() };
            read.resolve_ids(self.events(&latest).await?.through);
        }
        let mut poll = read.poll();
        if let Some(last) = self.last_read.take().filter(|last| read.reads_same_events(&last.0)) {
            poll.after = last.1;
        }

        // Poll until there are entries, or the watch has caught up and `BLOCK` has expired.
        loop {
            let left = read.block.saturating_sub(self.began.elapsed()).min(MAX_POLL_WAIT);
            poll.wait = Duration::from_millis(left.as_micros().div_ceil(1000) as u64);
            let polled = self.events(&poll).await?;
            if let Some(entries) = read.encode_events(&polled).map_err(Outcome::Replied)? {
                return Ok(entries.into());
            }
            poll.after = polled.through;
            if polled.is_current && self.began.elapsed() >= read.block {
                self.last_read = Some(Box::new((read, poll.after)));
                return Err(Outcome::Replied(Reply::NilArray));
            }
        }
    }

    async fn events(&mut self, poll: &EventsPoll) -> Result<EventsReply, Outcome> {
        let outcome = self.poll(poll).await;
        let Outcome::Answered(PollReply::Events(answer)) = outcome else { return Err(outcome) };
        Ok(answer)
    }

    /// Sends a poll. If a failover has used up its waiting time, sends a non-waiting poll instead.
    async fn poll(&mut self, poll: &EventsPoll) -> Outcome {
        // A poll that may wait is sent only once, because each retry would restart its wait. Its
        // outcome is returned unless:
        //
        // - the poll is overdue,
        // - it was refused because there is no leader, or
        // - it was refused because of another kind of outage, and `max_pause` allows retries.
        //
        // In those cases, and if the poll has no wait, send a non-waiting poll with retries.
        if !poll.wait.is_zero()
            && let waiting = self.send_once(request_of(poll.clone()))
            && let Ok(answer) = tokio::time::timeout(poll.wait + OVERDUE_AFTER, waiting).await
            && answer != Outcome::Refused(Refusal::NoLeader)
            && (self.max_pause.is_zero() || !answer.is_outage())
        {
            return answer;
        }
        self.send_with_retries(request_of(EventsPoll { wait: Duration::ZERO, ..poll.clone() }))
            .await
    }

    /// Sends a request, and retries it during an outage.
    async fn send_with_retries(&mut self, request: Result<Request, Reply>) -> Outcome {
        let until = self.began.elapsed() + self.max_pause;
        loop {
            let outcome = self.send_once(request.clone()).await;
            let again = self.poller.due_at().filter(|at| outcome.is_outage() && *at < until);
            let Some(again) = again else { return outcome };
            tokio::time::sleep(again.saturating_sub(self.began.elapsed())).await;
        }
    }

    /// Sends a request once. If `request` is an error, returns that as the reply.
    async fn send_once(&mut self, request: Result<Request, Reply>) -> Outcome {
        let call = match request {
            Ok(request) => self.poller.send(request),
            Err(error) => return Outcome::Replied(error),
        };
        let finished = call.submit(&*self.service, self.reply_timeout).await;
        self.poller.handle_reply(self.began.elapsed(), finished)
    }
}

fn request_of(poll: EventsPoll) -> Result<Request, Reply> {
    Ok(Poll::Events(poll.within_limits()?).into())
}

/// Encodes the reply to `transaction` in its client's protocol.
pub(crate) fn encode(transaction: &Transaction, answer: &Result<Reply, Refusal>) -> Replies {
    let request = [Request::Transaction(transaction.clone())];
    let mut out = Replies::default();
    let response = answer.as_ref().map_or_else(|why| Response::Refused(*why), Response::Replied);
    Protocol::from_requests(&request).encode(&request[0], response, &mut out);
    out
}

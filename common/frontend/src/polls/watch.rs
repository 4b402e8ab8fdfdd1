//! A connection that waits for the events of a watch.
//!
//! It sends its service one poll after the other, until one has something for the client or the
//! client's time is up. The polls return to the connection's task, and not to its socket. So a client
//! that leaves frees its connection at once, while a server still has its poll.

use std::sync::Arc;
use std::time::{Duration, Instant};

use model::limits::MAX_POLL_WAIT;
use model::operation::EventId;
use model::request::Request;
use model::request::poll::{Answer, EventsAnswer, EventsPoll, Poll, PollKind};
use model::response::{Refusal, Response};
use model::transaction::{Reply, Transaction};
use protocol::resp::Xread;
use protocol::{Protocol, Replies};
use tokio::sync::Semaphore;

use super::poller::{Outcome, Poller};
use crate::batch::Service;

/// A poll is overdue this long after the end of its wait. It may have begun anew at another server.
const OVERDUE_AFTER: Duration = Duration::from_millis(250);

/// Listings of several pages take turns in a process, as each may collect the largest reply.
static LONG_LISTINGS: Semaphore = Semaphore::const_new(2);

/// The last `XREAD` of a connection that found nothing, and how far it has looked. The client's id
/// stays the same, but the next one need not look there again.
pub(crate) type LastRead = Option<Box<(Xread, EventId)>>;

/// Answers one step of a watch.
pub(crate) struct Watcher {
    service: Arc<dyn Service>,
    answer_within: Duration,
    /// How long it repeats a request that an outage has refused.
    max_pause: Duration,
    began: Instant,
    poller: Poller,
    last_read: LastRead,
}

/// Whether a step of a watch may wait for an event.
pub(crate) fn may_wait(transaction: &Transaction) -> bool {
    match Xread::of(transaction) {
        Some(read) => read.is_ok_and(|read| !read.block.is_zero() && read.listing().is_none()),
        None => {
            matches!(Poll::of(transaction), Some(Ok(Poll::Events(poll))) if !poll.wait.is_zero())
        }
    }
}

impl Watcher {
    pub(crate) fn new(
        service: Arc<dyn Service>,
        (answer_within, max_pause): (Duration, Option<Duration>),
        last_read: LastRead,
    ) -> Self {
        let poller = Poller::new(Duration::ZERO, None);
        let max_pause = max_pause.unwrap_or_default();
        Watcher { service, answer_within, max_pause, began: Instant::now(), poller, last_read }
    }

    /// The reply for the client. One that sends polls itself gets their replies undecoded.
    pub(crate) async fn answer(mut self, step: Transaction) -> (Replies, LastRead) {
        let outcome = match (Xread::of(&step), Poll::of(&step)) {
            (Some(Ok(read)), _) => match self.read(read).await {
                Ok(entries) => return (entries, self.last_read),
                Err(outcome) => outcome,
            },
            (Some(Err(error)), _) | (_, Some(Err(error))) => Outcome::Replied(error),
            (None, Some(Ok(Poll::Events(poll)))) => self.poll(&poll).await,
            (None, _) => self.ask(Ok(step.clone().into())).await,
        };
        (encode(&step, &outcome.into_result()), self.last_read)
    }

    /// The entries for an `XREAD`, or what its client gets instead.
    async fn read(&mut self, mut read: Xread) -> Result<Replies, Outcome> {
        if let Some(mut listing) = read.listing() {
            let mut permit = None;
            loop {
                let answer = self
                    .ask(listing.request().map(Request::from))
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
        // Resolve `$` once: a repeated poll would resolve it later, and skip events.
        if read.needs_now() {
            read.set_now(self.events(&EventsPoll::default()).await?.through);
        }
        let mut poll = read.poll();
        if let Some(last) = self.last_read.take().filter(|last| read.repeats(&last.0)) {
            poll.after = last.1;
        }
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

    async fn events(&mut self, poll: &EventsPoll) -> Result<EventsAnswer, Outcome> {
        let outcome = self.poll(poll).await;
        let Outcome::Answered(Answer::Events(answer)) = outcome else { return Err(outcome) };
        Ok(answer)
    }

    /// Sends a poll. If a failover has used up its time, one that does not wait takes its place.
    async fn poll(&mut self, poll: &EventsPoll) -> Outcome {
        if !poll.wait.is_zero()
            && let waiting = self.ask_once(request_of(poll.clone()))
            && let Ok(answer) = tokio::time::timeout(poll.wait + OVERDUE_AFTER, waiting).await
            && answer != Outcome::Refused(Refusal::NoLeader)
            && (self.max_pause.is_zero() || !answer.is_outage())
        {
            return answer;
        }
        self.ask(request_of(EventsPoll { wait: Duration::ZERO, ..poll.clone() })).await
    }

    /// Sends a request, also again during an outage.
    async fn ask(&mut self, request: Result<Request, Reply>) -> Outcome {
        let until = self.began.elapsed() + self.max_pause;
        loop {
            let outcome = self.ask_once(request.clone()).await;
            let again = self.poller.due_at().filter(|at| outcome.is_outage() && *at < until);
            let Some(again) = again else { return outcome };
            tokio::time::sleep(again.saturating_sub(self.began.elapsed())).await;
        }
    }

    /// Sends a request, unless there is an error in its place.
    async fn ask_once(&mut self, request: Result<Request, Reply>) -> Outcome {
        let call = match request {
            Ok(request) => self.poller.send(request),
            Err(error) => return Outcome::Replied(error),
        };
        let finished = call.submit(&*self.service, self.answer_within).await;
        self.poller.handle_answer(self.began.elapsed(), finished)
    }
}

fn request_of(poll: EventsPoll) -> Result<Request, Reply> {
    Ok(Poll::Events(poll.within_limits()?).into())
}

/// The bytes for the client of a transaction.
pub(crate) fn encode(transaction: &Transaction, answer: &Result<Reply, Refusal>) -> Replies {
    let request = [Request::Transaction(transaction.clone())];
    let mut out = Replies::default();
    let response = answer.as_ref().map_or_else(|why| Response::Refused(*why), Response::Replied);
    Protocol::of_requests(&request).encode(&request[0], response, &mut out);
    out
}

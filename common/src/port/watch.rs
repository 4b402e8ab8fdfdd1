//! A connection that waits for the events of a watch.
//!
//! It sends its service one poll after the other, until one has something for the client or the
//! client's time is up. The polls return to the connection's task, and not to its socket. So a client
//! that leaves frees its connection at once, while a server still has its poll.

use std::time::{Duration, Instant};

use bytes::BytesMut;
use model::limits::MAX_POLL_WAIT;
use model::operation::EventId;
use model::request::Request;
use model::request::poll::{EventsAnswer, EventsPoll, Poll};
use model::response::Response;
use model::response::refusal::Refusal;
use model::transaction::{Reply, Transaction};
use tokio::sync::Semaphore;

use super::Service;
use super::batch::{Batch, way_back};
use crate::protocol::resp::Xread;
use crate::protocol::{Protocol, Replies, memcached};

/// A poll is overdue this long after the end of its wait. It may have begun anew at another server.
const OVERDUE_AFTER: Duration = Duration::from_millis(250);

/// Listings of several pages take turns in a process, as each may collect the largest reply.
static LONG_LISTINGS: Semaphore = Semaphore::const_new(2);

/// The last `XREAD` of a connection that found nothing, and how far it has looked. The client's id
/// stays the same, but the next one need not look there again.
pub(super) type LookedAt = Option<Box<(Xread, EventId)>>;

/// Answers the steps of watches for one connection.
pub(super) struct Watcher<'a> {
    pub(super) service: &'a dyn Service,
    pub(super) answer_within: Duration,
    pub(super) looked_at: &'a mut LookedAt,
}

/// The answer to a step of a watch, unless that is the events of an `XREAD`.
type Answer = Result<Reply, Refusal>;

/// Whether a step of a watch may wait for an event.
pub(super) fn may_wait(transaction: &Transaction) -> bool {
    match Xread::of(transaction) {
        Some(read) => read.is_ok_and(|read| !read.block.is_zero() && read.listing().is_none()),
        None => {
            matches!(Poll::of(transaction), Some(Ok(Poll::Events(poll))) if !poll.wait.is_zero())
        }
    }
}

impl Watcher<'_> {
    /// The answer to a step of a watch.
    pub(super) async fn answer(mut self, transaction: &Transaction) -> Replies {
        let answer = match (Xread::of(transaction), Poll::of(transaction)) {
            (Some(Ok(read)), _) => match self.read(read).await {
                Ok(entries) => return entries,
                Err(answer) => answer,
            },
            (Some(Err(error)), _) | (_, Some(Err(error))) => Ok(error),
            (None, Some(Ok(Poll::Events(poll)))) => self.poll(&poll).await,
            (None, _) => self.ask(Ok(transaction.clone())).await,
        };
        encode(transaction, &answer)
    }

    async fn read(&mut self, mut read: Xread) -> Result<Replies, Answer> {
        if let Some(mut listing) = read.listing() {
            let mut permit = None;
            loop {
                let answer = self.ask(listing.request()).await.map_err(Err)?;
                if let Some(entries) = listing.handle(answer).map_err(Ok)? {
                    return Ok(entries);
                }
                if permit.is_none() {
                    permit = LONG_LISTINGS.acquire().await.ok();
                }
            }
        }
        let began = Instant::now();
        // This takes a poll of its own, as one that is sent again would have another present.
        if read.needs_now() {
            read.set_now(
                parsed(self.poll(&EventsPoll::default()).await, EventsAnswer::of)?.through,
            );
        }
        let mut poll = read.poll();
        if let Some(last) = self.looked_at.take().filter(|last| read.repeats(&last.0)) {
            poll.after = last.1;
        }
        loop {
            let left = read.block.saturating_sub(began.elapsed()).min(MAX_POLL_WAIT);
            poll.wait = Duration::from_millis(left.as_micros().div_ceil(1000) as u64);
            let polled = parsed(self.poll(&poll).await, EventsAnswer::of)?;
            if let Some(entries) = read.encode_events(&polled).map_err(Ok)? {
                return Ok(entries.into());
            }
            poll.after = polled.through;
            if polled.is_current && began.elapsed() >= read.block {
                *self.looked_at = Some(Box::new((read, poll.after)));
                return Err(Ok(Reply::NilArray));
            }
        }
    }

    /// Sends a poll. If a failover has used up its time, one that does not wait takes its place.
    async fn poll(&self, poll: &EventsPoll) -> Answer {
        if !poll.wait.is_zero()
            && let waiting = self.ask(poll.transaction())
            && let Ok(answer) = tokio::time::timeout(poll.wait + OVERDUE_AFTER, waiting).await
            && answer != Err(Refusal::NoLeader)
        {
            return answer;
        }
        self.ask(EventsPoll { wait: Duration::ZERO, ..poll.clone() }.transaction()).await
    }

    /// Sends a transaction, unless there is an error in its place.
    async fn ask(&self, transaction: Result<Transaction, Reply>) -> Answer {
        let transaction = match transaction {
            Ok(transaction) => transaction,
            Err(error) => return Ok(error),
        };
        let (bytes, (back, finished)) = (transaction.body().len(), way_back());
        let batch =
            Batch::new(vec![Request::Transaction(transaction)], BytesMut::new(), bytes, back);
        self.service.call(batch.within(self.answer_within));
        let finished = finished.await.ok().filter(|finished| finished.complete);
        memcached::result_of_transaction(&finished.ok_or(Refusal::NoLeader)?.out.into_text())
    }
}

/// The bytes for the client of a transaction.
pub(super) fn encode(transaction: &Transaction, answer: &Answer) -> Replies {
    let (request, mut out) = ([Request::Transaction(transaction.clone())], Replies::default());
    let response = answer.as_ref().map_or_else(|why| Response::Refused(*why), Response::Replied);
    Protocol::of_requests(&request).encode(&request[0], response, &mut out);
    out
}

/// What `of` reads in an answer. Any other answer is an error for the client.
fn parsed<T>(answer: Answer, of: fn(&Reply) -> Option<T>) -> Result<T, Answer> {
    answer.as_ref().ok().and_then(of).ok_or(answer)
}

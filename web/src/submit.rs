//! Hands the HTTP port's requests to a node's [`Service`], as a client's connection would.
//!
//! A service may answer only the first requests of a batch. A load balancer does that when the
//! later ones need another shard. The remaining requests are then submitted as the next batch.

use std::collections::VecDeque;
use std::time::Duration;

use bytes::{Bytes, BytesMut};
use frontend::{Batch, Service, return_channel};
use model::limits::{MAX_BATCH_BYTES, MAX_BATCH_REQUESTS};
use model::request::Request;
use protocol::Replies;
use tokio::time::{Instant, sleep, timeout};

/// How long after its deadline a batch is abandoned. The node replies sooner unless its thread is
/// busy, as when a starting server reads its disk.
const REPLY_MARGIN: Duration = Duration::from_millis(500);

/// The pause before resubmitting a batch that was given back without any request executed.
const RETRY_INTERVAL: Duration = Duration::from_millis(10);

/// Sends `requests` to `service`, and returns their replies one after another, or `None` if any of
/// them gets no reply in time.
pub(crate) async fn submit(service: &dyn Service, requests: Vec<Request>) -> Option<Bytes> {
    let mut pending = VecDeque::from(requests);
    let mut replies = Replies::default();
    let mut progressed_at = Instant::now();
    while !pending.is_empty() {
        let (requests, bytes) = take_batch(&mut pending);
        let (origin, finished) = return_channel();
        let batch = Batch::new(requests, BytesMut::new(), bytes, origin)
            .with_waited(progressed_at.elapsed());
        let time_left = Some(batch.time_left()).filter(|left| !left.is_zero())?;
        service.call(batch);
        let finished = timeout(time_left + REPLY_MARGIN, finished).await.ok()?;
        if !finished.complete {
            return None;
        } else if finished.is_given_back() {
            sleep(RETRY_INTERVAL).await;
        } else {
            progressed_at = Instant::now();
        }
        replies.join(finished.out);
        finished.rest.requests.into_iter().rev().for_each(|request| pending.push_front(request));
    }
    Some(replies.into_text().freeze())
}

/// Removes as many requests from the front of `pending` as a connection puts into one batch. Returns
/// them with the size of their transactions.
fn take_batch(pending: &mut VecDeque<Request>) -> (Vec<Request>, usize) {
    let (mut requests, mut bytes) = (Vec::new(), 0);
    while requests.len() < MAX_BATCH_REQUESTS
        && bytes < MAX_BATCH_BYTES
        && let Some(request) = pending.pop_front()
    {
        bytes += request.transaction().map_or(0, |it| it.body().len());
        requests.push(request);
    }
    (requests, bytes)
}

#[cfg(test)]
mod tests {
    use std::sync::atomic::{AtomicUsize, Ordering};

    use model::request::DeferredCount;
    use model::response::Response;

    use super::*;

    /// Answers at most this many requests of its nth batch, and defers the others.
    struct Partial(fn(usize) -> usize, AtomicUsize);

    impl Service for Partial {
        fn call(&self, mut batch: Box<Batch>) {
            assert!(batch.requests.len() <= MAX_BATCH_REQUESTS);
            let count = self.0(self.1.fetch_add(1, Ordering::Relaxed)).min(batch.requests.len());
            batch.defer(DeferredCount { requests: batch.requests.len() - count, keys: 0 });
            (0..count).for_each(|position| batch.responder(position).send(Response::Done));
            batch.finish();
        }
    }

    #[tokio::test]
    async fn deferred_requests_are_submitted_again_in_order() {
        let lines = Vec::from_iter((0..600).map(|number| format!("{number}\r\n")));
        let requests = lines.iter().map(|line| Request::Replied(line.clone().into())).collect();
        let service = Partial(|nth| [7, 0, 1000][nth % 3], AtomicUsize::new(0));
        assert_eq!(submit(&service, requests).await, Some(lines.concat().into()));
    }

    #[tokio::test]
    async fn a_request_that_is_always_given_back_times_out() {
        let service = Partial(|_| 0, AtomicUsize::new(0));
        assert_eq!(submit(&service, vec![Request::Version]).await, None);
    }
}

//! The task that runs a hub: it takes the requests to the service, and keeps the time.

use std::future::poll_fn;
use std::pin::{Pin, pin};
use std::sync::Arc;
use std::task::Poll;
use std::time::Duration;

use bytes::BytesMut;
use model::request::Request;
use model::response::refusal::Refusal;
use tokio::sync::oneshot;
use tokio::task::JoinSet;
use tokio::time::Instant;
use tokio_util::sync::CancellationToken;

use super::{Channels, Ticket};
use crate::port::batch::way_back;
use crate::port::{Batch, Finished, PortConfig, Service};
use crate::protocol::memcached;

/// A port that stops has this long to tell the cluster that its subscribers are gone.
const LEAVE_WITHIN: Duration = Duration::from_millis(200);

/// The task ends when this is dropped.
pub(in crate::port) struct Runner {
    task: JoinSet<()>,
    stop: CancellationToken,
}

impl Runner {
    pub(in crate::port) fn start(config: &PortConfig, service: Arc<dyn Service>) -> Runner {
        let mut task = JoinSet::new();
        let stop = CancellationToken::new();
        task.spawn(run(config.channels.clone(), service, config.answer_within, stop.clone()));
        Runner { task, stop }
    }

    /// Call it once the connections are closed.
    pub(in crate::port) async fn stop(mut self) {
        self.stop.cancel();
        let _ = tokio::time::timeout(LEAVE_WITHIN, self.task.join_next()).await;
    }
}

async fn run(
    channels: Channels,
    service: Arc<dyn Service>,
    answer_within: Duration,
    stop: CancellationToken,
) {
    let began = Instant::now();
    let mut sent: Vec<(Ticket, oneshot::Receiver<Finished>)> = Vec::new();
    let mut timer = pin!(tokio::time::sleep_until(began));
    let mut stopped = pin!(stop.cancelled());
    let waker = poll_fn(|cx| Poll::Ready(cx.waker().clone())).await;
    channels.hub().waker = waker;
    poll_fn(|cx| {
        let now = began.elapsed();
        sent.retain_mut(|(ticket, back)| {
            let Poll::Ready(finished) = Pin::new(back).poll(cx) else { return true };
            let finished = finished.ok().filter(|it| it.complete).ok_or(Refusal::NoLeader);
            let answer =
                finished.and_then(|it| memcached::result_of_transaction(&it.out.into_text()));
            channels.handle_answer(now, *ticket, answer);
            false
        });
        while let Some((ticket, transaction)) = channels.poll(now) {
            let (origin, back) = way_back();
            let bytes = transaction.body().len();
            let requests = vec![Request::Transaction(transaction)];
            service
                .call(Batch::new(requests, BytesMut::new(), bytes, origin).within(answer_within));
            sent.push((ticket, back));
            cx.waker().wake_by_ref();
        }
        if let Some(at) = channels.timeout() {
            timer.as_mut().reset(began + at);
            if at <= now || timer.as_mut().poll(cx).is_ready() {
                cx.waker().wake_by_ref();
            }
        }
        let is_idle = channels.hub().is_idle();
        if is_idle { stopped.as_mut().poll(cx) } else { Poll::Pending }
    })
    .await;
}

//! The task that runs a hub: it takes the requests to the service, and keeps the time.

use std::future::poll_fn;
use std::pin::{Pin, pin};
use std::sync::Arc;
use std::task::Poll;
use std::time::Duration;

use tokio::time::Instant;
use tokio_util::sync::CancellationToken;

use super::{Channels, HubRequest};
use crate::batch::{Returning, Service};

/// Runs until `stop` is cancelled and the hub has nothing left to tell the cluster.
pub(crate) async fn run_hub(
    channels: Channels,
    service: Arc<dyn Service>,
    answer_within: Duration,
    stop: CancellationToken,
) {
    let began = Instant::now();
    let mut sent: Vec<(HubRequest, Returning)> = Vec::new();
    let mut timer = pin!(tokio::time::sleep_until(began));
    let mut stopped = pin!(stop.cancelled());
    let waker = poll_fn(|cx| Poll::Ready(cx.waker().clone())).await;
    channels.hub().waker = waker;
    poll_fn(|cx| {
        let now = began.elapsed();
        sent.retain_mut(|(request, back)| {
            let Poll::Ready(finished) = Pin::new(back).poll(cx) else { return true };
            channels.handle_answer(now, *request, finished);
            false
        });
        while let Some((request, call)) = channels.poll(now) {
            sent.retain(|(earlier, _)| *earlier != request);
            sent.push((request, call.submit(&*service, answer_within)));
            cx.waker().wake_by_ref();
        }
        if let Some(at) = channels.timeout() {
            timer.as_mut().reset(began + at);
            if at <= now || timer.as_mut().poll(cx).is_ready() {
                cx.waker().wake_by_ref();
            }
        }
        let is_done = channels.hub().is_done();
        if is_done { stopped.as_mut().poll(cx) } else { Poll::Pending }
    })
    .await;
}

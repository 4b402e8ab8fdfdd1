//! The subscribers of a port. They share one *hub*, a state machine without a socket or a clock.
//!
//! ```text
//! connection -- change --> hub -- registration --> leader --> log --> ring
//! connection <-- mail ---- hub <-- poll: messages and markers --------+
//! ```
//!
//! **Invariants.**
//!
//! - The hub's cursor passes each message of the ring once. If it cannot, all subscribers are
//!   [dismissed](Dismissal).
//! - A change takes effect when the cursor passes the marker of its registration. So a subscriber
//!   gets every message that was published after its reply, and none from before its command.
//! - Who may have wanted a message that the ring has omitted is dismissed, and nobody else.
//! - Without subscribers, the hub sends nothing.
//!
//! | file | contents |
//! | --- | --- |
//! | `hub` | the cursor, and the requests to the leader |
//! | `subscribers` | who has subscribed to what, and what the cluster must be told |
//! | `pending` | requests that must not overtake a subscription |

mod hub;
pub(crate) mod pending;
mod subscribers;
#[cfg(test)]
mod tests;

use std::future::poll_fn;
use std::hash::{BuildHasher, RandomState};
use std::pin::{Pin, pin};
use std::sync::{Arc, Mutex, MutexGuard};
use std::task::{Poll, Waker};
use std::time::Duration;

use base::os::sync::locked;
use bytes::Bytes;
use tokio::time::Instant;
use tokio_util::sync::CancellationToken;

use super::poller::Call;
use crate::batch::{Finished, Returning, Service};
use hub::Hub;

pub use hub::HubRequest;
pub use protocol::{Change, Topic};
pub use subscribers::{Departure, Dismissal, Mail};

/// The hub of a port. Clones share it. Its times count from any fixed moment.
#[derive(Clone)]
pub struct Channels(Arc<Mutex<Hub>>);

impl Channels {
    /// A hub with an id that no other hub of the cluster has ever had.
    pub fn new(id: u64) -> Self {
        Channels(Arc::new(Mutex::new(Hub::new(format!("{id:016x}").into()))))
    }

    /// Adds a client of a user with this prefix. `waker` is woken when it has mail.
    pub fn join(&self, prefix: Bytes, waker: Waker) -> Subscriber {
        Subscriber { id: self.hub().subscribers.join(prefix, waker), channels: self.clone() }
    }

    /// Adds a subscriber of the process before this one. All of them come before the first poll, and
    /// before any other client. The departure stays valid for yet another process.
    pub fn adopt(&self, departure: &mut Departure) -> Subscriber {
        Subscriber { id: self.hub().adopt(departure), channels: self.clone() }
    }

    /// Delivers some messages, and returns the next request for the service, which needs a batch of
    /// its own. Call it until there is none: after each answer, each [change](Subscriber::change),
    /// each dropped subscriber, and at the [timeout](Channels::timeout).
    pub fn poll(&self, now: Duration) -> Option<(HubRequest, Call)> {
        self.hub().poll(now)
    }

    /// Takes the answer to the latest call for `request`. Drop the answers to earlier ones.
    pub fn handle_answer(&self, now: Duration, request: HubRequest, finished: Finished) {
        match request {
            HubRequest::Registration => self.hub().handle_registered(now, finished),
            HubRequest::Poll => self.hub().handle_polled(now, finished),
        }
    }

    /// When to poll again at the latest. It may be in the past.
    pub fn timeout(&self) -> Option<Duration> {
        self.hub().timeout()
    }

    fn hub(&self) -> MutexGuard<'_, Hub> {
        locked(&self.0)
    }
}

impl Default for Channels {
    /// A hub with a random id.
    fn default() -> Self {
        Channels::new(RandomState::new().hash_one(()))
    }
}

impl std::fmt::Debug for Channels {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Channels").finish_non_exhaustive()
    }
}

/// A client of a hub. Its subscriptions end when this is dropped.
#[derive(Debug)]
pub struct Subscriber {
    channels: Channels,
    id: usize,
}

impl Subscriber {
    /// Asks for a change. The last one must have [taken effect](Mail::is_changing).
    pub fn change(&self, change: Change) {
        let mut hub = self.channels.hub();
        hub.subscribers.change(self.id, change);
        hub.waker.wake_by_ref();
    }

    /// Takes the client's pending output.
    ///
    /// # Errors
    /// The subscriber was dropped.
    pub fn take(&self) -> Result<Mail, Dismissal> {
        self.channels.hub().subscribers.take(self.id)
    }

    /// Sets how much mail may wait in the hub before the subscriber is dismissed.
    pub(crate) fn set_max_unread_bytes(&self, bytes: usize) {
        self.channels.hub().subscribers.clients[self.id].max_unread_bytes = Some(bytes);
    }

    /// From now on, `waker` is woken when it has mail.
    pub fn set_waker(&self, waker: Waker) {
        self.channels.hub().subscribers.clients[self.id].waker = Some(waker);
    }

    /// Takes its last mail, and leaves its subscriptions to the next process. `None` while a change or
    /// a message is only half done, or if it was dismissed.
    pub fn depart(&self) -> Option<(Mail, Departure)> {
        self.channels.hub().depart(self.id)
    }
}

impl Drop for Subscriber {
    fn drop(&mut self) {
        let mut hub = self.channels.hub();
        hub.subscribers.leave(self.id);
        hub.waker.wake_by_ref();
    }
}

// The task that runs a hub: it takes the requests to the service, and keeps the time.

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

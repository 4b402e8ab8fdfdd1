//! Pub/Sub for a port. All of its subscribers share one *hub*, a state machine without a socket or
//! a clock.
//!
//! The cluster appends published messages to a ring buffer (the *ring*), which the hub polls. The
//! hub reports its subscriber counts in *registrations*, each of which puts a *marker* into the
//! ring. The output for a subscriber is its *mail*.
//!
//! ```text
//! connection --- subscription change ---> hub --- registration ---> leader
//!                                                                     | adds a marker
//!                                                                     v
//! connection <--------- mail ------------ hub <------ poll -------- ring
//! ```
//!
//! **Invariants.**
//!
//! - The hub's cursor passes each message of the ring exactly once. If it cannot, all subscribers
//!   are [dismissed](DropReason).
//! - A subscription change takes effect when the cursor passes the marker of its registration. A
//!   subscriber therefore gets every message published after its reply, and none published before
//!   its command.
//! - If the ring omits a message, only the subscribers that may have wanted it are dismissed.
//! - A hub without subscribers sends nothing.
//!
//! | module | contents |
//! | --- | --- |
//! | `hub` | coordinates the feeds, and decides when subscription changes take effect |
//! | `feed` | the cursor in one cluster's ring, and the requests to its leader |
//! | `local` | the replies to `PUBSUB` for cluster clients |
//! | `subscribers` | who has subscribed to what, and what must be reported to the cluster |
//! | `pending` | requests that must not overtake a subscription |

mod feed;
mod hub;
mod local;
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
use model::shards::ShardId;
use tokio::time::Instant;
use tokio_util::sync::CancellationToken;

use super::poller::Call;
use crate::batch::{FinishedBatch, FinishedFuture, Service};
use crate::introspection::LocalSubscribers;
use hub::Hub;

pub use feed::HubRequest;
pub use protocol::{Change, Topic};
pub use subscribers::{DropReason, FeedId, Mail, OWN_FEED, SavedSubscriber};

/// Carries the requests of a port's hub and tracker to the other shards of its deployment.
pub trait OtherShards: std::fmt::Debug + Send + Sync {
    /// Returns the service that forwards batches to `shard`. The service drops any batch that it
    /// cannot send, which reports a failure to the sender.
    fn service(&self, shard: ShardId) -> Arc<dyn Service>;
}

/// A handle to a port's Pub/Sub hub. Clones share the hub. Times are measured from an arbitrary
/// fixed instant.
#[derive(Clone)]
pub struct Channels(Arc<Mutex<Hub>>);

impl Channels {
    /// Creates a hub. `id` must never have been used by another hub of the cluster.
    pub fn new(id: u64) -> Self {
        Channels(Arc::new(Mutex::new(Hub::new(format!("{id:016x}").into()))))
    }

    /// Makes the hub also deliver the messages that are published on `shard`.
    pub fn add_shard(&self, shard: ShardId) {
        self.hub().ensure_feed(shard);
    }

    /// Stops fetching the messages of `shard`.
    pub fn remove_shard(&self, shard: ShardId) {
        self.hub().remove_feed(shard);
    }

    /// Sets whether the port is a replica of a shard, whose subscribers then miss the notifications
    /// that [only masters send](model::message::Message::is_sent_only_by_masters). Cluster
    /// clients subscribe at every node, and would otherwise get each of them several times.
    pub fn set_replica(&self, is_replica: bool) {
        self.hub().is_replica = is_replica;
    }

    /// Sets whether the deployment serves cluster clients, in which case some messages do not
    /// [reach other shards](model::message::Message::reaches_other_shards).
    pub fn set_cluster_clients(&self, serves_cluster_clients: bool) {
        self.hub().set_cluster_clients(serves_cluster_clients);
    }

    pub(crate) fn local_subscribers(&self) -> Arc<dyn LocalSubscribers> {
        self.0.clone()
    }

    /// Adds a client whose user has the given `prefix`. `waker` is woken when the client has mail.
    pub fn join(&self, prefix: Bytes, waker: Waker) -> Subscriber {
        Subscriber { id: self.hub().subscribers.join(prefix, waker), channels: self.clone() }
    }

    /// Adds a subscriber inherited from the previous process. All such subscribers must be added
    /// before the first poll and before any other client. `departure` remains valid for handover to
    /// yet another process.
    pub fn adopt(&self, departure: &mut SavedSubscriber) -> Subscriber {
        Subscriber { id: self.hub().adopt(departure), channels: self.clone() }
    }

    /// Delivers some messages and returns the next request for the service, which needs a batch of
    /// its own. Call this until it returns `None` after each reply, each
    /// [change](Subscriber::change), each dropped subscriber, and at the
    /// [timeout](Channels::timeout).
    pub fn poll(&self, now: Duration) -> Option<(HubRequest, Call)> {
        self.hub().poll(now)
    }

    /// Handles the reply to the latest call for `request`. The caller must discard replies to
    /// earlier calls.
    pub fn handle_reply(&self, now: Duration, request: HubRequest, finished: FinishedBatch) {
        self.hub().handle_reply(now, request, finished);
    }

    /// Returns the latest time at which `poll` must be called again. It may be in the past.
    pub fn timeout(&self) -> Option<Duration> {
        self.hub().timeout()
    }

    fn hub(&self) -> MutexGuard<'_, Hub> {
        locked(&self.0)
    }
}

impl Default for Channels {
    /// Creates a hub with a random id.
    fn default() -> Self {
        Channels::new(RandomState::new().hash_one(()))
    }
}

impl std::fmt::Debug for Channels {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Channels").finish_non_exhaustive()
    }
}

/// A client of a hub. Dropping it ends its subscriptions.
#[derive(Debug)]
pub struct Subscriber {
    channels: Channels,
    id: usize,
}

impl Subscriber {
    /// Requests a subscription change. The previous change must have [taken
    /// effect](Mail::is_changing).
    pub fn change(&self, change: Change) {
        let mut hub = self.channels.hub();
        hub.subscribers.change(self.id, change);
        hub.waker.wake_by_ref();
    }

    /// Takes the client's pending output.
    ///
    /// # Errors
    /// Returns the reason if the hub has dismissed the subscriber.
    pub fn take(&self) -> Result<Mail, DropReason> {
        self.channels.hub().subscribers.take(self.id)
    }

    /// Sets how much mail may wait in the hub before the subscriber is dismissed.
    pub(crate) fn set_max_unread_bytes(&self, bytes: usize) {
        self.channels.hub().subscribers.clients[self.id].max_unread_bytes = Some(bytes);
    }

    /// Sets the waker that is woken when the subscriber has mail.
    pub fn set_waker(&self, waker: Waker) {
        self.channels.hub().subscribers.clients[self.id].waker = Some(waker);
    }

    /// Takes the subscriber's remaining mail and releases its subscriptions for handover to the
    /// next process. Returns `None` if a change is pending, a message is partly delivered, or the
    /// subscriber was dismissed.
    pub fn depart(&self) -> Option<(Mail, SavedSubscriber)> {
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

// The task that drives a hub. It passes the hub's requests to the service and runs its timer.

/// Drives the hub until `stop` is cancelled and the hub has nothing left to report to the cluster.
pub(crate) async fn run_hub(
    channels: Channels,
    (service, other_shards): (Arc<dyn Service>, Option<Arc<dyn OtherShards>>),
    answer_within: Duration,
    stop: CancellationToken,
) {
    let began = Instant::now();
    let mut sent: Vec<(HubRequest, FinishedFuture)> = Vec::new();
    let mut timer = pin!(tokio::time::sleep_until(began));
    let mut stopped = pin!(stop.cancelled());
    let waker = poll_fn(|cx| Poll::Ready(cx.waker().clone())).await;
    channels.hub().waker = waker;
    poll_fn(|cx| {
        let now = began.elapsed();
        sent.retain_mut(|(request, back)| {
            let Poll::Ready(finished) = Pin::new(back).poll(cx) else { return true };
            channels.handle_reply(now, *request, finished);
            false
        });
        while let Some((request, call)) = channels.poll(now) {
            sent.retain(|(earlier, _)| *earlier != request);
            let target = match request.feed() {
                OWN_FEED => Some(Arc::clone(&service)),
                shard => other_shards.as_ref().map(|others| others.service(shard)),
            };
            sent.extend(target.map(|it| (request, call.submit(&*it, answer_within))));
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

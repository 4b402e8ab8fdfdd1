//! Invalidation for client-side caching. The tracking clients of a port share one *tracker*, a
//! state machine without a socket or a clock. Servers keep no state for them. Instead, each reply
//! carries a *footprint* with the keys it used and the log index it reflects, and the tracker polls
//! the leader for changed keys. For example:
//!
//! 1. A client sends `GET a`. The footprint says that `a` was read at log index 41, and the tracker
//!    records that.
//! 2. A poll reports that `a` changed at index 40. The read has seen that change, so it is ignored.
//! 3. A poll reports that `a` changed at index 43. The client gets an invalidation for `a`.
//!
//! Replies and polls can overtake each other. If the change at 43 arrives first, the footprint
//! shows that the reply is older, and the invalidation immediately follows the reply.
//!
//! A load balancer forwards requests to other shards, so its tracker polls those too. It skips them
//! while all tracking clients are cluster clients, which use only the keys of the port's own shard.
//! A reply waits for the earlier invalidations of the shards that it comes from. A reply without a
//! footprint waits for those of all shards from which its client may have cached keys.
//!
//! **Invariants.**
//!
//! - If a key changes after a tracked read, the client gets an invalidation after the reply to that
//!   read.
//! - The invalidations for a client's own changes are sent together with their replies.
//! - Whatever the tracker cannot know or store, it invalidates, so no cache stays stale for much
//!   longer than [`SILENCE_TIMEOUT`].
//! - Without tracking clients, the tracker sends nothing and holds no memory.
//!
//! | module | contents |
//! | --- | --- |
//! | `mailboxes` | the pending invalidations of each client |
//! | `prefixes` | the prefixes that clients follow in broadcast mode |
//! | `feed` | the state for one cluster, which consists of the next two |
//! | `caches` | turns footprints and changes into invalidations |
//! | `cursor` | follows the changes at the leader |

mod caches;
mod cursor;
mod feed;
mod mailboxes;
mod prefixes;
#[cfg(test)]
mod tests;

use std::future::poll_fn;
use std::pin::{Pin, pin};
use std::sync::{Arc, Mutex};
use std::task::{Poll, Waker};
use std::time::Duration;

use base::os::sync::locked;
use model::shards::{INDEX_MASK, Layout, ShardId, shard_of_index};
use model::transaction::{Footprint, Scope};
use protocol::{Invalidation, TrackingOptions};
use tokio::time::Instant;
use tokio_util::sync::CancellationToken;

use super::channels::{FeedId, OWN_FEED, OtherShards};
use super::poller::Call;
use crate::batch::{FinishedBatch, FinishedFuture, Service};
use crate::introspection::Counters;
use caches::MAX_READ_BYTES;
use feed::Feed;
use mailboxes::Mailboxes;

pub(crate) use cursor::Fence;
pub use cursor::SILENCE_TIMEOUT;

/// A handle to a port's tracker. Clones share the tracker. Times are measured from an arbitrary
/// fixed instant.
#[derive(Clone, Default)]
pub struct Tracker(Arc<Mutex<TrackerState>>);

/// The two kinds of request that a tracker sends, each with the feed that sends it.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum TrackerRequest {
    /// Asks for the next changed keys.
    Poll(FeedId),
    /// Asks for the position of the newest change.
    Probe(FeedId),
}

impl TrackerRequest {
    /// Returns the feed whose cluster must receive the request.
    pub fn feed(self) -> FeedId {
        let (TrackerRequest::Poll(feed) | TrackerRequest::Probe(feed)) = self;
        feed
    }
}

struct TrackerState {
    mailboxes: Mailboxes,
    /// The feed of the port's own cluster, followed by those of the other shards.
    feeds: Vec<Feed>,
    /// The number of the port's shard, if the port forwards requests to other shards.
    own_shard: Option<ShardId>,
    /// See [`Cache::epoch`].
    epoch: u64,
    last_fence: Fence,
    /// Wakes the task that drives the tracker.
    waker: Option<Waker>,
    counters: Option<Arc<Counters>>,
}

impl Default for TrackerState {
    fn default() -> Self {
        TrackerState {
            mailboxes: Mailboxes::default(),
            feeds: vec![Feed::new(OWN_FEED)],
            own_shard: None,
            epoch: 0,
            last_fence: Fence::default(),
            waker: None,
            counters: None,
        }
    }
}

/// Returns the feed of the cluster that `footprint` comes from, at a port of the shard `own`.
fn feed_of(own: Option<ShardId>, footprint: &Footprint) -> FeedId {
    let shard = shard_of_index(footprint.index);
    if own.is_none_or(|own| own == shard) { OWN_FEED } else { shard }
}

impl TrackerState {
    fn wake(&self) {
        self.waker.iter().for_each(Waker::wake_by_ref);
    }

    /// Records that the client `id` uses a database whose requests are forwarded.
    fn note_forwarded(&mut self, id: u64) {
        if self.mailboxes.forwarded.insert(id) {
            self.wake();
        }
    }

    /// See [`Cache::handle_replies`].
    fn handle_replies(&mut self, id: u64, epoch: Option<u64>, footprints: &[Footprint]) {
        let Some(epoch) = epoch.filter(|epoch| self.feeds[0].has_followed_since(*epoch)) else {
            return self.mailboxes.post_everything(id);
        };
        let own = self.own_shard;
        let total_bytes: usize = self.feeds.iter().map(|feed| feed.caches.table.bytes()).sum();
        let max_reserved_bytes = MAX_READ_BYTES - MAX_READ_BYTES / self.feeds.len();
        let mut handled = 0;
        for feed in self.feeds.iter_mut().filter(|feed| feed.has_followed_since(epoch)) {
            let Feed { id: feed, caches, .. } = feed;
            // A table may use the memory that the others do not, and at least an even share.
            caches.table.reserved_bytes =
                max_reserved_bytes.min(total_bytes - caches.table.bytes());
            let its = footprints.iter().filter(|it| feed_of(own, it) == *feed);
            caches.handle_footprints(&mut self.mailboxes, id, its.inspect(|_| handled += 1));
        }
        // Some replies come from a shard whose changes the tracker may have missed.
        if handled < footprints.len() {
            self.mailboxes.post_everything(id);
        }
        if footprints.iter().any(|it| feed_of(own, it) != OWN_FEED) {
            self.note_forwarded(id);
        }
    }
}

impl Tracker {
    /// Makes the tracker follow the other shards of `layout`, if the port forwards requests to
    /// them. This must be called before a request is forwarded by that layout.
    pub fn set_layout(&self, layout: Option<&Layout>, serves_cluster_clients: bool) {
        let layout = layout.filter(|layout| layout.forwards());
        let shards = layout.into_iter().flat_map(Layout::current_members).map(|member| member.id);
        self.set_shards(layout.map(|layout| layout.own), shards, serves_cluster_clients);
    }

    fn set_shards(
        &self,
        own: Option<ShardId>,
        all: impl Iterator<Item = ShardId>,
        serves_cluster_clients: bool,
    ) {
        let others = Vec::from_iter(all.filter(|id| Some(*id) != own));
        let state = &mut *locked(&self.0);
        if (state.own_shard, state.mailboxes.serves_cluster_clients)
            == (own, serves_cluster_clients)
            && state.feeds[1..].iter().map(|feed| &feed.id).eq(&others)
        {
            return;
        }
        // The footprints of the batches in flight may name the port's shard by its former number.
        if std::mem::replace(&mut state.own_shard, own) != own {
            state.epoch += 1;
            state.feeds[0].first_epoch = state.epoch;
        }
        let mut old = state.feeds.split_off(1);
        for id in others {
            let kept = old.iter().position(|feed| feed.id == id).map(|at| old.swap_remove(at));
            state.feeds.push(kept.unwrap_or_else(|| Feed::new(id)));
        }
        old.into_iter().for_each(|feed| feed.close(&mut state.mailboxes));
        state.mailboxes.serves_cluster_clients = serves_cluster_clients;
        state.mailboxes.wake_all();
        state.wake();
    }

    /// Adds a client. `waker` is woken when the client has invalidations, and when the tracker has
    /// started.
    pub(crate) fn join(&self, waker: Waker, counters: &Arc<Counters>) -> Cache {
        let mut state = locked(&self.0);
        state.counters.get_or_insert_with(|| Arc::clone(counters));
        state.wake();
        Cache { id: state.mailboxes.open(waker), tracker: self.clone() }
    }

    /// Performs one step of work and returns the next poll for the service, if one is due. Call
    /// this after each reply, after each new client, and at the [timeout](Tracker::timeout).
    pub fn poll(&self, now: Duration) -> Option<Call> {
        self.change(|state| state.feeds[0].poll(now, &mut state.mailboxes))
    }

    /// Handles the reply to the latest poll. The caller must discard replies to earlier polls.
    pub fn handle_reply(&self, now: Duration, finished: FinishedBatch) {
        self.handle_finished(now, TrackerRequest::Poll(OWN_FEED), finished);
    }

    /// Returns the next *probe* for the service, if one is needed. A probe asks the leader for the
    /// position of the newest change, so that the tracker knows when it has caught up. Call this
    /// after each [`Tracker::poll`].
    pub fn poll_probe(&self) -> Option<Call> {
        self.change(|state| state.feeds[0].poll_probe())
    }

    /// Handles the reply to the latest probe. The caller must discard replies to earlier probes.
    pub fn handle_probed(&self, finished: FinishedBatch) {
        self.change(|state| state.feeds[0].handle_probed(finished, &mut state.mailboxes));
    }

    /// Like [`Tracker::poll`] and [`Tracker::poll_probe`], for all other shards.
    pub fn poll_other_shards(&self, now: Duration) -> Vec<(TrackerRequest, Call)> {
        self.change(|TrackerState { mailboxes, feeds, .. }| {
            let mut calls = Vec::new();
            for feed in &mut feeds[1..] {
                let (poll, probe) = (TrackerRequest::Poll(feed.id), TrackerRequest::Probe(feed.id));
                calls.extend(feed.poll(now, mailboxes).map(|call| (poll, call)));
                calls.extend(feed.poll_probe().map(|call| (probe, call)));
            }
            calls
        })
    }

    /// Handles the reply to the latest call for `request`. The caller must discard replies to
    /// earlier calls.
    pub fn handle_finished(&self, now: Duration, request: TrackerRequest, finished: FinishedBatch) {
        self.change(|TrackerState { mailboxes, feeds, epoch, .. }| {
            let Some(feed) = feeds.iter_mut().find(|it| it.id == request.feed()) else { return };
            match request {
                TrackerRequest::Poll(_) => feed.handle_reply(now, finished, (mailboxes, epoch)),
                TrackerRequest::Probe(_) => feed.handle_probed(finished, mailboxes),
            }
        });
    }

    /// Creates a *fence*, a position in the streams of changes that a client's output can wait for.
    /// The fence is after the entries that `footprints` reflect. If that is `None`, it is after all
    /// writes acknowledged so far that may concern `cache`, or any cache if that is `None` too.
    pub(crate) fn fence(
        &self,
        footprints: Option<&[Footprint]>,
        cache: Option<&Cache>,
        waker: &Waker,
    ) -> Fence {
        let state = &mut *locked(&self.0);
        state.last_fence.0 += 1;
        let TrackerState { mailboxes, feeds, own_shard, last_fence, .. } = state;
        let mut waits = false;
        for Feed { id, caches, fences, .. } in feeds {
            let index = footprints.map(|all| {
                let its = all.iter().filter(|it| feed_of(*own_shard, it) == *id);
                its.map(|it| it.index & INDEX_MASK).max().unwrap_or(0)
            });
            let concerns = |id| caches.concerns(mailboxes, id);
            let is_concerned =
                || cache.map_or_else(|| mailboxes.ids().any(concerns), |cache| concerns(cache.id));
            if *id == OWN_FEED || index.is_some() || is_concerned() {
                waits |= fences.add(*last_fence, index, waker, caches);
            }
        }
        if waits {
            state.wake();
        }
        state.last_fence
    }

    /// Returns whether the invalidations for all changes before `fence` have been posted.
    pub(crate) fn has_passed(&self, fence: Fence) -> bool {
        locked(&self.0).feeds.iter().all(|feed| feed.fences.has_passed(fence, &feed.caches))
    }

    /// Takes the invalidations of all clients that redirect to the connection `target`.
    pub(crate) fn take_redirected(&self, target: u64) -> Vec<Invalidation> {
        locked(&self.0).mailboxes.take_redirected(target)
    }

    /// Returns the latest time at which `poll` must be called again. It may be in the past.
    pub fn timeout(&self) -> Option<Duration> {
        locked(&self.0).feeds.iter().filter_map(Feed::timeout).min()
    }

    /// Drives the tracker until `stop` is cancelled, passing its polls to the services and running
    /// its timer.
    pub(crate) async fn run(
        self,
        (service, other_shards): (Arc<dyn Service>, Option<Arc<dyn OtherShards>>),
        answer_within: Duration,
        stop: CancellationToken,
    ) {
        let began = Instant::now();
        let mut sent: Vec<(TrackerRequest, FinishedFuture)> = Vec::new();
        let mut timer = pin!(tokio::time::sleep_until(began));
        let mut stopped = pin!(stop.cancelled());
        let waker = poll_fn(|cx| Poll::Ready(cx.waker().clone())).await;
        locked(&self.0).waker = Some(waker);
        poll_fn(|cx| {
            let now = began.elapsed();
            sent.retain_mut(|(request, back)| {
                let Poll::Ready(finished) = Pin::new(back).poll(cx) else { return true };
                self.handle_finished(now, *request, finished);
                false
            });
            let poll = self.poll(now).map(|call| (TrackerRequest::Poll(OWN_FEED), call));
            let probe = self.poll_probe().map(|call| (TrackerRequest::Probe(OWN_FEED), call));
            for (request, call) in poll.into_iter().chain(probe).chain(self.poll_other_shards(now))
            {
                sent.retain(|(earlier, _)| *earlier != request);
                let target = match request.feed() {
                    OWN_FEED => Some(Arc::clone(&service)),
                    shard => other_shards.as_ref().map(|others| others.service(shard)),
                };
                sent.extend(target.map(|it| (request, call.submit(&*it, answer_within))));
                cx.waker().wake_by_ref();
            }
            if let Some(at) = self.timeout() {
                timer.as_mut().reset(began + at);
                if at <= now || timer.as_mut().poll(cx).is_ready() {
                    cx.waker().wake_by_ref();
                }
            }
            stopped.as_mut().poll(cx)
        })
        .await;
    }

    /// Runs `change` under the lock, and then updates the port's tracking counters.
    fn change<T>(&self, change: impl FnOnce(&mut TrackerState) -> T) -> T {
        let mut state = locked(&self.0);
        let result = change(&mut state);
        if let Some(counters) = &state.counters {
            let counts = state.feeds.iter().map(|feed| feed.caches.table.counts());
            let (keys, readers) = counts.fold((0, 0), |sum, it| (sum.0 + it.0, sum.1 + it.1));
            counters.tracked_keys.set(keys as u64);
            counters.tracked_items.set(readers as u64);
            counters.tracked_prefixes.set(state.mailboxes.prefixes.count() as u64);
        }
        result
    }
}

impl std::fmt::Debug for Tracker {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Tracker").finish_non_exhaustive()
    }
}

/// A client's registration with a tracker. Dropping it ends tracking.
pub(crate) struct Cache {
    tracker: Tracker,
    id: u64,
}

impl Cache {
    /// Sets the client's tracking options and permissions. Returns false if the port has no
    /// capacity for its prefixes.
    pub(crate) fn configure(&self, options: &Arc<TrackingOptions>, scope: Scope) -> bool {
        self.tracker.change(|state| state.mailboxes.configure(self.id, options, scope))
    }

    /// Records that the client has selected a database other than 0, which may be on any shard.
    pub(crate) fn note_other_database(&self) {
        locked(&self.tracker.0).note_forwarded(self.id);
    }

    /// Returns whether the client's requests should wait, because the tracker is about to learn its
    /// position in a log.
    pub(crate) fn must_wait(&self) -> bool {
        let TrackerState { mailboxes, feeds, .. } = &*locked(&self.tracker.0);
        feeds.iter().any(|feed| feed.is_starting() && feed.caches.is_open_to(mailboxes, self.id))
    }

    /// Returns the *epoch*, a counter that increases whenever the tracker starts following a log,
    /// or the number of the port's shard changes. Returns `None` if it does not follow the log of
    /// its own cluster, in which case footprints are of no use and are not requested.
    pub(crate) fn epoch(&self) -> Option<u64> {
        let state = locked(&self.tracker.0);
        state.feeds[0].caches.has_log().then_some(state.epoch)
    }

    /// Handles the footprints of a batch that was sent in `epoch`. The batch's replies must already
    /// be in the output.
    pub(crate) fn handle_replies(&self, epoch: Option<u64>, footprints: &[Footprint]) {
        self.tracker.change(|state| state.handle_replies(self.id, epoch, footprints));
    }

    /// Invalidates `key` for the client, which may have changed it with a command that has no
    /// footprint.
    pub(crate) fn handle_write(&self, key: &[u8]) {
        self.tracker.change(|TrackerState { mailboxes, feeds, .. }| {
            let options = &mailboxes.get(self.id).options;
            if options.skips_own {
                return;
            }
            let mut is_cached = options.prefix_of(key).is_some();
            for feed in feeds {
                is_cached |= !feed.caches.table.take_readers(key, |it| it.id == self.id).is_empty();
            }
            if is_cached {
                mailboxes.post(&[self.id], 0, key);
            }
        });
    }

    /// Queues an invalidation of everything, for a client that may have cached keys that are not
    /// being tracked.
    pub(crate) fn invalidate_everything(&self) {
        locked(&self.tracker.0).mailboxes.post_everything(self.id);
    }

    /// Passes the pending invalidations to `deliver`, except those for which `keep` returns true.
    /// The tracker stays locked while `deliver` runs. If `deliver` moves them to the queue of a
    /// `REDIRECT` target, that connection therefore always finds them in one place or the other.
    pub(crate) fn take_except<T>(
        &self,
        keep: impl Fn(u64, &[u8]) -> bool,
        deliver: impl FnOnce(Vec<Invalidation>) -> T,
    ) -> T {
        let mut state = locked(&self.tracker.0);
        deliver(state.mailboxes.take_except(self.id, keep))
    }
}

impl Drop for Cache {
    fn drop(&mut self) {
        self.tracker.change(|state| {
            state.mailboxes.close(self.id);
            state.feeds.iter_mut().for_each(|feed| _ = feed.caches.clients.remove(&self.id));
        });
    }
}

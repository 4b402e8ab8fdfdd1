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
//! | `caches` | turns footprints and changes into invalidations |
//! | `cursor` | follows the changes at the leader |

mod caches;
mod cursor;
mod mailboxes;
#[cfg(test)]
mod tests;

use std::future::poll_fn;
use std::pin::{Pin, pin};
use std::sync::{Arc, Mutex};
use std::task::{Poll, Waker};
use std::time::Duration;

use base::os::sync::locked;
use model::transaction::Footprint;
use model::transaction::Scope;
use protocol::{Invalidation, TrackingOptions};
use tokio::time::Instant;
use tokio_util::sync::CancellationToken;

use super::poller::Call;
use crate::batch::{FinishedBatch, FinishedFuture, Service};
use crate::introspection::Counters;
use caches::Caches;
use cursor::{Cursor, Fences};

pub(crate) use cursor::Fence;
pub use cursor::SILENCE_TIMEOUT;

/// A handle to a port's tracker. Clones share the tracker. Times are measured from an arbitrary
/// fixed instant.
#[derive(Clone, Default)]
pub struct Tracker(Arc<Mutex<TrackerState>>);

#[derive(Default)]
struct TrackerState {
    caches: Caches,
    /// `None` while no client has tracking enabled.
    cursor: Option<Cursor>,
    fences: Fences,
    /// Wakes the task that drives the tracker.
    waker: Option<Waker>,
    counters: Option<Arc<Counters>>,
}

impl Tracker {
    /// Adds a client. `waker` is woken when the client has invalidations, and when the tracker has
    /// started.
    pub(crate) fn join(&self, waker: Waker, counters: &Arc<Counters>) -> Cache {
        let mut state = locked(&self.0);
        state.counters.get_or_insert_with(|| Arc::clone(counters));
        state.waker.iter().for_each(Waker::wake_by_ref);
        Cache { id: state.caches.mailboxes.open(waker), tracker: self.clone() }
    }

    /// Performs one step of work and returns the next poll for the service, if one is due. Call
    /// this after each reply, after each new client, and at the [timeout](Tracker::timeout).
    pub fn poll(&self, now: Duration) -> Option<Call> {
        self.change(|TrackerState { caches, cursor, fences, .. }| {
            caches.table.free_some();
            if !caches.mailboxes.is_empty() {
                return cursor.get_or_insert_with(|| Cursor::new(now)).poll(now, caches, fences);
            }
            // Keep the cursor until its last poll returns, so that a client arriving before then
            // need not wait for a restart.
            if cursor.take_if(|cursor| !cursor.is_awaited(now)).is_some() {
                caches.leave_log();
            }
            None
        })
    }

    /// Handles the reply to the latest poll. The caller must discard replies to earlier polls.
    pub fn handle_reply(&self, now: Duration, finished: FinishedBatch) {
        self.change(|TrackerState { caches, cursor, .. }| {
            if let Some(cursor) = cursor {
                cursor.handle_reply(now, finished, caches);
            }
        });
    }

    /// Returns the next *probe* for the service, if one is needed. A probe asks the leader for the
    /// position of the newest change, so that the tracker knows when it has caught up. Call this
    /// after each [`Tracker::poll`].
    pub fn poll_probe(&self) -> Option<Call> {
        self.change(|state| state.fences.poll(&mut state.caches))
    }

    /// Handles the reply to the latest probe. The caller must discard replies to earlier probes.
    pub fn handle_probed(&self, finished: FinishedBatch) {
        self.change(|TrackerState { caches, cursor, fences, .. }| {
            fences.handle_reply(finished, cursor.as_ref().map_or(&[], Cursor::log), caches);
        });
    }

    /// Creates a *fence*, a position in the stream of changes that a client's output can wait for.
    /// The fence is after the entry at `index` or, if that is `None`, after all writes acknowledged
    /// so far.
    pub(crate) fn fence(&self, index: Option<u64>, waker: &Waker) -> Fence {
        let TrackerState { caches, fences, waker: owner, .. } = &mut *locked(&self.0);
        let fence = fences.add(index, waker, caches);
        owner.iter().filter(|_| !fences.has_passed(fence, caches)).for_each(Waker::wake_by_ref);
        fence
    }

    /// Returns whether the invalidations for all changes before `fence` have been posted.
    pub(crate) fn has_passed(&self, fence: Fence) -> bool {
        let state = locked(&self.0);
        state.fences.has_passed(fence, &state.caches)
    }

    /// Takes the invalidations of all clients that redirect to the connection `target`.
    pub(crate) fn take_redirected(&self, target: u64) -> Vec<Invalidation> {
        locked(&self.0).caches.mailboxes.take_redirected(target)
    }

    /// Returns the latest time at which `poll` must be called again. It may be in the past.
    pub fn timeout(&self) -> Option<Duration> {
        let state = locked(&self.0);
        let frees = state.caches.table.has_garbage().then_some(Duration::ZERO);
        frees.or(state.cursor.as_ref().map(Cursor::timeout))
    }

    /// Drives the tracker until `stop` is cancelled, passing its polls to the service and running
    /// its timer.
    pub(crate) async fn run(
        self,
        service: Arc<dyn Service>,
        answer_within: Duration,
        stop: CancellationToken,
    ) {
        let began = Instant::now();
        let mut sent: Option<FinishedFuture> = None;
        let mut probe: Option<FinishedFuture> = None;
        let mut timer = pin!(tokio::time::sleep_until(began));
        let mut stopped = pin!(stop.cancelled());
        let waker = poll_fn(|cx| Poll::Ready(cx.waker().clone())).await;
        locked(&self.0).waker = Some(waker);
        poll_fn(|cx| {
            let now = began.elapsed();
            if let Some(Poll::Ready(finished)) = sent.as_mut().map(|back| Pin::new(back).poll(cx)) {
                sent = None;
                self.handle_reply(now, finished);
            }
            if let Some(call) = self.poll(now) {
                sent = Some(call.submit(&*service, answer_within));
                cx.waker().wake_by_ref();
            }
            if let Some(Poll::Ready(finished)) = probe.as_mut().map(|back| Pin::new(back).poll(cx))
            {
                probe = None;
                self.handle_probed(finished);
            }
            if let Some(call) = self.poll_probe() {
                probe = Some(call.submit(&*service, answer_within));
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
        state.counters.iter().for_each(|counters| state.caches.table.update_counters(counters));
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
        self.tracker.change(|state| state.caches.configure(self.id, options, scope))
    }

    /// Returns whether the client's requests should wait, because the tracker is about to learn its
    /// position in the log.
    pub(crate) fn must_wait(&self) -> bool {
        locked(&self.tracker.0).cursor.as_ref().is_none_or(|cursor| cursor.is_starting)
    }

    /// Returns the *epoch*, a counter that increases whenever the tracker starts following a log.
    /// Returns `None` if it follows no log, in which case the servers may be too old to support
    /// footprints.
    pub(crate) fn epoch(&self) -> Option<u64> {
        locked(&self.tracker.0).caches.epoch()
    }

    /// Handles the footprints of a batch that was sent in `epoch`. The batch's replies must already
    /// be in the output.
    pub(crate) fn handle_replies(&self, epoch: Option<u64>, footprints: &[Footprint]) {
        self.tracker.change(|TrackerState { caches, .. }| {
            match epoch.is_some() && epoch == caches.epoch() {
                true => caches.handle_footprints(self.id, footprints),
                false => caches.mailboxes.post_everything(self.id),
            }
        });
    }

    /// Records that the client may have changed `key` with a command that has no footprint.
    pub(crate) fn handle_write(&self, key: &[u8]) {
        self.tracker.change(|state| state.caches.handle_write(self.id, key));
    }

    /// Queues an invalidation of everything, for a client that may have cached keys that are not
    /// being tracked.
    pub(crate) fn invalidate_everything(&self) {
        locked(&self.tracker.0).caches.mailboxes.post_everything(self.id);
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
        deliver(state.caches.mailboxes.take_except(self.id, keep))
    }
}

impl Drop for Cache {
    fn drop(&mut self) {
        self.tracker.change(|state| state.caches.leave(self.id));
    }
}

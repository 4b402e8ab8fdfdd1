//! Tracks unauthenticated connections: clients that have not logged in, and peers that are still in
//! a handshake.
//!
//! Anyone can open such a connection and hold it for as long as possible. To keep these connections
//! from locking others out, the oldest is evicted when there is no capacity for a new one.

use std::collections::VecDeque;
use std::future::pending;
use std::iter;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Weak};
use std::time::Duration;

use tokio::task::AbortHandle;
use tokio::time::{Instant, sleep_until};

/// A guard that a connection's task holds until the peer has authenticated.
#[derive(Default)]
pub struct PendingAuth(Arc<AtomicBool>);

impl PendingAuth {
    /// Returns this guard if the peer must authenticate. Otherwise drops it, which lifts the
    /// connection's deadline, and returns a guard that has no effect.
    #[must_use]
    pub fn keep_if(self, must_authenticate: bool) -> PendingAuth {
        if must_authenticate { self } else { PendingAuth::default() }
    }

    /// Sets whether the peer is waiting for a reply from this process. The delay is then not the
    /// peer's fault, so the connection does not time out.
    pub fn set_waiting(&self, is_waiting: bool) {
        self.0.store(is_waiting, Ordering::Relaxed);
    }
}

/// The tasks of all unauthenticated connections, oldest first. The queue may also contain tasks
/// that have authenticated since they were added.
#[derive(Default)]
pub struct UnauthenticatedTasks(VecDeque<Entry>);

struct Entry {
    /// The flag of the task's [`PendingAuth`]. It cannot be upgraded once the guard is dropped.
    pending_auth: Weak<AtomicBool>,
    since: Instant,
    task: AbortHandle,
}

impl Entry {
    fn is_pending(&self) -> bool {
        self.pending_auth.strong_count() > 0
    }

    /// Aborts the task if it is still unauthenticated, and returns whether it did.
    fn abort_if_pending(&self) -> bool {
        let is_pending = self.is_pending();
        if is_pending {
            self.task.abort();
        }
        is_pending
    }
}

impl UnauthenticatedTasks {
    /// Starts the task for a new connection by calling `start`, and tracks it.
    pub fn add(&mut self, start: impl FnOnce(PendingAuth) -> AbortHandle) {
        // Before the queue has to grow, drop the entries that are no longer pending.
        if self.0.len() == self.0.capacity() {
            self.0.retain(Entry::is_pending);
        }
        let held = PendingAuth::default();
        let pending_auth = Arc::downgrade(&held.0);
        self.0.push_back(Entry { pending_auth, since: Instant::now(), task: start(held) });
    }

    /// Returns the number of unauthenticated connections.
    pub fn count(&self) -> usize {
        self.0.iter().filter(|entry| entry.is_pending()).count()
    }

    /// Aborts the task of the oldest unauthenticated connection. Returns `false` if there is none.
    pub fn abort_oldest(&mut self) -> bool {
        iter::from_fn(|| self.0.pop_front()).any(|entry| entry.abort_if_pending())
    }

    /// Waits until a connection has been unauthenticated for longer than `timeout`, and aborts its
    /// task. A connection that is [waiting](PendingAuth::set_waiting) at that moment gets another
    /// `timeout` instead.
    pub async fn abort_next_timed_out(&mut self, timeout: Duration) {
        while let Some(since) = self.0.front().map(|oldest| oldest.since) {
            sleep_until(since + timeout).await;
            let Some(oldest) = self.0.pop_front() else { break };
            if oldest.pending_auth.upgrade().is_some_and(|it| it.load(Ordering::Relaxed)) {
                self.0.push_back(Entry { since: Instant::now(), ..oldest });
            } else if oldest.abort_if_pending() {
                return;
            }
        }
        pending::<()>().await;
    }
}

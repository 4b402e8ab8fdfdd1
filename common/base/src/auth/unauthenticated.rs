//! Unauthenticated connections: clients before their login, and peers in a handshake.
//!
//! Anybody can open one, and keep it for as long as possible. So they never keep others out: if
//! there is no room for another, the oldest gives way.

use std::collections::VecDeque;
use std::future::pending;
use std::iter;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Weak};
use std::time::Duration;

use tokio::task::AbortHandle;
use tokio::time::{Instant, sleep_until};

/// The task of a connection holds this until the other side has proved who it is.
#[derive(Default)]
pub struct PendingAuth(Arc<AtomicBool>);

impl PendingAuth {
    /// Says whether the other side waits for this process. Its time limit does not end it meanwhile.
    pub fn set_waiting(&self, is_waiting: bool) {
        self.0.store(is_waiting, Ordering::Relaxed);
    }
}

/// The tasks of all unauthenticated connections, the oldest first, and of some that have since
/// authenticated.
#[derive(Default)]
pub struct UnauthenticatedTasks(VecDeque<Entry>);

struct Entry {
    pending_auth: Weak<AtomicBool>,
    since: Instant,
    task: AbortHandle,
}

impl Entry {
    fn is_pending(&self) -> bool {
        self.pending_auth.strong_count() > 0
    }

    /// Ends the task if it is still unauthenticated. Returns whether it was.
    fn end(&self) -> bool {
        let ends = self.is_pending();
        if ends {
            self.task.abort();
        }
        ends
    }
}

impl UnauthenticatedTasks {
    /// Starts the task of another connection.
    pub fn add(&mut self, start: impl FnOnce(PendingAuth) -> AbortHandle) {
        if self.0.len() == self.0.capacity() {
            self.0.retain(Entry::is_pending);
        }
        let held = PendingAuth::default();
        let pending_auth = Arc::downgrade(&held.0);
        self.0.push_back(Entry { pending_auth, since: Instant::now(), task: start(held) });
    }

    /// The number of unauthenticated connections.
    pub fn count(&self) -> usize {
        self.0.iter().filter(|entry| entry.is_pending()).count()
    }

    /// Ends the task of the oldest unauthenticated connection. Returns false if there is none.
    pub fn end_oldest(&mut self) -> bool {
        iter::from_fn(|| self.0.pop_front()).any(|entry| entry.end())
    }

    /// Waits until a connection has been unauthenticated for longer than `timeout`, and ends its
    /// task. One that is [waiting](PendingAuth::set_waiting) then gets another `timeout`.
    pub async fn end_late(&mut self, timeout: Duration) {
        while let Some(since) = self.0.front().map(|oldest| oldest.since) {
            sleep_until(since + timeout).await;
            let Some(oldest) = self.0.pop_front() else { break };
            if oldest.pending_auth.upgrade().is_some_and(|it| it.load(Ordering::Relaxed)) {
                self.0.push_back(Entry { since: Instant::now(), ..oldest });
            } else if oldest.end() {
                return;
            }
        }
        pending::<()>().await;
    }
}

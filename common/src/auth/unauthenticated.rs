//! Newcomers: clients before their login, and peers in a handshake.
//!
//! Anybody can be one, and stay one for as long as possible. So newcomers never keep others out: if
//! there is no room for another, the oldest gives way.

use std::collections::VecDeque;
use std::future::pending;
use std::iter;
use std::sync::{Arc, Weak};
use std::time::Duration;

use tokio::task::AbortHandle;
use tokio::time::{Instant, sleep_until};

/// The task of a newcomer holds this until the newcomer has proved who it is.
#[derive(Default)]
pub(crate) struct Newcomer(Arc<()>);

/// The tasks of all newcomers, the oldest first, and of some that are no longer newcomers.
#[derive(Default)]
pub(crate) struct Newcomers(VecDeque<Entry>);

struct Entry {
    newcomer: Weak<()>,
    since: Instant,
    task: AbortHandle,
}

impl Entry {
    fn is_newcomer(&self) -> bool {
        self.newcomer.strong_count() > 0
    }

    /// Ends the task of a newcomer. Returns false if it is none.
    fn end(&self) -> bool {
        let ends = self.is_newcomer();
        if ends {
            self.task.abort();
        }
        ends
    }
}

impl Newcomers {
    /// Starts the task of another newcomer.
    pub(crate) fn add(&mut self, start: impl FnOnce(Newcomer) -> AbortHandle) {
        if self.0.len() == self.0.capacity() {
            self.0.retain(Entry::is_newcomer);
        }
        let held = Newcomer::default();
        let newcomer = Arc::downgrade(&held.0);
        self.0.push_back(Entry { newcomer, since: Instant::now(), task: start(held) });
    }

    /// The number of newcomers.
    pub(crate) fn count(&self) -> usize {
        self.0.iter().filter(|entry| entry.is_newcomer()).count()
    }

    /// Ends the task of the oldest newcomer. Returns false if there is none.
    pub(crate) fn end_oldest(&mut self) -> bool {
        iter::from_fn(|| self.0.pop_front()).any(|entry| entry.end())
    }

    /// Waits until a client or peer has been a newcomer for longer than `patience`, and ends its
    /// task.
    pub(crate) async fn end_late(&mut self, patience: Duration) {
        while let Some(since) = self.0.front().map(|oldest| oldest.since) {
            sleep_until(since + patience).await;
            if self.0.pop_front().is_some_and(|oldest| oldest.end()) {
                return;
            }
        }
        pending::<()>().await;
    }
}

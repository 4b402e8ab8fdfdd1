//! What forwarders know of polls: the requests that wait at a server on purpose.

use std::time::Duration;

use super::channels;
use super::waiter::{self, WaiterPoll};
use super::watch::Poll;
use crate::transaction::Transaction;

/// The commands that are polls.
const POLLS: &[&str] = &["changes.poll", waiter::NAME, channels::POLL];

impl Transaction {
    /// Whether it is a poll.
    #[inline]
    pub fn is_poll(&self) -> bool {
        self.is_watch() && POLLS.iter().any(|name| self.single(name).is_some())
    }

    /// Whether it is the poll of a waiter, which only the leader answers.
    #[inline]
    pub fn is_waiter_poll(&self) -> bool {
        self.watch(waiter::NAME).is_some()
    }

    /// Whether it says that a waiter leaves. That must not overtake the waiter's pop: the leader
    /// would offer the element to the next waiter.
    pub fn is_waiter_leaving(&self) -> bool {
        self.watch(waiter::NAME).is_some_and(|words| words.len() == waiter::HEAD_WORDS)
    }

    /// Whether it is the poll of a port for messages, which goes to the leader, too.
    #[inline]
    pub fn is_channel_poll(&self) -> bool {
        self.watch(channels::POLL).is_some()
    }

    /// How long a server may keep it, if it is a poll.
    pub fn poll_wait(&self) -> Option<Duration> {
        if self.is_channel_poll() {
            return Some(channels::POLL_WAIT);
        }
        let of_watch = Poll::of(self).map(|poll| poll.map_or(Duration::ZERO, |poll| poll.wait));
        of_watch.or_else(|| Some(WaiterPoll::head_of(self)?.1))
    }
}

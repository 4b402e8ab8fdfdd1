//! Subscriptions that a port has received, and that have not taken effect yet.
//!
//! redis-py does not wait for the reply to `SUBSCRIBE`. Celery subscribes to a task's result, and at
//! once reads the key of the same name on another connection. If that read overtook the subscription,
//! a result that came between the two would be missed by both.
//!
//! **Invariant.** A request that names a channel waits for the earlier pending subscriptions to it.
//! It never waits for later ones, and no other request waits at all.

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex};
use std::task::Waker;

use bytes::Bytes;

use crate::os::sync::locked;

/// Those of one port. They are numbered from 1, in the order of their arrival.
#[derive(Default, Debug)]
pub struct PendingSubscriptions {
    table: Mutex<Table>,
    /// Every batch reads this, so it is outside of the lock.
    newest: AtomicU64,
}

#[derive(Default, Debug)]
struct Table {
    arrivals: u64,
    /// The connections that wait, by channel and by the number of the subscription.
    waiting: BTreeMap<Bytes, BTreeMap<u64, Vec<Waker>>>,
}

/// A subscription is pending until this is dropped.
pub(in crate::port) struct PendingSubscription {
    all: Arc<PendingSubscriptions>,
    channel: Bytes,
    number: u64,
}

impl PendingSubscriptions {
    pub(in crate::port) fn add(self: &Arc<Self>, channel: Bytes) -> PendingSubscription {
        let mut table = locked(&self.table);
        table.arrivals += 1;
        let number = table.arrivals;
        table.waiting.entry(channel.clone()).or_default().insert(number, Vec::new());
        self.newest.store(number, Ordering::Release);
        PendingSubscription { all: Arc::clone(self), channel, number }
    }

    /// The number of the last arrival, or 0 if nothing is pending.
    #[inline]
    pub(in crate::port) fn newest(&self) -> u64 {
        self.newest.load(Ordering::Acquire)
    }

    /// Whether a subscription to `channel` with a number up to `newest` is pending. If so, `waker` is
    /// woken when that ends.
    pub(in crate::port) fn blocks(&self, channel: &[u8], newest: u64, waker: &Waker) -> bool {
        let mut table = locked(&self.table);
        let numbers = table.waiting.get_mut(channel);
        let Some((_, wakers)) = numbers.and_then(|it| it.range_mut(..=newest).next_back()) else {
            return false;
        };
        if !wakers.iter().any(|other| other.will_wake(waker)) {
            wakers.push(waker.clone());
        }
        true
    }
}

impl Drop for PendingSubscription {
    fn drop(&mut self) {
        let mut table = locked(&self.all.table);
        let numbers = table.waiting.get_mut(&self.channel).expect("it is pending");
        let wakers = numbers.remove(&self.number);
        if numbers.is_empty() {
            table.waiting.remove(&self.channel);
        }
        if table.waiting.is_empty() {
            self.all.newest.store(0, Ordering::Release);
        }
        drop(table);
        wakers.into_iter().flatten().for_each(Waker::wake);
    }
}

//! Subscriptions that a port has received but that have not taken effect yet.
//!
//! redis-py does not wait for the reply to `SUBSCRIBE`, and its users immediately publish on
//! another connection. Celery subscribes to a channel and then reads the key of the same name.
//! Suppose that the read overtook the subscription, and that a result was stored and published
//! between the two. The read would be too early to see the result, and the subscription too late.
//! Requests therefore wait for earlier subscriptions:
//!
//! | Request | Pending subscriptions that it waits for |
//! | --- | --- |
//! | Any command | Channels with the same name as one of its arguments |
//! | A command that publishes | All patterns |
//! | A script | All |
//! | A write | Keyspace notifications |
//!
//! **Invariant.** A request never waits for later subscriptions, so two connections cannot wait for
//! each other.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, Mutex, OnceLock};
use std::task::Waker;

use base::os::sync::locked;
use bytes::Bytes;
use model::message::TopicKind;
use model::transaction::Transaction;
use protocol::Topic;

/// The pending subscriptions of one port, numbered from 1 in order of arrival.
#[derive(Default, Debug)]
pub struct PendingSubscriptions {
    table: Mutex<Table>,
    /// The number of the newest subscription. Every batch reads this, so it is kept outside the
    /// lock.
    newest: AtomicU64,
    prefix_filter: OnceLock<Box<PrefixFilter>>,
}

/// A Bloom filter of the first four bytes of every topic subscribed to so far.
#[derive(Debug)]
struct PrefixFilter([AtomicBool; 4096]);

impl PrefixFilter {
    fn of(&self, name: &[u8]) -> &AtomicBool {
        let stem = name.iter().take(4).fold(0, |stem, byte| stem * 131 + usize::from(*byte));
        &self.0[stem % self.0.len()]
    }
}

#[derive(Default, Debug)]
struct Table {
    arrivals: u64,
    /// The wakers of the connections that are waiting for each pending subscription.
    waiting: BTreeMap<u64, Vec<Waker>>,
    /// The numbers of the pending subscriptions to each channel.
    channels: BTreeMap<Bytes, BTreeSet<u64>>,
    /// The numbers of the pending subscriptions to patterns.
    patterns: BTreeSet<u64>,
    /// The numbers of the pending subscriptions that may match keyspace notifications.
    notifications: BTreeSet<u64>,
}

/// A guard that keeps a subscription pending until it is dropped.
pub(crate) struct PendingSubscription {
    all: Arc<PendingSubscriptions>,
    name: Bytes,
    pub(crate) number: u64,
}

impl Table {
    /// Returns a pending subscription, numbered up to `newest`, that `transaction` must wait for.
    fn blocking_subscription(&self, transaction: &Transaction, newest: u64) -> Option<u64> {
        if transaction.needs().interpreter {
            return self.waiting.range(..=newest).next_back().map(|(number, _)| *number);
        }
        let unnamed = [
            transaction.may_publish().then_some(&self.patterns),
            transaction.needs().entry.then_some(&self.notifications),
        ];
        let words = transaction.parts().commands().flatten();
        let named = words.filter_map(|word| self.channels.get(word));
        let mut all = unnamed.into_iter().flatten().chain(named);
        all.find_map(|numbers| numbers.range(..=newest).next_back().copied())
    }
}

impl PendingSubscriptions {
    pub(crate) fn add(self: &Arc<Self>, topic: &Topic) -> PendingSubscription {
        let Topic { kind, name } = topic.clone();
        let is_pattern = kind == TopicKind::Pattern;
        let empty = || Box::new(PrefixFilter(std::array::from_fn(|_| AtomicBool::new(false))));
        self.prefix_filter.get_or_init(empty).of(&name).store(true, Ordering::Relaxed);
        let mut table = locked(&self.table);
        table.arrivals += 1;
        let number = table.arrivals;
        table.waiting.insert(number, Vec::new());
        match is_pattern {
            true => table.patterns.insert(number),
            false => table.channels.entry(name.clone()).or_default().insert(number),
        };
        if name.starts_with(b"__key") || (is_pattern && name.starts_with(b"*")) {
            table.notifications.insert(number);
        }
        self.newest.store(number, Ordering::Release);
        PendingSubscription { all: Arc::clone(self), name, number }
    }

    /// Returns whether `transaction` is read-only and its first key may be the name of a channel,
    /// judging by the first four bytes. If so, the caller should check whether other connections
    /// have a `SUBSCRIBE` that is still unread in their sockets.
    #[inline]
    pub(crate) fn may_name_channel(&self, transaction: &Transaction) -> bool {
        let Some(stems) = self.prefix_filter.get().filter(|_| !transaction.needs().entry) else {
            return false;
        };
        let key = transaction.key_of_get().or_else(|| Some(transaction.keys().next()?.1));
        key.is_some_and(|key| stems.of(key).load(Ordering::Relaxed))
    }

    /// Returns the number of the newest subscription, or 0 if none is pending.
    #[inline]
    pub(crate) fn newest(&self) -> u64 {
        self.newest.load(Ordering::Acquire)
    }

    /// Returns whether a transaction must wait for a subscription numbered up to `newest`. If so,
    /// `waker` is woken when that subscription is no longer pending.
    pub(crate) fn blocks(&self, transaction: &Transaction, newest: u64, waker: &Waker) -> bool {
        let mut table = locked(&self.table);
        let Some(number) = table.blocking_subscription(transaction, newest) else { return false };
        let wakers = table.waiting.entry(number).or_default();
        if !wakers.iter().any(|other| other.will_wake(waker)) {
            wakers.push(waker.clone());
        }
        true
    }
}

impl Drop for PendingSubscription {
    fn drop(&mut self) {
        let mut table = locked(&self.all.table);
        let wakers = table.waiting.remove(&self.number);
        table.patterns.remove(&self.number);
        table.notifications.remove(&self.number);
        let numbers = table.channels.get_mut(&self.name);
        if numbers.is_some_and(|it| it.remove(&self.number) && it.is_empty()) {
            table.channels.remove(&self.name);
        }
        if table.waiting.is_empty() {
            self.all.newest.store(0, Ordering::Release);
        }
        drop(table);
        wakers.into_iter().flatten().for_each(Waker::wake);
    }
}

//! Subscriptions that a port has received, and that have not taken effect yet.
//!
//! redis-py does not wait for the reply to `SUBSCRIBE`, and its users publish on another connection at
//! once. Celery reads the key of the same name: if that read overtook the subscription, a result that
//! came between the two would be missed by both.
//!
//! | a request that | waits for the pending subscriptions to |
//! | --- | --- |
//! | has any word | the channel of that name |
//! | publishes | patterns |
//! | runs a script | anything |
//! | writes | keyspace notifications |
//!
//! **Invariant.** It never waits for later ones, so no two connections wait for each other.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, Mutex, OnceLock};
use std::task::Waker;

use base::os::sync::locked;
use bytes::Bytes;
use model::operation::TopicKind;
use model::transaction::Transaction;
use protocol::Topic;

/// Those of one port. They are numbered from 1, in the order of their arrival.
#[derive(Default, Debug)]
pub struct PendingSubscriptions {
    table: Mutex<Table>,
    /// Every batch reads this, so it is outside of the lock.
    newest: AtomicU64,
    stems: OnceLock<Box<Stems>>,
}

/// A Bloom filter of how the names of all channels so far begin.
#[derive(Debug)]
struct Stems([AtomicBool; 4096]);

impl Stems {
    fn of(&self, name: &[u8]) -> &AtomicBool {
        let stem = name.iter().take(4).fold(0, |stem, byte| stem * 131 + usize::from(*byte));
        &self.0[stem % self.0.len()]
    }
}

#[derive(Default, Debug)]
struct Table {
    arrivals: u64,
    /// The connections that wait for each.
    waiting: BTreeMap<u64, Vec<Waker>>,
    channels: BTreeMap<Bytes, BTreeSet<u64>>,
    patterns: BTreeSet<u64>,
    notifications: BTreeSet<u64>,
}

/// A subscription is pending until this is dropped.
pub(crate) struct PendingSubscription {
    all: Arc<PendingSubscriptions>,
    name: Bytes,
    pub(crate) number: u64,
}

impl Table {
    /// A subscription with a number up to `newest` that a transaction must wait for.
    fn obstacle(&self, transaction: &Transaction, newest: u64) -> Option<u64> {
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
        let empty = || Box::new(Stems(std::array::from_fn(|_| AtomicBool::new(false))));
        self.stems.get_or_init(empty).of(&name).store(true, Ordering::Relaxed);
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

    /// Whether a transaction only reads, and its first key begins like a channel of this port. Then it
    /// is worth a look for subscriptions that are still in their sockets.
    #[inline]
    pub(crate) fn may_name_channel(&self, transaction: &Transaction) -> bool {
        let Some(stems) = self.stems.get().filter(|_| !transaction.needs().entry) else {
            return false;
        };
        let key = transaction.key_of_get().or_else(|| Some(transaction.keys().next()?.1));
        key.is_some_and(|key| stems.of(key).load(Ordering::Relaxed))
    }

    /// The number of the last arrival, or 0 if nothing is pending.
    #[inline]
    pub(crate) fn newest(&self) -> u64 {
        self.newest.load(Ordering::Acquire)
    }

    /// Whether a transaction must wait for a subscription with a number up to `newest`. If so, `waker`
    /// is woken when that is no longer pending.
    pub(crate) fn blocks(&self, it: &Transaction, newest: u64, waker: &Waker) -> bool {
        let mut table = locked(&self.table);
        let Some(number) = table.obstacle(it, newest) else { return false };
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

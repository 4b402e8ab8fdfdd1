//! Timers for keys on which a blocked client can proceed although nobody writes to them.
//!
//! `XREADGROUP ... CLAIM` also waits for pending entries to become idle. Whenever the leader
//! examines such a key, it schedules the next examination for when that will happen.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use bytes::Bytes;
use model::item::Db;
use raft::Time;

type Key = (Db, Bytes);

/// At most one timer per key.
#[derive(Default)]
pub(super) struct Rechecks {
    by_key: BTreeMap<Key, Time>,
    by_time: BTreeSet<(Time, Key)>,
}

impl Rechecks {
    /// Makes `key` due after `delay`, unless it is already due earlier.
    pub(super) fn schedule(&mut self, key: Key, now: Time, delay: Duration) {
        let at = now.saturating_add(delay.as_micros().try_into().unwrap_or(Time::MAX));
        if self.by_key.get(&key).is_none_or(|earlier| at < *earlier) {
            self.cancel(&key);
            self.by_key.insert(key.clone(), at);
            self.by_time.insert((at, key));
        }
    }

    pub(super) fn cancel(&mut self, key: &Key) {
        if let Some((key, at)) = self.by_key.remove_entry(key) {
            self.by_time.remove(&(at, key));
        }
    }

    /// Returns when the next key is due, or `Time::MAX` if there is no timer.
    #[inline]
    pub(super) fn next_at(&self) -> Time {
        self.by_time.first().map_or(Time::MAX, |(at, _)| *at)
    }

    /// Removes and returns a key that is due.
    #[inline]
    pub(super) fn pop_due(&mut self, now: Time) -> Option<Key> {
        let (_, key) = self.by_time.first().filter(|(at, _)| *at <= now)?.clone();
        self.cancel(&key);
        Some(key)
    }
}

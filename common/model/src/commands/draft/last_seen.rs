//! Tracks when stream consumers last requested entries.
//!
//! An `XREADGROUP` that finds no entries changes only its consumer's `idle` time, and Redis neither
//! logs nor replicates that change. Here, the leader keeps the time in memory and writes it to the
//! stream once a minute. After a failover, `idle` may therefore be up to a minute too high until
//! the consumer's next request.

use crate::item::Db;

use std::collections::BTreeMap;
use std::hash::{BuildHasher, RandomState};
use std::sync::{Arc, Mutex, PoisonError};

use collections::types::Consumer;

/// The maximum amount by which a consumer's stored time may lag behind its actual last-seen time.
const PERSIST_INTERVAL_MS: u64 = 60_000;

/// The maximum number of consumers tracked in memory. The times of additional consumers are written
/// to their streams immediately.
const MAX_CONSUMERS: usize = 64 * 1024;

/// The last-seen times that this server has not yet written to their streams. Clones share the same
/// data.
#[derive(Clone, Default, Debug)]
pub struct LastSeenTimes {
    /// The last-seen times. Each key consists of the time that is stored in the stream and a hash
    /// of the consumer. Writing a new time to the stream changes the key, so the outdated entry
    /// here is no longer found.
    seen_ms: Arc<Mutex<BTreeMap<(u64, u64), u64>>>,
    hasher: RandomState,
}

impl LastSeenTimes {
    /// Returns the map key for the consumer `stored` of the stream at `key`.
    pub(super) fn entry_key(&self, key: (Db, &[u8]), stored: &Consumer) -> (u64, u64) {
        (stored.seen_ms, self.hasher.hash_one((key, stored)))
    }

    pub(super) fn get(&self, entry_key: (u64, u64)) -> Option<u64> {
        self.seen_ms.lock().unwrap_or_else(PoisonError::into_inner).get(&entry_key).copied()
    }

    /// Notes a consumer's last-seen time in memory. Returns `false` if the time must be written to
    /// the stream instead.
    pub(super) fn record(&self, entry_key @ (stored_ms, _): (u64, u64), now_ms: u64) -> bool {
        let is_recent = |ms| now_ms.checked_sub(ms).is_some_and(|age| age < PERSIST_INTERVAL_MS);
        let mut times = self.seen_ms.lock().unwrap_or_else(PoisonError::into_inner);
        if !is_recent(stored_ms) {
            times.remove(&entry_key);
            return false;
        }

        // If the map is full, evict the entry with the oldest stored time, but only if that time is
        // due to be rewritten anyway.
        if times.len() >= MAX_CONSUMERS && !times.contains_key(&entry_key) {
            let Some(oldest) = times.first_entry().filter(|it| !is_recent(it.key().0)) else {
                return false;
            };
            oldest.remove();
        }
        times.insert(entry_key, now_ms);
        true
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn full_table_evicts_only_stale_consumers() {
        let sightings = LastSeenTimes::default();
        assert!((0..MAX_CONSUMERS as u64).all(|hash| sightings.record((0, hash), 1)));
        assert!(sightings.record((0, 7), 2));
        assert!(!sightings.record((1, 0), 2));
        assert!(sightings.record((1, 0), PERSIST_INTERVAL_MS));
        assert_eq!(sightings.seen_ms.lock().unwrap().len(), MAX_CONSUMERS);
    }
}

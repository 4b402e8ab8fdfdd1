//! When the consumers of streams have last asked for entries.
//!
//! An `XREADGROUP` that finds nothing changes only its consumer's `idle`. Redis neither logs nor
//! replicates that. Here the leader keeps it in memory, and stores it in the stream once a minute. So
//! after a failover, `idle` is at most a minute too high, until the consumer asks again.

use crate::operation::Db;

use std::collections::BTreeMap;
use std::hash::{BuildHasher, RandomState};
use std::sync::{Arc, Mutex, PoisonError};

use collections::types::Consumer;

/// The stored time of a consumer is never further behind.
const STORED_EVERY_MS: u64 = 60_000;

/// The times of further consumers are stored at once.
const MOST_CONSUMERS: usize = 64 * 1024;

/// The times that this server has not stored. A clone shares them.
#[derive(Clone, Default, Debug)]
pub struct Sightings {
    /// By the stored time, and a hash of the consumer. So storing a time outdates the one here.
    seen_ms: Arc<Mutex<BTreeMap<(u64, u64), u64>>>,
    hasher: RandomState,
}

impl Sightings {
    pub(super) fn place(&self, key: (Db, &[u8]), stored: &Consumer) -> (u64, u64) {
        (stored.seen_ms, self.hasher.hash_one((key, stored)))
    }

    pub(super) fn get(&self, place: (u64, u64)) -> Option<u64> {
        self.seen_ms.lock().unwrap_or_else(PoisonError::into_inner).get(&place).copied()
    }

    /// Returns false if the time has to be stored instead.
    pub(super) fn note(&self, place @ (stored_ms, _): (u64, u64), now_ms: u64) -> bool {
        let is_recent = |ms| now_ms.checked_sub(ms).is_some_and(|age| age < STORED_EVERY_MS);
        let mut all = self.seen_ms.lock().unwrap_or_else(PoisonError::into_inner);
        if !is_recent(stored_ms) {
            all.remove(&place);
            return false;
        }
        if all.len() >= MOST_CONSUMERS && !all.contains_key(&place) {
            let Some(oldest) = all.first_entry().filter(|it| !is_recent(it.key().0)) else {
                return false;
            };
            oldest.remove();
        }
        all.insert(place, now_ms);
        true
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_old_consumers_make_room_for_others() {
        let sightings = Sightings::default();
        assert!((0..MOST_CONSUMERS as u64).all(|hash| sightings.note((0, hash), 1)));
        assert!(sightings.note((0, 7), 2));
        assert!(!sightings.note((1, 0), 2));
        assert!(sightings.note((1, 0), STORED_EVERY_MS));
        assert_eq!(sightings.seen_ms.lock().unwrap().len(), MOST_CONSUMERS);
    }
}

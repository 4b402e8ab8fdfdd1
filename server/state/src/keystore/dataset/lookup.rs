//! The data about items in answers to clients.

use bytes::Bytes;
use model::operation::{EXPIRY_STEP_MS, Stamp};
use model::response::{Found, Items, Missing, PREFETCH_KEYS};

use super::Dataset;
use crate::keystore::items::Item;

impl Dataset {
    /// The item under `key`, if memcached's clients can see it, or if `also` says so.
    #[inline]
    pub(crate) fn seen(&self, key: &[u8], also: impl Fn(&Item) -> bool) -> Result<&Item, Missing> {
        let hash = self.keyspace.table.hash(key);
        let Some(item) = self.keyspace.table.get(hash, key).filter(|item| item.is_plain()) else {
            return Err(self.indexes.miss_reasons.why(hash));
        };
        let is_seen = self.keyspace.shows(item) || also(item);
        if is_seen { Ok(item) } else { Err(self.keyspace.position.alive.why_gone(item)) }
    }
}

impl Items for Dataset {
    fn look(&self, key: &[u8], reads: bool) -> Result<Found<'_>, Missing> {
        Ok(found(self.seen(key, |_| false)?, self.keyspace.present(), reads))
    }

    fn share(&self, key: &[u8]) -> Bytes {
        self.seen(key, |_| false).map_or(Bytes::new(), Item::share_value)
    }

    fn prefetch<'k>(&self, keys: impl Iterator<Item = &'k [u8]>) {
        let table = &self.keyspace.table;
        let mut hashes = [0; PREFETCH_KEYS];
        let count = hashes.iter_mut().zip(keys).map(|(hash, key)| *hash = table.hash(key)).count();
        table.prefetch_hashes(&hashes[..count]);
    }
}

/// The answer's data for an item at the time `present`, with its deadline as Unix time. `reads` says
/// whether a client reads it.
#[inline]
pub(crate) fn found(item: &Item, present: Stamp, reads: bool) -> Found<'_> {
    let (was_read, idle_s) = item.use_at(present.clock_ms, reads);
    let (mut item, mut ttl_s) = (item.view(), None);
    if item.deadline_ms != 0 {
        // A second that has begun counts, but not what `deadline_ms` has added for rounding.
        let added_ms = if present.version >= 2 { 1 } else { EXPIRY_STEP_MS };
        let left_ms = item.deadline_ms.saturating_sub(present.clock_ms);
        ttl_s = Some(left_ms.saturating_sub(added_ms).div_ceil(1000));
        item.deadline_ms = present.deadline_in_unix_ms(item.deadline_ms);
    }
    Found { item, was_read, idle_s, ttl_s }
}

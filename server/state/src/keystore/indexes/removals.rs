//! Remembers when removed items were last stored, so that `WATCH` notices a key that was created
//! and deleted again.
//!
//! For each removed key, this module records the log index of the entry that last stored it. Keys
//! are spread over buckets of limited size. A full bucket keeps the keys that were stored most
//! recently. For all keys that it has dropped, it keeps a single number, the highest of their log
//! indexes, and assumes that any key may have been stored that late.
//!
//! The only possible error is therefore a false positive. A key may wrongly count as stored during
//! a `WATCH` if more than about 250,000 other keys were both created and removed during that time,
//! or if this server has started from a checkpoint since the `WATCH`.
//!
//! The buckets take at most 7 MiB. With a memory limit below 384 MiB, they take less and remember
//! fewer keys. They are not part of the replicated state, because only the leader evaluates
//! `WATCH`, and only its result enters the log.

use triomphe::Arc;

const BUCKETS: usize = 1 << 13;
const KEYS_PER_BUCKET: usize = 64;

/// Scales the buckets with the memory limit. A bucket's capacity is the limit divided by this
/// value, rounded down to a power of two between 4 and `KEYS_PER_BUCKET`.
const LIMIT_BYTES_PER_KEY: u64 = 6 << 20;

/// The number of parts that the buckets are divided into. Parts are allocated on first use and
/// shared between clones.
const PARTS: usize = 1 << 8;

#[derive(Clone)]
pub(crate) struct Removals {
    /// Nothing is known about the entries up to this index.
    unknown_until: u64,
    keys_per_bucket: usize,
    parts: Vec<Option<Arc<[Bucket; BUCKETS / PARTS]>>>,
}

#[derive(Clone, Default)]
struct Bucket {
    /// The low 32 bits of each key's hash.
    keys: Vec<u32>,
    /// The index of the last entry that stored each key in `keys`.
    indexes: Vec<u64>,
    /// The highest log index among the keys that did not fit in this bucket.
    max_dropped_index: u64,
}

impl Bucket {
    fn find(&self, key: u32) -> Option<usize> {
        // Most keys are absent, and `contains` compares many at once.
        self.keys.contains(&key).then(|| self.keys.iter().position(|known| *known == key))?
    }

    /// Records that `key` was stored at `index`. A full bucket drops the key with the lowest index.
    /// Returns the index that the bucket had for `key`, or 0.
    fn record(&mut self, key: u32, index: u64, max_keys: usize) -> u64 {
        if let Some(at) = self.find(key) {
            let previous = self.indexes[at];
            self.indexes[at] = previous.max(index);
            return previous;
        }
        if self.keys.len() < max_keys {
            self.keys.push(key);
            self.indexes.push(index);
        } else if let Some((at, &oldest)) = self.indexes.iter().enumerate().min_by_key(|it| *it.1) {
            self.max_dropped_index = self.max_dropped_index.max(oldest.min(index));
            if index > oldest {
                (self.keys[at], self.indexes[at]) = (key, index);
            }
        }
        0
    }
}

impl Default for Removals {
    fn default() -> Self {
        Removals::after(0)
    }
}

impl Removals {
    /// Creates an empty record for a keystore that starts from a checkpoint at log index `index`.
    pub(crate) fn after(index: u64) -> Self {
        Removals { unknown_until: index, keys_per_bucket: KEYS_PER_BUCKET, parts: Vec::new() }
    }

    /// Limits the further growth of the buckets according to the server's memory limit.
    pub(crate) fn scale_to_memory_limit(&mut self, limit_bytes: Option<u64>) {
        let keys = limit_bytes.unwrap_or(u64::MAX) / LIMIT_BYTES_PER_KEY;
        self.keys_per_bucket = 1 << keys.clamp(4, KEYS_PER_BUCKET as u64).ilog2();
    }

    /// Records the removal of an item that was stored by the entry at `index`. Returns the value
    /// with which [`Removals::restore`] undoes this.
    pub(crate) fn record(&mut self, hash: u64, index: u64) -> u64 {
        let (unknown_until, max_keys) = (self.unknown_until, self.keys_per_bucket);
        let bucket = self.bucket_mut(hash);
        if index > bucket.max_dropped_index.max(unknown_until) {
            return bucket.record(hash as u32, index, max_keys);
        }
        index
    }

    /// Undoes the last [`Removals::record`] of this hash, which returned `previous`.
    pub(crate) fn restore(&mut self, hash: u64, previous: u64) {
        let bucket = self.bucket_mut(hash);
        if let Some(at) = bucket.find(hash as u32) {
            bucket.indexes[at] = bucket.indexes[at].min(previous);
        }
    }

    #[inline]
    fn bucket_mut(&mut self, hash: u64) -> &mut Bucket {
        let (part, at) = locate(hash);
        self.parts.resize(PARTS, None);
        &mut Arc::make_mut(self.parts[part].get_or_insert_default())[at]
    }

    /// Returns whether an item with this hash may have been stored after the entry at `index` and
    /// then removed.
    pub(crate) fn may_have_stored_after(&self, hash: u64, index: u64) -> bool {
        let (part, at) = locate(hash);
        let bucket = self.parts.get(part).and_then(Option::as_ref).map(|part| &part[at]);
        let stored = bucket.map_or(0, |bucket| {
            bucket
                .find(hash as u32)
                .map_or(0, |at| bucket.indexes[at])
                .max(bucket.max_dropped_index)
        });
        stored.max(self.unknown_until) > index
    }
}

/// Returns the part that holds the bucket for `hash`, and the index within that part. The chosen
/// hash bits depend on the database, and the sweep visits them in order.
fn locate(hash: u64) -> (usize, usize) {
    let bucket = (hash >> 44) as usize % BUCKETS;
    (bucket / (BUCKETS / PARTS), bucket % (BUCKETS / PARTS))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::keystore::KeyHasher;
    use crate::keystore::items::{DatabaseId, hash_in_db};

    fn hash(key: u64) -> u64 {
        KeyHasher::with_seed(1).hash(&key.to_le_bytes())
    }

    #[test]
    fn churn_of_other_keys_causes_no_false_conflicts() {
        let mut removals = Removals::default();
        for key in 0..250_000 {
            removals.record(hash(key), 1000 + key);
            // Neither a single busy key nor old items may displace the recent keys.
            removals.record(hash(0), 1000 + key);
            removals.record(hash(1 << 40 | key), 1 + key % 999);
        }
        assert!((0..250_000).all(|key| removals.may_have_stored_after(hash(key), 999 + key)));
        assert!((250_000..350_000).all(|key| !removals.may_have_stored_after(hash(key), 999)));
        assert!(
            (1..model::item::ALL_DATABASES)
                .all(|db| !removals.may_have_stored_after(hash_in_db(hash(7), DatabaseId(db)), 999))
        );
    }

    #[test]
    fn a_full_bucket_misses_no_key() {
        let mut removals = Removals::default();
        let index = |key| 1 + hash(key) % 1000;
        (0..500).for_each(|key| _ = removals.record(key, index(key)));
        assert!((0..500).all(|key| removals.may_have_stored_after(key, index(key) - 1)));
    }
}

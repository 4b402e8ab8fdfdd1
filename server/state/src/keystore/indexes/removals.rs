//! Remembers when the items that have left the table were stored. So `WATCH` notices a key that was
//! made and deleted again.
//!
//! The keys are spread over buckets, and each bucket has those of its keys that were stored last. Of
//! the others, it keeps only the highest index. So the answer errs only in one direction: a key may
//! count as stored although it was not, if more than about 250,000 other keys were made *and* removed
//! in the same time, or if this server has started from a checkpoint since.
//!
//! It takes 7 MiB at most. Under a memory limit below 384 MiB, it takes less, and remembers fewer keys. It
//! is not part of the replicated state: only a leader's answer enters the log.

use triomphe::Arc;

const BUCKETS: usize = 1 << 13;
const KEYS_PER_BUCKET: usize = 64;

/// A bucket has room for one key per so many bytes of the memory limit, and for at least four.
const LIMIT_BYTES_PER_KEY: u64 = 6 << 20;

/// The buckets are in so many parts, which clones share. A part has no memory before it has a key.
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
    /// The low bits of the hashes of its keys.
    keys: Vec<u32>,
    /// For each of them, the last entry that has stored it.
    indexes: Vec<u64>,
    /// The same for all keys that have lost their place.
    others: u64,
}

impl Bucket {
    fn find(&self, key: u32) -> Option<usize> {
        // Most keys are absent, and `contains` compares many at once.
        self.keys.contains(&key).then(|| self.keys.iter().position(|known| *known == key))?
    }

    fn note(&mut self, key: u32, index: u64, most_keys: usize) {
        if let Some(at) = self.find(key) {
            self.indexes[at] = self.indexes[at].max(index);
        } else if self.keys.len() < most_keys {
            self.keys.push(key);
            self.indexes.push(index);
        } else if let Some((at, &oldest)) = self.indexes.iter().enumerate().min_by_key(|it| *it.1) {
            self.others = self.others.max(oldest.min(index));
            if index > oldest {
                (self.keys[at], self.indexes[at]) = (key, index);
            }
        }
    }
}

impl Default for Removals {
    fn default() -> Self {
        Removals::after(0)
    }
}

impl Removals {
    /// Those of a keystore that begins at the checkpoint with this index.
    pub(crate) fn after(index: u64) -> Self {
        Removals { unknown_until: index, keys_per_bucket: KEYS_PER_BUCKET, parts: Vec::new() }
    }

    /// Limits its further growth by the server's memory limit.
    pub(crate) fn fit(&mut self, limit_bytes: Option<u64>) {
        let keys = limit_bytes.unwrap_or(u64::MAX) / LIMIT_BYTES_PER_KEY;
        self.keys_per_bucket = 1 << keys.clamp(4, KEYS_PER_BUCKET as u64).ilog2();
    }

    /// Notes that an item has left which the entry at `index` had stored.
    pub(crate) fn note(&mut self, hash: u64, index: u64) {
        let (part, at) = locate(hash);
        self.parts.resize(PARTS, None);
        let bucket = &mut Arc::make_mut(self.parts[part].get_or_insert_default())[at];
        if index > bucket.others.max(self.unknown_until) {
            bucket.note(hash as u32, index, self.keys_per_bucket);
        }
    }

    /// Whether an item with this hash may have been stored after the entry at `index`, and has left.
    pub(crate) fn may_have_had(&self, hash: u64, index: u64) -> bool {
        let (part, at) = locate(hash);
        let bucket = self.parts.get(part).and_then(Option::as_ref).map(|part| &part[at]);
        let stored = bucket.map_or(0, |bucket| {
            bucket.find(hash as u32).map_or(0, |at| bucket.indexes[at]).max(bucket.others)
        });
        stored.max(self.unknown_until) > index
    }
}

/// The part of a bucket, and its position there. These bits of a hash tell the databases apart, and
/// the sweep passes them in order.
fn locate(hash: u64) -> (usize, usize) {
    let bucket = (hash >> 44) as usize % BUCKETS;
    (bucket / (BUCKETS / PARTS), bucket % (BUCKETS / PARTS))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::keystore::KeyHasher;
    use crate::keystore::items::{DatabaseId, in_db};

    fn hash(key: u64) -> u64 {
        KeyHasher::with_seed(1).hash(&key.to_le_bytes())
    }

    #[test]
    fn other_keys_that_come_and_go_are_no_conflict() {
        let mut removals = Removals::default();
        for key in 0..250_000 {
            removals.note(hash(key), 1000 + key);
            // Neither one busy key nor old items take the places.
            removals.note(hash(0), 1000 + key);
            removals.note(hash(1 << 40 | key), 1 + key % 999);
        }
        assert!((0..250_000).all(|key| removals.may_have_had(hash(key), 999 + key)));
        assert!((250_000..350_000).all(|key| !removals.may_have_had(hash(key), 999)));
        assert!(
            (1..model::operation::ALL_DATABASES)
                .all(|db| !removals.may_have_had(in_db(hash(7), DatabaseId(db)), 999))
        );
    }

    #[test]
    fn a_full_bucket_misses_no_key() {
        let mut removals = Removals::default();
        let index = |key| 1 + hash(key) % 1000;
        (0..500).for_each(|key| removals.note(key, index(key)));
        assert!((0..500).all(|key| removals.may_have_had(key, index(key) - 1)));
    }
}

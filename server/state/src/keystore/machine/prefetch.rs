//! Loads the items that are about to be used into the CPU cache, many at a time.

use model::item::Db;
use model::response::PREFETCH_KEYS;

use super::Keystore;
use crate::keystore::items::Table;

/// Collects keys, and prefetches their items [`PREFETCH_KEYS`] at a time so that the cache misses
/// overlap.
pub struct ItemPrefetch<'a> {
    table: &'a Table,
    hashes: [u64; PREFETCH_KEYS],
    count: usize,
}

impl<'a> ItemPrefetch<'a> {
    /// Starts with no keys.
    #[inline]
    pub fn new(keystore: &'a Keystore) -> Self {
        ItemPrefetch { table: &keystore.data.keyspace.table, hashes: [0; PREFETCH_KEYS], count: 0 }
    }

    /// Adds a key. Once [`PREFETCH_KEYS`] keys have accumulated, prefetches their items.
    #[inline]
    pub fn add(&mut self, db: Db, key: &[u8]) {
        self.hashes[self.count % PREFETCH_KEYS] = self.table.hash_in(db, key);
        self.count += 1;
        if self.count.is_multiple_of(PREFETCH_KEYS) {
            self.table.prefetch_hashes(&self.hashes);
        }
    }

    /// Returns the number of keys added so far.
    pub fn count(&self) -> usize {
        self.count
    }

    /// Prefetches the items of the remaining keys.
    #[inline]
    pub fn finish(self) {
        self.table.prefetch_hashes(&self.hashes[..self.count % PREFETCH_KEYS]);
    }
}

//! Who has read which key, and who follows which prefix.
//!
//! As in Redis, the reads of a client that has left stay until their keys change or must make room. So a
//! client with a million keys leaves as fast as any other.

use std::collections::{BTreeMap, BTreeSet, btree_map};
use std::ops::Bound::{Excluded, Included, Unbounded};

use bytes::Bytes;
use protocol::TrackingOptions;

use crate::introspection::Counters;

/// The most memory for reads, and for prefixes.
const MOST_READ_BYTES: usize = 128 * 1024 * 1024;
const MOST_PREFIX_BYTES: usize = 64 * 1024 * 1024;

/// The memory for a key besides its bytes, and for each of its readers.
const KEY_BYTES: usize = 128;
const READER_BYTES: usize = 2 * size_of::<Reader>();

/// So many keys are freed in one step.
const FREED_AT_ONCE: usize = 8 * 1024;

/// A client that has read a key.
pub(super) struct Reader {
    pub(super) id: u64,
    /// Its oldest reply has seen the entries up to this index.
    pub(super) since: u64,
}

#[derive(Default)]
pub(super) struct Table {
    /// The readers of a key are in the order of their ids.
    reads: BTreeMap<Bytes, Vec<Reader>>,
    key_bytes: usize,
    readers: usize,
    /// Keys make room in their order. This was the last.
    evicted: Bytes,
    garbage: Vec<btree_map::IntoIter<Bytes, Vec<Reader>>>,
    /// The clients of each prefix, by its length.
    prefixes: BTreeMap<usize, BTreeMap<Vec<u8>, BTreeSet<u64>>>,
    prefix_count: usize,
    prefix_bytes: usize,
}

impl Table {
    pub(super) fn add_read(&mut self, key: &[u8], new: Reader) {
        if let Some(readers) = self.reads.get_mut(key) {
            match readers.binary_search_by_key(&new.id, |it| it.id) {
                Ok(at) => {
                    readers[at].since = new.since.min(readers[at].since);
                    return;
                }
                Err(at) => readers.insert(at, new),
            }
        } else {
            self.key_bytes += KEY_BYTES + key.len();
            self.reads.insert(Bytes::copy_from_slice(key), vec![new]);
        }
        self.readers += 1;
    }

    /// Removes the matching readers of a key, and returns their ids.
    pub(super) fn take_readers(
        &mut self,
        key: &[u8],
        matches: impl Fn(&Reader) -> bool,
    ) -> Vec<u64> {
        let Some(readers) = self.reads.get_mut(key) else { return Vec::new() };
        let ids = Vec::from_iter(readers.extract_if(.., |it| matches(it)).map(|it| it.id));
        self.readers -= ids.len();
        readers.shrink_to(2 * readers.len());
        if readers.is_empty() {
            self.key_bytes -= KEY_BYTES + key.len();
            self.reads.remove(key);
        }
        ids
    }

    /// The next key that must make room, if one must.
    pub(super) fn next_victim(&mut self) -> Option<Bytes> {
        if self.key_bytes + self.readers * READER_BYTES <= MOST_READ_BYTES {
            return None;
        }
        let later = self.reads.range::<[u8], _>((Excluded(&self.evicted[..]), Unbounded));
        self.evicted = later.chain(&self.reads).next()?.0.clone();
        Some(self.evicted.clone())
    }

    /// Up to `most` keys with this prefix that somebody has read.
    pub(super) fn keys_with(&self, prefix: &[u8], most: usize) -> Vec<Bytes> {
        let later = self.reads.range::<[u8], _>((Included(prefix), Unbounded)).map(|(key, _)| key);
        later.take_while(|key| key.starts_with(prefix)).take(most).cloned().collect()
    }

    pub(super) fn forget_reads(&mut self) {
        self.garbage.push(std::mem::take(&mut self.reads).into_iter());
        self.key_bytes = 0;
        self.readers = 0;
        self.free_some();
    }

    pub(super) fn has_garbage(&self) -> bool {
        !self.garbage.is_empty()
    }

    pub(super) fn free_some(&mut self) {
        self.garbage.pop_if(|keys| keys.nth(FREED_AT_ONCE).is_none());
    }

    /// Returns false if there is no room for them.
    pub(super) fn add_prefixes(&mut self, id: u64, options: &TrackingOptions) -> bool {
        if self.prefix_bytes + options.bytes() > MOST_PREFIX_BYTES {
            return false;
        }
        self.prefix_bytes += options.bytes();
        for prefix in &options.prefixes {
            let ids =
                self.prefixes.entry(prefix.len()).or_default().entry(prefix.clone()).or_default();
            self.prefix_count += usize::from(ids.is_empty());
            ids.insert(id);
        }
        true
    }

    pub(super) fn remove_prefixes(&mut self, id: u64, options: &TrackingOptions) {
        self.prefix_bytes -= options.bytes();
        for prefix in &options.prefixes {
            let alike = self.prefixes.entry(prefix.len()).or_default();
            if alike.get_mut(prefix).is_some_and(|ids| ids.remove(&id) && ids.is_empty()) {
                self.prefix_count -= 1;
                alike.remove(prefix);
            }
        }
        self.prefixes.retain(|_, alike| !alike.is_empty());
    }

    /// The clients that follow a prefix of this key.
    pub(super) fn followers(&self, key: &[u8]) -> impl Iterator<Item = u64> {
        let lengths = self.prefixes.range(..=key.len());
        lengths.filter_map(move |(length, alike)| alike.get(&key[..*length])).flatten().copied()
    }

    pub(super) fn show(&self, counters: &Counters) {
        counters.tracked_keys.set(self.reads.len() as u64);
        counters.tracked_items.set(self.readers as u64);
        counters.tracked_prefixes.set(self.prefix_count as u64);
    }
}

//! Eviction: when memory is full, the least recently used items are removed.
//!
//! For example, a leader has no room for `set new`. It chooses the items `a`, `b` and `c`, and logs
//! `evict a b c`. So all replicas remove the same items at the same entry, although each has seen
//! other reads. An item stays if it was stored again after the choice.
//!
//! **The choice** needs no list in the order of use. Each item has the second of its last use on
//! this server (see `item`), which a `get` records anyway. The leader examines the next part of the
//! table, which has [`CHOICE`] times the memory that it needs, and takes the oldest items there. It
//! frees some memory in advance, so that not every store needs an eviction.
//!
//! **Chosen items** count as removed at once, so that the next store does not choose the same
//! memory. If the entry is lost with its leader, [`Keystore::forget_victims`] undoes that.
//!
//! **Locks** are never chosen, or two clients could hold one.

use std::collections::BTreeMap;

use model::operation::{EventKind, any_packed_keys, pack_any_key};
use model::response::Prefetcher;

use super::Keystore;
use super::item::Item;
use super::table::SHARDS;

/// The choice examines this many times the memory that it frees.
const CHOICE: u64 = 8;

/// Most items that a choice examines. That takes about a millisecond.
const MOST_CANDIDATES: usize = 16 * 1024;

/// Most memory that one entry frees. It limits the length of the keys in the entry.
const MOST_AT_A_TIME: u64 = 1 << 20;

/// Most memory that is freed in advance.
const MOST_IN_ADVANCE: u64 = 64 * 1024;

/// The chosen items that are not removed yet, and the start of the next choice.
#[derive(Default)]
pub(super) struct Eviction {
    /// The memory of each item, by the hash of its key.
    chosen: BTreeMap<u64, u64>,
    /// The sum of `chosen`.
    pub(super) chosen_bytes: u64,
    /// The first shard that the next choice examines.
    next_shard: usize,
}

impl Eviction {
    fn add(&mut self, hash: u64, bytes: u64) {
        self.chosen_bytes += bytes;
        self.chosen_bytes -= self.chosen.insert(hash, bytes).unwrap_or(0);
    }

    fn remove(&mut self, hash: u64) {
        self.chosen_bytes -= self.chosen.remove(&hash).unwrap_or(0);
    }
}

/// Items that a leader has chosen to evict.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Victims {
    /// The last applied entry at the time of the choice.
    pub up_to: u64,
    /// Their keys, packed: see [`pack_any_key`].
    pub keys: Vec<u8>,
    /// The memory of these items.
    pub bytes: u64,
}

/// The result of one eviction entry.
#[derive(Clone, Copy, PartialEq, Eq, Default, Debug)]
pub struct Evicted {
    /// Number of evicted items.
    pub items: u64,
    /// Number of these that were never read on this server.
    pub unread: u64,
    /// Number of these that had an expiry time.
    pub mortal: u64,
    /// Seconds between the last use of the last item and its eviction.
    pub idle_s: u64,
}

/// An item that may be evicted.
struct Candidate<'a> {
    /// The sort key: the second of the last use, then the entry that stored the item.
    age: (u32, u64),
    hash: u64,
    bytes: u64,
    item: &'a Item,
}

impl Keystore {
    /// Chooses items to free about `missing_bytes`, or a part of that, for a store under `stored`,
    /// which is not chosen. `None` if this server does not evict, or has nothing left to evict.
    pub fn choose_victims(&mut self, missing_bytes: u64, stored: &[u8]) -> Option<Victims> {
        let limit = self.limits.memory_bytes.filter(|_| self.limits.evicts)?;
        let in_advance = (limit / 64).min(MOST_IN_ADVANCE);
        let needed = missing_bytes.min(MOST_AT_A_TIME);
        let at_most = needed + in_advance;
        let (mut candidates, shards) = self.candidates(at_most * CHOICE, stored);
        candidates.sort_unstable_by_key(|candidate| candidate.age);
        let (mut keys, mut chosen, mut bytes) = (Vec::new(), Vec::new(), 0);
        for candidate in candidates {
            if bytes >= needed && bytes + candidate.bytes > at_most {
                break;
            }
            bytes += candidate.bytes;
            pack_any_key(candidate.item.db(), candidate.item.key(), &mut keys);
            chosen.push((candidate.hash, candidate.bytes));
        }
        self.eviction.next_shard = (self.eviction.next_shard + shards) % SHARDS;
        chosen.into_iter().for_each(|(hash, bytes)| self.eviction.add(hash, bytes));
        (!keys.is_empty()).then_some(Victims { up_to: self.position.applied, keys, bytes })
    }

    /// Items from the next shards, except `stored`, until they have `bytes` of memory. Also returns
    /// the number of these shards.
    fn candidates(&self, bytes: u64, stored: &[u8]) -> (Vec<Candidate<'_>>, usize) {
        let (mut candidates, mut found, mut passed) = (Vec::new(), 0, 0);
        while passed < SHARDS && found < bytes && candidates.len() < MOST_CANDIDATES {
            let next = (self.eviction.next_shard + passed) % SHARDS;
            let (shards, items) = self.table.next_items(next);
            passed += shards;
            for item in items {
                let (key, hash) = (item.key(), self.table.hash_in(item.db(), item.key()));
                let is_free = self.position.alive.shows(item, &self.tombstones)
                    && (item.db(), key) != (0, stored)
                    && item.view().is_evictable()
                    && !self.eviction.chosen.contains_key(&hash);
                if is_free {
                    let (age, bytes) = ((item.last_use(), item.index()), item.memory_bytes());
                    candidates.push(Candidate { age, hash, bytes, item });
                    found += bytes;
                }
            }
        }
        (candidates, passed)
    }

    /// Forgets all choices, because their entries may be lost.
    pub fn forget_victims(&mut self) {
        self.eviction = Eviction { next_shard: self.eviction.next_shard, ..Eviction::default() };
    }

    /// Removes the chosen items, except those that were stored after entry `up_to`.
    pub(super) fn evict(&mut self, up_to: u64, keys: &[u8]) -> Evicted {
        let mut evicted = Evicted::default();
        let mut prefetcher = Prefetcher::new(any_packed_keys(keys).map(|(_, key)| key));
        for (db, key) in any_packed_keys(keys) {
            prefetcher.step(self);
            let hash = self.table.hash_in(db, key);
            self.eviction.remove(hash);
            let Some(item) = self.find_item(hash, key).filter(|item| item.index() <= up_to) else {
                continue;
            };
            let (was_read, idle_s) = item.use_at(self.now_ms(), false);
            evicted.items += 1;
            evicted.unread += u64::from(!was_read);
            evicted.mortal += u64::from(item.deadline_ms() != 0);
            evicted.idle_s = idle_s;
            self.remove(EventKind::Evict, hash, key);
        }
        evicted
    }
}

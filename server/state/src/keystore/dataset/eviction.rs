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
//! With `volatile-lru`, only items with a deadline are candidates. If they are rare, the leader finds
//! them by their deadlines instead.
//!
//! **Chosen items** count as removed at once, so that the next store does not choose the same
//! memory. If the entry is lost with its leader, [`Keystore::forget_victims`] undoes that.
//!
//! **Locks** are never chosen, or two clients could hold one.

use std::collections::BTreeMap;

use model::operation::{DATABASES, EventKind, SCRIPTS_DB, any_packed_keys, pack_any_key};
use model::response::Prefetcher;
use model::settings::{Class, EvictionPolicy};

use super::expiry::BYTES_PER_SLOT;
use crate::keystore::indexes::deadlines::Due;
use crate::keystore::items::item::Item;
use crate::keystore::items::table::SHARDS;
use crate::keystore::{Keystore, Share};

/// The choice examines this many times the memory that it frees.
const CHOICE: u64 = 8;

/// Most items that a choice examines. That takes about a millisecond.
const MOST_EXAMINED: usize = 16 * 1024;

/// Items with a deadline are rare if less than one of so many has one.
const RARE: u64 = 8;

/// Evicting an item takes about as long as examining this many slots.
const SLOTS_PER_EVICTED: usize = 8;

/// Most memory that one entry frees. It limits the length of the keys in the entry.
const MOST_AT_A_TIME: u64 = 1 << 20;

/// Most memory that is freed in advance.
const MOST_IN_ADVANCE: u64 = 64 * 1024;

/// The chosen items that are not removed yet, and the start of the next choice.
#[derive(Default)]
pub(crate) struct Eviction {
    /// The memory of each item, by the hash of its key.
    chosen: BTreeMap<u64, u64>,
    /// The sum of `chosen`.
    pub(crate) chosen_bytes: u64,
    cursor: Cursor,
    /// How often the choices have reached the end since they have last found a candidate.
    fruitless_ends: u32,
    /// The last applied entry when a whole round has found no candidate.
    exhausted_at: Option<u64>,
}

/// Where the next choice begins, in the table and among the deadlines.
#[derive(Clone, Copy, Default)]
struct Cursor {
    shard: usize,
    due: Due,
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
    /// Number of evicted items, without scripts.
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

/// The candidates of one choice.
struct Sample<'a> {
    keystore: &'a Keystore,
    /// This key is no candidate.
    stored: &'a [u8],
    /// The sample is complete once its candidates have so much memory.
    wanted_bytes: u64,
    cursor: Cursor,
    candidates: Vec<Candidate<'a>>,
    bytes: u64,
    examined: usize,
    /// Whether the cursor has passed the end.
    has_wrapped: bool,
}

impl<'a> Sample<'a> {
    fn is_complete(&self) -> bool {
        self.bytes >= self.wanted_bytes
            || self.examined >= MOST_EXAMINED.min(self.keystore.budget.slots / 2)
    }

    /// Examines the next shards. Returns whether those were all.
    fn search_table(&mut self) -> bool {
        let mut passed = 0;
        while passed < SHARDS && !self.is_complete() {
            let (shards, items) = self.keystore.table.next_items(self.cursor.shard);
            passed += shards;
            if passed <= SHARDS {
                items.for_each(|item| self.examine(item));
                self.cursor.shard = (self.cursor.shard + shards) % SHARDS;
                self.has_wrapped |= self.cursor.shard == 0;
            }
        }
        passed >= SHARDS
    }

    /// Examines the items with the next deadlines. Returns whether those were all.
    fn search_deadlines(&mut self) -> bool {
        let Keystore { deadlines, table, .. } = self.keystore;
        let first = Due::first_after(self.keystore.clock_ms());
        let start = self.cursor.due.max(first);
        let earlier = deadlines.starting_at(first).take_while(|due| *due < start);
        for due in deadlines.starting_at(start).chain(earlier) {
            self.has_wrapped |= due < start;
            if self.is_complete() {
                self.cursor.due = due;
                return false;
            }
            due.item_in(table).into_iter().for_each(|item| self.examine(item));
        }
        true
    }

    fn examine(&mut self, item: &'a Item) {
        let Keystore { table, position, tombstones, limits, eviction, .. } = self.keystore;
        self.examined += 1;
        let hash = table.hash_in(item.db(), item.key());
        let is_free = position.alive.shows(item, tombstones)
            && (limits.policy == EvictionPolicy::Lru || item.deadline_ms() != 0)
            && (item.db(), item.key()) != (0, self.stored)
            && item.view().is_evictable()
            && !eviction.chosen.contains_key(&hash);
        if is_free {
            let (age, bytes) = ((item.last_use(), item.index()), item.memory_bytes());
            self.candidates.push(Candidate { age, hash, bytes, item });
            self.bytes += bytes;
        }
    }
}

impl Keystore {
    /// Chooses items to free about `missing_bytes`, or a part of that, for a store under `stored`,
    /// which is not chosen. `None` if this server does not evict, if the turn has no time left, or if
    /// this step has found none: see [`Keystore::may_find_victims`].
    pub fn choose_victims(&mut self, missing_bytes: u64, stored: &[u8]) -> Option<Victims> {
        let may_choose = self.limits.policy.evicts() && self.slots_left(Share::Choosing) > 0;
        let limit = self.limits.memory_bytes.filter(|_| may_choose)?;
        let in_advance = (limit / 64).min(MOST_IN_ADVANCE);
        let needed = missing_bytes.min(MOST_AT_A_TIME);
        let (sample, has_all) = self.sample((needed + in_advance) * CHOICE, stored);
        let Sample { mut candidates, cursor, examined, has_wrapped, .. } = sample;
        // Most of a sample that was cut short may be in use.
        let old_bytes = if has_all { u64::MAX } else { sample.bytes.div_ceil(CHOICE / 2) };
        let at_most = old_bytes.min(needed + in_advance);
        candidates.sort_unstable_by_key(|candidate| candidate.age);
        let (mut keys, mut chosen, mut bytes) = (Vec::new(), Vec::new(), 0);
        for candidate in candidates {
            if bytes >= needed.min(at_most) && bytes + candidate.bytes > at_most {
                break;
            }
            bytes += candidate.bytes;
            pack_any_key(candidate.item.db(), candidate.item.key(), &mut keys);
            chosen.push((candidate.hash, candidate.bytes));
        }
        self.budget.spend(1 + examined);
        let (up_to, eviction) = (self.position.applied, &mut self.eviction);
        eviction.cursor = cursor;
        chosen.into_iter().for_each(|(hash, bytes)| eviction.add(hash, bytes));
        if keys.is_empty() {
            eviction.fruitless_ends = eviction.fruitless_ends.saturating_add(has_wrapped.into());
            eviction.exhausted_at = (has_all || eviction.fruitless_ends >= 2).then_some(up_to);
            return None;
        }
        (eviction.fruitless_ends, eviction.exhausted_at) = (0, None);
        Some(Victims { up_to, keys, bytes })
    }

    /// The next candidates, and whether there are no others.
    fn sample<'a>(&'a self, wanted_bytes: u64, stored: &'a [u8]) -> (Sample<'a>, bool) {
        let mut sample = Sample {
            keystore: self,
            stored,
            wanted_bytes,
            cursor: self.eviction.cursor,
            candidates: Vec::new(),
            bytes: 0,
            examined: 0,
            has_wrapped: false,
        };
        let are_rare = self.evictable_items().saturating_mul(RARE) < self.len();
        let has_all = if are_rare { sample.search_deadlines() } else { sample.search_table() };
        (sample, has_all)
    }

    /// The number of items that the policy covers, including locks.
    fn evictable_items(&self) -> u64 {
        match self.limits.policy {
            EvictionPolicy::None => 0,
            EvictionPolicy::Lru => self.len(),
            EvictionPolicy::VolatileLru => (0..DATABASES).map(|db| self.size(db).expiring).sum(),
        }
    }

    /// Whether further choices may find an item.
    pub fn may_find_victims(&self) -> bool {
        self.evictable_items() > 0 && self.eviction.exhausted_at != Some(self.applied())
    }

    /// The number of items that are chosen and not removed yet.
    pub fn chosen_victims(&self) -> usize {
        self.eviction.chosen.len()
    }

    /// Forgets all choices, because their entries may be lost.
    pub fn forget_victims(&mut self) {
        self.eviction = Eviction { cursor: self.eviction.cursor, ..Eviction::default() };
        self.script_cache.is_evicting = false;
    }

    /// Removes the chosen items, except those that were stored after entry `up_to`.
    pub(crate) fn evict(&mut self, up_to: u64, keys: &[u8]) -> Evicted {
        let mut evicted = Evicted::default();
        self.budget.spend(1);
        let mut prefetcher = Prefetcher::new(any_packed_keys(keys).map(|(_, key)| key));
        for (db, key) in any_packed_keys(keys) {
            prefetcher.step(self);
            self.script_cache.is_evicting &= db != SCRIPTS_DB;
            let hash = self.table.hash_in(db, key);
            self.eviction.remove(hash);
            let Some(item) = self.find_item(hash, key).filter(|item| item.index() <= up_to) else {
                continue;
            };
            let cost = SLOTS_PER_EVICTED + item.encoded_bytes() / BYTES_PER_SLOT;
            if db != SCRIPTS_DB {
                let (was_read, idle_s) = item.use_at(self.now_ms(), false);
                evicted.items += 1;
                evicted.unread += u64::from(!was_read);
                evicted.mortal += u64::from(item.deadline_ms() != 0);
                evicted.idle_s = idle_s;
            }
            self.budget.extend(cost);
            self.remove(EventKind::Evict, hash, key);
            self.notify(Class::Evicted, "evicted", (db, key));
        }
        evicted
    }
}

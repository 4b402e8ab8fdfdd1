//! Eviction, which removes the items that the policy ranks lowest when memory is full.
//!
//! For example, if the leader has no memory for `set new`, it chooses the items `a`, `b` and `c`
//! and logs `evict a b c`. All replicas thus remove the same items at the same entry, although each
//! has served different reads. An item that was stored again after it was chosen is not evicted.
//!
//! **Choosing victims** needs no LRU list. Each item carries its usage on this server (see
//! `items/usage.rs`), which a `get` records anyway. The leader takes a [`sample`] of the items,
//! orders it by the policy's [`rank`], and draws the victims from roughly the lowest quarter. It
//! frees some extra memory so that not every write needs an eviction.
//!
//! The choice is deliberately about as imprecise as in Redis. With an exact choice, new keys that
//! rank below all old keys would only ever replace each other, and a loop over slightly more keys
//! than fit in memory would never hit. `benches/run eviction` compares the hit rates.
//!
//! **Chosen items** immediately count as removed, so that the next write does not choose them
//! again. If the eviction entry is lost in a change of leader, [`Eviction::forget_victims`] undoes
//! this.
//!
//! **Locks** are never evicted, because two clients could then hold the same lock. Neither are the
//! keys of *protected* databases, which the setting `evict-databases` leaves out. If those are most
//! of the keys, the leader keeps an index of the others, and samples that instead of the table.

mod rank;
mod sample;

use std::collections::BTreeMap;

use model::item::{CHANNELS_DB, DATABASES, EventKind, SCRIPTS_DB};
use model::operation::{any_packed_keys, pack_any_key};
use model::response::Prefetcher;
use model::settings::{Class, EVICT_DATABASES, EvictDatabases, EvictionOrder, EvictionPolicy};

use super::Dataset;
use super::saved_usages::SavedUsages;
use crate::keystore::items::{BYTES_PER_SLOT, DatabaseId, Keyspace, WorkShare};
use sample::{Candidate, Cursor, Sample};

/// The cost of evicting one item. The work budget is measured in *slots*, where one slot is the
/// time needed to examine one slot of the table.
const SLOTS_PER_EVICTED: usize = 8;

/// The maximum memory that one eviction entry tries to free, not counting `MAX_EXTRA_BYTES`. This
/// bounds the size of the entry's key list.
const MAX_BYTES_PER_ENTRY: u64 = 1 << 20;

/// The maximum amount of memory freed beyond what is needed.
const MAX_EXTRA_BYTES: u64 = 64 * 1024;

/// The evictable databases are indexed once they have fewer than one in this many items, and until
/// they have twice that share.
const INDEXED_RATIO: u64 = 8;

/// The number of items that each choice of victims examines to build that index.
const INDEXED_PER_CHOICE: usize = 4096;

/// The limits of this server's keystore. The leader checks them before proposing an entry.
#[derive(Clone, Copy, PartialEq, Eq, Default, Debug)]
pub struct KeystoreLimits {
    /// The memory limit for items, if any. Scripts have separate limits.
    pub memory_bytes: Option<u64>,
    /// What the leader does when the memory limit is reached.
    pub policy: EvictionPolicy,
    /// The databases from which the policy evicts.
    pub databases: EvictDatabases,
}

/// The state of eviction: the items that are chosen but not yet removed, and where the next search
/// starts.
#[derive(Default)]
pub(crate) struct Eviction {
    pub(crate) limits: KeystoreLimits,
    /// The memory of each chosen item, by key hash.
    pub(crate) chosen: BTreeMap<u64, u64>,
    /// The sum of the values in `chosen`.
    chosen_bytes: u64,
    cursor: Cursor,
    /// The number of times that searches have wrapped around since a candidate was last found.
    empty_wraps: u32,
    /// The executed index at which a complete search found no candidate.
    exhausted_at: Option<u64>,
    pub(crate) saved_usages: SavedUsages,
}

/// Items that a leader has chosen to evict.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Victims {
    /// The executed index at the time of the choice.
    pub up_to: u64,
    /// The victims' keys, packed with [`pack_any_key`].
    pub keys: Vec<u8>,
    /// The total memory of the victims.
    pub bytes: u64,
}

/// The result of one eviction entry.
#[derive(Clone, Copy, PartialEq, Eq, Default, Debug)]
pub struct Evicted {
    /// The number of evicted items, excluding scripts.
    pub items: u64,
    /// The number of evicted items that were never read on this server.
    pub unread: u64,
    /// The number of evicted items that had an expiry time.
    pub with_ttl: u64,
    /// How long the last evicted item had been idle, in seconds.
    pub idle_s: u64,
    /// The number of evicted scripts.
    pub scripts: u64,
}

/// Returns the percentage of a sample that may become victims, counting from the lowest rank. Redis
/// samples five keys per victim, which corresponds to 20%. With a larger percentage, new keys
/// displace old ones sooner. With a smaller one, more of the keys in use are retained.
fn victim_percent(order: EvictionOrder) -> usize {
    if order == EvictionOrder::LeastFrequent { 21 } else { 25 }
}

/// Reduces a sample to the candidates that may become victims, in the order in which they should be
/// taken.
fn keep_lowest(sample: &mut Sample<'_>, percent: usize, needed_bytes: u64) {
    let Sample { candidates, cursor, is_exhaustive, .. } = sample;
    if candidates.is_empty() {
        return;
    }
    let count = (candidates.len() * percent / 100).max(1);
    let sort_key = |candidate: &Candidate<'_>| candidate.sort_key;
    candidates.select_nth_unstable_by_key(count - 1, sort_key);
    let lowest_bytes: u64 = candidates[..count].iter().map(|candidate| candidate.bytes).sum();
    if *is_exhaustive && lowest_bytes < needed_bytes {
        // The lowest-ranked candidates do not free enough memory. The sample already covers every
        // item, so another search would find nothing better. Keep all candidates, lowest rank
        // first.
        candidates.sort_unstable_by_key(sort_key);
        return;
    }

    // Keep the lowest-ranked candidates, and shuffle them so that the victims are a random subset.
    candidates.truncate(count);
    for index in 1..count {
        candidates.swap(index, cursor.random.below(index + 1));
    }
}

impl Eviction {
    pub(crate) fn set_limits(&mut self, limits: KeystoreLimits) {
        // Other items may be evictable now.
        if std::mem::replace(&mut self.limits, limits) != limits {
            (self.empty_wraps, self.exhausted_at) = (0, None);
        }
    }

    /// Returns the number of bytes by which the items would exceed the memory limit if they grew by
    /// `change` bytes. Scripts, subscriptions and already chosen victims do not count.
    #[inline]
    pub(crate) fn excess_after(&self, keyspace: &Keyspace, change: i64) -> u64 {
        let Some(limit) = self.limits.memory_bytes else { return 0 };
        let exempt = keyspace.size(SCRIPTS_DB).bytes + keyspace.size(CHANNELS_DB).bytes;
        let used = keyspace.position.sum.memory_bytes.saturating_sub(exempt + self.chosen_bytes);
        used.saturating_add_signed(change).saturating_sub(limit)
    }

    /// Samples the items and chooses victims that free all or part of `missing_bytes`. The victims
    /// count as removed from now on. `protected_key` is being written and is never chosen.
    pub(crate) fn choose_victims(
        &mut self,
        data: &mut Dataset,
        missing_bytes: u64,
        protected_key: &[u8],
    ) -> Option<Victims> {
        // The server passes new settings on only at the end of its turn. Until then, the writes that
        // follow the setting in the log must already spare the protected databases.
        if let Some(databases) = data.settings.get(EVICT_DATABASES) {
            self.set_limits(KeystoreLimits { databases, ..self.limits });
        }
        let order = self.limits.policy.order()?;
        let limit =
            self.limits.memory_bytes.filter(|_| data.budget.remaining(WorkShare::Choosing) > 0)?;

        // After a restart, finish restoring the saved usages first, because ranks depend on them.
        if self.saved_usages.is_due(&data.keyspace) {
            data.budget.spend(self.saved_usages.restore_some(&data.keyspace));
            return None;
        }

        // Only `percent` of the sample may become victims, so sample correspondingly more memory.
        let needed = missing_bytes.min(MAX_BYTES_PER_ENTRY);
        let max_bytes = needed + (limit / 64).min(MAX_EXTRA_BYTES);
        let percent = victim_percent(order);
        let wanted_bytes = max_bytes * 100 / percent as u64;
        let indexed = self.update_index(&mut data.keyspace);
        let mut sample = sample::collect(data, self, order, needed, wanted_bytes, protected_key);
        keep_lowest(&mut sample, percent, needed);
        let Sample { candidates, cursor, examined, is_exhaustive, has_wrapped } = sample;

        // Take victims until enough is freed, and then for as long as they fit within `max_bytes`.
        let mut keys = Vec::new();
        let mut chosen = Vec::new();
        let mut bytes = 0;
        for candidate in candidates {
            if bytes >= needed && bytes + candidate.bytes > max_bytes {
                break;
            }
            bytes += candidate.bytes;
            pack_any_key(
                data.keyspace.table.db_of(candidate.item),
                candidate.item.key(),
                &mut keys,
            );
            chosen.push((candidate.hash, candidate.bytes));
        }
        data.budget.spend(1 + examined + indexed);
        let up_to = data.keyspace.position.applied;
        self.cursor = cursor;
        for (hash, bytes) in chosen {
            self.chosen_bytes += bytes;
            self.chosen_bytes -= self.chosen.insert(hash, bytes).unwrap_or(0);
        }

        // Nothing is left to evict if the search covered every item, or if searches have wrapped
        // around twice, and have thus made a full round, without finding a victim.
        if keys.is_empty() && self.evictable_items(data) == 0 {
            // Rounds through a table without any such items say nothing about later ones.
            self.empty_wraps = 0;
            return None;
        } else if keys.is_empty() {
            self.empty_wraps = self.empty_wraps.saturating_add(has_wrapped.into());
            self.exhausted_at = (is_exhaustive || self.empty_wraps >= 2).then_some(up_to);
            return None;
        }
        (self.empty_wraps, self.exhausted_at) = (0, None);
        Some(Victims { up_to, keys, bytes })
    }

    /// Iterates over the databases that have items, and from which the policy may evict.
    fn evictable_databases(&self, keyspace: &Keyspace) -> impl Iterator<Item = DatabaseId> {
        let is_evictable =
            |id: &DatabaseId| self.limits.databases.contains(keyspace.table.databases.number(*id));
        keyspace.sums.in_use().filter(is_evictable)
    }

    /// Returns the number of items that the policy applies to, including locks.
    fn evictable_items(&self, data: &Dataset) -> u64 {
        let sizes = self.evictable_databases(&data.keyspace).map(|id| data.keyspace.sums.size(id));
        match self.limits.policy {
            EvictionPolicy::None => 0,
            policy if policy.is_volatile() => sizes.map(|size| size.expiring).sum(),
            _ if self.limits.databases.is_all() => data.keyspace.len(),
            _ => sizes.map(|size| size.items).sum(),
        }
    }

    /// Returns whether the policy covers all keys of its databases, and the protected databases use
    /// at most nine tenths of the memory limit.
    pub(crate) fn can_always_evict(&self, keyspace: &Keyspace) -> bool {
        let KeystoreLimits { memory_bytes: Some(limit), policy, .. } = self.limits else {
            return false;
        };
        policy.evicts() && !policy.is_volatile() && self.protected_bytes(keyspace) <= limit / 10 * 9
    }

    /// Returns the memory of the databases from which nothing is evicted.
    pub(crate) fn protected_bytes(&self, keyspace: &Keyspace) -> u64 {
        let bytes = |id| keyspace.sums.size(id).bytes;
        let all: u64 = keyspace.sums.in_use().map(bytes).sum();
        all - self.evictable_databases(keyspace).map(bytes).sum::<u64>()
    }

    /// Builds the index of the evictable databases a step further if they have few of the items, and
    /// drops it otherwise. Returns the number of examined items.
    fn update_index(&self, keyspace: &mut Keyspace) -> usize {
        let items = self.evictable_databases(keyspace).map(|id| keyspace.sums.size(id).items);
        let (items, rare) = (items.sum::<u64>(), keyspace.len() / INDEXED_RATIO);
        if self.limits.databases.is_all() || items > 2 * rare {
            keyspace.table.drop_subset();
            return 0;
        } else if items >= rare && keyspace.table.subset().is_none() {
            return 0;
        }
        let numbers = (0..DATABASES).filter(|db| self.limits.databases.contains(*db));
        let mut databases = Vec::from_iter(numbers.map(|db| keyspace.table.databases.id(db)));
        databases.sort_unstable();
        keyspace.table.index_subset(databases, 2 * rare as usize, INDEXED_PER_CHOICE)
    }

    /// Returns `false` if the policy covers no items, or if a complete search has found no victim
    /// since the last executed entry.
    pub(crate) fn may_find_victims(&self, data: &Dataset) -> bool {
        self.evictable_items(data) > 0 && self.exhausted_at != Some(data.keyspace.position.applied)
    }

    /// Removes the chosen items, except those that were stored, or whose database was swapped,
    /// after entry `up_to`.
    pub(crate) fn evict(&mut self, data: &mut Dataset, up_to: u64, keys: &[u8]) -> Evicted {
        let mut evicted = Evicted::default();
        let mut prefetcher = Prefetcher::new(any_packed_keys(keys).map(|(_, key)| key));
        for (db, key) in any_packed_keys(keys) {
            prefetcher.step(data);
            data.indexes.script_cache.is_evicting &= db != SCRIPTS_DB;
            if data.keyspace.table.databases.swapped_at(db) > up_to {
                // `chosen` is keyed by the hashes from before the swap, which are no longer valid.
                self.forget_victims();
                continue;
            }
            let hash = data.keyspace.table.hash_in(db, key);
            self.chosen_bytes -= self.chosen.remove(&hash).unwrap_or(0);
            let item = data.keyspace.find_item(hash, key);
            let Some(item) = item.filter(|item| item.index() <= up_to) else { continue };
            let cost = SLOTS_PER_EVICTED + item.encoded_bytes() / BYTES_PER_SLOT;
            evicted.scripts += u64::from(db == SCRIPTS_DB);
            if db != SCRIPTS_DB {
                let (was_read, idle_s) = item.usage.use_at(data.keyspace.now_ms(), false);
                evicted.items += 1;
                evicted.unread += u64::from(!was_read);
                evicted.with_ttl += u64::from(item.deadline_ms() != 0);
                evicted.idle_s = idle_s;
            }
            data.budget.extend(cost);
            data.remove(EventKind::Evict, hash, key);
            data.feeds.notify(&data.keyspace, (Class::Evicted, "evicted"), (db, key));
        }
        evicted
    }

    pub(crate) fn forget_victims(&mut self) {
        self.chosen.clear();
        (self.chosen_bytes, self.empty_wraps, self.exhausted_at) = (0, 0, None);
    }
}

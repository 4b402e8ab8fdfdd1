//! Eviction: when memory is full, the items that the policy ranks lowest are removed.
//!
//! For example, a leader has no room for `set new`. It chooses the items `a`, `b` and `c`, and logs
//! `evict a b c`. So all replicas remove the same items at the same entry, although each has seen
//! other reads. An item stays if it was stored again after the choice.
//!
//! **The choice** needs no list in the order of use. Each item has its usage on this server (see
//! `items/usage.rs`), which a `get` records anyway. The leader takes a [`sample`] of the items, orders
//! it by the policy's [`rank`], and draws the victims from about the lowest quarter. It frees some
//! memory in advance, so that not every store needs an eviction.
//!
//! The choice is deliberately about as imprecise as Redis's. With an exact choice, new keys that rank
//! below all old ones would only ever replace each other, and a loop over slightly more keys than fit
//! would have no hits at all. `benches/run eviction` compares the hit rates.
//!
//! **Chosen items** count as removed at once, so that the next store does not choose the same
//! memory. If the entry is lost with its leader, [`Eviction::forget_victims`] undoes that.
//!
//! **Locks** are never chosen, or two clients could hold one.

mod rank;
mod sample;

use std::collections::BTreeMap;

use model::operation::{CHANNELS_DB, EventKind, SCRIPTS_DB, any_packed_keys, pack_any_key};
use model::response::Prefetcher;
use model::settings::{Class, EvictionOrder, EvictionPolicy};

use super::Dataset;
use super::saved_usages::SavedUsages;
use crate::keystore::items::{BYTES_PER_SLOT, Keyspace, Share};
use sample::{Candidate, Cursor, Sample};

/// Evicting an item takes about as long as examining this many slots.
const SLOTS_PER_EVICTED: usize = 8;

/// Most memory that one entry frees. It limits the length of the keys in the entry.
const MOST_AT_A_TIME: u64 = 1 << 20;

/// Most memory that is freed in advance.
const MOST_IN_ADVANCE: u64 = 64 * 1024;

/// The limits of this server's keystore. A leader checks them before it proposes an entry.
#[derive(Clone, Copy, PartialEq, Eq, Default, Debug)]
pub struct KeystoreLimits {
    /// Memory limit for items. Scripts have limits of their own.
    pub memory_bytes: Option<u64>,
    /// What a leader does at that limit.
    pub policy: EvictionPolicy,
}

/// The chosen items that are not removed yet, and the start of the next choice.
#[derive(Default)]
pub(crate) struct Eviction {
    pub(crate) limits: KeystoreLimits,
    /// The memory of each item, by the hash of its key.
    pub(crate) chosen: BTreeMap<u64, u64>,
    /// The sum of `chosen`.
    chosen_bytes: u64,
    cursor: Cursor,
    /// How often the choices have reached the end since they have last found a candidate.
    fruitless_ends: u32,
    /// The last applied entry when a whole round has found no candidate.
    exhausted_at: Option<u64>,
    pub(crate) saved_usages: SavedUsages,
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
    /// Number of evicted scripts.
    pub scripts: u64,
}

/// The victims come from this lowest-ranked percentage of a sample. Redis samples five keys for each
/// victim, which corresponds to 20%. A larger share admits new keys sooner, and a smaller one keeps
/// more of the keys in use.
fn victim_percent(order: EvictionOrder) -> usize {
    if order == EvictionOrder::LeastFrequent { 21 } else { 25 }
}

/// Reduces a sample to the candidates that may become victims, in the order in which to take them.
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
        // Another sample would find nothing better than the remaining candidates.
        candidates.sort_unstable_by_key(sort_key);
        return;
    }
    candidates.truncate(count);
    for index in 1..count {
        candidates.swap(index, cursor.random.below(index + 1));
    }
}

impl Eviction {
    #[inline]
    pub(crate) fn excess_after(&self, keyspace: &Keyspace, change: i64) -> u64 {
        let Some(limit) = self.limits.memory_bytes else { return 0 };
        let exempt = keyspace.size(SCRIPTS_DB).bytes + keyspace.size(CHANNELS_DB).bytes;
        let used = keyspace.position.sum.memory_bytes.saturating_sub(exempt + self.chosen_bytes);
        used.saturating_add_signed(change).saturating_sub(limit)
    }

    pub(crate) fn choose_victims(
        &mut self,
        data: &mut Dataset,
        missing_bytes: u64,
        stored: &[u8],
    ) -> Option<Victims> {
        let order = self.limits.policy.order()?;
        let limit = self.limits.memory_bytes.filter(|_| data.budget.left(Share::Choosing) > 0)?;
        if self.saved_usages.is_due(&data.keyspace) {
            data.budget.spend(self.saved_usages.restore_some(&data.keyspace));
            return None;
        }
        let needed = missing_bytes.min(MOST_AT_A_TIME);
        let at_most = needed + (limit / 64).min(MOST_IN_ADVANCE);
        let percent = victim_percent(order);
        let wanted_bytes = at_most * 100 / percent as u64;
        let mut sample = sample::collect(data, self, order, needed, wanted_bytes, stored);
        keep_lowest(&mut sample, percent, needed);
        let Sample { candidates, cursor, examined, is_exhaustive, has_wrapped } = sample;
        let (mut keys, mut chosen, mut bytes) = (Vec::new(), Vec::new(), 0);
        for candidate in candidates {
            if bytes >= needed && bytes + candidate.bytes > at_most {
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
        data.budget.spend(1 + examined);
        let up_to = data.keyspace.position.applied;
        self.cursor = cursor;
        for (hash, bytes) in chosen {
            self.chosen_bytes += bytes;
            self.chosen_bytes -= self.chosen.insert(hash, bytes).unwrap_or(0);
        }
        if keys.is_empty() {
            self.fruitless_ends = self.fruitless_ends.saturating_add(has_wrapped.into());
            self.exhausted_at = (is_exhaustive || self.fruitless_ends >= 2).then_some(up_to);
            return None;
        }
        (self.fruitless_ends, self.exhausted_at) = (0, None);
        Some(Victims { up_to, keys, bytes })
    }

    /// The number of items that the policy covers, including locks.
    fn evictable_items(&self, data: &Dataset) -> u64 {
        let sums = &data.keyspace.sums;
        match self.limits.policy {
            EvictionPolicy::None => 0,
            policy if policy.is_volatile() => sums.in_use().map(|db| sums.size(db).expiring).sum(),
            _ => data.keyspace.len(),
        }
    }

    pub(crate) fn may_find_victims(&self, data: &Dataset) -> bool {
        self.evictable_items(data) > 0 && self.exhausted_at != Some(data.keyspace.position.applied)
    }

    /// Removes the chosen items, except those that were stored or swapped after entry `up_to`.
    pub(crate) fn evict(&mut self, data: &mut Dataset, up_to: u64, keys: &[u8]) -> Evicted {
        let mut evicted = Evicted::default();
        let mut prefetcher = Prefetcher::new(any_packed_keys(keys).map(|(_, key)| key));
        for (db, key) in any_packed_keys(keys) {
            prefetcher.step(data);
            data.indexes.script_cache.is_evicting &= db != SCRIPTS_DB;
            if data.keyspace.table.databases.swapped_at(db) > up_to {
                // The choices are noted under the hashes that their keys had before.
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
                evicted.mortal += u64::from(item.deadline_ms() != 0);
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
        (self.chosen_bytes, self.fruitless_ends, self.exhausted_at) = (0, 0, None);
    }
}

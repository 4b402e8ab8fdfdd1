//! Tracks the scripts that were stored only by `EVAL`, in order of use. The leader evicts the least
//! recently used ones like other [victims](crate::keystore::Victims). Scripts from `SCRIPT LOAD`
//! are never evicted.
//!
//! Recency is measured by log index instead of in seconds. Many scripts can be used within one
//! second, and the latest must not be evicted first, because `EVALSHA` must find a script right
//! after its `EVAL`. The order is not replicated, so a new leader starts with the order in which
//! the scripts were stored.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use model::item::{CACHED_SCRIPT, SCRIPTS_DB};
use model::operation::pack_any_key;

use crate::keystore::items::{Garbage, ItemRef};

/// The maximum number of cached scripts, which is the same as in Valkey.
const MAX_SCRIPTS: usize = 500;
/// The maximum memory of all cached scripts. The most recently used script is kept even if it alone
/// exceeds this limit.
const MAX_BYTES: u64 = 8 * 1024 * 1024;

/// The maximum number of scripts that one log entry evicts.
const MAX_EVICTED_PER_ENTRY: usize = 1024;

#[derive(Default)]
pub(crate) struct ScriptCache {
    /// Behind a mutex because a transaction updates the order while it only has shared access to
    /// the keystore.
    order: Mutex<Order>,
    scripts: usize,
    pub(crate) bytes: u64,
    /// Whether an eviction has been proposed but not yet applied. Its victims still count toward
    /// the limits, so this flag keeps the leader from choosing them again. It is set by
    /// `choose_victims`, and cleared when the eviction is applied or its log entry may have been
    /// lost.
    pub(crate) is_evicting: bool,
}

#[derive(Default)]
struct Order {
    by_sha: BTreeMap<Arc<[u8]>, Usage>,
    /// The scripts, ordered by [`Usage::sorted_at`]. Scripts are used far more often than they are
    /// evicted, so a use does not update this order. [`Order::pop_oldest`] instead repositions the
    /// outdated entries that it encounters.
    by_use: BTreeSet<(u64, Arc<[u8]>)>,
}

struct Usage {
    /// The log index of the script's last use.
    used_at: u64,
    /// The log index under which the script is in [`Order::by_use`]. It is at most `used_at`.
    sorted_at: u64,
    memory_bytes: u64,
}

impl Order {
    fn insert(&mut self, sha: Arc<[u8]>, used_at: u64, memory_bytes: u64) {
        self.by_use.insert((used_at, Arc::clone(&sha)));
        self.by_sha.insert(sha, Usage { used_at, sorted_at: used_at, memory_bytes });
    }

    /// Removes a script, and returns its memory in bytes.
    fn remove(&mut self, sha: &[u8]) -> Option<u64> {
        let (sha, usage) = self.by_sha.remove_entry(sha)?;
        self.by_use.remove(&(usage.sorted_at, sha));
        Some(usage.memory_bytes)
    }

    /// Removes the least recently used script from `by_use` only, and returns its entry.
    fn pop_oldest(&mut self) -> Option<(u64, Arc<[u8]>)> {
        loop {
            let (sorted_at, sha) = self.by_use.pop_first()?;
            let usage = self.by_sha.get_mut(&sha)?;
            if usage.used_at == sorted_at {
                return Some((sorted_at, sha));
            }
            usage.sorted_at = usage.used_at;
            self.by_use.insert((usage.used_at, sha));
        }
    }
}

impl ScriptCache {
    fn order(&self) -> MutexGuard<'_, Order> {
        self.order.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Updates the cache for a script that was stored in the table. A cached script that `SCRIPT
    /// LOAD` stores again lacks the flag [`CACHED_SCRIPT`], so it leaves the cache and is never
    /// evicted.
    #[cold]
    pub(crate) fn stored(&mut self, script: ItemRef<'_>) {
        self.removed(script);
        if script.view().flags == CACHED_SCRIPT {
            self.order().insert(script.key().into(), script.index(), script.memory_bytes());
            self.scripts += 1;
            self.bytes += script.memory_bytes();
        }
    }

    /// Updates the cache for a script that was removed from the table.
    #[cold]
    pub(crate) fn removed(&mut self, script: ItemRef<'_>) {
        let Some(bytes) = self.order().remove(script.key()) else { return };
        self.scripts -= 1;
        self.bytes -= bytes;
    }

    /// Empties the cache. If there are many scripts, `garbage` frees their entries in the
    /// background.
    pub(crate) fn clear(&mut self, garbage: &mut Garbage) {
        let Order { by_sha, by_use } = std::mem::take(&mut *self.order());
        // Both collections have one entry per script, so each pair counts as one unit of work.
        garbage.add(by_sha.into_iter().zip(by_use), 1);
        (self.scripts, self.bytes) = (0, 0);
    }

    /// Takes over the scripts of `other`, which was built from another part of the same checkpoint.
    pub(crate) fn merge(&mut self, other: &ScriptCache) {
        self.order().by_sha.append(&mut other.order().by_sha);
        self.order().by_use.append(&mut other.order().by_use);
        self.scripts += other.scripts;
        self.bytes += other.bytes;
    }

    /// Marks a script as used by the entry at `index`.
    pub(crate) fn touch(&self, sha: &[u8], index: u64) {
        if let Some(usage) = self.order().by_sha.get_mut(sha) {
            usage.used_at = usage.used_at.max(index);
        }
    }

    #[inline]
    pub(crate) fn needs_eviction(&self) -> bool {
        exceeds_limits(self.scripts, self.bytes) && !self.is_evicting
    }

    /// Packs the keys of the scripts to evict into `keys`, and returns their total memory.
    pub(crate) fn choose_victims(&mut self, keys: &mut Vec<u8>) -> u64 {
        let mut bytes = 0;
        self.is_evicting = true;
        let mut order = self.order();
        let mut chosen = Vec::new();
        while chosen.len() < MAX_EVICTED_PER_ENTRY
            && exceeds_limits(self.scripts - chosen.len(), self.bytes - bytes)
            && let Some((used_at, sha)) = order.pop_oldest()
        {
            bytes += order.by_sha[&sha].memory_bytes;
            pack_any_key(SCRIPTS_DB, &sha, keys);
            chosen.push((used_at, sha));
        }
        // The victims stay in the cache until their eviction is applied.
        order.by_use.extend(chosen);
        bytes
    }
}

fn exceeds_limits(scripts: usize, bytes: u64) -> bool {
    scripts > MAX_SCRIPTS || (bytes > MAX_BYTES && scripts > 1)
}

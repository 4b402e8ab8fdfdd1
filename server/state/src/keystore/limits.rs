//! The memory limit. A leader checks it before it proposes, so applying an entry ignores it.

use model::transaction::{Edit, Effect, Effects};

use super::Keystore;
use super::item::{ITEM_OVERHEAD_BYTES, Item};

/// The limits of this server's keystore.
#[derive(Clone, Copy, PartialEq, Eq, Default, Debug)]
pub struct KeystoreLimits {
    /// Memory limit for items, as [`Keystore::memory_bytes`] counts it.
    pub memory_bytes: Option<u64>,
    /// Whether a leader without room evicts items. Otherwise it refuses writes.
    pub evicts: bool,
}

impl Keystore {
    /// The limits of this server.
    pub fn limits(&self) -> KeystoreLimits {
        self.limits
    }

    /// Sets the limits of this server.
    pub fn set_limits(&mut self, limits: KeystoreLimits) {
        self.limits = limits;
    }

    /// Whether a value of `value_bytes` fits under `key` within this server's memory limit. The
    /// leader asks this before it proposes.
    pub fn has_room(&self, key: &[u8], value_bytes: usize) -> bool {
        self.missing_bytes(key, value_bytes) == 0
    }

    /// By how many bytes such a store would exceed the memory limit. Items that are being evicted
    /// do not count.
    pub fn missing_bytes(&self, key: &[u8], value_bytes: usize) -> u64 {
        if self.limits.memory_bytes.is_none() {
            return 0;
        }
        let new = ITEM_OVERHEAD_BYTES + key.len() as u64 + value_bytes as u64;
        self.missing_for(new.saturating_sub(self.memory_of(0, key)))
    }

    /// Like [`Keystore::missing_bytes`], for a growth by so many bytes.
    pub fn missing_for(&self, growth: u64) -> u64 {
        let Some(limit) = self.limits.memory_bytes.filter(|_| growth > 0) else { return 0 };
        let used = self.memory_bytes().saturating_sub(self.eviction.chosen_bytes);
        (used + growth).saturating_sub(limit)
    }

    /// By how many bytes these effects would make the keystore grow now.
    pub fn growth_by(&self, effects: &Effects<'_>) -> u64 {
        let mut old: u64 = effects.flushed().map(|db| self.size(db).bytes).sum();
        let mut new = 0;
        for Effect { db, key, edit } in effects.iter() {
            match edit {
                Edit::Deadline(_) => continue,
                Edit::Remove => {}
                Edit::Put(put) => {
                    new += ITEM_OVERHEAD_BYTES + (key.len() + put.value_bytes()) as u64
                }
            }
            if effects.flushes & 1 << db == 0 {
                old += self.memory_of(db, key);
            }
        }
        new.saturating_sub(old)
    }

    fn memory_of(&self, db: u8, key: &[u8]) -> u64 {
        self.find_item(self.table.hash_in(db, key), key).map_or(0, Item::memory_bytes)
    }
}

//! The memory limit. A leader checks it before it proposes, so applying an entry ignores it.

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
        let old = self.find_item(self.table.hash(key), key).map_or(0, Item::memory_bytes);
        self.missing_for(new.saturating_sub(old))
    }

    /// Like [`Keystore::missing_bytes`], for a growth by so many bytes.
    pub fn missing_for(&self, growth: u64) -> u64 {
        let Some(limit) = self.limits.memory_bytes.filter(|_| growth > 0) else { return 0 };
        let used = self.memory_bytes().saturating_sub(self.eviction.chosen_bytes);
        (used + growth).saturating_sub(limit)
    }
}

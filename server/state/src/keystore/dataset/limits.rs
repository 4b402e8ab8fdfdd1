//! The memory limit. A leader checks it before it proposes, so applying an entry ignores it.

use model::limits::ITEM_OVERHEAD_BYTES;
use model::operation::{CHANNELS_DB, SCRIPTS_DB};
use model::settings::EvictionPolicy;

use crate::keystore::Keystore;
use crate::keystore::items::item::Item;

/// The limits of this server's keystore.
#[derive(Clone, Copy, PartialEq, Eq, Default, Debug)]
pub struct KeystoreLimits {
    /// Memory limit for items, as [`Keystore::memory_bytes`] counts it. Scripts have limits of their own.
    pub memory_bytes: Option<u64>,
    /// What a leader does at that limit.
    pub policy: EvictionPolicy,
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
        if growth == 0 { 0 } else { self.excess_after(growth.cast_signed()) }
    }

    /// By how many bytes the items exceed the limit after their memory has changed by so many.
    #[inline]
    pub fn excess_after(&self, change: i64) -> u64 {
        let Some(limit) = self.limits.memory_bytes else { return 0 };
        let exempt =
            self.eviction.chosen_bytes + self.size(SCRIPTS_DB).bytes + self.size(CHANNELS_DB).bytes;
        let used = self.memory_bytes().saturating_sub(exempt);
        used.saturating_add_signed(change).saturating_sub(limit)
    }
}

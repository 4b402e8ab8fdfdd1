//! Preserves the usage statistics of items across a clean restart, so that eviction still knows
//! which keys are hot.
//!
//! ```text
//! usages  seed:u64 applied:u64 (hash:u64 usage:u32)*        little-endian
//! ```
//!
//! The usages are restored in small steps once the server has caught up to the index at which they
//! were saved. They only affect the order of eviction, so wrong values cause no data loss.

use std::io::{self, Write};

use bytes::{Buf, Bytes};

use crate::keystore::items::{Keyspace, Usage};

const RECORD_BYTES: usize = 12;

/// The number of usages restored per step. Each costs `SLOTS_PER_RESTORED`.
const RESTORE_BATCH_ITEMS: usize = 256;
const SLOTS_PER_RESTORED: usize = 1;

/// Writes the usage of all live items that have one.
pub(crate) fn save(keyspace: &Keyspace, out: &mut impl Write) -> io::Result<()> {
    let Keyspace { table, position, .. } = keyspace;
    out.write_all([table.hasher().seed(), position.applied].map(u64::to_le_bytes).as_flattened())?;
    for item in table.items() {
        if let Usage(usage @ 1..) = item.usage.get()
            && keyspace.is_retained(item)
        {
            out.write_all(&table.hash_of(item).to_le_bytes())?;
            out.write_all(&usage.to_le_bytes())?;
        }
    }
    Ok(())
}

/// The saved usages that have not been restored yet.
#[derive(Default)]
pub(crate) struct SavedUsages {
    /// The applied index when the usages were saved.
    applied: u64,
    records: Bytes,
}

impl SavedUsages {
    /// Decodes saved usages. Returns `None` if the bytes are invalid or belong to a table with a
    /// different hash seed.
    pub(crate) fn decode(mut bytes: Bytes, keyspace: &Keyspace) -> Option<Self> {
        let seed = bytes.try_get_u64_le().ok()?;
        let applied = bytes.try_get_u64_le().ok()?;
        let is_valid =
            seed == keyspace.table.hasher().seed() && bytes.len().is_multiple_of(RECORD_BYTES);
        is_valid.then_some(SavedUsages { applied, records: bytes })
    }

    /// Returns whether usages remain to be restored and the server has caught up to their index.
    #[inline]
    pub(crate) fn is_due(&self, keyspace: &Keyspace) -> bool {
        !self.records.is_empty() && keyspace.position.applied >= self.applied
    }

    /// Restores the next few usages, skipping items that were stored after the usages were saved.
    /// Returns the cost in slots.
    pub(crate) fn restore_some(&mut self, keyspace: &Keyspace) -> usize {
        for _ in 0..RESTORE_BATCH_ITEMS.min(self.records.len() / RECORD_BYTES) {
            let hash = self.records.get_u64_le();
            let usage = Usage(self.records.get_u32_le());
            if let Some(item) = keyspace.table.get_by_hash(hash)
                && item.index() <= self.applied
            {
                // If the item has been read since the restart, count that on top of the old usage.
                let was_read = item.usage.get().was_read();
                item.usage.set(if was_read {
                    usage.after_use(keyspace.now_ms(), true)
                } else {
                    usage
                });
            }
        }
        if self.records.is_empty() {
            self.records = Bytes::new();
        }
        RESTORE_BATCH_ITEMS * SLOTS_PER_RESTORED
    }
}

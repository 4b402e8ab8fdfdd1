//! The keystore's part in moving slots to another shard of the deployment.
//!
//! The source shard first estimates the size of the slots. It then sends their items with an
//! [`Export`], which works in *rounds*: each round sends the keys that changed since they were last
//! sent, and continues a scan of the table. Once the slots belong to the target, the source finds
//! and deletes its own copies of the items, the *leftovers*.
//!
//! The cursors in this file count *subtables*, the small hash tables
//! that make up the keystore's table.

use model::shards::Slots;
use model::transaction::{Edit, Effect};

use super::Keystore;
use crate::keystore::dataset::export::{Export, ExportStop};
use crate::keystore::items::SUBTABLES;

/// The number of examined items after which [`Keystore::estimate_bytes`] and
/// [`Keystore::find_leftovers`] stop scanning.
const MAX_EXAMINED: usize = 8 * 1024;

/// Items of at least this size are too rare to extrapolate from a sample, so an estimate adds their
/// sizes without scaling them up.
const LARGE_ITEM_BYTES: u64 = 64 * 1024;

impl Keystore {
    /// Starts or ends the export of items to another shard, replacing any previous export. While
    /// there is an export, the keystore reports changed keys to it.
    pub fn set_export(&mut self, export: Option<Export>) {
        if let Some(old) = std::mem::replace(&mut self.data.export, export.map(Box::new)) {
            old.end(&mut self.data.sweeper.garbage);
        }
    }

    /// Returns the export, if there is one.
    pub fn export(&mut self) -> Option<&mut Export> {
        self.data.export.as_deref_mut()
    }

    /// Appends [records](model::shards::records) of the export's current round to `out`. Returns
    /// why it stopped, or `None` if there is no export. The records must not be sent before the
    /// [executed](Keystore::executed) entries are committed.
    pub fn continue_export(&mut self, out: &mut Vec<u8>) -> Option<ExportStop> {
        let data = &mut self.data;
        Some(data.export.as_mut()?.fill(&data.keyspace, &mut data.sweeper.garbage, out))
    }

    /// Makes the export's next round send `key` in full. This is needed when the target was sent
    /// changes to a version of the value that it does not have.
    pub fn export_again(&mut self, key: &[u8]) {
        if let Some(export) = &mut self.data.export {
            export.resend(key, &mut self.data.sweeper.garbage);
        }
    }

    /// Estimates the memory of the items in `slots`, from a sample of the table and from the
    /// longest queues (lists, streams and sorted sets), which the keystore tracks.
    pub fn estimate_bytes(&self, slots: &Slots) -> u64 {
        let keyspace = &self.data.keyspace;
        let (mut cursor, mut examined) = (0, 0);
        let (mut small_bytes, mut large_bytes) = (0, 0);
        while cursor < SUBTABLES && examined < MAX_EXAMINED {
            let (passed, items) = keyspace.table.next_items(cursor);
            cursor += passed;
            for item in items.inspect(|_| examined += 1).filter(|item| keyspace.is_alive(*item)) {
                if slots.contains_key(keyspace.table.db_of(item), item.key()) {
                    let is_large = item.memory_bytes() >= LARGE_ITEM_BYTES;
                    *if is_large { &mut large_bytes } else { &mut small_bytes } +=
                        item.memory_bytes();
                }
            }
        }
        let queues = self.longest_queues().iter().map(|it| (it.db.into(), &it.key));
        let queues = queues.filter(|(db, key)| slots.contains_key(*db, key));
        let queues = queues.filter_map(|(db, key)| Some(keyspace.get(db, key)?.memory_bytes()));
        let queue_bytes = queues.filter(|bytes| *bytes >= LARGE_ITEM_BYTES).sum();
        // Scale the small items up from the sampled part of the table to all of it. The sample and
        // the queues may include the same large items, so use the larger sum instead of both.
        let estimate =
            small_bytes * SUBTABLES as u64 / cursor as u64 + large_bytes.max(queue_bytes);
        let hashed = (!slots.hash_slots().is_empty()).then_some(0);
        estimate.min(slots.databases().chain(hashed).map(|db| self.size(db).bytes).sum())
    }

    /// Appends to `changes` the encoded keyspace notifications for the keys of `slots` that expire
    /// between their handover and the Unix time `until_ms`, inclusive. That time may be ahead of
    /// this keystore's clock.
    pub fn encode_unreported_expiries(&self, slots: &Slots, until_ms: u64, changes: &mut Vec<u8>) {
        self.data.encode_unreported_expiries(slots, until_ms + self.stamp().offset_ms, changes);
    }

    /// Scans a part of the table, and appends an encoded removal to `changes` for each item that is
    /// in one of `slots` and whose slot this shard does not [hold](model::shards::Layout::holds).
    /// `cursor` is 0 for the first call. Returns the next cursor, or `None` at the end of the
    /// table.
    pub fn find_leftovers(
        &self,
        slots: &Slots,
        mut cursor: usize,
        changes: &mut Vec<u8>,
    ) -> Option<usize> {
        const MAX_CHANGES_BYTES: usize = 32 * 1024;
        let keyspace = &self.data.keyspace;
        let mut examined = 0;
        while cursor < SUBTABLES && examined < MAX_EXAMINED && changes.len() < MAX_CHANGES_BYTES {
            let (passed, items) = keyspace.table.next_items(cursor);
            cursor += passed;
            for item in items.inspect(|_| examined += 1).filter(|item| keyspace.is_alive(*item)) {
                let (db, key) = (keyspace.table.db_of(item), item.key());
                if slots.contains_key(db, key) && keyspace.is_foreign(db, key) {
                    Effect { db, key, edit: Edit::Remove }.encode(changes);
                }
            }
        }
        (cursor < SUBTABLES).then_some(cursor)
    }
}

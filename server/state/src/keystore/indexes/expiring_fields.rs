//! An index of the hashes that have expiring fields, ordered by their earliest deadline.
//!
//! The commands themselves hide a field once the replicated clock reaches its deadline. The
//! keystore uses this index for only two purposes: to determine which reads must wait for that
//! clock to advance, and to find the hashes from which the leader must remove expired fields.
//!
//! **Invariant.** The index contains all live hashes with expiring fields, except that it may omit
//! *foreign* ones, whose slots this shard does not hold. It may also contain expired or flushed
//! hashes that this server has not swept yet, so it is not part of the replicated state.

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;
use collections::types::FieldDeadlines;
use model::item::Db;

use crate::keystore::items::{DatabaseId, ItemRef, Keyspace};

/// The index of hashes with expiring fields. It identifies an item by the 64-bit hash of its key.
#[derive(Default)]
pub(crate) struct ExpiringFields {
    by_deadline: BTreeSet<(u64, u64)>,
    /// The earliest deadline and the database of each item. An item's tree is moved out before a
    /// change, so its old deadline cannot be read from the item.
    by_item: BTreeMap<u64, (u64, DatabaseId)>,
    /// The number of indexed items in each database.
    counts: BTreeMap<DatabaseId, u64>,
    /// The key hashes of the foreign items that were taken out of the index when they fell due.
    /// Only a move of slots may change such an item, so its expired fields must not be removed.
    foreign: BTreeSet<u64>,
}

impl ExpiringFields {
    /// Updates the index for an item that was stored. Call this if the new item or the item that it
    /// replaces has a tree.
    pub(crate) fn stored(&mut self, hash: u64, item: ItemRef<'_>) {
        let first_ms = item.field_deadlines().and_then(FieldDeadlines::first_ms);
        self.set(hash, first_ms.map(|first_ms| (first_ms, item.database())));
    }

    #[inline]
    pub(crate) fn removed(&mut self, hash: u64, item: ItemRef<'_>) {
        if item.totals().is_some() {
            self.set(hash, None);
        }
    }

    /// Adds the items that were taken out as foreign back to the index. Call this when the shard
    /// layout changes, because the shard may hold their slots now.
    pub(crate) fn restore_foreign(&mut self, keyspace: &Keyspace) {
        for hash in std::mem::take(&mut self.foreign) {
            keyspace.table.get_by_hash(hash).into_iter().for_each(|item| self.stored(hash, item));
        }
    }

    pub(crate) fn merge(&mut self, mut other: ExpiringFields) {
        self.by_deadline.append(&mut other.by_deadline);
        self.by_item.append(&mut other.by_item);
        for (database, count) in other.counts {
            *self.counts.entry(database).or_default() += count;
        }
    }

    fn set(&mut self, hash: u64, new: Option<(u64, DatabaseId)>) {
        let old = match new {
            Some(new) => self.by_item.insert(hash, new),
            None => self.by_item.remove(&hash),
        };
        if old == new {
            return;
        }
        if let Some((first_ms, database)) = old {
            self.by_deadline.remove(&(first_ms, hash));
            self.counts.entry(database).and_modify(|count| *count -= 1);
        }
        if let Some((first_ms, database)) = new {
            self.by_deadline.insert((first_ms, hash));
            *self.counts.entry(database).or_default() += 1;
        }
    }

    pub(crate) fn count(&self, database: DatabaseId) -> u64 {
        self.counts.get(&database).copied().unwrap_or(0)
    }

    #[inline]
    pub(crate) fn first_ms(&self) -> Option<u64> {
        self.by_deadline.first().map(|(first_ms, _)| *first_ms)
    }

    /// Returns the databases and keys of the hashes with a field that expires by `until_ms`,
    /// earliest first. Examines up to `max_hashes` hashes. Drops the dead ones from the index,
    /// unless they expired after `applied_ms`, the time of the last committed entry.
    pub(crate) fn keys_due_by(
        &mut self,
        keyspace: &Keyspace,
        (applied_ms, until_ms): (u64, u64),
        max_hashes: usize,
    ) -> Vec<(Db, Bytes)> {
        let due = self.by_deadline.range(..=(until_ms, u64::MAX));
        let due: Vec<u64> = due.take(max_hashes).map(|(_, hash)| *hash).collect();
        let mut keys = Vec::new();
        for hash in due {
            let found = keyspace.table.get_by_hash(hash);
            let may_return = |item: ItemRef<'_>| {
                (applied_ms + 1..=keyspace.clock_ms()).contains(&item.deadline_ms())
            };
            match found.filter(|item| keyspace.is_alive(*item)) {
                Some(item) if keyspace.is_foreign(keyspace.table.db_of(item), item.key()) => {
                    self.set(hash, None);
                    self.foreign.insert(hash);
                }
                Some(item) => {
                    keys.push((keyspace.table.db_of(item), Bytes::copy_from_slice(item.key())));
                }
                None if found.is_some_and(may_return) => {}
                None => self.set(hash, None),
            }
        }
        keys
    }
}

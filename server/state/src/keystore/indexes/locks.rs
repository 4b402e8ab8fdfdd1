//! Locks stay when other items are flushed or deleted by their prefix, or two clients could hold
//! one. [`ItemView::is_lock`] says which items are locks.
//!
//! A flush, like the delete of a prefix, removes the items that earlier entries have stored. So its
//! entry first stores the locks again, with the same value, token and deadline. To everything else
//! they are ordinary items. This takes time for each lock, but none for other items.
//!
//! In format 1, these entries remove locks, too. An entry keeps that meaning, in an old log as in a
//! cluster in which a server of that format is left.

use std::collections::BTreeSet;
use std::ops::Bound::{Included, Unbounded};

use model::operation::{EventKind, ItemView, LOCK_SUFFIX, NewValue};

use crate::keystore::Keystore;
use crate::keystore::dataset::rules::Changing;
use crate::keystore::items::item::Item;
use crate::keystore::items::sums::Sum;

/// The first format in which locks stay.
const STAY_SINCE: u32 = 2;

/// Storing a lock again takes about as long as examining this many slots.
const SLOTS_PER_LOCK: usize = 8;

/// The keys of all locks in the table. A key stays until its item leaves the table, even if that has
/// expired or is no lock any more. So replicas may differ in this set, but not in its living locks.
#[derive(Default)]
pub(crate) struct Locks(BTreeSet<Box<[u8]>>);

impl Locks {
    /// Notes an item that was put into the table.
    #[inline(always)]
    pub(crate) fn stored(&mut self, item: &Item) {
        if has_key_of_lock(item) && item.view().is_lock() && !self.0.contains(item.key()) {
            self.0.insert(item.key().into());
        }
    }

    /// Notes an item that has left the table.
    #[inline]
    pub(crate) fn left(&mut self, item: &Item) {
        if !self.0.is_empty() && has_key_of_lock(item) {
            self.0.remove(item.key());
        }
    }

    pub(crate) fn extend(&mut self, other: Locks) {
        self.0.extend(other.0);
    }

    #[cfg(test)]
    pub(crate) fn len(&self) -> usize {
        self.0.len()
    }
}

#[inline(always)]
fn has_key_of_lock(item: &Item) -> bool {
    item.key().ends_with(LOCK_SUFFIX.as_bytes()) && item.db() == 0
}

impl Keystore {
    /// Whether locks outlast flushes and deletes of a prefix.
    pub(crate) fn keeps_locks(&self) -> bool {
        self.position.version >= STAY_SINCE
    }

    /// Stores the locks with this prefix again, by the current entry. Returns their deadlines, and
    /// their parts in the sums.
    pub(crate) fn keep_locks(&mut self, prefix: &[u8]) -> Vec<(u64, Sum)> {
        let mut kept = Vec::new();
        if !self.keeps_locks() {
            return kept;
        }
        let keys = self.locks.0.range::<[u8], _>((Included(prefix), Unbounded));
        let keys: Vec<_> = keys.take_while(|key| key.starts_with(prefix)).cloned().collect();
        self.budget.extend(keys.len() * SLOTS_PER_LOCK);
        for key in keys {
            let hash = self.table.hash(&key);
            let Some(lock) = self.find(hash, &key).filter(|item| item.is_lock()) else { continue };
            let lock = ItemView { key: &key, ..lock.without_bytes() };
            self.store(Some(EventKind::Set), hash, lock, NewValue::Appended(b""));
            kept.extend(self.find_item(hash, &key).map(|item| (lock.deadline_ms, Sum::of(item))));
        }
        kept
    }
}

//! Locks stay when other items are flushed or deleted by their prefix, or two clients could hold
//! one. `ItemView::is_lock` says which items are locks.
//!
//! A flush, like the delete of a prefix, removes the items that earlier entries have stored. So its
//! entry first stores the locks again, with the same value, token and deadline. To everything else
//! they are ordinary items. This takes time for each lock, but none for other items.
//!
//! In format 1, these entries remove locks, too. An entry keeps that meaning, in an old log as in a
//! cluster in which a server of that format is left.

use std::collections::BTreeSet;
use std::ops::Bound::{Included, Unbounded};

use model::operation::LOCK_SUFFIX;

use crate::keystore::items::Item;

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
    pub(crate) fn removed(&mut self, item: &Item) {
        if !self.0.is_empty() && has_key_of_lock(item) {
            self.0.remove(item.key());
        }
    }

    pub(crate) fn with_prefix(&self, prefix: &[u8]) -> Vec<Box<[u8]>> {
        let keys = self.0.range::<[u8], _>((Included(prefix), Unbounded));
        keys.take_while(|key| key.starts_with(prefix)).cloned().collect()
    }

    pub(crate) fn merge(&mut self, other: Locks) {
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

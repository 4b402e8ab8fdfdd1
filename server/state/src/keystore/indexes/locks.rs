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
use std::sync::Arc;

use model::operation::LOCK_SUFFIX;

use crate::keystore::items::{DatabaseId, ItemRef};

/// The keys of all locks in the table. A key stays until its item leaves the table, even if that has
/// expired or is no lock any more. So replicas may differ in this set, but not in its living locks.
///
/// Each key follows the id of its database, because a swap can make any of them database 0.
#[derive(Clone, Default)]
pub(crate) struct Locks(Arc<BTreeSet<Vec<u8>>>);

fn with_id(database: DatabaseId, key: &[u8]) -> Vec<u8> {
    [&database.0.to_be_bytes(), key].concat()
}

impl Locks {
    /// Notes an item that was put into the table.
    #[inline(always)]
    pub(crate) fn stored(&mut self, item: ItemRef<'_>) {
        if has_key_of_lock(item) && item.view().is_lock() {
            self.set(item, true);
        }
    }

    /// Notes an item that has left the table.
    #[inline]
    pub(crate) fn removed(&mut self, item: ItemRef<'_>) {
        if !self.0.is_empty() && has_key_of_lock(item) {
            self.set(item, false);
        }
    }

    #[inline(never)]
    fn set(&mut self, item: ItemRef<'_>, is_lock: bool) {
        let key = with_id(item.database(), item.key());
        match (self.0.contains(&key), is_lock) {
            (false, true) => Arc::make_mut(&mut self.0).insert(key),
            (true, false) => Arc::make_mut(&mut self.0).remove(&key),
            _ => return,
        };
    }

    pub(crate) fn with_prefix(
        &self,
        database: DatabaseId,
        prefix: &[u8],
    ) -> impl Iterator<Item = &[u8]> {
        let prefix = with_id(database, prefix);
        let keys = self.0.range::<[u8], _>((Included(&prefix[..]), Unbounded));
        keys.take_while(move |key| key.starts_with(&prefix))
            .map(|key| &key[size_of::<DatabaseId>()..])
    }

    pub(crate) fn merge(&mut self, other: Locks) {
        Arc::make_mut(&mut self.0).extend(Arc::unwrap_or_clone(other.0));
    }

    #[cfg(test)]
    pub(crate) fn len(&self) -> usize {
        self.0.len()
    }
}

#[inline(always)]
fn has_key_of_lock(item: ItemRef<'_>) -> bool {
    item.key().ends_with(LOCK_SUFFIX.as_bytes())
}

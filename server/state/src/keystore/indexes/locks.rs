//! The index of locks. Locks survive flushes and prefix deletes, because otherwise two clients
//! could hold the same lock. `ItemView::is_lock` defines which items are locks.
//!
//! A flush or prefix delete removes the items stored by earlier entries. Its entry therefore first
//! stores the locks again, with the same value, token and deadline, and everything else can treat
//! them as ordinary items. This costs time for each lock, but none for other items.
//!
//! In format 1, flushes and prefix deletes also remove locks. A format 1 entry keeps that meaning.

use std::collections::BTreeSet;
use std::ops::Bound::{Included, Unbounded};
use std::sync::Arc;

use model::item::LOCK_SUFFIX;

use crate::keystore::items::{DatabaseId, ItemRef};

/// The keys of all locks in the table. A key remains until its item leaves the table, even if the
/// item has expired or is no longer a lock. The set may therefore differ between replicas, but its
/// live locks do not.
///
/// Each key is prefixed with the id of its database, because a swap can turn any database into
/// database 0.
#[derive(Clone, Default)]
pub(crate) struct Locks(Arc<BTreeSet<Vec<u8>>>);

fn with_id(database: DatabaseId, key: &[u8]) -> Vec<u8> {
    [&database.0.to_be_bytes(), key].concat()
}

impl Locks {
    /// Updates the index for an item that was stored in the table.
    #[inline(always)]
    pub(crate) fn stored(&mut self, item: ItemRef<'_>) {
        if has_lock_suffix(item) && item.view().is_lock() {
            self.set(item, true);
        }
    }

    /// Updates the index for an item that was removed from the table.
    #[inline]
    pub(crate) fn removed(&mut self, item: ItemRef<'_>) {
        if !self.0.is_empty() && has_lock_suffix(item) {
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
fn has_lock_suffix(item: ItemRef<'_>) -> bool {
    item.key().ends_with(LOCK_SUFFIX.as_bytes())
}

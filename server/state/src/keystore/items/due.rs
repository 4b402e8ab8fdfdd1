//! The sort key that orders items by deadline.

use super::item_ref::ItemRef;
use super::table::Table;

/// The deadline of one item, with the hash of its key.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Default, Debug)]
pub(crate) struct Due {
    pub(crate) ms: u64,
    pub(crate) hash: u64,
}

impl Due {
    /// Returns a lower bound for all deadlines after `ms`.
    pub(crate) fn first_after(ms: u64) -> Due {
        Due { ms: ms.saturating_add(1), hash: 0 }
    }

    /// Finds the item with this deadline and key hash, whether or not it is still alive.
    pub(crate) fn item_in(self, table: &Table) -> Option<ItemRef<'_>> {
        let is_match =
            |item: ItemRef<'_>| item.deadline_ms() == self.ms && table.hash_of(item) == self.hash;
        table.find(self.hash, is_match).map(|(_, item)| item)
    }
}

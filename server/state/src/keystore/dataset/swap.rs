//! Applies a swap of databases: see `items/databases.rs`. It takes time only for each lock.

use model::operation::{EventKind, NewValue};
use model::transaction::Swap;

use super::Dataset;
use super::rules::WriteTarget;

impl Dataset {
    /// Locks stay in database 0, with their tokens. The leader has made sure that they replace no item.
    #[cold]
    pub(super) fn swap_databases(&mut self, swap: Swap) {
        let locks = if swap.origin(0) == 0 { Vec::new() } else { self.locks_with_prefix(b"") };
        for lock in &locks {
            self.remove(EventKind::Delete, self.keyspace.table.hash_of(lock), lock.key());
        }
        self.keyspace.table.databases.swap(swap, self.keyspace.position.applied);
        for lock in &locks {
            let lock = lock.view();
            self.store(None, self.keyspace.table.hash(lock.key), lock, NewValue::Whole(lock.value));
        }
        // No watch passes these gaps, so none sees the locks go.
        swap.changed().for_each(|db| self.feeds.history.leave_out_database(db));
        let is_swapped = |prefix: &[u8]| prefix.first().is_none_or(|db| swap.origin(*db) != *db);
        if self.indexes.keys.prefix().is_some_and(is_swapped) {
            self.indexes.keys.discard();
        }
    }
}

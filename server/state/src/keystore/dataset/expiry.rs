//! Expiry and flushes.
//!
//! An item expires when the replicated clock reaches its deadline or when its database is flushed.
//! All replicas observe this at the same entry, regardless of their own clocks. The item itself is
//! not touched at that moment:
//!
//! - For each half-second *step*, the keystore keeps the sums (count, memory and content hash) of
//!   the items that expire in it, so any number of items can expire at once. Per-millisecond sums
//!   would take more memory than small items do. The sums of distant steps are computed later (see
//!   `items/sums.rs`).
//! - An item becomes invisible to clients at its deadline, but remains in the sums and in
//!   checkpoints until the end of its step.
//! - Each item records the index of the entry that stored it. The item counts as flushed if that
//!   index is lower than the index of its database's last flush.
//! - Only the event history does work for each expiring item (see `feeds/expiries.rs`).
//! - Expired and flushed items stay in the table until they are overwritten or the background sweep
//!   removes them. Clients cannot see them, so each server can sweep at its own pace.
//!
//! Items removed by a prefix delete are hidden by tombstones, and remain in the sums until they are
//! swept.

use std::sync::Arc;

use model::item::{Db, EXPIRY_STEP_MS, EventKind, ItemView, SCRIPTS_DB, Stamp};
use model::operation::NewValue;
use model::response::MissReason;

use super::Dataset;
use crate::keystore::feeds::expiries::ExpirySource;
use crate::keystore::items::{BYTES_PER_SLOT, Due, HashedKey, Item, ItemRef, SUBTABLES, Sum};

/// Storing a lock again takes about as long as examining this many slots.
const SLOTS_PER_LOCK: usize = 8;

/// The number of items that one call to `advance_frontier` adds to the sums of their expiry steps.
/// Each item costs `SLOTS_PER_FRONTIER_ITEM`.
const FRONTIER_BATCH_ITEMS: usize = if cfg!(test) { 2 } else { 32 };
const SLOTS_PER_FRONTIER_ITEM: usize = 4;

impl Dataset {
    /// Advances the clock and the format version to those of an entry.
    #[inline]
    pub(crate) fn apply_stamp(&mut self, stamp: Stamp) {
        if stamp.version > self.keyspace.position.version {
            self.raise_version(stamp.version);
        }
        self.keyspace.position.offset_ms = stamp.offset_ms;
        self.advance_clock(stamp.clock_ms);
    }

    #[cold]
    fn raise_version(&mut self, version: u32) {
        let Dataset { feeds, settings, keyspace, sweeper, .. } = self;
        feeds.history.raise_version(settings, &keyspace.position, version, &mut sweeper.garbage);
        keyspace.position.version = version;
    }

    /// Adds the next few items to the sums of their expiry steps, starting at `frontier`. The
    /// *frontier* is the first deadline whose item is not yet included in those sums. Returns the
    /// cost in slots, the unit of the work budget.
    #[cold]
    pub(crate) fn advance_frontier(&mut self, frontier: Due) -> usize {
        let keyspace = &mut self.keyspace;
        let mut cost = 1;
        let mut dues = self.indexes.deadlines.starting_at(frontier);
        for due in dues.by_ref().take(FRONTIER_BATCH_ITEMS) {
            let item = due.item_in(&keyspace.table);
            cost +=
                SLOTS_PER_FRONTIER_ITEM + item.map_or(0, ItemRef::encoded_bytes) / BYTES_PER_SLOT;
            if let Some(item) = item.filter(|item| keyspace.position.alive.is_counted(*item)) {
                keyspace.sums.add_to_step(item.database(), due, Sum::of(item));
            }
        }
        keyspace.sums.advance_frontier(dues.next());
        cost
    }

    /// Advances the clock, which expires the items whose deadline has been reached.
    pub(crate) fn advance_clock(&mut self, clock_ms: u64) {
        if clock_ms <= self.keyspace.position.alive.clock_ms {
            return;
        }

        // Complete the sums of the steps that are about to end.
        while let Some(frontier) = self.keyspace.sums.frontier_before(clock_ms) {
            let cost = self.advance_frontier(frontier);
            self.budget.extend(cost);
        }

        // Record the expiry events now, while the old clock still shows the items as live.
        if self.indexes.deadlines.next_ms().is_some_and(|next_ms| next_ms <= clock_ms) {
            self.remember_unreported_expiries(clock_ms);
            let deadlines = &mut self.indexes.deadlines;
            let source =
                ExpirySource { keyspace: &self.keyspace, deadlines, budget: &mut self.budget };
            self.feeds.record_expiries(source, &mut self.sweeper.garbage, clock_ms);
            deadlines.advance_to(clock_ms);
        }
        // Discard any prepared expiry events. They can be left over if the sweep has removed all
        // items that were due.
        self.feeds.prepared = None;
        self.indexes.deadlines.skip_to(clock_ms);
        self.keyspace.position.alive.clock_ms = clock_ms;

        // Subtract each ended step from the totals. Its items stay in the table until the sweep.
        while let Some((step, sum)) = self.keyspace.sums.expire(clock_ms) {
            if self.undo.is_ahead() {
                self.undo.record_step(step, sum);
            }
            self.keyspace.position.sum.subtract(sum);
            self.sweeper.dead_items = self.sweeper.dead_items.saturating_add(sum.items);
            self.sweeper.expired += sum.items;
        }
        // A delayed flush must run after the loop above. The flush stores the locks again, and
        // adding them may drop the sums of the latest steps. The sums of a step that has ended must
        // not be dropped that way, so they are subtracted first.
        if (1..=clock_ms).contains(&self.keyspace.position.flush_at_ms) {
            self.flush(0);
        }
    }

    /// Flushes all items of a database, except for locks.
    pub(crate) fn flush(&mut self, db: Db) {
        self.feeds.history.record_removal(EventKind::Flush, db, b"");
        let database = self.keyspace.table.databases.id(db);
        self.keyspace.table.skip_in_scans(database);
        let mut locks = Vec::new();
        if db == 0 {
            locks = self.keep_locks(b"");
            self.keyspace.position.flush_at_ms = 0;
        } else if db == SCRIPTS_DB {
            self.indexes.script_cache.clear(&mut self.sweeper.garbage);
        }

        // Recording the index of the flush hides all older items at once. Clearing the database's
        // sums also drops the locks from them, so add those back.
        Arc::make_mut(&mut self.keyspace.tombstones).clear(database);
        *self.keyspace.position.alive.flushed.entry(database) = self.keyspace.position.applied;
        let sum = self.keyspace.sums.clear(database);
        self.keyspace.position.sum.subtract(sum);
        let gone = sum.items.saturating_sub(locks.len() as u64);
        self.sweeper.dead_items = self.sweeper.dead_items.saturating_add(gone);
        locks.into_iter().for_each(|(due, sum)| self.add_to_sums(database, due, sum));
    }

    /// Deletes all items of database 0 whose keys begin with `prefix`, except for locks.
    pub(crate) fn delete_prefix(&mut self, prefix: &[u8]) {
        self.feeds.history.record_removal(EventKind::DeletePrefix, 0, prefix);
        self.keep_locks(prefix);
        let index = self.keyspace.position.applied;
        let swept = self.sweeper.swept_subtables;
        let database = self.keyspace.table.databases.id(0);
        Arc::make_mut(&mut self.keyspace.tombstones).add(database, prefix, index, swept);
        // Sweep one subtable for each prefix delete, so that the sweep keeps up with the new
        // tombstones. A tombstone is removed after at most two passes over all subtables, so there
        // are never more than 65,536 tombstones.
        let cost = self.sweep_subtable();
        self.budget.extend(cost);
    }

    /// Stores the locks under `prefix` again with the current entry's index, so that they survive
    /// its flush or prefix delete. Returns their deadlines and their contributions to the sums.
    fn keep_locks(&mut self, prefix: &[u8]) -> Vec<(Due, Sum)> {
        let mut kept = Vec::new();
        if !self.keyspace.position.keeps_locks() {
            return kept;
        }
        for lock in self.locks_with_prefix(prefix) {
            let lock = lock.borrowed();
            let hash = self.keyspace.table.hash_of(lock);
            let key = lock.key();
            let lock = ItemView { key, ..lock.view().without_bytes() };
            self.store(Some(EventKind::Set), hash, lock, NewValue::Appended(b""));
            let stored = self.keyspace.find_item(hash, key);
            kept.extend(stored.map(|item| (Due { ms: lock.deadline_ms, hash }, Sum::of(item))));
        }
        kept
    }

    /// Returns the live locks under `prefix`, and charges the budget for storing them again.
    pub(super) fn locks_with_prefix(&mut self, prefix: &[u8]) -> Vec<Item> {
        let keys = self.indexes.locks.with_prefix(self.keyspace.table.databases.id(0), prefix);
        let keys = keys.inspect(|_| self.budget.extend(SLOTS_PER_LOCK));
        let items = keys.filter_map(|key| self.keyspace.get(0, key));
        items.filter(|item| item.view().is_lock()).map(ItemRef::to_item).collect()
    }

    /// Moves the deadlines of all items and hash fields, and any delayed flush, `by_ms` later.
    pub(crate) fn postpone_deadlines(&mut self, by_ms: u64) {
        // Round up, because deadlines in format 1 are whole steps.
        let by_ms = by_ms.next_multiple_of(EXPIRY_STEP_MS);
        let items = self.keyspace.table.items();
        let expiring =
            items.filter(|item| item.deadline_ms() != 0 || item.field_deadlines().is_some());
        let keys: Vec<(Db, Box<[u8]>)> =
            expiring.map(|item| (self.keyspace.table.db_of(item), item.key().into())).collect();
        for (db, key) in keys {
            let hash = self.keyspace.table.hash_in(db, &key);
            let at = HashedKey { db, key: &key, hash };
            self.postpone_fields(at, by_ms);
            if let Some(old_ms @ 1..) =
                self.keyspace.find_item(hash, &key).map(ItemRef::deadline_ms)
            {
                self.set_deadline_and_marks(at, old_ms.saturating_add(by_ms), None);
            }
        }
        if let Some(at_ms) = self.keyspace.position.delayed_flush_ms() {
            self.keyspace.position.flush_at_ms = at_ms.saturating_add(by_ms);
        }
    }

    /// Postpones the deadlines of the fields of a live hash, if it has any.
    fn postpone_fields(&mut self, HashedKey { db, key, hash }: HashedKey<'_>, by_ms: u64) {
        let Some(old) = self.keyspace.find_item(hash, key).map(ItemRef::to_item) else { return };
        let old = old.borrowed();
        let Some(tree) = old.field_deadlines().map(|it| it.postponed(by_ms)) else { return };
        let head = ItemView { tree: Some(&tree), ..old.view_in(db) };
        self.store(None, hash, head, NewValue::Whole(&tree.totals().encode()));
    }

    /// Returns whether `item` is dead, and stays so after a rewind.
    #[inline]
    fn may_free(&self, item: ItemRef<'_>) -> bool {
        !self.keyspace.is_retained(item) && !self.undo.pins(item, self.keyspace.clock_ms())
    }

    /// Frees the expired, flushed and prefix-deleted items in the next subtable of the table.
    /// Returns the cost in slots.
    pub(crate) fn sweep_subtable(&mut self) -> usize {
        let swept = (self.keyspace.table)
            .begin_sweep_step(self.sweeper.swept_subtables, |item| self.may_free(item));
        let mut cost = swept.examined.max(1);
        for &hash in &swept.dead_hashes {
            let keyspace = &self.keyspace;
            let is_dead_item =
                |item: ItemRef<'_>| self.may_free(item) && keyspace.table.hash_of(item) == hash;
            let Some((place, item)) = keyspace.table.find(hash, is_dead_item) else { continue };
            cost += 1 + item.encoded_bytes() / BYTES_PER_SLOT;
            let reason = keyspace.position.alive.miss_reason(item);
            let is_unread = reason != MissReason::Absent && !item.usage.get().was_read();
            self.sweeper.reclaimed.unread += u64::from(is_unread);
            self.indexes.miss_reasons.record(hash, reason);
            self.release(place);
            self.discard_at(place);
        }
        self.keyspace.table.finish_sweep_step(&swept);
        self.sweeper.swept_subtables += swept.subtables;
        if self.sweeper.swept_subtables.is_multiple_of(SUBTABLES)
            && !self.keyspace.tombstones.is_empty()
        {
            Arc::make_mut(&mut self.keyspace.tombstones)
                .prune_swept(self.sweeper.swept_subtables, SUBTABLES);
        }
        cost
    }
}

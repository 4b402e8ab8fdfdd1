//! Changes individual items in the table and keeps the sums and indexes consistent with them.
//!
//! The rules for what a write does are in `rules.rs`, and items are stored by `store.rs`. The
//! *sums* are running totals of the live items' count, memory and content hashes. A *dead* item has
//! expired or been flushed, and stays in the table until the background sweep frees
//! it.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::Ordering;

use collections::{DetachedNodes, Splices, Tree};
use model::item::{Db, EventKind, Stamp, step_of};
use model::message::Audience;
use model::operation::{NewValue, Operation, Outcome, Target, packed_keys};
use model::response::MissReason;
use model::settings::SHARD_LAYOUT;
use model::shards::Layout;
use model::transaction::{Edit, Effect, Swap};

use super::Dataset;
use super::rules::EditContext;
use crate::keystore::feeds::notifications::{event_of, notify_change};
use crate::keystore::items::{
    BYTES_PER_SLOT, DatabaseId, Due, HashedKey, Item, ItemLocation, ItemRef, Sum,
};

/// The amount that one change takes from the work budget of the current turn of the server's loop.
const SLOTS_PER_CHANGE: usize = 2;

impl Dataset {
    /// Publishes a message. No item is changed.
    pub(super) fn publish(&mut self, audience: Audience, channel: &[u8], payload: &[u8]) {
        let entry = (&self.keyspace, self.keyspace.position.applied);
        self.feeds.ring.add(entry, audience, channel, payload);
    }

    /// Returns the tree of the item that `splices` are about to change. If possible, the tree is
    /// moved out of the item so that it can be modified in place.
    pub(super) fn take_tree(&mut self, at: HashedKey<'_>, splices: Splices<'_>) -> Option<Tree> {
        let table = &mut self.keyspace.table;
        let place = table.locate(at.hash, at.key)?;

        // The history, the undo log and a snapshot each need the old version to stay intact.
        if self.feeds.history.needs_version(table.at(place)) {
            self.feeds.history.versions.set_pending_splices(splices);
        } else if !self.undo.is_ahead()
            && let Some(item) = table.boxed_mut(place, table.databases.id(at.db))
        {
            return item.take_tree();
        }
        table.at(place).tree().cloned()
    }

    /// Changes a setting of the cluster.
    #[cold]
    pub(super) fn set_setting(&mut self, name: &[u8], value: &[u8]) {
        let index = self.keyspace.position.applied;
        let before =
            self.settings.shard_layout().filter(|_| name == SHARD_LAYOUT.as_bytes()).cloned();
        Arc::make_mut(&mut self.settings).set_by_client(index, name, value);
        self.apply_settings();
        if let Some((before, now)) = before.zip(self.settings.shard_layout()) {
            let databases =
                interrupted_databases(&before, now, self.settings.serves_cluster_clients());
            databases.into_iter().for_each(|db| self.feeds.history.add_database_gap(db as u8));
        }
    }

    /// Disposes of the nodes that splices have removed from a tree, and accounts for their work.
    #[inline]
    pub(super) fn dispose(&mut self, remains: DetachedNodes, work_bytes: usize) {
        self.budget.extend(work_bytes / BYTES_PER_SLOT);
        if remains.retained_bytes > 0 {
            self.sweeper.retained_bytes.fetch_add(remains.retained_bytes as u64, Ordering::Relaxed);
        }
        self.sweeper.garbage.add_removed_nodes(remains);
    }

    /// Accounts for the work of copying a string of `bytes` bytes.
    pub(crate) fn record_copy(&mut self, bytes: usize) {
        self.budget.extend(2 * bytes / BYTES_PER_SLOT);
    }

    #[inline(always)]
    pub(crate) fn apply_effect(
        &mut self,
        effect: Effect<'_>,
        hash: u64,
        context: &mut EditContext,
    ) {
        self.budget.extend(SLOTS_PER_CHANGE);
        self.edit(effect, hash, context);
        if matches!(effect.edit, Edit::Remove) {
            // Record the removal with this entry's index, as if the item had been stored now. The
            // same transaction may have created the item, and `WATCH` must notice that.
            self.remember_removal(hash, self.keyspace.position.applied);
        }
    }

    /// Executes a memcached operation, and emits the keyspace notifications of the equivalent Redis
    /// command.
    #[inline(never)]
    pub(crate) fn apply_operation_and_notify(
        &mut self,
        operation: &Operation<&[u8]>,
        stamp: Stamp,
        hash: u64,
    ) -> Outcome {
        let deadline_of = |data: &Dataset, key| data.keyspace.get(0, key).map(ItemRef::deadline_ms);
        let keys = match operation.target() {
            Target::Item(key) => vec![key],
            Target::Items(keys) => packed_keys(keys).collect(),
            Target::Prefix(_) | Target::All(_) | Target::Session(_) => Vec::new(),
        };

        // Derive the notifications by comparing each key before and after the operation. A new cas
        // token shows that a value was stored.
        let before: BTreeMap<_, _> =
            keys.into_iter().map(|key| (key, deadline_of(self, key))).collect();
        let last_token = self.keyspace.position.cas_counter;
        let outcome = self.apply_operation(operation, stamp, hash);
        let stored_as =
            (self.keyspace.position.cas_counter != last_token).then(|| event_of(operation));
        for (key, old_ms) in before {
            notify_change([old_ms, deadline_of(self, key)], stored_as, |class, event| {
                self.feeds.notify(&self.keyspace, (class, event), (0, key));
            });
        }
        outcome
    }

    /// Removes an item. If clients could see it, records `event` in the history.
    pub(crate) fn remove(&mut self, event: EventKind, hash: u64, key: &[u8]) {
        self.indexes.miss_reasons.record(hash, MissReason::Absent);
        if let Some((place, item)) = self.keyspace.table.find(hash, |item| item.key() == key) {
            let (db, is_visible) =
                (self.keyspace.table.db_of(item), self.keyspace.is_visible(item));
            if (self.keyspace.layout.is_none() || self.note_change(db, hash, key)) && is_visible {
                self.feeds.history.record_removal(event, db, key);
            }
            self.release(place);
            if self.undo.is_ahead() {
                self.record_removal(place, key);
            }
            self.discard_at(place);
        }
    }

    /// Records that an uncommitted entry removes the item at `place`.
    fn record_removal(&mut self, place: ItemLocation, key: &[u8]) {
        let item = self.keyspace.table.at(place);
        let version = self.feeds.history.needs_version(item).then(|| item.view().cas);
        let is_restored = self.record_old(place.hash, key, Some(place), false);
        if let Some(token) = version.filter(|_| is_restored) {
            self.undo.record_version(token);
        }
        self.undo.record_removal(place.hash, self.keyspace.position.applied);
    }

    /// Reports a change of `key` to the export, if there is one. Returns whether clients can
    /// observe the change, which is false for a key in a slot that this shard does not hold.
    #[inline(never)]
    pub(super) fn note_change(&mut self, db: Db, hash: u64, key: &[u8]) -> bool {
        if let Some(export) = &mut self.export {
            export.note_change(db, hash, key);
        }
        !self.keyspace.is_foreign(db, key)
    }

    /// Does the bookkeeping for those who may still need an item that is about to be removed: a
    /// snapshot that shares it, and the watchers of its last event.
    pub(super) fn release(&mut self, place: ItemLocation) {
        let item = self.keyspace.table.at(place);
        if self.keyspace.table.is_shared(place) {
            self.sweeper.count_retained(item);
        }
        if self.feeds.history.needs_version(item) {
            self.budget.extend(self.feeds.history.keep_version(item, None, 0) / BYTES_PER_SLOT);
        }
    }

    /// Lets `WATCH` know that the key with this hash was stored at `index`, and is now gone.
    #[inline]
    pub(super) fn remember_removal(&mut self, hash: u64, index: u64) {
        let previous = self.indexes.removals.record(hash, index);
        if previous < index && self.undo.applied().is_some_and(|applied| index > applied.index) {
            self.undo.record_remembered(hash, previous);
        }
    }

    /// Removes an item from the table, the sums and the indexes.
    pub(super) fn discard_at(&mut self, place: ItemLocation) {
        self.remember_removal(place.hash, self.keyspace.table.at(place).index());
        self.erase_at(place);
    }

    /// Like [`Dataset::discard_at`], but leaves no trace for `WATCH`.
    pub(super) fn erase_at(&mut self, place: ItemLocation) {
        let item = self.keyspace.table.at(place);
        self.indexes.removed(place.hash, item);
        if let Some(digest) = &mut self.sweeper.digest {
            digest.on_item_removed(item, Sum::of(item));
        }
        let sum = self.keyspace.position.alive.is_counted(item).then(|| Sum::of(item));
        self.subtract_from_sums(
            item.database(),
            Due { ms: item.deadline_ms(), hash: place.hash },
            sum,
        );
        self.keyspace.table.remove(place, &mut self.sweeper.garbage);
    }

    /// Adds an item to the sums, or counts it as dead if its expiry step has already passed.
    #[inline(always)]
    pub(crate) fn add_to_sums(&mut self, db: DatabaseId, due: Due, sum: Sum) {
        if (1..=self.keyspace.clock_ms()).contains(&step_of(due.ms)) {
            self.sweeper.dead_items += 1;
            return;
        }
        #[cfg(any(test, feature = "simulation"))]
        assert!(
            self.keyspace.sums.first_step_ms().is_none_or(|ms| ms > self.keyspace.clock_ms()),
            "an item is added to sums that still count an ended step"
        );
        self.keyspace.position.sum.add(sum);
        self.keyspace.sums.add(db, due, sum);
    }

    /// Subtracts an item that is being removed or replaced from the sums. `sum` is `None` for a
    /// dead item.
    #[inline(always)]
    pub(super) fn subtract_from_sums(&mut self, db: DatabaseId, due: Due, sum: Option<Sum>) {
        let Some(sum) = sum else {
            self.sweeper.dead_items = self.sweeper.dead_items.saturating_sub(1);
            self.sweeper.reclaimed.items += 1;
            return;
        };
        self.keyspace.position.sum.subtract(sum);
        self.keyspace.sums.subtract(db, due, sum);
    }
}

/// Returns the databases that need a gap in the history when a shard's layout changes. The gap ends
/// their watches, and makes tracking clients drop their caches.
fn interrupted_databases(before: &Layout, now: &Layout, serves_cluster_clients: bool) -> Vec<Db> {
    let [held_before, held_now] = [before, now].map(Layout::held_slots);
    // The history will not show later changes to the slots that the shard has lost.
    let mut slots = &held_before - &held_now;
    let mut has_hash_slots = !slots.hash_slots().is_empty();
    if before.is_established() && before.forwards() {
        // A forwarded client may get a reply from the new owner of a slot before its port has seen
        // the former owner's gap.
        let gained = &held_now - &held_before;
        has_hash_slots |= !serves_cluster_clients && !gained.hash_slots().is_empty();
        has_hash_slots |= before.is_whole && !now.is_whole && held_now.contains(0);
        slots = &slots | &gained;
    }
    has_hash_slots.then_some(0).into_iter().chain(slots.databases()).collect()
}

// Swapping databases (see `items/databases.rs`). The cost grows only with the number of locks.

impl Dataset {
    /// Swaps databases. Locks stay in database 0 and keep their cas tokens. The leader has verified
    /// that they do not overwrite any item.
    #[cold]
    pub(super) fn swap_databases(&mut self, swap: Swap<'_>) {
        let locks = if swap.origin(0) == 0 { Vec::new() } else { self.locks_with_prefix(b"") };
        for lock in locks.iter().map(Item::borrowed) {
            self.remove(EventKind::Delete, self.keyspace.table.hash_of(lock), lock.key());
        }
        self.keyspace.table.databases.swap(swap, self.keyspace.position.applied);
        for lock in &locks {
            let lock = lock.borrowed().view();
            self.store(None, self.keyspace.table.hash(lock.key), lock, NewValue::Whole(lock.value));
        }
        // Record a gap in the event history of each swapped database. A watch fails when it reaches
        // the gap, so no watcher sees the temporary removal of the locks above.
        swap.changed().for_each(|db| self.feeds.history.add_database_gap(db as u8));

        // Discard the key index if it covers a swapped database. The first byte of its prefix is
        // the database number.
        let is_swapped = |prefix: &[u8]| {
            prefix.first().is_none_or(|&db| swap.origin(db.into()) != u16::from(db))
        };
        if self.indexes.keys.prefix().is_some_and(is_swapped) {
            self.indexes.keys.discard();
        }
    }
}

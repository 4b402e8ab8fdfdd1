//! Changes single items in the table, and keeps the sums and indexes in step.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::Ordering;

use collections::{Remains, Splices, Tree};
use model::operation::{
    Audience, EventKind, ItemView, NewValue, Operation, Outcome, Stamp, Target, packed_keys,
    step_of,
};
use model::response::Missing;
use model::transaction::{Edit, Effect, Swap};

use super::Dataset;
use super::rules::{EditContext, WriteTarget, splice_work_bytes};
use crate::keystore::feeds::notifications::{event_of, notify_change};
use crate::keystore::indexes::Replaced;
use crate::keystore::items::{BYTES_PER_SLOT, DatabaseId, HashedKey, Head, Item, Sum, whole};

/// What a change costs a turn's budget.
const SLOTS_PER_CHANGE: usize = 2;

impl WriteTarget for Dataset {
    #[inline(always)]
    fn dataset(&self) -> &Dataset {
        self
    }

    #[inline(always)]
    fn last_token(&mut self) -> &mut u64 {
        &mut self.keyspace.position.cas_counter
    }

    #[inline(always)]
    fn item(&self, at: HashedKey<'_>) -> Option<&Item> {
        self.keyspace.find_item(at.hash, at.key)
    }

    fn delete(&mut self, at: HashedKey<'_>) {
        self.remove(EventKind::Delete, at.hash, at.key);
    }

    fn wipe(&mut self, prefix: Option<&[u8]>) {
        match prefix {
            Some(prefix) => self.delete_prefix(prefix),
            None => self.flush(0),
        }
    }

    fn flush_at(&mut self, at_ms: u64) {
        self.keyspace.position.flush_at_ms = at_ms;
    }

    fn swap(&mut self, swap: Swap<'_>) {
        self.swap_databases(swap);
    }

    fn publish(&mut self, audience: Audience, channel: &[u8], payload: &[u8]) {
        let entry = (&self.keyspace, self.keyspace.position.applied);
        self.feeds.ring.add(entry, audience, channel, payload);
    }

    fn last_stored(&self, at: HashedKey<'_>) -> Option<&Item> {
        self.keyspace.table.get(at.hash, at.key)
    }

    fn take_tree(&mut self, at: HashedKey<'_>, splices: Splices<'_>) -> Option<Tree> {
        let item = self.keyspace.table.get_mut(at.hash, at.key)?;
        if self.feeds.history.needs(item) {
            self.feeds.history.versions.expect(splices);
            return item.tree().cloned();
        }
        item.take_tree()
    }

    #[cold]
    fn set_by_client(&mut self, name: &[u8], value: &[u8]) {
        let index = self.keyspace.position.applied;
        Arc::make_mut(&mut self.settings).set_by_client(index, name, value);
        self.apply_settings();
    }

    fn dispose(&mut self, remains: Remains, splices: Splices<'_>) {
        self.budget.extend(splice_work_bytes(splices) / BYTES_PER_SLOT);
        self.sweeper.kept.fetch_add(remains.kept_bytes as u64, Ordering::Relaxed);
        self.sweeper.garbage.add_remains(remains);
    }

    fn note_copy(&mut self, bytes: usize) {
        self.budget.extend(2 * bytes / BYTES_PER_SLOT);
    }

    fn store(
        &mut self,
        event: Option<EventKind>,
        hash: u64,
        item: ItemView<'_>,
        value: NewValue<'_>,
    ) {
        let stamp = self.keyspace.position.stamp();
        let ItemView { db, deadline_ms, .. } = item;
        let (database, index) =
            (self.keyspace.table.databases.id(db), self.keyspace.position.applied);
        let head = Head { item, database, index, now_ms: self.keyspace.now_ms() };
        let mut digits = itoa::Buffer::new();
        let hasher = self.keyspace.table.hasher();
        let shard = self.keyspace.table.shard_for(database, hash);
        let Some(item) = shard.get_mut(hash, head.item.key, hasher) else {
            let value = whole(value, &mut digits);
            let item = Item::build(&mut self.scratch, &head.with(value), b"");
            let sum = Sum::of(&item);
            self.indexes.stored(hash, &item, &head.item, Replaced::default());
            if let Some(kind) = event {
                self.feeds.history.stored((kind, head.with(value).item), stamp, false);
            }
            shard.insert(hash, item, hasher);
            self.indexes.keys.add(db, head.item.key);
            return self.add_to_sums(database, deadline_ms, sum);
        };
        let alive = &self.keyspace.position.alive;
        let was_alive = alive.holds(item);
        let before = Sum::of(item);
        let old = Replaced { deadline_ms: item.deadline_ms(), had_tree: item.totals().is_some() };
        // This matters only if the new item has expired already.
        let was_shown = deadline_ms != 0 && alive.shows(item, &self.keyspace.tombstones);
        if let Some(digest) = &mut self.sweeper.digest {
            digest.leaves(item, before);
        }
        let is_needed = self.feeds.history.needs(item);
        let is_overwritten = !is_needed
            && matches!(value, NewValue::Whole(_) | NewValue::Number(_))
            && item.overwrite(&head.with(whole(value, &mut digits)));
        if !is_overwritten {
            let new = Item::following(Some(item), &mut self.scratch, &head, value);
            if is_needed {
                let next = Some(&new).filter(|_| event.is_some());
                let bytes = self.feeds.history.keep_version(item, next, head.item.cas);
                self.budget.extend(bytes / BYTES_PER_SLOT);
            }
            self.sweeper.retire(item);
            *item = new;
        }
        self.indexes.stored(hash, item, &head.item, old);
        if let Some(kind) = event {
            let new =
                if let NewValue::Whole(it) = value { head.with(it).item } else { item.view_in(db) };
            self.feeds.history.stored((kind, new), stamp, was_shown);
        }
        let after = Sum::of(item);
        self.subtract_from_sums(was_alive, database, old.deadline_ms, before);
        self.add_to_sums(database, deadline_ms, after);
    }
}

impl Dataset {
    #[inline(always)]
    pub(crate) fn apply_effect(&mut self, effect: Effect<'_>, hash: u64, of: &mut EditContext) {
        self.budget.extend(SLOTS_PER_CHANGE);
        self.edit(effect, hash, of);
        if matches!(effect.edit, Edit::Remove) {
            // The same transaction may have made the item.
            self.indexes.removals.note(hash, self.keyspace.position.applied);
        }
    }

    /// Executes an operation of memcached, with the events of the Redis command that does the same.
    #[inline(never)]
    pub(crate) fn operate_and_notify(
        &mut self,
        operation: &Operation<&[u8]>,
        stamp: Stamp,
        hash: u64,
    ) -> Outcome {
        let deadline_of = |data: &Dataset, key| data.keyspace.get(0, key).map(Item::deadline_ms);
        let keys = match operation.target() {
            Target::Item(key) => vec![key],
            Target::Items(keys) => packed_keys(keys).collect(),
            Target::Prefix(_) | Target::All(_) | Target::Session(_) => Vec::new(),
        };
        let before: BTreeMap<_, _> =
            keys.into_iter().map(|key| (key, deadline_of(self, key))).collect();
        let last_token = *self.last_token();
        let outcome = self.operate(operation, stamp, hash);
        let stored_as = (*self.last_token() != last_token).then(|| event_of(operation));
        for (key, old_ms) in before {
            notify_change([old_ms, deadline_of(self, key)], stored_as, |class, event| {
                self.feeds.notify(&self.keyspace, (class, event), (0, key));
            });
        }
        outcome
    }

    /// Removes an item. `why` is its event, if clients saw it.
    pub(crate) fn remove(&mut self, why: EventKind, hash: u64, key: &[u8]) {
        self.indexes.miss_reasons.note(hash, Missing::Absent);
        if let Some(item) = self.keyspace.table.remove(hash, key) {
            if self.keyspace.shows(&item) {
                self.feeds.history.removed(why, self.keyspace.table.db_of(&item), key);
            }
            self.on_removed(hash, &item);
        }
    }

    /// Updates the sums and indexes for an item that was removed from the table.
    pub(crate) fn on_removed(&mut self, hash: u64, item: &Item) {
        self.indexes.removed(hash, item);
        self.sweeper.retire(item);
        if self.feeds.history.needs(item) {
            self.budget.extend(self.feeds.history.keep_version(item, None, 0) / BYTES_PER_SLOT);
        }
        if let Some(digest) = &mut self.sweeper.digest {
            digest.leaves(item, Sum::of(item));
        }
        let was_alive = self.keyspace.position.alive.holds(item);
        let sum = if was_alive { Sum::of(item) } else { Sum::default() };
        self.subtract_from_sums(was_alive, item.database(), item.deadline_ms(), sum);
    }

    /// Adds an item to the sums. It may already have expired.
    #[inline(always)]
    pub(crate) fn add_to_sums(&mut self, db: DatabaseId, deadline_ms: u64, sum: Sum) {
        let step_ms = step_of(deadline_ms);
        if (1..=self.keyspace.clock_ms()).contains(&step_ms) {
            self.sweeper.dead += 1;
            return;
        }
        self.keyspace.position.sum.add(sum);
        self.keyspace.sums.add(db, step_ms, sum);
    }

    /// Subtracts an item that has left the table or was changed.
    #[inline(always)]
    fn subtract_from_sums(&mut self, was_alive: bool, db: DatabaseId, deadline_ms: u64, sum: Sum) {
        if !was_alive {
            self.sweeper.dead = self.sweeper.dead.saturating_sub(1);
            self.sweeper.reclaimed.items += 1;
            return;
        }
        self.keyspace.position.sum.subtract(sum);
        self.keyspace.sums.subtract(db, step_of(deadline_ms), sum);
    }
}

// Applies a swap of databases: see `items/databases.rs`. It takes time only for each lock.

impl Dataset {
    /// Locks stay in database 0, with their tokens. The leader has made sure that they replace no item.
    #[cold]
    fn swap_databases(&mut self, swap: Swap<'_>) {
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
        swap.changed().for_each(|db| self.feeds.history.leave_out_database(db as u8));
        let is_swapped = |prefix: &[u8]| {
            prefix.first().is_none_or(|&db| swap.origin(db.into()) != u16::from(db))
        };
        if self.indexes.keys.prefix().is_some_and(is_swapped) {
            self.indexes.keys.discard();
        }
    }
}

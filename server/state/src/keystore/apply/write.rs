//! Changes single items in the table, and keeps the sums and indexes in step.

use std::sync::atomic::{AtomicU64, Ordering};

use model::operation::{Change, EventKind, ItemView, Marks, NewValue, SCRIPTS_DB};
use model::response::Missing;

use crate::keystore::Keystore;
use crate::keystore::items::item::{self, Head, Item};
use crate::keystore::items::sums::Sum;

impl Keystore {
    #[inline]
    pub(crate) fn change(&mut self, hash: u64, key: &[u8], change: Change<'_>) {
        match change {
            Change::Keep => {}
            Change::Remove => self.remove(EventKind::Delete, hash, key),
            Change::Mark { deadline_ms, marks } => self.mark(hash, key, deadline_ms, marks),
            Change::Put { flags, deadline_ms, marks, cas, value } => {
                self.position.cas_counter += 1;
                let cas = cas.unwrap_or(self.position.cas_counter);
                let head = ItemView { key, flags, cas, deadline_ms, marks, ..ItemView::default() };
                self.put(hash, head, value);
            }
        }
    }

    /// Gives an item another deadline and other marks, if there is one.
    pub(crate) fn mark(&mut self, hash: u64, key: &[u8], deadline_ms: u64, marks: Marks) {
        let Some(old) = self.find(hash, key) else { return };
        let event = (old.deadline_ms != deadline_ms).then_some(EventKind::Deadline);
        self.store_again(event, hash, ItemView { key, deadline_ms, marks, ..old.without_bytes() });
    }

    /// Stores an item like `item` with the value that it has.
    pub(crate) fn store_again(&mut self, event: Option<EventKind>, hash: u64, item: ItemView<'_>) {
        self.store(event, hash, item, NewValue::Appended(b""));
    }

    /// Stores an item like `item` with this value.
    #[inline]
    pub(crate) fn put(&mut self, hash: u64, item: ItemView<'_>, value: NewValue<'_>) {
        self.store(Some(EventKind::Set), hash, item, value);
    }

    fn store(
        &mut self,
        event: Option<EventKind>,
        hash: u64,
        item: ItemView<'_>,
        value: NewValue<'_>,
    ) {
        let stamp = self.stamp();
        self.may_be_stale |= item.marks.stale;
        let ItemView { db, deadline_ms, .. } = item;
        let head = Head { item, index: self.position.applied, now_ms: self.now_ms() };
        let mut digits = itoa::Buffer::new();
        let hasher = self.table.hasher();
        let shard = self.table.shard_mut(hash);
        let Some(item) = shard.get_mut(hash, head.item.key, hasher) else {
            let value = item::whole(value, &mut digits);
            let item = Item::build(&mut self.scratch, &head.with(value), b"");
            let sum = Sum::of(&item);
            self.locks.stored(&item);
            self.deadlines.change(hash, 0, deadline_ms);
            if let Some(kind) = event {
                self.history.stored((kind, head.with(value).item), stamp, false);
            }
            if db == SCRIPTS_DB {
                self.script_cache.stored(&item);
            }
            shard.insert(hash, item, hasher);
            self.table.index.add(db, head.item.key);
            return self.born(db, deadline_ms, sum);
        };
        let (was_alive, old_deadline_ms) = (self.position.alive.holds(item), item.deadline_ms());
        let before = Sum::of(item);
        // This matters only if the new item has expired already.
        let was_shown = deadline_ms != 0 && self.position.alive.shows(item, &self.tombstones);
        if let Some(digest) = &mut self.digest {
            digest.leaves(item, before);
        }
        let new = match value {
            NewValue::Appended(value) => {
                Some(Item::build(&mut self.scratch, &head.with(item.view().value), value))
            }
            NewValue::Prepended(value) => {
                Some(Item::build(&mut self.scratch, &head.with(value), item.view().value))
            }
            NewValue::Whole(_) | NewValue::Number(_) => {
                let head = head.with(item::whole(value, &mut digits));
                match item.overwrite(&head) {
                    true => None,
                    false => Some(Item::build(&mut self.scratch, &head, b"")),
                }
            }
        };
        if let Some(new) = new {
            keep(&self.kept, item);
            *item = new;
        }
        self.locks.stored(item);
        if db == SCRIPTS_DB {
            self.script_cache.stored(item);
        }
        self.deadlines.change(hash, old_deadline_ms, deadline_ms);
        if let Some(kind) = event {
            let value = if let NewValue::Whole(value) = value { value } else { item.view().value };
            self.history.stored((kind, head.with(value).item), stamp, was_shown);
        }
        let after = Sum::of(item);
        self.gone(was_alive, db, old_deadline_ms, before);
        self.born(db, deadline_ms, after);
    }

    /// Removes an item. `why` is its event, if clients saw it.
    pub(crate) fn remove(&mut self, why: EventKind, hash: u64, key: &[u8]) {
        self.miss_reasons.note(hash, Missing::Absent);
        let hasher = self.table.hasher();
        if let Some(item) = self.table.shard_mut(hash).remove(hash, key, hasher) {
            if self.position.alive.shows(&item, &self.tombstones) {
                self.history.removed(why, item.db(), key);
            }
            self.leave(hash, &item);
        }
    }
}

/// Counts an item that was replaced or removed, if something else still shares it.
#[inline]
pub(crate) fn keep(kept: &AtomicU64, item: &Item) {
    if item.is_shared() {
        kept.fetch_add(item.encoded_bytes() as u64, Ordering::Relaxed);
    }
}

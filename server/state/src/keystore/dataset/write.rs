//! Changes single items in the table, and keeps the sums and indexes in step.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use collections::{Remains, Tree};
use model::operation::{Audience, EventKind, ItemView, NewValue, SCRIPTS_DB};
use model::response::Missing;
use model::transaction::Spliced;

use super::rules::{Changing, Place};
use super::series::splice_work_bytes;
use crate::keystore::Keystore;
use crate::keystore::dataset::expiry::BYTES_PER_SLOT;
use crate::keystore::items::item::{self, Head, Item};
use crate::keystore::items::sums::Sum;

impl Changing for Keystore {
    #[inline(always)]
    fn keystore(&self) -> &Keystore {
        self
    }

    #[inline(always)]
    fn last_token(&mut self) -> &mut u64 {
        &mut self.position.cas_counter
    }

    #[inline(always)]
    fn item(&self, place: Place<'_>) -> Option<&Item> {
        self.find_item(place.hash, place.key)
    }

    fn delete(&mut self, place: Place<'_>) {
        self.remove(EventKind::Delete, place.hash, place.key);
    }

    fn wipe(&mut self, prefix: Option<&[u8]>) {
        match prefix {
            Some(prefix) => self.delete_prefix(prefix),
            None => self.flush(0),
        }
    }

    fn flush_at(&mut self, at_ms: u64) {
        self.position.flush_at_ms = at_ms;
    }

    fn keep_message(&mut self, audience: Audience, channel: &[u8], payload: &[u8]) {
        self.ring.add(self.position.applied, audience, channel, payload);
    }

    fn last_stored(&self, place: Place<'_>) -> Option<&Item> {
        self.table.get(place.hash, place.key)
    }

    fn take_tree(
        &mut self,
        Place { key, hash, .. }: Place<'_>,
        spliced: &Spliced<'_>,
    ) -> Option<Tree> {
        let hasher = self.table.hasher();
        let item = self.table.shard_mut(hash).get_mut(hash, key, hasher)?;
        if self.history.needs(item) {
            self.history.versions.expect(spliced);
            return item.tree().cloned();
        }
        item.take_tree()
    }

    #[cold]
    fn set_by_client(&mut self, name: &[u8], value: &[u8]) {
        Arc::make_mut(&mut self.settings).set_by_client(self.position.applied, name, value);
        self.obey_settings();
    }

    fn dispose(&mut self, remains: Remains, spliced: &Spliced<'_>) {
        self.budget.extend(splice_work_bytes(spliced) / BYTES_PER_SLOT);
        self.kept.fetch_add(remains.kept_bytes as u64, Ordering::Relaxed);
        self.garbage.add_remains(remains);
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
            self.longest.stored(head.item.item_type, hash, &item);
            self.deadlines.change(hash, 0, deadline_ms);
            if item.tree().is_some() {
                self.expiring_fields.stored(hash, &item);
            }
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
        let had_tree = item.totals().is_some();
        // This matters only if the new item has expired already.
        let was_shown = deadline_ms != 0 && self.position.alive.shows(item, &self.tombstones);
        if let Some(digest) = &mut self.digest {
            digest.leaves(item, before);
        }
        let is_needed = self.history.needs(item);
        let is_overwritten = !is_needed
            && matches!(value, NewValue::Whole(_) | NewValue::Number(_))
            && item.overwrite(&head.with(item::whole(value, &mut digits)));
        if !is_overwritten {
            let new = Item::following(Some(item), &mut self.scratch, &head, value);
            if is_needed {
                let bytes = self.history.keep_version(
                    item,
                    Some(&new).filter(|_| event.is_some()),
                    head.item.cas,
                );
                self.budget.extend(bytes / BYTES_PER_SLOT);
            }
            keep(&self.kept, item);
            self.garbage.add_tree_of(item);
            *item = new;
        }
        self.locks.stored(item);
        self.longest.stored(head.item.item_type, hash, item);
        if db == SCRIPTS_DB {
            self.script_cache.stored(item);
        }
        self.deadlines.change(hash, old_deadline_ms, deadline_ms);
        if had_tree || item.tree().is_some() {
            self.expiring_fields.stored(hash, item);
        }
        if let Some(kind) = event {
            let value = if let NewValue::Whole(value) = value { value } else { item.view().value };
            self.history.stored((kind, head.with(value).item), stamp, was_shown);
        }
        let after = Sum::of(item);
        self.gone(was_alive, db, old_deadline_ms, before);
        self.born(db, deadline_ms, after);
    }
}

impl Keystore {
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

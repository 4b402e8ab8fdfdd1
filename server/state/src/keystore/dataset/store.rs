//! Stores an item in the table, and updates the indexes, the history and the sums for it.
//!
//! The key is looked up once. An item that nothing else shares is then changed where it is, if its
//! new bytes fit there. Otherwise a new item replaces it.
//!
//! The *sums* are running totals of the live items' count, memory and content hashes.

use bytes::Bytes;
use collections::{DetachedNodes, Splices};
use model::item::{EventKind, ItemType, ItemView, Stamp};
use model::operation::NewValue;

use super::Dataset;
use super::rules::splice_work_bytes;
use crate::keystore::feeds::History;
use crate::keystore::indexes::{Indexes, Replaced};
use crate::keystore::items::{
    BYTES_PER_SLOT, Due, Header, ItemFields, ItemLocation, ItemRef, Sum, Usage, supplied_bytes,
};

/// A write in progress, with what it needs to know about the item that it replaces.
struct Write {
    /// The event for the history, if clients can observe the write.
    event: Option<EventKind>,
    hash: u64,
    stamp: Stamp,
    /// The new item's usage.
    usage: Usage,
    /// The location of the old item, if there is one.
    place: Option<ItemLocation>,
    old: Previous,
}

/// The properties of an item that is being replaced. The default value means that there was none.
#[derive(Default)]
struct Previous {
    indexed: Replaced,
    /// The item's contribution to the sums, if it was alive.
    sum: Option<Sum>,
    /// Whether clients could see the item. This matters only if the new item has already expired.
    was_visible: bool,
    /// Whether the history must keep the item's version.
    must_keep_version: bool,
    /// Whether something other than the undo log keeps the item's memory alive.
    is_shared: bool,
    /// Whether the write is uncommitted, and the item is dead in the committed state. A rewind does
    /// not bring such an item back, just as if the sweep had freed it.
    is_not_restored: bool,
}

impl Write {
    /// Adds the new `item` to the indexes and the history, and returns its contribution to the sums.
    /// `view` holds its decoded fields.
    #[inline(never)]
    fn record(
        &self,
        indexes: &mut Indexes,
        history: &mut History,
        item: ItemRef<'_>,
        view: &ItemView<'_>,
    ) -> Sum {
        indexes.stored(self.hash, item, view, self.old.indexed);
        if let Some(kind) = self.event {
            history.record_store((kind, *view), self.stamp, self.old.was_visible);
        }
        Sum::of(item)
    }
}

impl Dataset {
    /// Stores an item with the metadata of `head` and the given value.
    pub(super) fn store(
        &mut self,
        event: Option<EventKind>,
        hash: u64,
        head: ItemView<'_>,
        value: NewValue<'_>,
    ) {
        let place = self.keyspace.table.locate(hash, head.key);
        let mut write = self.begin_write(event, hash, &head, place);
        if self.undo.is_ahead() {
            let shares_tree = head.tree.is_some() || matches!(value, NewValue::Appended([]));
            write.old.is_not_restored = !self.record_old(hash, head.key, place, shares_tree);
            // After a rewind, `WATCH` must still know of the dead item, as it would after a sweep.
            if let Some(place) = place.filter(|_| write.old.is_not_restored) {
                self.remember_removal(hash, self.keyspace.table.at(place).index());
            }
        }
        let mut digits = itoa::Buffer::new();
        let head = self.fields_of(ItemView { value: supplied_bytes(value, &mut digits), ..head });
        let Dataset { keyspace, indexes, feeds, .. } = self;

        // A value that builds on the old one cannot overwrite it.
        let sum = if let NewValue::Whole(_) | NewValue::Number(_) = value
            && !write.old.must_keep_version
            && let Some(place) = write.place
            && let Some(item) = keyspace.table.overwrite(place, &head, write.usage)
        {
            write.record(indexes, &mut feeds.history, item, &head.item)
        } else {
            self.put_new_item(&write, &head, value)
        };
        self.end_write(&write, &head, sum);
    }

    /// Applies `splices` to the tree of an existing item where it is, and gives the item the
    /// metadata of `head`. Returns `false`, and changes nothing, if the item has to be replaced.
    pub(super) fn splice_in_place(
        &mut self,
        event: Option<EventKind>,
        hash: u64,
        head: ItemView<'_>,
        (splices, owner): (Splices<'_>, Option<&Bytes>),
    ) -> bool {
        let table = &self.keyspace.table;
        let Some((place, old)) = table.find(hash, |item| item.key() == head.key) else {
            return false;
        };
        // The tree of a detached value does not hold the chunks that splices refer to.
        let Some(tree) = old.tree().filter(|_| old.detached_value().is_none()) else {
            return false;
        };
        let header = Header::of(&self.fields_of(ItemView { tree: Some(tree), ..head }));
        if header.length != old.header_bytes()
            || table.is_shared(place)
            || (self.undo.is_ahead() && !self.keyspace.is_retained(old))
            || self.feeds.history.needs_version(old)
        {
            return false;
        }
        let write = self.begin_write(event, hash, &head, Some(place));
        let head = self.fields_of(head);
        let Dataset { keyspace, indexes, feeds, undo, .. } = self;
        let item = keyspace.table.boxed_mut(place, head.database);
        let item = item.expect("an item with a tree is boxed, and this one is not shared");
        let mut remains = DetachedNodes::default();
        let (mut recorded, mut work_bytes) = (0, 0);
        item.edit_tree(|tree| {
            for splice in splices {
                if undo.is_ahead() {
                    undo.record_splice(tree, splice);
                    recorded += 1;
                }
                tree.apply_from(owner, splice, &mut remains);
                work_bytes += splice_work_bytes(splice);
            }
        });
        if undo.is_ahead() {
            undo.record_head(hash, item.borrowed(), recorded);
        }
        item.replace_header(&header, write.usage);
        let item = item.borrowed();
        let view = ItemView { value: item.inline_value(), tree: item.tree(), ..head.item };
        let sum = write.record(indexes, &mut feeds.history, item, &view);
        self.dispose(remains, work_bytes);
        self.end_write(&write, &head, sum);
        true
    }

    /// Records the item at `place`, which an uncommitted entry is about to replace or remove.
    /// Returns whether a rewind will restore it.
    ///
    /// An item that is dead in the committed state is not restored. If a prefix delete has hidden
    /// it, its tombstone may be gone by then, and the item would come back to life.
    #[inline]
    pub(super) fn record_old(
        &mut self,
        hash: u64,
        key: &[u8],
        place: Option<ItemLocation>,
        shares_tree: bool,
    ) -> bool {
        let Dataset { keyspace, undo, .. } = self;
        let old = place.map(|place| keyspace.table.at(place));
        let old = old.filter(|it| keyspace.is_retained(*it) || undo.pins(*it, keyspace.clock_ms()));
        match old {
            Some(item) => undo.record_item(hash, item, shares_tree),
            None => undo.record_absent(hash, key),
        }
        old.is_some()
    }

    #[inline(always)]
    fn fields_of<'a>(&self, item: ItemView<'a>) -> ItemFields<'a> {
        let database = self.keyspace.table.databases.id(item.db);
        ItemFields { item, database, index: self.keyspace.position.applied }
    }

    /// Begins to store an item with the metadata of `head`. `place` is the location of the key's
    /// current item, if there is one.
    #[inline(always)]
    fn begin_write(
        &mut self,
        event: Option<EventKind>,
        hash: u64,
        head: &ItemView<'_>,
        place: Option<ItemLocation>,
    ) -> Write {
        let is_observable =
            self.keyspace.layout.is_none() || self.note_change(head.db, hash, head.key);
        let Dataset { keyspace, feeds, sweeper, .. } = self;
        let mut usage = Usage::UNKNOWN;
        let mut old = Previous::default();
        if let Some(place) = place {
            let item = keyspace.table.at(place);
            let sum = Sum::of(item);
            if let Some(digest) = &mut sweeper.digest {
                digest.on_item_removed(item, sum);
            }
            if keyspace.position.alive.is_counted(item) {
                (old.sum, usage) = (Some(sum), item.usage.get());
            }
            old.indexed = Replaced {
                deadline_ms: item.deadline_ms(),
                was_hash: item.item_type() == ItemType::Hash,
            };
            old.was_visible = head.deadline_ms != 0 && keyspace.is_visible(item);
            old.must_keep_version = feeds.history.needs_version(item);
            old.is_shared = keyspace.table.is_shared(place);
        }
        Write {
            event: event.filter(|_| is_observable),
            hash,
            stamp: keyspace.position.stamp(),
            usage: usage.after_use(keyspace.now_ms(), false),
            place,
            old,
        }
    }

    /// Builds a new item and puts it into the table. Returns its contribution to the sums.
    #[inline(never)]
    fn put_new_item(&mut self, write: &Write, head: &ItemFields<'_>, value: NewValue<'_>) -> Sum {
        let Dataset { keyspace, indexes, feeds, sweeper, scratch, budget, undo, .. } = self;
        let table = &mut keyspace.table;
        let previous = write.place.map(|place| table.at(place));
        let new = scratch.build_replacement(previous, (head, write.usage), value);
        let item = new.borrowed();

        // Save the old item's version for the history if needed, and count its memory if a snapshot
        // keeps it alive.
        if let Some(previous) = previous {
            if write.old.must_keep_version {
                // The version may be stored as its difference to the new item, unless it has to
                // outlive a rewind that removes that item.
                let next = (write.event.is_some() && !write.old.is_not_restored).then_some(item);
                budget.extend(
                    feeds.history.keep_version(previous, next, head.item.cas) / BYTES_PER_SLOT,
                );
                if undo.is_ahead() && !write.old.is_not_restored {
                    undo.record_version(previous.view().cas);
                }
            }
            if write.old.is_shared {
                sweeper.count_retained(previous);
            }
        }
        let view =
            if let NewValue::Whole(_) = value { head.item } else { item.view_in(head.item.db) };
        let sum = write.record(indexes, &mut feeds.history, item, &view);
        table.put((write.hash, write.place), new, &mut sweeper.garbage);
        sum
    }

    /// Replaces the old item's contribution to the sums with `sum`, which is the new item's.
    #[inline(always)]
    fn end_write(&mut self, write: &Write, head: &ItemFields<'_>, mut sum: Sum) {
        let Write { hash, place, ref old, .. } = *write;
        let [old_due, due] =
            [old.indexed.deadline_ms, head.item.deadline_ms].map(|ms| Due { ms, hash });
        match (place, old.sum) {
            (None, _) => _ = self.indexes.keys.add(head.item.db, head.item.key),
            // Both items count in the same sums, so it is enough to add the difference.
            (Some(_), Some(old_sum)) if old_due == due => sum.subtract(old_sum),
            (Some(_), old_sum) => self.subtract_from_sums(head.database, old_due, old_sum),
        }
        self.add_to_sums(head.database, due, sum);
    }
}

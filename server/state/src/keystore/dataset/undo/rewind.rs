//! Undoes the entries that are executed but not committed, newest first.
//!
//! An old item is restored through the same sums and indexes as any other write, but causes no
//! event. The clock is turned back between the entries, so each change is undone at the time at
//! which it was made.

use collections::{DetachedNodes, Splice, Tree};

use super::{EntryStart, Record, UndoLog};
use crate::keystore::dataset::Dataset;
use crate::keystore::indexes::Replaced;
use crate::keystore::items::{Due, HiddenItems, Item, ItemRef, NewItem, Sum, Usage, UsageCell};

/// The error that a rewind did not lead back to the recorded totals, which means that the items in
/// memory are damaged.
#[derive(Clone, Copy, PartialEq, Eq, Debug, thiserror::Error)]
#[error("undoing the entries after {index} did not restore the data as of that entry")]
pub struct UndoMismatch {
    /// The index of the entry whose state should have been restored.
    pub index: u64,
}

impl UndoLog {
    fn pop_record(&mut self) -> Record {
        self.records.pop_back().expect("the entry has another record")
    }

    /// Removes the last `length` bytes, and returns them.
    fn pop_bytes(&mut self, length: usize) -> Vec<u8> {
        let start = self.bytes.len() - length;
        let bytes = self.bytes[start..].to_vec();
        self.bytes.truncate(start);
        bytes
    }
}

impl Dataset {
    /// Undoes all uncommitted entries.
    ///
    /// # Errors
    /// Fails if the totals then differ from those that were recorded.
    pub(crate) fn rewind(&mut self) -> Result<(), UndoMismatch> {
        let Some(applied) = self.undo.applied().copied() else { return Ok(()) };
        while let Some(entry) = self.undo.entries.pop_back() {
            while self.undo.end_offsets().0 > entry.offsets.0 {
                self.undo_last_record();
            }
            self.restore_counters(&entry);
        }
        self.indexes.deadlines.advance_to(applied.clock_ms);
        self.feeds.discard_staged();
        self.undo.held_bytes = 0;
        self.undo.take_dependency();
        self.undo.shrink();
        #[cfg(any(test, feature = "simulation"))]
        assert!(
            self.feeds.history.versions.newest_token() <= applied.cas_counter,
            "the history keeps a version that refers to an undone write"
        );

        let is_restored = !applied.is_settled || self.keyspace.position.sum == applied.sum;
        is_restored.then_some(()).ok_or(UndoMismatch { index: applied.index })
    }

    fn restore_counters(&mut self, entry: &EntryStart) {
        let position = &mut self.keyspace.position;
        position.applied = entry.index;
        position.alive.clock_ms = entry.clock_ms;
        position.alive.hidden = HiddenItems::default();
        position.cas_counter = entry.cas_counter;
        position.skips = entry.skips;
        position.writes = entry.writes;
        self.changes = entry.changes;
    }

    fn undo_last_record(&mut self) {
        match self.undo.pop_record() {
            Record::Absent { hash, length } => {
                let key = self.undo.pop_bytes(length);
                self.restore(hash, &key, None);
            }
            Record::Copied { hash, length, usage } => {
                let (bytes, usage) = (self.undo.pop_bytes(length), cell_of(usage));
                let item = ItemRef::decode(&bytes, &usage).expect("the record holds an item");
                self.restore(hash, item.key(), Some(item));
            }
            Record::Shared { hash, item, .. } => {
                self.restore(hash, item.borrowed().key(), Some(item.borrowed()));
            }
            Record::Head { hash, length, usage, splices } => {
                let (bytes, usage) = (self.undo.pop_bytes(length), cell_of(usage));
                let head = ItemRef::decode(&bytes, &usage).expect("the record holds an item");
                let tree = self.unspliced_tree(hash, head, splices);
                let item = Item::copy_of(head, Some(&tree));
                self.restore(hash, head.key(), Some(item.borrowed()));
            }
            Record::Version(token) => self.feeds.history.versions.remove(token),
            Record::Remembered { hash, previous } => self.indexes.removals.restore(hash, previous),
            Record::StepEnded { step_ms, db, sum } => {
                self.keyspace.sums.restore_step((step_ms, db), *sum);
                self.keyspace.position.sum.add(*sum);
                self.sweeper.dead_items = self.sweeper.dead_items.saturating_sub(sum.items);
                self.sweeper.expired -= sum.items;
            }
            Record::Splice { .. } | Record::Tree { .. } => {
                unreachable!("the record of a splice is followed by that of its item")
            }
        }
    }

    /// Returns the tree that `head` had before the last `splices` recorded splices. The caller must
    /// replace the key's current item next.
    fn unspliced_tree(&mut self, hash: u64, head: ItemRef<'_>, splices: u32) -> Tree {
        let table = &mut self.keyspace.table;
        let place = table.locate(hash, head.key()).expect("an uncommitted item is not swept");
        let taken = table.boxed_mut(place, head.database()).and_then(Item::take_tree);
        let mut tree = taken.or_else(|| table.at(place).tree().cloned()).unwrap_or_default();

        let mut remains = DetachedNodes::default();
        for _ in 0..splices {
            match self.undo.pop_record() {
                Record::Splice { at, inserted, length } => {
                    let removed = self.undo.pop_bytes(length);
                    tree.apply(Splice { at, removed: inserted, inserted: &removed }, &mut remains);
                }
                Record::Tree { tree: old, .. } => remains.add(std::mem::replace(&mut tree, *old)),
                _ => unreachable!("the record of an item counts the splices before it"),
            }
        }
        self.sweeper.garbage.add_removed_nodes(remains);
        tree
    }

    /// Replaces the item under `key`, if there is one, with `old`.
    fn restore(&mut self, hash: u64, key: &[u8], old: Option<ItemRef<'_>>) {
        if let Some((place, current)) = self.keyspace.table.find(hash, |item| item.key() == key) {
            self.note_change(self.keyspace.table.db_of(current), hash, key);
            self.erase_at(place);
        }
        let Some(old) = old else { return };
        let db = self.keyspace.table.db_of(old);
        self.note_change(db, hash, key);
        self.indexes.stored(hash, old, &old.view_in(db), Replaced::default());
        self.indexes.keys.add(db, key);
        if self.keyspace.position.alive.is_counted(old) {
            self.add_to_sums(old.database(), Due { ms: old.deadline_ms(), hash }, Sum::of(old));
        } else {
            self.sweeper.dead_items += 1;
        }
        self.keyspace.table.put((hash, None), NewItem::of(old), &mut self.sweeper.garbage);
    }
}

fn cell_of(usage: Usage) -> UsageCell {
    let cell = UsageCell::default();
    cell.set(usage);
    cell
}

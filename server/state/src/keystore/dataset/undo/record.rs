//! Records what an uncommitted entry overwrites, and drops the records when the entry commits.

use bytes::Buf;
use collections::{Entries, MAX_LEAF_BYTES, Splice, Tree};

use super::{EntryStart, Record, UndoLog};
use crate::keystore::dataset::Dataset;
use crate::keystore::items::{DatabaseId, ItemRef, Sum};

/// An item up to this size is copied, so that its allocation can be overwritten. A larger one is
/// kept by reference.
const MAX_COPIED_BYTES: usize = 4 * 1024;

/// The limits up to which the entries that a splice removes are copied. Beyond them, the old tree
/// is kept by reference, which makes the splice copy one path of nodes.
const MAX_REMOVED_ENTRIES: usize = 256;
const MAX_REMOVED_BYTES: usize = 8 * MAX_LEAF_BYTES;

/// An estimate of the memory that two consecutive versions of a tree do not share.
const PATH_BYTES: u64 = 2 * MAX_LEAF_BYTES as u64;

/// The capacities that an empty undo log keeps.
const SPARE_RECORDS: usize = 4 * 1024;
const SPARE_BYTES: usize = 256 * 1024;

impl UndoLog {
    /// Records that `key` has no item that a rewind must restore.
    #[inline]
    pub(in crate::keystore::dataset) fn record_absent(&mut self, hash: u64, key: &[u8]) {
        self.bytes.extend_from_slice(key);
        self.records.push_back(Record::Absent { hash, length: key.len() });
    }

    /// Records an item that is about to be replaced or removed. `shares_tree` tells whether its
    /// successor probably shares most of its tree.
    #[inline]
    pub(in crate::keystore::dataset) fn record_item(
        &mut self,
        hash: u64,
        item: ItemRef<'_>,
        shares_tree: bool,
    ) {
        let length = item.encoded_bytes();
        if item.tree().is_none() && length <= MAX_COPIED_BYTES {
            item.encode(&mut self.bytes);
            self.records.push_back(Record::Copied { hash, length, usage: item.usage.get() });
            return;
        }
        let held_bytes = item.memory_bytes().min(if shares_tree { PATH_BYTES } else { u64::MAX });
        self.held_bytes += held_bytes;
        self.records.push_back(Record::Shared { hash, item: item.to_item(), held_bytes });
    }

    /// Records that the entry at `index` removes the key with this hash.
    pub(in crate::keystore::dataset) fn record_removal(&mut self, hash: u64, index: u64) {
        self.removals.insert(hash, index);
    }

    /// Records how to undo a splice that is about to be applied to `tree`.
    #[inline]
    pub(in crate::keystore::dataset) fn record_splice(&mut self, tree: &Tree, splice: Splice<'_>) {
        let at = splice.at.min(tree.len());
        let ranks = at..at.saturating_add(splice.removed).min(tree.len());
        let start = self.bytes.len();
        let is_copied = ranks.len() <= MAX_REMOVED_ENTRIES
            && tree.pieces_of(ranks.clone()).all(|piece| {
                let fits = self.bytes.len() - start + piece.len() <= MAX_REMOVED_BYTES;
                fits.then(|| self.bytes.extend_from_slice(piece)).is_some()
            });
        if is_copied {
            let (inserted, length) = (Entries(splice.inserted).count(), self.bytes.len() - start);
            return self.records.push_back(Record::Splice { at, inserted, length });
        }
        self.bytes.truncate(start);
        let held_bytes = PATH_BYTES + tree.bytes_in(ranks) as u64;
        self.held_bytes += held_bytes;
        self.records.push_back(Record::Tree { tree: Box::new(tree.clone()), held_bytes });
    }

    /// Records an item whose tree was changed in place by the last `splices` recorded splices. The
    /// item's own bytes must not have changed yet.
    #[inline]
    pub(in crate::keystore::dataset) fn record_head(
        &mut self,
        hash: u64,
        item: ItemRef<'_>,
        splices: u32,
    ) {
        item.encode(&mut self.bytes);
        let (length, usage) = (item.encoded_bytes(), item.usage.get());
        self.records.push_back(Record::Head { hash, length, usage, splices });
    }

    /// Records that the history has stored the version with this cas token. After a rewind, the
    /// token may be issued again for a different value.
    pub(in crate::keystore::dataset) fn record_version(&mut self, token: u64) {
        self.records.push_back(Record::Version(token));
    }

    /// Records what the index of removals had for the key with this hash.
    pub(in crate::keystore::dataset) fn record_remembered(&mut self, hash: u64, previous: u64) {
        self.records.push_back(Record::Remembered { hash, previous });
    }

    /// Records that an expiry step has ended.
    pub(in crate::keystore::dataset) fn record_step(&mut self, step: (u64, DatabaseId), sum: Sum) {
        let (step_ms, db) = step;
        self.records.push_back(Record::StepEnded { step_ms, db, sum: Box::new(sum) });
    }

    /// Returns the number of records, and of their bytes, that were ever made.
    #[inline]
    pub(super) fn end_offsets(&self) -> (usize, usize) {
        (self.dropped.0 + self.records.len(), self.dropped.1 + self.bytes.len())
    }

    /// Releases the capacity that a burst has left behind. The log must be empty.
    pub(super) fn shrink(&mut self) {
        self.entries.shrink_to(SPARE_RECORDS);
        self.records.shrink_to(SPARE_RECORDS);
        self.removals.clear();
        self.removals.shrink_to(SPARE_RECORDS);
        if self.bytes.try_reclaim(SPARE_BYTES + 1) {
            self.bytes = Default::default();
        }
    }
}

impl Dataset {
    /// Starts recording the next entry, which is not committed yet.
    #[inline]
    pub(crate) fn begin_uncommitted(&mut self) {
        let position = &self.keyspace.position;
        self.undo.entries.push_back(EntryStart {
            index: position.applied,
            clock_ms: position.alive.clock_ms,
            cas_counter: position.cas_counter,
            skips: position.skips,
            writes: position.writes,
            changes: self.changes,
            sum: position.sum,
            is_settled: self.keyspace.tombstones.is_empty(),
            len: self.keyspace.len(),
            next_expiry_ms: self.indexes.deadlines.next_ms(),
            offsets: self.undo.end_offsets(),
        });
        self.feeds.set_staging(true);
    }

    /// Drops the records of the executed entries up to `index`, and publishes their events and
    /// messages.
    pub(crate) fn commit(&mut self, index: u64) {
        let undo = &mut self.undo;
        let count = undo.entries.partition_point(|entry| entry.index < index);
        undo.entries.drain(..count);
        let kept = undo.applied().map_or_else(|| undo.end_offsets(), |entry| entry.offsets);
        let dropped = std::mem::replace(&mut undo.dropped, kept);
        undo.bytes.advance(kept.1 - dropped.1);

        // Most records own nothing. The others may hold the last reference to a large tree, which
        // the sweep frees in steps.
        let garbage = &mut self.sweeper.garbage;
        for record in undo.records.drain(..kept.0 - dropped.0) {
            match record {
                Record::Shared { item, held_bytes, .. } => {
                    undo.held_bytes -= held_bytes;
                    garbage.add_item(Some(item));
                }
                Record::Tree { tree, held_bytes } => {
                    undo.held_bytes -= held_bytes;
                    garbage.add_removed_nodes(tree.into_detached_nodes());
                }
                _ => {}
            }
        }
        match undo.is_ahead() {
            true if undo.removals.is_empty() => {}
            true => undo.removals.retain(|_, removed_at| *removed_at > index),
            false => undo.shrink(),
        }

        self.feeds.history.publish(index);
        if self.feeds.ring.publish(index) {
            self.drop_delivered_messages();
        }
        self.feeds.set_staging(self.undo.is_ahead());
    }
}

//! The hashes that have fields with deadlines, in the order of their first deadline.
//!
//! Commands hide a field once the replicated clock has reached its deadline. The keystore only
//! tells which reads must wait for that clock, and which hashes the leader has to prune.
//!
//! **Invariant.** The index has all such hashes that are alive. It may have dead ones, too, so it
//! is not part of the replicated state.

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;
use collections::types::FieldDeadlines;
use model::operation::{ItemView, NewValue};

use crate::keystore::Keystore;
use crate::keystore::dataset::rules::{Changing, Place};
use crate::keystore::items::item::Item;

/// Items are named by the hashes of their keys.
#[derive(Default)]
pub(crate) struct ExpiringFields {
    by_deadline: BTreeSet<(u64, u64)>,
    /// An item gives up its tree before a change, so it cannot tell its old deadline.
    by_item: BTreeMap<u64, u64>,
}

impl ExpiringFields {
    /// Notes an item that has a tree, or takes the place of one with a tree.
    pub(crate) fn stored(&mut self, hash: u64, item: &Item) {
        self.set(hash, item.field_deadlines().and_then(FieldDeadlines::first_ms));
    }

    #[inline]
    pub(crate) fn left(&mut self, hash: u64, item: &Item) {
        if item.totals().is_some() {
            self.set(hash, None);
        }
    }

    pub(crate) fn merge(&mut self, mut other: ExpiringFields) {
        self.by_deadline.append(&mut other.by_deadline);
        self.by_item.append(&mut other.by_item);
    }

    fn set(&mut self, hash: u64, first_ms: Option<u64>) {
        let old_ms = match first_ms {
            Some(first_ms) => self.by_item.insert(hash, first_ms),
            None => self.by_item.remove(&hash),
        };
        if old_ms != first_ms {
            old_ms.map(|old_ms| self.by_deadline.remove(&(old_ms, hash)));
            self.by_deadline.extend(first_ms.map(|first_ms| (first_ms, hash)));
        }
    }
}

impl Keystore {
    /// The first deadline of any field that is not removed yet. It may have passed.
    #[inline]
    pub fn first_field_deadline_ms(&self) -> Option<u64> {
        self.expiring_fields.by_deadline.first().map(|(first_ms, _)| *first_ms)
    }

    /// When the next field of the hash under `key` expires, after the replicated clock and after
    /// `after_ms`.
    pub fn next_field_end(&self, db: u8, key: &[u8], after_ms: u64) -> Option<u64> {
        self.first_field_deadline_ms()?;
        let item = self.table.get(self.table.hash_in(db, key), key)?;
        let deadlines = item.field_deadlines().filter(|_| self.is_alive(item))?;
        deadlines.first_after(after_ms.max(self.clock_ms()))
    }

    /// The databases and keys of hashes with fields that expire up to `until_ms`, earliest first.
    /// It examines at most so many hashes, and forgets the dead ones among them.
    pub fn hashes_to_prune(&mut self, until_ms: u64, most: usize) -> Vec<(u8, Bytes)> {
        let due = self.expiring_fields.by_deadline.range(..=(until_ms, u64::MAX));
        let due: Vec<u64> = due.take(most).map(|(_, hash)| *hash).collect();
        let mut keys = Vec::new();
        for hash in due {
            let is_it = |item: &Item| self.table.hash_in(item.db(), item.key()) == hash;
            match self.table.shard_at(hash).find(hash, is_it).filter(|item| self.is_alive(item)) {
                Some(item) => keys.push((item.db(), Bytes::copy_from_slice(item.key()))),
                None => self.expiring_fields.set(hash, None),
            }
        }
        keys
    }

    /// Moves the deadlines of the fields of a living hash, if it has any.
    pub(crate) fn postpone_fields(&mut self, Place { key, hash, .. }: Place<'_>, by_ms: u64) {
        let Some(old) = self.find_item(hash, key).cloned() else { return };
        let Some(tree) = old.field_deadlines().map(|it| it.postponed(by_ms)) else { return };
        let head = ItemView { tree: Some(&tree), ..old.view() };
        self.store(None, hash, head, NewValue::Whole(&tree.totals().encode()));
    }

    /// Whether an item is alive by the replicated clock, even if reads no longer see it.
    fn is_alive(&self, item: &Item) -> bool {
        self.position.alive.keeps(item, &self.tombstones)
            && !(1..=self.clock_ms()).contains(&item.deadline_ms())
    }
}

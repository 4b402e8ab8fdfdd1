//! Evaluates the conditions of a transaction, which include the rules of `WATCH`.
//!
//! `EXEC` must abort if an item was stored under a watched key or removed from it. Otherwise it may
//! abort in only two cases:
//!
//! - The key had no item, and a server has since loaded a later state from a checkpoint or
//!   snapshot. That server cannot know whether an item was created and deleted in between.
//! - The item is a lock. Flushes and prefix deletes preserve locks by storing them again.

use std::collections::BTreeMap;

use model::item::ItemType;
use raft::Index;

use crate::history::{History, Key, Op};
use crate::oracle::model::Item;
use crate::transactions::{Test, Transaction};

/// Whether conditions hold. All of them are as true as the least one.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub(super) enum Holds {
    No,
    /// They do, but the server need not know that.
    Doubtful,
    Yes,
}

/// What has happened along the log, beyond the items that it has left.
#[derive(Default)]
pub(in crate::oracle) struct Watches {
    /// The entries that have stored an item under each key, even one that was gone at once.
    stores: BTreeMap<Key, Vec<Index>>,
    /// The entries that have flushed database 0, or deleted a prefix.
    clears: Vec<Index>,
}

impl Watches {
    pub(in crate::oracle) fn stored(&mut self, key: Key, index: Index) {
        self.stores.entry(key).or_default().push(index);
    }

    pub(in crate::oracle) fn cleared(&mut self, index: Index) {
        self.clears.push(index);
    }

    /// Whether the conditions of `op` hold for the `items` after the entry `revision`.
    pub(super) fn holds(
        &self,
        history: &History,
        (op, transaction): (&Op, &Transaction),
        items: &BTreeMap<Key, Item>,
        revision: Index,
    ) -> Holds {
        let has_entry = |entries: &[Index], since: Index| {
            let later = &entries[entries.partition_point(|index| *index <= since)..];
            later.first().is_some_and(|index| *index <= revision)
        };
        let holds = |(key, test): &(Key, Test)| {
            let (is_true, is_doubtful) = match (test, items.get(key)) {
                (Test::Exists, Some(_)) | (Test::Missing, None) => (true, false),
                (Test::Token(token), Some(item)) => (item.cas == *token, false),
                (Test::Value(value), Some(item)) => {
                    (item.item_type == ItemType::String && item.value == value, false)
                }
                (&Test::Unchanged { since, existed: true }, Some(item)) => {
                    (item.index <= since, item.is_lock(*key) && has_entry(&self.clears, since))
                }
                (&Test::Unchanged { since, existed: false }, None) => (
                    !self.stores.get(key).is_some_and(|stores| has_entry(stores, since)),
                    history.has_loaded_after(since, op),
                ),
                _ => (false, false),
            };
            match (is_true, is_doubtful) {
                (false, _) => Holds::No,
                (true, true) => Holds::Doubtful,
                (true, false) => Holds::Yes,
            }
        };
        transaction.conditions.iter().map(holds).min().unwrap_or(Holds::Yes)
    }
}

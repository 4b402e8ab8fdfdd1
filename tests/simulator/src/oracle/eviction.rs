//! Checks how much a leader evicts to make space for one write.
//!
//! In one run out of six, the servers have memory for only a few items. The leader must not evict
//! an item that was stored after it chose its victims, nor evict much more than the new item needs.
//! It must not evict from a protected database at all.

use model::collections::Totals;
use model::item::SCRIPTS_DB;
use model::operation::any_packed_keys;
use model::settings::EvictDatabases;
use raft::Body;
use state::command;
use state::keystore::{ITEM_OVERHEAD_BYTES, item_bytes};

use super::Violation;
use super::model::Item;
use super::witness::Applied;
use crate::history::{Action, History, Key, Write, key_name};
use crate::transactions::Command;

/// The longest number that an `incr` can store.
const DIGITS: usize = 20;

/// What a word of a command may add to the memory, besides its bytes.
const WORD_BYTES: usize = ITEM_OVERHEAD_BYTES as usize;

/// The servers' memory limit, and the sizes of what was stored.
pub(super) struct EvictionBound {
    pub(super) limit: Option<u64>,
    largest_item: u64,
    /// The largest value in a request. An `append` adds it to an item.
    largest_value: u64,
    /// The most items that one request may store.
    most_items: u64,
}

impl EvictionBound {
    pub(super) fn new(history: &History, limit: Option<u64>) -> Self {
        let values = history.ops.iter().filter_map(|op| match &op.action {
            Action::Write { write: Write::Store { value, .. }, .. } => Some(value.len()),
            Action::Transaction(transaction) => {
                let words = transaction.commands().flat_map(Command::words);
                Some(words.map(|word| WORD_BYTES + word.len()).sum())
            }
            _ => None,
        });
        let items = history.ops.iter().map(|op| match &op.action {
            Action::Transaction(transaction) => transaction.then.iter().map(items_of).sum(),
            Action::Get { .. } | Action::Write { .. } => 1,
        });
        let largest_value = values.fold(DIGITS, usize::max) as u64;
        EvictionBound { limit, largest_item: 0, largest_value, most_items: items.fold(1, u64::max) }
    }

    /// Notes an item that was stored.
    pub(super) fn stored(&mut self, key: Key, item: &Item) {
        self.largest_item = self.largest_item.max(memory_bytes(key, item));
    }

    /// Whether one entry may evict these items. It frees at most twice the memory of the new item,
    /// and a little in advance, rounded up to whole items.
    pub(super) fn allows(&self, evicted: &[(Key, Item)]) -> bool {
        let bytes: u64 = evicted.iter().map(|(key, item)| memory_bytes(*key, item)).sum();
        let new = self.most_items * self.largest_item + self.largest_value;
        self.limit.is_some_and(|limit| bytes <= 2 * new + self.largest_item.max(limit / 64))
    }
}

/// Checks that the entries of `log` evict only scripts, and keys in `databases`.
pub(crate) fn check_protected(log: &[Applied], databases: EvictDatabases) -> Result<(), Violation> {
    for (entry, index) in log.iter().zip(1..) {
        if let Body::Command(payload) = &entry.body
            && let Ok(command) = command::Command::decode(&payload.0)
            && let command::Action::Evict { keys, .. } = command.action
            && let Some((db, key)) =
                any_packed_keys(keys).find(|(db, _)| *db != SCRIPTS_DB && !databases.contains(*db))
        {
            let what = format!("entry {index} evicts {} from database {db}", key.escape_ascii());
            return Err(Violation::new("no key of a protected database is evicted", what));
        }
    }
    Ok(())
}

fn items_of(command: &Command) -> u64 {
    if let Command::EvalEach { commands, .. } = command { commands.len() as u64 } else { 1 }
}

fn memory_bytes(key: Key, item: &Item) -> u64 {
    let bytes = if item.is_string() { item.value.len() } else { item.bytes().len() };
    match item.is_tree() && !item.is_string() {
        true => {
            ITEM_OVERHEAD_BYTES + (key_name(key).len() + bytes + Totals::BYTES + bytes / 8) as u64
        }
        false => item_bytes(key_name(key).len() + bytes, item.deadline_ms.is_some()),
    }
}

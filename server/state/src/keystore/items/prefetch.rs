//! Reads many items into the processor's cache at once.
//!
//! An access to one item waits for about six reads of memory, one after the other: its group, its
//! shard, the slots, and the item itself. Here each step reads one level for all items, so the
//! processor waits for many of them at the same time.

use std::hint::black_box;

use collections::{Splices, Tree};
use model::operation::ItemType;
use model::response::PREFETCH_KEYS;
use model::transaction::Edit;

use super::table::Table;
use crate::command::{Action, Command};

/// A busy tree of fewer bytes stays in the cache.
const COLD_TREE_BYTES: usize = 1024 * 1024;

impl Table {
    pub(crate) fn prefetch_hashes(&self, hashes: &[u64]) {
        // A single one gains nothing.
        if hashes.len() < 2 {
            return;
        }
        let shard = |hash: u64| self.shard_at(hash);
        black_box(hashes.iter().fold(false, |all, hash| all ^ self.is_shared(*hash)));
        black_box(hashes.iter().fold(0, |all, hash| all ^ shard(*hash).len()));
        let mut items = [None; PREFETCH_KEYS];
        for (item, hash) in items.iter_mut().zip(hashes) {
            *item = shard(*hash).guess(*hash);
        }
        let items = || items.iter().flatten().map(|item| item.bytes());
        black_box(items().fold(0, |all, bytes| all ^ bytes.len()));
        black_box(
            items().fold(0, |all, bytes| all ^ bytes[bytes.len() / 2] ^ bytes[bytes.len() - 1]),
        );
    }

    /// The large tree that a command changes first, if it is probably not in the cache.
    #[inline]
    pub(crate) fn cold_change<'a>(
        &self,
        command: &Command<'a>,
        hash: u64,
    ) -> Option<(&Tree, Splices<'a>)> {
        let Action::Effects(effects) = &command.action else { return None };
        let item = effects.begins_with_splice().then(|| self.shard_at(hash).guess(hash))??;
        let tree = item.tree().filter(|tree| tree.totals().bytes >= COLD_TREE_BYTES)?;
        // These change at their ends, which stay in the cache.
        if matches!(item.item_type(), ItemType::List | ItemType::Stream) {
            return None;
        }
        let Edit::Splice(spliced) = effects.iter().next()?.edit else { return None };
        Some((tree, spliced.splices))
    }
}

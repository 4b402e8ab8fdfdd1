//! Encodes a large value, which is stored as a [`Tree`] of entries, for the *target*: the shard
//! that receives its key in a move of slots.
//!
//! The value is sent as [splices](Splice), each of which replaces a run of entries. They produce
//! the new version from the *base*, which is the version that the target already has. Without a
//! base, the splices build the entire tree. They are spread over one or more records, called
//! *pieces*.

use std::collections::VecDeque;

use collections::{Difference, Entries, Splice, Splices, Totals, Tree};
use model::item::Db;
use model::shards::records::{Content, Head, Piece, Record};

/// The size at which a splice stops collecting leaves, so that it stays quick to apply.
const SPLICE_BYTES: usize = 32 * 1024;

/// The differences between a tree and its base that have not been sent yet.
pub(super) struct TreeChange {
    db: Db,
    key: Box<[u8]>,
    /// The item's type, flags and deadline, which every piece repeats.
    head: Head,
    /// The version that is being sent. Later writes to the key do not affect it.
    tree: Tree,
    /// The totals of the base, with which the target verifies that it has the same version.
    base: Option<Totals>,
    differences: VecDeque<Difference>,
    /// Whether the first piece has been encoded.
    is_begun: bool,
}

impl TreeChange {
    pub(super) fn new((db, key): (Db, &[u8]), head: Head, tree: Tree, base: Option<&Tree>) -> Self {
        let differences = tree.differences_from(base.unwrap_or(&Tree::default())).into();
        let base = base.map(Tree::totals);
        TreeChange { db, key: key.into(), head, tree, base, differences, is_begun: false }
    }

    /// Returns the size of the entries that remain to be sent.
    pub(super) fn inserted_bytes(&self) -> usize {
        self.differences.iter().map(|it| self.tree.bytes_in(it.inserted.clone())).sum()
    }

    pub(super) fn into_tree(self) -> Tree {
        self.tree
    }

    /// Appends a record with about `max_bytes` of the remaining splices. Returns whether it was the
    /// last one.
    pub(super) fn encode_piece(&mut self, max_bytes: usize, out: &mut Vec<u8>) -> bool {
        let mut splices = Vec::new();
        let mut inserted = Vec::new();
        while splices.len() < max_bytes
            && let Some(difference) = self.differences.front_mut()
        {
            // The earlier splices have already made all preceding entries match the new version, so
            // the rank (the index of an entry) in the new version is also this splice's position.
            let at = difference.inserted.start;
            inserted.clear();
            for leaf in self.tree.pieces_of(difference.inserted.clone()) {
                inserted.extend_from_slice(leaf);
                difference.inserted.start += Entries(leaf).count();
                if inserted.len() >= SPLICE_BYTES.min(max_bytes) {
                    break;
                }
            }
            // If a difference needs several splices, the first one removes all of its old entries,
            // and the others only insert.
            let removed = std::mem::take(&mut difference.removed);
            Splice { at, removed, inserted: &inserted }.encode(&mut splices);
            if difference.inserted.is_empty() {
                self.differences.pop_front();
            }
        }
        let piece = Piece {
            is_first: !std::mem::replace(&mut self.is_begun, true),
            is_last: self.differences.is_empty(),
            base: self.base,
            tree_bytes: self.tree.totals().bytes,
            splices: Splices(&splices),
        };
        Record { db: self.db, key: &self.key, content: Content::Tree(self.head, piece) }
            .encode(out);
        piece.is_last
    }
}

//! A *detached* string is in one piece, but outside of its item.
//!
//! An item is copied and hashed whenever it gets another deadline. So from format 5 on, a long value
//! then moves into a tree, which the next versions of the item share. That tree has one entry, with an
//! empty key; a string in chunks always has more. Only items and checkpoints know this form:
//! `ItemRef::view` shows the value, and no tree.

use collections::types::Chunks;
use collections::{Entry, Totals, Tree};

/// A shorter value stays in its item.
pub(crate) const DETACHED_FROM_BYTES: usize = 16 * 1024;

/// The tree that holds this value.
pub(crate) fn detach(value: &[u8]) -> Tree {
    let mut packed = Vec::new();
    Entry::new(b"", value).pack(&mut packed);
    Tree::of(&packed)
}

/// The value in the tree of a string, unless that has chunks.
pub(super) fn detached_value(tree: &Tree) -> Option<&[u8]> {
    (tree.len() == 1).then(|| tree.range(0..1).next())?.map(|entry| entry.value)
}

/// The length of a string whose tree has these totals, detached or in chunks.
pub(super) fn detached_bytes(totals: Totals) -> usize {
    if totals.len != 1 {
        return Chunks::string_bytes(totals.bytes);
    }
    // The length of the key takes one byte. That of the value takes three, or four from 2 MiB on.
    let bytes = totals.bytes.saturating_sub(4);
    bytes - usize::from(bytes > 1 << 21)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_totals_tell_the_length() {
        for length in [DETACHED_FROM_BYTES, (1 << 21) - 1, 1 << 21, model::limits::MAX_ITEM_BYTES] {
            assert_eq!(detached_bytes(detach(&vec![0; length]).totals()), length);
        }
    }
}

//! *Detached* strings, which are contiguous but stored outside of their item.
//!
//! An item is copied and hashed whenever its deadline changes. From format 5 on, a long value is
//! therefore moved into a tree at that point, which later versions of the item share. The tree has
//! a single entry with an empty key, whereas a chunked string always has more entries. Only items
//! and checkpoints know about this form: `ItemRef::view` exposes the value and no tree.

use collections::types::Chunks;
use collections::{Entry, Totals, Tree};

/// The minimum length of a value that is detached. Shorter values stay in their item.
pub(crate) const MIN_DETACHED_BYTES: usize = 16 * 1024;

/// Builds the single-entry tree that holds `value`.
pub(crate) fn detach(value: &[u8]) -> Tree {
    let mut packed = Vec::new();
    Entry::new(b"", value).pack(&mut packed);
    Tree::from_packed(&packed)
}

/// Returns the value in a string's tree, or `None` if the string is chunked.
pub(super) fn detached_value(tree: &Tree) -> Option<&[u8]> {
    (tree.len() == 1).then(|| tree.range(0..1).next())?.map(|entry| entry.value)
}

/// Returns the length of a detached or chunked string, given the totals of its tree.
pub(super) fn detached_bytes(totals: Totals) -> usize {
    if totals.len != 1 {
        return Chunks::string_bytes(totals.bytes);
    }
    // The key's length takes one byte. The value's length takes three, or four from 2 MiB on.
    let bytes = totals.bytes.saturating_sub(4);
    bytes - usize::from(bytes > 1 << 21)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn detached_bytes_derives_the_length_from_totals() {
        for length in [MIN_DETACHED_BYTES, (1 << 21) - 1, 1 << 21, model::limits::MAX_ITEM_BYTES] {
            assert_eq!(detached_bytes(detach(&vec![0; length]).totals()), length);
        }
    }
}

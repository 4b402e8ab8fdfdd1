//! Defers the encoding of large new trees (collections or chunked strings) until a transaction's
//! effects are split into log entries.
//!
//! Encoding a new tree into one buffer, and splitting that buffer into log entries, would hold the
//! data in memory three times. The effects therefore get a *placeholder* instead: a splice effect
//! that has the item's metadata and final size, but inserts nothing. The placeholder is enough to
//! tell which keys change and how much memory they need. [`DeferredTrees::expand`] later replaces
//! it with the real splices, and frees the tree as it goes.
//!
//! A transaction's *effects* are the changes that it logs. A *splice* replaces a range of a tree's
//! entries, so a new tree is logged as splices that append its leaves to an empty tree.

use std::ops::Range;

use collections::{DetachedNodes, Entries, Splice, Splices, Tree};

use super::effects::{
    Base, CHANGE_BYTES, CHANGE_SPLICES, Edit, Effect, Effects, SPLICE_FIELDS_BYTES, Spliced,
};

/// The trees for which a transaction's encoded changes have only placeholders.
#[derive(Clone, PartialEq, Eq, Default, Debug)]
pub struct DeferredTrees {
    /// Each tree with the position of its placeholder in the changes, in ascending order.
    trees: Vec<(Range<usize>, Tree)>,
    bytes: usize,
}

impl DeferredTrees {
    /// Records that `tree`, the new value of `key`, belongs at the byte range `placeholder` of the
    /// changes.
    pub(super) fn push(&mut self, placeholder: Range<usize>, key: &[u8], tree: Tree) {
        let bytes = tree.totals().bytes;
        // The tree becomes about one effect per `CHANGE_BYTES`, and each effect repeats the key and
        // the fixed fields.
        self.bytes += bytes + bytes / CHANGE_BYTES * (SPLICE_FIELDS_BYTES + key.len());
        self.trees.push((placeholder, tree));
    }

    /// Returns whether the changes are complete, and have no placeholders.
    pub fn is_empty(&self) -> bool {
        self.trees.is_empty()
    }

    /// Returns the approximate number of bytes that the trees add to the changes.
    pub(crate) fn bytes(&self) -> usize {
        self.bytes
    }

    /// Replaces the placeholders in `changes` with the splices that build their trees.
    ///
    /// Everything up to and including the last tree is passed to `emit`, in runs of complete
    /// effects. Each run except the last has at least `run_bytes`. Returns the rest of `changes`,
    /// which follows the last placeholder.
    pub fn expand(self, changes: &[u8], run_bytes: usize, mut emit: impl FnMut(&[u8])) -> &[u8] {
        let mut run = Vec::new();
        let mut splices = Vec::new();
        let mut copied = 0;
        for (placeholder, mut tree) in self.trees {
            run.extend_from_slice(&changes[copied..placeholder.start]);
            copied = placeholder.end;
            let effect =
                Effects { changes: &changes[placeholder], ..Effects::default() }.iter().next();
            let Some(Effect { db, key, edit: Edit::Splice(fields) }) = effect else {
                unreachable!("a placeholder is a splice");
            };
            // The first effect starts from an empty tree, and each later one extends its result.
            let mut base = Base::Empty;
            while !tree.is_empty() {
                let space = run_bytes.saturating_sub(run.len());
                take_leaves(&mut tree, space.min(CHANGE_BYTES), &mut splices);
                let base = std::mem::replace(&mut base, Base::Own);
                let spliced = Spliced {
                    base,
                    is_last: tree.is_empty(),
                    splices: Splices(&splices),
                    ..fields
                };
                Effect { db, key, edit: Edit::Splice(spliced) }.encode(&mut run);
                if run.len() >= run_bytes {
                    emit(&run);
                    run.clear();
                }
            }
        }
        if !run.is_empty() {
            emit(&run);
        }
        &changes[copied..]
    }
}

/// Removes leaves from the front of `tree`, and overwrites `splices` with the splices that append
/// those leaves to another tree. Stops once the splices reach `enough_bytes`, or after
/// `CHANGE_SPLICES` leaves.
fn take_leaves(tree: &mut Tree, enough_bytes: usize, splices: &mut Vec<u8>) {
    splices.clear();
    let mut removed = 0;
    for inserted in tree.pieces().take(CHANGE_SPLICES) {
        Splice { at: usize::MAX, removed: 0, inserted }.encode(splices);
        removed += Entries(inserted).count();
        if splices.len() >= enough_bytes {
            break;
        }
    }
    tree.apply(Splice { at: 0, removed, inserted: b"" }, &mut DetachedNodes::default());
}

#[cfg(test)]
mod tests {
    use collections::types::Chunks;
    use proptest::collection::vec;
    use proptest::prelude::*;

    use super::*;
    use crate::item::ItemType;

    proptest! {
        #![proptest_config(ProptestConfig::with_cases(32))]
        #[test]
        fn expanded_splices_rebuild_each_tree_in_the_place_of_its_placeholder(
            lengths in vec(1..100_000_usize, 0..4),
            run_bytes in 1..100_000_usize,
        ) {
            let string = |length| Vec::from_iter((0..length).map(|at| (at % 251) as u8));
            let trees = Vec::from_iter(lengths.iter().map(|it| Chunks::build_tree(&string(*it))));
            let mut changes = Vec::new();
            let mut deferred = DeferredTrees::default();
            for tree in &trees {
                let start = changes.len();
                let placeholder = Spliced {
                    deadline_ms: 7,
                    item_type: ItemType::String,
                    flags: 0,
                    token: 1,
                    base: Base::Empty,
                    is_last: true,
                    tree_bytes: tree.totals().bytes,
                    splices: Splices(b""),
                };
                Effect { db: 0, key: b"k", edit: Edit::Splice(placeholder) }.encode(&mut changes);
                deferred.push(start..changes.len(), b"k", tree.clone());
                Effect { db: 0, key: b"k", edit: Edit::Remove }.encode(&mut changes);
            }

            let mut expanded = Vec::new();
            let rest = deferred.expand(&changes, run_bytes, |run| {
                assert!(run.len() < run_bytes + 2 * collections::MAX_LEAF_BYTES);
                expanded.extend_from_slice(run);
            });
            expanded.extend_from_slice(rest);

            let mut effects = Effects { changes: &expanded, ..Effects::default() }.iter();
            for expected in trees {
                let mut tree = Tree::default();
                while let Edit::Splice(it) = effects.next().unwrap().edit {
                    prop_assert_eq!((it.base == Base::Empty, it.deadline_ms), (tree.is_empty(), 7));
                    it.splices.for_each(|it| tree.apply(it, &mut DetachedNodes::default()));
                    prop_assert_eq!(it.is_last, tree.totals() == expected.totals());
                }
                prop_assert_eq!(tree, expected);
            }
            prop_assert!(effects.next().is_none());
        }
    }
}

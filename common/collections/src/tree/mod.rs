//! A counted B+tree with packed leaves and copy-on-write nodes, which stores a large collection.
//! Each node knows how many entries it contains, so an entry can be found by its *rank*, which is
//! its position. A leaf is *packed*: its entries lie back to back in one buffer.
//!
//! ```text
//! root            [ 5 entries | 3 entries ]          each child with its totals
//! leaves       a b c d e        f g h                packed, up to 2 KiB or one large entry
//! ```
//!
//! **Invariants.**
//!
//! - All leaves have the same depth, and no node is empty. Neighboring nodes are merged when they
//!   become small.
//! - A clone shares all nodes. A change copies the shared nodes on its path, so clones never see
//!   it.
//! - The [`Totals`] depend only on the entries. Nothing may depend on the tree's shape, which
//!   differs between replicas after a restart.

mod diff;
mod edit;
mod leaf;
mod node;
mod range;
#[cfg(test)]
mod tests;

use std::hint::black_box;

use bytes::Bytes;
use smallvec::SmallVec;

use crate::entry::{Entries, Totals};
use crate::splice::Splice;
use edit::Inserted;
use node::{Node, NodeView, child_at};

pub use diff::Difference;
pub use edit::DetachedNodes;
pub use leaf::MAX_LEAF_BYTES;
pub(crate) use node::{compare_keys, search_packed};
pub(crate) use range::EntrySource;
pub use range::Range;

/// A sequence of entries, stored in a counted B+tree and addressed by rank. Cloning is cheap,
/// because clones share their nodes until one of them changes.
#[derive(Clone, Default)]
pub struct Tree {
    root: Option<Node>,
}

impl Tree {
    /// Builds a tree from packed entries.
    pub fn from_packed(packed: &[u8]) -> Tree {
        Tree::from_nodes(edit::leaves(packed))
    }

    /// Builds a tree on top of `nodes`, which must all have the same height.
    fn from_nodes(mut nodes: Vec<Node>) -> Tree {
        while nodes.len() > 1 {
            nodes = edit::group(nodes);
        }
        Tree { root: nodes.pop() }
    }

    /// Returns the sums over all entries.
    #[inline]
    pub fn totals(&self) -> Totals {
        self.root.as_ref().map_or(Totals::default(), |root| root.totals)
    }

    /// Returns the number of entries.
    #[inline]
    pub fn len(&self) -> usize {
        self.totals().len
    }

    /// Returns whether the tree has no entries.
    pub fn is_empty(&self) -> bool {
        self.root.is_none()
    }

    /// Iterates over the entries at `ranks`. Ranks past the end are ignored.
    pub fn range(&self, ranks: std::ops::Range<usize>) -> Range<'_> {
        match &self.root {
            Some(root) => Range::from_node(root, ranks.start..ranks.end.min(root.totals.len)),
            None => Range::from_packed(&[], 0..0),
        }
    }

    /// Returns the rank and value of `key`. The tree's keys must be sorted.
    ///
    /// # Errors
    /// If the key is missing, returns the rank at which it would be inserted.
    pub fn search(&self, key: &[u8]) -> Result<(usize, &[u8]), usize> {
        self.root.as_ref().ok_or(0_usize)?.search(key)
    }

    /// Returns the entries from `rank` to the end of its leaf, and their number.
    pub(crate) fn entries_from(&self, rank: usize) -> (Entries<'_>, usize) {
        self.root.as_ref().map_or_else(Default::default, |root| root.entries_from(rank))
    }

    /// Returns the entries of the leaf that contains `rank`, and the rank of its first entry.
    pub(crate) fn leaf_at(&self, rank: usize) -> (Entries<'_>, usize) {
        let leaf = self.root.as_ref().map(|root| root.leaf_at(rank));
        leaf.map_or_else(Default::default, |(packed, ranks)| (Entries(packed), ranks.start))
    }

    /// Returns the first byte of the first key, or 0 if there is none, without descending into the
    /// tree.
    #[inline]
    pub(crate) fn first_byte(&self) -> u8 {
        self.root.as_ref().map_or(0, |root| root.first.to_be_bytes()[0])
    }

    /// Returns the packed size of the entries before `rank`, in bytes.
    pub fn bytes_before(&self, rank: usize) -> usize {
        self.root.as_ref().map_or(0, |root| root.bytes_before(rank))
    }

    /// Returns the packed size of the entries at `ranks`, in bytes.
    pub fn bytes_in(&self, ranks: std::ops::Range<usize>) -> usize {
        let Some(root) = self.root.as_ref().filter(|_| !ranks.is_empty()) else { return 0 };
        let (mut entries, count) = root.entries_from(ranks.start);
        if ranks.len() > count {
            return root.bytes_before(ranks.end) - root.bytes_before(ranks.start);
        }
        entries.split_off(ranks.len()).len()
    }

    /// Returns whether the root is shared, in which case a change would copy its entire path.
    pub(crate) fn is_shared(&self) -> bool {
        self.root.as_ref().is_some_and(Node::is_shared)
    }

    /// Iterates over all entries in packed form, one leaf at a time.
    pub fn pieces(&self) -> impl Iterator<Item = &[u8]> {
        self.pieces_of(0..self.len())
    }

    /// Iterates over the entries at `ranks` in packed form, one leaf at a time. The ranks must be
    /// in bounds.
    pub fn pieces_of(&self, mut ranks: std::ops::Range<usize>) -> impl Iterator<Item = &[u8]> {
        std::iter::from_fn(move || {
            let root = self.root.as_ref().filter(|_| !ranks.is_empty())?;
            let (mut rest, count) = root.entries_from(ranks.start);
            let piece = if ranks.len() < count { rest.split_off(ranks.len()) } else { rest.0 };
            ranks.start += count;
            Some(piece)
        })
    }

    /// Applies a splice, which replaces a run of entries with new ones. Ranks past the end and
    /// inserted bytes that do not form complete entries are ignored. Subtrees that are removed
    /// entirely are moved to `remains`, so that the caller can free them incrementally.
    pub fn apply(&mut self, splice: Splice<'_>, remains: &mut DetachedNodes) {
        self.apply_from(None, splice, remains);
    }

    /// Like [`Tree::apply`], for a splice whose bytes are inside the buffer `owner`. An entry that
    /// fills most of that buffer is shared instead of copied.
    pub fn apply_from(
        &mut self,
        owner: Option<&Bytes>,
        splice: Splice<'_>,
        remains: &mut DetachedNodes,
    ) {
        let start = splice.at.min(self.len());
        let ranks = start..start.saturating_add(splice.removed).min(self.len());
        // `split_off(usize::MAX)` takes all complete entries, and leaves out a truncated one.
        let packed = match splice.inserted {
            [] => splice.inserted,
            bytes => Entries(bytes).split_off(usize::MAX),
        };
        let inserted = &Inserted { packed, owner };
        match &mut self.root {
            Some(root) if ranks.len() < root.totals.len => {
                // If the root overflows, `split_off` receives the new siblings that follow it.
                let split_off = edit::splice(root, ranks, inserted, remains);

                // Remove levels that are left with a single child.
                while let NodeView::Children([only]) = root.view() {
                    *root = only.clone();
                }
                if !split_off.is_empty() {
                    let nodes = self.root.take().into_iter().chain(split_off);
                    *self = Tree::from_nodes(nodes.collect());
                }
            }
            // The tree is empty, or the splice replaces all of its entries.
            root => {
                remains.nodes.extend(root.take());
                *self = Tree::from_nodes(inserted.leaves());
            }
        }
    }

    /// Appends packed entries.
    pub fn append(&mut self, packed: &[u8]) {
        let splice = Splice { at: self.len(), removed: 0, inserted: packed };
        self.apply(splice, &mut DetachedNodes::default());
    }

    /// Consumes the tree so that it can be freed incrementally.
    pub fn into_detached_nodes(self) -> DetachedNodes {
        DetachedNodes { nodes: self.root.into_iter().collect(), retained_bytes: 0 }
    }
}

/// Trees are equal if their entries are.
impl PartialEq for Tree {
    fn eq(&self, other: &Tree) -> bool {
        self.totals() == other.totals() && self.range(0..usize::MAX).eq(other.range(0..usize::MAX))
    }
}

impl Eq for Tree {}

impl std::fmt::Debug for Tree {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_tuple("Tree").field(&self.totals()).finish()
    }
}

// Prefetches the paths to many entries into the CPU cache.
//
// A change to a large tree stalls on memory at each of its lower levels. Each step here reads one
// level of all paths, so that those cache misses overlap.

/// The number of paths that are prefetched together.
const PREFETCH_PATHS: usize = 32;

/// The maximum number of paths to prefetch. With more, the leaves would evict each other from the
/// cache.
const MAX_PREFETCH_PATHS: usize = 8 * PREFETCH_PATHS;

/// The path from a tree's root to the position of one splice, prefetched as far as `node`.
struct Path<'a> {
    node: &'a Node,
    /// The rank of the splice within `node`.
    rank: usize,
    /// Whether the splice probably moves the leaf's later entries, which must then be loaded too.
    moves_rest: bool,
}

impl Tree {
    /// Loads the nodes that upcoming splices will modify into the CPU cache. Only the first few
    /// hundred splices are considered.
    pub fn prefetch<'a>(splices: impl Iterator<Item = (&'a Tree, Splice<'a>)>) {
        let mut paths = SmallVec::<Path<'_>, PREFETCH_PATHS>::new();
        for (tree, splice) in splices.take(MAX_PREFETCH_PATHS) {
            let moves_rest = splice.removed != 1 || splice.inserted.is_empty();
            paths.extend(tree.root.as_ref().map(|node| Path { node, rank: splice.at, moves_rest }));
            if paths.len() == PREFETCH_PATHS {
                prefetch_paths(&mut paths);
                paths.clear();
            }
        }
        // Prefetching a single path gains nothing.
        if paths.len() > 1 {
            prefetch_paths(&mut paths);
        }
    }
}

/// Walks down all `paths` together, one level per iteration, loading each node into the cache.
fn prefetch_paths(paths: &mut [Path<'_>]) {
    let mut has_branches = true;
    while std::mem::take(&mut has_branches) {
        // The result is irrelevant: reading the reference count loads the start of each node.
        black_box(paths.iter().fold(false, |all, path| all ^ path.node.is_shared()));
        for Path { node, rank, .. } in &mut *paths {
            if let NodeView::Children(children) = node.view() {
                let (at, before) = child_at(children, node.totals.len, *rank);
                (*node, *rank) = (&children[at], *rank - before);
                has_branches = true;
            }
        }
    }
    for Path { node, rank, moves_rest } in paths {
        let NodeView::Entries(packed) = node.view() else { continue };
        // If all entries have the same length, a splice finds its position without scanning, so the
        // entries before that position need not be loaded.
        leaf::prefetch(node.stride().map_or(packed, |stride| {
            let rest = packed.get(rank.saturating_mul(stride)..).unwrap_or_default();
            if *moves_rest { rest } else { &rest[..stride.min(rest.len())] }
        }));
    }
}

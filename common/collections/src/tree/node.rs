//! The nodes of a tree, and how they are searched.
//!
//! The [`Tree`](super::Tree) is a counted B+tree. Its leaves hold *packed* entries, which lie back
//! to back in one buffer. An entry's *rank* is its position.

use std::hint::black_box;
use std::num::NonZeroU16;

use bytes::Bytes;
use triomphe::{Arc, ThinArc};

use super::leaf;
use crate::entry::{Entries, Totals};

/// The maximum number of children of a branch. Copying a shared branch increments the reference
/// count of each child.
pub(super) const MAX_CHILDREN: usize = 16;

/// A subtree with at least one entry.
#[derive(Clone)]
pub(super) struct Node {
    pub(super) totals: Totals,
    /// The [`prefix`] of the subtree's first key. It lets most searches avoid looking inside the
    /// subtree.
    pub(super) first: u64,
    pub(super) body: Body,
}

/// The contents of a node, which are modified in place unless they are shared.
#[derive(Clone)]
pub(super) enum Body {
    /// Packed entries, whose length is given by the node's totals, followed by spare bytes.
    Leaf(Arc<[u8]>, Stride),
    /// A single large entry, kept in the buffer in which it arrived.
    Large(Arc<Bytes>),
    /// Subtrees of equal height.
    Branch(Branch),
}

/// The length of each entry in a leaf, if all its entries are equally long, as ids and scores often
/// are. An entry can then be located without a scan.
pub(super) type Stride = Option<NonZeroU16>;

pub(super) type Branch = ThinArc<(), Node>;

/// A borrowed view of a node's contents.
pub(super) enum NodeView<'a> {
    Entries(&'a [u8]),
    Children(&'a [Node]),
}

impl Node {
    /// Creates a leaf from the concatenated packed entries in `parts`.
    pub(super) fn leaf(parts: &[&[u8]], totals: Totals) -> Node {
        let leaf = leaf::from_parts(parts);
        let stride = stride_of(&leaf[..totals.bytes]);
        Node { totals, first: first_prefix(&leaf), body: Body::Leaf(leaf, stride) }
    }

    /// Creates a leaf that shares the buffer of one packed entry.
    pub(super) fn large(entry: Bytes) -> Node {
        let totals = Totals::of(&entry);
        let first = first_prefix(&entry);
        Node { totals, first, body: Body::Large(Arc::new(entry)) }
    }

    pub(super) fn branch(children: impl ExactSizeIterator<Item = Node>) -> Node {
        let branch = Branch::from_header_and_iter((), children);
        let first = branch.slice.first().map_or(0, |child| child.first);
        Node { totals: totals_of(&branch.slice), first, body: Body::Branch(branch) }
    }

    #[inline]
    pub(super) fn view(&self) -> NodeView<'_> {
        match &self.body {
            Body::Leaf(leaf, _) => NodeView::Entries(&leaf[..self.totals.bytes]),
            Body::Large(entry) => NodeView::Entries(entry),
            Body::Branch(branch) => NodeView::Children(&branch.slice),
        }
    }

    /// Returns whether another version of the tree references this node directly.
    #[inline]
    pub(super) fn is_shared(&self) -> bool {
        match &self.body {
            Body::Leaf(leaf, _) => !leaf.is_unique(),
            Body::Large(entry) => !entry.is_unique(),
            Body::Branch(branch) => !branch.with_arc(Arc::is_unique),
        }
    }

    /// Returns the length of each entry, if this is a leaf with a [`Stride`].
    #[inline]
    pub(super) fn stride(&self) -> Option<usize> {
        let Body::Leaf(_, stride) = &self.body else { return None };
        stride.map(|bytes| bytes.get().into())
    }

    /// Returns the entries from `rank` to the end of its leaf, and their number.
    #[inline]
    pub(super) fn entries_from(&self, rank: usize) -> (Entries<'_>, usize) {
        let (node, packed, start) = self.find_leaf(rank);
        let mut entries = Entries(packed);
        match node.stride() {
            Some(stride) => entries.0 = &packed[(rank - start) * stride..],
            None => _ = entries.split_off(rank - start),
        }
        (entries, start + node.totals.len - rank)
    }

    /// Returns the packed entries of the leaf that contains `rank`, and the ranks that they cover.
    pub(super) fn leaf_at(&self, rank: usize) -> (&[u8], std::ops::Range<usize>) {
        let (node, packed, start) = self.find_leaf(rank);
        (packed, start..start + node.totals.len)
    }

    /// Returns the leaf that contains `rank`, its packed entries, and the rank of its first entry.
    #[inline]
    fn find_leaf(&self, rank: usize) -> (&Node, &[u8], usize) {
        let mut node = self;
        let mut start = 0;
        loop {
            match node.view() {
                NodeView::Entries(packed) => return (node, packed, start),
                NodeView::Children(children) => {
                    let (at, before) = child_at(children, rank - start);
                    (node, start) = (&children[at], start + before);
                }
            }
        }
    }

    /// Returns the packed size of the entries before `rank`, in bytes.
    pub(super) fn bytes_before(&self, rank: usize) -> usize {
        match self.view() {
            NodeView::Entries(packed) => Entries(packed).split_off(rank).len(),
            NodeView::Children(children) => {
                let (at, before) = child_at(children, rank);
                totals_of(&children[..at]).bytes + children[at].bytes_before(rank - before)
            }
        }
    }

    /// Returns the rank and value of `key`, or the rank at which it would be inserted. The keys
    /// must be sorted.
    pub(super) fn search(&self, key: &[u8]) -> Result<(usize, &[u8]), usize> {
        let wanted = prefix(key);
        let starts_at_or_before_key = |child: &Node| {
            child.first == wanted
                && Entries(child.leaf_at(0).0).next().unwrap_or_default().key <= key
        };
        let mut node = self;
        let mut start = 0;
        loop {
            match node.view() {
                NodeView::Entries(packed) => {
                    leaf::prefetch(packed);
                    return search_packed(packed, key, start);
                }
                NodeView::Children(children) => {
                    // A linear scan is faster than a binary search here, because its memory loads
                    // do not depend on each other and can overlap.
                    let mut at = children[1..].iter().filter(|child| child.first < wanted).count();

                    // If later children have the same prefix as the key, compare their complete
                    // first keys.
                    if children.get(at + 1).is_some_and(|child| child.first == wanted) {
                        at += children[at + 1..].partition_point(starts_at_or_before_key);
                    }
                    start += children[..at].iter().map(|child| child.totals.len).sum::<usize>();
                    node = &children[at];
                }
            }
        }
    }
}

/// Like [`Node::search`], but for packed entries whose first entry has the rank `start`.
pub(crate) fn search_packed<'a>(
    packed: &'a [u8],
    key: &[u8],
    start: usize,
) -> Result<(usize, &'a [u8]), usize> {
    let wanted = prefix(key);
    let mut entries = Entries(packed);
    let is_before = |other: &[u8]| other.len() >= size_of::<u64>() && prefix(other) < wanted;
    let mut rank = start + entries.skip_same_length(usize::MAX, is_before);
    for entry in entries {
        match prefix(entry.key).cmp(&wanted).then_with(|| entry.key.cmp(key)) {
            std::cmp::Ordering::Less => rank += 1,
            std::cmp::Ordering::Equal => return Ok((rank, entry.value)),
            std::cmp::Ordering::Greater => break,
        }
    }
    Err(rank)
}

/// Computes the [`Stride`] of packed entries.
pub(super) fn stride_of(packed: &[u8]) -> Stride {
    let mut rest = Entries(packed);
    let bytes = rest.split_off(1).len();
    while !rest.0.is_empty() {
        if rest.split_off(1).len() != bytes {
            return None;
        }
    }
    NonZeroU16::new(bytes.try_into().ok()?)
}

fn totals_of(children: &[Node]) -> Totals {
    children.iter().fold(Totals::default(), |sum, child| sum.plus(child.totals))
}

/// Loads the reference counts of these nodes into the CPU cache in parallel. Incrementing them
/// directly would wait for one cache miss after another.
pub(super) fn prefetch_ref_counts(children: &[Node]) {
    black_box(children.iter().fold(false, |all, child| all ^ child.is_shared()));
}

/// Returns the [`prefix`] of the first key in packed entries.
pub(super) fn first_prefix(packed: &[u8]) -> u64 {
    prefix(Entries(packed).next().unwrap_or_default().key)
}

/// Returns the index of the child that contains `rank`, and the number of entries before that
/// child. A rank past the end belongs to the last child.
pub(super) fn child_at(children: &[Node], rank: usize) -> (usize, usize) {
    let mut at = 0;
    let mut before = 0;
    while at + 1 < children.len() && before + children[at].totals.len <= rank {
        before += children[at].totals.len;
        at += 1;
    }
    (at, before)
}

/// Returns the first 8 bytes of a key as a number, padded with zeros. If two prefixes differ, they
/// compare in the same order as their keys.
#[inline]
fn prefix(key: &[u8]) -> u64 {
    match key.first_chunk() {
        Some(eight) => u64::from_be_bytes(*eight),
        None => key.iter().zip((0..8).rev()).map(|(byte, at)| u64::from(*byte) << (8 * at)).sum(),
    }
}

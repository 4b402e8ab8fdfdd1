//! The nodes of a tree, and how they are searched.
//!
//! The [`Tree`](super::Tree) is a counted B+tree. Its leaves hold *packed* entries, which lie back
//! to back in one buffer. An entry's *rank* is its position.

use std::cmp::Ordering;
use std::hint::{black_box, select_unpredictable};
use std::num::NonZeroU16;

use bytes::Bytes;
use triomphe::{Arc, ThinArc};

use super::leaf;
use crate::entry::{Entries, Totals};
use crate::packing::take_bytes;

/// The maximum number of children of a branch. Copying a shared branch increments the reference
/// count of each child.
pub(super) const MAX_CHILDREN: usize = 16;

/// A subtree with at least one entry.
#[derive(Clone)]
pub(super) struct Node {
    /// The number, packed size and checksum of the subtree's entries.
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

    /// Takes as many entries from the front of `entries` as fit into `max_bytes`, but at least one.
    /// Returns their packed bytes, their totals and their [`Stride`], all computed in a single
    /// pass.
    pub(super) fn measure<'a>(
        entries: &mut Entries<'a>,
        max_bytes: usize,
    ) -> (&'a [u8], Totals, Stride) {
        let packed = entries.0;
        let mut totals = Totals::default();
        let mut stride = 0;
        while let Some(one) = entries.peek_packed()
            && (totals.len == 0 || totals.bytes + one.len() <= max_bytes)
        {
            stride = if totals.len == 0 || stride == one.len() { one.len() } else { 0 };
            totals = totals.plus(Totals::of_one(one));
            entries.0 = &entries.0[one.len()..];
        }
        (&packed[..totals.bytes], totals, stride.try_into().ok().and_then(NonZeroU16::new))
    }

    /// Creates a leaf from the result of [`Node::measure`].
    pub(super) fn measured_leaf(packed: &[u8], totals: Totals, stride: Stride) -> Node {
        Node {
            totals,
            first: first_prefix(packed),
            body: Body::Leaf(leaf::from_parts(&[packed]), stride),
        }
    }

    /// Creates a leaf that shares the buffer of one packed entry.
    pub(super) fn large(entry: Bytes, totals: Totals) -> Node {
        Node { totals, first: first_prefix(&entry), body: Body::Large(Arc::new(entry)) }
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
                    let (at, before) = child_at(children, node.totals.len, rank - start);
                    (node, start) = (&children[at], start + before);
                }
            }
        }
    }

    /// Returns the packed size of the entries before `rank`, in bytes.
    pub(super) fn bytes_before(&self, rank: usize) -> usize {
        match self.view() {
            NodeView::Entries(packed) => match self.stride() {
                Some(stride) => rank.min(self.totals.len) * stride,
                None => Entries(packed).split_off(rank).len(),
            },
            NodeView::Children(children) => {
                let (at, before) = child_at(children, self.totals.len, rank);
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
        // The prefix of the first key after `node`.
        let mut next = None;
        loop {
            match node.view() {
                NodeView::Entries(packed) => {
                    // Estimate the key's position in the leaf by interpolation, which avoids
                    // loading most of the leaf from memory. This works because hashes are spread
                    // evenly, and so are most scores and ids within one leaf.
                    let span = next.map_or(0, |next: u64| next.saturating_sub(node.first));
                    let share = wanted.saturating_sub(node.first) as f32 / span as f32;
                    let share = if span == 0 { 1.0 } else { share.min(1.0) };
                    let Some(stride) = node.stride() else {
                        // Without a stride, the leaf is scanned from its start. Prefetch up to the
                        // estimated position, plus an eighth of the leaf as a margin.
                        let end = (share * packed.len() as f32) as usize + packed.len() / 8;
                        leaf::prefetch(&packed[..end.min(packed.len())]);
                        return search_packed(packed, key, start);
                    };
                    let guess = (share * node.totals.len as f32) as usize;
                    let rank = count_smaller(packed, stride, node.totals.len, guess, key);
                    let found = Entries(&packed[rank * stride..]).next().filter(|it| it.key == key);
                    return found.map(|entry| (start + rank, entry.value)).ok_or(start + rank);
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
                    next = children.get(at + 1).map(|child| child.first).or(next);
                    node = &children[at];
                }
            }
        }
    }
}

/// Counts the entries whose keys sort before `key`, among `len` entries of `stride` bytes each. The
/// search is fastest if the result is near `guess`.
#[inline]
fn count_smaller(packed: &[u8], stride: usize, len: usize, guess: usize, key: &[u8]) -> usize {
    const MARGIN: usize = 5;
    let wanted = prefix(key);
    let is_smaller = |rank: usize| {
        let other = take_bytes(&mut &packed[rank * stride..]).unwrap_or_default();
        prefix(other) < wanted || (prefix(other) == wanted && other < key)
    };
    // Check the entries on either side of a window around the guess, to find out whether the result
    // lies before, after or within it. Then do a binary search of that part.
    let near = guess.saturating_sub(MARGIN)..len.min(guess + MARGIN);
    leaf::prefetch(&packed[near.start * stride..near.end * stride]);
    let ranks = if near.start > 0 && !is_smaller(near.start - 1) {
        0..near.start - 1
    } else if near.end < len && is_smaller(near.end) {
        near.end + 1..len
    } else {
        near
    };
    let mut first = ranks.start;
    let mut count = ranks.len();
    while count > 0 {
        let half = count / 2;
        let upper = (first + half + 1, count - half - 1);
        (first, count) = select_unpredictable(is_smaller(first + half), upper, (first, half));
    }
    first
}

/// Compares two keys. Most keys differ in their first 8 bytes, which is quick to check.
#[inline]
pub(crate) fn compare_keys(one: &[u8], other: &[u8]) -> Ordering {
    prefix(one).cmp(&prefix(other)).then_with(|| one.cmp(other))
}

/// Like [`Node::search`], but for packed entries whose first entry has the rank `start`.
pub(crate) fn search_packed<'a>(
    packed: &'a [u8],
    key: &[u8],
    start: usize,
) -> Result<(usize, &'a [u8]), usize> {
    let wanted = prefix(key);
    let mut entries = Entries(packed);
    // Two fast paths skip entries that certainly sort before `key`. Either may stop early, so the
    // loop finishes with complete comparisons.
    let mut rank = start + entries.skip_same_length(usize::MAX, |other| prefix(other) < wanted);
    rank += entries.skip_smaller(key);
    for entry in entries {
        match prefix(entry.key).cmp(&wanted).then_with(|| entry.key.cmp(key)) {
            Ordering::Less => rank += 1,
            Ordering::Equal => return Ok((rank, entry.value)),
            Ordering::Greater => break,
        }
    }
    Err(rank)
}

/// Computes the [`Stride`] of packed entries.
pub(super) fn stride_of(packed: &[u8]) -> Stride {
    let bytes = Entries(packed).peek_packed()?.len();
    let mut rest = &packed[bytes..];
    while !rest.is_empty() {
        rest = &rest[Entries(rest).peek_packed().filter(|one| one.len() == bytes)?.len()..];
    }
    NonZeroU16::new(bytes.try_into().ok()?)
}

pub(super) fn totals_of(children: &[Node]) -> Totals {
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
/// child. `len` is the number of entries in all children. A rank past the end belongs to the last
/// child.
#[inline]
pub(super) fn child_at(children: &[Node], len: usize, rank: usize) -> (usize, usize) {
    // Scan from the nearer end. Lists and streams are mostly accessed at one of them.
    if rank > len / 2 {
        let mut at = children.len() - 1;
        let mut before = len - children[at].totals.len;
        while before > rank {
            at -= 1;
            before -= children[at].totals.len;
        }
        return (at, before);
    }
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
    if let Some(eight) = key.first_chunk() {
        return u64::from_be_bytes(*eight);
    }
    // Assemble a shorter key without a loop: from its first and last 4 bytes, or from its first,
    // middle and last byte. Where those overlap, they contribute the same bits.
    let shift = 8 * (8 - key.len());
    match (key, key.first_chunk().zip(key.last_chunk())) {
        (_, Some((front, back))) => {
            u64::from(u32::from_be_bytes(*front)) << 32
                | u64::from(u32::from_be_bytes(*back)) << shift
        }
        ([], _) => 0,
        ([first, ..], _) => {
            let middle = key.len() / 2;
            u64::from(*first) << 56
                | u64::from(key[middle]) << (56 - 8 * middle)
                | u64::from(key[key.len() - 1]) << shift
        }
    }
}

//! The nodes of a tree, and the searches in them.

use triomphe::Arc;

use crate::entry::{Entries, Totals};

/// A leaf has at most so many bytes, unless it has only one entry. Each change copies one leaf.
pub const LEAF_BYTES: usize = 2048;

/// Most children of a branch. A change of a shared branch counts a reference to each.
pub(super) const MOST_CHILDREN: usize = 16;

/// A subtree with at least one entry.
#[derive(Clone)]
pub(super) struct Node {
    pub(super) totals: Totals,
    /// The [`prefix`] of its first key. It spares most searches a look into the subtree.
    pub(super) first: u64,
    pub(super) body: Body,
}

#[derive(Clone)]
pub(super) enum Body {
    /// Packed entries, in an allocation of exactly their size. It never changes.
    Leaf(Arc<[u8]>),
    /// Subtrees of equal height. It changes in place unless it is shared.
    Branch(Arc<Vec<Node>>),
}

impl Node {
    pub(super) fn leaf(packed: &[u8], totals: Totals) -> Node {
        let first = prefix(Entries(packed).next().unwrap_or_default().key);
        Node { totals, first, body: Body::Leaf(packed.into()) }
    }

    pub(super) fn branch(children: Vec<Node>) -> Node {
        let (totals, first) = summary(&children);
        Node { totals, first, body: Body::Branch(Arc::new(children)) }
    }

    /// The leaf with the entry of this rank, and the ranks of the leaf's entries.
    pub(super) fn leaf_at(&self, rank: usize) -> (&[u8], std::ops::Range<usize>) {
        let (mut node, mut start) = (self, 0);
        loop {
            match &node.body {
                Body::Leaf(packed) => return (packed, start..start + node.totals.len),
                Body::Branch(children) => {
                    let (at, before) = child_at(children, rank - start);
                    (node, start) = (&children[at], start + before);
                }
            }
        }
    }

    /// The length of the entries before this rank.
    pub(super) fn bytes_before(&self, rank: usize) -> usize {
        match &self.body {
            Body::Leaf(packed) => Entries(packed).split_off(rank).len(),
            Body::Branch(children) => {
                let (at, before) = child_at(children, rank);
                summary(&children[..at]).0.bytes + children[at].bytes_before(rank - before)
            }
        }
    }

    /// The rank of `key` and its value, or else the rank that it would get. The keys must be sorted.
    pub(super) fn search(&self, key: &[u8]) -> Result<(usize, &[u8]), usize> {
        let wanted = prefix(key);
        let begins_in_time = |child: &Node| match child.first == wanted {
            true => Entries(child.leaf_at(0).0).next().unwrap_or_default().key <= key,
            false => child.first < wanted,
        };
        let (mut node, mut start) = (self, 0);
        loop {
            match &node.body {
                Body::Leaf(packed) => return search_packed(packed, key, start),
                Body::Branch(children) => {
                    let at = children[1..].partition_point(begins_in_time);
                    start += children[..at].iter().map(|child| child.totals.len).sum::<usize>();
                    node = &children[at];
                }
            }
        }
    }
}

/// Like [`Node::search`], for packed entries of which the first has the rank `start`.
pub(crate) fn search_packed<'a>(
    packed: &'a [u8],
    key: &[u8],
    start: usize,
) -> Result<(usize, &'a [u8]), usize> {
    let (wanted, mut rank) = (prefix(key), start);
    for entry in Entries(packed) {
        match prefix(entry.key).cmp(&wanted).then_with(|| entry.key.cmp(key)) {
            std::cmp::Ordering::Less => rank += 1,
            std::cmp::Ordering::Equal => return Ok((rank, entry.value)),
            std::cmp::Ordering::Greater => break,
        }
    }
    Err(rank)
}

/// The totals of some nodes, and the prefix of their first key.
pub(super) fn summary(children: &[Node]) -> (Totals, u64) {
    let totals = children.iter().fold(Totals::default(), |sum, child| sum.plus(child.totals));
    (totals, children.first().map_or(0, |child| child.first))
}

/// The place of the child with the entry of this rank, and the number of entries before that child.
/// A rank behind all entries belongs to the last child.
pub(super) fn child_at(children: &[Node], rank: usize) -> (usize, usize) {
    let (mut at, mut before) = (0, 0);
    while at + 1 < children.len() && before + children[at].totals.len <= rank {
        before += children[at].totals.len;
        at += 1;
    }
    (at, before)
}

/// The first 8 bytes of a key, filled up with zeros. If two of these differ, they have the order of
/// their keys.
#[inline]
fn prefix(key: &[u8]) -> u64 {
    match key.first_chunk() {
        Some(eight) => u64::from_be_bytes(*eight),
        None => key.iter().zip((0..8).rev()).map(|(byte, at)| u64::from(*byte) << (8 * at)).sum(),
    }
}

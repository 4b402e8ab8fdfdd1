//! Applies a splice to a subtree. At most two paths are visited: those to the two ends of the
//! removed range.
//!
//! A *splice* replaces the entries in a range of *ranks* (positions) with new entries.
//! [`Tree::apply`] calls [`splice`] on the root. Subtrees that are removed entirely go into
//! [`DetachedNodes`], so that the caller can free them gradually.

use std::ops::Range;

use bytes::Bytes;
use triomphe::Arc;

use super::Tree;
use super::leaf::{self, FULL_BYTES};
use super::node::{
    Body, Branch, MAX_CHILDREN, Node, NodeView, child_at, first_prefix, prefetch_ref_counts,
    stride_of, totals_of,
};
use crate::entry::{Entries, Totals};

/// Packed entries that are to be inserted into a tree.
#[derive(Default)]
pub(super) struct Inserted<'a> {
    pub(super) packed: &'a [u8],
    /// The buffer that contains `packed`, if an entry that fills most of it may share it instead of
    /// being copied.
    pub(super) owner: Option<&'a Bytes>,
}

impl Inserted<'_> {
    fn is_empty(&self) -> bool {
        self.packed.is_empty()
    }

    /// Distributes the entries over as few leaves as possible, of roughly equal size.
    pub(super) fn leaves(&self) -> Vec<Node> {
        let mut rest = Entries(self.packed);
        let next = || {
            let even_bytes = rest.0.len() / rest.0.len().div_ceil(FULL_BYTES).max(1);
            let max_bytes = FULL_BYTES.min(even_bytes + even_bytes / 8);
            let (part, totals, stride) = Node::measure(&mut rest, max_bytes);
            match self.owner.filter(|owner| part.len() > FULL_BYTES.max(owner.len() / 8 * 7)) {
                Some(owner) => Some(Node::large(owner.slice_ref(part), totals)),
                None => (!part.is_empty()).then(|| Node::measured_leaf(part, totals, stride)),
            }
        };
        std::iter::from_fn(next).collect()
    }
}

/// Replaces the entries at `ranks` in `node`, which must not become empty. Returns any nodes that
/// were split off, which belong directly after `node`.
pub(super) fn splice(
    node: &mut Node,
    ranks: Range<usize>,
    inserted: &Inserted<'_>,
    remains: &mut DetachedNodes,
) -> Vec<Node> {
    let Body::Branch(branch) = &mut node.body else {
        remains.retained_bytes += if node.is_shared() { node.totals.bytes } else { 0 };
        return splice_leaf(node, ranks, inserted);
    };

    // If the range spans several children, or empties one, the list of children changes.
    let (at, before) = child_at(&branch.slice, node.totals.len, ranks.start);
    let old = branch.slice[at].totals;
    if ranks.end - before > old.len || (ranks.len() == old.len && inserted.is_empty()) {
        return regroup(node, |children| splice_children(children, ranks, inserted, remains));
    }

    // Otherwise the splice stays within one child.
    let old_width = width(&branch.slice[at]);
    let ranks = ranks.start - before..ranks.end - before;
    let split_off = change_child(branch, at, |child| splice(child, ranks, inserted, remains));

    // Rebuild this branch only if the child has split, or has shrunk enough to merge with a
    // neighbor.
    let children = &branch.slice;
    let has_shrunk = width(&children[at]) < old_width;
    let may_merge = || can_merge(children, at) || (at > 0 && can_merge(children, at - 1));
    if !split_off.is_empty() || (has_shrunk && may_merge()) {
        return regroup(node, |children| insert_and_merge(children, at, split_off));
    }
    node.totals = node.totals.minus(old).plus(children[at].totals);
    node.first = children[0].first;
    split_off
}

/// Modifies one child of a branch, copying the branch first if it is shared.
#[inline(always)]
fn change_child<T>(branch: &mut Branch, at: usize, change: impl FnOnce(&mut Node) -> T) -> T {
    if !branch.with_arc(Arc::is_unique) {
        prefetch_ref_counts(&branch.slice);
        *branch = Branch::from_header_and_iter((), branch.slice.iter().cloned());
    }
    branch.with_arc_mut(|branch| {
        change(&mut Arc::get_mut(branch).expect("a shared branch was copied above").slice_mut()[at])
    })
}

/// Applies a change that may alter the number of a branch's children. Returns any nodes that were
/// split off.
#[inline(never)]
fn regroup(node: &mut Node, change: impl FnOnce(&mut Vec<Node>)) -> Vec<Node> {
    let NodeView::Children(old) = node.view() else { unreachable!("only branches are regrouped") };
    prefetch_ref_counts(old);
    let mut children = Vec::with_capacity(old.len() + 1);
    children.extend_from_slice(old);
    // Drop the old branch first, because its children count as shared while it exists.
    *node = Node::branch(std::iter::empty());
    change(&mut children);
    let mut parts = group(children);
    *node = parts.remove(0);
    parts
}

/// Like [`splice`], but for a list of sibling nodes.
fn splice_children(
    children: &mut Vec<Node>,
    ranks: Range<usize>,
    inserted: &Inserted<'_>,
    remains: &mut DetachedNodes,
) {
    let (first, before) = child_at(children, totals_of(children).len, ranks.start);
    let start = ranks.start - before;
    let mut end = ranks.end - before;
    let first_len = children[first].totals.len;

    // Handle the part of the range beyond the first child: drop the children that it covers
    // entirely, and trim the front of the one in which it ends.
    if end > first_len {
        let mut to_remove = end - first_len;
        let mut next = first + 1;
        while children.get(next).is_some_and(|child| child.totals.len <= to_remove) {
            to_remove -= children[next].totals.len;
            next += 1;
        }
        if to_remove > 0 {
            // A node that only loses entries never splits, so the result can be ignored.
            splice(&mut children[next], 0..to_remove, &Inserted::default(), remains);
        }
        remains.nodes.extend(children.drain(first + 1..next));
        end = first_len;
    }

    // Apply the rest to the first child, or drop that child if it would become empty.
    let mut split_off = Vec::new();
    if end - start == first_len && inserted.is_empty() {
        remains.nodes.push(children.remove(first));
    } else {
        split_off = splice(&mut children[first], start..end, inserted, remains);
    }
    insert_and_merge(children, first, split_off);
}

/// Inserts `split_off` after the child at index `changed`, and merges small neighbors around them.
fn insert_and_merge(children: &mut Vec<Node>, changed: usize, split_off: Vec<Node>) {
    let last = changed + split_off.len();
    if !split_off.is_empty() {
        children.splice(changed + 1..changed + 1, split_off);
    }

    // Go from right to left, so that a merge does not shift the indexes that are still to be
    // checked.
    for left in [last + 1, last].into_iter().chain(changed.checked_sub(1)) {
        if can_merge(children, left) {
            let next = children.remove(left + 1);
            children[left] = merged(&children[left], &next);
        }
    }
}

/// Replaces the entries at `ranks` in a leaf. If the result does not fit into one leaf, returns the
/// additional leaves, which belong directly after `node`.
#[inline(never)]
fn splice_leaf(node: &mut Node, ranks: Range<usize>, new: &Inserted<'_>) -> Vec<Node> {
    let NodeView::Entries(packed) = node.view() else { unreachable!("the caller passes a leaf") };
    let used = packed.len();
    let inserted = new.packed;

    // Split the entries into `front`, `removed` and `back`. Finding the start needs no scan for an
    // append, or if all entries have the same length.
    let mut back = Entries(packed);
    let front = if ranks.start == node.totals.len {
        std::mem::take(&mut back.0)
    } else if let Some(stride) = node.stride() {
        back.0.split_off(..ranks.start * stride).expect("the leaf has this rank")
    } else {
        leaf::prefetch(back.0);
        back.split_off(ranks.start)
    };
    let removed = if ranks.is_empty() { &[] } else { back.split_off(ranks.len()) };
    let mut parts = match (front, removed, back.0) {
        // The entries fit into one leaf both before and after the change, so edit that leaf.
        _ if used.max(used - removed.len() + inserted.len()) <= FULL_BYTES => {
            let old_start = front.len();
            let old = old_start..old_start + removed.len();
            node.totals = node.totals.minus(Totals::of(removed)).plus(Totals::of(inserted));
            let Body::Leaf(leaf, stride) = &mut node.body else {
                unreachable!("a large entry exceeds FULL_BYTES")
            };
            *stride = stride.filter(|old| inserted.is_empty() || stride_of(inserted) == Some(*old));
            leaf::replace(leaf, used, old, inserted);
            if old_start == 0 {
                node.first = first_prefix(leaf);
            }
            return Vec::new();
        }
        // Lists and streams grow at their ends. Adding new leaves there keeps the existing leaves
        // full.
        (_, [], []) => return new.leaves(),
        ([], [], _) => new.leaves().into_iter().chain([node.clone()]).collect(),
        ([], _, []) => new.leaves(),
        // Keep the new entries in separate leaves, so that a large one can share its buffer.
        _ if new.owner.is_some() => [leaves(front), new.leaves(), leaves(back.0)].concat(),
        _ => leaves(&[front, inserted, back.0].concat()),
    };
    *node = parts.remove(0);
    parts
}

/// Copies packed entries into new leaves.
pub(super) fn leaves(packed: &[u8]) -> Vec<Node> {
    Inserted { packed, owner: None }.leaves()
}

/// Groups nodes into as few branches as possible, of roughly equal size.
pub(super) fn group(nodes: Vec<Node>) -> Vec<Node> {
    let count = nodes.len().div_ceil(MAX_CHILDREN);
    let mut nodes = nodes.into_iter();
    let branch = |branches_left: usize| {
        let size = nodes.len() / branches_left;
        Node::branch(nodes.by_ref().take(size))
    };
    (1..=count).rev().map(branch).collect()
}

/// Returns a leaf's size in bytes, or a branch's number of children.
#[inline]
fn width(node: &Node) -> usize {
    match &node.body {
        Body::Leaf(..) | Body::Large(_) => node.totals.bytes,
        Body::Branch(branch) => branch.slice.len(),
    }
}

/// Returns whether the child at `left` and its right neighbor would together be at most three
/// quarters full. The margin keeps a merged node from splitting again right away.
fn can_merge(children: &[Node], left: usize) -> bool {
    let Some([one, other]) = children.get(left..left + 2) else { return false };
    let full = if matches!(one.body, Body::Branch(_)) { MAX_CHILDREN } else { FULL_BYTES };
    width(one) + width(other) <= full / 4 * 3
}

fn merged(one: &Node, other: &Node) -> Node {
    let totals = one.totals.plus(other.totals);
    match (one.view(), other.view()) {
        (NodeView::Entries(one), NodeView::Entries(other)) => Node::leaf(&[one, other], totals),
        (NodeView::Children(one), NodeView::Children(other)) => {
            Node::branch([one, other].concat().into_iter())
        }
        _ => unreachable!("all leaves have the same depth"),
    }
}

/// Subtrees that are no longer needed. Dropping this value frees them all at once, while iterating
/// over it frees one node at a time.
#[derive(Default)]
pub struct DetachedNodes {
    pub(super) nodes: Vec<Node>,
    /// The size of the replaced leaves that another version of the tree still references.
    pub retained_bytes: usize,
}

impl DetachedNodes {
    /// Adds an entire tree to be freed.
    pub fn add(&mut self, tree: Tree) {
        self.nodes.extend(tree.root);
    }

    /// Returns the size of the entries that remain to be freed, in bytes.
    pub fn bytes(&self) -> usize {
        self.nodes.iter().map(|node| node.totals.bytes).sum()
    }
}

impl Iterator for DetachedNodes {
    /// The number of entry bytes freed by one step.
    type Item = usize;

    fn next(&mut self) -> Option<usize> {
        let node = self.nodes.pop()?;
        match node.view() {
            NodeView::Entries(packed) => Some(packed.len()),
            NodeView::Children(_) if node.is_shared() => Some(0),
            NodeView::Children(children) => {
                self.nodes.extend_from_slice(children);
                Some(0)
            }
        }
    }
}

impl std::fmt::Debug for DetachedNodes {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Remains").field("bytes", &self.bytes()).finish_non_exhaustive()
    }
}

//! Applies a splice to a subtree. It visits at most two paths, those to the ends of what it removes.

use std::ops::Range;

use triomphe::Arc;

use super::node::{Body, LEAF_BYTES, MOST_CHILDREN, Node, child_at, summary};
use super::remains::Remains;
use crate::entry::{Entries, Totals};

/// Replaces the entries of these ranks in `node`. Some entry must be left in it. Returns the nodes that
/// it has split off, which follow it.
pub(super) fn splice(
    node: &mut Node,
    ranks: Range<usize>,
    inserted: &[u8],
    remains: &mut Remains,
) -> Vec<Node> {
    let children = match &mut node.body {
        Body::Leaf(packed) => {
            let (packed, is_shared) = (packed.clone(), Arc::count(packed) > 2);
            remains.kept_bytes += if is_shared { packed.len() } else { 0 };
            return splice_leaf(node, &packed, ranks, inserted);
        }
        Body::Branch(children) => Arc::make_mut(children),
    };
    splice_children(children, ranks, inserted, remains);
    if children.len() > MOST_CHILDREN {
        let mut parts = group(std::mem::take(children));
        *node = parts.remove(0);
        return parts;
    }
    (node.totals, node.first) = summary(children);
    Vec::new()
}

/// Like [`splice`], for a row of nodes. Any number of them may be left.
pub(super) fn splice_children(
    children: &mut Vec<Node>,
    ranks: Range<usize>,
    inserted: &[u8],
    remains: &mut Remains,
) {
    let (first, before) = child_at(children, ranks.start);
    let (start, mut end) = (ranks.start - before, ranks.end - before);
    let first_len = children[first].totals.len;
    if end > first_len {
        let (mut left, mut next) = (end - first_len, first + 1);
        while children.get(next).is_some_and(|child| child.totals.len <= left) {
            left -= children[next].totals.len;
            next += 1;
        }
        if left > 0 {
            // A node that only loses entries does not split.
            splice(&mut children[next], 0..left, &[], remains);
        }
        remains.nodes.extend(children.drain(first + 1..next));
        end = first_len;
    }
    let mut last = first;
    if end - start == first_len && inserted.is_empty() {
        remains.nodes.push(children.remove(first));
    } else {
        let more = splice(&mut children[first], start..end, inserted, remains);
        if !more.is_empty() {
            last += more.len();
            children.reserve_exact(more.len());
            children.splice(first + 1..first + 1, more);
        }
    }
    for left in [last + 1, last].into_iter().chain(first.checked_sub(1)) {
        merge(children, left);
    }
}

fn splice_leaf(node: &mut Node, old: &[u8], ranks: Range<usize>, inserted: &[u8]) -> Vec<Node> {
    let mut back = Entries(old);
    let front = match ranks.start == node.totals.len {
        true => std::mem::take(&mut back.0),
        false => back.split_off(ranks.start),
    };
    let removed = back.split_off(ranks.len());
    let bytes = old.len() - removed.len() + inserted.len();
    let mut parts = match (front, removed, back.0) {
        _ if bytes <= LEAF_BYTES => {
            let totals = node.totals.minus(Totals::of(removed)).plus(Totals::of(inserted));
            *node = Node::leaf(&[front, inserted, back.0].concat(), totals);
            return Vec::new();
        }
        // Lists and streams grow at an end. Their leaves stay full.
        (_, [], []) => return leaves(inserted),
        ([], [], _) => leaves(inserted).into_iter().chain([node.clone()]).collect(),
        _ => leaves(&[front, inserted, back.0].concat()),
    };
    *node = parts.remove(0);
    parts
}

/// As few leaves for these entries as possible, of about equal size.
pub(super) fn leaves(packed: &[u8]) -> Vec<Node> {
    let mut rest = Entries(packed);
    let next = || {
        let even_bytes = rest.0.len() / rest.0.len().div_ceil(LEAF_BYTES).max(1);
        let part = rest.split_off_bytes(LEAF_BYTES.min(even_bytes + even_bytes / 8));
        (!part.is_empty()).then(|| Node::leaf(part, Totals::of(part)))
    };
    std::iter::from_fn(next).collect()
}

/// As few branches for these nodes as possible, of about equal size.
pub(super) fn group(nodes: Vec<Node>) -> Vec<Node> {
    let count = nodes.len().div_ceil(MOST_CHILDREN);
    let mut nodes = nodes.into_iter();
    let branch = |left: usize| {
        let size = nodes.len() / left;
        Node::branch(nodes.by_ref().take(size).collect())
    };
    (1..=count).rev().map(branch).collect()
}

/// Joins the child at `left` with the next one, if the result is at most three quarters full. So it
/// does not split again at once.
fn merge(children: &mut Vec<Node>, left: usize) {
    let Some([one, other]) = children.get(left..left + 2) else { return };
    let totals = one.totals.plus(other.totals);
    children[left] = match (&one.body, &other.body) {
        (Body::Leaf(one), Body::Leaf(other)) if totals.bytes <= LEAF_BYTES / 4 * 3 => {
            Node::leaf(&[&one[..], other].concat(), totals)
        }
        (Body::Branch(one), Body::Branch(other))
            if one.len() + other.len() <= MOST_CHILDREN / 4 * 3 =>
        {
            Node::branch([&one[..], other].concat())
        }
        _ => return,
    };
    children.remove(left + 1);
}

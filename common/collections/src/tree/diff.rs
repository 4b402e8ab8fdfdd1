//! Compares two versions of a tree by the identity of their nodes. Shared subtrees are skipped, so
//! the cost depends on the number of nodes that the versions do not share.
//!
//! Versions share nodes because a change copies only the nodes on its path. The comparison descends
//! both trees level by level and collects the nodes that occur in both. The gaps between those
//! nodes are the differences. An entry's *rank* is its position in the tree.

use std::collections::HashMap;
use std::ops::Range;

use super::Tree;
use super::node::{Body, Node, NodeView};

/// The maximum number of nodes to compare at one level of either tree. If a level has more
/// candidates, the comparison stops and reports all of them as changed.
const MAX_UNSHARED_NODES: usize = 16 * 1024;

/// A run of entries in which two versions of a tree may differ.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Difference {
    /// The number of entries that the run has in the old version.
    pub removed: usize,
    /// The ranks of the run's entries in the new version.
    pub inserted: Range<usize>,
}

/// The nodes of one height that are not known to be shared, each with the rank of its first entry.
struct Level<'a> {
    height: usize,
    nodes: Vec<(usize, &'a Node)>,
}

impl<'a> Level<'a> {
    fn root_of(tree: &'a Tree) -> Self {
        let first_child = |node: &&'a Node| children(node).first();
        let height = std::iter::successors(tree.root.as_ref(), first_child).count();
        Level { height, nodes: tree.root.iter().map(|root| (0, root)).collect() }
    }

    /// Replaces the nodes with their children. Below the leaves, the height is 0 and no nodes
    /// remain.
    fn descend(&mut self) {
        let ranked_children = |&(start, node): &(usize, &'a Node)| {
            children(node).iter().scan(start, |next, child| {
                Some((std::mem::replace(next, *next + child.totals.len), child))
            })
        };
        self.nodes = self.nodes.iter().flat_map(ranked_children).collect();
        self.height -= 1;
    }
}

fn children(node: &Node) -> &[Node] {
    match node.view() {
        NodeView::Children(children) => children,
        NodeView::Entries(_) => &[],
    }
}

/// Returns a value that is equal for two nodes only if they are the same allocation.
fn identity(node: &Node) -> (usize, usize) {
    let address = match &node.body {
        Body::Leaf(leaf, _) => leaf.as_ptr().addr(),
        Body::Large(entry) => entry.as_ptr().addr(),
        Body::Branch(branch) => branch.slice.as_ptr().addr(),
    };
    (address, node.totals.bytes)
}

impl Tree {
    /// Returns the runs in which this tree may differ from `old`, in ascending order. Replacing
    /// those runs one after the other turns `old` into this tree. The runs consist of entire
    /// leaves, so they can include unchanged entries.
    pub fn differences_from(&self, old: &Tree) -> Vec<Difference> {
        // The shared nodes, as their first rank in this tree, their first rank in `old`, and their
        // length.
        let mut shared = Vec::new();
        let [mut before, mut after] = [old, self].map(Level::root_of);
        while before.height > 0
            && after.height > 0
            && before.nodes.len().max(after.nodes.len()) <= MAX_UNSHARED_NODES
        {
            // Only nodes of equal height can be the same, so the taller tree descends alone until
            // the heights match.
            let height = before.height.max(after.height);
            if before.height == after.height {
                let ranks = before.nodes.iter().map(|(rank, node)| (identity(node), *rank));
                let mut unshared: HashMap<_, _> = ranks.collect();
                after.nodes.retain(|(rank, node)| {
                    let old_rank = unshared.remove(&identity(node));
                    shared.extend(old_rank.map(|old_rank| (*rank, old_rank, node.totals.len)));
                    old_rank.is_none()
                });
                before.nodes.retain(|(_, node)| unshared.contains_key(&identity(node)));
            }
            [&mut before, &mut after]
                .into_iter()
                .filter(|it| it.height == height)
                .for_each(Level::descend);
        }
        shared.sort_unstable();

        // Report the gap before each shared node. `next` and `old_next` are the ranks at which the
        // previous shared node ends. An empty node at the end of both trees closes the last gap.
        let mut differences = Vec::new();
        let (mut next, mut old_next) = (0, 0);
        for (rank, old_rank, len) in shared.into_iter().chain([(self.len(), old.len(), 0)]) {
            // If this node comes before the previous shared node in `old`, replacing runs in order
            // cannot keep both. Skip it, which makes its entries part of the next difference.
            let Some(removed) = old_rank.checked_sub(old_next) else { continue };
            if removed > 0 || rank > next {
                differences.push(Difference { removed, inserted: next..rank });
            }
            (next, old_next) = (rank + len, old_rank + len);
        }
        differences
    }
}

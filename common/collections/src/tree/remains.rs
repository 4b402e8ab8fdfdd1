//! What a change has cut out of a tree. Freeing ten million entries at once would stop a server.

use super::Tree;
use super::node::{Below, Node};

/// Subtrees that are no longer needed. Dropping it frees them at once; iterating frees a node at a time.
#[derive(Default)]
pub struct Remains {
    pub(super) nodes: Vec<Node>,
    /// The bytes of replaced leaves that another version of the tree still has.
    pub kept_bytes: usize,
}

impl Remains {
    /// Takes over a whole tree.
    pub fn add(&mut self, tree: Tree) {
        self.nodes.extend(tree.root);
    }

    /// The bytes of the entries that are left to free.
    pub fn bytes(&self) -> usize {
        self.nodes.iter().map(|node| node.totals.bytes).sum()
    }
}

impl Iterator for Remains {
    /// The bytes that were freed.
    type Item = usize;

    fn next(&mut self) -> Option<usize> {
        let node = self.nodes.pop()?;
        match node.below() {
            Below::Entries(packed) => Some(packed.len()),
            Below::Children(_) if node.is_shared() => Some(0),
            Below::Children(children) => {
                self.nodes.extend_from_slice(children);
                Some(0)
            }
        }
    }
}

impl std::fmt::Debug for Remains {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Remains").field("bytes", &self.bytes()).finish_non_exhaustive()
    }
}

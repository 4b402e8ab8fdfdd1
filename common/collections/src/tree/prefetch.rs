//! Reads the paths to many entries into the processor's cache at once.
//!
//! A change of a large tree waits for memory at each of its lower levels. Here each step reads one
//! level of all paths, so the processor waits for many of them at the same time.

use std::hint::black_box;

use super::node::{Below, Node, child_at};
use super::{Tree, leaf};

/// The leaves of more paths would push each other out of the cache.
const MOST_PATHS: usize = 96;

impl Tree {
    /// Makes the next changes at these ranks faster, or at the first hundred or so.
    pub fn prefetch<'a>(places: impl Iterator<Item = (&'a Tree, usize)>) {
        let roots = places.filter_map(|(tree, rank)| Some((tree.root.as_ref()?, rank)));
        descend(roots.take(MOST_PATHS).collect());
    }
}

fn descend(mut paths: Vec<(&Node, usize)>) {
    // A single one gains nothing.
    while paths.len() > 1 {
        black_box(paths.iter().fold(false, |all, (node, _)| all ^ node.is_shared()));
        for (node, _) in &paths {
            match node.below() {
                Below::Entries(packed) => leaf::prefetch(packed),
                Below::Children(children) => {
                    black_box(children.iter().fold(0, |all, child| all ^ child.first));
                }
            }
        }
        paths.retain_mut(|(node, rank)| {
            let Below::Children(children) = node.below() else { return false };
            let (at, before) = child_at(children, *rank);
            *node = &children[at];
            *rank -= before;
            true
        });
    }
}

//! Large structures that are no longer needed. The sweep frees them part by part.

use collections::{LEAF_BYTES, Remains};

use super::item::Item;

/// A tree of so many leaves is freed at once instead.
const FEW_LEAVES: usize = 4;

/// So many parts are freed at once instead.
const FEW_PARTS: usize = 256;

/// Each iterator frees a part, and yields the cost in slots.
#[derive(Default)]
pub(crate) struct Garbage(Vec<Box<dyn Iterator<Item = usize> + Send + Sync>>);

impl Garbage {
    pub(crate) fn add(
        &mut self,
        parts: impl ExactSizeIterator + Send + Sync + 'static,
        slots_per_part: usize,
    ) {
        if parts.len() > FEW_PARTS {
            self.0.push(Box::new(parts.map(move |_| slots_per_part)));
        }
    }

    pub(crate) fn add_remains(&mut self, remains: Remains) {
        if remains.bytes() > FEW_LEAVES * LEAF_BYTES {
            self.0.push(Box::new(remains.map(|bytes| 1 + bytes / (8 * LEAF_BYTES))));
        }
    }

    /// Takes over the tree of an item that is about to be dropped, if it has one.
    #[inline]
    pub(crate) fn add_tree_of(&mut self, item: &Item) {
        if let Some(tree) = item.tree() {
            self.add_remains(tree.clone().into_remains());
        }
    }

    #[inline]
    pub(crate) fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    /// Frees a part. Returns the cost in slots, or `None` if there was nothing to free.
    pub(crate) fn free(&mut self) -> Option<usize> {
        self.0.last_mut()?.next().or_else(|| self.0.pop().map(|_| 1))
    }
}

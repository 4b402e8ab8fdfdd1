//! The budget for the work that one turn (one pass of the server's loop) may spend on expiry,
//! eviction, freeing memory and listings.
//!
//! Work is measured in *slots*, where one slot is the time needed to examine one slot of the table.
//! All such work is done in small steps, and a step starts only while its [`WorkShare`] of the
//! budget lasts:
//!
//! - Choosing items to evict stops once a quarter of the budget is spent.
//! - Freeing memory and serving listings stop at three quarters.
//! - Applying entries may use the entire budget, so the other kinds of work cannot starve it.
//!
//! **Invariant.** No step starts once the budget is spent. [`Work::overdraft`] counts violations.

use collections::{DetachedNodes, MAX_LEAF_BYTES};

use super::item::Item;

/// Hashing this many bytes takes about as long as examining an item.
pub(crate) const BYTES_PER_SLOT: usize = 1024;

/// A kind of work, with the share of the budget that it may use. The discriminant is that share in
/// quarters. For example, a `Background` step may start only while less than three quarters of the
/// budget are spent.
#[derive(Clone, Copy, Debug)]
pub enum WorkShare {
    /// Choosing the items to evict.
    Choosing = 1,
    /// Freeing memory and serving listings.
    Background = 3,
    /// Applying the expiries and evictions of committed entries.
    Applying = 4,
}

/// The work done in one turn, in slots.
#[derive(Clone, Copy, PartialEq, Eq, Default, Debug)]
pub struct Work {
    /// The total cost of all steps.
    pub spent: usize,
    /// The cost of the steps that started after the budget was spent.
    pub overdraft: usize,
}

#[derive(Clone, Copy)]
pub(crate) struct Budget {
    pub(crate) slots: usize,
    pub(crate) work: Work,
}

impl Default for Budget {
    fn default() -> Self {
        Budget { slots: usize::MAX, work: Work::default() }
    }
}

impl Budget {
    /// Returns the number of slots that this kind of work may still use in the current turn.
    #[inline]
    pub(crate) fn remaining(&self, share: WorkShare) -> usize {
        (self.slots / 4 * share as usize).saturating_sub(self.work.spent)
    }

    /// Charges a new step to the budget.
    pub(crate) fn spend(&mut self, slots: usize) {
        if self.remaining(WorkShare::Applying) == 0 {
            self.work.overdraft += slots;
        }
        self.extend(slots);
    }

    /// Charges additional work to a step that has already started.
    pub(crate) fn extend(&mut self, slots: usize) {
        self.work.spent += slots;
    }
}

// Deferred freeing of large structures, which the sweep releases a part at a time.

/// The maximum number of leaves in a tree that is freed immediately instead of by the sweep.
const MAX_LEAVES_FREED_INLINE: usize = 4;

/// The approximate number of nodes of a removed tree that are freed immediately. The sweep frees
/// the rest.
const NODES_FREED_INLINE: usize = 128;

/// The maximum number of parts in a structure that is freed immediately instead of by the sweep.
const MAX_PARTS_FREED_INLINE: usize = 256;

/// The structures that the sweep has yet to free. Each step of an iterator frees one part and
/// yields its cost in slots.
#[derive(Default)]
pub(crate) struct Garbage(Vec<Box<dyn Iterator<Item = usize> + Send + Sync>>);

impl Garbage {
    /// Queues `parts` for the sweep to drop one by one, or drops them now if there are few.
    pub(crate) fn add(
        &mut self,
        parts: impl ExactSizeIterator + Send + Sync + 'static,
        slots_per_part: usize,
    ) {
        if parts.len() > MAX_PARTS_FREED_INLINE {
            self.0.push(Box::new(parts.map(move |_| slots_per_part)));
        }
    }

    /// Takes over the nodes removed from a tree, leaving most of a large removal to the sweep.
    pub(crate) fn add_removed_nodes(&mut self, mut remains: DetachedNodes) {
        // A replaced version of a tree shares all but one path of nodes with the new version. Free
        // such a path immediately, because writes would produce these paths faster than the sweep
        // frees them.
        remains.nth(NODES_FREED_INLINE);
        if remains.bytes() > MAX_LEAVES_FREED_INLINE * MAX_LEAF_BYTES {
            self.0.push(Box::new(remains.map(|bytes| 1 + bytes / (8 * MAX_LEAF_BYTES))));
        }
    }

    /// Takes ownership of a removed item's tree, if it has one.
    #[inline]
    pub(crate) fn add_item(&mut self, item: Option<Item>) {
        if let Some(tree) = item.and_then(|mut item| item.take_tree()) {
            self.add_removed_nodes(tree.into_detached_nodes());
        }
    }

    #[inline]
    pub(crate) fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    /// Frees one part. Returns the cost in slots, or `None` if there was nothing to free.
    pub(crate) fn free(&mut self) -> Option<usize> {
        self.0.last_mut()?.next().or_else(|| self.0.pop().map(|_| 1))
    }
}

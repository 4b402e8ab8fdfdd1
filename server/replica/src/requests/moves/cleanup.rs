//! Deletes the items of the [leftover](model::shards::Moves::leftovers) slots, a few at a time.
//!
//! Nothing writes to those slots, and no import of them can begin until they are no longer listed.
//! One pass over the table therefore finds all items.

use model::shards::{Layout, Slots};
use raft::Index;

use super::log::Log;

#[derive(Default)]
pub(super) struct Cleanup {
    /// The slots of the current pass.
    slots: Slots,
    /// Where the pass continues, or `None` if it has reached the end of the table.
    cursor: Option<usize>,
    /// The index of the last step's entry. The next step waits until it is applied.
    proposed: Index,
}

impl Cleanup {
    /// Takes one step. Returns whether the next one is due immediately.
    pub(super) fn advance(&mut self, layout: &Layout, log: &mut Log<'_>) -> bool {
        if layout.moves.leftovers.is_empty() || self.proposed > log.local.keystore.applied() {
            return false;
        }
        if self.slots.is_empty() {
            (self.slots, self.cursor) = (layout.moves.leftovers.clone(), Some(0));
        }
        let Some(cursor) = self.cursor else {
            let end = |it: &mut Layout| it.moves.leftovers = &it.moves.leftovers - &self.slots;
            if let Some(index) = log.change_layout(end) {
                *self = Cleanup { proposed: index, ..Cleanup::default() };
            }
            return false;
        };
        let Some(stamp) = log.local.stamp_for_own_transaction(log.now) else { return false };
        let mut changes = Vec::new();
        let next = log.local.keystore.find_leftovers(&self.slots, cursor, &mut changes);
        if !changes.is_empty() {
            let Some(index) = log.propose(stamp, None, &changes) else { return false };
            self.proposed = index;
        }
        self.cursor = next;
        changes.is_empty()
    }
}

//! Deletes the items of the [leftover](model::shards::Moves::leftovers) slots, a few at a time.
//! These are slots that the shard does not serve but may still have items of, for example because
//! it has given them away, or because their import was abandoned.
//!
//! Clients cannot write to those slots, and no import of them can begin until they have been
//! removed from the leftovers. One pass over the keystore's table therefore finds all their items.

use model::shards::{Layout, Slots};
use raft::Index;

use super::log::Log;

#[derive(Default)]
pub(super) struct Cleanup {
    /// The slots whose items the current pass deletes. Empty between passes.
    slots: Slots,
    /// The position in the table at which the pass continues, or `None` if it has reached the end.
    cursor: Option<usize>,
    /// The index of the last proposed entry. The next step waits until that entry is applied.
    proposed: Index,
}

impl Cleanup {
    /// Scans the next part of the table, and proposes to delete the leftover items in it. After the
    /// last part, proposes to remove the slots from the leftovers. Returns whether the next step is
    /// due immediately.
    pub(super) fn advance(&mut self, layout: &Layout, log: &mut Log<'_>) -> bool {
        if layout.moves.leftovers.is_empty() || self.proposed > log.local.keystore.applied() {
            return false;
        }
        if self.slots.is_empty() {
            (self.slots, self.cursor) = (layout.moves.leftovers.clone(), Some(0));
        }
        let Some(cursor) = self.cursor else {
            // Remove only the slots of this pass. Slots that became leftovers during the pass need
            // another one.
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
            let Some(index) = log.propose(stamp, &changes) else { return false };
            self.proposed = index;
        }
        self.cursor = next;
        changes.is_empty()
    }
}

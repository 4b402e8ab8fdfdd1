//! Reconciles a restored or replaced shard with the moves that have happened since its backup.
//!
//! Backups of different shards share no point in time. For each slot, the grant with the highest
//! epoch that any shard knows wins.

use super::layout::Layout;
use super::slots::Slots;

/// Returns the record with which a `restored` shard serves again. `known` combines the records of
/// all shards.
pub(super) fn readmit(restored: &Layout, known: &Layout) -> Layout {
    let mut layout = Layout { moves: restored.moves.clone(), ..known.clone() };
    let (held, owned) = (restored.held_slots(), known.slots.slots_of(known.own));
    let moves = &mut layout.moves;
    moves.missing = &owned - &held;

    // Slots that are missing may still have items from an earlier time as their owner.
    moves.kept = &(&(&moves.kept | &(&held - &owned)) | &moves.missing) - &moves.leftovers;
    moves.last_epoch = known.moves.last_epoch;
    moves.plan.clear();
    moves.end_import();
    layout
}

/// Returns the record of an empty cluster that becomes the shard `known.own`. Slots that one of the
/// `others` is handing over to that shard are missing, so that their source takes them back.
pub(super) fn replace<'a>(mut known: Layout, others: impl Iterator<Item = &'a Layout>) -> Layout {
    known.moves.missing = &known.slots.slots_of(known.own) & &slots_in_transit(others);
    known
}

/// Returns the slots that have been handed over, but that their sources may still take back.
fn slots_in_transit<'a>(layouts: impl Iterator<Item = &'a Layout>) -> Slots {
    let exports = layouts.filter_map(|layout| layout.moves.export.as_ref());
    let handed_over = exports.filter(|export| export.handed_over_at.is_some());
    handed_over.flat_map(|export| export.transfer.slots.ranges()).copied().collect()
}

/// Returns the next record on the way to serving the missing slots without any items. Returns `None`
/// if no slots are missing, while outdated items of them are being deleted, or while one of `all`
/// shards may take them back.
pub(super) fn accept_loss<'a>(
    layout: &Layout,
    all: impl Iterator<Item = &'a Layout>,
) -> Option<Layout> {
    if layout.moves.missing.overlaps(&slots_in_transit(all)) {
        return None;
    }
    let mut next = layout.clone();
    let moves = &mut next.moves;
    match &moves.missing & &moves.kept {
        outdated if outdated.is_empty() => moves.missing = &moves.missing & &moves.leftovers,
        outdated => moves.discard(&outdated),
    }
    (next != *layout).then_some(next)
}

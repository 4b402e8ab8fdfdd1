//! Reconciles a restored or replaced shard with the moves that have happened since its backup.
//!
//! The backups of different shards are taken at different times, so restored shards may disagree
//! about who owns a slot. Each change of owner raises the slot's *epoch*, so the owner with the
//! highest epoch in any shard's layout wins.
//!
//! A restored shard may therefore own slots whose current items it lacks. These are
//! [*missing*](super::Moves::missing), and are not served until an operator accepts the loss. It
//! may also have outdated items. Their slots are [*kept*](super::Moves::kept), which hides the
//! items from clients. Readmitting a shard thus deletes nothing from its backup.
//!
//! The items of a kept slot stay until the shard is flushed, the slot starts to move to this shard,
//! or an operator accepts the loss of the missing slots. In the last two cases, the slot becomes a
//! [*leftover*](super::Moves::leftovers), and the leader deletes the outdated items.
//!
//! A slot is *handed over* once the shard that gives it away, the *source*, has logged the new
//! owner. The source still has the items until the move ends.

use super::layout::Layout;
use super::map::ShardId;
use super::slots::Slots;

/// Returns the layout with which a `restored` shard resumes serving. `known` is the result of
/// merging the layouts of `all` shards.
pub(super) fn readmit<'a>(
    restored: &Layout,
    known: &Layout,
    all: impl Iterator<Item = &'a Layout>,
) -> Layout {
    let mut layout = Layout { moves: restored.moves.clone(), ..known.clone() };
    let (held, owned) = (restored.slots_in_backup(known), known.slots.slots_of(known.own));
    let moves = &mut layout.moves;
    moves.missing = &owned - &held;

    // A slot may have left this shard after the backup, and be on its way back. The backup then
    // has outdated items for it, and the source has the current ones. Mark the slot as missing, so
    // that the source takes it back instead of deleting them.
    let returning = &owned & &slots_in_transit(all, known.own);
    let grants = returning.ranges().iter().flat_map(|range| known.slots.within(*range));
    let outdated = grants
        .flat_map(|new| restored.slots.within(new.range).filter(move |old| new.replaces(*old)));
    moves.missing = &moves.missing | &outdated.map(|grant| grant.range).collect();

    // Keep the items of the slots that the shard has given away since its backup. Also mark the
    // missing slots as kept, because they may have outdated items from an earlier period in which
    // this shard owned them.
    moves.kept = &(&(&moves.kept | &(&held - &owned)) | &moves.missing) - &moves.leftovers;
    moves.last_epoch = known.moves.last_epoch;
    moves.plan.clear();
    moves.departures.clear();
    moves.end_import();
    layout
}

/// Returns the layout for an empty cluster that becomes the shard `known.own`. Slots that one of
/// the `others` has handed over to that shard in an unfinished move are marked as missing.
///
/// This returns those slots to their source without an operator's help. The source repeats its
/// `Activate` message, which asks the new owner to serve the slots, until it gets a reply. Because
/// the slots are missing, the new cluster replies `Declined` instead of treating the message as a
/// duplicate. A source that has already reached `End` learns from that reply which slots are
/// missing. The source, which still has the items, then takes the slots back at a higher epoch.
pub(super) fn replace<'a>(mut known: Layout, others: impl Iterator<Item = &'a Layout>) -> Layout {
    known.moves.missing = &known.slots.slots_of(known.own) & &slots_in_transit(others, known.own);
    known
}

/// Returns the slots that are moving to the shard `to`, and that their sources may still take back.
/// This includes the planned transfers, which may have been handed over since `layouts` were read.
fn slots_in_transit<'a>(layouts: impl Iterator<Item = &'a Layout>, to: ShardId) -> Slots {
    let transfers = layouts.flat_map(|Layout { moves, .. }| {
        moves.handed_over().map(|export| &export.transfer).into_iter().chain(&moves.plan)
    });
    transfers.filter(|it| it.to == to).flat_map(|it| it.slots.ranges()).copied().collect()
}

/// Returns the next layout for an active shard to which `known` grants slots that it never received.
/// Those slots become missing. Returns `None` if there are none.
///
/// This happens if a source hands slots over, a third shard learns of that, and the source is then
/// restored from an older backup before the target has activated them. The restored source gives
/// the slots up, and no longer has a move that could deliver them. Without this step, each of the
/// two shards would redirect clients to the other forever.
pub(super) fn claim_undelivered<'a>(
    layout: &Layout,
    known: &Layout,
    all: impl Iterator<Item = &'a Layout>,
) -> Option<Layout> {
    let mut slots = &known.slots.slots_of(layout.own) - &layout.slots.slots_of(layout.own);
    // Leave out the slots that a move may still deliver or take back.
    slots = &slots - &slots_in_transit(all, layout.own);
    if let Some(import) = &layout.moves.import {
        slots = &slots - &import.slots;
    }
    if slots.is_empty() {
        return None;
    }

    let mut next = layout.clone();
    for grant in slots.ranges().iter().flat_map(|range| known.slots.within(*range)) {
        next.slots.merge(grant);
    }
    next.moves.mark_missing(&slots);
    Some(next)
}

/// Returns the next layout on the way to serving the missing slots as empty slots. Their outdated
/// items are scheduled for deletion first, and a slot stops being missing once that is done.
/// The outdated items of other shards' slots are deleted too, because they count toward `DBSIZE`
/// and the memory limit.
///
/// Returns `None` if there is nothing to change yet: no slots are missing or kept, all missing
/// slots are waiting for the deletion, or a source among `all` may still take some of them back.
pub(super) fn accept_loss<'a>(
    layout: &Layout,
    all: impl Iterator<Item = &'a Layout>,
) -> Option<Layout> {
    if layout.moves.missing.overlaps(&slots_in_transit(all, layout.own)) {
        return None;
    }
    let mut next = layout.clone();
    let moves = &mut next.moves;
    // First turn the kept slots into leftovers, except for those that this shard may still take
    // back. Once there are no such slots, only those that the leader has not finished emptying stay
    // missing.
    let exported = moves.handed_over().map(|export| &export.transfer.slots - &moves.missing);
    match &moves.kept - &exported.unwrap_or_default() {
        outdated if outdated.is_empty() => moves.missing = &moves.missing & &moves.leftovers,
        outdated => moves.discard(&outdated),
    }
    (next != *layout).then_some(next)
}

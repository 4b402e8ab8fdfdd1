//! Plans the steps that remove shards from a deployment, or that cancel its moves and removals.
//!
//! A shard may be removed while it is unreachable, so it cannot be the one to refuse new slots. The
//! shards that stay do that instead, in a two-phase commit:
//!
//! 1. Each of them records a [`Departure`], which *closes* the leaving shard. The same change
//!    cancels its planned transfers to that shard, and [`Layout::check_change`] refuses new ones.
//! 2. Once all of them have closed the leaving shard and hold all slots between them, one of them
//!    records the removal. This is the commit point, after which the others record it too.
//!
//! A concurrent move therefore either hands its slots over before its source closes the target,
//! which fails the removal, or is cancelled or refused.
//!
//! Undoing a removal also takes two phases. Every departure first becomes
//! [`Reopening`](Departure::Reopening), which makes the compare-and-set of a concurrent commit
//! fail. Only then are the departures deleted.
//!
//! The planners keep no state, so repeating an interrupted command continues it. **The layouts that
//! they are given must all have been current at one instant.** To get such a snapshot, read all
//! layouts until two consecutive passes agree. A shard that cannot be read is left out.

use serde::{Deserialize, Serialize};

use super::balance::{Layouts, holdings, require_active};
use super::layout::{Layout, Stage};
use super::map::ShardId;
use super::moves::{Export, Import};
use super::restore;
use super::slots::Slots;

/// A shard's record that another shard is being removed. In each of these states, the shard gives
/// no slots to the leaving one.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum Departure {
    /// The removal is being undone, and cannot commit.
    Reopening,
    /// The removal may commit.
    Closed,
    /// The removal may commit, and an operator has declared the leaving shard permanently lost. The
    /// source of an unfinished move to that shard takes the slots back.
    Lost,
}

/// What an operator's command does next.
#[derive(Clone, PartialEq, Eq, Debug)]
#[expect(clippy::large_enum_variant, reason = "only one step exists at a time")]
pub enum Step {
    /// Store this layout at the shard [`Layout::own`], unless that shard's layout has changed since
    /// the snapshot.
    Store(Layout),
    /// Take another snapshot later. The string tells the operator what the command waits for.
    Wait(String),
    /// The command has been carried out.
    Done,
}

/// Returns the next step toward removing the `leaving` shards. Those among them that are not in
/// `layouts` are unreachable, and `accepts_loss` declares them permanently lost. Their slots then
/// return to the source of an unfinished move, or else become empty slots of another shard. Any
/// [missing](super::Moves::missing) slots become empty too.
///
/// # Errors
/// Fails with a message for the operator if the removal would lose slots, or if a shard that stays
/// is unreachable or not serving. The caller should then [`reopen`] the leaving shards.
pub fn next_step(
    layouts: &Layouts,
    leaving: &[ShardId],
    accepts_loss: bool,
) -> Result<Step, String> {
    let known = merged(layouts)?;
    if let Some(next) = catch_up(layouts, &known) {
        return Ok(Step::Store(next));
    }
    // An interrupted addition may have reached none of these shards. They could still learn of the
    // new shard and give it slots, so it must not be reported as removed.
    if let Some(id) = leaving.iter().find(|id| known.member(**id).is_none()) {
        return Err(format!(
            "the other shards do not know shard {id} yet: complete its addition with \
             `store shards add`, and repeat this command"
        ));
    }
    let (leaving, staying): (Vec<_>, Vec<_>) =
        known.current_members().map(|it| it.id).partition(|id| leaving.contains(id));
    if leaving.is_empty() {
        return Ok(Step::Done);
    }
    let read = |id: &ShardId| {
        let layout = layouts.get(id).ok_or_else(|| {
            format!("cannot remove shards without reaching shard {id}: repeat this command")
        })?;
        require_active(layout).map(|()| (*id, layout.clone()))
    };
    let staying: Layouts = staying.iter().map(read).collect::<Result<_, _>>()?;
    let Some(decider) = staying.values().next_back() else {
        return Err("cannot remove all shards: at least one shard must stay".to_owned());
    };
    let is_lost = |id: &ShardId| accepts_loss && leaving.contains(id) && !layouts.contains_key(id);
    for id in leaving.iter().filter(|id| !is_lost(id)) {
        require_no_slots(*id, layouts, &known)?;
    }

    // Accepting the loss covers all missing slots. `store shards form` cannot accept their loss
    // instead, because it must reach every shard.
    if !leaving.iter().any(is_lost) && staying.values().any(|it| !it.moves.missing.is_empty()) {
        return Err("cannot remove shards while slots are missing: see the findings of `store \
                    status`"
            .to_owned());
    }

    let close = |layout: &mut Layout| {
        for id in &leaving {
            let departure = if is_lost(id) { Departure::Lost } else { Departure::Closed };
            layout.moves.close(*id, departure);
        }
        if layout.moves.import.as_ref().is_some_and(|import| is_lost(&import.from)) {
            layout.moves.end_import();
        }
    };
    if let Some(next) = first_change(&staying, close).or_else(|| end_abandoned_import(layouts)) {
        return Ok(Step::Store(next));
    }

    // Wait for the moves that have been handed over to a leaving shard, and for a leaving shard to
    // delete the keys that it has given away.
    let is_busy = |it: &&Layout| match leaving.contains(&it.own) {
        true => it.stage == Stage::Active && !it.moves.is_idle(),
        false => it.moves.handed_over().is_some_and(|it| leaving.contains(&it.transfer.to)),
    };
    if let Some(busy) = layouts.values().find(is_busy) {
        return Ok(Step::Wait(busy.describe_work()));
    }
    let orphans = known.slots.slots_where(|grant| is_lost(&grant.shard));
    if let Some(next) = inherit(&staying, &known, &orphans) {
        return Ok(Step::Store(next));
    }

    // A lost shard may have handed over slots that their target never activated.
    let undelivered =
        |layout: &Layout| restore::claim_undelivered(layout, &known, staying.values());
    if let Some(next) =
        staying.values().find_map(undelivered).filter(|_| leaving.iter().any(is_lost))
    {
        return Ok(Step::Store(next.next(next.stage)));
    }

    // The merged owners do not show a slot that an unreachable shard has taken back. The proof that
    // the leaving shards have no slots is that the others hold all of them.
    if let Err(why) = holdings(&staying) {
        let busy = staying.values().find(|it| {
            it.moves.handed_over().is_some() || it.moves.leftovers.overlaps(&it.moves.missing)
        });
        return busy.map(|it| Step::Wait(it.describe_work())).ok_or(why);
    }
    let mut next = decider.next(decider.stage);
    let members = leaving.iter().filter_map(|id| known.member(*id));
    members.for_each(|member| next.learn(&member.removed()));
    Ok(Step::Store(next))
}

/// Returns the next step toward cancelling all transfers that have not been handed over, and all
/// removals that have not committed.
///
/// # Errors
/// Fails with a message for the operator if a shard that is unreachable or suspended may still have
/// a move. The moves of the other shards have been cancelled by then.
pub fn next_cancel_step(layouts: &Layouts) -> Result<Step, String> {
    let known = merged(layouts)?;
    let ids = Vec::from_iter(known.members.iter().map(|member| member.id));
    let cancel = |Layout { moves, .. }: &mut Layout| {
        moves.plan.clear();
        moves.failure = None;
    };
    let next = first_change(layouts, cancel)
        .or_else(|| reopen(layouts, &ids))
        .or_else(|| end_abandoned_import(layouts));
    if let Some(next) = next {
        return Ok(Step::Store(next));
    }

    // An attempt whose other shard is unreachable stays recorded until that shard returns or is
    // removed, so do not wait for it.
    let is_busy = |Layout { moves, .. }: &&Layout| {
        !moves.leftovers.is_empty()
            || moves.export.as_ref().is_some_and(|it| layouts.contains_key(&it.transfer.to))
            || moves.import.as_ref().is_some_and(|it| layouts.contains_key(&it.from))
    };
    if let Some(busy) = layouts.values().find(is_busy) {
        layouts.values().try_for_each(require_active)?;
        return Ok(Step::Wait(busy.describe_work()));
    }
    for member in known.current_members().filter(|it| !layouts.contains_key(&it.id)) {
        require_no_slots(member.id, layouts, &known)
            .map_err(|why| format!("the moves of the other shards are cancelled, but {why}"))?;
    }
    Ok(Step::Done)
}

/// Returns the next layout on the way to undoing the unfinished removals of the shards `ids`, or
/// `None` if there is nothing to change. A removal that has committed is completed instead. A shard
/// stays closed while any other shard is unreachable, because that one may have recorded the commit.
pub fn reopen(layouts: &Layouts, ids: &[ShardId]) -> Option<Layout> {
    let known = merged(layouts).ok()?;
    let departures = |id: ShardId| {
        layouts.values().filter_map(move |layout| layout.moves.departures.get(&id).copied())
    };
    ids.iter().filter(|id| departures(**id).next().is_some()).find_map(|id| {
        if let Some(next) = catch_up(layouts, &known) {
            return Some(next);
        }
        if known.current_members().any(|it| it.id != *id && !layouts.contains_key(&it.id)) {
            return None;
        }
        let may_commit = departures(*id).any(|it| it != Departure::Reopening);
        first_change(layouts, |Layout { moves, .. }| match moves.departures.get_mut(id) {
            Some(departure) if may_commit => *departure = Departure::Reopening,
            Some(_) | None => _ = moves.departures.remove(id),
        })
    })
}

/// Returns an overview with the newest entry of each shard and the newest owner of each slot.
fn merged(layouts: &Layouts) -> Result<Layout, String> {
    let mut known = layouts.values().next().ok_or("no shard is reachable")?.clone();
    layouts.values().for_each(|layout| known.merge(layout));
    Ok(known)
}

/// Returns the next revision of the first layout on which `change` has an effect.
///
/// The shard with the lowest number comes last. Commands usually run there, and can be repeated for
/// as long as that shard lists the leaving one.
fn first_change(layouts: &Layouts, change: impl Fn(&mut Layout)) -> Option<Layout> {
    layouts.values().rev().find_map(|old| {
        let mut new = old.clone();
        change(&mut new);
        (new != *old).then(|| new.next(new.stage))
    })
}

/// Returns the next layout that tells a shard about newer owners of slots, and after that about the
/// removals that have committed.
fn catch_up(layouts: &Layouts, known: &Layout) -> Option<Layout> {
    let learn_removals = |layout: &mut Layout| {
        for removed in known.members.iter().filter(|member| member.is_removed) {
            if layout.member(removed.id).is_some_and(|member| !member.is_removed) {
                layout.learn(removed);
            }
        }
    };
    first_change(layouts, |layout| layout.learn_grants(known.slots.grants()))
        .or_else(|| first_change(layouts, learn_removals))
}

/// Fails if the shard `id` owns slots, or is unreachable and has not confirmed a move to it or may
/// have taken back slots that are missing elsewhere.
fn require_no_slots(id: ShardId, layouts: &Layouts, known: &Layout) -> Result<(), String> {
    let owned = known.slots.slots_of(id);
    if layouts.contains_key(&id) {
        return owned.is_empty().ok_or_else(|| {
            format!(
                "cannot remove shard {id}, because it has received slots in the meantime: repeat \
                 this command to move them away"
            )
        });
    }
    let exports = layouts.values().filter_map(|layout| layout.moves.handed_over());
    let exports = exports.filter(|export| export.transfer.to == id);
    let in_transit = Slots::from_iter(exports.flat_map(|it| it.transfer.slots.ranges()).copied());
    let others = layouts.values().fold(&owned - &in_transit, |all, it| &all | &it.moves.missing);
    let effects = [
        (&in_transit, "return to their previous shard, without any writes since they moved"),
        (&others, "lose all their keys"),
    ];
    let effects = effects.into_iter().filter(|(slots, _)| !slots.is_empty());
    let effects =
        Vec::from_iter(effects.map(|(slots, effect)| format!("{} {effect}", slots.describe())));
    effects.is_empty().ok_or_else(|| {
        format!(
            "shard {id} is unreachable and may have slots: start it or restore its backup, and repeat \
             this command. If it is permanently lost, run `store shards remove {id} --accept-loss`, \
             with which {}",
            effects.join(", and ")
        )
    })
}

/// Returns the next layout of a shard whose import has been called off or forgotten by its source.
/// The source normally ends the import itself, but may be unable to reach the target.
fn end_abandoned_import(layouts: &Layouts) -> Option<Layout> {
    let is_abandoned = |import: &Import| {
        layouts.get(&import.from).is_some_and(|source| {
            let is_same = |export: &Export| export.epoch >= import.epoch;
            let moves = &source.moves;
            source.stage == Stage::Active
                && (moves.is_export_called_off() || !moves.export.as_ref().is_some_and(is_same))
        })
    };
    first_change(layouts, |Layout { moves, .. }| {
        if moves.import.as_ref().is_some_and(is_abandoned) {
            moves.end_import();
        }
    })
}

/// Returns the next layout on the way to serving `orphans`, the slots of lost shards, as empty
/// slots. They go to the staying shard with the fewest slots, where they are missing at first.
fn inherit(staying: &Layouts, known: &Layout, orphans: &Slots) -> Option<Layout> {
    if orphans.is_empty() {
        let mut heirs = staying.values().filter(|layout| !layout.moves.missing.is_empty());
        let next = heirs.find_map(|layout| restore::accept_loss(layout, staying.values()))?;
        return Some(next.next(next.stage));
    }
    let heir = staying.values().min_by_key(|layout| layout.held_slots().count())?;
    let mut next = heir.next(heir.stage);
    // Add 2, because a source takes slots back at its attempt's epoch plus 1.
    next.slots.grant(orphans, heir.own, known.last_epoch() + 2);
    next.moves.mark_missing(orphans);
    Some(next)
}

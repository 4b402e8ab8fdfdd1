//! Plans slot moves, records each plan in the [`Layout`] of its *source*, the shard that gives the
//! slots away, and waits for the moves to finish. A plan is a list of [`Transfer`]s, each of which
//! names some slots and their target shard.
//!
//! The shards' leaders execute the plans, so the operator's command can be interrupted at any time.
//! When the command is repeated, it waits for the moves in progress, and then plans the remaining
//! ones.

use std::collections::BTreeMap;
use std::time::{Duration, Instant};

use model::shards::balance::{self, Holdings, Plans};
use model::shards::{Layout, SLOTS, ShardId, SlotRange, Slots, Stage, Transfer};

use super::deployment::Deployment;
use crate::operator::query;
use crate::output::shards::describe_move;
use crate::output::{CommandResult, Failure, say};

/// How often the shards are asked whether their moves have ended.
const POLL_INTERVAL: Duration = Duration::from_millis(100);

/// The minimum interval between progress reports.
const PROGRESS_INTERVAL: Duration = Duration::from_secs(1);

/// The command stops waiting for the moves once a shard has been unreachable for this long.
const MAX_OUTAGE: Duration = Duration::from_secs(60);

type Layouts = BTreeMap<ShardId, Layout>;

/// The desired distribution of the slots among the shards.
#[derive(Clone, Debug)]
pub enum Goal {
    /// All shards have the same number of slots.
    Even,
    /// Like `Even`, but only if a shard has no slots, or if an earlier move is in progress or has
    /// failed. In all other cases nothing moves, which preserves a distribution that an operator
    /// has chosen.
    NoEmptyShard,
    /// The listed shards own no slots.
    Drained(Vec<ShardId>),
    /// The transfer's target owns all of the transfer's slots.
    Gathered(Transfer),
}

impl Goal {
    /// Plans the transfers that reach this goal. `is_resumed` is whether the command found an
    /// earlier move in progress or failed.
    fn plan(&self, holdings: &Holdings, is_resumed: bool) -> Plans {
        match self {
            Goal::NoEmptyShard if !is_resumed && !holdings.values().any(Slots::is_empty) => {
                Plans::new()
            }
            Goal::Even | Goal::NoEmptyShard => balance::even_out(holdings),
            Goal::Drained(leaving) => balance::drain(holdings, leaving),
            Goal::Gathered(Transfer { to, slots }) => balance::gather(holdings, slots, *to),
        }
    }
}

impl Deployment {
    /// Prints the moves that would reach `goal`, assuming that `added` new shards have joined.
    ///
    /// # Errors
    /// Fails if a shard is unreachable or does not serve all of its slots, or if slots are moving.
    pub fn preview(&self, goal: &Goal, added: usize) -> CommandResult {
        let mut holdings = match self.status()?.shards.is_empty() {
            true => Holdings::from([(1, Slots::from_iter([SlotRange::ALL]))]),
            false => {
                let layouts = self.read_needed(goal)?;
                if layouts.values().any(|layout| !layout.moves.is_idle()) {
                    return Err(Failure::refused(
                        "cannot do a dry run while slots are moving: wait for the moves to finish, \
                         or run `store shards cancel`",
                    ));
                }
                holdings(&layouts)?
            }
        };
        let new_ids = Vec::from_iter((1..).filter(|id| !holdings.contains_key(id)).take(added));
        holdings.extend(new_ids.into_iter().map(|id| (id, Slots::default())));
        print_plans(&goal.plan(&holdings, false), "Would move");
        Ok(())
    }

    /// Moves slots to reach `goal`, and waits until the source shards have deleted their copies of
    /// the keys. Returns whether this call started any moves.
    ///
    /// # Errors
    /// Fails if a shard is unreachable, or if a move fails or is cancelled. Moves that have been
    /// recorded continue regardless.
    pub fn reach(&self, goal: &Goal) -> CommandResult<bool> {
        let layouts = self.read_needed(goal)?;
        let ids = Vec::from_iter(layouts.keys().copied());
        let is_resumed =
            layouts.values().any(|it| !it.moves.is_idle() || it.moves.failure.is_some());
        if matches!(goal, Goal::NoEmptyShard)
            && !is_resumed
            && layouts.values().all(|it| !it.slots.slots_of(it.own).is_empty())
        {
            return Ok(false);
        }
        // Let earlier moves finish first, so that the plan starts from a stable distribution.
        let plans = goal.plan(&holdings(&self.follow(&ids)?)?, is_resumed);
        print_plans(&plans, "Moving");
        // Also update the shards that give nothing away, to clear their earlier failures.
        for id in &ids {
            self.update(*id, |layout| {
                if !layout.moves.plan.is_empty() {
                    return Err(Failure::refused(
                        "another command is moving slots: wait for it to finish, and repeat this \
                         one",
                    ));
                }
                layout.moves.plan = plans.get(id).cloned().unwrap_or_default();
                layout.moves.failure = None;
                Ok(())
            })?;
        }
        if plans.is_empty() {
            return Ok(false);
        }
        say!(
            "The shards continue to move slots even if this command is interrupted. To stop them, \
             run `store shards cancel`."
        );

        let layouts = self.follow(&ids)?;
        let failures = layouts.values().filter_map(|layout| layout.moves.failure.clone());
        Failure::combine(failures.map(Failure::refused).collect())?;
        let has_arrived = |it: &Transfer| (&it.slots - &layouts[&it.to].held_slots()).is_empty();
        match plans.values().flatten().all(has_arrived) {
            true => Ok(true),
            false => Err(Failure::refused(
                "the move was cancelled: `store status` shows where the slots are",
            )),
        }
    }

    /// Cancels all transfers whose source has not yet logged the change of owner, and waits until
    /// they are undone. Returns whether any shard had a plan.
    ///
    /// # Errors
    /// Fails if a shard is unreachable. The transfers of the other shards are cancelled anyway.
    pub fn cancel(&self) -> CommandResult<bool> {
        let had_plan = std::cell::Cell::new(false);
        let cancel = |layout: &mut Layout| {
            had_plan.set(had_plan.get() | !std::mem::take(&mut layout.moves.plan).is_empty());
            layout.moves.failure = None;
            Ok(())
        };
        Failure::combine(self.ids().filter_map(|id| self.update(id, cancel).err()).collect())?;
        self.follow(&Vec::from_iter(self.ids())).map(|_| had_plan.get())
    }

    /// Reads the layouts of all shards. Skips an unreachable shard that `goal` drains, provided
    /// that the other shards serve all slots. That allows a shard that is down and has no slots to
    /// be removed.
    fn read_needed(&self, goal: &Goal) -> CommandResult<Layouts> {
        let mut layouts = Layouts::new();
        let mut skipped = None;
        for id in self.ids() {
            let is_leaving = matches!(goal, Goal::Drained(leaving) if leaving.contains(&id));
            match is_leaving.then(|| query::status(&self.hosts[&id])) {
                Some(Err(why)) => {
                    skipped = Some(format!(
                        "shard {id} is unreachable, and the other shards do not serve all slots: \
                         {why}"
                    ));
                }
                Some(Ok(_)) | None => _ = layouts.insert(id, self.read(id)?),
            }
        }
        match skipped.filter(|_| holdings(&layouts).is_err()) {
            Some(why) => Err(Failure::unreachable(why)),
            None => Ok(layouts),
        }
    }

    /// Waits until none of the shards `ids` is moving slots, and returns their layouts. Prints the
    /// progress in the meantime.
    fn follow(&self, ids: &[ShardId]) -> CommandResult<Layouts> {
        let (mut heard_at, mut printed_at) = (Instant::now(), Instant::now());
        let mut printed = Vec::new();
        loop {
            let layouts = ids.iter().map(|id| Ok((*id, self.read(*id)?)));
            match layouts.collect::<CommandResult<Layouts>>() {
                Ok(layouts) if layouts.values().all(|it| it.moves.is_idle()) => return Ok(layouts),
                Ok(layouts) => {
                    layouts.values().try_for_each(require_active)?;
                    heard_at = Instant::now();
                }
                Err(failure) if heard_at.elapsed() >= MAX_OUTAGE => return Err(failure),
                Err(_) => {}
            }
            if printed_at.elapsed() >= PROGRESS_INTERVAL
                && let Ok(status) = self.status()
            {
                let lines = Vec::from_iter(status.shards.iter().filter_map(describe_move));
                lines
                    .iter()
                    .filter(|line| !printed.contains(*line))
                    .for_each(|line| say!("{line}"));
                (printed, printed_at) = (lines, Instant::now());
            }
            std::thread::sleep(POLL_INTERVAL);
        }
    }
}

/// Fails if the shard is suspended.
fn require_active(layout: &Layout) -> CommandResult {
    match layout.stage {
        Stage::Suspended => Err(Failure::refused(format!(
            "shard {} is suspended because it was restored, recovered or replaced: run \
             `store shards form --readmit` first",
            layout.own
        ))),
        _ => Ok(()),
    }
}

/// Returns the slots that each active shard serves. Fails unless they add up to all slots.
fn holdings(layouts: &Layouts) -> CommandResult<Holdings> {
    layouts.values().try_for_each(require_active)?;
    let current = layouts.iter().filter(|(_, layout)| layout.stage == Stage::Active);
    let holdings = Holdings::from_iter(current.map(|(id, layout)| (*id, layout.held_slots())));
    match holdings.values().map(Slots::count).sum::<usize>() == usize::from(SLOTS) {
        true => Ok(holdings),
        false => Err(Failure::refused(
            "cannot move slots, because some are not being served: see the findings of \
             `store status`",
        )),
    }
}

fn print_plans(plans: &Plans, verb: &str) {
    if plans.is_empty() {
        say!("No slots need to move.");
    }
    for (from, transfers) in plans {
        for Transfer { to, slots } in transfers {
            let (count, plural) = (slots.count(), if slots.count() == 1 { "" } else { "s" });
            say!("{verb} {count} slot{plural} from shard {from} to shard {to}: {slots}");
        }
    }
}

//! Plans slot moves, records each plan in the [`Layout`] of its *source*, the shard that gives the
//! slots away, and waits for the moves to finish. A plan is a list of [`Transfer`]s, each of which
//! names some slots and their target shard.
//!
//! The shards' leaders execute the plans, so the operator's command can be interrupted at any time.
//! When the command is repeated, it waits for the moves in progress, and then plans the remaining
//! ones.

use std::time::{Duration, Instant};

use cluster::shards::describe_slots;
use model::item::Db;
pub use model::shards::balance::Goal;
use model::shards::balance::{self, Holdings, Layouts, Plans};
use model::shards::{Layout, ShardId, Slots, Transfer};

use super::deployment::Deployment;
use crate::operator::query;
use crate::output::shards::describe_moves;
use crate::output::{CommandResult, Failure, say};

/// How often the shards are asked whether their moves have ended.
pub(super) const POLL_INTERVAL: Duration = Duration::from_millis(100);

/// The minimum interval between progress reports.
const PROGRESS_INTERVAL: Duration = Duration::from_secs(1);

/// The command stops waiting for the moves once a shard has been unreachable for this long.
const MAX_OUTAGE: Duration = Duration::from_secs(60);

/// A command that has printed nothing for this long reports what it waits for.
const MAX_SILENCE: Duration = Duration::from_secs(3);

/// Prints what a command waits for, unless the wait is short.
pub(super) struct WaitNotice {
    since: Instant,
    printed: String,
}

impl WaitNotice {
    pub(super) fn new() -> Self {
        WaitNotice { since: Instant::now(), printed: String::new() }
    }

    /// Prints `reason` if it is new, and the last notice is not recent.
    pub(super) fn show(&mut self, reason: String) {
        if self.since.elapsed() >= MAX_SILENCE && reason != self.printed {
            say!("Waiting: {reason}");
            *self = WaitNotice { since: Instant::now(), printed: reason };
        }
    }
}

impl Deployment {
    /// Prints the moves that would reach `goal`, assuming that `added` new shards have joined.
    /// `spreads` is whether database 0 would first be spread if it is whole.
    ///
    /// # Errors
    /// Fails if a shard is unreachable or does not serve all of its slots, or if slots are moving.
    pub fn preview(&self, goal: &Goal, added: usize, spreads: bool) -> CommandResult {
        let (mut holdings, is_whole) = match self.status()?.shards.is_empty() {
            true => (Holdings::from([(1, Slots::all())]), true),
            false => {
                let layouts = self.read_needed(goal)?;
                if layouts.values().any(|layout| !layout.moves.is_idle()) {
                    return Err(Failure::refused(
                        "cannot do a dry run while slots are moving: wait for the moves to finish, \
                         or run `store shards cancel`",
                    ));
                }
                (holdings(&layouts)?, is_whole(&layouts))
            }
        };
        let new_ids = Vec::from_iter((1..).filter(|id| !holdings.contains_key(id)).take(added));
        holdings.extend(new_ids.into_iter().map(|id| (id, Slots::default())));
        if is_whole && spreads {
            say!("Would spread database 0 over the shards, which cannot be undone.");
        }
        let is_whole = is_whole && !spreads;
        print_plans(&goal.plan(&holdings, false, is_whole), is_whole, "Would move");
        Ok(())
    }

    /// Moves slots to reach `goal`, and waits until the source shards have deleted their copies of
    /// the keys. Returns whether this call started any moves.
    ///
    /// # Errors
    /// Fails if a shard is unreachable, or if a move fails or is cancelled. Moves that have been
    /// recorded continue regardless.
    pub fn reach(&self, goal: &Goal) -> CommandResult<bool> {
        self.reach_if(goal, |_| Ok(()))
    }

    /// Moves the whole database `db` to the shard `to`, like [`Deployment::reach`]. With
    /// `is_dry_run`, only prints the move.
    ///
    /// # Errors
    /// Also fails if the database is spread.
    pub fn move_database(&self, db: Db, to: ShardId, is_dry_run: bool) -> CommandResult<bool> {
        let check = |layout: &Layout| {
            if !layout.is_whole(db) {
                return Err(Failure::refused(
                    "database 0 is spread over the shards, and cannot move as a whole: move some \
                     of its slots with --slots or --key",
                ));
            }
            layout.forwards().ok_or_else(|| {
                Failure::refused(
                    "databases cannot move until all nodes of all shards run this release: finish \
                     the upgrade, and repeat this command",
                )
            })
        };
        let goal = Goal::Gathered(Transfer { to, slots: Slots::of_database(db) });
        self.read_needed(&goal)?.values().try_for_each(check)?;
        match is_dry_run {
            true => self.preview(&goal, 0, false).map(|()| false),
            false => self.reach_if(&goal, check),
        }
    }

    /// Like [`Deployment::reach`], but a shard gets a plan only while its layout passes `check`.
    fn reach_if(
        &self,
        goal: &Goal,
        check: impl Fn(&Layout) -> CommandResult,
    ) -> CommandResult<bool> {
        let layouts = self.read_needed(goal)?;
        let ids = Vec::from_iter(layouts.keys().copied());
        let is_resumed =
            layouts.values().any(|it| !it.moves.is_idle() || it.moves.failure.is_some());
        if matches!(goal, Goal::NoEmptyShard)
            && !is_resumed
            && layouts.values().all(|it| !it.slots.slots_of(it.own).hash_slots().is_empty())
        {
            return Ok(false);
        }
        // Let earlier moves finish first, so that the plan starts from a stable distribution.
        let mut layouts = self.follow(&ids)?;
        // Database 0 is spread as soon as one shard says so. The others may not have heard yet.
        let is_whole = is_whole(&layouts);
        layouts.values_mut().for_each(|layout| layout.is_whole = is_whole);
        layouts.values().try_for_each(&check)?;
        let plans = goal.plan(&holdings(&layouts)?, is_resumed, is_whole);
        // Each source checks its own plan too, but by then the plans of others may be running.
        let mut checks = plans.iter().map(|(id, plan)| layouts[id].check_targets(plan));
        checks.try_for_each(|check| check.map_err(Failure::refused))?;
        print_plans(&plans, is_whole, "Moving");
        // Also update the shards that give nothing away, to clear their earlier failures.
        for id in &ids {
            let plan = plans.get(id).cloned().unwrap_or_default();
            self.update(*id, |layout| {
                layout.is_whole &= is_whole;
                if !plan.is_empty() {
                    check(layout)?;
                }
                layout.start_moves(plan.clone()).map_err(Failure::refused)
            })?;
        }
        if plans.is_empty() {
            return Ok(false);
        }
        say!(
            "The shards continue the move even if this command is interrupted. To stop them, \
             run `store shards cancel`."
        );

        let layouts = self.follow(&ids)?;
        let failures = layouts.values().filter_map(|layout| layout.moves.failure.clone());
        Failure::combine(failures.map(Failure::refused).collect())?;
        let has_arrived = |it: &Transfer| (&it.slots - &layouts[&it.to].held_slots()).is_empty();
        match plans.values().flatten().all(has_arrived) {
            true => Ok(true),
            false => Err(Failure::refused(
                "the move was cancelled: `store status` shows where the slots and databases are",
            )),
        }
    }

    /// Waits until the sources of unfinished moves have taken back the slots that a restored or
    /// replaced target lacks, so that those slots are not reported as lost. Gives up after
    /// `timeout`.
    ///
    /// # Errors
    /// Fails if a shard is unreachable.
    pub fn await_returning_slots(&self, timeout: Duration) -> CommandResult {
        let deadline = Instant::now() + timeout;
        loop {
            let layouts: Vec<_> = self.ids().map(|id| self.read(id)).collect::<Result<_, _>>()?;
            let missing = layouts.iter().fold(Slots::default(), |all, it| &all | &it.moves.missing);
            let is_returning = layouts.iter().any(|it| {
                it.held_slots().overlaps(&missing)
                    || it.moves.handed_over().is_some_and(|it| it.transfer.slots.overlaps(&missing))
            });
            if !is_returning || Instant::now() >= deadline {
                return Ok(());
            }
            std::thread::sleep(POLL_INTERVAL);
        }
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
    pub(super) fn follow(&self, ids: &[ShardId]) -> CommandResult<Layouts> {
        let (mut heard_at, mut printed_at) = (Instant::now(), Instant::now());
        let mut printed = Vec::new();
        let mut notice = WaitNotice::new();
        let mut was_idle = false;
        loop {
            let layouts = ids.iter().map(|id| Ok((*id, self.read(*id)?)));
            match layouts.collect::<CommandResult<Layouts>>() {
                Ok(layouts) => {
                    let Some(busy) = layouts.values().find(|it| !it.moves.is_idle()) else {
                        // A whole move can fit between the reads of its target and its source, so
                        // only the next pass is sure to show its result.
                        if std::mem::replace(&mut was_idle, true) {
                            return Ok(layouts);
                        }
                        continue;
                    };
                    was_idle = false;
                    layouts
                        .values()
                        .try_for_each(balance::require_active)
                        .map_err(Failure::refused)?;
                    heard_at = Instant::now();
                    if printed.is_empty() {
                        notice.show(busy.describe_work());
                    }
                }
                Err(mut failure) if heard_at.elapsed() >= MAX_OUTAGE => {
                    failure.message +=
                        ". If the shard is permanently lost, remove it with `store shards remove`";
                    return Err(failure);
                }
                Err(failure) => notice.show(failure.message),
            }
            if printed_at.elapsed() >= PROGRESS_INTERVAL
                && let Ok(status) = self.status()
            {
                let lines = Vec::from_iter(describe_moves(&status.shards));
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

/// Returns whether database 0 is whole, which it is until the first shard has spread it.
pub(super) fn is_whole(layouts: &Layouts) -> bool {
    layouts.values().all(|layout| layout.is_whole)
}

pub(super) fn holdings(layouts: &Layouts) -> CommandResult<Holdings> {
    balance::holdings(layouts).map_err(Failure::refused)
}

fn print_plans(plans: &Plans, is_whole: bool, verb: &str) {
    if plans.is_empty() {
        say!("Nothing needs to move.");
    }
    for (from, transfers) in plans {
        for Transfer { to, slots } in transfers {
            if is_whole || slots.hash_slots() != *slots {
                say!("{verb} {} from shard {from} to shard {to}", describe_slots(slots, is_whole));
                continue;
            }
            let (count, plural) = (slots.count(), if slots.count() == 1 { "" } else { "s" });
            say!("{verb} {count} slot{plural} from shard {from} to shard {to}: {slots}");
        }
    }
}

//! Simulates the commands of `store shards`. The planners in [`model::shards`] choose each step, and
//! this module takes the place of the loops in `host/src/operator/shards` that carry the steps out.
//!
//! A command reads the layouts of all shards at one instant, and stores its step some time later with
//! a compare-and-set. Now and then it stalls in between for longer than a move takes.

use std::collections::{BTreeMap, VecDeque};

use model::commands::{LAYOUT_CHANGED, SET_LAYOUT};
use model::shards::balance::{Goal, Layouts, holdings, require_active};
use model::shards::removal::{self, Step};
use model::shards::{Layout, ShardId, Transfer};
use raft::Time;

use super::deployment::Deployment;
use crate::shards::form::{Operator, Progress};
use crate::shards::request::{Pending, command};

/// How long a command pauses while it waits for the shards, or before it is repeated.
const POLL_INTERVAL_US: Time = 100_000;

pub(super) struct Command {
    /// The command line, for the timeline.
    line: String,
    /// The cluster of each shard when the command started.
    directory: BTreeMap<ShardId, usize>,
    /// A shard that is running, but that the command's machine cannot reach.
    unreachable: Option<ShardId>,
    /// The shards that are removed together with a lost one, which keeps their addition from
    /// being completed.
    unfinished: Vec<ShardId>,
    phases: VecDeque<Phase>,
    wakes_at: Time,
    store: Option<Store>,
}

enum Phase {
    /// Waits until no slots are moving.
    Follow,
    /// Plans the transfers for a goal, as soon as no slots are moving.
    Plan(Goal),
    /// Gives a shard its plan.
    Start(ShardId, Vec<Transfer>),
    Remove {
        id: ShardId,
        accepts_loss: bool,
    },
    /// Undoes a removal that was refused for the given reason.
    Reopen(ShardId, String),
    Cancel,
    Form(Box<Operator>),
}

/// A compare-and-set of one shard's layout.
struct Store {
    cluster: usize,
    token: String,
    layout: String,
    pending: Option<Pending>,
}

impl Command {
    /// Starts `store shards move` or `store shards balance`.
    pub(super) fn reach(deployment: &mut Deployment, goal: Goal) -> Command {
        let line = match &goal {
            Goal::Gathered(Transfer { to, slots }) => format!("move --slots {slots} --to {to}"),
            _ => "balance".to_owned(),
        };
        Command::new(deployment, line, [Phase::Plan(goal)])
    }

    pub(super) fn cancel(deployment: &mut Deployment) -> Command {
        Command::new(deployment, "cancel".to_owned(), [Phase::Cancel])
    }

    pub(super) fn remove(
        deployment: &mut Deployment,
        id: ShardId,
        unreachable: Option<ShardId>,
        accepts_loss: bool,
    ) -> Command {
        let line = format!("remove {id} (accepts loss: {accepts_loss}, blind: {unreachable:?})");
        let mut command = Command::new(deployment, line, [Phase::Remove { id, accepts_loss }]);
        command.unreachable = unreachable;
        for (other, number) in command.directory.iter().filter(|_| accepts_loss) {
            if !deployment.network.clusters[*number].layout().is_some_and(Layout::is_established) {
                command.unfinished.push(*other);
            }
        }
        if command.snapshot(deployment).contains_key(&id) {
            command.phases.push_front(Phase::Plan(Goal::Drained(vec![id])));
        }
        command
    }

    /// Starts `store shards form --readmit`, which also adds the newcomer and installs the successor
    /// of a lost shard.
    pub(super) fn form(deployment: &mut Deployment, accepts_loss: bool) -> Command {
        let list = deployment.list();
        let line = format!("form {list:?} (accepts loss: {accepts_loss})");
        let mut operator = Operator::new(list);
        // The operator names the cluster of an unfinished addition again.
        let directory = deployment.directory();
        operator.shards =
            deployment.shards().filter(|it| directory.values().any(|of| of == it)).collect();
        operator.accepts_loss = accepts_loss;
        operator.replaces = deployment.successor.map(|(_, id)| id);
        Command::new(deployment, line, [Phase::Form(operator.into())])
    }

    fn new(deployment: &Deployment, line: String, phases: impl Into<VecDeque<Phase>>) -> Command {
        deployment.network.note(|| format!("$ store shards {line}"));
        let (directory, phases) = (deployment.directory(), phases.into());
        let (unreachable, unfinished) = (None, Vec::new());
        Command { line, directory, unreachable, unfinished, phases, wakes_at: 0, store: None }
    }

    /// Postpones the command's first step.
    pub(super) fn starting_at(self, wakes_at: Time) -> Command {
        Command { wakes_at, ..self }
    }

    pub(super) fn advance(&mut self, deployment: &mut Deployment) -> Progress {
        let progress = match self.try_advance(deployment) {
            Ok(()) if self.phases.is_empty() => Progress::Done,
            Ok(()) => return Progress::Working,
            Err(why) => Progress::Failed(why),
        };
        deployment.network.note(|| format!("`{}` ends: {progress:?}", self.line));
        progress
    }

    fn try_advance(&mut self, deployment: &mut Deployment) -> Result<(), String> {
        let network = &mut deployment.network;
        if network.now.mono_us < self.wakes_at {
            return Ok(());
        }
        if let Some(Phase::Form(operator)) = self.phases.front_mut() {
            match operator.advance(network.now, &mut network.clusters, &mut network.rng) {
                Progress::Working => {}
                Progress::Done => self.phases.clear(),
                Progress::Failed(why) => return Err(why),
            }
            return Ok(());
        }
        let Some(store) = &mut self.store else { return self.plan(deployment) };
        let cluster = &mut network.clusters[store.cluster];
        let Some(pending) = &store.pending else {
            let request = command(&[SET_LAYOUT, &store.token, &store.layout]);
            store.pending = cluster.submit(network.now, request, &mut network.rng);
            return cluster.is_running().ok_or_else(|| "a shard is down".to_owned());
        };
        let Some(reply) = pending.poll() else { return Ok(()) };
        self.store = None;
        match reply.strip_prefix('-') {
            Some(error) if error.trim_end() == LAYOUT_CHANGED => {}
            Some(error) => return Err(error.to_owned()),
            None => _ = self.phases.pop_front_if(|phase| matches!(phase, Phase::Start(..))),
        }
        Ok(())
    }

    /// Returns the layouts of the shards that the command can read.
    fn snapshot(&self, deployment: &Deployment) -> Layouts {
        let read = |(id, number): (&ShardId, &usize)| {
            let cluster = &deployment.network.clusters[*number];
            let is_reached = cluster.is_running() && self.unreachable != Some(*id);
            let layout = cluster.layout().filter(|it| is_reached && it.is_established())?;
            Some((*id, layout.clone()))
        };
        self.directory.iter().filter_map(read).collect()
    }

    /// Reads the layouts, and decides on the next step of the current phase.
    fn plan(&mut self, deployment: &mut Deployment) -> Result<(), String> {
        let layouts = self.snapshot(deployment);
        let step = self.next_step(&layouts)?;
        let network = &mut deployment.network;
        match step {
            Step::Store(next) => {
                // The step that commits a removal is the most delicate one to stall in.
                let count = |layout: &Layout| layout.current_members().count();
                let permille = if count(&next) < count(&layouts[&next.own]) { 400 } else { 100 };
                let longest_delay = if network.rng.chance(permille) { 800_000 } else { 10_000 };
                self.wakes_at = network.now.mono_us + network.rng.below(longest_delay);
                self.store = Some(Store {
                    cluster: self.directory[&next.own],
                    token: Layout::token(layouts.get(&next.own)),
                    layout: next.to_string(),
                    pending: None,
                });
            }
            Step::Wait(_) => self.wakes_at = network.now.mono_us + POLL_INTERVAL_US,
            Step::Done => {
                if let Some(Phase::Remove { id, .. }) = self.phases.pop_front() {
                    let removed = self.unfinished.iter().chain([&id]);
                    for number in removed.filter_map(|id| self.directory.get(id)) {
                        deployment.retire(*number);
                    }
                }
            }
        }
        Ok(())
    }

    fn next_step(&mut self, layouts: &Layouts) -> Result<Step, String> {
        let require_all_but = |optional: Option<ShardId>| {
            let is_required =
                |id: &&ShardId| Some(**id) != optional && !self.unfinished.contains(id);
            let mut required = self.directory.keys().filter(is_required);
            let absent = required.find(|id| !layouts.contains_key(id));
            absent.map_or(Ok(()), |id| Err(format!("shard {id} is unreachable")))
        };
        match &self.phases[0] {
            phase @ (Phase::Follow | Phase::Plan(_)) => {
                require_all_but(None)?;
                layouts.values().try_for_each(require_active)?;
                if let Some(busy) = layouts.values().find(|layout| !layout.moves.is_idle()) {
                    return Ok(Step::Wait(busy.describe_work()));
                }
                if let Phase::Plan(goal) = phase {
                    let starts = starts_for(goal, layouts)?;
                    let rest = self.phases.split_off(1);
                    self.phases.extend(starts.into_iter().chain([Phase::Follow]).chain(rest));
                }
                Ok(Step::Done)
            }
            Phase::Start(id, plan) => {
                require_all_but(None)?;
                let mut next = layouts[id].next(layouts[id].stage);
                next.start_moves(plan.clone())?;
                Ok(Step::Store(next))
            }
            &Phase::Remove { id, accepts_loss } => {
                require_all_but(Some(id))?;
                let leaving = [&[id], &self.unfinished[..]].concat();
                removal::next_step(layouts, &leaving, accepts_loss).or_else(|why| {
                    self.phases[0] = Phase::Reopen(id, why.clone());
                    Ok(Step::Wait(why))
                })
            }
            Phase::Reopen(id, why) => {
                require_all_but(Some(*id))?;
                let leaving = [&[*id], &self.unfinished[..]].concat();
                removal::reopen(layouts, &leaving).map(Step::Store).ok_or_else(|| why.clone())
            }
            Phase::Cancel => removal::next_cancel_step(layouts),
            Phase::Form(_) => unreachable!("`store shards form` reads the layouts itself"),
        }
    }
}

/// Returns the phases that give each source its plan for `goal`.
fn starts_for(goal: &Goal, layouts: &Layouts) -> Result<Vec<Phase>, String> {
    let holdings = holdings(layouts)?;
    if matches!(goal, Goal::Drained(leaving) if holdings.keys().all(|id| leaving.contains(id))) {
        return Err("no shard would stay".to_owned());
    }
    let plans = goal.plan(&holdings, false, layouts.values().all(|layout| layout.is_whole));
    plans.iter().try_for_each(|(id, plan)| layouts[id].check_targets(plan))?;
    Ok(plans.into_iter().map(|(id, plan)| Phase::Start(id, plan)).collect())
}

/// An operator who repeats a command until it succeeds.
#[derive(Default)]
pub(super) struct Persistence {
    command: Option<Command>,
    repeats_at: Time,
}

impl Persistence {
    /// Advances the command, after calling `start` if none is running. Returns whether it has just
    /// succeeded.
    pub(super) fn advance(
        &mut self,
        deployment: &mut Deployment,
        start: impl FnOnce(&mut Deployment) -> Command,
    ) -> bool {
        if deployment.network.now.mono_us < self.repeats_at {
            return false;
        }
        let progress = self.command.get_or_insert_with(|| start(deployment)).advance(deployment);
        if progress != Progress::Working {
            let repeats_at = deployment.network.now.mono_us + POLL_INTERVAL_US;
            *self = Persistence { command: None, repeats_at };
        }
        progress == Progress::Done
    }
}

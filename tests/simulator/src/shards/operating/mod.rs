//! Simulates concurrent operators who reshape a deployment, and repair it after shards are lost.
//!
//! Two operators run `store shards move`, `balance`, `cancel`, `remove` and `add` at the same time.
//! Their commands stall, are interrupted, and may be unable to reach a shard. A third operator takes
//! backups. Meanwhile hosts crash, standbys lag and links are cut, and now and then a *disaster*
//! destroys a shard, mostly in the middle of a move. Redis clients write, read and block at the load
//! balancers.
//!
//! These rules must hold:
//!
//! - Every acknowledged key stays in a live shard, unless a disaster has destroyed its last copy or
//!   an operator has accepted the loss of its slot.
//! - A set of backups that passes the check of `store backup` has every such key.
//! - Every request gets exactly one proper reply.
//! - Every disaster can be repaired, and all moves end. Afterward, every slot is served.
//!
//! | module | contents |
//! | --- | --- |
//! | `deployment` | which clusters count as shards, and what an operator can see of them |
//! | `commands` | the operators' commands, which carry out the steps of the production planners |
//! | `backups` | the operator who runs `store backup` |
//! | `disasters` | the loss of a shard, and the ways to repair it |
//! | `clients` | the Redis clients, and the checks of their replies |
//! | `ledger` | the keys that must survive |

mod backups;
mod clients;
mod commands;
mod deployment;
mod disasters;
mod ledger;

use model::shards::balance::Goal;
use model::shards::{ImportStage, Layout, ShardId, Slots, Transfer};
use raft::Time;

use super::cluster::Cluster;
use super::form::Progress;
use super::links::Cut;
use super::network::{Network, STEP_MS};
use super::{SETTLING_LIMIT_MS, ShardCounts, invariants, some_slots};
use crate::oracle::Violation;
use backups::Backups;
use clients::Clients;
use commands::{Command, Persistence};
use deployment::Deployment;
use disasters::Disaster;

/// The interval at which the ledger is compared with the shards' states.
const AUDIT_INTERVAL_US: Time = 100_000;

/// No shard is added to a deployment of this size.
const MAX_SHARDS: usize = 4;

/// Plays the scene.
pub(super) fn play(mut network: Network) -> Result<ShardCounts, Violation> {
    let has_standby = [(); 3].map(|()| network.rng.chance(500));
    let owners = network.rng.between(2, 3) as usize;
    let placement = network.place_evenly(owners);
    network.deploy(&has_standby, &placement, 4096);
    let mut scene = Scene {
        disasters_left: network.rng.below(3),
        deployment: Deployment::new(network),
        clients: Clients::default(),
        backups: Backups::default(),
        operators: [None, None],
        disaster: None,
        planned_disaster: None,
        has_faults: false,
        seen_layouts: Vec::new(),
    };
    (0..1_200 / STEP_MS).try_for_each(|_| scene.step())?;
    scene.act()?;
    scene.settle()?;
    Ok(scene.deployment.network.counts())
}

struct Scene {
    deployment: Deployment,
    clients: Clients,
    backups: Backups,
    operators: [Option<Command>; 2],
    /// The disaster that is being repaired. The next one waits for that.
    disaster: Option<Disaster>,
    /// When the next disaster strikes, and which cluster.
    planned_disaster: Option<(Time, usize)>,
    disasters_left: u64,
    has_faults: bool,
    /// The number of layouts of each cluster that the scene has reacted to.
    seen_layouts: Vec<usize>,
}

impl Scene {
    /// Lets the operators work under faults for a while, and then interrupts them.
    fn act(&mut self) -> Result<(), Violation> {
        self.has_faults = true;
        for _ in 0..self.deployment.network.rng.between(3_000, 7_000) / STEP_MS {
            self.operate();
            self.backups.advance(&mut self.deployment, self.disaster.is_some())?;
            self.step()?;
            self.inject_faults()?;
        }
        (self.has_faults, self.operators) = (false, [None, None]);
        let network = &mut self.deployment.network;
        network.note(|| "the faults end".to_owned());
        network.clusters.iter_mut().for_each(|cluster| cluster.heal());
        Ok(())
    }

    /// Completes or undoes what the operators have begun, and checks the result.
    fn settle(&mut self) -> Result<(), Violation> {
        self.await_that("a lost shard can be restored, recovered, replaced or removed", |scene| {
            scene.disaster.is_none()
        })?;
        self.complete_removals()?;
        while !self.is_idle() {
            // A shard that was cut off learns only now that it has been removed.
            self.await_that("the leaders finish or undo every move", |scene| {
                scene.is_idle() || !scene.deployment.suspended_outsiders().is_empty()
            })?;
            self.complete_removals()?;
        }
        self.persist("an interrupted addition can be completed", |it| Command::form(it, false))?;
        self.persist("an interrupted removal can be undone", Command::cancel)?;
        self.clients.finish();
        self.await_that("every request gets a reply", |scene| scene.clients.are_finished())?;
        self.await_that("the shards complete every move and upgrade", |scene| {
            let mut layouts = scene.deployment.live_clusters().filter_map(Cluster::layout);
            layouts.all(invariants::is_at_rest) && scene.deployment.is_current()
        })?;

        self.deployment.network.clusters.iter_mut().for_each(Cluster::rewind);
        let Deployment { network, ledger, .. } = &self.deployment;
        let shards = Vec::from_iter(self.deployment.shards().map(|it| &network.clusters[it]));
        invariants::check_at_rest(&shards)?;
        ledger.check_served(&shards)?;
        self.clients.check_jobs(&self.deployment)
    }

    /// Repeats each removal that was interrupted after its commit and has left its shard suspended
    /// in the middle of a move. Then stops that shard, as the command tells the operator to.
    fn complete_removals(&mut self) -> Result<(), Violation> {
        for (number, id) in self.deployment.suspended_outsiders() {
            // The number may belong to another shard by now, which proves that all have caught up.
            if !self.deployment.directory().contains_key(&id) {
                self.persist("an interrupted removal can be completed", |deployment| {
                    Command::remove(deployment, id, None, false)
                })?;
            }
            self.deployment.retire(number);
        }
        Ok(())
    }

    fn is_idle(&mut self) -> bool {
        let clusters = &self.deployment.network.clusters;
        let is_idle = |number: usize| clusters[number].layout().is_none_or(|it| it.moves.is_idle());
        self.deployment.is_current() && self.deployment.shards().all(is_idle)
    }

    /// Repeats a command until it succeeds.
    fn persist(
        &mut self,
        rule: &'static str,
        start: impl Fn(&mut Deployment) -> Command,
    ) -> Result<(), Violation> {
        let mut persistence = Persistence::default();
        self.await_that(rule, |scene| persistence.advance(&mut scene.deployment, &start))
    }

    fn await_that(
        &mut self,
        rule: &'static str,
        mut holds: impl FnMut(&mut Scene) -> bool,
    ) -> Result<(), Violation> {
        for _ in 0..SETTLING_LIMIT_MS / STEP_MS {
            if holds(self) {
                return Ok(());
            }
            self.step()?;
        }
        Err(Violation::new(rule, self.deployment.describe()))
    }

    /// Starts, advances and interrupts the operators' commands.
    fn operate(&mut self) {
        for index in 0..self.operators.len() {
            let deployment = &mut self.deployment;
            let Some(command) = &mut self.operators[index] else {
                if deployment.network.rng.chance(6) {
                    self.start_command(index);
                }
                continue;
            };
            if command.advance(deployment) != Progress::Working || deployment.network.rng.chance(1)
            {
                self.operators[index] = None;
            }
        }
    }

    fn start_command(&mut self, index: usize) {
        let deployment = &mut self.deployment;
        let known = deployment.overview();
        let ids = Vec::from_iter(known.current_members().map(|member| member.id));
        let is_empty = |id: &ShardId| known.slots.slots_of(*id).is_empty();
        let rng = &mut deployment.network.rng;
        let (any, empty) = (*rng.pick(&ids), ids.iter().copied().find(is_empty));
        let databases = if rng.chance(300) { Slots::of_database(1) } else { Slots::default() };
        let slots = &some_slots(rng) | &databases;
        let gather = |to| Goal::Gathered(Transfer { to, slots });
        self.operators[index] = Some(match (rng.below(12), empty) {
            // One operator removes an empty shard while the other moves slots to it.
            (0..3, Some(id)) => {
                let unreachable = rng.chance(700).then_some(id);
                let at = deployment.network.now.mono_us + rng.below(150_000);
                let mover = Command::reach(deployment, gather(id)).starting_at(at);
                self.operators[1 - index] = Some(mover);
                Command::remove(deployment, id, unreachable, false)
            }
            (3, _) if ids.len() > 2 => {
                let unreachable = rng.chance(200).then_some(any);
                Command::remove(deployment, any, unreachable, false)
            }
            (4, _) => Command::cancel(deployment),
            (5, _) => Command::reach(deployment, Goal::Even),
            (6 | 7, _) if ids.len() < MAX_SHARDS => {
                deployment.prepare_addition();
                Command::form(deployment, false)
            }
            _ => Command::reach(deployment, gather(any)),
        });
    }

    fn step(&mut self) -> Result<(), Violation> {
        let deployment = &mut self.deployment;
        self.clients.send(deployment);
        deployment.network.links.are_lossy = self.has_faults;
        deployment.network.step(&mut |_, _| Ok(()))?;
        self.clients.receive(deployment)?;
        if deployment.network.now.mono_us.is_multiple_of(AUDIT_INTERVAL_US) {
            deployment.audit()?;
            deployment.restart_added_shards();
        }
        self.disaster.take_if(|disaster| disaster.advance(deployment));
        deployment.stop_removed_shards();
        Ok(())
    }

    fn inject_faults(&mut self) -> Result<(), Violation> {
        self.seen_layouts.resize(self.deployment.network.clusters.len(), 1);
        let shards = Vec::from_iter(self.deployment.shards());
        for &number in &shards {
            let layouts = &self.deployment.network.clusters[number].layouts;
            let seen = std::mem::replace(&mut self.seen_layouts[number], layouts.len());
            if let Some(Some(layout)) = layouts[seen..].last().cloned() {
                self.react(number, &layout);
            }
        }
        let network = &mut self.deployment.network;
        let (now_us, any) = (network.now.mono_us, *network.rng.pick(&shards));
        match network.rng.below(3_000) {
            0 | 1 => network.strike(any),
            2 => _ = self.planned_disaster.get_or_insert((now_us, any)),
            _ => {}
        }

        let is_due = |(at, _): &mut (Time, usize)| *at <= now_us && self.deployment.is_current();
        if let Some((_, victim)) = self.planned_disaster.take_if(is_due)
            && self.disaster.is_none()
            && self.disasters_left > 0
        {
            self.disaster = Disaster::strike(victim, &mut self.deployment, &mut self.backups)?;
            self.disasters_left -= u64::from(self.disaster.is_some());
        }
        Ok(())
    }

    /// Aims faults and backups at the step of a move that the cluster `number` has just recorded.
    fn react(&mut self, number: usize, layout: &Layout) {
        let target = layout.moves.handed_over().and_then(|it| layout.member(it.transfer.to));
        if let Some(target) = target.and_then(|member| self.deployment.cluster_of(member)) {
            self.disturb_handover(number, target);
        }
        let network = &mut self.deployment.network;
        let now_us = network.now.mono_us;
        if network.rng.chance(100) {
            self.backups.take(&mut network.clusters[number]);
        }
        if network.rng.chance(15) {
            network.strike(number);
        }

        // The target's standby falls behind before the activation. A target whose standby is behind
        // is the most delicate one to lose.
        let stage = layout.moves.import.as_ref().map(|import| import.stage);
        if stage == Some(ImportStage::Copying) && network.rng.chance(500) {
            let start = now_us + network.rng.below(30_000);
            let end = start + network.rng.between(300_000, 1_500_000);
            network.clusters[number].isolate_standby(start..end);
        }
        if stage == Some(ImportStage::Serving)
            && network.clusters[number].has_lagging_standby()
            && network.rng.chance(700)
        {
            self.planned_disaster = Some((now_us + network.rng.between(30_000, 200_000), number));
        }
        let permille = match stage {
            Some(ImportStage::Serving) => 100,
            Some(ImportStage::Prepared) => 60,
            _ if layout.moves.export.is_some() => 30,
            _ => 5,
        };
        if network.rng.chance(permille) {
            let longest_delay = *network.rng.pick(&[10_000, 200_000]);
            let at = now_us + network.rng.below(longest_delay);
            self.planned_disaster.get_or_insert((at, number));
        }
    }

    /// Sometimes breaks paths from the cluster `source` to the cluster `target`, to which it has just
    /// handed slots over.
    fn disturb_handover(&mut self, source: usize, target: usize) {
        let network = &mut self.deployment.network;
        let [site, peer] = [source, target].map(|it| network.clusters[it].site.number);
        let (now_us, peer, cuts) = (network.now.mono_us, Some(peer), &mut network.links.cuts);
        match (network.rng.below(100), network.clusters[source].master()) {
            // Only the master loses its path, but for the rest of the run.
            (0..10, Some(host)) if cuts.iter().all(|cut| cut.until < Time::MAX) => {
                cuts.push(Cut { site, host: Some(host), peer, until: Time::MAX });
                network.note(|| format!("the master of cluster {source} loses cluster {target}"));
            }
            // The source is lost before the target hears of the handover, but after an operator has
            // told the other shards about it.
            (10..14, _) => {
                cuts.push(Cut { site, host: None, peer, until: now_us + 300_000 });
                network.note(|| format!("cluster {source} loses cluster {target}"));
                self.operators[0] = Some(Command::form(&mut self.deployment, false));
                self.planned_disaster = Some((now_us + 200_000, source));
            }
            _ => {}
        }
    }
}

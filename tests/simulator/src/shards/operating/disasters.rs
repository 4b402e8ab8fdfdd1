//! Destroys a shard, and simulates the operator who repairs the deployment in one of four ways:
//!
//! - Recover the shard's standby, and readmit it.
//! - Restore the shard's newest backup, and readmit it.
//! - Let its hosts start with empty disks, and run `store shards form --replace`.
//! - Remove it with `--accept-loss`.
//!
//! The operator then accepts the loss of any slots that are still missing. Unless its hosts have been
//! reused, the original may start again from its old disks, and must not serve.

use model::settings::CLUSTER_ENABLED;
use model::shards::{Layout, ShardId, Slots, Stage};
use raft::Time;

use super::backups::Backups;
use super::commands::{Command, Persistence};
use super::deployment::Deployment;
use crate::oracle::Violation;
use crate::shards::disk::Checkpoint;
use crate::shards::links::Cut;
use crate::shards::site::Site;

/// How long an original runs. A shard may serve without having heard from the others once
/// [`SHARD_START_TIMEOUT`](model::limits::SHARD_START_TIMEOUT) has passed, so this must be shorter.
const ORIGINAL_RUNS_US: Time = 2_500_000;

pub(super) struct Disaster {
    victim: usize,
    shard: ShardId,
    phase: Phase,
    /// When the operator begins the repair.
    noticed_at: Time,
    operator: Persistence,
    /// When the original stops again, if it has been started.
    original_stops_at: Option<Time>,
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum Phase {
    /// The empty cluster with this number serves as an ordinary cluster until another shard greets
    /// it. Without `cluster-enabled`, nothing can prevent that, so clients stay away until then.
    AwaitingGreeting(usize),
    Forming,
    Removing,
    AcceptingLoss,
    Repaired,
}

impl Disaster {
    /// Destroys the cluster `victim`, provided that it is an active shard and not the only one.
    pub(super) fn strike(
        victim: usize,
        deployment: &mut Deployment,
        backups: &mut Backups,
    ) -> Result<Option<Disaster>, Violation> {
        let directory = deployment.directory();
        let is_active = |number: &usize| {
            deployment.network.clusters[*number]
                .layout()
                .is_some_and(|it| it.stage == Stage::Active)
        };
        let shard = directory.iter().find(|(_, number)| **number == victim && is_active(number));
        let has_others = directory.values().filter(|it| is_active(it)).count() > 1;
        let Some((&shard, _)) = shard.filter(|_| has_others) else { return Ok(None) };
        deployment.audit()?;
        deployment.live.remove(&victim);
        deployment.has_had_disaster = true;

        let Deployment { network, ledger, live, .. } = deployment;
        let (rng, cluster) = (&mut network.rng, &network.clusters[victim]);
        let copy = match rng.below(10) {
            0..5 if cluster.site.has_standby => cluster.recover(rng),
            0..3 | 5 | 6 => backups.newest.get(&victim).cloned(),
            _ => None,
        };
        let survivors = Vec::from_iter(live.iter().map(|number| &network.clusters[*number]));
        ledger.note_disaster(cluster, &survivors, copy.as_ref().map(|it| it.load(rng).0).as_ref());
        let (old_site, skew_ms) = (cluster.site, cluster.skew_ms);
        network.stop(victim);

        let mut noticed_at = network.now.mono_us + network.rng.below(800_000);
        let new_site = Site { has_standby: network.rng.chance(500), ..network.new_site() };
        let (successor, phase) = match (copy, network.rng.below(4)) {
            (Some(copy), 0) => (Some(deployment.start(old_site, &copy)), Phase::Forming),
            (Some(copy), _) => (Some(deployment.start(new_site, &copy)), Phase::Forming),
            (None, 0) => {
                let empty = deployment.start(old_site, &Checkpoint::default());
                (Some(empty), Phase::AwaitingGreeting(empty))
            }
            (None, 1) => {
                let mut state = Checkpoint::default();
                state.options.insert(CLUSTER_ENABLED.to_owned(), "true".to_owned());
                let empty = deployment.start(old_site, &state);
                deployment.exposed.insert(empty);
                // The option must work before any greeting arrives.
                noticed_at += 1_000_000;
                let cut = Cut { site: old_site.number, host: None, peer: None, until: noticed_at };
                deployment.network.links.cuts.push(cut);
                (Some(empty), Phase::Forming)
            }
            (None, _) => (None, Phase::Removing),
        };
        if let Some(successor) = successor {
            deployment.network.clusters[successor].skew_ms = skew_ms;
            let backup = backups.newest.get(&victim).cloned();
            backups.newest.extend(backup.map(|backup| (successor, backup)));
        }
        let successor = successor.filter(|_| phase == Phase::Forming);
        deployment.successor = successor.map(|cluster| (cluster, shard));
        let operator = Persistence::default();
        Ok(Some(Disaster { victim, shard, phase, noticed_at, operator, original_stops_at: None }))
    }

    /// Advances the repair. Returns whether it is complete.
    pub(super) fn advance(&mut self, deployment: &mut Deployment) -> bool {
        let now_us = deployment.network.now.mono_us;
        if self.original_stops_at.take_if(|at| *at <= now_us).is_some() {
            deployment.network.stop(self.victim);
        }
        match self.phase {
            _ if now_us < self.noticed_at => {}
            Phase::AwaitingGreeting(empty) => {
                if deployment.network.clusters[empty].keystore().settings().is_vacant() {
                    deployment.exposed.insert(empty);
                    deployment.successor = Some((empty, self.shard));
                    (self.phase, self.noticed_at) = (Phase::Forming, now_us + 300_000);
                } else if deployment.directory().get(&self.shard) != Some(&self.victim) {
                    // Another operator has removed the shard, so no greeting will arrive.
                    deployment.retire(empty);
                    self.phase = Phase::AcceptingLoss;
                }
            }
            Phase::Forming | Phase::Removing => {
                let (shard, removes) = (self.shard, self.phase == Phase::Removing);
                let start = |it: &mut Deployment| match removes {
                    true => Command::remove(it, shard, None, true),
                    false => Command::form(it, false),
                };
                // Another operator may complete the removal, and give the number to a new shard.
                let is_removed = removes
                    && deployment.directory().get(&shard).is_some_and(|it| *it != self.victim);
                if is_removed
                    || self.retire_needless_copy(deployment)
                    || self.operator.advance(deployment, start)
                {
                    (self.phase, self.operator) = (Phase::AcceptingLoss, Persistence::default());
                    deployment.successor = None;
                    self.start_original(deployment);
                }
            }
            Phase::AcceptingLoss => self.accept_loss(deployment),
            Phase::Repaired => {}
        }
        self.phase == Phase::Repaired && self.original_stops_at.is_none()
    }

    /// Gives up the lost shard's copy if another operator has removed that shard, and returns whether
    /// that is so. `store shards form` would refuse the copy as a new shard, because it has keys.
    fn retire_needless_copy(&self, deployment: &mut Deployment) -> bool {
        let Some((copy, _)) = deployment.successor else { return false };
        let cluster = &deployment.network.clusters[copy];
        let is_needless = cluster.layout().is_some_and(|it| it.stage == Stage::Suspended)
            && !deployment.directory().contains_key(&self.shard)
            && cluster.keystore().size(0).items > 0;
        if is_needless {
            deployment.retire(copy);
        }
        is_needless
    }

    fn start_original(&mut self, deployment: &mut Deployment) {
        let network = &mut deployment.network;
        let site = network.clusters[self.victim].site;
        if network.locate(site.hosts()[0].client).is_none() && network.rng.chance(600) {
            network.note(|| format!("cluster {} starts again", self.victim));
            network.clusters[self.victim].restart(network.now, &mut network.rng);
            // Cut the original's links, so that it elects a leader before it reaches another shard.
            if network.rng.chance(700) {
                let until = network.now.mono_us + network.rng.between(500_000, 1_500_000);
                network.links.cuts.push(Cut { site: site.number, host: None, peer: None, until });
            }
            self.original_stops_at = Some(network.now.mono_us + ORIGINAL_RUNS_US);
        }
    }

    /// Repeats `store shards form --accept-loss` until no slot is missing or in transit.
    fn accept_loss(&mut self, deployment: &mut Deployment) {
        let (mut missing, mut in_transit) = (Slots::default(), Slots::default());
        // A cluster that was removed without its knowledge is suspended, and never ends its move.
        let layouts = deployment.live_clusters().filter_map(|it| it.layout());
        for Layout { moves, .. } in layouts.filter(|it| it.stage != Stage::Suspended) {
            missing = &missing | &moves.missing;
            if let Some(export) = moves.handed_over() {
                in_transit = &in_transit | &export.transfer.slots;
            }
        }
        // A source may still take back the slots in transit, so their keys are not lost.
        deployment.ledger.accept_loss(&(&missing - &in_transit));
        if self.operator.advance(deployment, |it| Command::form(it, true))
            && missing.is_empty()
            && in_transit.is_empty()
        {
            self.phase = Phase::Repaired;
        }
    }
}

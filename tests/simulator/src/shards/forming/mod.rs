//! Simulates the setup of a deployment.
//!
//! Two operators try to join three clusters into a deployment at the same time, with different lists
//! of clusters, and are interrupted at random. Clients send commands for arbitrary keys to arbitrary
//! clusters, especially just after an operator has requested a layout change. Leaders are cut off,
//! often while such a change is in their logs.
//!
//! After the faults end, one operator must be able to complete the setup. One shard is then
//! restored from a backup while the original is still running, and finally replaces the original.

mod clients;

use model::shards::Stage;

use super::disk::Checkpoint;
use super::form::{Operator, Progress};
use super::network::{Network, STEP_MS};
use super::{SETUP_LIMIT_MS, ShardCounts, invariants};
use crate::oracle::Violation;
use crate::rng::Rng;
use clients::{Clients, KEYS};

/// The lists of clusters that operators may give. The first two entries list every cluster that
/// comes first in any list, so repeating those two resolves every unfinished setup.
const LISTS: [&[usize]; 4] = [&[0, 1, 2], &[1, 0, 2], &[0, 2, 1], &[0, 1]];

/// Plays the scene.
pub(super) fn play(mut network: Network) -> Result<ShardCounts, Violation> {
    for _ in 0..3 {
        network.start(network.new_site(), &Checkpoint::default());
    }
    let mut scene = Scene { network, clients: Clients::default(), has_faults: true };
    scene.compete()?;
    scene.has_faults = false;
    scene.complete(&LISTS[..2])?;
    scene.wait(200)?;
    scene.restore()?;
    Ok(ShardCounts { replies: scene.clients.checked, ..scene.network.counts() })
}

struct Scene {
    network: Network,
    clients: Clients,
    has_faults: bool,
}

impl Scene {
    /// Lets two operators work at the same time, and replaces each one from time to time.
    fn compete(&mut self) -> Result<(), Violation> {
        let start = |rng: &mut Rng| {
            let mut operator = Operator::new(rng.pick(&LISTS).to_vec());
            operator.grows = rng.chance(100);
            operator
        };
        let mut operators = [start(&mut self.network.rng), start(&mut self.network.rng)];
        let count = self.network.rng.between(1, 2) as usize;
        for _ in 0..self.network.rng.between(500, 4_000) / STEP_MS {
            for operator in &mut operators[..count] {
                if self.operate(operator) != Progress::Working || self.network.rng.chance(5) {
                    *operator = start(&mut self.network.rng);
                }
            }
            self.step()?;
        }
        Ok(())
    }

    /// Repeats the setup with each of `lists` in turn, until one of them is a deployment.
    fn complete(&mut self, lists: &[&[usize]]) -> Result<(), Violation> {
        let mut attempts = lists.iter().cycle().map(|list| Operator::new(list.to_vec()));
        let mut operator = attempts.next().expect("there is a list");
        let mut refusal = String::new();
        for _ in 0..SETUP_LIMIT_MS / STEP_MS {
            match self.operate(&mut operator) {
                Progress::Working => {}
                Progress::Done => return Ok(()),
                Progress::Failed(why) => {
                    refusal = why;
                    operator = attempts.next().expect("the lists repeat");
                }
            }
            self.step()?;
        }
        Err(Violation::new("an interrupted setup of shards can be completed", refusal))
    }

    /// Restores a shard while the original is running, and then replaces the original.
    fn restore(&mut self) -> Result<(), Violation> {
        let original = self.network.rng.below(3) as usize;
        let backup = self.network.clusters[original].backup();
        self.network.start(self.network.new_site(), &backup);
        self.wait(1_000)?;
        self.network.stop(original);
        self.complete(&[&[0, 1, 2].map(|number| if number == original { 3 } else { number })])?;
        self.wait(100)?;
        match self.network.clusters[3].layout().map(|layout| layout.stage) {
            Some(Stage::Active) => Ok(()),
            stage => Err(Violation::new("a readmitted shard serves", format!("it is {stage:?}"))),
        }
    }

    /// Advances `operator`. A change of a layout attracts both client writes and faults.
    fn operate(&mut self, operator: &mut Operator) -> Progress {
        let Scene { network: Network { rng, now, clusters, .. }, clients, has_faults } = self;
        let progress = operator.advance(*now, clusters, rng);
        if let Some(changing) = operator.take_changing().filter(|_| *has_faults) {
            let cluster = &mut clusters[changing];
            if rng.chance(500) {
                clients.send(*now, cluster, rng);
            }
            if rng.chance(100) {
                cluster.isolate_leader(*now, rng);
            }
        }
        progress
    }

    fn wait(&mut self, time_ms: u64) -> Result<(), Violation> {
        (0..time_ms / STEP_MS).try_for_each(|_| self.step())
    }

    fn step(&mut self) -> Result<(), Violation> {
        let Scene { network: Network { rng, now, clusters, .. }, clients, has_faults } = self;
        for cluster in clusters.iter_mut().filter(|cluster| cluster.is_running()) {
            // Frequent writes to a cluster without a layout would prevent every setup.
            let is_shard = cluster.layout().is_some_and(|layout| layout.stage != Stage::Proposed);
            if rng.chance(if is_shard { 100 } else { u64::from(*has_faults) }) {
                clients.send(*now, cluster, rng);
            }
            if *has_faults && rng.below(2_000) == 0 {
                cluster.isolate_leader(*now, rng);
            }
        }
        self.network.step(&mut |cluster, keystore| {
            invariants::check_stored_keys(cluster.number, keystore, &KEYS)
        })?;
        invariants::check_ownership(self.network.clusters.iter())?;
        self.clients.check_replies(&self.network.clusters)
    }
}

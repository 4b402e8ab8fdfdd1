//! Simulates the setup and operation of a [sharded deployment](model::shards).
//!
//! This *scene* is a separate simulation that runs before the main cluster. It has three clusters,
//! each with three servers that run the production driver. Two operators try to join the clusters
//! into a deployment at the same time, with different lists of clusters, and are interrupted at
//! random. Clients send commands for arbitrary keys to arbitrary clusters, especially just after an
//! operator has requested a layout change. Leaders are cut off, often while such a change is in
//! their logs.
//!
//! After the faults end, one operator must be able to complete the setup. One shard is then
//! restored from a backup while the original is still running, and finally replaces the original.
//!
//! | module | contents |
//! | --- | --- |
//! | `server`, `cluster` | the servers of one cluster, with their network and disks |
//! | `operator` | an operator who carries out the steps of the production planner |
//! | `clients` | the clients' commands, and the replies that each layout allows |
//! | `invariants` | the invariants of the clusters' states |
//! | `moving` | a separate scene, in which slots move between the shards |

mod clients;
mod cluster;
mod invariants;
mod moving;
mod operator;
mod server;

use model::shards::Stage;
use replica::requests::Now;

use crate::oracle::Violation;
use crate::rng::Rng;
use clients::Clients;
use cluster::Cluster;
use operator::{Operator, Progress};
use server::Checkpoint;

/// The stream of the seed's random numbers.
const STREAM: u64 = 0x5_4a2d;

/// The share of seeds that play each scene, in thousandths.
const SHARE: u64 = 125;

const STEP_MS: u64 = 2;

/// The time within which an undisturbed operator must complete a setup.
const SETUP_LIMIT_MS: u64 = 60_000;

/// The lists of clusters that operators may give. The first two entries list every cluster that
/// comes first in any list, so repeating those two resolves every unfinished setup.
const LISTS: [&[usize]; 4] = [&[0, 1, 2], &[1, 0, 2], &[0, 2, 1], &[0, 1]];

/// Plays a scene, if `seed` has one. Returns the number of replies that were checked.
pub(crate) fn play(seed: u64) -> Result<usize, Violation> {
    let mut rng = Rng::new(seed, STREAM);
    if !rng.chance(SHARE) {
        return if rng.below(1000 - SHARE) < SHARE { moving::play(rng) } else { Ok(0) };
    }
    let now = Now { mono_us: 1_000_000, wall_ms: 1_700_000_000_000 };
    let clusters = (0..3)
        .map(|number| Cluster::start(number, now, &mut rng, &Checkpoint::default()))
        .collect();
    let mut scene = Scene { rng, now, clusters, clients: Clients::default(), has_faults: true };
    scene.compete()?;
    scene.has_faults = false;
    scene.complete(&LISTS[..2])?;
    scene.wait(200)?;
    scene.restore()?;
    Ok(scene.clients.checked)
}

struct Scene {
    rng: Rng,
    now: Now,
    clusters: Vec<Cluster>,
    clients: Clients,
    has_faults: bool,
}

impl Scene {
    /// Lets two operators work at the same time, and replaces each one from time to time.
    fn compete(&mut self) -> Result<(), Violation> {
        let start = |rng: &mut Rng| Operator::new(rng.pick(&LISTS).to_vec());
        let mut operators = [start(&mut self.rng), start(&mut self.rng)];
        let count = self.rng.between(1, 2) as usize;
        for _ in 0..self.rng.between(500, 4_000) / STEP_MS {
            for operator in &mut operators[..count] {
                if self.operate(operator) != Progress::Working || self.rng.chance(5) {
                    *operator = start(&mut self.rng);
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
        let original = self.rng.below(3) as usize;
        let copy = Cluster::start(3, self.now, &mut self.rng, &self.clusters[original].backup());
        self.clusters.push(copy);
        self.wait(1_000)?;
        self.clusters[original].stop();
        self.complete(&[&[0, 1, 2].map(|number| if number == original { 3 } else { number })])?;
        self.wait(100)?;
        match self.clusters[3].layout().map(|layout| layout.stage) {
            Some(Stage::Active) => Ok(()),
            stage => Err(Violation::new("a readmitted shard serves", format!("it is {stage:?}"))),
        }
    }

    /// Advances `operator`. A change of a layout attracts both client writes and faults.
    fn operate(&mut self, operator: &mut Operator) -> Progress {
        let Scene { rng, now, clusters, clients, has_faults } = self;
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
        let Scene { rng, now, clusters, clients, has_faults } = self;
        now.mono_us += STEP_MS * 1_000;
        now.wall_ms += STEP_MS;
        for cluster in clusters.iter_mut().filter(|cluster| cluster.is_running()) {
            // Frequent writes to a cluster without a layout would prevent every setup.
            let is_shard = cluster.layout().is_some_and(|layout| layout.stage != Stage::Proposed);
            if rng.chance(if is_shard { 100 } else { u64::from(*has_faults) }) {
                clients.send(*now, cluster, rng);
            }
            if *has_faults && rng.below(2_000) == 0 {
                cluster.isolate_leader(*now, rng);
            }
            cluster.step(*now, rng, &mut |it, keystore| {
                invariants::check_stored_keys(it.number, keystore)
            })?;
        }
        invariants::check_ownership(clusters)?;
        clients.check_replies(clusters)
    }
}

#[cfg(test)]
mod tests {
    #[test]
    fn shards_keep_their_invariants() {
        let replies = (0..100).map(|seed| super::play(seed).map_err(|violation| (seed, violation)));
        assert!(replies.sum::<Result<usize, _>>().unwrap() > 1_000);
    }
}

//! Simulates slots that move between three shards while clients use them.
//!
//! An operator keeps planning and cancelling moves. The shards differ both in their Unix time and
//! in the offset of their replicated clock from it. Faults are injected at every step of a move:
//! leaders are cut off, load balancers crash, single hosts and entire shards lose power, memory runs
//! short, and messages between the shards are lost, delayed and duplicated.
//!
//! The simulation has two phases, called *acts*. In the first, no data may be lost. In the second,
//! clients also flush shards, and shards are restored from backups that were taken at arbitrary
//! steps of earlier moves. Data may then be lost, but every slot must keep an owner. After each
//! act, the leaders must complete or undo all moves without an operator's help.
//!
//! | module | contents |
//! | --- | --- |
//! | `call` | a command that follows redirections |
//! | `registers`, `queue`, `stream`, `noise` | the clients, and the checks of their replies |
//! | `states` | the invariants of the shards' states |

mod call;
mod late_attempt;
mod noise;
mod queue;
mod registers;
mod states;
mod stream;

use model::commands::SET_LAYOUT;
use model::settings::EvictionPolicy;
use model::shards::{ImportStage, Layout, Transfer};
use raft::Time;
use state::keystore::KeystoreLimits;

use super::cluster::Cluster;
use super::disk::Checkpoint;
use super::form::{Operator, Progress};
use super::network::{Network, STEP_MS};
use super::request::request;
use super::{SETTLING_LIMIT_MS, SETUP_LIMIT_MS, ShardCounts, invariants, some_slots};
use crate::oracle::Violation;
use noise::Noise;
use queue::Queue;
use registers::Register;
use states::States;
use stream::Jobs;

/// Plays the scene.
pub(super) fn play(network: Network) -> Result<ShardCounts, Violation> {
    let mut scene = Scene::new(network);
    scene.wait(1_000)?;
    scene.act(false)?;
    scene.queue.check_ledger(&scene.network)?;
    scene.jobs.check_stream(&scene.network)?;
    if scene.network.rng.chance(500) {
        scene.network.may_lose_data = true;
        scene.act(true)?;
    }
    scene.network.replies += scene.states.handovers;
    Ok(scene.network.counts())
}

struct Scene {
    network: Network,
    /// The number of the cluster that currently is each shard.
    shards: [usize; 3],
    registers: Vec<Register>,
    queue: Queue,
    jobs: Jobs,
    noise: Noise,
    states: States,
    has_faults: bool,
    /// When each shard will suffer its next fault.
    faults: Vec<(Time, usize)>,
    /// A backup of each shard from some earlier step.
    backups: [Option<Checkpoint>; 3],
    /// The number of layouts of each cluster that the scene has reacted to.
    seen_layouts: Vec<usize>,
}

impl Scene {
    fn new(mut network: Network) -> Scene {
        let message_bytes = *network.rng.pick(&[4096, 8192]);
        let placement = network.place_evenly(3);
        network.deploy(&[false; 3], &placement, message_bytes);
        Scene {
            registers: Register::all(),
            queue: Queue::new(&mut network.rng),
            network,
            shards: [0, 1, 2],
            jobs: Jobs::default(),
            noise: Noise::default(),
            states: States::default(),
            has_faults: false,
            faults: Vec::new(),
            backups: Default::default(),
            seen_layouts: vec![1; 3],
        }
    }

    /// Moves slots under faults for a while, and then lets everything settle.
    fn act(&mut self, restores: bool) -> Result<(), Violation> {
        self.has_faults = true;
        let mut form = Operator::new(self.shards.to_vec());
        for _ in 0..self.network.rng.between(1_500, 4_000) / STEP_MS {
            self.operate();
            if restores && self.network.rng.below(500) == 0 {
                self.restore()?;
                form = Operator::new(self.shards.to_vec());
            }

            // An operator repeats `store shards form` now and then, which spreads the routing hints.
            let Network { now, rng, clusters, .. } = &mut self.network;
            if rng.chance(50) && form.advance(*now, clusters, rng) != Progress::Working {
                form = Operator::new(self.shards.to_vec());
            }
            self.step()?;
        }
        self.has_faults = false;
        self.settle()
    }

    fn layout(&self, shard: usize) -> &Layout {
        self.network.clusters[self.shards[shard]].layout().expect("the cluster is a shard")
    }

    /// Sometimes plans a move or cancels one.
    fn operate(&mut self) {
        let shard = self.network.rng.below(3) as usize;
        let old = self.layout(shard).clone();
        let Network { now, rng, clusters, .. } = &mut self.network;
        let mut new = old.next(old.stage);
        if old.moves.plan.is_empty() && rng.chance(15) {
            let slots = some_slots(rng);
            let to = (old.own + rng.below(2) as u16) % 3 + 1;
            let slots = &slots & &old.held_slots();
            new.moves.plan.extend((!slots.is_empty()).then_some(Transfer { to, slots }));
        } else if rng.chance(1) {
            new.moves.plan.clear();
        }
        if new.moves != old.moves {
            let args = [SET_LAYOUT, &Layout::token(Some(&old)), &new.to_string()];
            clusters[self.shards[shard]].submit(*now, request(&args), rng);
        }
    }

    /// Replaces a shard with its backup, if it has one.
    fn restore(&mut self) -> Result<(), Violation> {
        let network = &mut self.network;
        let shard = network.rng.below(3) as usize;
        let Some(backup) = self.backups[shard].take() else { return Ok(()) };
        let copy = network.start(network.new_site(), &backup);
        let original = std::mem::replace(&mut self.shards[shard], copy);
        network.clusters[copy].skew_ms = network.clusters[original].skew_ms;
        network.stop(original);
        self.seen_layouts.push(1);
        self.form(false)
    }

    /// Repeats `store shards form --readmit` until it succeeds.
    fn form(&mut self, accepts_loss: bool) -> Result<(), Violation> {
        let mut operator = None;
        let mut refusal = String::new();
        for _ in 0..SETUP_LIMIT_MS / STEP_MS {
            let Network { now, rng, clusters, .. } = &mut self.network;
            let running = operator.get_or_insert_with(|| Operator::new(self.shards.to_vec()));
            running.accepts_loss = accepts_loss;
            match running.advance(*now, clusters, rng) {
                Progress::Working => {}
                Progress::Failed(why) => (operator, refusal) = (None, why),
                Progress::Done
                    if (0..3)
                        .all(|it| !accepts_loss || self.layout(it).moves.missing.is_empty()) =>
                {
                    return Ok(());
                }
                Progress::Done => operator = None,
            }
            self.step()?;
        }
        Err(Violation::new("a restored shard can be readmitted", refusal))
    }

    /// Waits until all moves, upgrades and commands have ended, and checks that every slot is served.
    fn settle(&mut self) -> Result<(), Violation> {
        self.queue.is_stopping = true;
        self.jobs.is_stopping = true;
        for _ in 0..SETTLING_LIMIT_MS / STEP_MS {
            self.step()?;
            let is_idle = |scene: &Scene| {
                scene.queue.is_idle()
                    && scene.jobs.is_idle()
                    && (0..3).all(|shard| invariants::is_at_rest(scene.layout(shard)))
            };
            if is_idle(self) && self.faults.is_empty() {
                // This also makes each shard commit the entries that it has not applied yet.
                self.form(self.network.may_lose_data)?;
                if is_idle(self) {
                    self.queue.is_stopping = false;
                    self.network.clusters.iter_mut().for_each(Cluster::rewind);
                    let shards = self.shards.map(|it| &self.network.clusters[it]);
                    return invariants::check_at_rest(&shards);
                }
            }
        }
        let layouts = [0, 1, 2].map(|shard| self.layout(shard).to_string());
        Err(Violation::new("the shards complete every move and upgrade", layouts.join("\n")))
    }

    fn wait(&mut self, time_ms: u64) -> Result<(), Violation> {
        (0..time_ms / STEP_MS).try_for_each(|_| self.step())
    }

    fn step(&mut self) -> Result<(), Violation> {
        self.registers.iter_mut().try_for_each(|register| register.advance(&mut self.network))?;
        self.queue.advance(&mut self.network)?;
        self.jobs.advance(&mut self.network)?;
        self.noise.advance(&mut self.network)?;
        self.network.links.are_lossy = self.has_faults;
        self.network.step(&mut |cluster, keystore| self.states.observe(cluster, keystore))?;
        self.inject_faults()
    }

    /// Schedules faults and takes backups when a move has made a step, and injects the due faults.
    fn inject_faults(&mut self) -> Result<(), Violation> {
        let Network { now, rng, clusters, .. } = &mut self.network;
        for (shard, number) in self.shards.into_iter().enumerate() {
            let count = clusters[number].layouts.len();
            if std::mem::replace(&mut self.seen_layouts[number], count) == count {
                continue;
            }
            invariants::check_ownership(clusters.iter())?;
            if rng.chance(150) {
                self.backups[shard] = Some(clusters[number].backup());
            }

            // The most delicate moment is the one between the last copy and the activation.
            let import = clusters[number].layout().and_then(|layout| layout.moves.import.as_ref());
            let source = import.filter(|it| it.stage == ImportStage::Prepared).map(|it| it.from);
            if self.has_faults && rng.chance(if source.is_some() { 400 } else { 30 }) {
                let victim =
                    source.filter(|_| rng.chance(700)).map_or(shard, |id| usize::from(id) - 1);
                self.faults.push((now.mono_us + rng.below(24_000), victim));
            }
        }
        if self.has_faults && rng.below(1_500) == 0 {
            self.faults.push((now.mono_us, rng.below(3) as usize));
        }
        let now_us = now.mono_us;
        for (_, shard) in self.faults.extract_if(.., |(at, _)| *at <= now_us) {
            self.network.strike(self.shards[shard]);
        }

        // While memory is short, a shard evicts keys with a TTL, and then refuses writes.
        let Network { rng, clusters, .. } = &mut self.network;
        for cluster in clusters.iter_mut().filter(|cluster| cluster.is_running()) {
            let memory_bytes = match rng.below(1_200) {
                0 if self.has_faults => Some(cluster.keystore().size(0).bytes),
                1..12 => None,
                _ => continue,
            };
            cluster.limits = KeystoreLimits {
                memory_bytes,
                policy: EvictionPolicy::VolatileRandom,
                ..Default::default()
            };
        }
        Ok(())
    }
}

//! Simulates plain clients, whose requests the load balancers [forward](lb::forwarding) between three
//! shards.
//!
//! An operator keeps moving whole databases and hash slots, and may spread database 0. Meanwhile
//! leaders are cut off, hosts and load balancers crash, and the links between the shards break. The
//! clients connect to arbitrary load balancers, and know nothing about shards.
//!
//! These rules must hold:
//!
//! - An acknowledged write takes effect exactly once, a refused one never, and any other at most once.
//! - The requests of a connection take effect in order within a slot and within a whole database.
//! - Each reply belongs to its request, and each key is linearizable.
//! - The only errors are those of an outage. In particular, no client is sent to another shard.
//! - A scan returns every key that exists throughout.
//! - No job is lost or delivered twice.
//! - Once the faults have ended, every client completes a pipeline without an error.
//!
//! | module | contents |
//! | --- | --- |
//! | `workload` | the keys, and the pipelines that the clients send |
//! | `client` | one client's connections and retries |
//! | `replies` | the parsing of replies in both protocols |
//! | `ledger` | the outcomes of all requests, and the checks of their effects |

mod client;
mod ledger;
mod replies;
mod workload;

use model::commands::SET_LAYOUT;
use model::item::Db;
use model::shards::{ImportStage, Layout, ShardId, SlotMap, Slots, Transfer, slot_in};
use raft::Time;

use super::cluster::Cluster;
use super::network::{Network, Placement, STEP_MS};
use super::request::{Pending, request, request_in};
use super::{SETTLING_LIMIT_MS, ShardCounts, invariants, some_slots};
use crate::jobs::Output;
use crate::oracle::Violation;
use client::Client;
use ledger::{Key, Ledger};
use workload::{DATABASES, Role};

const SHARDS: usize = 3;

/// Plays the scene.
pub(super) fn play(network: Network) -> Result<ShardCounts, Violation> {
    let mut scene = Scene::new(network);
    scene.create_keys()?;
    scene.act()?;
    scene.settle()?;
    Ok(scene.network.counts())
}

struct Scene {
    network: Network,
    clients: Vec<Client>,
    ledger: Ledger,
    /// When each shard will suffer its next fault.
    faults: Vec<(Time, usize)>,
    /// The number of layouts of each shard that the scene has reacted to.
    seen_layouts: [usize; SHARDS],
}

impl Scene {
    fn new(mut network: Network) -> Scene {
        let (owners, is_whole, is_grown) =
            *network.rng.pick(&[(1, true, true), (SHARDS, false, true), (SHARDS, false, false)]);
        let slots = SlotMap::even(owners).with_databases_on(1);
        let message_bytes = *network.rng.pick(&[4096, 65_536]);
        network.deploy(&[false; SHARDS], &Placement { slots, is_whole, is_grown }, message_bytes);

        // Unless the deployment has grown, Redis clients are cluster clients in database 0.
        let databases = &DATABASES[usize::from(!is_grown)..];
        let roles = [
            Role::Redis(databases),
            Role::Redis(databases),
            Role::Redis(&databases[..1]),
            Role::Scanner(databases),
            Role::Worker(databases),
            Role::Memcached,
            Role::Library,
            Role::Library,
        ];
        Scene {
            network,
            clients: roles
                .into_iter()
                .enumerate()
                .map(|(it, role)| Client::new(it, role))
                .collect(),
            ledger: Ledger::default(),
            faults: Vec::new(),
            seen_layouts: [1; SHARDS],
        }
    }

    fn layout(&self, shard: usize) -> &Layout {
        self.network.clusters[shard].layout().expect("the cluster is a shard")
    }

    fn holder_of(&self, Key { db, name }: &Key) -> usize {
        let holds = |shard: &usize| self.layout(*shard).holds(slot_in(*db, name.as_bytes()));
        (0..SHARDS).find(holds).expect("every slot is served")
    }

    /// Stores the keys that exist from the start, at the servers' own ports.
    fn create_keys(&mut self) -> Result<(), Violation> {
        let mut missing = Vec::from_iter(workload::first_items().map(|it| (it, None::<Pending>)));
        for _ in 0..SETTLING_LIMIT_MS / STEP_MS {
            missing.retain_mut(|((key, value), pending)| {
                let shard = self.holder_of(key);
                let Network { now, rng, clusters, .. } = &mut self.network;
                match pending.as_ref().map_or(Some(None), Pending::poll_packed) {
                    None => {}
                    Some(Some(_)) => return false,
                    Some(None) => {
                        let set = request_in(key.db, &["SET", &key.name, value, "NX"]);
                        *pending = clusters[shard].submit(*now, set, rng);
                    }
                }
                true
            });
            if missing.is_empty() {
                return Ok(());
            }
            self.network.step(&mut |_, _| Ok(()))?;
        }
        Err(Violation::new("a new deployment serves", format!("{:?}", missing[0].0)))
    }

    /// Moves slots and databases under faults for a while.
    fn act(&mut self) -> Result<(), Violation> {
        let Network { rng, links, .. } = &mut self.network;
        let steps = rng.between(3_000, 6_000) / STEP_MS;
        let spreads_from = rng.below(2 * steps);
        let moves_permille = *rng.pick(&[5, 15, 30]);
        (links.are_lossy, links.break_permille) = (true, *rng.pick(&[0, 10, 30]));
        for step in 0..steps {
            self.operate(moves_permille, step >= spreads_from);
            self.step()?;
            self.inject_faults()?;
        }
        let network = &mut self.network;
        (network.links.are_lossy, network.links.break_permille) = (false, 0);
        network.clusters.iter_mut().for_each(Cluster::heal);
        network.note(|| "the faults end".to_owned());
        Ok(())
    }

    /// Sometimes plans a move or cancels one. If `spreads` is set, also spreads database 0, on one
    /// shard at a time.
    fn operate(&mut self, moves_permille: u64, spreads: bool) {
        let shard = self.network.rng.below(SHARDS as u64) as usize;
        let old = self.layout(shard).clone();
        let Network { now, rng, clusters, .. } = &mut self.network;
        let mut new = old.next(old.stage);
        if spreads && old.is_whole && rng.chance(20) {
            new.is_whole = false;
        } else if old.moves.plan.is_empty() && rng.chance(moves_permille) {
            let mut slots = if old.is_whole { Slots::default() } else { some_slots(rng) };
            let is_chosen = |db: &Db| old.is_whole(*db) && rng.chance(400);
            for db in DATABASES.into_iter().filter(is_chosen) {
                slots = &slots | &Slots::of_database(db);
            }
            let slots = &slots & &old.held_slots();
            let to = (old.own + rng.below(2) as ShardId) % SHARDS as ShardId + 1;
            new.moves.plan.extend((!slots.is_empty()).then_some(Transfer { to, slots }));
        } else if rng.chance(1) {
            new.moves.plan.clear();
        }
        if (&new.moves, new.is_whole) != (&old.moves, old.is_whole) {
            let args = [SET_LAYOUT, &Layout::token(Some(&old)), &new.to_string()];
            clusters[shard].submit(*now, request(&args), rng);
        }
    }

    /// Schedules faults, mostly for the moments around a handover, and injects those that are due.
    fn inject_faults(&mut self) -> Result<(), Violation> {
        let Network { now, rng, clusters, .. } = &mut self.network;
        for (shard, cluster) in clusters.iter().enumerate() {
            let count = cluster.layouts.len();
            if std::mem::replace(&mut self.seen_layouts[shard], count) == count {
                continue;
            }
            invariants::check_ownership(clusters.iter())?;
            let import = cluster.layout().and_then(|layout| layout.moves.import.as_ref());
            if let Some(import) = import.filter(|it| it.stage == ImportStage::Prepared)
                && rng.chance(150)
            {
                let victim = if rng.chance(700) { usize::from(import.from) - 1 } else { shard };
                self.faults.push((now.mono_us + rng.below(40_000), victim));
            }
        }
        if rng.below(1_500) == 0 {
            self.faults.push((now.mono_us, rng.below(SHARDS as u64) as usize));
        }
        let now_us = now.mono_us;
        for (_, shard) in self.faults.extract_if(.., |(at, _)| *at <= now_us) {
            self.network.strike(shard);
        }
        Ok(())
    }

    /// Lets the moves and the clients finish, and checks the result.
    fn settle(&mut self) -> Result<(), Violation> {
        self.await_that("the leaders finish or undo every move", Scene::is_at_rest)?;
        self.clients.iter_mut().for_each(Client::finish);
        self.await_that("every client makes progress once the faults have ended", |scene| {
            scene.clients.iter().all(Client::is_finished)
        })?;
        self.await_that("the leaders finish or undo every move", Scene::is_at_rest)?;

        self.network.clusters.iter_mut().for_each(Cluster::rewind);
        invariants::check_at_rest(&Vec::from_iter(&self.network.clusters))?;
        self.ledger.check(|key| self.network.clusters[self.holder_of(key)].keystore())
    }

    fn is_at_rest(&self) -> bool {
        self.network.clusters.iter().all(Cluster::is_current)
            && (0..SHARDS).all(|shard| self.layout(shard).moves.is_idle())
    }

    fn await_that(
        &mut self,
        rule: &'static str,
        holds: impl Fn(&Scene) -> bool,
    ) -> Result<(), Violation> {
        for _ in 0..SETTLING_LIMIT_MS / STEP_MS {
            if holds(self) {
                return Ok(());
            }
            self.step()?;
        }
        let layouts = self.network.clusters.iter().map(Cluster::describe_layout);
        let clients = self.clients.iter().filter(|it| !it.is_finished()).map(Client::describe);
        Err(Violation::new(rule, Vec::from_iter(layouts.chain(clients)).join("\n")))
    }

    fn step(&mut self) -> Result<(), Violation> {
        let Scene { network, clients, ledger, .. } = self;
        clients.iter_mut().for_each(|client| client.advance(network, ledger));
        network.step(&mut |_, _| Ok(()))?;
        for output in network.take_client_outputs() {
            match output {
                Output::Written(number, text) => clients[number].receive(&text, network, ledger)?,
                Output::Closed(number, _) => clients[number].disconnect(network),
                Output::Call(_) | Output::Unknown(_) => {}
            }
        }
        Ok(())
    }
}

//! The clusters of a scene, the links between them, and the time.

use std::cell::RefCell;
use std::net::SocketAddr;
use std::rc::Rc;

use model::item::{CHANNELS_DB, Stamp};
use model::settings::SHARD_LAYOUT;
use model::shards::{Layout, Member, Moves, ShardId, SlotMap, Stage};
use model::transaction::{Edit, Effect, Effects};
use model::version::NEWEST;
use replica::requests::Now;
use state::command::{Action, Command, HOUSEKEEPING_REPLY};
use state::keystore::{Keystore, KeystoreLimits};

use super::ShardCounts;
use super::cluster::{Cluster, Observer};
use super::disk::Checkpoint;
use super::links::{Cut, Links};
use super::site::{HOSTS, Site};
use crate::jobs::Output;
use crate::oracle::Violation;
use crate::rng::Rng;
use crate::trace::Trace;

/// The resolution of the scenes' time.
pub(super) const STEP_MS: u64 = 2;

/// Where the slots of a new deployment are.
pub(super) struct Placement {
    pub(super) slots: SlotMap,
    pub(super) is_whole: bool,
    pub(super) is_grown: bool,
}

/// What all actors of a scene share.
pub(super) struct Network {
    pub(super) now: Now,
    pub(super) rng: Rng,
    /// All clusters, including those that have been stopped.
    pub(super) clusters: Vec<Cluster>,
    pub(super) links: Links,
    /// Whether flushes and restores can make any reply possible.
    pub(super) may_lose_data: bool,
    /// The number of replies that clients have received.
    pub(super) replies: usize,
    /// The timeline, which must survive a panic in the scene.
    trace: Rc<RefCell<Trace>>,
}

impl Network {
    pub(super) fn new(rng: Rng, trace: Rc<RefCell<Trace>>) -> Network {
        let now = Now { mono_us: 1_000_000, wall_ms: 1_700_000_000_000 };
        let (clusters, links) = Default::default();
        Network { now, rng, clusters, links, may_lose_data: false, replies: 0, trace }
    }

    /// Adds a line to the timeline, if one is being recorded.
    pub(super) fn note(&self, what: impl FnOnce() -> String) {
        let mut trace = self.trace.borrow_mut();
        trace.now = self.now.mono_us;
        trace.note(what);
    }

    /// Starts a new cluster from `state`, and returns its number.
    pub(super) fn start(&mut self, site: Site, state: &Checkpoint) -> usize {
        let number = self.clusters.len();
        self.clusters.push(Cluster::start(number, site, self.now, &mut self.rng, state));
        self.note(|| format!("cluster {number} starts at {site:?}"));
        self.note_layout(number);
        number
    }

    pub(super) fn stop(&mut self, number: usize) {
        self.note(|| format!("cluster {number} stops"));
        self.clusters[number].stop(&mut self.rng);
    }

    /// Returns a site that no cluster has used.
    pub(super) fn new_site(&self) -> Site {
        Site::new(self.clusters.len())
    }

    /// Returns the placement of a deployment for cluster clients, whose first `owners` shards divide
    /// the hash slots. Sometimes the databases have no owner, as if release 1.1.0 had formed the
    /// deployment. The load balancers must then assign them, from a random time on.
    pub(super) fn place_evenly(&mut self, owners: usize) -> Placement {
        let mut slots = SlotMap::even(owners);
        match self.rng.chance(300) {
            true => self.links.upgraded_at = self.now.mono_us + self.rng.below(5_000_000),
            false => slots = slots.with_databases_on(1),
        }
        Placement { slots, is_whole: false, is_grown: false }
    }

    /// Starts the first clusters as the empty shards of a deployment, one for each element of
    /// `has_standby`. The shards differ both in their Unix time and in the offset of their replicated
    /// clock from it.
    pub(super) fn deploy(
        &mut self,
        has_standby: &[bool],
        placement: &Placement,
        message_bytes: usize,
    ) {
        let count = has_standby.len();
        for (number, has_standby) in has_standby.iter().copied().enumerate() {
            let mut state = self.first_state(number, count, placement);
            state.message_bytes = Some(message_bytes);
            self.start(Site { number, has_standby }, &state);
            self.clusters[number].skew_ms = *self.rng.pick(&[0, 0, 20, 300]);
        }
    }

    /// Returns the running cluster that serves clients at `address`, and the host that has it.
    pub(super) fn locate(&self, address: SocketAddr) -> Option<(usize, usize)> {
        let (site, host) = Site::locate(address);
        let mut running = self.clusters.iter().filter(|it| it.is_running());
        Some((running.find(|it| it.site.number == site)?.number, host))
    }

    /// Injects a short fault into a running cluster.
    pub(super) fn strike(&mut self, number: usize) {
        let Network { now, rng, clusters, links, .. } = self;
        let cluster = &mut clusters[number];
        let until = now.mono_us + rng.between(50_000, 700_000);
        let fault = match rng.below(13) {
            0..4 => {
                cluster.isolate_leader(*now, rng);
                "its leader is cut off"
            }
            4..6 => {
                links.cuts.push(Cut { site: cluster.site.number, host: None, peer: None, until });
                "it is cut off from the other shards"
            }
            6 => {
                cluster.stop_balancer(rng.below(HOSTS as u64) as usize, until);
                "a load balancer crashes"
            }
            7..9 => {
                cluster.cut_power(*now, true, rng);
                "all hosts lose power"
            }
            _ => {
                cluster.cut_power(*now, false, rng);
                "its leader's host loses power"
            }
        };
        self.note(|| format!("cluster {number}: {fault}"));
    }

    /// Runs the links and the clusters, and advances the time by [`STEP_MS`].
    pub(super) fn step(&mut self, observer: Observer<'_>) -> Result<(), Violation> {
        self.links.step(self.now.mono_us, &mut self.clusters, &mut self.rng);
        for number in 0..self.clusters.len() {
            let cluster = &mut self.clusters[number];
            let layouts = cluster.layouts.len();
            if cluster.is_running() {
                cluster.step(self.now, &mut self.rng, observer)?;
            }
            if cluster.layouts.len() > layouts {
                self.note_layout(number);
            }
        }
        self.now.mono_us += STEP_MS * 1_000;
        self.now.wall_ms += STEP_MS;
        Ok(())
    }

    /// Takes what the load balancers have written to their clients.
    pub(super) fn take_client_outputs(&mut self) -> Vec<Output> {
        let balancers = self.clusters.iter_mut().flat_map(|it| it.balancers.iter_mut().flatten());
        balancers.flat_map(|balancer| std::mem::take(&mut balancer.to_clients)).collect()
    }

    /// Returns what the scene has met with so far.
    pub(super) fn counts(&self) -> ShardCounts {
        let mut counts = ShardCounts { replies: self.replies, ..ShardCounts::default() };
        for cluster in &self.clusters {
            counts += cluster.census.counts;
            let was_old = cluster.layouts[0].as_ref().is_some_and(|it| !it.forwards());
            counts.upgrades +=
                usize::from(was_old && cluster.layout().is_some_and(Layout::forwards));
        }
        counts
    }

    fn note_layout(&self, number: usize) {
        self.note(|| format!("cluster {number}: {}", self.clusters[number].describe_layout()));
    }

    /// Returns the state of an empty shard of a new deployment. Its clock may have been set back.
    fn first_state(&mut self, number: usize, count: usize, placement: &Placement) -> Checkpoint {
        let member = |number: usize| Member {
            id: number as ShardId + 1,
            cluster: Cluster::id_of(number).to_string(),
            generation: 1,
            is_removed: false,
            hosts: Site::new(number).hosts(),
            names: Vec::new(),
            client_info: Default::default(),
        };
        let layout = Layout {
            deployment: 1,
            revision: 0,
            stage: Stage::Active,
            own: number as ShardId + 1,
            members: (0..count).map(member).collect(),
            slots: placement.slots.clone(),
            moves: Moves::default(),
            is_whole: placement.is_whole,
            is_grown: placement.is_grown,
        };
        let (json, mut changes) = (layout.to_string(), Vec::new());
        let edit = Edit::Configure(json.as_bytes());
        Effect { db: CHANNELS_DB, key: SHARD_LAYOUT.as_bytes(), edit }.encode(&mut changes);
        let effects =
            Effects { reply: HOUSEKEEPING_REPLY, changes: &changes, ..Effects::default() };

        let offset_ms = *self.rng.pick(&[0, 0, 7_000, 86_400_000]);
        let stamp = Stamp { clock_ms: self.now.wall_ms + offset_ms, offset_ms, version: NEWEST };
        let mut keystore = Keystore::seeded(KeystoreLimits::default(), self.rng.next());
        keystore.apply(1, &Command::new(stamp, None, Action::Effects(effects)));
        Checkpoint::of(&keystore, 1, false)
    }
}

//! Tracks which clusters make up the deployment, as its operators know it.
//!
//! A cluster is *live* from the moment at which an operator starts it as a shard, a copy or a
//! replacement, until it is destroyed or stopped after its removal. Only the keys of live clusters
//! count. An original that starts again after it was replaced is not live.

use std::collections::{BTreeMap, BTreeSet};

use model::shards::{Layout, Member, ShardId, Stage};
use raft::Time;

use super::ledger::Ledger;
use crate::oracle::Violation;
use crate::shards::cluster::Cluster;
use crate::shards::disk::Checkpoint;
use crate::shards::invariants;
use crate::shards::network::Network;
use crate::shards::site::Site;

pub(super) struct Deployment {
    pub(super) network: Network,
    pub(super) ledger: Ledger,
    /// The numbers of the live clusters.
    pub(super) live: BTreeSet<usize>,
    /// The clusters that have no layout, but that clients reach nevertheless.
    pub(super) exposed: BTreeSet<usize>,
    /// The cluster that is to take the place of a lost shard, and that shard.
    pub(super) successor: Option<(usize, ShardId)>,
    /// The cluster that operators have most recently tried to add.
    newcomer: Option<usize>,
    /// The clusters whose removal has succeeded, and when the operator stops each of them.
    removed: BTreeMap<usize, Time>,
    /// The clusters that were stopped after their removal.
    stopped: BTreeSet<usize>,
    /// Whether a shard has been lost, so that jobs may have been lost or have reappeared.
    pub(super) has_had_disaster: bool,
}

impl Deployment {
    pub(super) fn new(network: Network) -> Deployment {
        Deployment {
            live: (0..network.clusters.len()).collect(),
            network,
            ledger: Ledger::default(),
            exposed: BTreeSet::new(),
            successor: None,
            newcomer: None,
            removed: BTreeMap::new(),
            stopped: BTreeSet::new(),
            has_had_disaster: false,
        }
    }

    pub(super) fn live_clusters(&self) -> impl Iterator<Item = &Cluster> + Clone {
        self.live.iter().map(|number| &self.network.clusters[*number])
    }

    /// Iterates over the numbers of the live clusters that have completed their setup.
    pub(super) fn shards(&self) -> impl Iterator<Item = usize> {
        let shards =
            self.live_clusters().filter(|it| it.layout().is_some_and(Layout::is_established));
        shards.map(|cluster| cluster.number)
    }

    /// Returns whether the states of all live clusters can be inspected.
    pub(super) fn is_current(&self) -> bool {
        self.live_clusters().all(Cluster::is_current)
    }

    /// Returns the newest members and slot owners that any live shard knows. A removed shard is not
    /// asked, because it may still list a member whose addition the others have given another number.
    pub(super) fn overview(&self) -> Layout {
        let layouts = self.shards().filter_map(|it| self.network.clusters[it].layout());
        let mut layouts = layouts.filter(|layout| layout.stage != Stage::Removed);
        let mut known = layouts.next().expect("a shard is live").clone();
        layouts.for_each(|layout| known.merge(layout));
        known
    }

    pub(super) fn cluster_of(&self, member: &Member) -> Option<usize> {
        self.network.clusters.iter().position(|cluster| cluster.id() == member.cluster)
    }

    /// Returns the cluster of each shard, as `store status` shows it.
    pub(super) fn directory(&self) -> BTreeMap<ShardId, usize> {
        let entry = |member: &Member| Some((member.id, self.cluster_of(member)?));
        self.overview().current_members().filter_map(entry).collect()
    }

    /// Returns the live clusters that are suspended and no longer members, with their shard IDs.
    /// Those that are about to be stopped are left out.
    pub(super) fn suspended_outsiders(&self) -> Vec<(usize, ShardId)> {
        let directory = self.directory();
        let outsiders = self.shards().filter(|number| {
            !self.removed.contains_key(number) && directory.values().all(|it| it != number)
        });
        let suspended = |number: usize| {
            let layout = self.network.clusters[number].layout()?;
            (layout.stage == Stage::Suspended).then_some((number, layout.own))
        };
        outsiders.filter_map(suspended).collect()
    }

    /// Returns the clusters to list for `store shards form`, in order.
    pub(super) fn list(&self) -> Vec<usize> {
        let successor = self.successor.filter(|(cluster, _)| self.live.contains(cluster));
        let mut directory = self.directory();
        directory.retain(|id, _| successor.is_none_or(|(_, lost)| lost != *id));
        let mut list = Vec::from_iter(directory.into_values());
        list.extend(self.unfinished_addition().filter(|it| !list.contains(it)));
        if let Some((cluster, id)) = successor {
            list.insert(list.len().min(usize::from(id) - 1), cluster);
        }
        list
    }

    /// Starts a live cluster, and returns its number.
    pub(super) fn start(&mut self, site: Site, state: &Checkpoint) -> usize {
        let number = self.network.start(site, state);
        self.live.insert(number);
        number
    }

    /// Starts a cluster to add, unless an earlier addition is unfinished.
    pub(super) fn prepare_addition(&mut self) {
        if self.unfinished_addition().is_none() {
            let site =
                Site { has_standby: self.network.rng.chance(500), ..self.network.new_site() };
            self.newcomer = Some(self.start(site, &Checkpoint::default()));
        }
    }

    fn unfinished_addition(&self) -> Option<usize> {
        let layout = |number: &usize| self.network.clusters[*number].layout();
        self.newcomer.filter(|number| !layout(number).is_some_and(Layout::is_established))
    }

    /// Notes that `store shards remove` has reported a cluster as removed, and told the operator to
    /// stop it.
    pub(super) fn retire(&mut self, number: usize) {
        let at = self.network.now.mono_us + self.network.rng.below(1_000_000);
        self.removed.entry(number).or_insert(at);
        self.newcomer.take_if(|newcomer| *newcomer == number);
    }

    /// Stops the clusters that are due, unless another operator has added them again.
    pub(super) fn stop_removed_shards(&mut self) {
        let now_us = self.network.now.mono_us;
        for (number, _) in Vec::from_iter(self.removed.extract_if(.., |_, at| *at <= now_us)) {
            if !self.is_member(number) && self.live.remove(&number) {
                self.network.stop(number);
                self.stopped.insert(number);
            }
        }
    }

    /// Starts a stopped cluster again if `store status` lists it as a shard. That happens if another
    /// operator's `store shards form`, which named the cluster, has added it after its removal.
    pub(super) fn restart_added_shards(&mut self) {
        if let Some(number) = self.stopped.iter().copied().find(|it| self.is_member(*it)) {
            let network = &mut self.network;
            network.note(|| format!("cluster {number} starts again"));
            network.clusters[number].restart(network.now, &mut network.rng);
            self.stopped.remove(&number);
            self.live.insert(number);
        }
    }

    fn is_member(&self, number: usize) -> bool {
        self.directory().values().any(|it| *it == number)
    }

    /// Checks the invariants that must hold at all times.
    pub(super) fn audit(&self) -> Result<(), Violation> {
        invariants::check_ownership(self.live_clusters())?;
        match self.is_current() {
            true => self.ledger.check_stored(&Vec::from_iter(self.live_clusters())),
            false => Ok(()),
        }
    }

    pub(super) fn describe(&self) -> String {
        let describe = |it: &Cluster| format!("cluster {}: {}", it.number, it.describe_layout());
        Vec::from_iter(self.live_clusters().map(describe)).join("\n")
    }
}

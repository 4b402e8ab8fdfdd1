//! Simulates operators who change the cluster settings, and servers that restart with different
//! options. The checks are:
//!
//! - A given version of the settings is identical on every server and load balancer that ever holds
//!   it.
//! - A server that joins after a change was acknowledged never serves without that change.
//! - After recovery, all nodes have the same version, which includes every acknowledged change.

use std::collections::BTreeMap;
use std::sync::Arc;

use model::settings::{
    BACKUP_EVERY, Change, ClusterSettings, HISTORY_SIZE, KEEP, Options, READS, Source, USER,
};
use raft::NodeId;

use crate::operator::Wish;
use crate::queue::Micros;
use crate::rng::Rng;
use crate::world::World;

/// Clusters remember more orders than this.
const MOST_ORDERS: u64 = 50;

/// What the run has seen of settings.
#[derive(Default)]
pub(crate) struct SeenSettings {
    orders: u64,
    versions: BTreeMap<u64, Arc<ClusterSettings>>,
    acknowledged: Vec<Change>,
    /// For each server, how many changes were acknowledged before it first ran.
    owed: BTreeMap<NodeId, usize>,
}

impl World {
    /// Changes a setting or an option, often just before the leader dies.
    pub(crate) fn configure(&mut self, host: usize, length: Micros, rng: &mut Rng) {
        self.turn_password_off();
        let order = self.settings_seen.orders + 1;
        if rng.chance(250) || order > MOST_ORDERS {
            let options = Options::from([(KEEP.to_owned(), rng.between(1, 2).to_string())]);
            let hosts = if rng.chance(500) { host..host + 1 } else { 0..self.hosts.len() };
            return hosts.for_each(|host| self.give_options(host, options.clone()));
        }
        self.settings_seen.orders = order;
        let (name, value) = match rng.below(4) {
            // Other runs have clocks that leases cannot rely on.
            0 if self.plan.lease_reads => (READS.into(), Some(*rng.pick(&["index", "lease"]))),
            1 => (format!("{USER}{}", rng.below(3)), *rng.pick(&[Some(""), None])),
            2 => (KEEP.into(), *rng.pick(&[Some("3"), None])),
            3 if self.plan.has_watchers() => (HISTORY_SIZE.into(), self.draw_history_size(rng)),
            _ => (BACKUP_EVERY.into(), Some(*rng.pick(&["1000", "2000"]))),
        };
        let source = Source::Operator { who: "operator".to_owned(), order };
        let change = Change::of(source, &name, value.map(str::to_owned));
        if !self.lbs.is_empty() {
            self.wish(Wish::Configure(change), length);
        } else if let Some(leader) = self.leader() {
            let now = self.hosts[leader].clock.now(self.now);
            if let Some(process) = &mut self.hosts[leader].process {
                // Nobody waits for the outcome.
                let _ = process.replica.driver_mut().local.configure(now, &change);
            }
        }
        if let Some(leader) = self.leader().filter(|_| rng.chance(200)) {
            self.turn(leader);
            self.crash(leader, length);
        }
    }

    /// An operator was told that this change is done.
    pub(crate) fn acknowledge(&mut self, change: Change) {
        self.settings_seen.acknowledged.push(change);
    }

    /// Checks the settings that a server has applied, and those that it obeys.
    pub(crate) fn check_settings(&mut self, host: usize) {
        let Some(process) = &self.hosts[host].process else { return };
        let driver = process.replica.driver();
        let seen = &mut self.settings_seen;
        let (in_force, is_confirmed) = process.replica.cluster_settings();
        let owed = *seen.owed.entry(driver.node().id()).or_insert(seen.acknowledged.len());
        let lacks = |change: &&Change| is_confirmed && !in_force.has_applied(change);
        if let Some(change) = seen.acknowledged[..owed].iter().find(lacks) {
            let what = format!("h{host} serves without {}", change.in_words());
            return self.fail("a new server obeys the cluster's settings", what);
        }
        if let Some(version) = seen.note(in_force).or(seen.note(driver.keystore().settings())) {
            let what = format!("h{host} has other settings of version {version}");
            self.fail("replicas have equal settings", what);
        }
    }

    /// Whether all members and load balancers obey the same settings, with all acknowledged changes.
    pub(crate) fn settings_have_spread(&self) -> bool {
        let servers = self.members().filter_map(|host| self.hosts[host].process.as_ref());
        let servers = servers.map(|process| process.replica.cluster_settings());
        let lbs = self.lbs.iter().filter_map(|lb| Some(lb.balancer.as_ref()?.cluster_settings()));
        let all: Vec<_> = servers.chain(lbs).collect();
        let acknowledged = &self.settings_seen.acknowledged;
        all.iter().all(|(settings, is_confirmed)| {
            *is_confirmed
                && *settings == all[0].0
                && acknowledged.iter().all(|change| settings.has_applied(change))
        })
    }
}

impl SeenSettings {
    /// Notes settings. Returns their version if others had it before.
    fn note(&mut self, settings: &Arc<ClusterSettings>) -> Option<u64> {
        let first = self.versions.entry(settings.version()).or_insert_with(|| Arc::clone(settings));
        (first != settings).then(|| settings.version())
    }
}

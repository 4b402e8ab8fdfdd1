//! Simulates runs with standbys in a second region, usually with a 100 ms round trip and 1% loss.
//! These runs check that:
//!
//! - A standby does not vote and is never removed. Only a switchover changes which servers are
//!   standbys.
//! - After a switchover, exactly the chosen servers vote. A switchover that has started finishes
//!   even if its operator is interrupted.
//! - A standby's disk holds every entry that was committed longer ago than the lag reported by the
//!   leader. The reported lag therefore always bounds the data that would be lost with the first
//!   region.

use std::ops::Range;

use cluster::control::StandbyLag;
use cluster::ids::{ClusterId, ServerId};
use model::settings::SWITCHOVER;
use raft::{Index, Membership, NodeId};
use replica::control::membership::decode_raft_info;

use crate::faults::{Fault, FaultSet};
use crate::network::Cut;
use crate::operator::Wish;
use crate::plan::{MAX_HOSTS, Plan};
use crate::queue::Micros;
use crate::rng::Rng;
use crate::world::World;

const MS: Micros = 1_000;

/// The faults of such runs, if their seed has chosen them. No disk loses data, and no clock drifts.
const BESIDE: [Fault; 23] = [
    Fault::Loss,
    Fault::Delay,
    Fault::Reorder,
    Fault::Duplicate,
    Fault::Partition,
    Fault::OneWay,
    Fault::Bridge,
    Fault::IsolateLeader,
    Fault::LinkLoss,
    Fault::Crash,
    Fault::CrashLeader,
    Fault::CrashAll,
    Fault::Stop,
    Fault::SlowSync,
    Fault::FailingSync,
    Fault::DiskFull,
    Fault::Pause,
    Fault::PauseLeader,
    Fault::Transfer,
    Fault::Campaign,
    Fault::LbLoss,
    Fault::LbCut,
    Fault::DeposedLeader,
];

/// A silent learner that is no standby would be removed within this time.
const LONG_CUT: Micros = 6_000 * MS;

/// What the run has seen of its standbys.
#[derive(Default)]
pub(crate) struct Regions {
    /// The last committed membership that was checked.
    membership: (Index, Membership),
    /// The hosts of the last switchover, and whether just they have voted since it was ordered.
    chosen: Option<(Range<usize>, bool)>,
    pub(crate) switchovers: u32,
    /// A switchover has changed a role, and the voters have not been those of one region since.
    is_half_moved: bool,
    /// The voters in the log of the last leader that has taken a turn.
    voters: usize,
    /// When each entry was committed.
    committed_at: Vec<Micros>,
    /// The lags that each host has published last.
    lags: [Vec<(ServerId, StandbyLag)>; MAX_HOSTS],
    /// The life of each host, and the end of its log at the first lags of that life.
    first_seen: [(u32, Index); MAX_HOSTS],
    /// The rival to which the servers may give way.
    pub(crate) survivor: Option<ClusterId>,
}

pub(crate) fn is_standby(membership: &Membership, id: NodeId) -> bool {
    membership
        .members
        .get(&id)
        .and_then(|it| decode_raft_info(&it.info))
        .is_some_and(|info| info.standby)
}

impl Plan {
    /// Gives some runs a second region.
    pub(crate) fn with_standbys(self) -> Self {
        let rng = &mut Rng::new(self.seed, 308);
        if !rng.chance(70) || self.slow.is_some() || self.faults.has(Fault::LongAbsence) {
            return self;
        }
        let (servers, standbys) = *rng.pick(&[(1, 1), (3, 1), (3, 2), (3, 3), (3, 3)]);
        let mut faults = BESIDE.into_iter().fold(FaultSet::NONE, FaultSet::with).and(self.faults);
        if standbys == 1 || rng.chance(300) {
            faults = faults.with(Fault::RegionCut);
        }
        if standbys > 1 {
            faults = faults.with(Fault::Switchover);
        }
        Plan {
            servers,
            standbys,
            hosts: servers + standbys,
            lbs: self.lbs.max(1),
            faults: faults.with(Fault::DeadAfter),
            heartbeat: 50 * MS,
            election_min: 200 * MS,
            election_max: 400 * MS,
            dead_after: rng.between(2_000, 5_000) * MS,
            ..self
        }
    }
}

impl World {
    pub(crate) fn open_regions(&mut self) {
        if self.plan.standbys > 0 {
            let distance = *Rng::new(self.plan.seed, 499).pick(&[MS, 50 * MS, 50 * MS]);
            self.out.paths.border = (self.plan.servers, distance);
            self.hosts[self.plan.servers..].iter_mut().for_each(|host| host.make_standby());
        }
    }

    fn hosts_by_region(&self) -> [Range<usize>; 2] {
        [0..self.plan.servers, self.plan.servers..self.plan.hosts]
    }

    pub(crate) fn cut_regions(&mut self, length: Micros) {
        let [first, second] = self.hosts_by_region().map(Vec::from_iter);
        self.cut(Cut::between(&first, &second, true), LONG_CUT + length);
    }

    /// Orders the voters to the region that does not lead, unless an operator is at work.
    pub(crate) fn switch_over(&mut self, length: Micros, rng: &mut Rng) {
        let Some(leader) = self.leader().filter(|_| self.operators.want_nobody_gone()) else {
            return;
        };
        let [first, second] = self.hosts_by_region();
        let hosts = if first.contains(&leader) { second } else { first };
        self.regions.chosen = Some((hosts.clone(), self.are_the_voters(&hosts)));
        self.wish(Wish::Switchover(hosts), if rng.chance(300) { length } else { Micros::MAX });
    }

    fn are_the_voters(&self, hosts: &Range<usize>) -> bool {
        let voters = || self.out.watch.membership.1.voters();
        voters().count() == hosts.len()
            && voters().all(|id| self.homes.get(&id).is_some_and(|host| hosts.contains(host)))
    }

    /// The operator has heard that the switchover is done.
    pub(crate) fn switched_over(&mut self) {
        self.regions.switchovers += 1;
        if let Some((hosts, false)) = &self.regions.chosen {
            let voters = Vec::from_iter(self.out.watch.membership.1.voters());
            self.fail(
                "a switchover leaves the chosen voters",
                format!("{voters:?}, not the hosts {hosts:?}"),
            );
        }
    }

    /// Whether a switchover is under way, by the members' roles or by their records.
    pub(crate) fn is_switching(&self) -> bool {
        self.regions.is_half_moved || self.members().any(|host| self.has_switchover(host))
    }

    fn has_switchover(&self, host: usize) -> bool {
        let driver = self.hosts[host].driver();
        driver.is_some_and(|it| it.keystore().settings().entry(SWITCHOVER).is_some())
    }

    /// Checks the standbys after a turn of `host`.
    pub(crate) fn check_standbys(&mut self, host: usize) {
        if self.plan.standbys == 0 {
            return;
        }
        self.regions.committed_at.resize(self.out.watch.log.len(), self.now);
        if self.regions.membership.0 != self.out.watch.membership.0 {
            self.check_roles();
        }
        if self.has_switchover(host) {
            self.steady.begin_anew(self.now);
        }
        self.check_lags(host);
        self.interrupt_step(host);
    }

    /// May isolate a leader that has just begun a step of a switchover, most often the last one.
    /// May also interrupt the operator.
    fn interrupt_step(&mut self, host: usize) {
        let leader = self.hosts[host].driver().filter(|driver| driver.node().is_leader());
        let Some(voters) = leader.map(|it| it.node().membership().voters().count()) else { return };
        let is_step = std::mem::replace(&mut self.regions.voters, voters) != voters;
        let Some((chosen, false)) = &self.regions.chosen else { return };
        let rng = &mut Rng::new(self.plan.seed, self.now);
        if is_step && !self.healed && rng.chance(if voters == chosen.len() { 500 } else { 100 }) {
            let others = Vec::from_iter((0..self.hosts.len()).filter(|other| *other != host));
            self.steady.begin_anew(self.now);
            self.cut(Cut::between(&[host], &others, true), rng.between(100, 900) * MS);
        }
        if is_step && rng.chance(100) {
            self.operators.interrupt_switchover();
        }
    }

    fn check_roles(&mut self) {
        let (index, after) = self.out.watch.membership.clone();
        let (_, before) = std::mem::replace(&mut self.regions.membership, (index, after.clone()));
        let mut standbys = before.members.keys().filter(|id| is_standby(&before, **id));
        if let Some(id) = standbys.find(|id| !after.members.contains_key(id)) {
            self.fail("a standby stays a member", format!("{id} is not in the membership {index}"));
        }
        let is_remote =
            |id: &NodeId| self.homes.get(id).is_some_and(|host| *host >= self.plan.servers);
        let must_not_vote = |id: &NodeId| {
            is_standby(&after, *id) || (self.regions.chosen.is_none() && is_remote(id))
        };
        if let Some(id) = after.voters().find(must_not_vote) {
            self.fail("a standby does not vote", format!("{id}, in the membership {index}"));
        }
        let is_moved = |id: &NodeId| is_standby(&before, *id) != is_standby(&after, *id);
        self.regions.is_half_moved |= before.members.keys().any(is_moved);
        if self.hosts_by_region().iter().any(|hosts| self.are_the_voters(hosts)) {
            self.regions.is_half_moved = false;
        }
        if let Some((hosts, false)) = self.regions.chosen.clone() {
            self.regions.chosen = Some((hosts.clone(), self.are_the_voters(&hosts)));
        }
    }

    fn check_lags(&mut self, host: usize) {
        let Some(driver) = self.hosts[host].driver() else { return };
        let lags = &driver.published().standbys;
        let life = self.hosts[host].life;
        if self.regions.lags[host] == *lags {
            return;
        }
        self.regions.lags[host].clone_from(lags);
        let first_seen = &mut self.regions.first_seen[host];
        if first_seen.0 != life && !lags.is_empty() {
            *first_seen = (life, driver.node().last_index());
        }
        // A process does not know the age of what it has found on its disk.
        let known_from = first_seen.1;
        let broken = lags.iter().find_map(|(id, lag)| {
            let has = self.hosts[*self.homes.get(&NodeId(id.0))?].disk.last().index;
            let since = self.now.saturating_sub((lag.ms + 1) * MS);
            let due = self.regions.committed_at.partition_point(|at| *at < since) as Index;
            // Nor does a follower know when an entry was committed that it got late.
            let is_own = driver.node().term_at(has + 1) == Some(driver.node().term());
            (has >= known_from && is_own && has < due.min(driver.node().commit())).then(|| {
                format!("server {id} ends at {has}, not at {due}, with a lag of {} ms", lag.ms)
            })
        });
        if let Some(what) = broken {
            self.fail("the lag bounds the loss", what);
        }
    }
}

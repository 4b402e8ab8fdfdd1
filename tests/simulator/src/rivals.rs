//! Simulates a cluster split caused by `store recover`, as the last fault of each run with
//! standbys.
//!
//! The simulated cluster acts as either the cluster that was presumed lost or the recovered one.
//! One of its servers receives the claims of a scripted *rival*, the other side of the split. These
//! runs check that:
//!
//! - All replicas count the same number of writes, regardless of restarts and snapshots.
//! - No server stops because of an unrelated cluster, or because of a copy that has accepted no
//!   writes.
//! - A recovered cluster yields to an earlier one only if the earlier cluster has a leader and the
//!   recovered cluster has accepted no writes.
//! - When one server yields, all do, so two rivals that can communicate do not both keep serving.
//! - The surviving cluster records how many writes it is missing.

use cluster::control::ToServer;
use cluster::ids::ClusterId;
use cluster::rivals::{self, Claim, Fork, StoppedRival};
use model::settings::{Change, FORKS, STOPPED_RIVALS, Source};
use replica::control::Input;

use crate::control::address_of;
use crate::queue::Micros;
use crate::rng::Rng;
use crate::world::World;

/// Enough for a message to the leader and a commit, over the lossy path between the regions.
const SETTLES_WITHIN: Micros = 1_500_000;

/// The writes of a rival that the simulated cluster lacks.
const STRANDED: u64 = 109;

impl World {
    pub(crate) fn meet_other_clusters(&mut self) {
        let Some(leader) = self.leader().filter(|_| self.plan.standbys > 0) else { return };
        self.let_settle();
        let Some(own) = self.claim_of(leader) else { return };
        let mut claims = self.members().filter_map(|host| self.claim_of(host));
        let differing = claims.find(|it| it.applied == own.applied && it.writes != own.writes);
        drop(claims);
        if let Some(other) = differing {
            return self.fail("replicas count the same writes", format!("{own:?}, {other:?}"));
        }
        let rng = &mut Rng::new(self.plan.seed, 516);
        let host = *rng.pick(&Vec::from_iter(self.members()));
        match rng.below(4) {
            0 => self.meet_refusing_balancer(own.cluster),
            1 => self.meet_copies(host, &own),
            kind => self.meet_lost_cluster(host, &own, own.writes.min(kind - 2)),
        }
    }

    /// Each server is refused by a stranger's load balancer, and then by that of a recovered copy.
    fn meet_refusing_balancer(&mut self, own: ClusterId) {
        let successor = own.successor(self.plan.seed);
        self.regions.survivor = Some(successor);
        for host in 0..self.hosts.len() {
            // A server without a leader would stop because of the stranger.
            let has_leader =
                self.hosts[host].driver().is_some_and(|it| it.node().leader().is_some());
            let stranger = has_leader.then_some(ClusterId(successor.0 ^ 1));
            for cluster in [stranger, Some(successor)].into_iter().filter(Option::is_some) {
                let message = ToServer::Refused { why: String::new(), cluster, dismissed: false };
                self.give(host, Input::FromLb { lb: address_of(0), message });
            }
        }
        self.let_settle();
        self.expect_stopped();
    }

    /// The cluster meets a copy without a write, which gives way, and then a copy with one.
    fn meet_copies(&mut self, host: usize, own: &Claim) {
        let copy = |random, more: u64| {
            let to = own.cluster.successor(random);
            let forks = vec![fork(own.cluster, to, own, 0)];
            Claim { cluster: to, forks, writes: own.writes + more, ..own.clone() }
        };
        self.meet(host, copy(1, 0));
        self.meet(host, Claim { has_stopped: true, ..copy(1, 0) });
        self.expect_recorded(0);
        self.regions.survivor = Some(copy(2, 1).cluster);
        self.meet(host, copy(2, 1));
        self.expect_stopped();
    }

    /// The cluster was recovered `written` writes ago, and meets the one that was taken for lost.
    fn meet_lost_cluster(&mut self, host: usize, own: &Claim, written: u64) {
        let lost = ClusterId(own.cluster.0.wrapping_sub(1 << 64));
        let json = serde_json::to_string(&[fork(lost, own.cluster, own, written)]).ok();
        let Some(leader) = self.leader() else { return };
        let now = self.hosts[leader].clock.now(self.now);
        let Some(process) = &mut self.hosts[leader].process else { return };
        let change = Change::of(Source::Membership, FORKS, json);
        if let Err(outcome) = process.replica.driver_mut().local.configure(now, &change) {
            return self.fail("the cluster recovers", format!("{outcome:?}"));
        }
        self.let_settle();
        let rival = Claim { cluster: lost, writes: own.writes - written + STRANDED, ..own.clone() };
        self.meet(host, Claim { leader: None, ..rival.clone() });
        self.regions.survivor = (written == 0).then_some(lost);
        self.meet(host, rival);
        match written {
            0 => self.expect_stopped(),
            _ => self.expect_recorded(STRANDED),
        }
    }

    fn claim_of(&self, host: usize) -> Option<Claim> {
        Some(self.hosts[host].process.as_ref()?.replica.claim())
    }

    fn meet(&mut self, host: usize, rival: Claim) {
        self.give(host, Input::Rival(Box::new(rival)));
        self.let_settle();
    }

    fn let_settle(&mut self) {
        let until = self.now + SETTLES_WITHIN;
        // With this event, time passes even if no process is left.
        self.queue.push(until, crate::event::Event::Ending);
        while self.now < until {
            self.step();
        }
    }

    fn expect_stopped(&mut self) {
        let running = (0..self.hosts.len()).find(|host| self.hosts[*host].process.is_some());
        if let Some(host) = running {
            self.fail("a superseded server stops", format!("h{host} goes on"));
        }
    }

    fn expect_recorded(&mut self, writes: u64) {
        let driver = self.leader().and_then(|leader| self.hosts[leader].driver());
        let setting = driver.and_then(|it| it.keystore().settings().get(STOPPED_RIVALS));
        let recorded: Vec<StoppedRival> = rivals::decode(setting);
        if !recorded.iter().map(|it| it.writes).eq([writes]) {
            self.fail("the survivor reports what it lacks", format!("{recorded:?}, not {writes}"));
        }
    }

    /// The server on `host` has given way to the cluster `by`.
    pub(crate) fn superseded(&mut self, host: usize, by: ClusterId) {
        if self.regions.survivor != Some(by) {
            self.fail(
                "only the right rival gives way",
                format!("h{host} has ended for cluster {by}"),
            );
        }
        self.stop_process(host);
    }
}

/// A recovery that was `written` writes before the state of `at`.
fn fork(from: ClusterId, to: ClusterId, at: &Claim, written: u64) -> Fork {
    Fork { from, to, index: at.applied, writes: Some(at.writes - written), peers: Vec::new() }
}

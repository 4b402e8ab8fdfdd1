//! Checks that the load balancers, which all act as Redis sentinels, agree on one master.
//!
//! - The leader does not replace a master that it could hear from throughout the last four seconds.
//! - After recovery, all sentinels name the same master, and no load balancer is reported missing.

use cluster::control::LbState;
use lb::balancer::Master;

use crate::network::lb_node;
use crate::plan::MAX_LBS;
use crate::queue::Micros;
use crate::world::World;

/// No leader can have missed a load balancer that it could hear for this long.
const SOUND_FOR: Micros = 4_000_000;

/// What the run has seen of the master.
#[derive(Default)]
pub(crate) struct SeenMaster {
    /// The last time that each load balancer, or its way to the leader, had a fault.
    troubled_at: [Micros; MAX_LBS],
    /// The load balancer that all sentinels have named, if it has had no fault since.
    agreed: Option<usize>,
}

impl World {
    /// Checks that a sound master stays. Called several times a second.
    pub(crate) fn check_master(&mut self) {
        for lb in 0..self.lbs.len() {
            let is_heard = |host: usize| {
                self.hosts[host].is_awake()
                    && self.control.is_linked(host, lb)
                    && !self.network.is_cut(lb_node(lb), host)
                    && !self.network.is_cut(host, lb_node(lb))
            };
            let leads = |host: &usize| {
                self.hosts[*host].driver().is_some_and(|driver| driver.node().is_leader())
            };
            let mut leaders = (0..self.hosts.len()).filter(leads).peekable();
            if !self.lbs[lb].is_up() || leaders.peek().is_none() || !leaders.all(is_heard) {
                self.master_seen.troubled_at[lb] = self.now;
            }
        }
        let is_sound = |lb: &usize| self.now >= self.master_seen.troubled_at[*lb] + SOUND_FOR;
        let Some(agreed) = self.master_seen.agreed.filter(is_sound) else {
            self.master_seen.agreed = self.agreed_master().filter(is_sound);
            return;
        };
        let names_other =
            |lb: &usize| is_sound(lb) && self.named_by(*lb).is_some_and(|it| it != agreed);
        if let Some(lb) = (0..self.lbs.len()).find(names_other) {
            let what =
                format!("lb-{} no longer names lb-{}, which had no fault", lb + 1, agreed + 1);
            self.fail("the master stays", what);
        }
    }

    /// Whether all load balancers name one master, and miss none of them.
    pub(crate) fn sentinels_agree(&self) -> bool {
        let mut balancers = self.lbs.iter().filter_map(|lb| lb.balancer.as_ref());
        self.lbs.is_empty()
            || self.leader().is_none()
            || self.agreed_master().is_some()
                && balancers.all(|balancer| {
                    let listed = &balancer.lb_list().balancers;
                    listed.iter().filter(|lb| lb.state == LbState::Live).count() == self.lbs.len()
                })
    }

    fn agreed_master(&self) -> Option<usize> {
        let first = self.named_by(0)?;
        (1..self.lbs.len()).all(|lb| self.named_by(lb) == Some(first)).then_some(first)
    }

    /// The load balancer that the sentinel of `lb` names.
    fn named_by(&self, lb: usize) -> Option<usize> {
        let Master::At(address) = self.lbs.get(lb)?.balancer.as_ref()?.master() else {
            return None;
        };
        self.lbs.iter().position(|lb| {
            lb.balancer.as_ref().is_some_and(|balancer| balancer.settings().client == address)
        })
    }
}

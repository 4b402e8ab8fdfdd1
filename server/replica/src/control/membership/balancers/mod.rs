//! The [list of load balancers](LbList): who keeps it, and how it travels.
//!
//! ```text
//! load balancer   "I am live, and this is the newest list that I know"   to all servers
//! leader          changes the list by the rules of `list.rs`, and tells its followers
//! each server     reports its newest list to all load balancers
//! ```
//!
//! The master is a hint, as all load balancers serve the same data. So it needs no entry in the log,
//! and can change while no write commits.

mod list;
#[cfg(test)]
mod tests;

use cluster::control::{LbList, LbReport, LbState, OrderOutcome, ToPeer};
use model::version::LB_LIST;
use raft::Term;

use crate::control::network::tell_peer;
use crate::control::{Links, LoadBalancers};
use crate::requests::{Driver, Now};
use list::ListKeeper;

/// A server's part in the list of load balancers.
#[derive(Default, Debug)]
pub(crate) struct Balancers(ListKeeper);

impl Balancers {
    /// Takes a load balancer's report, from itself or through a follower.
    pub(crate) fn handle_report(
        &mut self,
        now: Now,
        report: LbReport,
        driver: &mut Driver,
        devices: &mut (impl Links + LoadBalancers),
    ) {
        let is_newer = self.0.list.merge(&report.list);
        let mut has_changed = self.0.handle_report(now.mono(), leads(driver), &report.own);
        if let Some((term, client)) = leads(driver).zip(report.gone) {
            has_changed |= self.0.handle_gone(now.mono(), term, client);
        }
        if is_newer || has_changed {
            self.publish(driver, devices);
        } else if report.list.version < self.0.list.version {
            // The follower that relays for it may have missed a change.
            self.tell_followers(driver, devices);
        }
        if let Some(leader) = driver.local.other_leader().filter(|_| report.needs_relay)
            && driver.local.shares_lb_list(leader)
        {
            let report = Box::new(LbReport { needs_relay: false, ..report });
            tell_peer(leader, &ToPeer::LbReport { report }, devices);
        }
    }

    /// Takes a leader's list.
    pub(crate) fn handle_list(
        &mut self,
        list: &LbList,
        driver: &mut Driver,
        devices: &mut (impl Links + LoadBalancers),
    ) {
        if self.0.list.merge(list) {
            self.publish(driver, devices);
        }
    }

    /// Regular work, several times a second.
    pub(crate) fn tick(
        &mut self,
        now: Now,
        driver: &mut Driver,
        devices: &mut (impl Links + LoadBalancers),
    ) {
        let has_changed = self.0.handle_tick(now.mono(), leads(driver));
        if has_changed || is_kept(driver) != driver.published_mut().lb_list.is_some() {
            self.publish(driver, devices);
        }
    }

    /// Carries out `store removelb`.
    pub(crate) fn remove(
        &mut self,
        name: &str,
        driver: &mut Driver,
        devices: &mut (impl Links + LoadBalancers),
    ) -> OrderOutcome {
        let Some(term) = leads(driver) else {
            return OrderOutcome::Pending(format!("{} does not lead", driver.process().info.name));
        };
        if self.0.remove(term, name) {
            self.publish(driver, devices);
            return OrderOutcome::Done(format!("{name} is removed"));
        }
        let all = &self.0.list.balancers;
        match all.iter().find(|lb| lb.name == name).map(|lb| lb.state) {
            Some(LbState::Live) => OrderOutcome::Refused(format!(
                "{name} runs: `store stop {name}` on its host stops it, and that is enough"
            )),
            Some(_) => OrderOutcome::Pending(format!("{name} has been ending")),
            None => OrderOutcome::Done(format!("The cluster misses no load balancer {name}")),
        }
    }

    fn publish(&self, driver: &mut Driver, devices: &mut (impl Links + LoadBalancers)) {
        driver.published_mut().lb_list = is_kept(driver).then(|| self.0.list.clone());
        devices.report(driver);
        self.tell_followers(driver, devices);
    }

    fn tell_followers(&self, driver: &Driver, devices: &mut impl Links) {
        if driver.node().is_leader() && !self.0.list.balancers.is_empty() {
            let message = ToPeer::LbList { list: self.0.list.clone() };
            let members = driver.node().membership().members.keys();
            for peer in members.filter(|peer| driver.local.shares_lb_list(**peer)) {
                tell_peer(*peer, &message, devices);
            }
        }
    }
}

/// This server's term, if it leads.
fn leads(driver: &Driver) -> Option<Term> {
    driver.node().is_leader().then(|| driver.node().term())
}

/// Whether this server and its leader, if it has one, are of a release that keeps the list.
fn is_kept(driver: &Driver) -> bool {
    driver.process().newest >= LB_LIST
        && driver.local.other_leader().is_none_or(|leader| driver.local.shares_lb_list(leader))
}

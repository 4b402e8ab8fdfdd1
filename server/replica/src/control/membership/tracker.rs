//! Follows the membership, and this server's own place in it.

use cluster::control::{MemberRecord, ToServer};
use cluster::ids::ServerId;
use raft::Index;

use super::{Assignment, stale_here};
use crate::control::network::leader_watch::leader_to_watch;
use crate::control::reporter::Reporter;
use crate::control::shutdown::Shutdown;
use crate::control::{Ending, LoadBalancers, Peers, ServerFolder};
use crate::requests::{Driver, Now};

/// What this server has done about its membership so far.
#[derive(Default, Debug)]
pub(crate) struct Tracker {
    /// The index of the membership in force, while that is not committed.
    uncommitted: Option<Index>,
}

impl Tracker {
    /// Follows a change of membership, role or leader. Load balancers only act on a committed
    /// membership, so its commit is reported as well.
    pub(crate) fn follow(
        &mut self,
        now: Now,
        has_changed: bool,
        driver: &mut Driver,
        reporter: &mut Reporter,
        shutdown: &mut Shutdown,
        devices: &mut (impl Peers + ServerFolder + LoadBalancers),
    ) {
        if has_changed {
            let status = driver.node().status();
            let is_open = status.membership_index > status.commit;
            self.uncommitted = is_open.then_some(status.membership_index);
            devices.watch(leader_to_watch(driver));
        } else if self.uncommitted.is_some_and(|at| at <= driver.node().commit()) {
            self.uncommitted = None;
        } else {
            return;
        }
        for peer in devices.set_members(driver) {
            driver.handle_link_lost(now, peer);
        }
        let incarnations = devices.incarnations();
        if let Some(why) = stale_here(driver, &incarnations) {
            shutdown.refuse(format!("the log says: {why}"));
        }
        let folder = driver.process().info.folder;
        let members = driver.roster().committed();
        let own = members.iter().find(|member| member.info.folder == folder);
        if let Some(incarnation) = own.and_then(|own| own.info.incarnation) {
            devices.confirm_incarnation(incarnation);
        }
        reporter.report(now, driver, devices);
    }
}

impl Assignment {
    /// The message that carries this place.
    pub fn to_message(&self) -> ToServer {
        let Assignment { cluster, id, ref voters, campaign, ref formats } = *self;
        ToServer::Adopt { cluster, id, voters: voters.clone(), campaign, formats: formats.clone() }
    }
}

/// Takes the addresses of the other members of a fixed cluster. The log may have older ones.
pub(crate) fn looked_up(
    now: Now,
    members: &[MemberRecord],
    driver: &mut Driver,
    devices: &mut impl Peers,
) {
    let mut at: Vec<_> = members.iter().map(|member| (member.id, member.info.peer)).collect();
    at.push((ServerId(driver.node().id().0), driver.process().info.peer));
    devices.set_whereabouts(&at);
    super::note_moved(driver, now, members);
}

/// Takes a load balancer's assignment for this member. Ids only grow, so a late one has no effect.
pub(crate) fn handle_assignment(
    now: Now,
    lb: impl std::fmt::Display,
    assignment: &Assignment,
    is_fixed: bool,
    driver: &mut Driver,
    shutdown: &mut Shutdown,
) {
    let Assignment { cluster, id, ref voters, campaign, ref formats } = *assignment;
    let own_id = ServerId(driver.node().id().0);
    let is_own_cluster = cluster == driver.process().cluster;
    // The cluster has removed this member and admitted its folder again. It starts anew under the new
    // id with all its data. A leader ignores that.
    let rejoins = is_own_cluster && voters.is_empty() && id > own_id && !driver.node().is_leader();
    if rejoins && shutdown.has_begun() {
        return;
    }
    if rejoins && !is_fixed {
        shutdown.end(Ending::Rejoins(id));
    } else if !is_own_cluster || id != own_id {
        tracing::warn!(%lb, %cluster, %id, "adoption refused: this server has a cluster");
    } else {
        for &(voter, newest) in formats.iter().filter(|(voter, _)| *voter != own_id) {
            driver.local.versions.set_if_unknown(raft::NodeId(voter.0), newest);
        }
        if campaign && driver.node().term() == 0 {
            driver.node_mut().campaign(now.mono_us);
        }
    }
}

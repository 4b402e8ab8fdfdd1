//! Reacts to changes in the membership and in this server's role. At the end of each turn of the
//! event loop, a change updates the links to the peers and is reported to the load balancers.
//!
//! An *incarnation* identifies one start of a server on its data directory. See `incarnations.rs`.

use cluster::control::{MemberRecord, ToServer};
use cluster::ids::ServerId;
use raft::Index;

use super::{Assignment, stale_dir_reason};
use crate::control::network::leader_watch::leader_to_watch;
use crate::control::reporter::Reporter;
use crate::control::shutdown::Shutdown;
use crate::control::{DataDirMetadata, ExitReason, LoadBalancers, Peers};
use crate::requests::{Driver, Now};

/// Tracks whether a membership change is still waiting to be committed.
#[derive(Default, Debug)]
pub(crate) struct Tracker {
    /// The index of the effective membership, while it is uncommitted.
    uncommitted: Option<Index>,
}

impl Tracker {
    /// Reacts to a change of membership, role or leader. A membership change is reported to the
    /// load balancers twice: when it takes effect, and again when it commits. The second report is
    /// needed because load balancers act only on a committed membership.
    pub(crate) fn handle_changes(
        &mut self,
        now: Now,
        has_changed: bool,
        driver: &mut Driver,
        reporter: &mut Reporter,
        shutdown: &mut Shutdown,
        devices: &mut (impl Peers + DataDirMetadata + LoadBalancers),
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

        // Stop if the committed membership shows that this directory is a stale copy.
        let incarnations = devices.incarnations();
        if let Some(why) = stale_dir_reason(driver, &incarnations) {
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
    /// Returns the message that delivers this assignment to the server.
    pub fn to_message(&self) -> ToServer {
        let Assignment { cluster, id, ref voters, campaign, ref formats } = *self;
        ToServer::Adopt { cluster, id, voters: voters.clone(), campaign, formats: formats.clone() }
    }
}

/// Adopts the resolved addresses of the other members of a fixed cluster, which may be newer than
/// those in the log.
pub(crate) fn adopt_resolved_addresses(
    now: Now,
    members: &[MemberRecord],
    driver: &mut Driver,
    devices: &mut impl Peers,
) {
    let mut at: Vec<_> = members.iter().map(|member| (member.id, member.info.peer)).collect();
    at.push((ServerId(driver.node().id().0), driver.process().info.peer));
    devices.set_member_addresses(&at);
    super::propose_resolved_addresses(driver, now, members);
}

/// Handles a load balancer's assignment of a cluster and an ID, for a server that is already a
/// member. The server only ever moves to a higher ID, so a delayed assignment of an earlier ID has
/// no effect.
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
    // A higher ID means that the cluster removed this member and readmitted its directory. The
    // server restarts under the new ID with all its data, unless it is the leader.
    let rejoins = is_own_cluster && voters.is_empty() && id > own_id && !driver.node().is_leader();
    if rejoins && shutdown.has_begun() {
        return;
    }
    if rejoins && !is_fixed {
        shutdown.end(ExitReason::Rejoins(id));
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

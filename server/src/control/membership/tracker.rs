//! Follows the membership, and this server's own place in it.

use common::cluster::control::{MemberRecord, ToServer};
use common::cluster::ids::ServerId;
use raft::{Index, NodeId, Term};

use super::{Place, Placed, stale_here};
use crate::control::{Devices, Ending, Leader, Replica};
use crate::requests::{Forwarder, Now};

/// The index of the membership in force, while that is not committed.
#[derive(Default, Debug)]
pub(crate) struct OpenMembership(Option<Index>);

impl Replica {
    /// Follows a change of membership, role or leader. Load balancers only act on a committed
    /// membership, so its commit is reported as well.
    pub(crate) fn follow_membership<D: Devices>(&mut self, now: Now, devices: &mut D) {
        if std::mem::take(&mut self.actions.changed) {
            let status = self.driver.node().status();
            let is_open = status.membership_index > status.commit;
            self.open_membership.0 = is_open.then_some(status.membership_index);
            devices.watch(self.leader_to_watch());
        } else if self.open_membership.0.is_some_and(|at| at <= self.driver.node().commit()) {
            self.open_membership.0 = None;
        } else {
            return;
        }
        for peer in devices.set_members(&self.driver) {
            self.driver.handle_link_lost(now, peer);
        }
        let incarnations = devices.incarnations();
        if let Some(why) = stale_here(&self.driver, &incarnations) {
            self.leaving.refuse(format!("the log says: {why}"));
        }
        let folder = self.driver.process().info.folder;
        let members = self.driver.roster().committed();
        let own = members.iter().find(|member| member.info.folder == folder);
        if let Some(incarnation) = own.and_then(|own| own.info.incarnation) {
            devices.confirm_incarnation(incarnation);
        }
        self.report(now, devices);
    }

    /// The leader to watch.
    fn leader_to_watch(&self) -> Option<Leader> {
        let node = self.driver.node();
        let id = node.leader().filter(|id| *id != node.id())?;
        let client = self.driver.roster().info_of(id)?.client;
        let is_one_place = !client.ip().is_unspecified();
        is_one_place.then_some(Leader { id, term: node.term(), client })
    }

    /// The process that led in `term` has ended.
    pub(crate) fn leader_gone<D: Devices>(
        &mut self,
        now: Now,
        leader: NodeId,
        term: Term,
        devices: &mut D,
    ) {
        if !self.driver.node_mut().leader_gone(now.mono_us, leader, term) {
            return;
        }
        tracing::warn!(leader = leader.0, term, "the leader's process is gone");
        // Requests that were sent over this link get no answer, and messages in its queue are from
        // before the end. If a new process takes the old one's place, it gets a new link.
        let why = "the process at the other end is gone";
        if devices.close_link(Forwarder::Peer(leader), why) {
            self.driver.handle_link_lost(now, leader);
        }
    }

    /// Takes the addresses of the other members of a fixed cluster. The log may have older ones.
    pub(crate) fn looked_up<D: Devices>(
        &mut self,
        now: Now,
        members: &[MemberRecord],
        devices: &mut D,
    ) {
        let mut at: Vec<_> = members.iter().map(|member| (member.id, member.info.peer)).collect();
        at.push((ServerId(self.id().0), self.driver.process().info.peer));
        devices.set_whereabouts(&at);
        super::note_moved(&mut self.driver, now, members);
    }

    /// Takes a place in the cluster that a load balancer names for this server.
    pub(crate) fn take_place(&mut self, now: Now, lb: std::net::SocketAddr, place: &Place) {
        match super::placed(&self.driver, self.driver.process().cluster, place) {
            Placed::Rejoins(_) if self.leaving.has_begun() => {}
            Placed::Rejoins(id) if !self.settings.is_fixed => {
                self.leaving.end(Ending::Rejoins(id));
            }
            Placed::Rejoins(_) | Placed::Refuses => {
                let (cluster, id) = (place.cluster, place.id);
                tracing::warn!(%lb, %cluster, %id, "adoption refused: this server has a cluster");
            }
            Placed::Campaigns => self.driver.node_mut().campaign(now.mono_us),
            Placed::Stays => {}
        }
    }
}

impl Place {
    /// The message that carries this place.
    pub fn to_message(&self) -> ToServer {
        let Place { cluster, id, ref voters, campaign } = *self;
        ToServer::Adopt { cluster, id, voters: voters.clone(), campaign }
    }
}

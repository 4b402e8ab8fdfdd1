//! Replacing a leader whose process is gone.
//!
//! The followers notice the leader's end themselves, and elect another one. None of them knows
//! which server has the longest log before it has asked the others. The load balancer knows it from
//! their reports, so it tells that server to campaign at once.
//!
//! This is only advice. The server itself decides whether to campaign, and the others whether to
//! vote for it. Wrong, late or lost advice costs time, nothing else.

use std::cmp::Reverse;

use cluster::control::{MemberRecord, Report, Role, ToServer};
use cluster::ids::{ClusterId, ServerId};

use super::Balancer;
use crate::cluster::events::{Kind, Severity};
use crate::cluster::registry::{Contact, Entry, LinkId};

/// The last steps taken about a gone leader. Each step is taken once per leader and term.
#[derive(Default, Debug)]
pub(super) struct Failover {
    /// For this leader, another server was told to campaign.
    told: Option<GoneLeader>,
    /// This leader was taken out of the rotation. If it registers again, it stays in.
    dropped: Option<GoneLeader>,
}

/// A leader that is gone, and its term.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
struct GoneLeader {
    cluster: ClusterId,
    leader: ServerId,
    term: u64,
}

impl Balancer {
    /// Takes a leader whose process is gone out of the rotation, and tells the best other server to
    /// campaign. Both need the word of a majority of the voters, and happen once per leader and
    /// term.
    pub(super) fn replace_gone_leader(&mut self) {
        let Some(cluster) = self.cluster() else { return };
        let said: Vec<GoneLeader> = self
            .voters(cluster)
            .filter_map(|(_, report, _)| {
                let (leader, term) = report.gone_leader?;
                Some(GoneLeader { cluster, leader, term })
            })
            .collect();
        for gone in said {
            self.lose_sight_of(gone);
            if self.failover.told == Some(gone) {
                continue;
            }
            if let Some((link, name)) = self.successor(gone) {
                self.failover.told = Some(gone);
                let members = self.registry.membership(cluster);
                let leader = members.iter().find(|member| member.id == gone.leader);
                let leader = leader.map_or("the leader", |leader| &leader.info.name);
                let text = format!("the process of {leader} is gone, {name} may take over");
                self.log_as(Kind::Step, Severity::Warning, text);
                self.send(link, ToServer::Campaign { term: gone.term });
            }
        }
    }

    /// Stops sending anything to a leader that a majority has left. If the majority is wrong, the
    /// leader registers again.
    fn lose_sight_of(&mut self, gone: GoneLeader) {
        let GoneLeader { cluster, leader, .. } = gone;
        let leads = |entry: &&Entry| {
            let is_it = entry.id_in(cluster) == Some(leader);
            is_it && entry.is_live() && entry.report.role == Role::Leader
        };
        let Some(entry) = self.registry.iter().find(leads) else { return };
        let (folder, link, term) = (entry.report.info.folder, entry.link, entry.report.term);
        let left = |report: &Report| report.term >= term && report.leader != Some(leader);
        let this = Some(GoneLeader { term, ..gone });
        if self.failover.dropped == this || !self.is_majority(cluster, leader, left) {
            return;
        }
        self.failover.dropped = this;
        if let Some(entry) = self.registry.get_mut(folder) {
            entry.contact = Contact::Silent;
            entry.link = None;
        }
        if let Some(link) = link {
            self.drop_link(link, "the other servers say that this process is gone".to_owned());
        }
    }

    /// The voter with the longest log, if a majority of the voters are still in that term and have
    /// no leader.
    fn successor(&self, gone: GoneLeader) -> Option<(LinkId, String)> {
        let GoneLeader { cluster, leader, term } = gone;
        let is_without = |report: &Report| report.leader.is_none() && report.term == term;
        if !self.is_majority(cluster, leader, is_without) {
            return None;
        }
        let without = self.voters(cluster).filter(|(_, report, _)| is_without(report));
        let others = without.filter(|(id, ..)| *id != leader);
        let (_, report, link) =
            others.max_by_key(|(id, report, _)| (report.last_index, Reverse(*id)))?;
        Some((link, report.info.name.clone()))
    }

    fn is_majority(
        &self,
        cluster: ClusterId,
        leader: ServerId,
        says: impl Fn(&Report) -> bool,
    ) -> bool {
        let voters = self.registry.membership(cluster).iter().filter(|member| member.voter);
        let others = self.voters(cluster).filter(|(id, ..)| *id != leader);
        2 * others.filter(|(_, report, _)| says(report)).count() > voters.count()
    }

    /// The voters that are in contact with this load balancer.
    fn voters(&self, cluster: ClusterId) -> impl Iterator<Item = (ServerId, &Report, LinkId)> {
        let members = self.registry.membership(cluster);
        self.registry.iter().filter(|entry| entry.is_live()).filter_map(move |entry| {
            let id = entry.id_in(cluster)?;
            let is_it = |member: &&MemberRecord| {
                member.id == id && member.info.folder == entry.report.info.folder
            };
            let member = members.iter().find(is_it)?;
            member.voter.then_some((id, &entry.report, entry.link?))
        })
    }
}

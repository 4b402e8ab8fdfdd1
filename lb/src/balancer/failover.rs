//! Speeds up failover when the leader's process has exited.
//!
//! The followers detect the exit and elect a new leader on their own, but a follower cannot know
//! which server has the longest log without asking the others. The load balancer already knows this
//! from their reports, so it tells that server to campaign immediately.
//!
//! This is only a hint. The server decides whether to campaign, and the others decide whether to
//! vote for it. A wrong, late or lost hint only costs time.

use std::cmp::Reverse;

use cluster::control::{MemberRecord, Report, Role, ToServer};
use cluster::ids::{ClusterId, ServerId};

use super::Balancer;
use crate::cluster::events::{Kind, Severity};
use crate::cluster::registry::{Contact, Entry, LinkId};

/// Records the failover steps already taken, so that each runs once per leader and term.
#[derive(Default, Debug)]
pub(super) struct Failover {
    /// The most recent leader for which a successor was told to campaign.
    campaign_sent_for: Option<GoneLeader>,
    /// The most recent leader that was removed from the rotation, the list of servers that clients
    /// should use. If it registers again in the same term, it is not removed a second time.
    dropped: Option<GoneLeader>,
}

/// A leader whose process was reported to have exited, and the term in which it led.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
struct GoneLeader {
    cluster: ClusterId,
    leader: ServerId,
    term: u64,
}

impl Balancer {
    /// Removes a leader whose process has exited from the rotation, and tells the best successor to
    /// campaign. Each step needs confirmation from a majority of the voters and runs once per
    /// leader and term.
    pub(super) fn replace_gone_leader(&mut self) {
        let Some(cluster) = self.cluster() else { return };
        let reported_leaders: Vec<GoneLeader> = self
            .live_voters(cluster)
            .filter_map(|(_, report, _)| {
                let (leader, term) = report.gone_leader?;
                Some(GoneLeader { cluster, leader, term })
            })
            .collect();
        for gone in reported_leaders {
            self.drop_abandoned_leader(gone);
            if self.failover.campaign_sent_for == Some(gone) {
                continue;
            }
            if let Some((link, name)) = self.choose_successor(gone) {
                self.failover.campaign_sent_for = Some(gone);
                let members = self.registry.membership(cluster);
                let leader = members.iter().find(|member| member.id == gone.leader);
                let leader = leader.map_or("the leader", |leader| &leader.info.name);
                let text = format!("the process of {leader} is gone, {name} may take over");
                self.log_as(Kind::Step, Severity::Warning, text);
                self.send(link, ToServer::Campaign { term: gone.term });
            }
        }
    }

    /// Drops the link to a leader that a majority of the voters no longer follows. If the leader is
    /// in fact alive, it will register again.
    fn drop_abandoned_leader(&mut self, gone: GoneLeader) {
        let GoneLeader { cluster, leader, .. } = gone;
        let leads = |entry: &&Entry| {
            let is_it = entry.id_in(cluster) == Some(leader);
            is_it && entry.is_live() && entry.report.role == Role::Leader
        };
        let Some(entry) = self.registry.iter().find(leads) else { return };
        let folder = entry.report.info.folder;
        let link = entry.link;
        let term = entry.report.term;

        let has_left = |report: &Report| report.term >= term && report.leader != Some(leader);
        let abandoned = Some(GoneLeader { term, ..gone });
        if self.failover.dropped == abandoned || !self.majority_reports(cluster, leader, has_left) {
            return;
        }

        self.failover.dropped = abandoned;
        if let Some(entry) = self.registry.get_mut(folder) {
            entry.contact = Contact::Silent;
            entry.link = None;
        }
        if let Some(link) = link {
            self.drop_link(link, "the other servers say that this process is gone".to_owned());
        }
    }

    /// Returns the link and name of the voter with the longest log, provided that a majority of the
    /// voters are still in the lost leader's term and have no leader.
    fn choose_successor(&self, gone: GoneLeader) -> Option<(LinkId, String)> {
        let GoneLeader { cluster, leader, term } = gone;
        let is_leaderless = |report: &Report| report.leader.is_none() && report.term == term;
        if !self.majority_reports(cluster, leader, is_leaderless) {
            return None;
        }
        let leaderless = self.live_voters(cluster).filter(|(_, report, _)| is_leaderless(report));
        let others = leaderless.filter(|(id, ..)| *id != leader);
        let (_, report, link) =
            others.max_by_key(|(id, report, _)| (report.last_index, Reverse(*id)))?;
        Some((link, report.info.name.clone()))
    }

    /// Returns whether the live voters other than `leader` whose reports satisfy `predicate` form a
    /// majority of all voters.
    fn majority_reports(
        &self,
        cluster: ClusterId,
        leader: ServerId,
        predicate: impl Fn(&Report) -> bool,
    ) -> bool {
        let voters = self.registry.membership(cluster).iter().filter(|member| member.voter);
        let others = self.live_voters(cluster).filter(|(id, ..)| *id != leader);
        2 * others.filter(|(_, report, _)| predicate(report)).count() > voters.count()
    }

    /// Returns the voters that are currently in contact with this load balancer.
    fn live_voters(&self, cluster: ClusterId) -> impl Iterator<Item = (ServerId, &Report, LinkId)> {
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

//! Servers with data that are no longer in the membership, or no longer at their recorded address.
//!
//! - A server that was away for too long returns by itself. The leader admits its folder as a
//!   learner with a new id. The server takes that id and keeps its data.
//! - A server that an operator has removed is told to stop, whenever it reports, by every load
//!   balancer.
//! - A server that has moved is reported to the leader, which records the new address.
//!
//! A removed server that is started again is a new incarnation, and returns like one that was away.
//! The membership remembers the last 64 removed servers, and the leader's report lists them.
//!
//! A server may start at the very moment of its removal, before any other has heard of the new
//! process. That process counts as started after the removal.

use std::net::SocketAddr;

use cluster::control::{MemberRecord, ToServer};
use cluster::ids::{FolderId, ServerId};

use super::Balancer;
use crate::cluster::registry::{Entry, LinkId};

impl Balancer {
    /// Finds a server by its name or id among those that operators removed. Returns its name if the
    /// link to its process is still open.
    pub(super) fn runs_though_dismissed(&self, server: &str) -> Option<String> {
        let id = server.strip_prefix('#').unwrap_or(server).parse().ok().map(ServerId);
        let dismissed = self.registry.dismissed(self.cluster()?);
        let is_it = |record: &&MemberRecord| record.info.name == server || Some(record.id) == id;
        let record = dismissed.iter().rfind(is_it)?;
        let entry = self.registry.get(record.info.folder)?;
        let is_running = entry.link.is_some() && record.was(&entry.report.info);
        is_running.then(|| entry.name().to_owned())
    }

    /// Takes the next step for every live server whose id or address differs from the membership.
    pub(super) fn drive_rejoins(&mut self) {
        let Some(cluster) = self.cluster() else { return };
        let members = self.registry.membership(cluster);
        let is_in_place = |entry: &Entry| {
            let is_it = |member: &&MemberRecord| member.info.is_found_like(&entry.report.info);
            members.iter().find(is_it).map(|member| member.id) == entry.id_in(cluster)
        };
        let astray: Vec<_> =
            self.registry.iter().filter(|entry| entry.is_live() && !is_in_place(entry)).collect();
        if astray.is_empty() {
            return;
        }
        let Some(leader_link) = self.link_to_leader() else { return };
        let (mut requests, mut dismissed) = (Vec::new(), Vec::new());
        for entry in astray {
            let (Some(id), Some(link)) = (entry.id_in(cluster), entry.link) else { continue };
            let folder = entry.report.info.folder;
            let place = members.iter().find(|member| member.info.folder == folder);
            match place {
                Some(member) if member.id != id => {
                    let (id, voters) = (member.id, Vec::new());
                    let adopt = ToServer::Adopt { cluster, id, voters, campaign: false };
                    requests.push((folder, link, adopt));
                }
                None if self.registry.is_dismissed(cluster, &entry.report.info) => {
                    dismissed.push((link, entry.name().to_owned()));
                }
                Some(_) | None => requests.push((folder, leader_link, entry.admission())),
            }
        }
        for (link, name) in dismissed {
            self.stop_dismissed(link, &name);
        }
        for (folder, over, request) in requests {
            self.ask(folder, over, request);
        }
    }

    /// Tells a member without a leader the current addresses of the other servers, if any of its
    /// recorded addresses is outdated. When most servers have moved, there is no leader to spread
    /// the new addresses through the log.
    pub(super) fn tell_whereabouts(&mut self, link: LinkId, folder: FolderId) {
        let Some(cluster) = self.cluster() else { return };
        let Some(entry) = self.registry.get(folder) else { return };
        if entry.report.leader.is_some() || entry.id_in(cluster).is_none() {
            return;
        }
        let others = self
            .registry
            .iter()
            .filter(|other| other.is_live() && other.report.info.folder != folder);
        let members: Vec<_> = others
            .filter_map(|other| Some((other.id_in(cluster)?, other.report.info.peer)))
            .collect();
        let is_astray = |&(id, peer): &(ServerId, SocketAddr)| {
            entry.report.members.iter().any(|known| known.id == id && known.info.peer != peer)
        };
        let was_told = entry.told_whereabouts;
        if !was_told && !members.iter().any(is_astray) {
            return;
        }
        if let Some(entry) = self.registry.get_mut(folder) {
            entry.told_whereabouts = true;
        }
        self.send(link, ToServer::Whereabouts { members });
    }
}

//! Brings fresh servers, which belong to no cluster yet, into the cluster, and readmits servers
//! that return.
//!
//! A fresh server joins in three steps. The load balancer *probes* its address with a test
//! connection, asks the leader to *admit* it to the membership, and then tells it to *adopt* its
//! cluster and server id. The initial voters of a new cluster need no admission.
//!
//! After every input, the [`Balancer`] derives each server's next step from the latest reports, so
//! a lost request is simply sent again. A *dismissed* server is one that an operator has removed.

use std::net::SocketAddr;
use std::time::Duration;

use cluster::control::{MemberRecord, ToServer, Waiting};
use cluster::ids::{FolderId, ServerId};

use super::{Balancer, Output};
use crate::cluster::bootstrap::{BOOTSTRAP_WAIT, Decision};
use crate::cluster::events::Severity;
use crate::cluster::registry::{Entry, FailedProbe, LinkId, RepeatedRequest};

/// The interval at which a request is repeated until its effect is visible.
const RETRY_INTERVAL: Duration = Duration::from_millis(500);

/// The next step for a fresh server.
#[derive(Debug, PartialEq)]
enum JoinStep {
    /// The load balancer has not yet verified that the server is reachable at its address.
    Probe,
    /// Nothing can be done yet. The value describes what the server is waiting for.
    Wait(Waiting),
    /// An operator removed the server before the server learned that it was a member.
    Stop,
    /// Ask the leader, which is reached over this link, to add the server to the membership.
    Admission { leader: LinkId },
    /// Send the server this `Adopt` message, which assigns its cluster and id.
    Adoption(ToServer),
}

impl Balancer {
    /// Takes the next step for every live fresh server.
    pub(super) fn drive_joins(&mut self) {
        // The next steps depend on the outcome of this write, which will finish shortly.
        if self.persistence.is_saving() {
            return;
        }
        let fresh: Vec<FolderId> =
            self.registry.fresh().iter().map(|entry| entry.report.info.folder).collect();
        // Iterate in reverse so that the server that campaigns is told last. By then, the servers
        // whose votes it requests are already members.
        for folder in fresh.into_iter().rev() {
            let Some(entry) = self.registry.get(folder) else { continue };
            let need = self.next_join_step(entry);
            self.send_waiting_reason(folder, &need);
            self.perform_join_step(folder, need);
        }
    }

    /// Determines the next step for a fresh server.
    fn next_join_step(&self, entry: &Entry) -> JoinStep {
        if !entry.is_address_verified() {
            return JoinStep::Probe;
        }
        let folder = entry.report.info.folder;

        // Without a cluster the server can only wait, so determine the reason.
        let Some(cluster) = self.cluster() else {
            return match self.bootstrap_decision() {
                _ if entry.report.info.standby => JoinStep::Wait(Waiting::for_what(
                    "the voters to form a cluster, as it is a standby",
                )),
                Decision::Wait(_) if !entry.report.may_found => JoinStep::Wait(Waiting::for_what(
                    "a cluster, which only the load balancer with the smallest address in its list may create",
                )),
                Decision::Wait(waiting) => JoinStep::Wait(waiting),
                // The cluster is ready to form, but its state could not be written to disk.
                Decision::Form(_) => {
                    JoinStep::Wait(Waiting::for_what("the disk of the load balancer"))
                }
            };
        };

        // Find the server's record in the membership (`place`). Without one, the leader must admit
        // the server first, unless it is an initial voter.
        let leader = self.link_to_leader();
        let members = self.registry.membership(cluster);
        let place = members.iter().find(|member| member.info.folder == folder);
        if place.is_none() && self.registry.is_dismissed(cluster, &entry.report.info) {
            return JoinStep::Stop;
        }
        let place = match (place, leader) {
            (Some(place), _) => place,
            (None, Some(leader)) => return JoinStep::Admission { leader },
            // Use the saved state only until a member of the cluster has reported a membership.
            (None, None) => match self.persistence.known().voter(folder) {
                Some(voter) if members.is_empty() => voter,
                _ => {
                    let what = format!("a leader of cluster {cluster}");
                    return JoinStep::Wait(Waiting::for_what(what));
                }
            },
        };

        let voters = self.initial_voters(place, members);
        // The first initial voter starts the new cluster's first election.
        let is_first_voter = voters.first().is_some_and(|first| first.id == place.id);
        JoinStep::Adoption(ToServer::Adopt {
            cluster,
            id: place.id,
            formats: voters.iter().filter_map(|voter| self.format_of(voter)).collect(),
            voters,
            campaign: is_first_voter && leader.is_none(),
        })
    }

    /// Returns the member's id and the newest format it supports, if it has reported one.
    fn format_of(&self, member: &MemberRecord) -> Option<(ServerId, u32)> {
        Some((member.id, self.registry.get(member.info.folder)?.report.newest_format))
    }

    /// Returns the initial membership if the member `place` is one of the initial voters, or an
    /// empty list for a server that joins later.
    ///
    /// The initial voters normally come from the saved state. If that was lost, `place` is still
    /// known to be an initial voter if it votes: a server that joins later becomes a voter only
    /// after it has caught up, so it cannot be both a voter and fresh. Such a voter has missed its
    /// `Adopt` message, and is sent the voters from the members' reports.
    fn initial_voters(&self, place: &MemberRecord, members: &[MemberRecord]) -> Vec<MemberRecord> {
        let remembered = self.persistence.known().voter(place.info.folder);
        if remembered.is_some_and(|voter| voter.id == place.id) {
            self.persistence.known().voters.clone()
        } else if place.voter {
            members.iter().filter(|member| member.voter).cloned().collect()
        } else {
            Vec::new()
        }
    }

    /// Tells a fresh server what it is waiting for, if that has changed since it was last told.
    fn send_waiting_reason(&mut self, folder: FolderId, need: &JoinStep) {
        let Some(entry) = self.registry.get_mut(folder) else { return };
        let Some(link) = entry.link else { return };
        // A fresh server passes this reply on to the load balancer that may form its cluster. If
        // the reply says that no cluster is known here, that load balancer may go ahead. So delay
        // the reply until the members of an existing cluster have had time to report.
        let awaits_members =
            self.persistence.known().cluster.is_none() && self.now < BOOTSTRAP_WAIT;
        if awaits_members && !entry.report.may_found {
            return;
        }

        let waiting_for = match (need, &entry.admission_error) {
            (JoinStep::Stop, _) => return,
            (JoinStep::Probe, _) => {
                let Some(FailedProbe { error, .. }) = &entry.failed_probe else { return };
                Waiting::for_what(format!("the load balancer to reach it: {error}"))
            }
            (JoinStep::Wait(waiting), _) => waiting.clone(),
            (JoinStep::Admission { .. }, None) => Waiting::for_what("the leader to admit it"),
            (JoinStep::Admission { .. }, Some(error)) => {
                Waiting::for_what(format!("the leader to admit it; the leader says: {error}"))
            }
            (JoinStep::Adoption(_), _) => {
                Waiting::for_what("its membership assignment, which is in flight")
            }
        };
        // If the server is about to be sent `Adopt`, tell it so only if it has had no reply yet.
        let known = match &entry.sent_waiting_for {
            Some(_) if matches!(need, JoinStep::Adoption(_)) => true,
            told => told.as_ref() == Some(&Some(waiting_for.clone())),
        };
        if !known {
            entry.sent_waiting_for = Some(Some(waiting_for.clone()));
            self.send_registered(link, Some(waiting_for));
        }
    }

    fn perform_join_step(&mut self, folder: FolderId, need: JoinStep) {
        let Some(entry) = self.registry.get(folder) else { return };
        let Some(link) = entry.link else { return };
        match need {
            JoinStep::Probe => self.probe(folder),
            JoinStep::Wait(_) => {}
            JoinStep::Stop => {
                let name = entry.name().to_owned();
                self.stop_dismissed(link, &name);
            }
            JoinStep::Admission { leader } => {
                let admit = entry.admit_request(&[]);
                self.send_throttled(folder, leader, admit);
            }
            JoinStep::Adoption(adopt) => self.send_throttled(folder, link, adopt),
        }
    }

    /// Sends a request on behalf of the server with directory id `folder`. Further calls for the
    /// same link resend the request at most once per `RETRY_INTERVAL`.
    pub(super) fn send_throttled(&mut self, folder: FolderId, link: LinkId, message: ToServer) {
        let now = self.now;
        let Some(entry) = self.registry.get_mut(folder) else { return };
        let before = entry.last_request.filter(|asked| asked.link == link);
        if before.is_some_and(|asked| now < asked.at + RETRY_INTERVAL) {
            return;
        }
        if before.is_none() {
            entry.admission_error = None;
        }
        entry.last_request = Some(RepeatedRequest { at: now, link });
        self.send(link, message);
    }

    /// Checks that a fresh server replies at the address that the other servers will be given. An
    /// unreachable server must never become a member.
    fn probe(&mut self, dir_id: FolderId) {
        let Some(entry) = self.registry.get_mut(dir_id) else { return };
        let peer = entry.report.info.peer;
        let is_due =
            entry.failed_probe.as_ref().is_none_or(|it| self.now >= it.at + RETRY_INTERVAL);
        if is_due && entry.probed.is_none_or(|(asked, _)| asked != peer) {
            entry.probed = Some((peer, false));
            self.outputs.push_back(Output::Probe { dir_id, peer });
        }
    }

    /// Handles the result of a probe, and refuses the server if its address is evidently wrong.
    pub(super) fn handle_probed(
        &mut self,
        folder: FolderId,
        peer: SocketAddr,
        result: Result<(), String>,
    ) {
        // The server may have reconnected with a different address while the probe was running.
        let Some(entry) = self.registry.get_mut(folder) else { return };
        if entry.probed != Some((peer, false)) {
            return;
        }
        let Err(why) = result else {
            entry.probed = Some((peer, true));
            entry.failed_probe = None;
            return;
        };
        entry.probed = None;
        let who = entry.name().to_owned();
        let failure = FailedProbe { at: self.now, error: why.clone() };
        let is_repeated = entry.failed_probe.replace(failure).is_some();

        // A paused server or a network partition also fails a probe. Treat the address as wrong
        // only if probes keep failing while the server's reports arrive from a different address.
        let is_from_elsewhere = |link: &LinkId| {
            let remote = self.links.get(link).map(|link| link.remote);
            remote.is_some_and(|at| SocketAddr::new(at.ip().to_canonical(), at.port()) != peer)
        };
        let link = entry.link.filter(is_from_elsewhere);
        if let Some(link) = link.filter(|_| is_repeated && entry.is_live() && entry.is_fresh()) {
            let why = format!(
                "{who} gives {peer} as its address for other servers, but it does not answer \
                 there: {why}. Start it with a --sip that the others can reach"
            );
            self.refuse(link, &who, why);
        }
    }

    /// Handles the leader's reply to an `Admit` request. Only a rejection is recorded here, because
    /// a successful admission shows up in the reported membership.
    pub(super) fn handle_admitted(
        &mut self,
        link: LinkId,
        folder: FolderId,
        result: Result<ServerId, String>,
    ) {
        // Ignore replies that did not arrive on the link over which the request was sent.
        let asked = |entry: &&mut Entry| entry.last_request.is_some_and(|asked| asked.link == link);
        let Some(entry) = self.registry.get_mut(folder).filter(asked) else { return };
        let says = result.as_ref().err().cloned();
        if entry.admission_error == says {
            return;
        }
        entry.admission_error = says;
        if let Err(why) = result {
            let text = format!("the leader does not admit {}: {why}", entry.name());
            self.log(Severity::Warning, text);
        }
    }
}

// Handling of servers that have data but are no longer in the membership, or are no longer at their
// recorded address.
//
// - A server that was absent for too long rejoins automatically. The leader admits its directory as
//   a learner with a new id. The server adopts that id and keeps its data.
// - A server that an operator removed is told to stop by every load balancer that it reports to.
// - A server that has moved is reported to the leader, which records the new address.
//
// Restarting a removed server creates a new incarnation, which rejoins like a server that was
// absent. The membership remembers the last 64 removed servers, and the leader's report lists them.
//
// A server may start at the moment of its removal, before any other server knows about the new
// process. That process counts as having started after the removal.

impl Balancer {
    /// Looks up `server`, a name or an id, among the servers that operators have removed. Returns
    /// its name if the removed process still has an open link.
    pub(super) fn dismissed_but_running(&self, server: &str) -> Option<String> {
        let id = server.trim_prefix('#').parse().ok().map(ServerId);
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
        let mismatched: Vec<_> =
            self.registry.iter().filter(|entry| entry.is_live() && !is_in_place(entry)).collect();
        if mismatched.is_empty() {
            return;
        }
        let Some(leader_link) = self.link_to_leader() else { return };
        let mut requests = Vec::new();
        let mut dismissed = Vec::new();
        for entry in mismatched {
            let (Some(id), Some(link)) = (entry.id_in(cluster), entry.link) else { continue };
            let folder = entry.report.info.folder;
            let place = members.iter().find(|member| member.info.folder == folder);
            match place {
                // The leader has readmitted this directory under a new id.
                Some(member) if member.id != id => {
                    let adopt = ToServer::Adopt {
                        cluster,
                        id: member.id,
                        voters: Vec::new(),
                        campaign: false,
                        formats: Vec::new(),
                    };
                    requests.push((folder, link, adopt));
                }
                None if self.registry.is_dismissed(cluster, &entry.report.info) => {
                    dismissed.push((link, entry.name().to_owned()));
                }
                // The server has moved, or was dropped from the membership while it was absent.
                Some(_) | None => {
                    let admit = entry.admit_request(self.registry.dismissed(cluster));
                    requests.push((folder, leader_link, admit));
                }
            }
        }
        for (link, name) in dismissed {
            self.stop_dismissed(link, &name);
        }
        for (folder, over, request) in requests {
            self.send_throttled(folder, over, request);
        }
    }

    /// Sends the current addresses of the other servers to a member that has no leader, if any
    /// address it has recorded is outdated. When most servers have moved, there is no leader to
    /// distribute the new addresses through the log.
    pub(super) fn send_member_addresses(&mut self, link: LinkId, folder: FolderId) {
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
        let is_outdated = |&(id, peer): &(ServerId, SocketAddr)| {
            entry.report.members.iter().any(|known| known.id == id && known.info.peer != peer)
        };
        let was_told = entry.was_sent_addresses;
        if !was_told && !members.iter().any(is_outdated) {
            return;
        }
        if let Some(entry) = self.registry.get_mut(folder) {
            entry.was_sent_addresses = true;
        }
        self.send(link, ToServer::Whereabouts { members });
    }
}

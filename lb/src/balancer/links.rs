//! Tracks the balancer's links to servers, from opening to closing.
//!
//! A *link* is a connection authenticated with the cluster key. A server opens one to each of its
//! load balancers and sends its status reports over it. The links of operators' commands are handed
//! to [`operator`](super::operator).

use std::net::SocketAddr;
use std::time::Duration;

use cluster::control::{Hello, Party, Report, ToServer};
use cluster::ids::FolderId;

use super::{Balancer, Output};
use crate::cluster::events::Severity;
use crate::cluster::registry::{Contact, LinkId};

/// How long a refused server has to read the reason and disconnect before its link is closed.
const LINGER: Duration = Duration::from_millis(1000);
/// How long a new link may stay open without delivering a report.
const FIRST_REPORT_TIMEOUT: Duration = Duration::from_secs(5);

/// The maximum number of open links. Only peers that have the cluster key can open one.
const MAX_LINKS: usize = 2048;

/// An open link to a server. Times are measured from the start of this load balancer.
#[derive(Debug)]
pub(super) struct OpenLink {
    pub(super) remote: SocketAddr,
    /// The id of the server's data directory, from its `Hello`.
    pub(super) dir_id: FolderId,
    opened: Duration,
    pub(super) first_report: Option<Duration>,
    pub(super) phase: Phase,
}

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum Phase {
    Open,
    /// The server said goodbye or was refused. Its further messages are ignored.
    Closing {
        since: Duration,
    },
}

impl Balancer {
    pub(super) fn handle_link_opened(&mut self, link: LinkId, remote: SocketAddr, hello: Hello) {
        let folder = match hello.from {
            Party::Member { folder, .. } | Party::Fresh { folder } => folder,
            Party::Operator { name } => return self.handle_operator_opened(link, remote, name),
            Party::LoadBalancer { name, .. } => {
                let reason = format!("{} is a load balancer, not a server", self.settings.name);
                self.log(
                    Severity::Warning,
                    format!("load balancer {name} at {remote} turned away"),
                );
                self.outputs.push_back(Output::Close { link, reason });
                return;
            }
        };
        if self.links.len() >= MAX_LINKS {
            let reason = format!("{} has {MAX_LINKS} links open already", self.settings.name);
            self.outputs.push_back(Output::Close { link, reason });
            return;
        }
        let opened = self.now;
        let phase = Phase::Open;
        self.links
            .insert(link, OpenLink { remote, dir_id: folder, opened, first_report: None, phase });
    }

    /// Handles a server's announcement that it is stopping.
    pub(super) fn handle_goodbye(&mut self, link: LinkId) {
        let Some(known) = self.links.get_mut(&link) else { return };
        known.phase = Phase::Closing { since: self.now };
        let folder = known.dir_id;
        if let Some(entry) = self.registry.get_mut(folder)
            && entry.link == Some(link)
        {
            entry.contact = Contact::Stopped;
            let text = format!("{} stopped", entry.name());
            self.log(Severity::Info, text);
        }
    }

    pub(super) fn handle_link_closed(&mut self, link: LinkId, reason: &str) {
        self.operator_link_closed(link);
        let Some(known) = self.links.remove(&link) else { return };
        if let Some(entry) = self.registry.get_mut(known.dir_id)
            && entry.link == Some(link)
        {
            entry.link = None;
            if entry.is_live() {
                entry.contact = Contact::Silent;
                let text = format!("{} lost contact: {reason}", entry.name());
                self.log(Severity::Warning, text);
            }
        }
    }

    pub(super) fn refuse(&mut self, link: LinkId, who: &str, why: String) {
        self.send_refusal(link, who, why, false);
    }

    /// Returns whether the report comes from a server of a rival cluster. Two clusters are rivals
    /// if they descend from the same cluster through `store recover`.
    pub(super) fn is_rival(&self, report: &Report) -> bool {
        let both = self.cluster().zip(report.member);
        both.is_some_and(|(ours, (theirs, _))| ours.is_rival_of(theirs))
    }

    /// Refers a server of a rival cluster to this cluster's servers. A refusal would stop the
    /// server, even though its cluster may be the one that must survive.
    pub(super) fn refer_rival(&mut self, link: LinkId, who: &str) {
        if let Some(known) = self.links.get_mut(&link) {
            known.phase = Phase::Closing { since: self.now };
        }
        let text = format!(
            "refused {who}: since a recovery, it belongs to another cluster than this load balancer"
        );
        self.log(Severity::Warning, text);
        self.send_server_addresses(link);
    }

    pub(super) fn send_server_addresses(&mut self, link: LinkId) {
        let servers = self.registry.iter().map(|entry| entry.report.info.peer).collect();
        self.send(link, ToServer::Meet { servers });
    }

    /// Tells the peer to stop because an operator has removed it from the cluster.
    pub(super) fn stop_dismissed(&mut self, link: LinkId, name: &str) {
        let why = format!(
            "an operator has removed {name} from the cluster. Its data stays: \
             `store addsrv --name {name}` brings it back as a learner"
        );
        self.send_refusal(link, name, why, true);
    }

    /// Logs and sends a refusal. The link stays open for `LINGER`, so that the server can read it.
    fn send_refusal(&mut self, link: LinkId, who: &str, why: String, dismissed: bool) {
        if let Some(known) = self.links.get_mut(&link) {
            known.phase = Phase::Closing { since: self.now };
            let folder = known.dir_id;
            // If the server had already been accepted on this link, mark it as stopped.
            if let Some(entry) = self.registry.get_mut(folder)
                && entry.link == Some(link)
            {
                entry.contact = Contact::Stopped;
            }
        }
        self.log(Severity::Warning, format!("refused {who}: {why}"));
        let cluster = self.cluster();
        self.send(link, ToServer::Refused { why, cluster, dismissed });
    }

    pub(super) fn drop_link(&mut self, link: LinkId, reason: String) {
        self.links.remove(&link);
        self.outputs.push_back(Output::Close { link, reason });
    }

    /// Closes links whose linger time has expired, and links that never delivered a report.
    pub(super) fn close_overdue_links(&mut self) {
        let now = self.now;
        let overdue = |link: &OpenLink| match (link.phase, link.first_report) {
            (Phase::Closing { since }, _) => now.saturating_sub(since) >= LINGER,
            (Phase::Open, None) => now.saturating_sub(link.opened) >= FIRST_REPORT_TIMEOUT,
            (Phase::Open, Some(_)) => false,
        };
        let over: Vec<_> =
            self.links.iter().filter(|(_, link)| overdue(link)).map(|(id, _)| *id).collect();
        for link in over {
            let reason = "the link is unused or no longer needed".to_owned();
            self.outputs.push_back(Output::Close { link, reason });
            self.handle_link_closed(link, "over");
        }
    }
}

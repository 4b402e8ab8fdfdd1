//! The registry of known servers, keyed by the id of each server's data directory (`FolderId`).
//!
//! The directory id identifies a server because any server can claim a name, an address or a server
//! id. It is generated at random once, and again only if the directory is wiped. A server therefore
//! keeps its entry when it registers again, restarts or reconnects.

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::time::Duration;

use base::telemetry::counts::Counts;
use cluster::control::{MemberInfo, MemberRecord, Report, Role, ToServer, Trouble, Waiting};
use cluster::ids::{ClusterId, FolderId, ServerId};
use model::limits::{REPORT_INTERVAL, SERVER_SILENCE_TIMEOUT};

/// Identifies one link between this load balancer and a server. Never reused.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Debug)]
pub struct LinkId(pub u64);

/// The maximum number of servers in the registry. Every server has authenticated with the cluster
/// key, so the limit only guards against a server that is wiped in a loop and would grow the
/// registry forever.
pub const MAX_SERVERS: usize = 1024;

/// Whether a server is in contact.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Contact {
    /// The server reports regularly.
    Live,
    /// The server has not reported for too long, or its link broke.
    Silent,
    /// The server announced that it was stopping.
    Stopped,
}

/// The load balancer's record of one server.
#[derive(Debug)]
pub struct Entry {
    /// The last report.
    pub report: Report,
    /// The server's counters at the time of this load balancer's last `stats reset`.
    pub(crate) counts_at_reset: Counts,
    /// The link on which the server reports, or `None` once that link has closed.
    pub link: Option<LinkId>,
    /// The time of the last report.
    pub last_heard: Duration,
    /// Whether the server is in contact.
    pub contact: Contact,
    /// The server's position in the order of first registration.
    pub order: u64,
    /// What the last `Registered` message on this link said the server is waiting for. `None` means
    /// that no such message has been sent yet, and `Some(None)` that the server is a member and
    /// waits for nothing.
    pub(crate) sent_waiting_for: Option<Option<Waiting>>,
    /// The last request that was made for this server.
    pub(crate) last_request: Option<RepeatedRequest>,
    /// The address that was probed, and whether the server has replied there. A probe is a test
    /// connection to the address that a fresh server advertises. Members are not probed.
    pub(crate) probed: Option<(SocketAddr, bool)>,
    /// The last probe, if it has failed since the server's link was opened.
    pub(crate) failed_probe: Option<FailedProbe>,
    /// The number of clients directed to this server since its last report.
    pub(crate) clients_since_report: u64,
    /// Whether the server has been sent the other servers' addresses. If so, it is also sent later
    /// changes.
    pub(crate) was_sent_addresses: bool,
    /// The leader's last reason for not admitting this server.
    pub(crate) admission_error: Option<String>,
}

/// The time and cause of a failed probe of a server's address.
#[derive(Debug)]
pub(crate) struct FailedProbe {
    pub(crate) at: Duration,
    pub(crate) error: String,
}

/// A request that is repeated until its effect is visible.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) struct RepeatedRequest {
    /// The time of the last request.
    pub(crate) at: Duration,
    /// The link on which the request was sent. If the link changes, as it does with a new leader,
    /// the request is resent immediately.
    pub(crate) link: LinkId,
}

impl Entry {
    /// Returns whether the server is in contact.
    pub fn is_live(&self) -> bool {
        self.contact == Contact::Live
    }

    /// Returns whether the server is slow or recently was.
    pub(crate) fn is_slow(&self) -> bool {
        self.report.was_slow || self.report.trouble.is_some_and(Trouble::is_slowness)
    }

    /// Returns whether a probe has confirmed that this fresh server replies at its advertised
    /// address.
    pub(crate) fn is_address_verified(&self) -> bool {
        self.probed == Some((self.report.info.peer, true))
    }

    /// Estimates the server's number of client connections: those it last reported, plus the
    /// clients directed to it since.
    pub(crate) fn load(&self) -> u64 {
        self.report.connections.saturating_add(self.clients_since_report)
    }

    /// Returns whether the server does not belong to any cluster yet.
    pub fn is_fresh(&self) -> bool {
        self.report.member.is_none()
    }

    /// Returns the server's id in `cluster`, if it is a member.
    pub fn id_in(&self, cluster: ClusterId) -> Option<ServerId> {
        self.report.member.filter(|(of, _)| *of == cluster).map(|(_, id)| id)
    }

    /// Returns whether both the server itself and the leader consider the server a member of
    /// `cluster`. `members` is the leader's membership, or empty if that is unknown.
    pub(crate) fn is_member(&self, cluster: ClusterId, members: &[MemberRecord]) -> bool {
        let folder = self.report.info.folder;
        let is_listed = || members.iter().any(|member| member.info.folder == folder);
        self.id_in(cluster).is_some() && (members.is_empty() || is_listed())
    }

    /// Returns the server's name.
    pub fn name(&self) -> &str {
        &self.report.info.name
    }

    /// Builds the request that asks the leader to admit this server.
    ///
    /// A server that rejoins automatically is a standby only if it was one before. Its `--standby`
    /// option is ignored, because a switchover may have changed its role since it was started. The
    /// option does apply to new servers, and to the servers in `dismissed`, which operators have
    /// removed.
    pub(crate) fn admit_request(&self, dismissed: &[MemberRecord]) -> ToServer {
        let Report { info, incarnations, members, .. } = &self.report;
        let before = members.iter().find(|member| member.info.folder == info.folder);
        let before = before.filter(|before| dismissed.iter().all(|it| it.id != before.id));
        let standby = before.map_or(info.standby, |before| before.info.standby);
        ToServer::Admit {
            info: MemberInfo { standby, ..info.clone() },
            incarnations: incarnations.clone(),
        }
    }
}

/// All servers that have registered and have not been pruned since.
#[derive(Debug, Default)]
pub struct Registry {
    entries: BTreeMap<FolderId, Entry>,
    registrations: u64,
}

impl Registry {
    /// Returns the server with the given directory id.
    pub fn get(&self, folder: FolderId) -> Option<&Entry> {
        self.entries.get(&folder)
    }

    pub(crate) fn get_mut(&mut self, folder: FolderId) -> Option<&mut Entry> {
        self.entries.get_mut(&folder)
    }

    /// Iterates over all servers in the order of their directory ids.
    pub fn iter(&self) -> impl Iterator<Item = &Entry> {
        self.entries.values()
    }

    pub(crate) fn iter_mut(&mut self) -> impl Iterator<Item = &mut Entry> {
        self.entries.values_mut()
    }

    /// Returns the number of known servers.
    pub fn len(&self) -> usize {
        self.entries.len()
    }

    /// Returns whether no servers are known.
    pub fn is_empty(&self) -> bool {
        self.entries.is_empty()
    }

    /// Records a report and returns what it changed.
    pub(crate) fn record_report(
        &mut self,
        now: Duration,
        link: LinkId,
        report: Report,
    ) -> ReportChanges {
        let Some(entry) = self.entries.get_mut(&report.info.folder) else {
            self.registrations += 1;
            let trouble_changed = report.trouble.is_some();
            let entry = Entry {
                link: Some(link),
                last_heard: now,
                contact: Contact::Live,
                order: self.registrations,
                sent_waiting_for: None,
                was_sent_addresses: false,
                last_request: None,
                probed: None,
                failed_probe: None,
                clients_since_report: 0,
                admission_error: None,
                counts_at_reset: Counts::default(),
                report,
            };
            self.entries.insert(entry.report.info.folder, entry);
            return ReportChanges {
                change: Some(Change::New),
                trouble_changed,
                replaced_link: None,
            };
        };

        // Check for a membership change first, so that a server that joined while it was silent is
        // still reported as a new member.
        let change = if entry.report.member != report.member {
            Some(Change::Member)
        } else if entry.contact != Contact::Live {
            Some(Change::Returned)
        } else if entry.report.role != report.role {
            Some(Change::Role(entry.report.role))
        } else {
            None
        };
        let trouble_changed = entry.report.trouble != report.trouble;
        let replaced_link = entry.link.filter(|old| *old != link);
        if entry.link != Some(link) {
            entry.sent_waiting_for = None;
            entry.last_request = None;
            entry.failed_probe = None;
        }
        entry.link = Some(link);
        entry.last_heard = now;
        entry.contact = Contact::Live;
        entry.clients_since_report = 0;
        if report.counts.began_after(&entry.report.counts) {
            entry.counts_at_reset = Counts::default();
        }
        entry.report = report;
        ReportChanges { change, trouble_changed, replaced_link }
    }

    /// Removes the entries for which `keep` returns `false`.
    pub(crate) fn retain(&mut self, keep: impl Fn(&Entry) -> bool) {
        self.entries.retain(|_, entry| keep(entry));
    }

    /// Returns the live servers that belong to no cluster, in registration order.
    pub fn fresh(&self) -> Vec<&Entry> {
        let mut fresh: Vec<_> =
            self.iter().filter(|entry| entry.is_live() && entry.is_fresh()).collect();
        fresh.sort_by_key(|entry| entry.order);
        fresh
    }

    /// Returns the live server of `cluster` that claims leadership with the highest term. A deposed
    /// leader may not have noticed yet that it was replaced.
    pub fn leader(&self, cluster: ClusterId) -> Option<&Entry> {
        self.iter()
            .filter(|entry| entry.is_live() && entry.report.role == Role::Leader)
            .filter(|entry| entry.id_in(cluster).is_some())
            .max_by_key(|entry| entry.report.term)
    }

    /// Returns the membership of `cluster`, or an empty slice if it is unknown. The membership
    /// comes from the leader's report if there is a leader. Otherwise it comes from the report with
    /// the highest commit index, even if that server is no longer in contact.
    pub fn membership(&self, cluster: ClusterId) -> &[MemberRecord] {
        self.most_current(cluster).map_or(&[], |entry| &entry.report.members)
    }

    /// Returns the servers that operators have removed from `cluster`, taken from the same report
    /// as the membership.
    pub(crate) fn dismissed(&self, cluster: ClusterId) -> &[MemberRecord] {
        self.most_current(cluster).map_or(&[], |entry| &entry.report.dismissed)
    }

    /// Returns whether an operator has removed this process from `cluster`.
    pub(crate) fn is_dismissed(&self, cluster: ClusterId, process: &MemberInfo) -> bool {
        self.dismissed(cluster).iter().any(|record| record.was(process))
    }

    /// Returns the server with the most up-to-date report about `cluster`.
    fn most_current(&self, cluster: ClusterId) -> Option<&Entry> {
        self.leader(cluster).or_else(|| {
            self.iter()
                .filter(|entry| entry.id_in(cluster).is_some() && !entry.report.members.is_empty())
                .max_by_key(|entry| (entry.report.commit_index, entry.report.term))
        })
    }
}

/// The changes caused by recording a report.
#[derive(Debug)]
pub(crate) struct ReportChanges {
    /// The change, or `None` if only numbers changed.
    pub(crate) change: Option<Change>,
    /// Whether the server's reported trouble appeared, changed or cleared.
    pub(crate) trouble_changed: bool,
    /// The server's previous link, if the report came over a new one.
    pub(crate) replaced_link: Option<LinkId>,
}

/// A change that is logged as an event.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum Change {
    /// The server registered for the first time.
    New,
    /// The server was silent or stopped before.
    Returned,
    /// The server became a member, or its id changed.
    Member,
    /// The server's role changed. The value is the previous role.
    Role(Role),
}

// Detection of servers that have lost contact with this load balancer.
//
// The *rotation* is the list of servers that clients should use. A server leaves it immediately
// when its link closes or it announces that it is stopping. Otherwise it leaves after
// `SERVER_SILENCE_TIMEOUT` without a report. This affects only this load balancer. Whether a silent
// server remains a voter is decided by the cluster, through a committed membership change.

/// A gap between two ticks that is longer than this means that this process stalled, because it was
/// stopped, swapped out or starved of CPU.
const STALL: Duration = Duration::from_millis(500);

/// How long after a stall no server is marked as silent, so that the reports queued during the
/// stall are handled first. Without this, a single stall of the load balancer would empty the
/// rotation.
const GRACE: Duration = REPORT_INTERVAL;

const _: () = assert!(STALL.as_millis() < SERVER_SILENCE_TIMEOUT.as_millis());

/// Measures the time between ticks, to notice stalls.
#[derive(Debug, Default)]
pub(crate) struct Liveness {
    last_tick: Duration,
    grace_until: Duration,
}

impl Liveness {
    /// Marks servers as silent that have not reported for too long. Returns their names.
    pub(crate) fn tick(&mut self, now: Duration, registry: &mut Registry) -> Vec<String> {
        if now.saturating_sub(self.last_tick) > STALL {
            self.grace_until = now + GRACE;
        }
        self.last_tick = now;
        if now < self.grace_until {
            return Vec::new();
        }
        let mut silent = Vec::new();
        for entry in registry.iter_mut() {
            if entry.is_live() && now.saturating_sub(entry.last_heard) >= SERVER_SILENCE_TIMEOUT {
                entry.contact = Contact::Silent;
                silent.push(entry.name().to_owned());
            }
        }
        silent
    }
}

//! What is known of each server, by its folder.
//!
//! The folder identifies a server, because names, addresses and ids may be claimed by anyone. A
//! folder's id is drawn at random once, and a wiped folder draws another one. So a server keeps its
//! entry when it registers again, restarts, or returns over a new link.

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::time::Duration;

use base::telemetry::counts::Counts;
use cluster::control::{MemberInfo, MemberRecord, Report, Role, ToServer, Trouble, Waiting};
use cluster::ids::{ClusterId, FolderId, ServerId};
use model::limits::{REPORT_INTERVAL, SILENT_AFTER};

/// Identifies one link between this load balancer and a server. Never reused.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Debug)]
pub struct LinkId(pub u64);

/// Most servers that are remembered. Each has proved that it has the cluster key. The bound is for
/// a server that is wiped in a loop, which would otherwise grow the list forever.
pub const MAX_SERVERS: usize = 1024;

/// Whether a server is in contact.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Contact {
    /// It reports regularly.
    Live,
    /// It has not reported for too long, or its link broke.
    Silent,
    /// It said goodbye.
    Stopped,
}

/// What is known of one server.
#[derive(Debug)]
pub struct Entry {
    /// The last report.
    pub report: Report,
    /// What the server had counted at the last `stats reset` of this load balancer.
    pub(crate) counts_at_reset: Counts,
    /// The link that it reports over; `None` once that is closed.
    pub link: Option<LinkId>,
    /// The time of the last report.
    pub last_heard: Duration,
    /// Whether it is in contact.
    pub contact: Contact,
    /// The position in the order of first registrations.
    pub order: u64,
    /// What the server waits for, as it was last told on this link; `None` before the first answer.
    pub(crate) told: Option<Option<Waiting>>,
    /// The last request that was made for this server.
    pub(crate) asked: Option<RepeatedRequest>,
    /// The address that was probed, and whether the server answers there. Only for fresh servers.
    pub(crate) probed: Option<(SocketAddr, bool)>,
    /// The last probe, if it has failed since the server's link was opened.
    pub(crate) failed_probe: Option<FailedProbe>,
    /// How many clients were sent to this server since its last report.
    pub(crate) sent_there: u64,
    /// Whether the server was told the addresses of the others. It is then also told when they
    /// change.
    pub(crate) told_whereabouts: bool,
    /// The leader's last reason for not admitting this server.
    pub(crate) leader_says: Option<String>,
}

/// When and why a server did not answer at its address.
#[derive(Debug)]
pub(crate) struct FailedProbe {
    pub(crate) at: Duration,
    pub(crate) why: String,
}

/// A request that is repeated until it shows effect.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) struct RepeatedRequest {
    /// The time of the last request.
    pub(crate) at: Duration,
    /// The link that it was sent over. A new leader is asked at once.
    pub(crate) over: LinkId,
}

impl Entry {
    /// Whether the server is in contact.
    pub fn is_live(&self) -> bool {
        self.contact == Contact::Live
    }

    /// Whether the server is slow, or was so a moment ago.
    pub(crate) fn is_slow(&self) -> bool {
        self.report.was_slow || self.report.trouble.is_some_and(Trouble::is_slowness)
    }

    /// Whether a fresh server was found to answer at the address that it gives to others.
    pub(crate) fn is_reached(&self) -> bool {
        self.probed == Some((self.report.info.peer, true))
    }

    /// The server's connections of clients: those it has reported, and those that were probably
    /// opened since.
    pub(crate) fn load(&self) -> u64 {
        self.report.connections.saturating_add(self.sent_there)
    }

    /// Whether the server is in no cluster yet.
    pub fn is_fresh(&self) -> bool {
        self.report.member.is_none()
    }

    /// The server's id in `cluster`, if it is a member.
    pub fn id_in(&self, cluster: ClusterId) -> Option<ServerId> {
        self.report.member.filter(|(of, _)| *of == cluster).map(|(_, id)| id)
    }

    /// Whether the server is in `cluster` according to itself and to the leader. `members` is the
    /// leader's membership, empty while that is unknown.
    pub(crate) fn is_member(&self, cluster: ClusterId, members: &[MemberRecord]) -> bool {
        let folder = self.report.info.folder;
        let is_listed = || members.iter().any(|member| member.info.folder == folder);
        self.id_in(cluster).is_some() && (members.is_empty() || is_listed())
    }

    /// The server's name.
    pub fn name(&self) -> &str {
        &self.report.info.name
    }

    /// The request that the leader take this server in. If it returns by itself, it stays what it was,
    /// as a switchover may have overruled its option. `dismissed` are those that operators have removed.
    pub(crate) fn admission(&self, dismissed: &[MemberRecord]) -> ToServer {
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

/// All servers that have registered, except forgotten ones.
#[derive(Debug, Default)]
pub struct Registry {
    entries: BTreeMap<FolderId, Entry>,
    registrations: u64,
}

impl Registry {
    /// The server with this folder.
    pub fn get(&self, folder: FolderId) -> Option<&Entry> {
        self.entries.get(&folder)
    }

    pub(crate) fn get_mut(&mut self, folder: FolderId) -> Option<&mut Entry> {
        self.entries.get_mut(&folder)
    }

    /// All servers, in the order of folder ids.
    pub fn iter(&self) -> impl Iterator<Item = &Entry> {
        self.entries.values()
    }

    pub(crate) fn iter_mut(&mut self) -> impl Iterator<Item = &mut Entry> {
        self.entries.values_mut()
    }

    /// How many servers are known.
    pub fn len(&self) -> usize {
        self.entries.len()
    }

    /// Whether no servers are known.
    pub fn is_empty(&self) -> bool {
        self.entries.is_empty()
    }

    /// Records a report. Returns what has changed by it.
    pub(crate) fn take(&mut self, now: Duration, link: LinkId, report: Report) -> Taken {
        let Some(entry) = self.entries.get_mut(&report.info.folder) else {
            self.registrations += 1;
            let trouble_changed = report.trouble.is_some();
            let entry = Entry {
                link: Some(link),
                last_heard: now,
                contact: Contact::Live,
                order: self.registrations,
                told: None,
                told_whereabouts: false,
                asked: None,
                probed: None,
                failed_probe: None,
                sent_there: 0,
                leader_says: None,
                counts_at_reset: Counts::default(),
                report,
            };
            self.entries.insert(entry.report.info.folder, entry);
            return Taken { change: Some(Change::New), trouble_changed, replaced_link: None };
        };

        // A server that was silent while it joined is a new member all the same.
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
            entry.told = None;
            entry.asked = None;
            entry.failed_probe = None;
        }
        entry.link = Some(link);
        entry.last_heard = now;
        entry.contact = Contact::Live;
        entry.sent_there = 0;
        if report.counts.began_after(&entry.report.counts) {
            entry.counts_at_reset = Counts::default();
        }
        entry.report = report;
        Taken { change, trouble_changed, replaced_link }
    }

    /// Forgets the entries for which `keep` returns false.
    pub(crate) fn retain(&mut self, keep: impl Fn(&Entry) -> bool) {
        self.entries.retain(|_, entry| keep(entry));
    }

    /// The live servers that are in no cluster, in the order of registration.
    pub fn fresh(&self) -> Vec<&Entry> {
        let mut fresh: Vec<_> =
            self.iter().filter(|entry| entry.is_live() && entry.is_fresh()).collect();
        fresh.sort_by_key(|entry| entry.order);
        fresh
    }

    /// The leader of `cluster`: of the live servers that say they lead, the one with the highest
    /// term. An earlier leader may not have noticed its end yet.
    pub fn leader(&self, cluster: ClusterId) -> Option<&Entry> {
        self.iter()
            .filter(|entry| entry.is_live() && entry.report.role == Role::Leader)
            .filter(|entry| entry.id_in(cluster).is_some())
            .max_by_key(|entry| entry.report.term)
    }

    /// The membership of `cluster`, empty if unknown. It is the leader's if there is one. Otherwise
    /// it is from the report with the highest commit index, even if its sender is gone.
    pub fn membership(&self, cluster: ClusterId) -> &[MemberRecord] {
        self.best(cluster).map_or(&[], |entry| &entry.report.members)
    }

    /// The servers that operators have removed from `cluster`, according to the same report.
    pub(crate) fn dismissed(&self, cluster: ClusterId) -> &[MemberRecord] {
        self.best(cluster).map_or(&[], |entry| &entry.report.dismissed)
    }

    /// Whether an operator has removed this process.
    pub(crate) fn is_dismissed(&self, cluster: ClusterId, process: &MemberInfo) -> bool {
        self.dismissed(cluster).iter().any(|record| record.was(process))
    }

    /// The server whose report is most up to date about `cluster`.
    fn best(&self, cluster: ClusterId) -> Option<&Entry> {
        self.leader(cluster).or_else(|| {
            self.iter()
                .filter(|entry| entry.id_in(cluster).is_some() && !entry.report.members.is_empty())
                .max_by_key(|entry| (entry.report.commit_index, entry.report.term))
        })
    }
}

/// What a report has changed.
#[derive(Debug)]
pub(crate) struct Taken {
    /// The change, or `None` if only numbers changed.
    pub(crate) change: Option<Change>,
    /// Whether the server has another trouble than before, or none any more.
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
    /// The server had this role before.
    Role(Role),
}

// Which servers are in contact with this load balancer.
//
// A server leaves the rotation at once when its link closes or it says goodbye. Otherwise it
// leaves after `SILENT_AFTER` without a report. This concerns contact with one load balancer
// only. Whether a silent server still votes is the cluster's decision, made by a committed change.

/// A longer gap between two ticks means that this process itself stood still: stopped, swapped out
/// or starved.
const STALL: Duration = Duration::from_millis(500);

/// After such a stall, no server counts as silent for this time, because the reports that arrived
/// meanwhile must be handled first. Otherwise one stall of the load balancer would empty the
/// rotation.
const GRACE: Duration = REPORT_INTERVAL;

const _: () = assert!(STALL.as_millis() < SILENT_AFTER.as_millis());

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
            if entry.is_live() && now.saturating_sub(entry.last_heard) >= SILENT_AFTER {
                entry.contact = Contact::Silent;
                silent.push(entry.name().to_owned());
            }
        }
        silent
    }
}

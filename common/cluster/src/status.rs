//! The state of a cluster as data.
//!
//! A load balancer answers `stats json` with a [`Status`], and a server with the [`Report`] that it
//! sends to load balancers. Each is one line, `STAT status {...}` or `STAT report {...}`, then
//! `END`. `store status` shows a status, and `store status --json` prints it. `stats json events`
//! answers a load balancer's latest [`ClusterEvent`]s in the same way.

use std::cmp::Reverse;
use std::collections::BTreeMap;
use std::net::{IpAddr, SocketAddr};
use std::time::Duration;

use base::os::time::unix_ms;
use base::telemetry::counts::Counted;
use base::telemetry::histogram::Durations;
use base::telemetry::vitals::Vitals;
use model::response::Statistics;
use model::settings::{Conflict, SettingsReport, Shown};
use serde::{Deserialize, Serialize};

use super::control::{
    Backups, LbPort, ListedLb, MemberInfo, MemberRecord, Queue, Report, Role, StandbyLag, Trouble,
    WatchCounts, WrittenToDisk,
};
use super::ids::{ClusterId, FolderId, ServerId};
use super::json::Json;
use super::rivals::{self, StoppedRival};

/// What to ask a server for with `stats`, to get its [`Report`] only once it has applied everything
/// that was acknowledged before.
pub const CURRENT: &str = "json current";

/// What a process of a cluster is.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum NodeKind {
    /// A server: it stores items and executes requests.
    Server,
    /// A load balancer: it knows the servers.
    LoadBalancer,
}

/// The state of a cluster. Unknown values are `null`.
#[derive(Clone, PartialEq, Debug, Serialize, Deserialize)]
pub struct Status {
    /// The cluster's id, once it is formed.
    pub cluster: Option<ClusterId>,
    /// When this status was made, in Unix milliseconds.
    #[serde(default = "unix_ms")]
    pub at_ms: u64,
    /// The leader's name.
    pub leader: Option<String>,
    /// The load balancer that made this status. `None` if it is made from the servers' own reports.
    pub lb: Option<Balancer>,
    /// The load balancers that run or are missed, as the leader lists them.
    #[serde(default)]
    pub load_balancers: Vec<ListedLb>,
    /// The counters of all load balancers except [`Status::lb`], as the servers pass them on.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub other_lb_ports: Vec<LbPort>,
    /// The servers by name. If several have the same name, the live one keeps it, and the others are
    /// `NAME#ID`, as operators name them in orders.
    pub servers: BTreeMap<String, Server>,
    /// The cluster's settings. Earlier releases have none.
    #[serde(default)]
    pub settings: Vec<Shown>,
    /// How many voters the cluster should have.
    #[serde(default)]
    pub wanted_voters: Option<usize>,
    /// The future voters, while a switchover is under way.
    #[serde(default)]
    pub switchover: Option<String>,
    /// The clusters that have given way to this one, until an operator clears them.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub stopped_rivals: Vec<StoppedRival>,
}

/// A load balancer.
#[derive(Clone, PartialEq, Debug, Serialize, Deserialize)]
pub struct Balancer {
    /// Its name.
    pub name: String,
    /// Its TCP address for clients.
    pub client: SocketAddr,
    /// Its UDP address for servers.
    pub peer: SocketAddr,
    /// The address of its dashboard and metrics, if it serves them.
    pub http: Option<SocketAddr>,
    /// Its process id.
    pub pid: u32,
    /// Seconds since the process started.
    pub uptime_secs: u64,
    /// The version of its program.
    pub version: String,
    /// Whether it is in contact with the leader itself, and not only with followers.
    pub leader_seen: bool,
    /// The server that relays messages to the leader while the load balancer cannot see the leader.
    pub relay: Option<String>,
    /// Open connections of clients.
    pub connections: u64,
    /// Whether everybody on other hosts who reaches its port for clients can read and write
    /// everything.
    pub open_to_all: bool,
    /// How many requests of its clients took up to 50 µs, up to 100 µs, and so on: see
    /// [`Durations`].
    pub request_times: Durations,
    /// How many requests of its clients were answered with `SERVER_ERROR`.
    #[serde(default)]
    pub errors: u64,
    /// How many fresh servers form a new cluster.
    pub expect: usize,
    /// Rises with every change of the rotation.
    pub config_version: u64,
    /// The version of the cluster's settings that it has.
    #[serde(default)]
    pub settings_version: u64,
    /// Its options that differ from the cluster's settings.
    #[serde(default)]
    pub conflicts: Vec<Conflict>,
    /// The directives of its host that clients have overridden.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub overridden: Vec<Conflict>,
    /// Why it serves no clients, if it cannot honour the cluster's settings.
    #[serde(default)]
    pub closed: Option<String>,
    /// What it measures of its process.
    #[serde(flatten)]
    pub vitals: Vitals,
    /// The requests on their way through it.
    #[serde(flatten)]
    pub routing: Routing,
}

/// What a load balancer has routed since it started, and what waits there now, in batches.
#[derive(Clone, Copy, PartialEq, Eq, Default, Debug, Serialize, Deserialize)]
pub struct Routing {
    /// Requests that were sent to servers by the policy.
    pub routed_reads: u64,
    /// Requests that were sent to the leader, because a write was among them.
    pub routed_writes: u64,
    /// Reads that took one round trip, because followers confirmed the leader meanwhile.
    #[serde(default)]
    pub one_trip_reads: u64,
    /// Batches that were sent again.
    pub repeats: u64,
    /// Batches that wait for a server's answer, without the polls of watches.
    pub waiting_sent: usize,
    /// Batches that wait for a leader.
    pub waiting_parked: usize,
}

/// Whether a server is in contact.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum State {
    /// In contact.
    Live,
    /// In contact, but in no cluster yet.
    Fresh,
    /// Not heard for a long time, or never.
    Silent,
    /// Stopped on purpose.
    Stopped,
}

/// A server's place in the membership.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum Vote {
    /// It votes.
    Voter,
    /// It does not vote. Unless it is a standby, it will once it has caught up.
    Learner,
    /// It was a member, but is none any more.
    Removed,
}

impl Vote {
    /// The place as one word.
    pub fn name(self) -> &'static str {
        match self {
            Vote::Voter => "voter",
            Vote::Learner => "learner",
            Vote::Removed => "removed",
        }
    }
}

/// A server.
#[derive(Clone, PartialEq, Debug, Serialize, Deserialize)]
pub struct Server {
    /// Whether it is in contact.
    pub state: State,
    /// Its role, while it is in contact.
    pub role: Option<Role>,
    /// Its id in the cluster.
    pub id: Option<ServerId>,
    /// Its place in the membership.
    pub vote: Option<Vote>,
    /// Whether it is a standby.
    #[serde(default)]
    pub standby: bool,
    /// How far it is behind as a standby, if the leader knows.
    #[serde(default)]
    pub standby_lag: Option<StandbyLag>,
    /// The id of its folder.
    pub folder: FolderId,
    /// Its TCP address for clients.
    pub client: SocketAddr,
    /// Its UDP address for servers and load balancers.
    pub peer: SocketAddr,
    /// Its last report, if there ever was one.
    #[serde(flatten)]
    pub said: Option<Said>,
}

/// A server's report of itself. Counts and times are those of its process.
#[derive(Clone, PartialEq, Debug, Serialize, Deserialize)]
pub struct Said {
    /// Its Raft term.
    pub term: u64,
    /// The id of the leader that it follows, or its own if it leads.
    pub leader: Option<ServerId>,
    /// The last entry of its log.
    pub last_index: u64,
    /// The last entry that it knows to be committed.
    pub commit_index: u64,
    /// The last entry that it has applied.
    pub applied_index: u64,
    /// By how many entries its log is behind the leader's. The precision is the time between two
    /// reports.
    pub lag: Option<u64>,
    /// Its problem, if it has one.
    pub trouble: Option<Trouble>,
    /// The scheduled backups, if it writes any.
    pub backups: Option<Backups>,
    /// How many items it holds.
    pub keys: u64,
    /// How many bytes the items take in memory.
    pub memory_bytes: u64,
    /// Bytes of memory that the process takes; 0 before the first measurement.
    pub resident_bytes: u64,
    /// Bytes on disk that its files take; 0 before the first measurement.
    pub disk_bytes: u64,
    /// What it writes to its disk.
    #[serde(flatten)]
    pub disk: WrittenToDisk,
    /// What it measures of its process.
    #[serde(flatten)]
    pub vitals: Vitals,
    /// What else its health is judged by.
    #[serde(flatten)]
    pub condition: Condition,
    /// Its watches, and their history.
    #[serde(flatten)]
    pub watches: WatchCounts,
    /// Its long and its public lists, streams and sorted sets: in this order, each by falling length.
    #[serde(default)]
    pub longest: Vec<Queue>,
    /// How many keys were read.
    pub reads: u64,
    /// How many of the read keys were found.
    pub hits: u64,
    /// How many requests went through the log.
    pub writes: u64,
    /// Microseconds from a request to its answer, as a moving average.
    pub request_us: u64,
    /// How many requests took up to 50 µs, up to 100 µs, and so on: see [`Durations`].
    pub request_times: Durations,
    /// How many requests of its clients were answered with `SERVER_ERROR`.
    #[serde(default)]
    pub errors: u64,
    /// Microseconds for a write to the log with its sync, as a moving average.
    pub sync_us: u64,
    /// Open connections of clients.
    pub connections: u64,
    /// Whether everybody on other hosts who reaches its port for clients can read and write
    /// everything.
    pub open_to_all: bool,
    /// Its process id.
    pub pid: u32,
    /// Seconds since the process started.
    pub uptime_secs: u64,
    /// The version of its program.
    pub version: String,
    /// The version of the cluster's settings that it has.
    #[serde(default)]
    pub settings_version: u64,
    /// Its options that differ from the cluster's settings.
    #[serde(default)]
    pub conflicts: Vec<Conflict>,
    /// Why it serves no clients, if it cannot honour the cluster's settings.
    #[serde(default)]
    pub closed: Option<String>,
    /// Whether it was started with `--standby`.
    #[serde(default)]
    pub standby_option: bool,
    /// The voters that it has had no link to for some seconds.
    #[serde(default)]
    pub unlinked: Vec<ServerId>,
    /// Milliseconds since this report.
    pub heard_ms: u64,
}

/// An event that a load balancer has seen.
#[derive(Clone, PartialEq, Eq, Default, Debug, Serialize, Deserialize)]
pub struct ClusterEvent {
    /// The number, counted from 1 since the load balancer started.
    pub number: u64,
    /// Milliseconds since the event.
    pub ago_ms: u64,
    /// Whether it needs attention.
    pub is_warning: bool,
    /// The event as a sentence for people.
    pub text: String,
    /// Whether it says that another leader has taken over, or the same one in a later term.
    #[serde(default)]
    pub is_failover: bool,
    /// The events that have led to it, oldest first. It takes their place in the list.
    #[serde(default)]
    pub steps: Vec<ClusterEvent>,
}

/// A server that has reported.
#[derive(Clone, Copy, Debug)]
pub struct Heard<'a> {
    /// Its last report.
    pub report: &'a Report,
    /// Whether it is in contact.
    pub state: State,
    /// The time since that report.
    pub ago: Duration,
}

impl Status {
    /// Makes the status from the servers' own reports, which have just arrived.
    pub fn of_servers(reports: &[Report]) -> Status {
        let furthest = reports.iter().max_by_key(|report| (report.commit_index, report.term));
        let members = furthest.map_or(&[][..], |report| &report.members);
        // A server follows a leader only after hearing from it in that term, so the newest term
        // counts.
        let leader = reports.iter().filter_map(|report| Some((report.term, report.leader?))).max();
        let record = leader.and_then(|(_, id)| members.iter().find(|member| member.id == id));
        let leads = |report: &&Report| {
            record.is_some_and(|record| record.info.folder == report.info.folder)
        };
        let heard: Vec<_> = reports
            .iter()
            .map(|report| {
                let state = if report.member.is_some() { State::Live } else { State::Fresh };
                Heard { report, state, ago: Duration::ZERO }
            })
            .collect();
        let SettingsReport { shown: settings, wanted_voters, switchover, stopped_rivals, .. } =
            newest_settings(&heard);
        Status {
            settings,
            wanted_voters,
            switchover,
            stopped_rivals: rivals::decode(stopped_rivals),
            cluster: reports.iter().find_map(|report| Some(report.member?.0)),
            leader: record.map(|record| record.info.name.clone()),
            at_ms: unix_ms(),
            lb: None,
            load_balancers: load_balancers(reports),
            other_lb_ports: lb_ports(&heard, None),
            servers: servers(&heard, members, reports.iter().find(leads)),
        }
    }

    /// The number of live voters, of all voters, and of those that a leader needs.
    pub fn voters(&self) -> (usize, usize, usize) {
        let servers = self.servers.values();
        let voters: Vec<_> = servers.filter(|server| server.vote == Some(Vote::Voter)).collect();
        let live = voters.iter().filter(|server| server.state.is_live()).count();
        (live, voters.len(), voters.len() / 2 + 1)
    }

    /// The scheduled backups, as all servers together know them. `None`: there is no schedule.
    pub fn backups(&self) -> Option<Backups> {
        let said = self.servers.values().filter_map(|server| server.said.as_ref());
        Backups::together(said.filter_map(|said| said.backups.as_ref()))
    }

    /// The names of the nodes at which everybody can read and write everything.
    pub fn open_to_all(&self) -> Vec<&str> {
        let lb = self.lb.iter().filter(|lb| lb.open_to_all).map(|lb| &*lb.name);
        let is_open = |server: &Server| server.said.as_ref().is_some_and(|said| said.open_to_all);
        let live = self.servers.iter().filter(|(_, server)| server.state.is_live());
        let servers = live.filter(|(_, server)| is_open(server)).map(|(name, _)| &**name);
        lb.chain(servers).collect()
    }

    /// The leader, if it is among the servers.
    pub fn leader(&self) -> Option<&Server> {
        self.servers.get(self.leader.as_ref()?)
    }
}

/// The answer to `stats json`: one value with this name.
pub fn json_statistics(name: &str, value: &impl Json) -> Statistics {
    let mut statistics = Statistics::default();
    statistics.put(name, value.to_json());
    statistics
}

/// Reads [`json_statistics`] as a client gets them. `None` if it is another one.
pub fn read_json<T: Json>(name: &str, answer: &[u8]) -> Option<T> {
    let line = answer.strip_prefix(b"STAT ")?.strip_prefix(name.as_bytes())?;
    let end = line.windows(2).position(|end| end == b"\r\n")?;
    T::from_json(&line[..end]).ok()
}

/// The newest settings that a server has reported. Of equal ones, the leader's count.
pub fn newest_settings(heard: &[Heard<'_>]) -> SettingsReport {
    let newest = heard.iter().max_by_key(|Heard { report, state, .. }| {
        let is_member = report.member.is_some();
        (report.settings.version, is_member, state.is_live(), report.role == Role::Leader)
    });
    newest.map(|heard| heard.report.settings.clone()).unwrap_or_default()
}

/// The newest counters of each load balancer that a live server has reported, except those of the
/// process `except`.
pub fn lb_ports(heard: &[Heard<'_>], except: Option<u64>) -> Vec<LbPort> {
    let live = heard.iter().filter(|heard| heard.state.is_live());
    let mut ports = Vec::from_iter(live.flat_map(|heard| &heard.report.lb_ports).copied());
    ports.retain(|port| Some(port.process) != except);
    ports.sort_by_key(|port| (port.process, Reverse(port.uptime_ms)));
    ports.dedup_by_key(|port| port.process);
    ports
}

/// Lists the servers that have reported, and the `members` that have not, by name. `leader` is the
/// leader's report, if the leader is in contact.
pub fn servers(
    heard: &[Heard<'_>],
    members: &[MemberRecord],
    leader: Option<&Report>,
) -> BTreeMap<String, Server> {
    let is_heard = |folder| heard.iter().any(|heard| heard.report.info.folder == folder);
    let unheard = members.iter().filter(|member| !is_heard(member.info.folder));
    let unheard = unheard.map(|member| (&member.info, Server::new(&member.info, Some(member))));
    let all = heard.iter().map(|heard| {
        let info = &heard.report.info;
        let record = members.iter().find(|member| member.info.folder == info.folder);
        (info, Server::new(info, record).heard(heard, !members.is_empty(), leader))
    });
    let mut all: Vec<_> = all.chain(unheard).collect();
    // A live server keeps its own name, even if another one had it before.
    all.sort_by_key(|(_, server)| !server.state.is_live());
    let mut servers = BTreeMap::new();
    let lags = leader.map_or(&[][..], |leader| &leader.standbys);
    for (info, mut server) in all {
        server.standby_lag =
            lags.iter().find(|(id, _)| Some(*id) == server.id).map(|(_, lag)| *lag);
        let name = match (servers.contains_key(&info.name), server.id) {
            (false, _) => info.name.clone(),
            (true, Some(id)) => format!("{}#{id}", info.name),
            (true, None) => format!("{}#{}", info.name, info.folder),
        };
        servers.insert(name, server);
    }
    servers
}

impl State {
    /// Whether the server is in contact.
    pub fn is_live(self) -> bool {
        matches!(self, State::Live | State::Fresh)
    }
}

impl Server {
    /// A server that has never reported.
    fn new(info: &MemberInfo, record: Option<&MemberRecord>) -> Server {
        Server {
            state: State::Silent,
            role: None,
            id: record.map(|record| record.id),
            vote: record.map(|record| if record.voter { Vote::Voter } else { Vote::Learner }),
            standby: record.is_some_and(|record| record.info.standby),
            standby_lag: None,
            folder: info.folder,
            client: info.client,
            peer: info.peer,
            said: None,
        }
    }

    /// Adds what the server has reported.
    fn heard(mut self, heard: &Heard<'_>, has_members: bool, leader: Option<&Report>) -> Server {
        let report = heard.report;
        self.state = heard.state;
        self.role = heard.state.is_live().then_some(report.role);
        self.id = report.member.map(|(_, id)| id).or(self.id);
        if self.vote.is_none() && has_members && self.id.is_some() {
            self.vote = Some(Vote::Removed);
        }
        self.said = Some(Said {
            term: report.term,
            leader: report.leader,
            last_index: report.last_index,
            commit_index: report.commit_index,
            applied_index: report.applied_index,
            lag: leader.map(|leader| leader.last_index.saturating_sub(report.last_index)),
            trouble: report.trouble,
            backups: report.backups.clone(),
            keys: report.keys,
            memory_bytes: report.memory_bytes,
            resident_bytes: report.resident_bytes,
            disk_bytes: report.disk_bytes,
            disk: report.disk,
            vitals: report.vitals,
            condition: Condition::of(report),
            watches: report.driver.watches,
            longest: report.longest.clone(),
            reads: report.counts.of(Counted::CmdGet),
            hits: report.counts.of(Counted::GetHits),
            writes: report.counts.writes(),
            request_us: report.request_us,
            request_times: report.request_times,
            errors: report.errors,
            sync_us: report.sync_us,
            connections: report.connections,
            open_to_all: report.open_to_all,
            pid: report.pid,
            uptime_secs: report.uptime_secs,
            version: report.version.clone(),
            settings_version: report.settings.version,
            conflicts: report.settings.conflicts.clone(),
            closed: report.closed.clone(),
            standby_option: report.info.standby,
            unlinked: report.unlinked.clone(),
            heard_ms: heard.ago.as_millis() as u64,
        });
        self
    }
}

/// What a server knows of its items, its clock and its place in the log.
#[derive(Clone, Copy, PartialEq, Eq, Default, Debug, Serialize, Deserialize)]
#[serde(default)]
pub struct Condition {
    /// The limit for the memory of the items; 0 for none.
    pub limit_bytes: u64,
    /// Whether items are evicted at that limit.
    pub evicts: bool,
    /// Seconds since it last refused a write at that limit, unless room was made since.
    pub refused_ago_secs: Option<u64>,
    /// The most memory of items for which its disk has room, once that is less than 1 GiB away.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub disk_limit_bytes: Option<u64>,
    /// The cluster's time at the report, in Unix milliseconds.
    pub time_ms: Option<u64>,
    /// How many milliseconds its clock is behind the cluster's time.
    pub clock_behind_ms: u64,
    /// How many milliseconds its clock is ahead of the cluster's time.
    pub clock_ahead_ms: u64,
    /// Its commit index of five to ten seconds ago.
    pub earlier_commit_index: Option<u64>,
    /// For how many seconds it has committed nothing as the leader, although entries wait.
    pub commit_stalled_secs: u64,
    /// Whether no majority had the same data in the last check that it knows of.
    pub data_disagree: bool,
    /// The blocking pops that no node has acknowledged in time.
    pub pops_in_doubt: u64,
    /// The databases in which a move has ended without releasing the expiries, as bits. Bit 15 also
    /// stands for all higher ones.
    pub unfinished_moves: u16,
    /// Whether Redis's folder has files that the store has neither loaded nor written.
    pub foreign_redis_files: bool,
    /// Whether the Redis before this store could not load its data.
    pub no_way_back: bool,
    /// Whether it has no files, and so takes no peer.
    pub memory_only: bool,
}

impl Condition {
    fn of(report: &Report) -> Condition {
        let driver = &report.driver;
        Condition {
            limit_bytes: report.limit_bytes,
            evicts: report.evicts,
            refused_ago_secs: driver.refused_ago_secs,
            disk_limit_bytes: driver.disk_limit_bytes,
            time_ms: driver.time_ms,
            clock_behind_ms: driver.clock_behind_ms,
            clock_ahead_ms: driver.clock_ahead_ms,
            earlier_commit_index: driver.earlier_commit_index,
            commit_stalled_secs: driver.commit_stalled_secs,
            data_disagree: driver.data_disagree,
            pops_in_doubt: driver.pops_in_doubt,
            unfinished_moves: driver.unfinished_moves,
            no_way_back: driver.no_way_back,
            foreign_redis_files: driver.foreign_redis_files,
            memory_only: driver.memory_only,
        }
    }
}

/// The load balancers in the newest list that these servers report.
fn load_balancers(reports: &[Report]) -> Vec<ListedLb> {
    let lists = reports.iter().filter_map(|report| report.lb_list.as_ref());
    lists.max_by_key(|list| list.version).map_or_else(Vec::new, |list| list.balancers.clone())
}

/// What servers and load balancers report alike.
pub(crate) struct Node<'a> {
    pub(crate) name: &'a str,
    pub(crate) version: &'a str,
    pub(crate) connections: u64,
    pub(crate) vitals: &'a Vitals,
    pub(crate) conflicts: &'a [Conflict],
    pub(crate) closed: Option<&'a str>,
}

impl Status {
    /// Whether its nodes have different IP addresses.
    pub fn is_on_several_hosts(&self) -> bool {
        let servers = self.servers.values().map(|server| server.peer.ip());
        let mut hosts = servers.chain(self.lb.iter().map(|lb| lb.peer.ip()));
        hosts.next().is_some_and(|first| hosts.any(|host| host != first))
    }

    /// The host of a node. `None` also if the whole cluster is at one loopback address.
    pub fn host_of(&self, node: &str) -> Option<IpAddr> {
        let lb = self.lb.as_ref().filter(|lb| lb.name == node).map(|lb| lb.peer);
        let host = self.servers.get(node).map(|server| server.peer).or(lb)?.ip();
        (!host.is_loopback() || self.is_on_several_hosts()).then_some(host)
    }

    /// The servers that are in contact and not removed, with their names and reports.
    pub(crate) fn live(&self) -> impl Iterator<Item = (&str, &Server, &Said)> {
        let live = self.servers.iter();
        let live = live.filter(|(_, it)| it.state.is_live() && it.vote != Some(Vote::Removed));
        live.filter_map(|(name, server)| Some((name.as_str(), server, server.said.as_ref()?)))
    }

    /// The load balancer, and the [live](Status::live) servers.
    pub(crate) fn nodes(&self) -> impl Iterator<Item = Node<'_>> {
        let lb = self.lb.iter().map(|lb| Node {
            name: &lb.name,
            version: &lb.version,
            connections: lb.connections,
            vitals: &lb.vitals,
            conflicts: &lb.conflicts,
            closed: lb.closed.as_deref(),
        });
        lb.chain(self.live().map(|(name, _, said)| Node {
            name,
            version: &said.version,
            connections: said.connections,
            vitals: &said.vitals,
            conflicts: &said.conflicts,
            closed: said.closed.as_deref(),
        }))
    }

    /// False for the [status of one server](crate::health::status_of_server) among several.
    pub(crate) fn has_all_reports(&self) -> bool {
        self.servers.values().all(|server| server.said.is_some() || !server.state.is_live())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn record(id: u64) -> MemberRecord {
        let address = |port: u64| SocketAddr::from(([127, 0, 0, 1], port as u16));
        let (peer, client) = (address(6000 + id), address(7000 + id));
        let (folder, name) = (FolderId(u128::from(id)), format!("srv-{id}"));
        let info = MemberInfo { folder, name, peer, client, incarnation: None, standby: false };
        MemberRecord { id: ServerId(id), voter: id != 3, info }
    }

    fn report(id: u64, term: u64, leader: Option<u64>) -> Report {
        Report {
            member: Some((ClusterId(9), ServerId(id))),
            role: Role::Follower,
            term,
            leader: leader.map(ServerId),
            last_index: 10 * id,
            commit_index: id,
            members: (1..=4).map(record).collect(),
            ..Report::fresh(record(id).info, id as u32)
        }
    }

    #[test]
    fn the_newest_term_says_who_leads() {
        // The third has heard of a later election, and of no leader yet.
        let reports = [report(1, 4, Some(1)), report(2, 5, Some(2)), report(3, 6, None)];
        let status = Status::of_servers(&reports);
        assert_eq!((status.cluster, status.leader.as_deref()), (Some(ClusterId(9)), Some("srv-2")));
        let lag = |name: &str| status.servers[name].said.as_ref().unwrap().lag;
        assert_eq!((lag("srv-1"), lag("srv-2")), (Some(10), Some(0)));
        assert_eq!(status.servers["srv-3"].vote, Some(Vote::Learner));
        let unheard = &status.servers["srv-4"];
        assert_eq!((unheard.state, unheard.id), (State::Silent, Some(ServerId(4))));
        assert_eq!(Status::of_servers(&[]).servers.len(), 0);
    }

    #[test]
    fn a_live_server_has_its_own_name() {
        let (gone, mut live) = (report(1, 1, None), report(5, 1, None));
        live.info.name = "srv-1".to_owned();
        let heard = [(&gone, State::Silent), (&live, State::Live)];
        let heard = heard.map(|(report, state)| Heard { report, state, ago: Duration::ZERO });
        let servers = servers(&heard, &live.members, None);
        assert_eq!(servers["srv-1"].folder, live.info.folder);
        assert_eq!(servers["srv-1#1"].folder, gone.info.folder);
        assert_eq!(servers["srv-1"].vote, Some(Vote::Removed));
    }

    #[test]
    fn it_is_read_as_it_is_written() {
        let status = Status::of_servers(&[report(1, 4, Some(1))]);
        let text = serde_json::to_string(&status).unwrap();
        assert!(
            text.contains(r#""state":"live","role":"follower","id":1,"vote":"voter""#),
            "{text}"
        );
        assert_eq!(serde_json::from_str::<Status>(&text).unwrap(), status);
    }
}

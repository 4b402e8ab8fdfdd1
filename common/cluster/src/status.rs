//! A serializable description of the state of a cluster.
//!
//! A load balancer replies to `stats json` with a [`Status`], and a server replies with the
//! [`Report`] that it sends to load balancers. The reply is one line, `STAT status {...}` or `STAT
//! report {...}`, followed by `END`. `store status` displays a status, and `store status --json`
//! prints it as JSON. `stats json events` returns a load balancer's latest [`ClusterEvent`]s in the
//! same format.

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
use super::shards::ShardStatus;

/// The argument to `stats` that makes a server return its [`Report`] only after it has applied
/// every write acknowledged before the request.
pub const CURRENT: &str = "json current";

/// The kind of a cluster node.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum NodeKind {
    /// A server, which stores items and executes requests.
    Server,
    /// A load balancer, which tracks the servers and routes requests to them.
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
    /// The leader's list of the load balancers that are running or unexpectedly absent.
    #[serde(default)]
    pub load_balancers: Vec<ListedLb>,
    /// The counters of all load balancers except [`Status::lb`], as the servers pass them on.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub other_lb_ports: Vec<LbPort>,
    /// The servers by name. If several servers share a name, the live one is listed under that name
    /// and the others as `NAME#ID`, which is also how operators refer to them in orders.
    pub servers: BTreeMap<String, Server>,
    /// The cluster's settings.
    #[serde(default)]
    pub settings: Vec<Shown>,
    /// How many voters the cluster should have.
    #[serde(default)]
    pub wanted_voters: Option<usize>,
    /// The future voters, while a switchover is in progress.
    #[serde(default)]
    pub switchover: Option<String>,
    /// The rival clusters that have yielded to this one by stopping permanently. Two clusters are
    /// rivals if they descend from the same cluster through `store recover`. They are listed until
    /// an operator clears them.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub stopped_rivals: Vec<StoppedRival>,
    /// Whether the cluster is a shard. Unlike `shards`, this is known without a load balancer.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub is_shard: bool,
    /// Whether the cluster may serve keys only as a shard, but is not a shard yet.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub is_vacant: bool,
    /// Whether the cluster is vacant, and a deployment expects one of its shards in its place.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub is_lost_shard: bool,
    /// All shards of the deployment, if the cluster is one of them and a load balancer replied.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub shards: Vec<ShardStatus>,
}

/// The state of a load balancer.
#[derive(Clone, PartialEq, Debug, Serialize, Deserialize)]
pub struct Balancer {
    /// The name of the load balancer.
    pub name: String,
    /// The TCP address for clients.
    pub client: SocketAddr,
    /// The UDP address for servers.
    pub peer: SocketAddr,
    /// The address of the dashboard and metrics, if they are served.
    pub http: Option<SocketAddr>,
    /// The process id.
    pub pid: u32,
    /// Seconds since the process started.
    pub uptime_secs: u64,
    /// The version of the executable.
    pub version: String,
    /// Whether the load balancer is in direct contact with the leader, rather than only with
    /// followers.
    pub leader_seen: bool,
    /// The server that relays messages to the leader while the load balancer cannot see the leader.
    pub relay: Option<String>,
    /// Open connections of clients.
    pub connections: u64,
    /// Whether anyone on another host who can reach the client port can read and write all data.
    pub open_to_all: bool,
    /// A histogram of client request latencies. See [`Durations`] for the buckets.
    pub request_times: Durations,
    /// The number of client requests that failed with `SERVER_ERROR`.
    #[serde(default)]
    pub errors: u64,
    /// The number of servers that must register before a new cluster is formed.
    pub expect: usize,
    /// A counter that increases whenever the list of servers that clients should use changes.
    pub config_version: u64,
    /// The version of the cluster's settings that the load balancer has.
    #[serde(default)]
    pub settings_version: u64,
    /// The load balancer's options that differ from the cluster's settings.
    #[serde(default)]
    pub conflicts: Vec<Conflict>,
    /// The host's configuration directives that clients have overridden.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub overridden: Vec<Conflict>,
    /// Why the load balancer is not serving clients, if it cannot comply with the cluster's
    /// settings.
    #[serde(default)]
    pub closed: Option<String>,
    /// Measurements of the load balancer's process.
    #[serde(flatten)]
    pub vitals: Vitals,
    /// Statistics about the requests that the load balancer routes.
    #[serde(flatten)]
    pub routing: Routing,
}

/// A load balancer's routing counters since startup, and the number of batches currently waiting.
#[derive(Clone, Copy, PartialEq, Eq, Default, Debug, Serialize, Deserialize)]
pub struct Routing {
    /// Requests that were sent to the server chosen by the routing policy.
    pub routed_reads: u64,
    /// Requests that were sent to the leader because their batch contained a write.
    pub routed_writes: u64,
    /// Reads that took one round trip, because followers confirmed the leader in parallel.
    #[serde(default)]
    pub one_trip_reads: u64,
    /// Batches that were sent again.
    pub repeats: u64,
    /// Batches that are awaiting a server's reply, excluding watch polls.
    pub waiting_sent: usize,
    /// Batches that wait for a leader.
    pub waiting_parked: usize,
}

/// Whether a server is in contact.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum State {
    /// The server is in contact.
    Live,
    /// The server is in contact, but is not a member of a cluster yet.
    Fresh,
    /// The server has not reported for a long time, or has never reported.
    Silent,
    /// The server was stopped deliberately.
    Stopped,
}

/// A server's status in the membership.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum Vote {
    /// The server is a voter.
    Voter,
    /// The server does not vote. Unless it is a standby, it is promoted once it has caught up.
    Learner,
    /// The server is no longer a member.
    Removed,
}

impl Vote {
    /// Returns the lowercase name of the status.
    pub fn name(self) -> &'static str {
        match self {
            Vote::Voter => "voter",
            Vote::Learner => "learner",
            Vote::Removed => "removed",
        }
    }
}

/// The state of one server in a `Status`.
#[derive(Clone, PartialEq, Debug, Serialize, Deserialize)]
pub struct Server {
    /// Whether the server is in contact.
    pub state: State,
    /// The server's role, while it is in contact.
    pub role: Option<Role>,
    /// The server's id in the cluster.
    pub id: Option<ServerId>,
    /// The server's status in the membership.
    pub vote: Option<Vote>,
    /// Whether the server is a standby.
    #[serde(default)]
    pub standby: bool,
    /// The server's replication lag, if it is a standby and the leader knows its lag.
    #[serde(default)]
    pub standby_lag: Option<StandbyLag>,
    /// The id of the server's data directory.
    pub folder: FolderId,
    /// The TCP address for clients.
    pub client: SocketAddr,
    /// The UDP address for other servers and load balancers.
    pub peer: SocketAddr,
    /// The contents of the server's last report, if it has ever reported.
    #[serde(flatten)]
    pub said: Option<Said>,
}

/// The contents of a server's last report. Counters and times refer to the current process.
#[derive(Clone, PartialEq, Debug, Serialize, Deserialize)]
pub struct Said {
    /// The server's Raft term.
    pub term: u64,
    /// The id of the leader known to the server, which may be the server itself.
    pub leader: Option<ServerId>,
    /// The index of the last log entry.
    pub last_index: u64,
    /// The highest index known to be committed.
    pub commit_index: u64,
    /// The highest applied index.
    pub applied_index: u64,
    /// The number of entries by which the server's log is behind the leader's. This is only as
    /// precise as the interval between reports.
    pub lag: Option<u64>,
    /// The server's current problem, if any.
    pub trouble: Option<Trouble>,
    /// The state of scheduled backups, if the server writes any.
    pub backups: Option<Backups>,
    /// The number of items that the server holds.
    pub keys: u64,
    /// The memory used by items, in bytes.
    pub memory_bytes: u64,
    /// The resident memory of the process in bytes, or 0 before the first measurement.
    pub resident_bytes: u64,
    /// The disk space used by the server's files in bytes, or 0 before the first measurement.
    pub disk_bytes: u64,
    /// Statistics about the log and the checkpoints.
    #[serde(flatten)]
    pub disk: WrittenToDisk,
    /// Measurements of the server's process.
    #[serde(flatten)]
    pub vitals: Vitals,
    /// Further inputs to the health checks.
    #[serde(flatten)]
    pub condition: Condition,
    /// Statistics about watches and the event history.
    #[serde(flatten)]
    pub watches: WatchCounts,
    /// The longest lists, streams and sorted sets, plus up to 100 of each type whose keys match the
    /// `public-queues` setting. They are grouped by type in that order, and sorted by descending
    /// length within each type.
    #[serde(default)]
    pub longest: Vec<Queue>,
    /// How many keys were read.
    pub reads: u64,
    /// How many of the read keys were found.
    pub hits: u64,
    /// How many requests went through the log.
    pub writes: u64,
    /// The moving average of the request latency, in microseconds.
    pub request_us: u64,
    /// A histogram of request latencies. See [`Durations`] for the buckets.
    pub request_times: Durations,
    /// The number of client requests that failed with `SERVER_ERROR`.
    #[serde(default)]
    pub errors: u64,
    /// The moving average of the time to write and sync the log, in microseconds.
    pub sync_us: u64,
    /// Open connections of clients.
    pub connections: u64,
    /// Whether anyone on another host who can reach the client port can read and write all data.
    pub open_to_all: bool,
    /// The process id.
    pub pid: u32,
    /// Seconds since the process started.
    pub uptime_secs: u64,
    /// The version of the executable.
    pub version: String,
    /// The version of the cluster's settings that the server has.
    #[serde(default)]
    pub settings_version: u64,
    /// The server's options that differ from the cluster's settings.
    #[serde(default)]
    pub conflicts: Vec<Conflict>,
    /// Why the server is not serving clients, if it cannot comply with the cluster's settings.
    #[serde(default)]
    pub closed: Option<String>,
    /// Whether the server was started with `--standby`.
    #[serde(default)]
    pub standby_option: bool,
    /// The voters to which the server has had no link for several seconds.
    #[serde(default)]
    pub unlinked: Vec<ServerId>,
    /// The age of this report in milliseconds.
    pub heard_ms: u64,
}

/// An event that a load balancer has seen.
#[derive(Clone, PartialEq, Eq, Default, Debug, Serialize, Deserialize)]
pub struct ClusterEvent {
    /// The sequence number of the event, counted from 1 since the load balancer started.
    pub number: u64,
    /// Milliseconds since the event.
    pub ago_ms: u64,
    /// Whether the event needs an operator's attention.
    pub is_warning: bool,
    /// A human-readable description of the event.
    pub text: String,
    /// Whether the event is the election of a new leader, or of the same leader in a later term.
    #[serde(default)]
    pub is_failover: bool,
    /// Whether the event is about the shards of the deployment, such as an outage or a slot move,
    /// rather than about the servers of this cluster.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub is_about_shards: bool,
    /// The events that led to this one, oldest first. This event replaces them in the list.
    #[serde(default)]
    pub steps: Vec<ClusterEvent>,
}

/// A server's last report, together with its age and the server's contact state.
#[derive(Clone, Copy, Debug)]
pub struct Heard<'a> {
    /// The server's last report.
    pub report: &'a Report,
    /// Whether the server is in contact.
    pub state: State,
    /// The age of the report.
    pub ago: Duration,
}

impl Status {
    /// Builds a status from reports that were just fetched directly from the servers.
    pub fn of_servers(reports: &[Report]) -> Status {
        // Take the membership from the server that has committed the most.
        let furthest = reports.iter().max_by_key(|report| (report.commit_index, report.term));
        let members = furthest.map_or(&[][..], |report| &report.members);
        // A server only follows a leader after hearing from it in that term, so trust the report
        // with the highest term.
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
        let SettingsReport {
            shown: settings,
            wanted_voters,
            switchover,
            stopped_rivals,
            is_shard,
            is_vacant,
            is_lost_shard,
            ..
        } = newest_settings(&heard);
        Status {
            settings,
            wanted_voters,
            switchover,
            stopped_rivals: rivals::decode(stopped_rivals),
            cluster: reports.iter().find_map(|report| Some(report.member?.0)),
            leader: record.map(|record| record.info.name.clone()),
            at_ms: unix_ms(),
            lb: None,
            is_shard,
            is_vacant,
            is_lost_shard,
            shards: Vec::new(),
            load_balancers: load_balancers(reports),
            other_lb_ports: lb_ports(&heard, None),
            servers: servers(&heard, members, reports.iter().find(leads)),
        }
    }

    /// Returns the number of live voters, the total number of voters, and the size of a majority.
    pub fn voters(&self) -> (usize, usize, usize) {
        let servers = self.servers.values();
        let voters: Vec<_> = servers.filter(|server| server.vote == Some(Vote::Voter)).collect();
        let live = voters.iter().filter(|server| server.state.is_live()).count();
        (live, voters.len(), voters.len() / 2 + 1)
    }

    /// Returns the combined view of all servers on the scheduled backups, or `None` if none are
    /// scheduled.
    pub fn backups(&self) -> Option<Backups> {
        let said = self.servers.values().filter_map(|server| server.said.as_ref());
        Backups::together(said.filter_map(|said| said.backups.as_ref()))
    }

    /// Returns the names of the nodes through which anyone can read and write all data.
    pub fn open_to_all(&self) -> Vec<&str> {
        let lb = self.lb.iter().filter(|lb| lb.open_to_all).map(|lb| &*lb.name);
        let is_open = |server: &Server| server.said.as_ref().is_some_and(|said| said.open_to_all);
        let live = self.servers.iter().filter(|(_, server)| server.state.is_live());
        let servers = live.filter(|(_, server)| is_open(server)).map(|(name, _)| &**name);
        lb.chain(servers).collect()
    }

    /// Returns the leader, if it is among the listed servers.
    pub fn leader(&self) -> Option<&Server> {
        self.servers.get(self.leader.as_ref()?)
    }
}

/// Builds the reply to `stats json`: a single statistic called `name`, with `value` as JSON.
pub fn json_statistics(name: &str, value: &impl Json) -> Statistics {
    let mut statistics = Statistics::default();
    statistics.put(name, value.to_json());
    statistics
}

/// Parses a [`json_statistics`] reply as a client receives it. Returns `None` if the reply is
/// malformed or is not for `name`.
pub fn read_json<T: Json>(name: &str, answer: &[u8]) -> Option<T> {
    let line = answer.strip_prefix(b"STAT ")?.strip_prefix(name.as_bytes())?;
    let end = line.windows(2).position(|end| end == b"\r\n")?;
    T::from_json(&line[..end]).ok()
}

/// Returns the newest settings that any server has reported. The leader's report wins a tie.
pub fn newest_settings(heard: &[Heard<'_>]) -> SettingsReport {
    let newest = heard.iter().max_by_key(|Heard { report, state, .. }| {
        let is_member = report.member.is_some();
        (report.settings.version, is_member, state.is_live(), report.role == Role::Leader)
    });
    newest.map_or_default(|heard| heard.report.settings.clone())
}

/// Returns the newest counters of each load balancer as reported by the live servers, omitting the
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
        (info, Server::new(info, record).with_report(heard, !members.is_empty(), leader))
    });
    let mut all: Vec<_> = all.chain(unheard).collect();
    // Insert live servers first, so that they keep their plain name even if another server had it
    // before.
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
    /// Returns whether the server is in contact.
    pub fn is_live(self) -> bool {
        matches!(self, State::Live | State::Fresh)
    }
}

impl Server {
    /// Creates the entry for a server that has never reported.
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

    /// Adds what the server has reported. If the membership is known (`has_members`), a server that
    /// has an id but is not in the membership is marked as removed.
    fn with_report(
        mut self,
        heard: &Heard<'_>,
        has_members: bool,
        leader: Option<&Report>,
    ) -> Server {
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
            condition: Condition::from_report(report),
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

/// Facts about a server's items, clock and log position that the health checks use.
#[derive(Clone, Copy, PartialEq, Eq, Default, Debug, Serialize, Deserialize)]
#[serde(default)]
pub struct Condition {
    /// The memory limit for items in bytes, or 0 if there is none.
    pub limit_bytes: u64,
    /// Whether items are evicted when the memory limit is reached.
    pub evicts: bool,
    /// Seconds since a write was last refused at the memory limit. `None` if none was, or if memory
    /// has been freed since.
    pub refused_ago_secs: Option<u64>,
    /// The maximum total size of the items for which the disk has space. Only set once the stored
    /// items are within 1 GiB of that size.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub disk_limit_bytes: Option<u64>,
    /// The cluster's time at the report, in Unix milliseconds.
    pub time_ms: Option<u64>,
    /// How many milliseconds the server's clock is behind the cluster's time.
    pub clock_behind_ms: u64,
    /// How many milliseconds the server's clock is ahead of the cluster's time.
    pub clock_ahead_ms: u64,
    /// The commit index as of five to ten seconds ago.
    pub earlier_commit_index: Option<u64>,
    /// How many seconds this leader has gone without committing while entries were waiting.
    pub commit_stalled_secs: u64,
    /// Whether the last integrity check known to this server found no majority with the same data.
    pub data_disagree: bool,
    /// The number of blocking pops whose delivery no node acknowledged in time.
    pub pops_in_doubt: u64,
    /// A bit mask of the databases in which a migration from Redis ended without re-enabling
    /// expiry. Bit 15 also covers all higher databases.
    pub unfinished_moves: u16,
    /// Whether the Redis data directory contains files that the store has neither loaded nor
    /// written.
    pub foreign_redis_files: bool,
    /// Whether the Redis that this store replaced would be unable to load the current data.
    pub no_way_back: bool,
    /// Whether the server keeps its data in memory only, in which case it accepts no peers.
    pub memory_only: bool,
    /// Whether the server's host runs without `--join`, in which case the cluster cannot grow.
    pub lacks_join: bool,
}

impl Condition {
    fn from_report(report: &Report) -> Condition {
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
            lacks_join: driver.lacks_join,
        }
    }
}

/// Returns the load balancers in the newest list found in `reports`.
fn load_balancers(reports: &[Report]) -> Vec<ListedLb> {
    let lists = reports.iter().filter_map(|report| report.lb_list.as_ref());
    lists.max_by_key(|list| list.version).map_or_else(Vec::new, |list| list.balancers.clone())
}

/// The fields that servers and load balancers both report.
pub(crate) struct Node<'a> {
    pub(crate) name: &'a str,
    pub(crate) version: &'a str,
    pub(crate) connections: u64,
    pub(crate) vitals: &'a Vitals,
    pub(crate) conflicts: &'a [Conflict],
    pub(crate) closed: Option<&'a str>,
}

impl Status {
    /// Returns whether the nodes have more than one distinct IP address.
    pub fn is_on_several_hosts(&self) -> bool {
        let servers = self.servers.values().map(|server| server.peer.ip());
        let mut hosts = servers.chain(self.lb.iter().map(|lb| lb.peer.ip()));
        hosts.next().is_some_and(|first| hosts.any(|host| host != first))
    }

    /// Returns the IP address of the named node. Returns `None` if the node is unknown, or if the
    /// whole cluster is on a single loopback address.
    pub fn host_of(&self, node: &str) -> Option<IpAddr> {
        let lb = self.lb.as_ref().filter(|lb| lb.name == node).map(|lb| lb.peer);
        let host = self.servers.get(node).map(|server| server.peer).or(lb)?.ip();
        (!host.is_loopback() || self.is_on_several_hosts()).then_some(host)
    }

    /// Returns the servers that are in contact and not removed, with their names and reports.
    pub(crate) fn live(&self) -> impl Iterator<Item = (&str, &Server, &Said)> {
        let live = self.servers.iter();
        let live = live.filter(|(_, it)| it.state.is_live() && it.vote != Some(Vote::Removed));
        live.filter_map(|(name, server)| Some((name.as_str(), server, server.said.as_ref()?)))
    }

    /// Returns the load balancer and the [live](Status::live) servers.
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

    /// Returns whether every live server has a report. This is false for the [status of one
    /// server](crate::health::status_of_server) in a larger cluster.
    pub(crate) fn has_all_reports(&self) -> bool {
        self.servers.values().all(|server| server.said.is_some() || !server.state.is_live())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn record(id: u64) -> MemberRecord {
        let address = |port: u64| SocketAddr::from(([127, 0, 0, 1], port as u16));
        let peer = address(6000 + id);
        let client = address(7000 + id);
        let folder = FolderId(u128::from(id));
        let name = format!("srv-{id}");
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
    fn of_servers_takes_the_leader_of_the_highest_term() {
        // The third server is in a later term, but knows no leader for it yet.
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
        let gone = report(1, 1, None);
        let mut live = report(5, 1, None);
        live.info.name = "srv-1".to_owned();
        let heard = [(&gone, State::Silent), (&live, State::Live)];
        let heard = heard.map(|(report, state)| Heard { report, state, ago: Duration::ZERO });
        let servers = servers(&heard, &live.members, None);
        assert_eq!(servers["srv-1"].folder, live.info.folder);
        assert_eq!(servers["srv-1#1"].folder, gone.info.folder);
        assert_eq!(servers["srv-1"].vote, Some(Vote::Removed));
    }

    #[test]
    fn status_round_trips_through_json() {
        let status = Status::of_servers(&[report(1, 4, Some(1))]);
        let text = serde_json::to_string(&status).unwrap();
        assert!(
            text.contains(r#""state":"live","role":"follower","id":1,"vote":"voter""#),
            "{text}"
        );
        assert_eq!(serde_json::from_str::<Status>(&text).unwrap(), status);
    }
}

//! The [`Report`] in which a server describes its state to its load balancers, and the types that
//! it contains. A server also returns its report for `stats json`. The cluster's
//! [`Status`](crate::status::Status) is built from these reports.

use std::net::SocketAddr;

use base::telemetry::counts::Counts;
use base::telemetry::histogram::Durations;
use base::telemetry::vitals::Vitals;
use model::commands::glob;
use model::settings::{ClusterSettings, PUBLIC_QUEUES, SettingsReport};
use model::transaction::{Backlog, QueueMeasurement};
use serde::{Deserialize, Serialize};

use super::{Incarnation, LbList, LbPort, MemberInfo, MemberRecord, Role, Trouble};
use crate::ids::{ClusterId, ServerId};

/// A server's own view of itself and its cluster.
#[derive(Clone, PartialEq, Debug, Serialize, Deserialize)]
pub struct Report {
    /// The server's identity and addresses.
    pub info: MemberInfo,
    /// The server's cluster and id, or `None` if it is not a member yet.
    pub member: Option<(ClusterId, ServerId)>,
    /// The server's current role.
    pub role: Role,
    /// The server's Raft term.
    pub term: u64,
    /// The leader known to the server, which may be the server itself.
    pub leader: Option<ServerId>,
    /// The index of the last log entry.
    pub last_index: u64,
    /// The highest index known to be committed.
    pub commit_index: u64,
    /// The highest applied index.
    pub applied_index: u64,
    /// The index up to which the log is synced. `None` for a server that is not a member yet.
    #[serde(default)]
    pub durable_index: Option<u64>,
    /// The committed membership.
    pub members: Vec<MemberRecord>,
    /// The version of the [`ServerList`](crate::discovery::ServerList) of the voters. This is 0 if
    /// there are no voters.
    #[serde(default)]
    pub list_version: u64,
    /// The number of keys in the keystore.
    pub keys: u64,
    /// The memory used by items, in bytes.
    pub memory_bytes: u64,
    /// The limit on `memory_bytes`, or 0 if there is none.
    pub limit_bytes: u64,
    /// Whether items are evicted when the memory limit is reached.
    pub evicts: bool,
    /// How many seconds the item that this server last evicted as leader had been idle.
    pub evicted_idle_s: u64,
    /// Seconds since the process started.
    pub uptime_secs: u64,
    /// Request counters since the process started.
    pub counts: Counts,
    /// Open client connections.
    pub connections: u64,
    /// Whether anyone on another host who can reach the client port can read and write all data.
    pub open_to_all: bool,
    /// The moving average of the request latency, in microseconds.
    pub request_us: u64,
    /// A histogram of the latencies of all requests.
    pub request_times: Durations,
    /// The number of client requests that failed with `SERVER_ERROR`.
    #[serde(default)]
    pub errors: u64,
    /// The moving average of the time to write and sync the log, in microseconds.
    pub sync_us: u64,
    /// The resident memory of the process in bytes, or 0 before the first measurement.
    pub resident_bytes: u64,
    /// The disk space used by the server's files in bytes, or 0 before the first measurement.
    pub disk_bytes: u64,
    /// Statistics about the log and the checkpoints.
    pub disk: WrittenToDisk,
    /// The process id, for display.
    pub pid: u32,
    /// The version of the server's executable.
    pub version: String,
    /// Whether the load balancer that receives this report may form a new cluster with the server.
    /// Of all the server's load balancers, only the one with the lowest address may do so.
    pub may_found: bool,
    /// For a server that is not a member yet, the cluster that another load balancer has told it
    /// about.
    pub heard_of: Option<ClusterId>,
    /// The server's other load balancers that have not yet told it whether they know of a cluster.
    /// Only used while the server is not a member. No cluster is formed until all of them have
    /// replied.
    pub unheard: Vec<SocketAddr>,
    /// The server's current problem, if any.
    pub trouble: Option<Trouble>,
    /// Whether the server was slow in the last few seconds. If that persists, it is reported in
    /// `trouble`.
    pub was_slow: bool,
    /// The state of scheduled backups, if the server writes any.
    pub backups: Option<Backups>,
    /// The id and term of the last leader, if this server has seen its process exit and knows of no
    /// new leader yet. If both this and `leader` are `None`, the server may merely have lost
    /// contact.
    pub gone_leader: Option<(ServerId, u64)>,
    /// Why this server was elected, if it is the leader and knows the reason.
    pub elected: Option<Cause>,
    /// The term in which this server last transferred its leadership, and the reason.
    pub handed_over: Option<(u64, HandOver)>,
    /// The members that operators have removed, according to the committed membership. Their
    /// processes must stop, and are not readmitted (see [`MemberRecord::was`]).
    pub dismissed: Vec<MemberRecord>,
    /// The data directory's recent [incarnations](crate::incarnations), which identify the starts
    /// of a server on it, oldest first and ending with the current one.
    pub incarnations: Vec<Incarnation>,
    /// Measurements of the server's process.
    #[serde(default)]
    pub vitals: Vitals,
    /// The longest lists, streams and sorted sets, plus up to 100 of each type whose keys match the
    /// `public-queues` setting. They are grouped by type in that order, and sorted by descending
    /// length within each type.
    #[serde(default)]
    pub longest: Vec<Queue>,
    /// The counters of the server's driver, for metrics.
    pub driver: DriverCounts,
    /// The server's view of the cluster's settings.
    #[serde(default)]
    pub settings: SettingsReport,
    /// Why the server is not serving clients, if it cannot comply with the cluster's settings.
    #[serde(default)]
    pub closed: Option<String>,
    /// The newest [format](model::version) that the server supports.
    #[serde(default)]
    pub newest_format: u32,
    /// The voters to which the server has had no link for several seconds.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub unlinked: Vec<ServerId>,
    /// The sentinels among the load balancers connected to this server. This is how sentinels
    /// discover each other.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub sentinels: Vec<SentinelInfo>,
    /// The newest list of load balancers that the server has seen. `None` if the server or its
    /// leader keeps no list.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub lb_list: Option<LbList>,
    /// The latest counters of each load balancer that reports to this server.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub lb_ports: Vec<LbPort>,
    /// On the leader, the lag of each standby that has replied to it.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub standbys: Vec<(ServerId, StandbyLag)>,
    /// On the leader, the progress of the current transfer of slots to another shard.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub slot_move: Option<crate::shards::MoveProgress>,
}

/// The part of the leader's log that a standby has not acknowledged as durable.
#[derive(Clone, Copy, PartialEq, Eq, Default, Debug, Serialize, Deserialize)]
pub struct StandbyLag {
    /// The age of the oldest unacknowledged entry, in milliseconds.
    pub ms: u64,
    /// The total size of the unacknowledged entries.
    pub bytes: u64,
}

/// A load balancer that speaks Sentinel's protocol.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug, Serialize, Deserialize)]
pub struct SentinelInfo {
    /// The load balancer's address for clients.
    pub client: SocketAddr,
    /// The load balancer's address for the Sentinel protocol.
    pub sentinel: SocketAddr,
}

/// The reason why a server campaigned for leadership.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum Cause {
    /// The process of the given leader had exited.
    Gone(ServerId),
    /// The server had not heard from a leader for this many milliseconds.
    Silence(u64),
    /// The given leader transferred its leadership to the server.
    HandOver(ServerId),
}

/// The reason why a leader transferred its leadership.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum HandOver {
    /// An operator requested the transfer.
    Operator,
    /// The leader was asked to stop.
    Stop,
    /// The leader had this problem.
    Trouble(Trouble),
}

/// Statistics about a server's log and checkpoints. The counters start at zero in each process.
#[derive(Clone, Copy, PartialEq, Eq, Default, Debug, Serialize, Deserialize)]
pub struct WrittenToDisk {
    /// Bytes of entries that were written to the log.
    pub log_written_bytes: u64,
    /// The number of times that the log was synced after a write.
    pub log_syncs: u64,
    /// The disk space of the log in bytes.
    pub log_bytes: u64,
    /// The number of log segments.
    pub log_segments: u64,
    /// The number of checkpoints written.
    pub checkpoints: u64,
    /// The completion time of the last checkpoint in Unix milliseconds, or 0 if there was none.
    pub checkpoint_at_ms: u64,
    /// How long the last checkpoint took to write, in milliseconds.
    pub checkpoint_took_ms: u64,
    /// The size of the last checkpoint in bytes.
    pub checkpoint_bytes: u64,
}

/// The counters and gauges of a server's driver, the state machine that runs Raft and executes
/// requests. The counters start at zero in each process.
#[derive(Clone, Copy, PartialEq, Eq, Default, Debug, Serialize, Deserialize)]
#[serde(default)]
pub struct DriverCounts {
    /// The number of malformed messages received from other servers.
    pub refused_messages: u64,
    /// The number of integrity checks in which this server's data differed from the majority's.
    pub integrity_failures: u64,
    /// The number of integrity checks in which no majority had the same data.
    pub integrity_disagreements: u64,
    /// Batches that wait for a commit.
    pub waiting_proposed: usize,
    /// Batches that wait for the leader to confirm a read.
    pub waiting_reads: usize,
    /// Batches that wait for a leader.
    pub waiting_parked: usize,
    /// How many milliseconds the server's clock is behind the cluster's time.
    pub clock_behind_ms: u64,
    /// How many milliseconds the server's clock is ahead of the cluster's time.
    pub clock_ahead_ms: u64,
    /// The cluster's time, in Unix milliseconds.
    pub time_ms: Option<u64>,
    /// Seconds since a write was last refused at the memory limit. `None` if none was, or if memory
    /// has been freed since.
    pub refused_ago_secs: Option<u64>,
    /// The maximum total size of the items for which the disk has space. Only set once the stored
    /// items are within 1 GiB of that size.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub disk_limit_bytes: Option<u64>,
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
    /// Statistics about watches and the event history.
    pub watches: WatchCounts,
}

/// Statistics about a server's watches and its event history.
#[derive(Clone, Copy, PartialEq, Eq, Default, Debug, Serialize, Deserialize)]
#[serde(default)]
pub struct WatchCounts {
    /// The number of watch polls that are waiting for an event.
    pub watch_polls: u64,
    /// The size of the event history in bytes.
    pub history_bytes: u64,
    /// The size limit of the history in bytes, or 0 if watches are disabled.
    pub history_limit_bytes: u64,
    /// The oldest revision that a watch can resume after.
    pub history_oldest_revision: u64,
    /// The revision of the newest event.
    pub history_newest_revision: u64,
}

impl WatchCounts {
    /// Returns each value with the name under which `stats` reports it.
    pub fn named(&self) -> [(&'static str, u64); 5] {
        [
            ("watch_polls", self.watch_polls),
            ("history_bytes", self.history_bytes),
            ("history_limit_bytes", self.history_limit_bytes),
            ("history_oldest_revision", self.history_oldest_revision),
            ("history_newest_revision", self.history_newest_revision),
        ]
    }
}

impl Report {
    /// Creates the report of a server that is not in a cluster and has no data.
    pub fn fresh(info: MemberInfo, pid: u32) -> Self {
        Report {
            newest_format: model::version::NEWEST,
            unlinked: Vec::new(),
            sentinels: Vec::new(),
            lb_list: None,
            lb_ports: Vec::new(),
            standbys: Vec::new(),
            slot_move: None,
            info,
            member: None,
            role: Role::Fresh,
            term: 0,
            leader: None,
            last_index: 0,
            commit_index: 0,
            applied_index: 0,
            durable_index: None,
            members: Vec::new(),
            list_version: 0,
            keys: 0,
            memory_bytes: 0,
            limit_bytes: 0,
            evicts: false,
            evicted_idle_s: 0,
            uptime_secs: 0,
            counts: Counts::default(),
            connections: 0,
            open_to_all: false,
            request_us: 0,
            request_times: Durations::default(),
            errors: 0,
            sync_us: 0,
            resident_bytes: 0,
            disk_bytes: 0,
            disk: WrittenToDisk::default(),
            pid,
            version: env!("CARGO_PKG_VERSION").to_owned(),
            may_found: true,
            heard_of: None,
            unheard: Vec::new(),
            trouble: None,
            was_slow: false,
            backups: None,
            gone_leader: None,
            elected: None,
            handed_over: None,
            dismissed: Vec::new(),
            incarnations: Vec::new(),
            vitals: Vitals::default(),
            longest: Vec::new(),
            driver: DriverCounts::default(),
            settings: SettingsReport::default(),
            closed: None,
        }
    }
}

/// What a server that is not a member yet is waiting for.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct Waiting {
    /// A human-readable description, such as "1 more server".
    pub what: String,
    /// How many servers an operator still has to add. 0 if the server needs only to wait.
    pub missing_servers: usize,
}

impl Waiting {
    /// Describes a wait that ends without any action by an operator.
    pub fn for_what(what: impl Into<String>) -> Self {
        Waiting { what: what.into(), missing_servers: 0 }
    }
}

/// A server's view of the scheduled backups. The server reports this to its load balancers, and to
/// the leader, which chooses the server that writes the next backup.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct Backups {
    /// Seconds between two backups.
    pub every_secs: u64,
    /// The time at which the newest complete backup was taken, in Unix milliseconds, if there is
    /// one.
    pub last_ms: Option<u64>,
    /// The size of the newest complete backup in bytes.
    pub last_bytes: u64,
    /// The number of backups that this server has failed to write since its process started.
    pub failures: u64,
    /// Why the last attempt failed. Cleared by the next successful attempt.
    pub failed: Option<String>,
    /// Whether this server is writing a backup, or is still listing the existing ones.
    pub is_busy: bool,
    /// The time up to which the log stored with the backups is complete, in Unix milliseconds. This
    /// is 0 if nothing has been stored yet, and `None` if no log is kept there.
    pub log_ms: Option<u64>,
    /// Whether this server's backup location was last found to differ from another server's.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub is_unshared: bool,
}

impl Backups {
    /// Creates the state for a schedule with an interval of `secs` seconds and no known backup.
    pub fn every(secs: u64) -> Backups {
        Backups {
            every_secs: secs,
            last_ms: None,
            last_bytes: 0,
            failures: 0,
            failed: None,
            is_busy: false,
            log_ms: None,
            is_unshared: false,
        }
    }

    /// Returns the newest complete backup, if there is one.
    pub fn newest(&self) -> Option<WrittenBackup> {
        Some(WrittenBackup { taken_ms: self.last_ms?, bytes: self.last_bytes })
    }

    /// Combines the views of several servers. Returns `None` if `all` is empty.
    pub fn together<'a>(all: impl Iterator<Item = &'a Backups>) -> Option<Backups> {
        all.cloned().reduce(|one, other| {
            let failures = one.failures + other.failures;
            let is_busy = one.is_busy || other.is_busy;
            let every_secs = one.every_secs.min(other.every_secs);
            let log_ms = one.log_ms.max(other.log_ms);
            let is_unshared = one.is_unshared || other.is_unshared;
            let (newer, older) =
                if one.last_ms >= other.last_ms { (one, other) } else { (other, one) };
            let failed = newer.failed.or(older.failed);
            Backups { every_secs, failures, failed, is_busy, log_ms, is_unshared, ..newer }
        })
    }

    /// Returns the time at which the next backup is due, in Unix milliseconds.
    pub fn due_ms(&self) -> u64 {
        self.last_ms.map_or(0, |last| last + self.every_secs * 1000)
    }

    /// Returns whether there is no complete backup from the last two intervals.
    pub fn are_late(&self, now_ms: u64) -> bool {
        now_ms > self.due_ms() + self.every_secs * 1000
    }
}

/// The state of the log stored in a backup repository.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Shipped {
    /// The index of the last stored entry.
    pub last: u64,
    /// Whether earlier entries were removed from the server's own log before they could be stored.
    /// The entries after such a gap can only be restored on top of a later backup.
    pub has_gap: bool,
}

/// A scheduled backup that is complete.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct WrittenBackup {
    /// The time at which the backup was taken, in Unix milliseconds.
    pub taken_ms: u64,
    /// The size of the backup in bytes.
    pub bytes: u64,
}

// Summaries of queues (lists, streams and sorted sets) for a server's report. Reports are readable
// by every user and by anyone who can reach an HTTP port. A summary therefore includes the queue's
// key only if the key is *public*, which means that it matches the `public-queues` setting.

/// The maximum length of a reported key, which bounds the size of reports and metric labels.
const MAX_KEY_BYTES: usize = 200;

/// A summary of a list, stream or sorted set, as included in a report.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct Queue {
    /// `list`, `stream` or `zset`.
    #[serde(rename = "type")]
    pub type_name: String,
    /// The number of the database that holds the queue.
    pub db: u8,
    /// The key, provided that it is public and is a short, single line of text.
    pub key: Option<String>,
    /// The number of elements.
    pub length: u64,
    /// The queue's backlog.
    #[serde(default)]
    pub backlog: Option<Backlog>,
}

impl Queue {
    /// Summarizes `longest` for a report, omitting the key and consumer group of each queue that is
    /// not public.
    pub fn public(longest: &[QueueMeasurement], settings: &ClusterSettings) -> Vec<Queue> {
        let pattern = settings.entry(PUBLIC_QUEUES).map_or("", |entry| &entry.value);
        let is_public = |key: &&str| {
            (1..=MAX_KEY_BYTES).contains(&key.len())
                && !key.contains(char::is_control)
                && glob::matches(pattern.as_bytes(), key.as_bytes())
        };
        let queues = longest.iter().map(|it| {
            let key = str::from_utf8(&it.key).ok().filter(is_public).map(str::to_owned);
            let mut backlog = it.backlog.clone();
            backlog.group.take_if(|_| key.is_none());
            let type_name = it.item_type.name().to_owned();
            Queue { type_name, db: it.db, key, length: it.length as u64, backlog: Some(backlog) }
        });
        queues.collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn together_reports_the_newest_backup_and_sums_failures() {
        assert_eq!(Backups::together([].iter()), None);
        let none =
            Backups { failed: Some("no room".to_owned()), failures: 2, ..Backups::every(60) };
        let old = Backups { last_ms: Some(1_000), last_bytes: 5, ..Backups::every(60) };
        let new =
            Backups { last_ms: Some(9_000), last_bytes: 7, failures: 1, ..Backups::every(60) };
        let all = Backups::together([none.clone(), new, old].iter()).unwrap();
        assert_eq!((all.last_ms, all.last_bytes, all.failures), (Some(9_000), 7, 3));
        assert_eq!(all.failed.as_deref(), Some("no room"));
        assert_eq!(
            (all.due_ms(), all.are_late(129_000), all.are_late(129_001)),
            (69_000, false, true)
        );
        assert!(none.are_late(1_700_000_000_000));
    }
}

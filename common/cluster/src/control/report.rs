//! A server's report to its load balancers.

use std::net::SocketAddr;

use base::telemetry::counts::Counts;
use base::telemetry::histogram::Durations;
use base::telemetry::vitals::Vitals;
use model::commands::glob;
use model::settings::{ClusterSettings, PUBLIC_QUEUES, SettingsReport};
use model::transaction::{Backlog, Measured};
use serde::{Deserialize, Serialize};

use super::{Incarnation, LbList, LbPort, MemberInfo, MemberRecord, Role, Trouble};
use crate::ids::{ClusterId, ServerId};

/// A server's own view of itself and its cluster.
#[derive(Clone, PartialEq, Debug, Serialize, Deserialize)]
pub struct Report {
    /// How to find the server.
    pub info: MemberInfo,
    /// Its cluster and id; `None` for a fresh server.
    pub member: Option<(ClusterId, ServerId)>,
    /// Its current role.
    pub role: Role,
    /// Its Raft term.
    pub term: u64,
    /// The leader that it follows, or itself if it leads.
    pub leader: Option<ServerId>,
    /// The last index in its log.
    pub last_index: u64,
    /// The highest index that it knows to be committed.
    pub commit_index: u64,
    /// The highest index that it has applied.
    pub applied_index: u64,
    /// Its log is synced up to here. `None` for a fresh server, and from earlier releases.
    #[serde(default)]
    pub durable_index: Option<u64>,
    /// The committed membership.
    pub members: Vec<MemberRecord>,
    /// The version of its voters as a [`ServerList`](crate::discovery::ServerList). 0 if there are
    /// none, and from earlier releases.
    #[serde(default)]
    pub list_version: u64,
    /// How many keys the keystore has.
    pub keys: u64,
    /// How many bytes the items take in memory.
    pub memory_bytes: u64,
    /// The limit for that; 0 for none.
    pub limit_bytes: u64,
    /// Whether items are evicted at that limit.
    pub evicts: bool,
    /// For how many seconds nobody had used the item that it has evicted last, as the leader.
    pub evicted_idle_s: u64,
    /// Seconds since the process started.
    pub uptime_secs: u64,
    /// Requests answered since the process started.
    pub counts: Counts,
    /// Open client connections.
    pub connections: u64,
    /// Whether everybody on other hosts who reaches its port for clients can read and write
    /// everything.
    pub open_to_all: bool,
    /// Microseconds from a request to its answer, as a moving average.
    pub request_us: u64,
    /// The same as a histogram of all requests.
    pub request_times: Durations,
    /// How many requests of its clients were answered with `SERVER_ERROR`.
    #[serde(default)]
    pub errors: u64,
    /// Microseconds for a write to the log with its sync, as a moving average.
    pub sync_us: u64,
    /// Bytes of memory that the process takes; 0 before the first measurement.
    pub resident_bytes: u64,
    /// Bytes on disk that its files take; 0 before the first measurement.
    pub disk_bytes: u64,
    /// What it writes to its disk.
    pub disk: WrittenToDisk,
    /// Its process id, shown to people.
    pub pid: u32,
    /// The version of its program.
    pub version: String,
    /// Whether the receiver has the smallest address in the server's list of load balancers. Only
    /// that one may form a cluster with the server.
    pub may_found: bool,
    /// For a fresh server: the cluster that another load balancer has told it of.
    pub heard_of: Option<ClusterId>,
    /// For a fresh server: its other load balancers that have not yet said whether they know a
    /// cluster. No cluster is formed until all of them have.
    pub unheard: Vec<SocketAddr>,
    /// Its problem, if it has one.
    pub trouble: Option<Trouble>,
    /// It was slow within the last seconds. If that lasts, it becomes its problem.
    pub was_slow: bool,
    /// The scheduled backups, if it writes any.
    pub backups: Option<Backups>,
    /// The last leader and its term, if this server has seen that process end and knows no other
    /// leader yet. A server without a leader and without this field may only have lost contact.
    pub gone_leader: Option<(ServerId, u64)>,
    /// Why it was elected, if it leads and knows that.
    pub elected: Option<Cause>,
    /// The term in which it last handed leadership over, and why.
    pub handed_over: Option<(u64, HandOver)>,
    /// The members that operators have removed, as committed, like `members`. Their processes must
    /// stop, and are not admitted again ([`MemberRecord::was`]).
    pub dismissed: Vec<MemberRecord>,
    /// The incarnations of its folder, oldest first, the current one last.
    pub incarnations: Vec<Incarnation>,
    /// What it measures of its process.
    #[serde(default)]
    pub vitals: Vitals,
    /// Its long and its public lists, streams and sorted sets: in this order, each by falling length.
    #[serde(default)]
    pub longest: Vec<Queue>,
    /// What its driver counts, for metrics.
    pub driver: DriverCounts,
    /// The cluster's settings, as it knows them.
    #[serde(default)]
    pub settings: SettingsReport,
    /// Why it serves no clients, if it cannot honour these settings.
    #[serde(default)]
    pub closed: Option<String>,
    /// The newest [format](model::version) that its program speaks; 0 before format 3.
    #[serde(default)]
    pub newest_format: u32,
    /// The voters that it has had no link to for some seconds.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub unlinked: Vec<ServerId>,
    /// The sentinels among the load balancers that it has links to. So these learn of each other.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub sentinels: Vec<SentinelInfo>,
    /// The newest list of load balancers that it has seen. `None` if it, or its leader, keeps none.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub lb_list: Option<LbList>,
    /// The latest counters of each load balancer that reports to this server.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub lb_ports: Vec<LbPort>,
    /// If it leads: the lag of each standby that has answered it.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub standbys: Vec<(ServerId, StandbyLag)>,
}

/// The part of the leader's log that a standby has not acknowledged as durable.
#[derive(Clone, Copy, PartialEq, Eq, Default, Debug, Serialize, Deserialize)]
pub struct StandbyLag {
    /// The age of its oldest entry, in milliseconds.
    pub ms: u64,
    /// Its size.
    pub bytes: u64,
}

/// A load balancer that speaks Sentinel's protocol.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug, Serialize, Deserialize)]
pub struct SentinelInfo {
    /// Its address for clients.
    pub client: SocketAddr,
    /// Its address for that protocol.
    pub sentinel: SocketAddr,
}

/// Why a server asked to be elected.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum Cause {
    /// The process of this leader had ended.
    Gone(ServerId),
    /// It had heard no leader for so many milliseconds.
    Silence(u64),
    /// This leader handed over to it.
    HandOver(ServerId),
}

/// Why a leader handed over.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum HandOver {
    /// An operator asked for it.
    Operator,
    /// The leader was asked to stop.
    Stop,
    /// The leader had this problem.
    Trouble(Trouble),
}

/// A server's log and checkpoints. Counts are those of its process.
#[derive(Clone, Copy, PartialEq, Eq, Default, Debug, Serialize, Deserialize)]
pub struct WrittenToDisk {
    /// Bytes of entries that were written to the log.
    pub log_written_bytes: u64,
    /// How often the log was synced after a write.
    pub log_syncs: u64,
    /// The disk space of the log in bytes.
    pub log_bytes: u64,
    /// How many segments the log has.
    pub log_segments: u64,
    /// How many checkpoints were written.
    pub checkpoints: u64,
    /// When the last one was complete, in Unix milliseconds; 0: there was none.
    pub checkpoint_at_ms: u64,
    /// How long writing it has taken, in milliseconds.
    pub checkpoint_took_ms: u64,
    /// Its length in bytes.
    pub checkpoint_bytes: u64,
}

/// What a server's driver counts since the process started, and what waits there now.
#[derive(Clone, Copy, PartialEq, Eq, Default, Debug, Serialize, Deserialize)]
#[serde(default)]
pub struct DriverCounts {
    /// Malformed messages of other servers.
    pub refused_messages: u64,
    /// Checks in which its data differed from that of a majority.
    pub integrity_failures: u64,
    /// Checks in which no majority had the same data.
    pub integrity_disagreements: u64,
    /// Batches that wait for a commit.
    pub waiting_proposed: usize,
    /// Batches that wait for the leader to confirm a read.
    pub waiting_reads: usize,
    /// Batches that wait for a leader.
    pub waiting_parked: usize,
    /// How many milliseconds its clock is behind the cluster's.
    pub clock_behind_ms: u64,
    /// How many milliseconds its clock is ahead of the cluster's.
    pub clock_ahead_ms: u64,
    /// The cluster's time, in Unix milliseconds.
    pub time_ms: Option<u64>,
    /// Seconds since it last refused a write at the memory limit, unless room was made since.
    pub refused_ago_secs: Option<u64>,
    /// The most memory of items for which its disk has room, once that is less than 1 GiB away.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub disk_limit_bytes: Option<u64>,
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
    /// Its watches, and their history.
    pub watches: WatchCounts,
}

/// The polls of watches at a server, and its history. Earlier releases report zeros.
#[derive(Clone, Copy, PartialEq, Eq, Default, Debug, Serialize, Deserialize)]
#[serde(default)]
pub struct WatchCounts {
    /// Polls that wait for an event.
    pub watch_polls: u64,
    /// The size of the history.
    pub history_bytes: u64,
    /// Its limit in bytes; 0 if there are no watches.
    pub history_limit_bytes: u64,
    /// The oldest revision that a watch can resume after.
    pub history_oldest_revision: u64,
    /// The revision of the newest event.
    pub history_newest_revision: u64,
}

impl WatchCounts {
    /// The figures by their names in `stats`.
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
    /// The report of a server that is in no cluster and holds nothing.
    pub fn fresh(info: MemberInfo, pid: u32) -> Self {
        Report {
            newest_format: model::version::NEWEST,
            unlinked: Vec::new(),
            sentinels: Vec::new(),
            lb_list: None,
            lb_ports: Vec::new(),
            standbys: Vec::new(),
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

/// What a fresh server waits for.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct Waiting {
    /// The reason in words, e.g. "1 more server".
    pub what: String,
    /// How many servers an operator still has to add. 0 if the server needs only to wait.
    pub missing_servers: usize,
}

impl Waiting {
    /// Waiting for something that happens by itself.
    pub fn for_what(what: impl Into<String>) -> Self {
        Waiting { what: what.into(), missing_servers: 0 }
    }
}

/// A server's knowledge of the scheduled backups. It tells its leader, which decides who writes the
/// next one, and its load balancers.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct Backups {
    /// Seconds between two backups.
    pub every_secs: u64,
    /// When the newest complete backup was taken, in unix milliseconds. `None`: there is none.
    pub last_ms: Option<u64>,
    /// The length of that backup.
    pub last_bytes: u64,
    /// How often this server has failed to write one since its process started.
    pub failures: u64,
    /// Why its last attempt failed. `None` once one succeeds.
    pub failed: Option<String>,
    /// Whether this server writes one, or still looks which ones there are.
    pub is_busy: bool,
    /// The log beside the backups has everything up to this time, in unix milliseconds. 0: nothing
    /// yet. `None`: no log is kept there.
    pub log_ms: Option<u64>,
}

impl Backups {
    /// The schedule of a server that knows no backup yet.
    pub fn every(secs: u64) -> Backups {
        Backups {
            every_secs: secs,
            last_ms: None,
            last_bytes: 0,
            failures: 0,
            failed: None,
            is_busy: false,
            log_ms: None,
        }
    }

    /// What several servers know together. `None` if none of them has a schedule.
    pub fn together<'a>(all: impl Iterator<Item = &'a Backups>) -> Option<Backups> {
        all.cloned().reduce(|one, other| {
            let failures = one.failures + other.failures;
            let is_busy = one.is_busy || other.is_busy;
            let every_secs = one.every_secs.min(other.every_secs);
            let log_ms = one.log_ms.max(other.log_ms);
            let (newer, older) =
                if one.last_ms >= other.last_ms { (one, other) } else { (other, one) };
            let failed = newer.failed.or(older.failed);
            Backups { every_secs, failures, failed, is_busy, log_ms, ..newer }
        })
    }

    /// When the next backup is due, in unix milliseconds.
    pub fn due_ms(&self) -> u64 {
        self.last_ms.map_or(0, |last| last + self.every_secs * 1000)
    }

    /// Whether the newest complete backup is older than two periods.
    pub fn are_late(&self, now_ms: u64) -> bool {
        now_ms > self.due_ms() + self.every_secs * 1000
    }
}

/// The state of the log in a repository.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Shipped {
    /// Its last entry.
    pub last: u64,
    /// Entries before were removed from the server's own log too early. Only a backup leads to what
    /// is behind them.
    pub has_gap: bool,
}

/// A scheduled backup that is complete.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct WrittenBackup {
    /// When it was taken, in Unix milliseconds.
    pub taken_ms: u64,
    /// Its length.
    pub bytes: u64,
}

// The long and the public queues in a server's report. All users and all who reach an HTTP port can
// read reports, so these have only the keys that the setting `public-queues` matches.

/// A longer key is not reported. That bounds reports and labels.
const MAX_KEY_BYTES: usize = 200;

/// A list, a stream or a sorted set.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct Queue {
    /// `list`, `stream` or `zset`.
    #[serde(rename = "type")]
    pub type_name: String,
    /// Its database.
    pub db: u8,
    /// Its key, if that is public, and a short line of text.
    pub key: Option<String>,
    /// The number of its elements.
    pub length: u64,
    /// What waits in it. Servers before format 5 do not tell.
    #[serde(default)]
    pub backlog: Option<Backlog>,
}

impl Queue {
    /// What everybody may know of these queues.
    pub fn public(longest: &[Measured], settings: &ClusterSettings) -> Vec<Queue> {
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
    fn the_newest_backup_of_all_servers_counts() {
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

//! The settings of a server.

use std::net::SocketAddr;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use base::os::dns::Remote;
use cluster::control::MemberRecord;
use cluster::ids::{ClusterId, FolderId, ServerId};
use frontend::Direct;
use frontend::PortOptions;
use model::limits::{DEFAULT_HISTORY_BYTES, DEFAULT_MAX_VALUE_BYTES};
use model::settings::{EvictDatabases, EvictionPolicy, Options};
use storage::log_file::LogOptions;
use tools::backup::repository::Location;

pub use replica::control::progress::{SnapshotProgress, StartupStep};
pub use web::HttpAccess;

/// Settings of one server process.
#[derive(Clone, Debug)]
pub struct ServerConfig {
    /// The server's name, e.g. `srv-1`.
    pub name: String,
    /// The server's directory, which holds the `identity` and `lock` files.
    pub dir: PathBuf,
    /// The data directory that contains `dir`. It records whether the store has replaced a Redis.
    pub data_dir: Option<PathBuf>,
    /// The directory that holds the segments of the write-ahead log. Defaults to `DIR/log-file`.
    pub log_file: PathBuf,
    /// The checkpoint; `DIR/keystore-file` by default.
    pub keystore_file: PathBuf,
    /// The file with the cluster key.
    pub key_file: PathBuf,
    /// The load balancers to register with. Empty if `fixed` is set.
    pub lbs: Vec<Remote>,
    /// A cluster given by a configuration file instead of a load balancer.
    pub fixed: Option<FixedCluster>,
    /// Whether the server joins its cluster as a standby.
    pub standby: bool,
    /// The interval of a leader's heartbeats.
    pub heartbeat: Duration,
    /// Range of the election timeout.
    pub election_timeout: (Duration, Duration),
    /// The limit to which the election timeout grows when leaders stall intermittently.
    pub election_timeout_limit: Duration,
    /// Whether this server, as leader, serves reads under a lease instead of confirming each with a
    /// majority.
    pub lease_reads: bool,
    /// How long a voter may be silent before the leader removes it from the cluster. Zero disables
    /// removal.
    pub dead_after: Duration,
    /// The largest accepted value, in bytes.
    pub max_value_bytes: usize,
    /// The growth of the log, in bytes, that triggers a checkpoint. If the data is larger than
    /// this, its size is used instead. This many bytes of the log are also retained for slow
    /// servers.
    pub checkpoint_after_bytes: u64,
    /// Whether old log segments are moved to the archive instead of being reused.
    pub keep_log: bool,
    /// The memory limit for items in bytes, above which the leader refuses to store more. `None`
    /// means no limit.
    pub memory_bytes: Option<u64>,
    /// What the leader does when `memory_bytes` is reached.
    pub eviction: EvictionPolicy,
    /// The databases to which `eviction` applies.
    pub evict_databases: EvictDatabases,
    /// The size of the event history for watches, in bytes. Zero disables watches.
    pub history_bytes: u64,
    /// The backup schedule, or `None` if this server writes no scheduled backups.
    pub backups: Option<BackupPlan>,
    /// The explicitly given options that correspond to cluster settings. The fields above apply
    /// while the cluster has no value for a setting.
    pub options: Options,
    /// The access options of the client port.
    pub clients: PortOptions,
    /// Who may use the HTTP port.
    pub http: HttpAccess,
    /// Whether the process has restarted itself. Such a restart does not count as a new incarnation
    /// (a new start on the data directory). If an operator has removed the server in the meantime,
    /// it therefore stays removed. Only a deliberate start makes it rejoin.
    pub goes_on: bool,
    /// Whether the cluster is known to have no other server from which this one could fetch data.
    pub is_alone: bool,
    /// Whether the server is part of a `store redis-server` that runs without `--join`. It then
    /// admits no voters on other machines.
    pub lacks_join: bool,
    /// Set if the server shares its process and thread with a load balancer.
    pub direct: Option<Arc<Direct>>,
}

/// A schedule of automatic backups. One server at a time writes a backup.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct BackupPlan {
    /// The time between two backups.
    pub every: Duration,
    /// Where the backups are stored.
    pub to: Location,
    /// The number of backups to keep, at least 1.
    pub keep: usize,
    /// Whether the log is stored alongside the backups.
    pub keep_log: bool,
}

impl BackupPlan {
    /// Creates the default schedule for the location `to`: hourly, keeping 24 backups.
    pub fn to(to: Location) -> Self {
        BackupPlan { every: Duration::from_secs(3600), to, keep: 24, keep_log: false }
    }
}

impl ServerConfig {
    /// Creates the default settings for a server called `name` that keeps its files in `dir` and
    /// knows no other nodes.
    pub fn new(name: &str, dir: &Path, key_file: PathBuf) -> Self {
        ServerConfig {
            name: name.to_owned(),
            dir: dir.to_owned(),
            log_file: dir.join("log-file"),
            keystore_file: dir.join("keystore-file"),
            key_file,
            lbs: Vec::new(),
            fixed: None,
            standby: false,
            heartbeat: Duration::from_millis(50),
            election_timeout: (Duration::from_millis(200), Duration::from_millis(400)),
            election_timeout_limit: Duration::from_secs(2),
            lease_reads: false,
            dead_after: Duration::from_secs(30),
            max_value_bytes: DEFAULT_MAX_VALUE_BYTES,
            checkpoint_after_bytes: 64 << 20,
            keep_log: false,
            data_dir: None,
            memory_bytes: None,
            eviction: EvictionPolicy::None,
            evict_databases: EvictDatabases::default(),
            history_bytes: DEFAULT_HISTORY_BYTES,
            backups: None,
            options: Options::new(),
            clients: PortOptions::default(),
            http: HttpAccess::default(),
            goes_on: false,
            is_alone: false,
            lacks_join: false,
            direct: None,
        }
    }

    /// Returns the options for opening the log.
    pub fn log_options(&self) -> LogOptions {
        LogOptions { keep: self.keep_log, ..LogOptions::default() }
    }
}

/// Returns the only load balancer in a server's list that may found a cluster: the one with the
/// lowest address. Servers that list the same load balancers in any order agree on it, so only one
/// cluster is founded.
pub fn founder(lbs: &[Remote]) -> Option<SocketAddr> {
    lbs.iter().map(Remote::address).min()
}

/// The members of a cluster without a load balancer (`store run`).
#[derive(Clone, Debug)]
pub struct FixedCluster {
    /// The cluster's id. It is derived from the configuration, so all servers have the same.
    pub cluster: ClusterId,
    /// This server's id.
    pub id: ServerId,
    /// All members. Their directory ids are also derived from the configuration, because no node
    /// distributes them.
    ///
    /// A server whose disk was wiped therefore gets the same directory id as before, although it
    /// has forgotten its votes. The other servers still detect this, because its incarnations (the
    /// record of its earlier starts) are gone, and they reject it permanently.
    pub members: Vec<MemberRecord>,
    /// The members whose addresses are configured as host names.
    pub named: Vec<NamedMember>,
}

/// A member of a fixed cluster whose addresses may change.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct NamedMember {
    /// The member's id.
    pub id: ServerId,
    /// The member's address for other servers.
    pub peer: Remote,
    /// The member's address for clients.
    pub client: Remote,
}

impl FixedCluster {
    /// Returns the directory id of this server.
    pub fn own_folder(&self) -> Option<FolderId> {
        self.members.iter().find(|member| member.id == self.id).map(|member| member.info.folder)
    }
}

/// A callback that receives progress reports during startup.
pub type ProgressFn = Arc<dyn Fn(StartupStep) + Send + Sync>;

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn founder_is_independent_of_list_order() {
        let lbs = ["10.0.0.9:5001", "10.0.0.10:5001", "10.0.0.9:5003", "[::1]:5001"];
        let mut lbs = lbs.map(|lb| Remote::Address(lb.parse().unwrap()));
        let smallest = "10.0.0.9:5001".parse().unwrap();
        for _ in 0..lbs.len() {
            lbs.rotate_left(1);
            assert_eq!(founder(&lbs), Some(smallest));
            let reversed: Vec<_> = lbs.iter().rev().cloned().collect();
            assert_eq!(founder(&reversed), Some(smallest));
        }
        assert_eq!(founder(&[]), None);
    }
}

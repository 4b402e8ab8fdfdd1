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
use model::settings::{EvictionPolicy, Options};
use storage::log_file::LogOptions;
use tools::backup::repository::Location;

pub use replica::control::progress::{Arriving, Progress};
pub use web::HttpAccess;

/// Settings of one server process.
#[derive(Clone, Debug)]
pub struct ServerConfig {
    /// The server's name, e.g. `srv-1`.
    pub name: String,
    /// The server's folder, which holds `identity` and `lock`.
    pub dir: PathBuf,
    /// The data folder around it, which says whether the store runs in Redis's place.
    pub data_dir: Option<PathBuf>,
    /// The write-ahead log: a folder of segments; `DIR/log-file` by default.
    pub log_file: PathBuf,
    /// The checkpoint; `DIR/keystore-file` by default.
    pub keystore_file: PathBuf,
    /// The file with the cluster key.
    pub key_file: PathBuf,
    /// Load balancers to register with; empty with `fixed`.
    pub lbs: Vec<Remote>,
    /// A cluster given by a configuration file instead of a load balancer.
    pub fixed: Option<FixedCluster>,
    /// It joins its cluster as a standby.
    pub standby: bool,
    /// The interval of a leader's heartbeats.
    pub heartbeat: Duration,
    /// Range of the election timeout.
    pub election_timeout: (Duration, Duration),
    /// The election timeout grows up to this while leaders are silent now and then.
    pub election_timeout_limit: Duration,
    /// As leader, this server answers reads on a lease instead of asking a majority for each.
    pub lease_reads: bool,
    /// The leader removes a voter after a silence of this length. Zero: never.
    pub dead_after: Duration,
    /// The largest accepted value, in bytes.
    pub max_value_bytes: usize,
    /// A checkpoint is written when the log-file has grown by this many bytes, or by the size of
    /// the data if that is more. This many bytes of the log are also kept for slow servers.
    pub checkpoint_after_bytes: u64,
    /// Moves old segments of the log-file to its archive instead of reusing them.
    pub keep_log: bool,
    /// The memory limit for items, in bytes. Beyond it, a leader refuses stores. `None`: no limit.
    pub memory_bytes: Option<u64>,
    /// What a leader does at that limit.
    pub eviction: EvictionPolicy,
    /// The size of the history for watches, in bytes. Zero: there are no watches.
    pub history_bytes: u64,
    /// Whether the history has only a small part of that size until the cluster's first watch.
    pub history_starts_small: bool,
    /// Scheduled backups. `None`: this server writes none.
    pub backups: Option<BackupPlan>,
    /// The options that were given, of those that are settings of the cluster. The fields above
    /// count while the cluster has no value.
    pub options: Options,
    /// Access to the port for clients.
    pub clients: PortOptions,
    /// Who may use the HTTP port.
    pub http: HttpAccess,
    /// The program has restarted itself, and goes on with its incarnation. So if an operator has
    /// removed the server meanwhile, it does not come back: nobody has started it since.
    pub goes_on: bool,
    /// Whether the cluster is known to have no other server from which this one could fetch data.
    pub is_alone: bool,
    /// Set if it shares its process and its thread with a load balancer.
    pub direct: Option<Arc<Direct>>,
}

/// Backups that the servers write by themselves, one of them at a time.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct BackupPlan {
    /// The time between two backups.
    pub every: Duration,
    /// The place where they are kept.
    pub to: Location,
    /// How many are kept, at least 1.
    pub keep: usize,
    /// The log is kept beside them.
    pub keep_log: bool,
}

impl BackupPlan {
    /// The default plan for backups to this place.
    pub fn to(to: Location) -> Self {
        BackupPlan { every: Duration::from_secs(3600), to, keep: 24, keep_log: false }
    }
}

impl ServerConfig {
    /// The defaults for the server `name`, which has its files in `dir` and knows no others yet.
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
            history_bytes: DEFAULT_HISTORY_BYTES,
            history_starts_small: false,
            backups: None,
            options: Options::new(),
            clients: PortOptions::default(),
            http: HttpAccess::default(),
            goes_on: false,
            is_alone: false,
            direct: None,
        }
    }

    /// The options for opening the log-file.
    pub fn log_options(&self) -> LogOptions {
        LogOptions { keep: self.keep_log, ..LogOptions::default() }
    }
}

/// The only load balancer in a server's list that may found a cluster: the one with the smallest
/// address. All servers with the same list agree on it, in whatever order they list them, so no two
/// clusters are founded.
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
    /// All members. Their folder ids are derived from the configuration as well, because no node
    /// distributes them. So a server with a wiped disk has the same folder id as the one that
    /// voted. Its incarnations differ, and it is turned away for good.
    pub members: Vec<MemberRecord>,
    /// The members whose addresses the configuration has as names.
    pub named: Vec<NamedMember>,
}

/// A member of a fixed cluster whose addresses may change.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct NamedMember {
    /// Its id.
    pub id: ServerId,
    /// Where other servers reach it.
    pub peer: Remote,
    /// Where clients reach it.
    pub client: Remote,
}

impl FixedCluster {
    /// The folder id of this server.
    pub fn own_folder(&self) -> Option<FolderId> {
        self.members.iter().find(|member| member.id == self.id).map(|member| member.info.folder)
    }
}

/// Receives the progress of a start.
pub type ProgressFn = Arc<dyn Fn(Progress) + Send + Sync>;

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn who_founds_does_not_hang_on_the_order_of_the_list() {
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

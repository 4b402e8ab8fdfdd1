//! The settings of a load balancer.

use std::fmt;
use std::path::{Path, PathBuf};
use std::str::FromStr;
use std::sync::Arc;

use frontend::Direct;
use frontend::PortOptions;
use model::limits::DEFAULT_MAX_VALUE_BYTES;
use serde::{Deserialize, Serialize};
use transport::ClusterKey;
use web::HttpAccess;

/// Selects the servers that handle routed reads, and the server that `get-servers` lists first.
/// Reads are linearizable on every server, so the policy affects only load and latency. Writes
/// always go to the leader.
#[derive(Clone, Copy, PartialEq, Eq, Default, Debug, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum Policy {
    /// Use the leader, which saves a hop. `get-servers` lists it first, followed by the other
    /// servers in id order.
    #[default]
    Leader,
    /// Use all servers in turn. Each reply to `get-servers` starts with the next server.
    RoundRobin,
    /// Use the server with the fewest requests in flight from this load balancer. `get-servers`
    /// lists the servers with the fewest client connections first.
    LeastLoaded,
}

impl Policy {
    const NAMES: [(&'static str, Policy); 3] = [
        ("leader", Policy::Leader),
        ("round-robin", Policy::RoundRobin),
        ("least-loaded", Policy::LeastLoaded),
    ];
}

impl FromStr for Policy {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        Policy::NAMES
            .into_iter()
            .find_map(|(name, policy)| {
                name.eq_ignore_ascii_case(&text.trim().replace('_', "-")).then_some(policy)
            })
            .ok_or_else(|| format!("`{text}` is not one of leader, round-robin or least-loaded"))
    }
}

impl fmt::Display for Policy {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let name = Policy::NAMES.iter().find(|(_, policy)| policy == self);
        f.write_str(name.map_or("leader", |(name, _)| name))
    }
}

/// The settings of one load balancer process.
#[derive(Clone, Debug)]
pub struct LbConfig {
    /// The load balancer's name, e.g. `lb-1`.
    pub name: String,
    /// The data directory.
    pub dir: PathBuf,
    /// The path of the file that contains the cluster key.
    pub key_file: PathBuf,
    /// The cluster key of a load balancer that runs without files. If this is set, `dir` and
    /// `key_file` are ignored.
    pub key_in_memory: Option<ClusterKey>,
    /// The number of fresh servers (servers that belong to no cluster yet) needed to form a new
    /// cluster.
    pub expect: usize,
    /// Whether the cluster key was just generated, in which case no existing cluster can be using
    /// it.
    pub is_key_new: bool,
    /// The policy that selects servers for reads.
    pub policy: Policy,
    /// The access options of the client port.
    pub clients: PortOptions,
    /// The access rules of the HTTP port.
    pub http: HttpAccess,
    /// The maximum size of a value in bytes.
    pub max_value_bytes: usize,
    /// The explicitly given options that correspond to cluster settings.
    pub options: model::settings::Options,
    /// The direct channel to a server that shares this load balancer's process and thread, if there
    /// is one.
    pub direct: Option<Arc<Direct>>,
}

impl LbConfig {
    /// Returns the data directory, or `None` if the load balancer runs without files.
    pub(crate) fn data_dir(&self) -> Option<&Path> {
        self.key_in_memory.is_none().then_some(&self.dir)
    }

    /// Creates the default configuration for a load balancer called `name` that keeps its files in
    /// `dir`.
    pub fn new(name: &str, dir: &Path, key_file: PathBuf) -> Self {
        LbConfig {
            name: name.to_owned(),
            dir: dir.to_owned(),
            key_file,
            key_in_memory: None,
            expect: 2,
            is_key_new: false,
            policy: Policy::default(),
            clients: PortOptions::default(),
            http: HttpAccess { private_if_login_required: true, ..HttpAccess::default() },
            max_value_bytes: DEFAULT_MAX_VALUE_BYTES,
            options: Default::default(),
            direct: None,
        }
    }
}

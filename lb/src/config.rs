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

/// The servers that answer routed reads, and the server that `get-servers` names first. Every
/// server answers linearizably, so the policy is about load and latency only. Writes always go to
/// the leader.
#[derive(Clone, Copy, PartialEq, Eq, Default, Debug, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum Policy {
    /// The leader, which saves a hop. `get-servers` names it first, then the others by id.
    #[default]
    Leader,
    /// All servers in turn. Each answer to `get-servers` begins with the next one.
    RoundRobin,
    /// The server with the fewest unanswered requests of this load balancer. `get-servers` first
    /// names those with the fewest connections of clients.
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
            .ok_or_else(|| format!("`{text}` is none of leader, round-robin and least-loaded"))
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
    /// Its name, e.g. `lb-1`.
    pub name: String,
    /// The folder for its data.
    pub dir: PathBuf,
    /// The file with the cluster key.
    pub key_file: PathBuf,
    /// Set if it has no files: this is its key, and `dir` and `key_file` are not used.
    pub key_in_memory: Option<ClusterKey>,
    /// How many fresh servers form a new cluster.
    pub expect: usize,
    /// The cluster key was made just now, so no cluster can have it yet.
    pub is_key_new: bool,
    /// Which servers answer reads.
    pub policy: Policy,
    /// Access to the port for clients.
    pub clients: PortOptions,
    /// Who may use the HTTP port.
    pub http: HttpAccess,
    /// Largest value accepted, in bytes.
    pub max_value_bytes: usize,
    /// The options that were given, of those that are settings of the cluster.
    pub options: model::settings::Options,
    /// Set if it shares its process and its thread with a server.
    pub direct: Option<Arc<Direct>>,
}

impl LbConfig {
    /// Its folder, unless it has no files.
    pub(crate) fn folder(&self) -> Option<&Path> {
        self.key_in_memory.is_none().then_some(&self.dir)
    }

    /// The defaults for the load balancer `name`, which has its files in `dir`.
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
            http: HttpAccess { follows_clients: true, ..HttpAccess::default() },
            max_value_bytes: DEFAULT_MAX_VALUE_BYTES,
            options: Default::default(),
            direct: None,
        }
    }
}

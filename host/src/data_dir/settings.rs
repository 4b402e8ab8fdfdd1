//! The recorded settings of a node, from which it can be started again.
//!
//! `settings.json` is stored twice. If both copies are damaged, a server starts with the addresses
//! in its identity file, and a load balancer needs its addresses on the command line.

use std::collections::BTreeSet;
use std::fs;
use std::io::ErrorKind;
use std::net::SocketAddr;
use std::path::{Path, PathBuf};
use std::sync::{Mutex, PoisonError};

use anyhow::Context;
use base::os::dns::Remote;
use base::os::files::{self, Disk, FileSystem as _};
use config::{NodeKind, Record};
use serde::{Deserialize, Serialize};
use serde_json::json;
use storage::identity::ServerDir;
use tracing::warn;

use super::{Node, SETTINGS, legacy, moved};
use crate::output::{CommandResult, Failure, complain};

/// The settings of a node's last start.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case", tag = "kind")]
pub enum Settings {
    /// The settings of a load balancer.
    LoadBalancer(LbSettings),
    /// The settings of a server that registers with load balancers.
    Server(ServerSettings),
    /// The settings of a server in a fixed cluster, which is started by `store run`.
    Fixed(FixedSettings),
}

/// The settings of a load balancer's last start.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct LbSettings {
    /// The address where the load balancer serves clients.
    pub client: SocketAddr,
    /// The address where the load balancer listens for servers.
    pub server: SocketAddr,
    /// The options that the load balancer was given.
    pub options: Record,
}

/// The settings of a server's last start.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct ServerSettings {
    /// The address where the server serves clients.
    pub client: SocketAddr,
    /// The address where the server listens for other servers and load balancers.
    pub peer: SocketAddr,
    /// The load balancers that the server registers with.
    pub lbs: Vec<Remote>,
    /// The options that the server was given.
    pub options: Record,
    /// Whether a load balancer has ever accepted the server. If not, the next new server may reuse
    /// its directory.
    pub registered: bool,
    /// Whether an operator has removed the server from its cluster, in which case `store up` does
    /// not start it.
    pub removed: bool,
}

impl ServerSettings {
    /// Creates the settings of a server that has no options and has never been accepted.
    pub fn new(client: SocketAddr, peer: SocketAddr, lbs: Vec<Remote>) -> Self {
        let options = Record::default();
        let registered = false;
        let removed = false;
        ServerSettings { client, peer, lbs, options, registered, removed }
    }
}

/// The settings of the last start of a server in a fixed cluster.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct FixedSettings {
    /// The address where the server serves clients.
    pub client: SocketAddr,
    /// The address where the server listens for other servers.
    pub peer: SocketAddr,
    /// The path of the server's log-file.
    pub log_file: PathBuf,
    /// The path of the server's keystore-file.
    pub keystore_file: PathBuf,
}

impl Settings {
    /// Returns whether the node is a load balancer or a server.
    pub fn kind(&self) -> NodeKind {
        match self {
            Settings::LoadBalancer(_) => NodeKind::LoadBalancer,
            Settings::Server(_) | Settings::Fixed(_) => NodeKind::Server,
        }
    }

    /// Returns the address where the node serves clients.
    pub fn client(&self) -> SocketAddr {
        match self {
            Settings::LoadBalancer(lb) => lb.client,
            Settings::Server(server) => server.client,
            Settings::Fixed(server) => server.client,
        }
    }

    /// Returns the options of the node's last start, or `None` for a server of a fixed cluster,
    /// which records none.
    pub fn options(&self) -> Option<&Record> {
        match self {
            Settings::LoadBalancer(lb) => Some(&lb.options),
            Settings::Server(server) => Some(&server.options),
            Settings::Fixed(_) => None,
        }
    }

    /// Returns the address where the node listens for other nodes.
    pub fn peer(&self) -> SocketAddr {
        match self {
            Settings::LoadBalancer(lb) => lb.server,
            Settings::Server(server) => server.peer,
            Settings::Fixed(server) => server.peer,
        }
    }
}

impl Node {
    /// Returns the paths of `settings.json` and its copy.
    pub fn settings_files(&self) -> [PathBuf; 2] {
        let path = self.dir.join(SETTINGS);
        [path.clone(), files::copy_path(&path)]
    }

    /// Reads the recorded settings, or returns `None` if there are none. If a server's settings are
    /// lost, everything except the options is recovered from its identity file.
    pub fn settings(&self) -> CommandResult<Option<Settings>> {
        let lost = match files::read_with_fallback(&self.dir.join(SETTINGS), Self::read_settings) {
            Ok(Some(settings)) => return Ok(Some(settings)),
            Ok(None) => None,
            Err(failure) => Some(failure),
        };
        let server = self.settings_from_identity().map(Settings::Server);
        match (lost, &server) {
            (None, _) => {}
            (Some(failure), Some(_)) => self.warn_once(&format!(
                "{failure}, and its copy cannot be used either: {} keeps its addresses, \
                     but you must specify its options again",
                self.name
            )),
            (Some(failure), None) => {
                return Err(Failure::refused(format!(
                    "{failure}, and its copy cannot be used either: start {} with its addresses \
                     on the command \
                     line",
                    self.name
                )));
            }
        }
        Ok(server)
    }

    fn settings_from_identity(&self) -> Option<ServerSettings> {
        let identity = ServerDir::read_identity(&self.dir).ok()??;
        let registered = identity.cluster.is_some();
        let lbs = identity.lbs.into_iter().map(Remote::Address).collect();
        let settings = ServerSettings::new(identity.client, identity.peer, lbs);
        Some(ServerSettings { registered, ..settings })
    }

    /// Reads one of the [files](Node::settings_files). Returns `None` if it does not exist.
    pub fn read_settings(path: &Path) -> CommandResult<Option<Settings>> {
        let text = match fs::read(path) {
            Ok(text) => text,
            Err(error)
                if matches!(error.kind(), ErrorKind::NotFound | ErrorKind::NotADirectory) =>
            {
                return Ok(None);
            }
            Err(error) => {
                return Err(Failure::refused(format!("cannot read {}: {error}", path.display())));
            }
        };
        serde_json::from_slice(&text)
            .and_then(|mut settings| {
                legacy::convert_settings(&mut settings);
                if let Some(dir) = data_dir_of(path) {
                    moved::translate_paths(&mut settings, &dir);
                }
                serde_json::from_value(settings)
            })
            .map(Some)
            .map_err(|error| Failure::refused(format!("{} is damaged ({error})", path.display())))
    }

    /// Like `settings`, but prints a warning and returns `None` if the settings are damaged, so
    /// that one node does not make a command fail for all nodes.
    pub fn settings_or_warn(&self) -> Option<Settings> {
        self.settings().unwrap_or_else(|failure| {
            self.warn_once(&failure.message);
            None
        })
    }

    fn warn_once(&self, warning: &str) {
        static WARNED: Mutex<BTreeSet<PathBuf>> = Mutex::new(BTreeSet::new());
        let mut warned = WARNED.lock().unwrap_or_else(PoisonError::into_inner);
        if warned.insert(self.dir.clone()) {
            complain!("store: warning: {warning}");
        }
    }

    /// Records that an operator has removed the server. The record stays until the server is
    /// accepted again.
    pub fn record_removed(&self) -> CommandResult {
        if let Some(Settings::Server(server)) = self.settings()?
            && !server.removed
        {
            self.save_settings(&Settings::Server(ServerSettings { removed: true, ..server }))?;
        }
        Ok(())
    }

    /// Writes both copies of the settings. An unreadable `settings.json` is first renamed with the
    /// suffix `.damaged`.
    pub fn save_settings(&self, settings: &Settings) -> anyhow::Result<()> {
        let path = self.dir.join(SETTINGS);
        let mut fields = serde_json::to_value(settings)?;
        fields[moved::DATA_DIR] = json!(data_dir_of(&path).as_deref().and_then(Path::to_str));
        let mut text = serde_json::to_vec_pretty(&fields)?;
        text.push(b'\n');
        if Self::read_settings(&path).is_err() {
            let aside = files::with_suffix(&path, ".damaged");
            warn!(kept = %aside.display(), "{} was damaged and is being rewritten", path.display());
            fs::rename(&path, &aside)
                .with_context(|| format!("cannot move {} out of the way", path.display()))?;
        }
        Disk::replace_with_copy(&path, &text)
            .with_context(|| format!("cannot write {}", path.display()))
    }
}

/// Returns the absolute path of the data directory that contains the `settings_file` of a node.
fn data_dir_of(settings_file: &Path) -> Option<PathBuf> {
    std::path::absolute(settings_file).ok()?.ancestors().nth(2).map(Path::to_owned)
}

/// Restricts the node's files at `path` to their owner, including existing files with wider
/// permissions.
pub(crate) fn restrict_permissions(path: &Path) {
    match files::restrict_to_owner(path) {
        Ok(0) => {}
        Ok(open) => {
            warn!(open, "others could read files in {}: now only their owner can", path.display());
        }
        Err(error) => warn!("others may be able to read {}: {error}", path.display()),
    }
}

#[cfg(test)]
mod tests {
    use storage::identity::Identity;

    use super::*;
    use crate::data_dir::DataDir;
    use crate::data_dir::tests::server;

    #[test]
    fn damaged_settings_exclude_only_their_own_node() {
        let temp = tempfile::tempdir().unwrap();
        let data_dir = DataDir::create(temp.path()).unwrap();
        for name in ["srv-1", "srv-2", "srv-3"] {
            fs::create_dir(data_dir.node(name).dir).unwrap();
            data_dir.node(name).save_settings(&server(true)).unwrap();
        }
        let servers = || -> Vec<_> {
            data_dir.servers().unwrap().into_iter().map(|(node, _)| node.name).collect()
        };
        let [first, copy] = data_dir.node("srv-2").settings_files();
        fs::write(&first, "{").unwrap();
        assert_eq!(servers(), ["srv-1", "srv-2", "srv-3"], "its copy counts");
        fs::write(copy, "").unwrap();
        assert_eq!(servers(), ["srv-1", "srv-3"]);
        assert_eq!(data_dir.nodes_with_damaged_settings().unwrap(), [data_dir.node("srv-2")]);
        assert!(data_dir.load_balancers().unwrap().is_empty());
        assert_eq!(data_dir.next_server_name(&[]).unwrap(), "srv-4", "it is not free");
        let failure = data_dir.node("srv-2").settings().unwrap_err().to_string();
        assert!(
            failure.contains("srv-2/settings.json") && failure.contains("command line"),
            "{failure}"
        );
        // The next start writes the settings again.
        data_dir.node("srv-2").save_settings(&server(true)).unwrap();
        assert_eq!(servers(), ["srv-1", "srv-2", "srv-3"]);
        assert_eq!(fs::read(files::with_suffix(&first, ".damaged")).unwrap(), b"{");
    }

    #[test]
    fn lost_settings_are_recovered_from_the_identity() {
        let temp = tempfile::tempdir().unwrap();
        let node = DataDir::create(temp.path()).unwrap().node("srv-1");
        let Settings::Server(known) = server(false) else { unreachable!() };
        let lbs = known.lbs.iter().map(Remote::address).collect();
        let identity = Identity::new("srv-1", known.peer, known.client, lbs);
        ServerDir::open(&node.dir).unwrap().save(identity).unwrap();
        for path in node.settings_files() {
            fs::write(path, "").unwrap();
        }
        let found = ServerSettings::new(known.client, known.peer, known.lbs);
        assert_eq!(node.settings().unwrap(), Some(Settings::Server(found)));
    }
}

//! The data directory, which holds the cluster key and one directory per node, with the recorded
//! settings from which that node can be started again.
//!
//! ```text
//! store-data/
//!   cluster.key
//!   directives           the Redis directives of the last start, with passwords hashed
//!   requirepass          the users file that is generated from `--requirepass`
//!   redis-files.json     which of Redis's files the store has loaded or written
//!   launcher.json        how this host is started, if it runs in the foreground (e.g. systemd)
//!   commands.lock        held while a command starts nodes
//!   lb-1/, srv-1/, ...   one directory per load balancer or server
//!     lock               locked by the running process, and contains its pid
//!     settings.json      the addresses and options of the last start
//!     settings.json.copy a second copy, in case the first is damaged
//!     server.log         log of the background process
//! ```
//!
//! | module | contents |
//! | --- | --- |
//! | `settings` | the recorded settings of a node |
//! | `legacy` | the conversion of settings that old releases have recorded |
//! | `moved` | the translation of recorded paths after the directory has moved |
//! | `command_lock` | the lock that serializes commands, and the detection of killed ones |
//! | `last_exit` | why a node exited on its own |
//! | `launcher` | how the nodes were started, and advice that matches |
//! | `owner` | the user that a directory belongs to |
//! | `shards` | the nested data directories of the second and later shards |
//! | `acting_user` | the user that commands run by root switch to |

pub mod acting_user;
pub mod command_lock;
pub mod last_exit;
pub mod launcher;
pub(crate) mod legacy;
mod moved;
pub mod owner;
pub mod settings;
mod shards;

use std::fs;
use std::io::ErrorKind;
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

use anyhow::Context;
use base::os::{files, folder_lock};
use cluster::ids::split_number;
pub use settings::{FixedSettings, LbSettings, ServerSettings, Settings};
use transport::ClusterKey;

use crate::output::{CommandResult, Failure};
use crate::process::image;
use crate::process::state::ProcessState;

/// The file with the settings of the node's last run; see `settings.rs`.
pub(crate) const SETTINGS: &str = "settings.json";
const LOCK: &str = "lock";

/// The root-owned directory at the top of a file system, which is not a node.
pub const LOST_FOUND: &str = "lost+found";

/// The maximum time to wait for a killed process to exit. The wait is bounded because its disk may
/// hang.
const EXIT_TIMEOUT: Duration = Duration::from_secs(5);

/// The environment variable that gives the path of the cluster key, if the key is not in the data
/// directory.
const KEY_VARIABLE: &str = "STORE_KEY_FILE";

/// The suffix of a server's directory while `restore` is creating it. Such a directory is not yet a
/// node.
pub const RESTORING_SUFFIX: &str = ".restoring";

/// A data directory, identified by its absolute path.
#[derive(Clone, Debug)]
pub struct DataDir {
    dir: PathBuf,
}

/// A node's directory within a data directory.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Node {
    /// The name of the node and of its directory.
    pub name: String,
    /// The path of the node's directory.
    pub dir: PathBuf,
}

impl DataDir {
    /// Returns the data directory at `dir`, which need not exist.
    pub fn at(dir: &Path) -> CommandResult<Self> {
        let dir = std::path::absolute(dir)
            .with_context(|| format!("cannot find the directory {}", dir.display()))?;
        Ok(DataDir { dir })
    }

    /// Returns the data directory at `dir`, creating it if necessary.
    pub fn create(dir: &Path) -> CommandResult<Self> {
        let data_dir = DataDir::at(dir)?;
        files::create_dirs(&data_dir.dir).map_err(|error| {
            let advice =
                owner::advice_on_data_dir(&data_dir.dir, &error, "choose another with --dir");
            Failure::usage(format!(
                "cannot create the directory {}: {error}; {advice}",
                data_dir.dir.display()
            ))
        })?;
        data_dir.link_shared_key()?;
        Ok(data_dir)
    }

    /// Returns the absolute path of the data directory.
    pub fn dir(&self) -> &Path {
        &self.dir
    }

    /// Returns the path of the cluster key. `STORE_KEY_FILE` takes precedence, because containers
    /// and hosts with a secret store keep the key elsewhere.
    pub fn key_file(&self) -> PathBuf {
        let named = std::env::var_os(KEY_VARIABLE).filter(|path| !path.is_empty());
        let named = named.filter(|_| !(image::lacks_key() && self.own_key_file().exists()));
        named.map_or_else(|| self.own_key_file(), PathBuf::from)
    }

    /// Returns the path at which to create a new key for all nodes of this directory. In the
    /// container image without a mounted key, that is in the data volume.
    pub(crate) fn new_key_path(&self) -> PathBuf {
        if image::lacks_key() { self.own_key_file() } else { self.key_file() }
    }

    /// Creates the cluster key if there is none, and returns its path.
    pub(crate) fn ensure_key(&self) -> CommandResult<PathBuf> {
        ClusterKey::load_or_create(&self.key_file()).map_err(Failure::usage_from_error)?;
        Ok(self.key_file())
    }

    /// Returns the path of `cluster.key` in the data directory, regardless of `STORE_KEY_FILE`.
    pub fn own_key_file(&self) -> PathBuf {
        self.dir.join("cluster.key")
    }

    /// Returns the path of the file that a command locks while it changes the data directory.
    pub fn lock_file(&self) -> PathBuf {
        self.dir.join("commands.lock")
    }

    /// Returns the node called `name`, whose directory need not exist.
    pub fn node(&self, name: &str) -> Node {
        Node { name: name.to_owned(), dir: self.dir.join(name) }
    }

    /// Returns all nodes, sorted by name with numeric suffixes in numerical order.
    pub fn nodes(&self) -> CommandResult<Vec<Node>> {
        let entries = match fs::read_dir(&self.dir) {
            Ok(entries) => entries,
            Err(error) if error.kind() == ErrorKind::NotFound => return Ok(Vec::new()),
            Err(error) => return Err(read_failure(&self.dir, &error)),
        };
        let mut nodes = Vec::new();
        for entry in entries {
            let entry = entry.with_context(|| format!("cannot read {}", self.dir.display()))?;
            let Ok(name) = entry.file_name().into_string() else { continue };
            if name == LOST_FOUND {
                continue;
            }
            let node = self.node(&name);
            // Open the file to find out whether this user may read it. Otherwise another user's
            // running node could be reported as stopped.
            let has_file = |file| match fs::File::open(node.dir.join(file)) {
                Ok(_) => Ok(true),
                Err(error) if error.kind() == ErrorKind::PermissionDenied => {
                    Err(read_failure(&node.dir, &error))
                }
                Err(_) => Ok(false),
            };
            if !name.ends_with(RESTORING_SUFFIX) && (has_file(SETTINGS)? || has_file(LOCK)?) {
                nodes.push(node);
            }
        }
        nodes.sort_by(|one, other| split_number(&one.name).cmp(&split_number(&other.name)));
        Ok(nodes)
    }

    /// Returns the node called `name`, or an error that lists the existing nodes.
    pub fn find(&self, name: &str) -> CommandResult<Node> {
        let names: Vec<_> = self.nodes()?.into_iter().map(|node| node.name).collect();
        if names.iter().any(|known| known == name) {
            return Ok(self.node(name));
        }
        let known = if names.is_empty() { "none".to_owned() } else { names.join(", ") };
        Err(Failure::usage(format!(
            "there is no node {name} in {}: it holds {known}; choose another directory with --dir, or \
             run this on the node's host",
            self.dir.display()
        )))
    }

    /// Returns the nodes whose recorded settings are damaged, so that their kind is unknown.
    pub fn nodes_with_damaged_settings(&self) -> CommandResult<Vec<Node>> {
        Ok(self.nodes()?.into_iter().filter(|node| node.settings().is_err()).collect())
    }

    /// Returns the servers and their recorded settings, except for servers of a fixed cluster.
    pub fn servers(&self) -> CommandResult<Vec<(Node, ServerSettings)>> {
        let mut servers = Vec::new();
        for node in self.nodes()? {
            if let Some(Settings::Server(settings)) = node.settings_or_warn() {
                servers.push((node, settings));
            }
        }
        Ok(servers)
    }

    /// Returns the load balancers and their recorded settings.
    pub fn load_balancers(&self) -> CommandResult<Vec<(Node, LbSettings)>> {
        let mut lbs = Vec::new();
        for node in self.nodes()? {
            if let Some(Settings::LoadBalancer(settings)) = node.settings_or_warn() {
                lbs.push((node, settings));
            }
        }
        Ok(lbs)
    }

    /// Returns whether any node has, or may have, belonged to a cluster.
    pub(crate) fn has_cluster(&self) -> CommandResult<bool> {
        Ok(self.nodes()?.iter().any(|node| {
            let saved = lb::cluster::saved_state::peek(&node.dir);
            saved.is_some_and(|it| it.cluster.is_some())
                || ["log-file", "keystore-file"].iter().any(|file| node.dir.join(file).exists())
        }))
    }

    /// Returns the name for a new server: the first free srv-N that is not in `reserved`. A name is
    /// free if its directory does not exist. It is also free if the directory holds a stopped
    /// server that no load balancer has ever accepted.
    pub fn next_server_name(&self, reserved: &[String]) -> CommandResult<String> {
        for number in 1.. {
            let node = self.node(&format!("srv-{number}"));
            if reserved.contains(&node.name) {
                continue;
            }
            let unused = match node.settings() {
                Ok(None) => true,
                Ok(Some(Settings::Server(server))) => !server.registered,
                Ok(Some(Settings::LoadBalancer(_) | Settings::Fixed(_))) | Err(_) => false,
            };
            if !node.dir.exists() || (unused && node.running_pid().is_none()) {
                return Ok(node.name);
            }
        }
        unreachable!("the unbounded search always finds a free server name")
    }
}

impl Node {
    /// Returns the pid of the node's process, or `None` if it is not running. The recorded pid is
    /// used only while the lock is held, so a stale pid is never signalled.
    ///
    /// If the process is exiting, this waits for it. After `kill -9`, the kernel may have to close
    /// thousands of connections before it releases the lock.
    pub fn running_pid(&self) -> Option<u32> {
        let until = Instant::now() + EXIT_TIMEOUT;
        loop {
            let pid = folder_lock::holder(&self.dir)?;
            if ProcessState::of(pid) != ProcessState::Exiting || Instant::now() > until {
                return Some(pid);
            }
            std::thread::sleep(Duration::from_millis(5));
        }
    }

    /// Checks whether the node really runs as the local process `pid`, which its lock file names.
    /// If a process in a container or on another host holds the lock instead, returns a message
    /// that explains this. Returns `None` if the process is local, or if that cannot be determined.
    pub fn explain_foreign_holder(&self, pid: u32) -> Option<String> {
        let is_here = folder_lock::is_held_by(&self.dir, pid).unwrap_or(true);
        // Check the lock again, because the process may have exited in the meantime.
        (!is_here && self.running_pid() == Some(pid)).then(|| {
            format!(
                "{} runs in a container or on another host that shares {}: its lock names \
                     process {pid}, but no process here holds the directory. Stop it there",
                self.name,
                self.dir.display()
            )
        })
    }

    /// Returns the path of the log that the node writes when it runs in the background.
    pub fn log_path(&self) -> PathBuf {
        self.dir.join("server.log")
    }
}

/// Returns whether `path` is an existing directory.
///
/// # Errors
/// Fails if that cannot be determined, for example because the path belongs to another user.
pub fn is_dir(path: &Path) -> CommandResult<bool> {
    match fs::metadata(path) {
        Ok(found) => Ok(found.is_dir()),
        Err(error) if matches!(error.kind(), ErrorKind::NotFound | ErrorKind::NotADirectory) => {
            Ok(false)
        }
        Err(error) => Err(Failure::usage(format!("cannot access {}: {error}", path.display()))),
    }
}

/// Returns the failure for a directory that cannot be read, with advice if another user owns it.
pub fn read_failure(dir: &Path, error: &std::io::Error) -> Failure {
    let advice = owner::advice(dir, error);
    Failure::usage(format!("cannot read {}: {error}{advice}", dir.display()))
}

// Orphans are nodes that keep running after their directory was deleted, for example by `rm -rf
// store-data`. They still hold their ports, but no lock file names them. They can be found by the
// deleted lock files that they still have open.

/// Returns the orphans of this data directory, with their pids. The data directory itself may have
/// been deleted too.
pub(crate) fn orphans_of(data_dir: &DataDir) -> Vec<(Node, u32)> {
    let Ok(processes) = fs::read_dir("/proc") else { return Vec::new() };
    let dir = canonical(data_dir.dir());
    let pids = processes.flatten().filter_map(|entry| entry.file_name().to_str()?.parse().ok());
    let orphan = |pid| Some((data_dir.node(&deleted_node_name(&dir, pid)?), pid));
    pids.filter_map(orphan).collect()
}

/// Canonicalizes `dir` to match the paths in /proc, even if `dir` no longer exists.
fn canonical(dir: &Path) -> PathBuf {
    let beside = || Some(dir.parent()?.canonicalize().ok()?.join(dir.file_name()?));
    dir.canonicalize().ok().or_else(beside).unwrap_or_else(|| dir.to_owned())
}

/// Checks whether process `pid` still has the lock file of a deleted node directory in `dir` open.
/// If so, returns that node's name.
fn deleted_node_name(dir: &Path, pid: u32) -> Option<String> {
    let files = fs::read_dir(format!("/proc/{pid}/fd")).ok()?;
    files.flatten().find_map(|file| {
        let open = fs::read_link(file.path()).ok()?;
        let folder = Path::new(open.to_str()?.strip_suffix("/lock (deleted)")?);
        let name = folder.file_name()?.to_str()?;
        (folder.parent() == Some(dir)).then(|| name.to_owned())
    })
}

/// Fails if the data directory has orphans, which would conflict with new nodes.
pub(crate) fn refuse_orphans(data_dir: &DataDir) -> CommandResult {
    let orphans = orphans_of(data_dir);
    if orphans.is_empty() {
        return Ok(());
    }
    let names: Vec<_> = orphans.iter().map(|(node, _)| &*node.name).collect();
    let pids: Vec<_> = orphans.iter().map(|(_, pid)| pid.to_string()).collect();
    Err(Failure::refused(format!(
        "{} still run, although their directories in {} were deleted: stop them with `kill \
             {}`",
        names.join(", "),
        data_dir.dir().display(),
        pids.join(" ")
    )))
}

#[cfg(test)]
pub(crate) mod tests {
    use std::fs::File;

    use base::os::dns::Remote;

    use super::*;

    pub(crate) fn server(registered: bool) -> Settings {
        let [client, peer, lb] =
            ["127.0.0.1:7001", "127.0.0.1:6001", "127.0.0.1:5001"].map(|at| at.parse().unwrap());
        let options = serde_json::from_str(r#"{"dead_after":"1s"}"#).unwrap();
        let settings = ServerSettings::new(client, peer, vec![Remote::Address(lb)]);
        Settings::Server(ServerSettings { options, registered, ..settings })
    }

    #[test]
    fn settings_round_trip_and_nodes_are_sorted_numerically() {
        let temp = tempfile::tempdir().unwrap();
        let data_dir = DataDir::create(&temp.path().join("a/b")).unwrap();
        assert!(data_dir.nodes().unwrap().is_empty());
        for name in ["srv-10", "srv-2", "lb-1"] {
            let node = data_dir.node(name);
            fs::create_dir(&node.dir).unwrap();
            node.save_settings(&server(true)).unwrap();
            assert_eq!(node.settings().unwrap(), Some(server(true)));
        }
        let names: Vec<_> = data_dir.nodes().unwrap().into_iter().map(|node| node.name).collect();
        assert_eq!(names, ["lb-1", "srv-2", "srv-10"]);
    }

    #[test]
    fn next_server_name_skips_directories_in_use() {
        let temp = tempfile::tempdir().unwrap();
        let data_dir = DataDir::create(temp.path()).unwrap();
        assert_eq!(data_dir.next_server_name(&[]).unwrap(), "srv-1");
        fs::create_dir(data_dir.node("srv-1").dir).unwrap();
        data_dir.node("srv-1").save_settings(&server(true)).unwrap();
        fs::create_dir(data_dir.node("srv-2").dir).unwrap();
        data_dir.node("srv-2").save_settings(&server(false)).unwrap();
        assert_eq!(data_dir.next_server_name(&[]).unwrap(), "srv-2");
        assert_eq!(data_dir.next_server_name(&["srv-2".to_owned()]).unwrap(), "srv-3");
    }

    #[test]
    fn running_ignores_the_pid_in_an_unlocked_file() {
        let temp = tempfile::tempdir().unwrap();
        let node = DataDir::create(temp.path()).unwrap().node("srv-1");
        assert_eq!(node.running_pid(), None);
        fs::create_dir(&node.dir).unwrap();
        fs::write(node.dir.join(LOCK), "4711\n").unwrap();
        assert_eq!(node.running_pid(), None, "a stale pid");
        let held = File::options().write(true).open(node.dir.join(LOCK)).unwrap();
        held.lock().unwrap();
        assert_eq!(node.running_pid(), Some(4711));
    }
}

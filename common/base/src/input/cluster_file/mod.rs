//! Fixed clusters: the two JSON shapes of `config.json`.
//!
//! Each address may have a name instead of an IP address, such as `store-1.example.com:6001`.
//!
//! The first shape names servers by `mypid`. The field `client` is our addition: the address for
//! clients. The default is the address in `url` with a port that is 1000 higher:
//!
//! ```json
//! {"object": {"total": 2, "Servers": [
//!     {"mypid": 1, "url": "127.0.0.1:6001"},
//!     {"mypid": 2, "url": "127.0.0.1:6002", "client": "127.0.0.1:7102"}]}}
//! ```
//!
//! The second shape has times in nanoseconds, with one election timeout for each server in the
//! order of their pids. Other fields are ignored, as they never had an effect:
//!
//! ```json
//! {"Ser": {"1": "127.0.0.1:6001", "2": "127.0.0.1:6002"},
//!  "Electiontimeout": [400000000, 700000000], "Heartbeatinterval": 90000000}
//! ```

mod node;

#[cfg(test)]
mod tests;

use std::collections::BTreeMap;
use std::io;
use std::path::{Path, PathBuf};
use std::time::Duration;

use super::text_file;
use crate::os::dns::Remote;
use node::{Document, Node};

/// The distance from the port in a server's `url` to its default port for clients.
pub const DEFAULT_CLIENT_PORT_OFFSET: u16 = 1000;

/// A cluster whose servers never change.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct ClusterFile {
    /// The path of the file.
    pub path: PathBuf,
    /// The servers' UDP addresses for each other, by pid.
    pub servers: BTreeMap<u64, Remote>,
    /// The servers' TCP addresses for clients, by pid. The pids are the same.
    pub clients: BTreeMap<u64, Remote>,
    /// The time between a leader's heartbeats, if the file has it.
    pub heartbeat: Option<Duration>,
    /// The election timeouts by pid: one for each server, or none if the file has none.
    pub election_timeouts: BTreeMap<u64, Duration>,
}

/// One server of a [`ClusterFile`].
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct ClusterServer {
    /// Its number, from 1.
    pub pid: u64,
    /// Its UDP address for other servers.
    pub address: Remote,
    /// Its TCP address for clients.
    pub client: Remote,
    /// How long it waits for a leader before it campaigns, if the file has that.
    pub election_timeout: Option<Duration>,
}

/// An error in a configuration file, with its place.
#[derive(Debug, thiserror::Error)]
pub enum ConfigError {
    /// The file could not be read.
    #[error("{}: cannot read the configuration: {source}", path.display())]
    Read {
        /// The path of the file.
        path: PathBuf,
        /// The reason.
        source: io::Error,
    },
    /// The file is not valid JSON.
    #[error("{}:{line}:{column}: not valid JSON: {problem}", path.display())]
    Syntax {
        /// The path of the file.
        path: PathBuf,
        /// The line, from 1.
        line: usize,
        /// The column, from 1.
        column: usize,
        /// The JSON reader's message.
        problem: String,
    },
    /// A field is missing, or its value is not usable.
    #[error("{}:{line}: {field}: {problem}", path.display())]
    Field {
        /// The path of the file.
        path: PathBuf,
        /// The line where the value starts, from 1. For a missing field, the value that should
        /// contain it.
        line: usize,
        /// The path of the field, such as `object.Servers[1].url`.
        field: String,
        /// The error, and what would be right.
        problem: String,
    },
    /// The file has no server with this pid.
    #[error("{}: there is no server {pid}; the pids are {known}", path.display())]
    UnknownPid {
        /// The path of the file.
        path: PathBuf,
        /// The requested pid.
        pid: u64,
        /// The pids in the file.
        known: String,
    },
}

impl ClusterFile {
    /// Reads and checks a file of either shape.
    pub fn load(path: &Path) -> Result<ClusterFile, ConfigError> {
        let bytes = text_file::read_decoded(path)
            .map_err(|source| ConfigError::Read { path: path.to_owned(), source })?;
        let text = String::from_utf8(bytes).map_err(|error| ConfigError::Read {
            path: path.to_owned(),
            source: io::Error::new(io::ErrorKind::InvalidData, error.utf8_error()),
        })?;
        Self::parse(path, &text)
    }

    /// Checks `text`; `path` is for error messages only.
    pub fn parse(path: &Path, text: &str) -> Result<ClusterFile, ConfigError> {
        let document = Document { path, text };
        let root = document.root()?;
        match (root.optional("object")?, root.optional("Ser")?) {
            (Some(object), None) => by_mypid(path, &object),
            (None, Some(servers)) => by_key(path, &root, &servers),
            (Some(_), Some(servers)) => {
                Err(servers.error("the file has `object`, too; keep one of the two"))
            }
            (None, None) => Err(root.error(
                "neither of the known shapes: expected \
                 {\"object\": {\"total\", \"Servers\": [{\"mypid\", \"url\"}]}} or {\"Ser\": {\"<pid>\": \"ip:port\"}}",
            )),
        }
    }

    /// The server with this pid.
    pub fn server(&self, pid: u64) -> Result<ClusterServer, ConfigError> {
        let (Some(address), Some(client)) = (self.servers.get(&pid), self.clients.get(&pid)) else {
            let known: Vec<String> = self.servers.keys().map(u64::to_string).collect();
            return Err(ConfigError::UnknownPid {
                path: self.path.clone(),
                pid,
                known: known.join(", "),
            });
        };
        let election_timeout = self.election_timeouts.get(&pid).copied();
        let (address, client) = (address.clone(), client.clone());
        Ok(ClusterServer { pid, address, client, election_timeout })
    }

    /// The same cluster with the current addresses behind its names. Blocks while the system looks.
    #[must_use]
    pub fn looked_up(mut self) -> ClusterFile {
        for remote in self.servers.values_mut().chain(self.clients.values_mut()) {
            *remote = remote.clone().looked_up();
        }
        self
    }
}

/// `{"total": N, "Servers": [{"mypid": 1, "url": "127.0.0.1:6001"}, ...]}`
fn by_mypid(path: &Path, object: &Node<'_>) -> Result<ClusterFile, ConfigError> {
    let mut members = Members::default();
    let list = object.required("Servers")?;
    let items = list.items()?;
    for item in &items {
        let pid = item.required("mypid")?;
        let number = pid.unsigned()?;
        members.add(number, &pid, &item.required("url")?, item.optional("client")?.as_ref())?;
    }
    if items.is_empty() {
        return Err(list.error("is empty; a cluster needs at least one server"));
    }
    let total = object.required("total")?;
    let count = total.unsigned()?;
    if count != items.len() as u64 {
        return Err(total.error(&format!("says {count}, but {} servers are listed", items.len())));
    }
    Ok(members.finish(path, None, BTreeMap::new()))
}

/// `"Ser": {"1": "127.0.0.1:6001", ...}`, with the times beside it.
fn by_key(path: &Path, root: &Node<'_>, list: &Node<'_>) -> Result<ClusterFile, ConfigError> {
    let mut members = Members::default();
    let fields = list.fields()?;
    if fields.is_empty() {
        return Err(list.error("is empty; a cluster needs at least one server"));
    }
    for (name, url) in &fields {
        let number = name.parse().map_err(|_| {
            url.error(&format!("the key `{name}` is not a pid; expected a number from 1 on"))
        })?;
        members.add(number, url, url, None)?;
    }
    let heartbeat =
        root.optional("Heartbeatinterval")?.map(|interval| nanoseconds(&interval)).transpose()?;
    let mut timeouts = BTreeMap::new();
    if let Some(list) = root.optional("Electiontimeout")? {
        let items = list.items()?;
        if items.len() != members.servers.len() {
            return Err(list.error(&format!(
                "has {} entries for {} servers; expected one for each",
                items.len(),
                members.servers.len()
            )));
        }
        for (&pid, item) in members.servers.keys().zip(&items) {
            timeouts.insert(pid, nanoseconds(item)?);
        }
    }
    Ok(members.finish(path, heartbeat, timeouts))
}

fn nanoseconds(node: &Node<'_>) -> Result<Duration, ConfigError> {
    match node.unsigned()? {
        0 => Err(node.error("must be above 0 (nanoseconds)")),
        time => Ok(Duration::from_nanos(time)),
    }
}

/// The servers that were read so far.
#[derive(Default)]
struct Members {
    servers: BTreeMap<u64, Remote>,
    clients: BTreeMap<u64, Remote>,
}

impl Members {
    fn add(
        &mut self,
        pid: u64,
        pid_node: &Node<'_>,
        url: &Node<'_>,
        client: Option<&Node<'_>>,
    ) -> Result<(), ConfigError> {
        if pid == 0 {
            return Err(pid_node.error("pid 0 is not allowed; pids start at 1"));
        }
        if self.servers.contains_key(&pid) {
            return Err(pid_node.error(&format!("pid {pid} is given to another server already")));
        }
        let address = url.remote()?;
        if let Some(other) = owner(&self.servers, &address) {
            return Err(url.error(&format!("{address} is the url of server {other} already")));
        }
        let (client_address, client_node) = match client {
            Some(node) => (node.remote()?, node),
            None => (default_client(&address, url)?, url),
        };
        if let Some(other) = owner(&self.clients, &client_address) {
            return Err(client_node.error(&format!(
                "the client address {client_address} is that of server {other} already"
            )));
        }
        self.servers.insert(pid, address);
        self.clients.insert(pid, client_address);
        Ok(())
    }

    fn finish(
        self,
        path: &Path,
        heartbeat: Option<Duration>,
        election_timeouts: BTreeMap<u64, Duration>,
    ) -> ClusterFile {
        let path = path.to_owned();
        let Members { servers, clients } = self;
        ClusterFile { path, servers, clients, heartbeat, election_timeouts }
    }
}

fn owner(addresses: &BTreeMap<u64, Remote>, address: &Remote) -> Option<u64> {
    addresses.iter().find(|(_, known)| *known == address).map(|(pid, _)| *pid)
}

fn default_client(address: &Remote, url: &Node<'_>) -> Result<Remote, ConfigError> {
    let port = address.address().port();
    match port.checked_add(DEFAULT_CLIENT_PORT_OFFSET) {
        Some(port) => Ok(address.with_port(port)),
        None => Err(url.error(&format!(
            "leaves no room for the client port, {DEFAULT_CLIENT_PORT_OFFSET} above port {port}: \
             use a port of at most {}, or give the server a `client` address",
            u16::MAX - DEFAULT_CLIENT_PORT_OFFSET
        ))),
    }
}

//! Access of the commands to ports for clients.
//!
//! Where a port does not let everybody in, they prove that they have the cluster key of the data
//! folder. They never send the key, or a password that is made from it. Without the key, the variables
//! in `client --help` name what a port asks for.

use std::collections::BTreeSet;
use std::path::PathBuf;
use std::sync::OnceLock;

use clap::{Args, FromArgMatches};
use client::{Access, AccessArgs};
use common::port::AccessFiles;
use common::quic::ClusterKey;

use crate::data_dir::DataDir;
use crate::options::ClientPort;
use crate::options::command_line::{Command, DEFAULT_DIR};
use crate::output::complain;

static DIR: OnceLock<PathBuf> = OnceLock::new();
static LB_NAMES: OnceLock<Vec<String>> = OnceLock::new();

/// Uses the data folder and the names of load balancers of `command` from now on.
pub(crate) fn init(command: &Command) {
    let dir = command.data_dir().map_or_else(|| PathBuf::from(DEFAULT_DIR), PathBuf::from);
    // Set only once, by `main`.
    let _ = DIR.set(dir);
    let _ = LB_NAMES.set(command.lb_names());
}

/// Reads how this process gets access now. Nodes may have been started since the last call.
pub(crate) fn access() -> Access {
    read().unwrap_or_else(|error| {
        complain!("store: {error}");
        Access::default()
    })
}

fn read() -> anyhow::Result<Access> {
    let variables = AccessArgs::augment_args(clap::Command::new("variables").no_binary_name(true));
    let variables = variables.try_get_matches_from([""; 0])?;
    let access = AccessArgs::from_arg_matches(&variables)?.read()?;
    let access = access.with_host_names(LB_NAMES.get().into_iter().flatten());
    let Some(dir) = DIR.get() else { return Ok(access) };
    let Ok(data_dir) = DataDir::at(dir) else { return Ok(access) };
    let ports = files(&data_dir);
    // Without files, a port may still ask for what the cluster's settings say.
    let all = |have: fn(&AccessFiles) -> bool| !ports.is_empty() && ports.iter().all(have);
    if access.is_by_login() || !data_dir.key_file().exists() {
        return Ok(access);
    }
    let by_key = Access::by_key(&ClusterKey::load(&data_dir.key_file())?);
    // If all nodes speak TLS, a port that does not is a stranger's. Otherwise, the port is asked first.
    let speak_tls = all(|files| files.tls.is_some());
    Ok(if speak_tls && !access.is_by_tls() { by_key } else { access.or(by_key) })
}

/// The files of users and certificates that the nodes of a folder have, each set once.
pub(crate) fn files(data_dir: &DataDir) -> Vec<AccessFiles> {
    let mut all = Vec::new();
    for port in data_dir.nodes().unwrap_or_default().iter().filter_map(port) {
        if !all.contains(&port.access) {
            all.push(port.access);
        }
    }
    all
}

/// Prints what may not work as expected in these files. A file that cannot be used at all has kept
/// its node from starting, which is told elsewhere.
pub(crate) fn warn_of(files: &[AccessFiles]) {
    let warnings = files.iter().flat_map(|files| files.warnings().unwrap_or_default());
    for warning in warnings.collect::<BTreeSet<_>>() {
        complain!("store: warning: {warning}");
    }
}

/// The options of a node's port for clients.
pub(crate) fn port(node: &crate::data_dir::Node) -> Option<common::port::PortOptions> {
    Some(node.readable_settings()?.options()?.read::<ClientPort>().ok()?.read())
}

//! How operator commands authenticate at client ports.
//!
//! If a port restricts access, a command proves that it has the data directory's cluster key. It
//! never sends the key, or a password derived from it. The environment variables listed in `client
//! --help` and the login in a URL are used only if the key is missing or rejected, because they may
//! be outdated or grant too few permissions.

use std::collections::BTreeSet;
use std::path::PathBuf;
use std::sync::OnceLock;

use base::input::RedisUrl;
use clap::{Args, FromArgMatches};
use client::Access;
use client_tools::AccessOptions;
use frontend::AccessFiles;
use transport::ClusterKey;

use crate::data_dir::DataDir;
use crate::output::{CommandResult, Failure, complain};

static DIR: OnceLock<PathBuf> = OnceLock::new();
static LB_NAMES: OnceLock<Vec<String>> = OnceLock::new();

/// Sets the data directory and the load balancer names from which `access` derives credentials.
pub fn init(dir: PathBuf, lb_names: Vec<String>) {
    // This is called only once, by `main`.
    let _ = DIR.set(dir);
    let _ = LB_NAMES.set(lb_names);
}

/// Returns the credentials for client ports. They are read on every call, because nodes may have
/// been started since the last one.
pub fn access() -> Access {
    read().unwrap_or_else(|error| {
        complain!("store: {error}");
        Access::default()
    })
}

/// Combines the cluster key and the credentials from the environment, whichever are available.
fn read() -> anyhow::Result<Access> {
    let data_dir = DIR.get().and_then(|dir| DataDir::at(dir).ok());
    let Some(data_dir) = data_dir.filter(|it| it.key_file().exists()) else {
        return access_from_env();
    };
    let variables = access_from_env().ok().filter(|it| it.is_by_login() || it.is_by_tls());
    let by_key = match ClusterKey::read(&data_dir.key_file()) {
        Ok(key) => Access::by_key(&key),
        Err(error) => return variables.ok_or_else(|| error.into()),
    };
    let ports = files(&data_dir);
    Ok(match variables {
        Some(variables) => by_key.or(variables),
        // If all nodes use TLS, never fall back to plaintext: a port without TLS must belong to
        // someone else.
        None if !ports.is_empty() && ports.iter().all(|files| files.tls.is_some()) => by_key,
        None => Access::default().or(by_key),
    })
}

/// Reads the credentials from the environment. Parsing an empty command line makes clap take every
/// option of [`AccessOptions`] from its environment variable.
fn access_from_env() -> anyhow::Result<Access> {
    let variables =
        AccessOptions::augment_args(clap::Command::new("variables").no_binary_name(true));
    let variables = variables.try_get_matches_from([""; 0])?;
    Ok(AccessOptions::from_arg_matches(&variables)?.to_args().read_for(lb_names())?)
}

fn lb_names() -> &'static [String] {
    LB_NAMES.get().map_or(&[], Vec::as_slice)
}

/// Returns the URL by which the load balancers are named, if there is one.
///
/// # Errors
/// Fails if the URL cannot be honored, so that `rediss://` never results in a connection without
/// TLS.
pub fn url() -> CommandResult<Option<RedisUrl>> {
    let url = RedisUrl::first_in(lb_names()).map_err(Failure::usage)?;
    if url.as_ref().is_some_and(|url| url.is_tls) {
        access_from_env().map_err(Failure::usage_from_error)?;
    }
    Ok(url)
}

/// Returns the distinct sets of user and certificate files that the nodes of a data directory use.
pub fn files(data_dir: &DataDir) -> Vec<AccessFiles> {
    let mut all = Vec::new();
    for port in data_dir.nodes().unwrap_or_default().iter().filter_map(port_options) {
        if !all.contains(&port.access) {
            all.push(port.access);
        }
    }
    all
}

/// Prints warnings about likely mistakes in these files. Files that are unusable are skipped,
/// because they prevent their node from starting, which is reported elsewhere.
pub fn print_warnings(files: &[AccessFiles]) {
    let warnings = files.iter().flat_map(|files| files.warnings().unwrap_or_default());
    for warning in warnings.collect::<BTreeSet<_>>() {
        complain!("store: warning: {warning}");
    }
}

/// Returns the client port options from a node's recorded settings.
pub fn port_options(node: &crate::data_dir::Node) -> Option<frontend::PortOptions> {
    Some(node.settings_or_warn()?.options()?.config().ok()?.client_port())
}

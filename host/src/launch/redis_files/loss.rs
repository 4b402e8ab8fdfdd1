//! Handles a *single host*, whose one server is the entire cluster, after it has lost some or all
//! of that server's files.
//!
//! Such a host refuses to start, even if it wrote an RDB snapshot at its last clean stop. Loading
//! the snapshot automatically could lose data: the server's files may only have been moved or
//! unmounted, and a snapshot lacks the users and settings that clients have stored. The error
//! suggests a command for each remaining source of data.

use std::fs;
use std::path::{Path, PathBuf};
use std::time::Duration;

use base::os::time::wait_until;
use lb::cluster::bootstrap::BOOTSTRAP_WAIT;
use lb::cluster::saved_state::{self, SavedState};
use storage::identity::{ServerDir, ServerDirError};
use storage::keystore_file;
use tools::backup::redis_files::Ledger;
use tools::backup::restore::Survivor;

use super::restore::NO_DATA;
use super::{replay, restore_command, state_of};
use crate::data_dir::{DataDir, Node, RESTORING_SUFFIX, ServerSettings};
use crate::node::server::lone_settings;
use crate::operator::{Cluster, hosts};
use crate::output::{CommandResult, Failure, complain, suggestions};

/// How long to wait for a server that failed to start to unlock its directory.
const UNLOCK_TIMEOUT: Duration = Duration::from_secs(5);

/// The interval between two checks of a condition.
const POLL_INTERVAL: Duration = Duration::from_millis(50);

/// Returns the directories that may belong to nodes. Unlike [`DataDir::nodes`], this includes those
/// that have lost their settings and their lock file.
pub(super) fn subdirectories(data_dir: &DataDir) -> Vec<PathBuf> {
    let paths = fs::read_dir(data_dir.dir()).into_iter().flatten().flatten().map(|it| it.path());
    paths.filter(|it| it.is_dir() && !it.to_string_lossy().ends_with(RESTORING_SUFFIX)).collect()
}

/// Returns whether `dir` contains a server's log or checkpoint.
pub(super) fn has_server_data(dir: &Path) -> bool {
    ["log-file", "keystore-file"].iter().any(|it| dir.join(it).exists())
}

/// Returns whether the data directory has had a cluster, but no server in it is still a member. A
/// new server would wait forever for that cluster.
pub(super) fn is_server_lost(data_dir: &DataDir) -> bool {
    let dirs = subdirectories(data_dir);
    let mut has_data_without_identity = false;
    let mut fresh_servers = Vec::new();
    for dir in &dirs {
        match ServerDir::read_identity(dir) {
            Ok(Some(identity)) if identity.cluster.is_some() => return false,
            Ok(Some(identity)) => fresh_servers.push(identity.folder),
            Ok(None) => has_data_without_identity |= has_server_data(dir),
            Err(ServerDirError::Damaged { .. }) => has_data_without_identity = true,
            // The identity may be intact. Its server reports the error when it starts.
            Err(_) if has_server_data(dir) => return false,
            Err(_) => {}
        }
    }
    // A load balancer records a new cluster before its first server does. After a kill between
    // these two steps, the next start completes the cluster.
    let is_forming =
        |saved: &SavedState| saved.voters.iter().any(|it| fresh_servers.contains(&it.info.folder));
    let mut saved = dirs.iter().filter_map(|dir| saved_state::peek(dir));
    has_data_without_identity || saved.any(|it| it.cluster.is_some() && !is_forming(&it))
}

/// Waits briefly, and returns whether any server registers with this host's load balancer, which
/// has just started. Waiting is the only way to find out, because a server that was added elsewhere
/// by `store addsrv` leaves no trace in the load balancer's files.
pub(crate) fn has_other_servers(data_dir: &DataDir) -> bool {
    wait_until(2 * BOOTSTRAP_WAIT, POLL_INTERVAL, || {
        let status = Cluster::from_data_dir(data_dir).ok().and_then(|it| it.status().ok());
        status.is_some_and(|it| it.servers.values().any(|server| server.said.is_some()))
    })
}

/// Returns the server of a single host. If its settings or its entire directory are lost, it gets
/// default settings.
pub(super) fn lone_server(data_dir: &DataDir) -> CommandResult<(Node, ServerSettings)> {
    if let Some(server) = data_dir.servers()?.pop() {
        return Ok(server);
    }
    let dirs = subdirectories(data_dir);
    let name_of = |dir: &PathBuf| Some(dir.file_name()?.to_str()?.to_owned());
    let remains = dirs.iter().filter(|dir| has_server_data(dir)).find_map(name_of);
    // Derive the server's name from the load balancer's, since both have the same suffix.
    let derived =
        || dirs.iter().find_map(|dir| Some(format!("srv-{}", name_of(dir)?.strip_prefix("lb-")?)));
    let name = remains.or_else(derived).unwrap_or_else(|| "srv-1".to_owned());
    Ok((data_dir.node(&name), lone_settings(data_dir, &name)))
}

/// Returns the error for a host for which [`is_server_lost`] is true.
pub(super) fn lost_server_failure(data_dir: &DataDir, ledger: &Ledger) -> CommandResult<Failure> {
    let (server, _) = lone_server(data_dir)?;
    Ok(Failure::refused(format!(
        "the files in {} are missing or incomplete, and no other server has the data. If the files \
         were moved, or their disk is not mounted, put them back and start again. Otherwise, {}",
        server.dir.display(),
        remedies(data_dir, &server, Some(ledger))
    )))
}

/// Fails if a host that does not use Redis's files has lost its only server's directory. A new
/// server would wait forever for the old cluster. The host's load balancer must be running, so that
/// members on other hosts can register with it.
pub(crate) fn refuse_lost_directory(data_dir: &DataDir) -> CommandResult {
    // A server that still has some of its data reports the damage itself when it starts.
    let has_data = subdirectories(data_dir).iter().any(|dir| has_server_data(dir));
    if has_data || !is_server_lost(data_dir) || !hosts::is_single(data_dir)? {
        return Ok(());
    }
    // A load balancer that has kept running still lists the lost server, so a single member counts
    // only if it is live.
    let has_other_members = || {
        let status = Cluster::from_data_dir(data_dir).ok().and_then(|it| it.status().ok());
        let servers = status.into_iter().flat_map(|it| it.servers.into_values());
        let members = Vec::from_iter(servers.filter(|it| it.id.is_some()));
        members.len() > 1 || members.iter().any(|it| it.state.is_live())
    };
    if wait_until(2 * BOOTSTRAP_WAIT, POLL_INTERVAL, has_other_members) {
        return Ok(());
    }
    let (server, _) = lone_server(data_dir)?;
    Err(Failure::unreachable(format!(
        "the files in {} are missing, and no other server with the cluster's data is running. If \
         the files were moved, or their disk is not mounted, put them back and start again. If \
         the cluster has servers on other hosts, start those first. Otherwise, run `store down`, \
         move {} away, and create a new cluster: from a backup with `store restore`, or without \
         data by repeating this command",
        server.dir.display(),
        data_dir.dir().display()
    )))
}

/// Warns if a store has run in this data directory before, although all node directories are now
/// gone. The `ledger`, which records the Redis files that the store has loaded or written, shows
/// whether one has. The start then proceeds as in a new data directory.
pub(super) fn warn_of_lost_nodes(data_dir: &DataDir, ledger: &Ledger) {
    if ledger.has_saved() {
        complain!(
            "store: warning: a store has run in {}, but the directories of its nodes are missing. \
             Its users and settings are lost, and so are any writes that are not in Redis's files",
            data_dir.dir().display()
        );
    }
}

/// If the files of a single server are unreadable, adds advice on how to recover to its `failure`.
pub(crate) fn with_recovery_advice(failure: Failure, data_dir: &DataDir) -> Failure {
    let server = data_dir.servers().unwrap_or_default().pop().filter(|(_, it)| it.registered);
    let Some((server, _)) = server.filter(|(node, _)| state_of(node).is_err()) else {
        return failure;
    };
    let ledger = Ledger::read(data_dir.dir()).ok().flatten();
    let message = format!(
        "{}\nThe files of {} do not fit together. This happens when some are lost, when a \
             volume is copied while the store is running, or when one volume is unpacked over \
             another. To continue, {}",
        failure.message,
        server.name,
        remedies(data_dir, &server, ledger.as_ref())
    );
    Failure { message, ..failure }
}

/// Describes the commands that let the host start again, and which data each of them restores. The
/// text starts in lower case, so that the caller can append it to a phrase such as "To continue,".
fn remedies(data_dir: &DataDir, server: &Node, ledger: Option<&Ledger>) -> String {
    let restore = |path: &Path| restore_command(path, data_dir);

    // If the log and the checkpoint can still be replayed, they are the best source.
    if has_server_data(&server.dir) && replay(&server.dir).is_ok_and(|it| it.meta.index > 0) {
        return format!(
            "run `{}` to serve the data in its log and checkpoint",
            restore(&server.dir)
        );
    }

    // Otherwise offer a Redis file, skipping guards (placeholder AOFs without data). Also offer
    // what is readable of the server's own files, if that is newer.
    let file = ledger.and_then(|ledger| {
        let mut sources =
            ledger.layout.startup_source().into_iter().chain(ledger.layout.existing_sources());
        sources.find(|it| !it.is_guard()).map(|it| (ledger.is_final_file(&it), it))
    });
    let file_index = file.as_ref().and_then(|(_, it)| it.origin()).map_or(0, |it| it.index);
    let own = readable_part(data_dir, server).filter(|(index, _)| *index > file_index);
    let mut choices = Vec::from_iter(own.map(|(_, choice)| choice));
    choices.extend(file.map(|(is_final, source)| {
        let age = match is_final {
            true => "which was written at the last clean stop",
            false => "which may lack the latest writes",
        };
        format!("run `{}` to serve Redis's file, {age}", restore(source.path()))
    }));
    if choices.is_empty() {
        return format!(
            "run `{}` to start without data, because Redis \
             has no file here. If you have a snapshot, give \
             its path in place of {NO_DATA}",
            restore(Path::new(NO_DATA))
        );
    }
    choices.join(", or ")
}

/// Returns the last index that can still be read from a damaged server's files, and advice on how
/// to recover that data.
fn readable_part(data_dir: &DataDir, server: &Node) -> Option<(u64, String)> {
    if !has_server_data(&server.dir) {
        return None;
    }
    wait_until(UNLOCK_TIMEOUT, POLL_INTERVAL, || server.running_pid().is_none());
    if let Some(survivor) = Survivor::open(&server.dir).ok().filter(Survivor::has_caught_up) {
        let dir = suggestions::quoted_path(&server.dir);
        let advice = format!("run `store recover {dir}` to keep what is readable of its own files");
        return Some((survivor.last_position().index, advice));
    }
    let checkpoint = server.dir.join("keystore-file");
    let (_, meta) = keystore_file::load(&checkpoint).ok()??;
    let command = restore_command(&checkpoint, data_dir);
    Some((
        meta.index,
        format!("run `{command}` to serve its last checkpoint, without later writes"),
    ))
}

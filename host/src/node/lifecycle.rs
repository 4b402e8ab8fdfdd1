//! The setup and teardown shared by all node processes: logging, signals, the directory lock, and
//! reporting the exit.

use anyhow::Context;
use base::os::files::create_dirs;
use base::os::{folder_lock, systemd};
use config::values::LogFormat;
use tracing::{error, info};

use super::announce::{self, Announcement};
use super::auto_restart;
use super::placement::Placement;
use crate::data_dir::launcher::Launcher;
use crate::data_dir::{Node, last_exit};
use crate::output::{CommandResult, Failure};
use crate::process::logging::writer;
use crate::process::{handover, lifeline, logging, open_files, signals};

/// Runs a node in this process until it is asked to stop or must stay down. A failure is logged,
/// reported to the parent, and returned.
pub fn run(
    node: &Node,
    format: LogFormat,
    announce: bool,
    body: impl FnOnce() -> CommandResult,
) -> CommandResult {
    let name = &node.name;
    if announce {
        announce::enable();
    }
    let attach = || if announce { lifeline::attach(&node.dir, name) } else { Ok(()) };
    // Only a background process has its own log file as standard error.
    let result = logging::start(name, format, announce.then(|| node.log_path()))
        .map_err(Failure::usage)
        .and_then(|()| signals::listen().map(drop).map_err(Failure::from))
        .and_then(|()| attach().map_err(Failure::from))
        .and_then(|()| Ok(systemd::extend_start().context("cannot start a thread")?))
        .and_then(|()| open_files::raise_limit().map_err(Failure::usage))
        .and_then(|()| auto_restart::install_node_panic_hook(node))
        .and_then(|()| {
            handover::inherit(&node.dir);
            let ended = body();
            handover::finish(&node.dir);
            ended
        })
        .or_else(|failure| auto_restart::handle_failure(node, failure));
    report_exit(node, &result, &Placement::OwnProcess);
    systemd::flush();
    writer::flush();
    result
}

/// Logs why a node has ended, and reports a failure to the command that started it.
pub(super) fn report_exit(node: &Node, result: &CommandResult, placement: &Placement) {
    let name = &node.name;
    match result {
        Ok(()) => {
            last_exit::clear(node);
            info!(name, "stopped");
        }
        Err(failure) => {
            error!(name, "ends: {failure}");
            placement.announce(Announcement::Failed {
                why: failure.message.clone(),
                code: failure.code,
            });
        }
    }
}

/// Creates the node's directory and locks it for the life of this process. Fails if another process
/// is using it.
pub fn claim_dir(node: &Node) -> CommandResult {
    create_dirs(&node.dir)
        .with_context(|| format!("cannot create the directory {}", node.dir.display()))
        .map_err(Failure::usage_from_error)?;
    // This process may still hold the lock from before a re-exec.
    let is_ours = folder_lock::is_held_by(&node.dir, std::process::id()) == Some(true);
    if !is_ours {
        ensure_stopped(node)?;
    }
    folder_lock::lock_for_life(&node.dir).map_err(anyhow::Error::from)?;
    Launcher::record(&node.dir, Launcher::detect().filter(|_| !announce::is_enabled()).as_ref());
    Ok(())
}

/// Fails if the node is already running.
pub fn ensure_stopped(node: &Node) -> CommandResult {
    let Some(pid) = node.running_pid() else { return Ok(()) };
    // `store stop` looks for a directory with the node's name, but the directory of a fixed
    // cluster's server is named differently.
    let stop = match node.dir.ends_with(&node.name) {
        true => format!("store stop {}", node.name),
        false => format!("kill {pid}"),
    };
    Err(Failure::refused(format!(
        "{} already runs on {} (pid {pid}): stop it first with `{stop}`",
        node.name,
        node.dir.display()
    )))
}

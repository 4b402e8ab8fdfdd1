//! Re-executes this process with the same command line and pid. `node/auto_restart.rs` decides when
//! to do so.

use std::cell::Cell;
use std::ffi::OsString;
use std::os::unix::process::CommandExt;
use std::path::Path;
use std::process::Command;
use std::sync::OnceLock;
use std::time::Instant;

use base::os::systemd;

use super::logging::writer;
use super::program;

/// The environment variable of a restarted process: the number of consecutive failures, a space,
/// and the node's name.
const RESTARTED: &str = "STORE_BEGAN_AGAIN";

/// The environment variable that holds the panic message in a process that was restarted after a
/// panic.
const PANICKED: &str = "STORE_PANICKED";

/// The redis.conf that this process has read from a pipe, which a later start cannot read again.
pub(crate) static PIPED: OnceLock<OsString> = OnceLock::new();

/// The time at which this process's node began to serve.
pub(crate) static SERVING_SINCE: OnceLock<Instant> = OnceLock::new();

/// The environment variable that tells a re-executed `store redis-server` not to start its nodes
/// itself. Another command or the watchdog starts them instead. The value is the number of
/// consecutive panics.
const NO_NODES_VARIABLE: &str = "STORE_BEGAN_EMPTY";

thread_local! {
    /// Whether the hosted node that this thread starts has served.
    pub(crate) static HOSTED_HAS_SERVED: Cell<bool> = const { Cell::new(false) };
}

/// Returns whether the node has served at any time since a command started it, including before a
/// restart.
pub fn has_served() -> bool {
    SERVING_SINCE.get().is_some() || last_restart().is_some() || HOSTED_HAS_SERVED.get()
}

/// Returns the number of consecutive panics, if this process was started by
/// [`command_without_nodes`].
pub(crate) fn resumed_panic_count() -> Option<u32> {
    std::env::var(NO_NODES_VARIABLE).ok()?.parse().ok()
}

/// Returns a command that reruns this `store redis-server` as `program`, without starting its
/// nodes.
pub fn command_without_nodes(program: &Path, panics: u32) -> Command {
    let mut command = command_with_same_args(program);
    command.env(NO_NODES_VARIABLE, panics.to_string());
    command
}

/// Returns a command that reruns this process's command line as `program`.
pub(crate) fn command_with_same_args(program: &Path) -> Command {
    let mut line = super::arguments::ORIGINAL_ARGS.iter().cloned();
    let mut command = Command::new(program);
    command.arg0(line.next().unwrap_or_else(|| program.into())).args(line);
    command.envs(PIPED.get().map(|text| (config::PIPED_CONFIG, text)));
    if systemd::is_supervised() && !systemd::is_waiting_for_startup() {
        command.env(systemd::STARTED, "1");
    }
    command
}

/// Returns the number of consecutive failures before this start, and the node's name. Returns
/// `None` if a command started this process.
pub fn last_restart() -> Option<(u32, String)> {
    let text = std::env::var(RESTARTED).ok()?;
    let (failures, name) = text.split_once(' ')?;
    Some((failures.parse().ok()?, name.to_owned()))
}

/// Returns the message of the panic after which this process was restarted, if any.
pub(crate) fn panic_message() -> Option<String> {
    std::env::var(PANICKED).ok()
}

/// Re-executes the program, which closes all files and ends all other threads. The process keeps
/// the lock on its directory, and any pending signals. Returns only if the exec fails, with the
/// error.
pub(crate) fn exec(name: &str, failures: u32, panicked: Option<&str>) -> std::io::Error {
    let program = match program::own_path() {
        Ok(program) => program,
        Err(error) => return error,
    };
    let mut command = command_with_same_args(&program);
    command.env(RESTARTED, format!("{failures} {name}"));
    match panicked {
        Some(why) => command.env(PANICKED, why),
        None => command.env_remove(PANICKED),
    };
    writer::flush();
    command.exec()
}

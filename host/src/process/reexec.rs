//! Replaces this process by a new start of its program, with the same command line and process id.
//! `node/auto_restart.rs` decides when.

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

/// Set for a restarted program: the number of failures in a row, a space, and the node's name.
const RESTARTED: &str = "STORE_BEGAN_AGAIN";

/// Set for a program that was restarted after a panic: the panic's message.
const PANICKED: &str = "STORE_PANICKED";

/// The redis.conf that this process has read from a pipe, which a later start cannot read again.
pub(crate) static PIPED: OnceLock<OsString> = OnceLock::new();

/// When the node of this process began to serve.
pub(crate) static SERVES_SINCE: OnceLock<Instant> = OnceLock::new();

/// Set for a `store redis-server` that leaves the start of its nodes to a command, or to its watchdog: the
/// number of its panics in a row.
const EMPTY: &str = "STORE_BEGAN_EMPTY";

thread_local! {
    /// Whether the hosted node that this thread starts has served.
    pub(crate) static HOSTED_HAS_SERVED: Cell<bool> = const { Cell::new(false) };
}

/// Whether the node has served since it was started by a command.
pub fn has_served() -> bool {
    SERVES_SINCE.get().is_some() || last_restart().is_some() || HOSTED_HAS_SERVED.get()
}

/// The number of panics in a row, if this process was started by [`empty`].
pub(crate) fn began_empty() -> Option<u32> {
    std::env::var(EMPTY).ok()?.parse().ok()
}

/// This `store redis-server` once more, as `program`, without starting its nodes.
pub fn empty(program: &Path, panics: u32) -> Command {
    let mut command = same_line(program);
    command.env(EMPTY, panics.to_string());
    command
}

/// This command line once more, as `program`.
pub(crate) fn same_line(program: &Path) -> Command {
    let mut line = super::arguments::ALL.iter().cloned();
    let mut command = Command::new(program);
    command.arg0(line.next().unwrap_or_else(|| program.into())).args(line);
    command.envs(PIPED.get().map(|text| (config::PIPED_CONFIG, text)));
    if systemd::listens() && !systemd::waits() {
        command.env(systemd::STARTED, "1");
    }
    command
}

/// The number of failures in a row before this start, and the name of the node. `None`: a command has
/// started it.
pub fn last_restart() -> Option<(u32, String)> {
    let text = std::env::var(RESTARTED).ok()?;
    let (failures, name) = text.split_once(' ')?;
    Some((failures.parse().ok()?, name.to_owned()))
}

/// The panic after which this program was restarted.
pub(crate) fn panicked() -> Option<String> {
    std::env::var(PANICKED).ok()
}

/// Replaces the process by a new start of the program, which closes all files and ends all other
/// threads. The process keeps the lock of its folder, and signals that it has not obeyed yet. Returns
/// only if that fails, with the reason.
pub(crate) fn exec(name: &str, failures: u32, panicked: Option<&str>) -> std::io::Error {
    let program = match program::own() {
        Ok(program) => program,
        Err(error) => return error,
    };
    let mut command = same_line(&program);
    command.env(RESTARTED, format!("{failures} {name}"));
    match panicked {
        Some(why) => command.env(PANICKED, why),
        None => command.env_remove(PANICKED),
    };
    writer::flush();
    command.exec()
}

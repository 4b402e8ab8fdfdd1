//! Replaces this process by a new start of its program, with the same command line and process id.
//! `node/auto_restart.rs` decides when.

use std::os::unix::process::CommandExt;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::sync::OnceLock;
use std::time::Instant;

use base::os::systemd;

use super::logging::writer;

/// Set for a restarted program: the number of failures in a row, a space, and the node's name.
const RESTARTED: &str = "STORE_BEGAN_AGAIN";

/// Set for a program that was restarted after a panic: the panic's message.
const PANICKED: &str = "STORE_PANICKED";

/// When the node of this process began to serve.
pub(crate) static SERVES_SINCE: OnceLock<Instant> = OnceLock::new();

/// Whether the node has served since it was started by a command.
pub(crate) fn has_served() -> bool {
    SERVES_SINCE.get().is_some() || last_restart().is_some()
}

/// The number of failures in a row before this start, and the name of the node. `None`: a command has
/// started it.
pub(crate) fn last_restart() -> Option<(u32, String)> {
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
    let program = match running_program() {
        Ok(program) => program,
        Err(error) => return error,
    };
    let mut line = std::env::args_os();
    let own_name = line.next().unwrap_or_else(|| program.clone().into());
    let mut command = Command::new(program);
    command.arg0(own_name).args(line).env(RESTARTED, format!("{failures} {name}"));
    match panicked {
        Some(why) => command.env(PANICKED, why),
        None => command.env_remove(PANICKED),
    };
    if systemd::listens() && !systemd::waits() {
        command.env(systemd::STARTED, "1");
    }
    writer::flush();
    command.exec()
}

/// The path of the running program. On Linux, this path also works if the file was replaced by
/// another version or deleted.
fn running_program() -> std::io::Result<PathBuf> {
    let this = Path::new("/proc/self/exe");
    if this.exists() { Ok(this.to_owned()) } else { std::env::current_exe() }
}

//! Implements `daemonize yes`: reruns the same command line in the background, and returns once it
//! serves.

use std::io::{self, BufRead, BufReader};
use std::os::unix::process::CommandExt;
use std::process::Stdio;

use anyhow::Context;
use base::os::systemd;

use super::readiness::READY;
use crate::data_dir::command_lock::CommandLock;
use crate::output::{CommandResult, Failure, REFUSED, emit, say};
use crate::process::logging::writer::complain;
use crate::process::{program, reexec};

/// The environment variable that marks the background process.
const DAEMON: &str = "STORE_BEGAN_DETACHED";

/// The message that a host prints if it is not ready in time, so that the waiting command returns.
pub(super) const NO_LEADER: &str = "the host runs, but its cluster has no leader yet";

/// Returns whether this process was started by `daemonize`. If so, its parent has already printed
/// the configuration's warnings.
pub fn is_daemon() -> bool {
    std::env::var_os(DAEMON).is_some()
}

/// Spawns the host in the background, and waits until it serves.
///
/// The host shares the data directory's `lock` until it listens for commands, so that `store down`
/// finds it even if this command is killed.
pub fn daemonize(lock: Option<CommandLock>) -> CommandResult {
    let has_disk = lock.is_some();
    let spawn = move || -> io::Result<_> {
        let (output, writer) = io::pipe()?;
        let share = lock.map(|it| it.share()).transpose()?;
        let mut command = reexec::command_with_same_args(&program::own_path()?);
        command.env(DAEMON, "1").env_remove(systemd::SOCKET).process_group(0);
        command.stdin(share.map_or_else(Stdio::null, Stdio::from));
        Ok((command.stdout(writer.try_clone()?).stderr(writer).spawn()?, output))
    };
    let (mut host, output) = spawn().context("cannot start a background process")?;

    // Follow the host's output until it reports the outcome. Relay everything except INFO lines.
    for line in BufReader::new(output).lines().map_while(Result::ok) {
        if line.contains(READY) {
            emit!("{line}");
            match has_disk {
                true => {
                    say!("It runs in the background (pid {}). `store down` stops it.", host.id());
                }
                false => say!("The data are in memory only. `kill {}` stops it.", host.id()),
            }
            return Ok(());
        } else if line.contains(NO_LEADER) {
            return Err(Failure::unreachable(format!("{NO_LEADER}: `store status` shows why")));
        } else if !line.contains(" INFO ") && !line.contains(r#""level":"INFO""#) {
            complain(&line);
        }
    }
    let code = host.wait().ok().and_then(|status| u8::try_from(status.code()?).ok());
    let message = "the background process exited before it began to serve";
    Err(Failure { code: code.unwrap_or(0).max(REFUSED), ..Failure::refused(message) })
}

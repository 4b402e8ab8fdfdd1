//! The start of the command: a copy of this program prepares its process, and then becomes it.

use std::io::{self, ErrorKind};
use std::os::unix::process::{CommandExt, parent_id};
use std::process::Command;
use std::time::Duration;

use nix::sys::prctl::set_pdeathsig;
use nix::sys::signal::Signal;
use nix::unistd::{getppid, getsid};

use super::args::RunLockedArgs;
use super::signals;
use super::stderr::say;
use crate::cli::console::Console;
use crate::cli::exit::{NOT_RUN, NOT_THERE, Stop};

/// The pause between two looks at the supervisor.
const LOOK_AGAIN: Duration = Duration::from_millis(1);

/// This program, even if its file was replaced meanwhile.
pub(super) fn this_program(subcommand: &str) -> Command {
    let mut command = Command::new("/proc/self/exe");
    command.arg0("client").arg(subcommand);
    command
}

/// Replaces this process by the command, as soon as the supervisor has a session of its own. Until
/// then, a signal to the client's process group could end or stop the supervisor as well.
pub(crate) fn become_command(args: &RunLockedArgs, console: &mut Console<'_>) -> Result<u8, Stop> {
    // For the case that client and supervisor are killed together.
    set_pdeathsig(Signal::SIGKILL).map_err(io::Error::from)?;
    let supervisor = getppid();
    if parent_id() != args.starter {
        return Ok(NOT_RUN);
    }
    while getsid(Some(supervisor)).map_err(io::Error::from)? != supervisor {
        std::thread::sleep(LOOK_AGAIN);
    }
    signals::unblock()?;
    let name = &args.command[0];
    let error = Command::new(name).args(&args.command[1..]).exec();
    // The attempt has restored the default for SIGPIPE, by which the message could end this process.
    signals::block(Signal::SIGPIPE)?;
    say(console, &format!("Error: cannot run {}: {error}", name.display()));
    Ok(if error.kind() == ErrorKind::NotFound { NOT_THERE } else { NOT_RUN })
}

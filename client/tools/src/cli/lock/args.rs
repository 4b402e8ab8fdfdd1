//! The arguments of `client lock` and of the helper processes that it starts.

use std::ffi::OsString;
use std::os::fd::RawFd;
use std::time::Duration;

use clap::Args;

use crate::cli::values;

#[derive(Args, Debug)]
#[command(after_help = "\
Examples:
  client lock nightly -- ./backup.sh
  client lock nightly --wait 0 -- ./backup.sh      gives up if another client holds the lock
  client lock deploy --ttl 1m -- sh -c 'echo \"token $STORE_LOCK_TOKEN\"'

The lock is held until the command and all processes that it has started have ended. If the lock is
lost, or this client is killed or stopped, they get a SIGTERM, and a SIGKILL before the lock expires.
Signals are passed on to the command.

STORE_LOCK_TOKEN holds a number that is larger than those of all earlier holders. Systems that the
command writes to can use it to reject late writes from an earlier holder.

Exit codes: that of the command (128 plus the number of the signal that ended it; 126 or 127 if it
cannot be run); 1 if the lock was not free in time; 3 if the lock was lost or the store not reached.")]
pub(crate) struct LockArgs {
    /// Name of the lock
    pub(crate) name: String,
    /// Time after which the lock expires if its holder dies
    #[arg(long, default_value = "10s", value_parser = parse_lock_ttl, value_name = "TIME")]
    pub(crate) ttl: Duration,
    /// Maximum time to wait for the lock, or 0 to not wait [default: forever]
    #[arg(long, value_parser = values::duration, value_name = "TIME")]
    pub(crate) wait: Option<Duration>,
    /// Release the lock when the command exits, even if processes that it started are still running
    #[arg(long)]
    pub(crate) leave_running: bool,
    /// Command to run, with its arguments
    #[arg(last = true, required = true)]
    pub(crate) command: Vec<OsString>,
}

#[derive(Args, Debug)]
pub(crate) struct SuperviseArgs {
    /// Inherited file descriptor of the pipe from the client
    pub(crate) orders: RawFd,
    /// Inherited file descriptor of the pipe to the client
    pub(crate) reports: RawFd,
    /// Milliseconds between SIGTERM and SIGKILL
    pub(crate) grace_ms: u64,
    /// Exit as soon as the command exits
    #[arg(long)]
    pub(crate) leave_running: bool,
    /// Command to run, with its arguments
    #[arg(last = true, required = true)]
    pub(crate) command: Vec<OsString>,
}

#[derive(Args, Debug)]
pub(crate) struct RunLockedArgs {
    /// Process id of the supervisor
    pub(crate) starter: u32,
    /// Command to run, with its arguments
    #[arg(last = true, required = true)]
    pub(crate) command: Vec<OsString>,
}

/// Parses a lock's TTL. It must be a whole number of seconds, like the protocol's expiry times.
fn parse_lock_ttl(text: &str) -> Result<Duration, String> {
    let time = values::duration(text)?;
    match time.subsec_nanos() == 0 && (1..=24 * 3600).contains(&time.as_secs()) {
        true => Ok(time),
        false => Err("it must be a whole number of seconds, from 1s to 24h".to_owned()),
    }
}

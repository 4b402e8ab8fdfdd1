//! Exit codes, and the errors that end a command early.

use std::io;
use std::os::unix::process::ExitStatusExt;
use std::process::ExitStatus;

use base::input::redact_urls;
use client_core::api::transaction::TransactionError;
use client_core::error::Error;

use super::console::Console;

/// The error on shards of which some nodes still run release 1.1.0.
pub(super) const NOT_UPGRADED: &str = "these shards do not forward requests until all of their \
    nodes run this release: finish the upgrade, or choose one shard with --shard";

/// The command succeeded.
pub(crate) const SUCCESS: u8 = 0;
/// The store gave a negative reply, such as "not found" or "not stored".
pub(crate) const REFUSED: u8 = 1;
/// The command line is invalid, or a file that it names cannot be read or written.
pub(crate) const USAGE: u8 = 2;
/// The store cannot be reached, or the outcome of a write is unknown.
pub(crate) const UNREACHABLE: u8 = 3;
/// The exit codes that shells use for a command that cannot be run and for one that does not exist.
pub(crate) const CANNOT_EXECUTE: u8 = 126;
pub(crate) const COMMAND_NOT_FOUND: u8 = 127;

/// The reason why a command ends early.
#[derive(Debug)]
pub(crate) enum Stop {
    /// The arguments are invalid.
    Usage(String),
    /// A request to the store failed.
    Store(Error),
    /// I/O on standard input, standard output or a file failed.
    Io(io::Error),
}

impl From<Error> for Stop {
    fn from(error: Error) -> Self {
        match error.is_from_old_shard() {
            true => refusal(NOT_UPGRADED),
            false => Stop::Store(error),
        }
    }
}

impl From<TransactionError> for Stop {
    fn from(error: TransactionError) -> Self {
        Error::from(error).into()
    }
}

impl From<io::Error> for Stop {
    fn from(error: io::Error) -> Self {
        Stop::Io(error)
    }
}

/// Returns the exit code for an error.
pub(crate) fn exit_code(error: &Error) -> u8 {
    match error {
        Error::InvalidKey { .. } => USAGE,
        error if error.is_refusal() => REFUSED,
        _ => UNREACHABLE,
    }
}

/// Returns the exit code that a shell reports for a process terminated by this signal.
pub(super) fn signal_exit_code(number: i32) -> u8 {
    128 + number as u8
}

/// Returns the exit code that propagates a child command's exit status.
pub(super) fn child_exit_code(status: ExitStatus) -> u8 {
    let by_signal = status.signal().map(signal_exit_code);
    by_signal.unwrap_or_else(|| status.code().unwrap_or_default() as u8)
}

/// Prints the help text or the usage error, and returns the exit code.
pub(super) fn print_clap_error(error: &clap::Error, console: &mut Console<'_>) -> u8 {
    if error.use_stderr() {
        let _ = write!(console.stderr, "{}", redact_urls(&error.to_string()));
        USAGE
    } else {
        let _ = write!(console.stdout, "{error}");
        let _ = console.stdout.flush();
        SUCCESS
    }
}

/// Returns an error that is reported as a refused request, with exit code 1.
pub(super) fn refusal(why: impl Into<String>) -> Stop {
    Error::ClientError(why.into()).into()
}

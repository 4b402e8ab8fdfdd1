//! Exit codes, and the errors that end a command early.

use std::io;
use std::os::unix::process::ExitStatusExt;
use std::process::ExitStatus;

use base::input::without_passwords;
use client_core::api::transaction::TransactionError;
use client_core::error::Error;

use super::console::Console;

/// The command succeeded.
pub(crate) const DONE: u8 = 0;
/// The store gave a negative reply, such as "not found" or "not stored".
pub(crate) const SAID_NO: u8 = 1;
/// The command line is invalid, or a file that it names cannot be read or written.
pub(crate) const USAGE: u8 = 2;
/// The store cannot be reached, or the outcome of a write is unknown.
pub(crate) const UNREACHABLE: u8 = 3;
/// The exit codes that shells use for a command that cannot be run and for one that does not exist.
pub(crate) const NOT_RUN: u8 = 126;
pub(crate) const NOT_THERE: u8 = 127;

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
        Stop::Store(error)
    }
}

impl From<TransactionError> for Stop {
    fn from(error: TransactionError) -> Self {
        Stop::Store(error.into())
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
        error if error.is_refusal() => SAID_NO,
        _ => UNREACHABLE,
    }
}

/// Returns the exit code that a shell reports for a process terminated by this signal.
pub(super) fn by_signal(number: i32) -> u8 {
    128 + number as u8
}

/// Returns the exit code that propagates a child command's exit status.
pub(super) fn code_of_command(status: ExitStatus) -> u8 {
    let by_signal = status.signal().map(by_signal);
    by_signal.unwrap_or_else(|| status.code().unwrap_or_default() as u8)
}

/// Prints the help text or the usage error, and returns the exit code.
pub(super) fn explain(error: &clap::Error, console: &mut Console<'_>) -> u8 {
    if error.use_stderr() {
        let _ = write!(console.stderr, "{}", without_passwords(&error.to_string()));
        USAGE
    } else {
        let _ = write!(console.stdout, "{error}");
        let _ = console.stdout.flush();
        DONE
    }
}

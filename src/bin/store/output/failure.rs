//! The failure of a command: its message and its exit code.

use std::fmt;

use base::input::without_passwords;

use super::suggestions;
use crate::process::reexec;

/// The result of a command.
pub(crate) type CommandResult<T = ()> = Result<T, Failure>;

/// What happened, where, and what to do about it, with the process's exit code.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(crate) struct Failure {
    /// The exit code: one of the constants below.
    pub(crate) code: u8,
    /// The message for people.
    pub(crate) message: String,
    /// Whether the problem may pass without anyone's help. A node that served is then restarted.
    pub(crate) heals: bool,
}

/// The store refused.
pub(crate) const REFUSED: u8 = 1;
/// The command line is wrong, or a file that it uses cannot be read or written.
pub(crate) const USAGE: u8 = 2;
/// The cluster does not answer, or the outcome is unknown.
pub(crate) const UNREACHABLE: u8 = 3;
/// An operator has removed this server. It must not be restarted automatically.
pub(crate) const REMOVED: u8 = 4;

impl Failure {
    /// A failure with exit code [`REFUSED`].
    pub(crate) fn refused(message: impl Into<String>) -> Self {
        Failure { code: REFUSED, message: message.into(), heals: false }
    }

    /// A failure with exit code [`USAGE`].
    pub(crate) fn usage(message: impl Into<String>) -> Self {
        Failure { code: USAGE, message: message.into(), heals: false }
    }

    /// A failure with exit code [`USAGE`] that has a cause.
    pub(crate) fn usage_of(error: impl Into<anyhow::Error>) -> Self {
        Failure { code: USAGE, ..error.into().into() }
    }

    /// The messages of several failures, each on a line of its own.
    pub(crate) fn messages(failures: &[Failure]) -> String {
        failures.iter().map(|failure| &*failure.message).collect::<Vec<_>>().join("\n")
    }

    /// A failure with exit code [`UNREACHABLE`].
    pub(crate) fn unreachable(message: impl Into<String>) -> Self {
        Failure { code: UNREACHABLE, message: message.into(), heals: false }
    }
}

impl fmt::Display for Failure {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&suggestions::typeable(&without_passwords(&self.message)))
    }
}

impl From<anyhow::Error> for Failure {
    fn from(error: anyhow::Error) -> Self {
        let code = if error.is::<server::Removed>() { REMOVED } else { REFUSED };
        let heals = server::may_heal(&error, reexec::has_served());
        Failure { code, message: chain(&error), heals }
    }
}

/// Ends the process with the help, or with the fault of its command line.
pub(crate) fn exit_with(error: &clap::Error) -> ! {
    let text = error.to_string();
    let shown = without_passwords(&text);
    if !error.use_stderr() || shown == text {
        error.exit();
    }
    super::complain!("{}", shown.trim_end());
    std::process::exit(error.exit_code())
}

/// The error and its causes, without those that are already in the text.
fn chain(error: &anyhow::Error) -> String {
    error.chain().fold(String::new(), |text, cause| match cause.to_string() {
        cause if text.contains(&cause) => text,
        cause if text.is_empty() => cause,
        cause => format!("{text}: {cause}"),
    })
}

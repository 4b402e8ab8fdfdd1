//! The output, errors and exit codes of commands.
//!
//! | module | contents |
//! | --- | --- |
//! | `suggestions` | completes suggested commands so that they can be run as shown |
//! | `table`, `time`, `backup_schedule` | formats tables, timestamps and the state of backups |

pub mod backup_schedule;
pub mod shards;
pub mod suggestions;
pub mod table;
pub mod time;

use std::fmt;
use std::io::{self, IsTerminal, Write};

use anyhow::Context;
use base::input::redact_urls;
use base::os::terminal;

use crate::process::reexec;

/// Prints a human-readable line to standard output, completing any suggested commands in it. Unlike
/// `println!`, it does not panic if the pipe is closed, as with `| head`.
#[macro_export]
macro_rules! say {
    ($($arg:tt)*) => {
        $crate::output::emit!("{}", $crate::output::suggestions::complete_commands(&format!($($arg)*)))
    };
}

/// Prints a machine-readable line to standard output, without completing suggested commands.
#[macro_export]
macro_rules! emit {
    ($($arg:tt)*) => {
        $crate::output::print_line(format!($($arg)*))
    };
}

/// Prints a line to standard output. On a terminal, control characters other than colors are
/// escaped, because the line may contain text from other machines.
pub fn print_line(mut line: String) {
    if io::stdout().is_terminal() {
        line = terminal::escaped_keeping_colors(&line);
    }
    // `anstream` strips colors unless the output is a terminal and NO_COLOR is unset.
    let mut out = anstream::stdout().lock();
    let _ = writeln!(out, "{line}").and_then(|()| out.flush());
}

/// Prints a human-readable line to standard error, completing any suggested commands in it.
#[macro_export]
macro_rules! complain {
    ($($arg:tt)*) => {
        $crate::process::logging::writer::complain(&$crate::output::suggestions::complete_commands(&format!($($arg)*)))
    };
}

pub use crate::{complain, emit, say};

// Command failures and their exit codes.

/// The result of a command.
pub type CommandResult<T = ()> = Result<T, Failure>;

/// A failed command: a message that says what happened and what to do, and an exit code.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Failure {
    /// The exit code: one of the constants below.
    pub code: u8,
    /// The message for the user.
    pub message: String,
    /// Whether the problem may be transient. If so, a node that has served is restarted.
    pub is_transient: bool,
}

/// Exit code: the store refused the request.
pub const REFUSED: u8 = 1;
/// Exit code: the command line is invalid, or a file that it names cannot be read or written.
pub const USAGE: u8 = 2;
/// Exit code: the cluster does not reply, or the outcome is unknown.
pub const UNREACHABLE: u8 = 3;
/// Exit code: an operator has removed this server, so it must not be restarted automatically.
pub const REMOVED: u8 = 4;

impl Failure {
    /// Creates a failure with exit code [`REFUSED`].
    pub fn refused(message: impl Into<String>) -> Self {
        Failure { code: REFUSED, message: message.into(), is_transient: false }
    }

    /// Creates a failure with exit code [`USAGE`].
    pub fn usage(message: impl Into<String>) -> Self {
        Failure { code: USAGE, message: message.into(), is_transient: false }
    }

    /// Creates a failure with exit code [`USAGE`] from an error and its causes.
    pub fn usage_from_error(error: impl Into<anyhow::Error>) -> Self {
        Failure { code: USAGE, ..error.into().into() }
    }

    /// Joins the messages of several failures, one per line.
    pub fn join_messages(failures: &[Failure]) -> String {
        failures.iter().map(|failure| &*failure.message).collect::<Vec<_>>().join("\n")
    }

    /// Returns `Ok` if `failures` is empty. Otherwise, returns one failure with all of their
    /// messages and the exit status of the first.
    pub fn combine(failures: Vec<Failure>) -> CommandResult {
        let message = Failure::join_messages(&failures);
        failures.into_iter().next().map_or(Ok(()), |first| Err(Failure { message, ..first }))
    }

    /// Creates a failure with exit code [`UNREACHABLE`].
    pub fn unreachable(message: impl Into<String>) -> Self {
        Failure { code: UNREACHABLE, message: message.into(), is_transient: false }
    }
}

impl fmt::Display for Failure {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&suggestions::complete_commands(&redact_urls(&self.message)))
    }
}

impl From<config::Error> for Failure {
    fn from(error: config::Error) -> Self {
        Failure::usage(error.0)
    }
}

impl From<anyhow::Error> for Failure {
    fn from(error: anyhow::Error) -> Self {
        let code = if error.is::<server::Removed>() { REMOVED } else { REFUSED };
        let is_transient = server::may_heal(&error, reexec::has_served());
        Failure { code, message: format_error_chain(&error), is_transient }
    }
}

/// Prints clap's help or usage error, with passwords removed, and exits the process.
pub fn exit_with(error: &clap::Error) -> ! {
    let text = error.to_string();
    let shown = redact_urls(&text);
    if !error.use_stderr() || shown == text {
        error.exit();
    }
    complain!("{}", shown.trim_end());
    std::process::exit(error.exit_code())
}

/// Formats an error and its causes, omitting causes whose text is already included.
fn format_error_chain(error: &anyhow::Error) -> String {
    error.chain().fold(String::new(), |text, cause| match cause.to_string() {
        cause if text.contains(&cause) => text,
        cause if text.is_empty() => cause,
        cause => format!("{text}: {cause}"),
    })
}

/// Returns whether standard input is a terminal, so that the user can be prompted.
pub fn can_prompt() -> bool {
    io::stdin().is_terminal()
}

/// Prints `text`, and waits until the user presses Enter.
pub fn wait_for_enter(text: &str) -> anyhow::Result<()> {
    confirm(text).map(|_| ())
}

/// Asks `question`, and returns whether the answer is `yes`. Call this before changing anything: if
/// the terminal fails, the error tells the user that nothing was changed.
pub fn confirm(question: &str) -> anyhow::Result<bool> {
    let mut answer = String::new();
    let mut out = io::stdout();
    out.write_all(question.as_bytes())
        .and_then(|()| out.flush())
        .and_then(|()| io::stdin().read_line(&mut answer))
        .context("nothing was changed")?;
    Ok(answer.trim().eq_ignore_ascii_case("yes"))
}

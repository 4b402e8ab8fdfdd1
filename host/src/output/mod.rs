//! What commands print.
//!
//! | module | contents |
//! | --- | --- |
//! | `suggestions` | suggested commands, ready to be typed |
//! | `table`, `time`, `backup_schedule` | aligned tables, points in time, the state of backups |

pub mod backup_schedule;
pub mod suggestions;
pub mod table;
pub mod time;

use std::fmt;
use std::io::{self, IsTerminal, Write};

use anyhow::Context;
use base::input::without_passwords;
use base::os::terminal;

use crate::process::reexec;

/// Prints a line for people to standard output, with suggested commands ready to be typed. Unlike
/// `println!`, it does not panic if the reader has gone (`| head`).
#[macro_export]
macro_rules! say {
    ($($arg:tt)*) => {
        $crate::output::emit!("{}", $crate::output::suggestions::typeable(&format!($($arg)*)))
    };
}

/// Prints a line for programs to standard output.
#[macro_export]
macro_rules! emit {
    ($($arg:tt)*) => {
        $crate::output::print_line(format!($($arg)*))
    };
}

/// Prints a line to standard output. It may have text from other machines.
pub fn print_line(mut line: String) {
    if io::stdout().is_terminal() {
        line = terminal::escaped_but_colors(&line);
    }
    // Colours go only to terminals, and not if NO_COLOR is set.
    let mut out = anstream::stdout().lock();
    let _ = writeln!(out, "{line}").and_then(|()| out.flush());
}

/// Prints a line for people to standard error, with suggested commands ready to be typed.
#[macro_export]
macro_rules! complain {
    ($($arg:tt)*) => {
        $crate::process::logging::writer::complain(&$crate::output::suggestions::typeable(&format!($($arg)*)))
    };
}

pub use crate::{complain, emit, say};

// The failure of a command: its message and its exit code.

/// The result of a command.
pub type CommandResult<T = ()> = Result<T, Failure>;

/// What happened, where, and what to do about it, with the process's exit code.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Failure {
    /// The exit code: one of the constants below.
    pub code: u8,
    /// The message for people.
    pub message: String,
    /// Whether the problem may pass without anyone's help. A node that served is then restarted.
    pub heals: bool,
}

/// The store refused.
pub const REFUSED: u8 = 1;
/// The command line is wrong, or a file that it uses cannot be read or written.
pub const USAGE: u8 = 2;
/// The cluster does not answer, or the outcome is unknown.
pub const UNREACHABLE: u8 = 3;
/// An operator has removed this server. It must not be restarted automatically.
pub const REMOVED: u8 = 4;

impl Failure {
    /// A failure with exit code [`REFUSED`].
    pub fn refused(message: impl Into<String>) -> Self {
        Failure { code: REFUSED, message: message.into(), heals: false }
    }

    /// A failure with exit code [`USAGE`].
    pub fn usage(message: impl Into<String>) -> Self {
        Failure { code: USAGE, message: message.into(), heals: false }
    }

    /// A failure with exit code [`USAGE`] that has a cause.
    pub fn usage_of(error: impl Into<anyhow::Error>) -> Self {
        Failure { code: USAGE, ..error.into().into() }
    }

    /// The messages of several failures, each on a line of its own.
    pub fn messages(failures: &[Failure]) -> String {
        failures.iter().map(|failure| &*failure.message).collect::<Vec<_>>().join("\n")
    }

    /// A failure with exit code [`UNREACHABLE`].
    pub fn unreachable(message: impl Into<String>) -> Self {
        Failure { code: UNREACHABLE, message: message.into(), heals: false }
    }
}

impl fmt::Display for Failure {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&suggestions::typeable(&without_passwords(&self.message)))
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
        let heals = server::may_heal(&error, reexec::has_served());
        Failure { code, message: chain(&error), heals }
    }
}

/// Ends the process with the help, or with the fault of its command line.
pub fn exit_with(error: &clap::Error) -> ! {
    let text = error.to_string();
    let shown = without_passwords(&text);
    if !error.use_stderr() || shown == text {
        error.exit();
    }
    complain!("{}", shown.trim_end());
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

/// Whether there is a terminal for questions.
pub fn can_prompt() -> bool {
    io::stdin().is_terminal()
}

/// Shows `text`, and waits until somebody presses Enter.
pub fn wait_for_enter(text: &str) -> anyhow::Result<()> {
    is_answered_yes(text).map(|_| ())
}

/// Asks `question`, and returns whether the answer is `yes`. The caller must not have changed
/// anything yet, because the error says so.
pub fn is_answered_yes(question: &str) -> anyhow::Result<bool> {
    let mut answer = String::new();
    let mut out = io::stdout();
    out.write_all(question.as_bytes())
        .and_then(|()| out.flush())
        .and_then(|()| io::stdin().read_line(&mut answer))
        .context("nothing was changed")?;
    Ok(answer.trim().eq_ignore_ascii_case("yes"))
}

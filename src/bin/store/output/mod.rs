//! What commands print.
//!
//! | module | contents |
//! | --- | --- |
//! | `failure` | errors and exit codes |
//! | `suggestions` | suggested commands, ready to be typed |
//! | `table`, `time`, `backup_schedule` | aligned tables, points in time, the state of backups |
//! | `prompt` | questions at a terminal |

pub(crate) mod backup_schedule;
mod failure;
pub(crate) mod prompt;
pub(crate) mod suggestions;
pub(crate) mod table;
pub(crate) mod time;

use std::io::{self, IsTerminal, Write};

use base::os::terminal;

pub(crate) use complain;
pub(crate) use emit;
pub(crate) use failure::{CommandResult, Failure, REMOVED, exit_with};
pub(crate) use say;

#[cfg(test)]
pub(crate) use failure::USAGE;

/// Prints a line for people to standard output, with suggested commands ready to be typed. Unlike
/// `println!`, it does not panic if the reader has gone (`| head`).
macro_rules! say {
    ($($arg:tt)*) => {
        $crate::output::emit!("{}", $crate::output::suggestions::typeable(&format!($($arg)*)))
    };
}

/// Prints a line for programs to standard output.
macro_rules! emit {
    ($($arg:tt)*) => {
        $crate::output::print_line(format!($($arg)*))
    };
}

/// Prints a line to standard output. It may have text from other machines.
pub(crate) fn print_line(mut line: String) {
    if io::stdout().is_terminal() {
        line = terminal::escaped_but_colors(&line);
    }
    // Colours go only to terminals, and not if NO_COLOR is set.
    let mut out = anstream::stdout().lock();
    let _ = writeln!(out, "{line}").and_then(|()| out.flush());
}

/// Prints a line for people to standard error, with suggested commands ready to be typed.
macro_rules! complain {
    ($($arg:tt)*) => {
        $crate::process::logging::writer::complain(&$crate::output::suggestions::typeable(&format!($($arg)*)))
    };
}

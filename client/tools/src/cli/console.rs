//! The standard streams of the command.

use std::io::{self, BufRead, Write};

/// The standard streams that the `client` command uses.
pub struct Console<'a> {
    /// Standard input, which supplies values given as `-` and the shell's lines.
    pub stdin: &'a mut dyn BufRead,
    /// Standard output, which receives results.
    pub stdout: &'a mut dyn Write,
    /// Standard error, which receives messages and errors.
    pub stderr: &'a mut dyn Write,
    /// Whether standard input is a terminal. The shell shows a prompt only if it is.
    pub interactive: bool,
    /// Whether the command runs as its own process. If so, it handles signals, may exit when its
    /// output pipe is closed, and escapes control characters when writing to a terminal.
    pub is_process: bool,
}

/// A wrapper for standard error that ignores write errors, so that a failed message never changes a
/// command's result.
pub(super) struct IgnoreErrors<'a>(pub(super) &'a mut dyn Write);

impl Write for IgnoreErrors<'_> {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        let _ = self.0.write_all(bytes);
        Ok(bytes.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        let _ = self.0.flush();
        Ok(())
    }
}

impl Console<'_> {
    /// Prints a warning about input that may not mean what the user expects.
    pub(super) fn warn(&mut self, warning: Option<&str>) -> std::io::Result<()> {
        warning.map_or(Ok(()), |warning| writeln!(self.stderr, "Warning: {warning}"))
    }
}

//! The standard streams of the command.

use std::io::{self, BufRead, Write};

/// The input and output of the command.
pub struct Console<'a> {
    /// Standard input: values given as `-`, and the lines of the shell.
    pub stdin: &'a mut dyn BufRead,
    /// Results.
    pub stdout: &'a mut dyn Write,
    /// Messages and errors.
    pub stderr: &'a mut dyn Write,
    /// Whether standard input is a terminal. Only then does the shell show a prompt.
    pub interactive: bool,
    /// Whether the command has its own process. It then handles signals, may end when its
    /// output pipe is closed, and escapes control characters if its output is a terminal.
    pub is_process: bool,
}

/// Standard error. A message that cannot be written is dropped, so it never decides a result.
pub(super) struct Messages<'a>(pub(super) &'a mut dyn Write);

impl Write for Messages<'_> {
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
    /// Prints what the user may not expect of the input.
    pub(super) fn warn(&mut self, warning: Option<&str>) -> std::io::Result<()> {
        warning.map_or(Ok(()), |warning| writeln!(self.stderr, "Warning: {warning}"))
    }
}

//! The command `client`, from arguments to exit code. It can run within another process, such as a
//! test.

mod aliases;
mod args;
mod bench;
pub mod closed_pipe;
mod commands;
mod interrupt;
mod keys;
pub mod lbs;
mod lock;
mod request;
mod shell;
mod transfer;
pub mod values;

use std::ffi::OsString;
use std::io::{self, BufRead, IsTerminal, Write};

use clap::CommandFactory;
use common::os::terminal::Output;
use tokio::runtime::Runtime;
use values::double_dashes;

use crate::error::Error;
use args::{Arguments, Command};
use commands::Executor;

/// Done.
pub(crate) const DONE: u8 = 0;
/// The store has refused: not found, not stored.
pub(crate) const SAID_NO: u8 = 1;
/// The command line is wrong, or a file that it uses cannot be read or written.
pub(crate) const USAGE: u8 = 2;
/// The store cannot be reached, or the outcome of a write is unknown.
pub(crate) const UNREACHABLE: u8 = 3;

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

/// The commands and options of `client`, for its completions and manual pages.
#[must_use]
pub fn command_line() -> clap::Command {
    Arguments::command()
}

/// The reason why a command ends early.
#[derive(Debug)]
pub(crate) enum Stop {
    /// The arguments are wrong.
    Usage(String),
    /// An error of the store.
    Store(Error),
    /// An error of standard input, standard output or a file.
    Io(io::Error),
}

impl From<Error> for Stop {
    fn from(error: Error) -> Self {
        Stop::Store(error)
    }
}

impl From<io::Error> for Stop {
    fn from(error: io::Error) -> Self {
        Stop::Io(error)
    }
}

/// The exit code for an error.
pub(crate) fn exit_code(error: &Error) -> u8 {
    match error {
        Error::InvalidKey { .. } => USAGE,
        error if error.is_refusal() => SAID_NO,
        _ => UNREACHABLE,
    }
}

/// Runs `client` with `arguments`, of which the first is the name of the command. Returns the exit
/// code: 0 done, 1 refused, 2 wrong command line, 3 unreachable or outcome unknown.
pub fn run(arguments: impl IntoIterator<Item = OsString>, console: &mut Console<'_>) -> u8 {
    let arguments = match aliases::parse(&double_dashes(&args::SINGLE_DASH_NAMES, arguments)) {
        Ok(arguments) => arguments,
        Err(error) => return explain(&error, console),
    };
    let is_own = console.is_process;
    let console = &mut Console {
        stdin: console.stdin,
        stdout: &mut Output::new(&mut console.stdout, is_own && io::stdout().is_terminal()),
        stderr: &mut Output::new(Messages(console.stderr), is_own && io::stderr().is_terminal()),
        ..*console
    };
    let code = match execute(&arguments, console) {
        Ok(code) => code,
        Err(Stop::Usage(text)) => {
            let _ = writeln!(console.stderr, "Error: {text}");
            USAGE
        }
        Err(Stop::Store(error)) => {
            let _ = writeln!(console.stderr, "Error: {error}");
            exit_code(&error)
        }
        // The reader of the output pipe has closed it.
        Err(Stop::Io(error)) if error.kind() == io::ErrorKind::BrokenPipe => DONE,
        Err(Stop::Io(error)) => {
            let _ = writeln!(console.stderr, "Error: {error}");
            USAGE
        }
    };
    match console.stdout.flush() {
        Err(error) if error.kind() != io::ErrorKind::BrokenPipe => {
            let _ = writeln!(console.stderr, "Error: cannot write the result: {error}");
            code.max(USAGE)
        }
        _ => code,
    }
}

/// Standard error. A message that cannot be written is dropped, so it never decides a result.
struct Messages<'a>(&'a mut dyn Write);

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

fn explain(error: &clap::Error, console: &mut Console<'_>) -> u8 {
    if error.use_stderr() {
        let _ = write!(console.stderr, "{error}");
        USAGE
    } else {
        let _ = write!(console.stdout, "{error}");
        let _ = console.stdout.flush();
        DONE
    }
}

fn execute(arguments: &Arguments, console: &mut Console<'_>) -> Result<u8, Stop> {
    let Arguments { target, json, json_file, command } = arguments;
    if console.is_process && command.ends_with_reader(console.interactive) {
        closed_pipe::end_with_reader();
    }
    match command {
        Command::Request(request) => {
            let mut executor =
                Executor { cluster: target.cluster()?, console, json: *json, is_shell: false };
            runtime()?.block_on(executor.run(request))
        }
        Command::Shell => shell::run(&runtime()?, target.cluster()?, *json, console),
        Command::Dump(args) => transfer::dump(args, &runtime()?, &target.cluster()?, console),
        Command::Load(args) => {
            transfer::load(args, &runtime()?, &target.cluster()?, *json, console)
        }
        Command::Lock(args) => runtime()?.block_on(lock::run(args, &target.cluster()?, console)),
        Command::SuperviseLocked(args) => lock::supervise(args),
        Command::RunLocked(args) => lock::become_command(args, console),
        Command::Bench(args) => bench::run(args, target, *json, json_file.as_deref(), console),
    }
}

fn runtime() -> io::Result<Runtime> {
    tokio::runtime::Builder::new_current_thread().enable_all().build()
}

#[cfg(test)]
mod tests;

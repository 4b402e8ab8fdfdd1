//! `client shell`: each line is a request, or a comment that begins with `#`.

pub(super) mod line;
mod prompt;
pub(crate) mod split;

use std::io::{self, BufRead, ErrorKind};

use clap::Parser;
use common::input::text_file::Lines;
use tokio::runtime::Runtime;

use super::aliases;
use super::commands::Executor;
use super::console::Console;
use super::exit::{DONE, Stop, USAGE, exit_code, explain};
use super::request::Request;
use crate::api::cluster::Cluster;
use line::Line;
use prompt::Prompt;
use split::{with_lower_case_command, words};

/// Longest line. It has room for a value of 1 MiB and more.
const MAX_LINE_BYTES: usize = 2 * 1024 * 1024;

/// Runs requests to the end of the input or `quit`. At a prompt the exit code is 0; a script gets
/// the largest code of its lines.
pub(super) fn run(
    runtime: &Runtime,
    cluster: Cluster,
    json: bool,
    console: &mut Console<'_>,
) -> Result<u8, Stop> {
    if console.interactive {
        writeln!(console.stdout, "`help` lists the commands, `quit` ends.")?;
        let mut prompt = Prompt::new()?;
        let executor = &mut Executor { cluster, console, json, is_shell: true };
        return run_lines(runtime, executor, || Ok(prompt.line()?)).map(|_| DONE);
    }
    let Console { stdin, stdout, stderr, interactive, is_process } = console;
    let mut script = Lines::new(&mut **stdin as &mut dyn BufRead, MAX_LINE_BYTES);
    // The script has standard input, so its commands get none.
    let (stdin, interactive, is_process) = (&mut io::empty(), *interactive, *is_process);
    let console = &mut Console { stdin, stdout, stderr, interactive, is_process };
    let executor = &mut Executor { cluster, console, json, is_shell: true };
    run_lines(runtime, executor, || script_line(&mut script))
}

/// Returns the largest exit code of the lines.
fn run_lines(
    runtime: &Runtime,
    executor: &mut Executor<'_, '_>,
    mut next_line: impl FnMut() -> Result<Option<Vec<u8>>, Stop>,
) -> Result<u8, Stop> {
    let (mut worst, mut is_unread) = (DONE, false);
    loop {
        is_unread |= unless_closed(executor.console.stdout.flush().map_err(Stop::Io))?.is_none();
        let Some(line) = next_line()? else { break };
        let line = &with_lower_case_command(line.trim_ascii())[..];
        match line {
            [] | [b'#', ..] => continue,
            b"quit" | b"exit" => break,
            _ if is_unread => {
                let why = "standard output is closed, so the rest of the input was not executed";
                return Err(Stop::Usage(why.into()));
            }
            _ => {}
        }
        let reworded = aliases::shell_line(line);
        let line = reworded.as_deref().unwrap_or(line);
        worst = worst.max(match Line::try_parse_from(words(line)) {
            Ok(line) => {
                let code = unless_closed(run_line(runtime, executor, &line.request))?;
                is_unread |= code.is_none();
                code.unwrap_or(DONE)
            }
            Err(error) => explain(&error, executor.console),
        });
    }
    Ok(worst)
}

/// `None` if the reader of standard output has closed it.
fn unless_closed<T>(result: Result<T, Stop>) -> Result<Option<T>, Stop> {
    match result {
        Err(Stop::Io(error)) if error.kind() == ErrorKind::BrokenPipe => Ok(None),
        other => other.map(Some),
    }
}

/// Runs one line. Only errors of standard input or output end the shell.
fn run_line(
    runtime: &Runtime,
    executor: &mut Executor<'_, '_>,
    request: &Request,
) -> Result<u8, Stop> {
    let (text, code) = match runtime.block_on(executor.run(request)) {
        Err(Stop::Usage(text)) => (text, USAGE),
        Err(Stop::Store(error)) => (error.to_string(), exit_code(&error)),
        ended @ (Ok(_) | Err(Stop::Io(_))) => return ended,
    };
    writeln!(executor.console.stderr, "Error: {text}")?;
    Ok(code)
}

/// Reads a line of a script. `None` at the end.
fn script_line(script: &mut Lines<&mut dyn BufRead>) -> Result<Option<Vec<u8>>, Stop> {
    match script.next_line() {
        Err(error) if error.kind() == ErrorKind::FileTooLarge => {
            let why = "a line is longer than 2 MiB: use `set KEY --file FILE`";
            Err(Stop::Usage(why.into()))
        }
        line => Ok(line?.map(<[u8]>::to_vec)),
    }
}

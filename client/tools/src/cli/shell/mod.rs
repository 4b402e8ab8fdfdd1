//! The `client shell` command. Each input line is a request, a Redis command, or a comment that
//! begins with `#`.

pub(crate) mod line;
mod prompt;
pub(super) mod redis;

use std::io::{self, BufRead, ErrorKind};

use base::input::text_file::Lines;
use clap::{CommandFactory, Parser};
use tokio::runtime::Runtime;

use super::commands::Executor;
use super::console::Console;
use super::database::Database;
use super::exit::{SUCCESS, Stop, USAGE, exit_code, print_clap_error};
use line::{Line, split_args, with_lower_case_command};
use prompt::Prompt;
use redis::{Session, with_suggestion};

/// The maximum line length, which leaves space for a value of more than 1 MiB.
const MAX_LINE_BYTES: usize = 2 * 1024 * 1024;

/// Runs requests until the input ends or `quit` is entered. An interactive shell exits with status
/// 0, and a script exits with the highest exit code of its lines.
pub(super) fn run(
    runtime: &Runtime,
    database: Database,
    json: bool,
    console: &mut Console<'_>,
) -> Result<u8, Stop> {
    if console.interactive {
        writeln!(console.stdout, "`help` lists the commands, `quit` exits.")?;
        let mut prompt = Prompt::new()?;
        let executor = &mut Executor { database, console, json, is_shell: true };
        return run_lines(runtime, executor, |text| Ok(prompt.line(text)?)).map(|_| SUCCESS);
    }
    let Console { stdin, stdout, stderr, interactive, is_process } = console;
    let mut script = Lines::new(&mut **stdin as &mut dyn BufRead, MAX_LINE_BYTES);
    // Standard input carries the script, so the commands get an empty input.
    let stdin = &mut io::empty();
    let interactive = *interactive;
    let is_process = *is_process;
    let console = &mut Console { stdin, stdout, stderr, interactive, is_process };
    let executor = &mut Executor { database, console, json, is_shell: true };
    run_lines(runtime, executor, |_| script_line(&mut script))
}

/// Runs the lines from `next_line`, which receives the prompt text, and returns their highest exit
/// code.
fn run_lines(
    runtime: &Runtime,
    executor: &mut Executor<'_, '_>,
    mut next_line: impl FnMut(&str) -> Result<Option<Vec<u8>>, Stop>,
) -> Result<u8, Stop> {
    let mut max_code = SUCCESS;
    let mut is_stdout_closed = false;
    let mut session = Session::new();
    loop {
        is_stdout_closed |=
            unless_closed(executor.console.stdout.flush().map_err(Stop::Io))?.is_none();
        let Some(line) = next_line(&prompt_text(&executor.database, &session))? else { break };
        let typed = line.trim_ascii();
        let line = &with_lower_case_command(typed)[..];
        match line {
            [] | [b'#', ..] => continue,
            b"quit" | b"exit" => break,
            _ if is_stdout_closed => {
                let why = "standard output is closed, so the rest of the input was not executed";
                return Err(Stop::Usage(why.into()));
            }
            _ => {}
        }

        // Run the line as a Redis command if it is one, and as a shell command otherwise.
        let result = if let Some(command) = session.command_in(typed, executor.console.interactive)
        {
            runtime.block_on(session.run(command, executor))
        } else if let Some(why) = line::ambiguity(typed).or_else(|| redis::conflict(typed)) {
            Err(Stop::Usage(format!("the line was not run: {why}")))
        } else {
            executor.console.warn(session.warning(typed))?;
            match Line::try_parse_from(split_args(line)) {
                Ok(line) => runtime.block_on(executor.run(&line.request)),
                Err(error) => {
                    Ok(print_clap_error(&with_suggestion(error, Line::command()), executor.console))
                }
            }
        };
        let code = unless_closed(line_exit_code(result, executor.console))?;
        is_stdout_closed |= code.is_none();
        max_code = max_code.max(code.unwrap_or(SUCCESS));
    }
    if session.is_in_multi() {
        writeln!(
            executor.console.stderr,
            "Error: no EXEC follows MULTI, so none of the queued commands were run"
        )?;
        return Ok(max_code.max(USAGE));
    }
    Ok(max_code)
}

fn prompt_text(database: &Database, session: &Session) -> String {
    let db = match database.number() {
        0 => String::new(),
        number => format!("[{number}]"),
    };
    format!("store{db}{}> ", if session.is_in_multi() { "(TX)" } else { "" })
}

/// Converts a broken pipe on standard output to `None`.
fn unless_closed<T>(result: Result<T, Stop>) -> Result<Option<T>, Stop> {
    match result {
        Err(Stop::Io(error)) if error.kind() == ErrorKind::BrokenPipe => Ok(None),
        other => other.map(Some),
    }
}

/// Prints a line's error and returns its exit code. Only I/O errors on standard input or output end
/// the shell.
fn line_exit_code(result: Result<u8, Stop>, console: &mut Console<'_>) -> Result<u8, Stop> {
    let (text, code) = match result {
        Err(Stop::Usage(text)) => (text, USAGE),
        Err(Stop::Store(error)) => (error.to_string(), exit_code(&error)),
        ended @ (Ok(_) | Err(Stop::Io(_))) => return ended,
    };
    writeln!(console.stderr, "Error: {text}")?;
    Ok(code)
}

/// Reads the next line of a script, or returns `None` at the end.
fn script_line(script: &mut Lines<&mut dyn BufRead>) -> Result<Option<Vec<u8>>, Stop> {
    match script.next_line() {
        Err(error) if error.kind() == ErrorKind::FileTooLarge => {
            let why = "a line is longer than 2 MiB: use `set KEY --file FILE`";
            Err(Stop::Usage(why.into()))
        }
        line => Ok(line?.map(<[u8]>::to_vec)),
    }
}

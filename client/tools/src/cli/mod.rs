//! The `client` command, from argument parsing to the exit code. It can also run inside another
//! process, such as a test.

mod access;
mod args;
mod bench;
pub mod closed_pipe;
mod collection;
mod commands;
mod console;
mod database;
mod exit;
mod keys;
pub mod lbs;
mod lock;
mod redis_line;
mod request;
mod shards;
mod shell;
#[cfg(test)]
mod tests;
mod text;
mod transfer;
mod txn;
pub mod values;
mod watch;

use std::ffi::OsString;
use std::io::{self, IsTerminal};

use base::input::redact_urls;
use base::os::terminal::Output;
use clap::{CommandFactory, Parser};
use tokio::runtime::Runtime;

use args::{Arguments, Command};
use commands::Executor;
use console::IgnoreErrors;
use database::Database;
use exit::{SUCCESS, Stop, USAGE, exit_code, print_clap_error};
use shell::redis::with_suggestion;
use values::double_dashes;

pub use access::AccessOptions;
pub use console::Console;

/// Returns the clap definition of `client`, for generating shell completions and manual pages.
#[must_use]
pub fn command_line() -> clap::Command {
    Arguments::command()
}

/// Runs `client` with `arguments`, the first of which is the program name.
///
/// Returns the exit code: 0 on success, 1 if the store refused the request, 2 for an invalid
/// command line, and 3 if the store is unreachable or the outcome is unknown.
pub fn run(arguments: impl IntoIterator<Item = OsString>, console: &mut Console<'_>) -> u8 {
    let words = double_dashes(&args::SINGLE_DASH_NAMES, arguments);
    let mut arguments =
        match Arguments::try_parse_from(redis_line::insert_redis_prefix(&words).unwrap_or(words)) {
            Ok(arguments) => arguments,
            Err(error) => {
                return print_clap_error(&with_suggestion(error, command_line()), console);
            }
        };
    arguments.target.may_guess = arguments.command.may_guess_cluster();

    // Wrap the streams so that control characters are escaped on a terminal.
    let is_process = console.is_process;
    let console = &mut Console {
        stdin: console.stdin,
        stdout: &mut Output::new(&mut console.stdout, is_process && io::stdout().is_terminal()),
        stderr: &mut Output::new(
            IgnoreErrors(console.stderr),
            is_process && io::stderr().is_terminal(),
        ),
        ..*console
    };
    let code = match execute(&mut arguments, console) {
        Ok(code) => code,
        Err(Stop::Usage(text)) => {
            let _ = writeln!(console.stderr, "Error: {}", redact_urls(&text));
            USAGE
        }
        Err(Stop::Store(error)) => {
            let _ = writeln!(console.stderr, "Error: {error}");
            exit_code(&error)
        }
        // The reader of the output pipe has closed it.
        Err(Stop::Io(error)) if error.kind() == io::ErrorKind::BrokenPipe => SUCCESS,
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

fn execute(arguments: &mut Arguments, console: &mut Console<'_>) -> Result<u8, Stop> {
    if let Some(id) = arguments.target.shard {
        let cluster = arguments.target.cluster()?;
        arguments.target.shard_hosts = Some(runtime()?.block_on(shards::hosts_of(&cluster, id))?);
    }
    let Arguments { target, json, db, command } = &*arguments;
    let db = db.or_else(|| target.db());
    let database = || target.cluster().map(|cluster| Database::new(cluster, db));
    let for_copy = || target.cluster_for_copy().map(|it| Database::new(it, None));
    if console.is_process && command.exits_on_closed_stdout(console.interactive) {
        closed_pipe::end_with_reader();
    }
    match command {
        Command::Request(request) => {
            let mut executor =
                Executor { database: database()?, console, json: *json, is_shell: false };
            runtime()?.block_on(executor.run(request))
        }
        Command::Redis { words } => {
            let mut executor =
                Executor { database: database()?, console, json: *json, is_shell: false };
            let words: Vec<_> = words.iter().map(request::bytes).collect();
            runtime()?.block_on(shell::redis::run_single(&words, &mut executor))
        }
        Command::Shell => shell::run(&runtime()?, database()?, *json, console),
        Command::Txn(args) => txn::run(args, &runtime()?, database()?, *json, console),
        Command::Dump(_) | Command::Load(_) if db.is_some() => Err(Stop::Usage(
            "a dump has the keys of all databases: leave out --db, or the /N of the URL".into(),
        )),
        Command::Dump(args) => transfer::dump(args, &runtime()?, &for_copy()?, console),
        Command::Load(args) => transfer::load(args, &runtime()?, &for_copy()?, *json, console),
        Command::Watch(args) => {
            console.warn(base::input::prefix_warning(args.prefix.as_encoded_bytes()))?;
            runtime()?.block_on(watch::run(args, &database()?, *json, console))
        }
        Command::Lock(args) => runtime()?.block_on(lock::run(args, &database()?, console)),
        Command::SuperviseLocked(args) => lock::supervise(args),
        Command::RunLocked(args) => lock::exec_command(args, console),
        Command::Bench { plan, shape, redis } => {
            let db = if redis.db == 0 { target.db().unwrap_or(0) } else { redis.db };
            if db != 0 && !plan.redis {
                return Err(Stop::Usage("--db needs --redis, and so does the /N of a URL".into()));
            }
            let mut redis = *redis;
            redis.db = db;
            runtime()?.block_on(bench::check_shards(target, plan.redis && db == 0))?;
            bench::run(plan, &redis, shape, target, *json, console)
        }
    }
}

fn runtime() -> io::Result<Runtime> {
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
    #[cfg(test)]
    tests::use_virtual_time(&runtime);
    Ok(runtime)
}

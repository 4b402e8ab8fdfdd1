//! The `store` binary. It parses the command line, calls the `config` and `host` crates, and prints
//! the results.
//!
//! | module | contents |
//! | --- | --- |
//! | `commands` | the implementation of each command, usually in a module of the same name |
//! | `command_line` | the definitions of the commands, their options and their help |

mod command_line;
mod commands;

use std::process::ExitCode;

use clap::CommandFactory;
use client_tools::values::double_dashes;
use command_line::{Cli, Invocation};
use config::sources;
use config::values::DEFAULT_DIR;
use host::data_dir::{DataDir, acting_user};
use host::output::{self, CommandResult, complain, emit};
use host::{operator, process};
use model::commands::REDIS_VERSION;

#[global_allocator]
static ALLOCATOR: allocator::MiMalloc = allocator::MiMalloc;

/// Long options that are also accepted with a single dash.
const SINGLE_DASH_NAMES: [&str; 6] = ["cip", "cport", "sip", "sport", "lbip", "lbport"];

/// The commands that create node directories, in addition to `redis-server` and `up`.
const NODE_CREATING_COMMANDS: [&str; 4] = ["addlb", "addsrv", "run", "restore"];

fn main() -> ExitCode {
    allocator::shorten_purge_delay();
    if let Err(error) = process::image::run_tool() {
        complain!("store: this image cannot run that program: {error}");
        return ExitCode::FAILURE;
    }
    // After a re-exec, keep signals blocked for now, because a request to stop may already be
    // pending.
    if !process::reexec::has_served() {
        process::signals::unblock();
    }
    let args = double_dashes(&SINGLE_DASH_NAMES, std::env::args_os());
    if matches!(sources::redis_server_args(&args), Some([only]) if only == "-v" || only == "--version")
    {
        // Print Redis's version first, because test fixtures parse the first number in the output.
        emit!(
            "Redis server v={REDIS_VERSION} sha=00000000:0 malloc=mimalloc bits={} build=0",
            usize::BITS
        );
        emit!("store {}", env!("CARGO_PKG_VERSION"));
        return ExitCode::SUCCESS;
    }
    let creates_nodes = sources::starts_host(&args)
        || args.get(1).is_some_and(|it| NODE_CREATING_COMMANDS.iter().any(|name| it == name));
    if let Err(error) = process::image_user::drop_privileges(creates_nodes) {
        complain!("store: cannot drop root privileges: {error}; give the container a user");
        return ExitCode::FAILURE;
    }
    let variables = sources::Variables::new(std::env::vars_os());
    let parsed = command_line::parse(args, &variables);
    match parsed.and_then(|cli| run(cli.unwrap_or_else(|error| output::exit_with(&error)))) {
        Ok(()) => ExitCode::SUCCESS,
        Err(failure) => {
            complain!("store: {failure}");
            ExitCode::from(failure.code)
        }
    }
}

/// Sets up the process-wide state for a parsed command, and runs the command.
fn run(mut invocation: Invocation) -> CommandResult {
    if !host::run::is_daemon() {
        invocation.warnings.iter().for_each(|note| complain!("store: {note}"));
    }
    invocation.default_to_local_host()?;
    let dir = invocation.explicit_dir().unwrap_or_else(|| DEFAULT_DIR.into());
    operator::access::init(dir, client_tools::lbs::typed_names(&invocation.lbs()));
    invocation.select_shard()?;
    output::suggestions::init(
        Cli::command,
        invocation.repeated_options(),
        DataDir::is_further_shard,
    );

    // If root runs a command that leaves files, act as the user who must own them.
    if let Some((dir, intent)) = invocation.written_directory() {
        acting_user::become_owner(&dir, intent)?;
    }

    // Let a closed pipe, as with `| head`, end a command that changes nothing.
    if invocation.command.is_safe_to_kill() {
        client_tools::output::end_with_reader();
    }
    let other_hosts_hint = invocation.other_hosts_hint();
    commands::dispatch(invocation).map_err(|mut failure| {
        failure.message.extend(other_hosts_hint.map(|hosts| format!("\nstore: {hosts}")));
        failure
    })
}

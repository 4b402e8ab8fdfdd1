//! The `store` command. It runs load balancers and servers, in the foreground or as background
//! processes, and manages them.
//!
//! | room | contents |
//! | --- | --- |
//! | `commands` | what each command does, in a file or folder of its name |
//! | `supervisor` | starts nodes as background processes, follows their start, and stops them |
//! | `node` | the process of a node: its sockets, its start and end, its restart after a failure |
//! | `operator` | finds a running cluster, asks it, and gives it orders |
//! | `data_dir` | the data folder: its nodes, their recorded settings, its lock |
//! | `options` | the command line, variables and the configuration file |
//! | `output` | what commands print: errors and exit codes, tables, suggested commands |
//! | `process` | this process and the operating system: signals, the log, open files |
//!
//! Each room imports only those below it.

mod commands;

use std::process::ExitCode;

use clap::CommandFactory;
use client::values::double_dashes;

use commands::aliases;
use host::{operator, options, output, process};
use options::command_line::Cli;
use options::sources;
use output::{CommandResult, complain};

/// glibc's allocator stood still for 100 ms and more when a million items expired.
#[global_allocator]
static ALLOCATOR: mimalloc::MiMalloc = mimalloc::MiMalloc;

/// Long options that also work with one dash.
const SINGLE_DASH_NAMES: [&str; 6] = ["cip", "cport", "sip", "sport", "lbip", "lbport"];

/// The commands that make the folders of nodes, beside the forms of `up`.
const MAKING_NODES: [&str; 4] = ["addlb", "addsrv", "run", "restore"];

fn main() -> ExitCode {
    if let Err(error) = process::image::run_tool() {
        complain!("store: this image cannot run that program: {error}");
        return ExitCode::FAILURE;
    }
    // A node that restarts may have been asked to stop just before.
    if !process::reexec::has_served() {
        process::signals::let_through();
    }
    let words = double_dashes(&SINGLE_DASH_NAMES, std::env::args_os());
    let makes_nodes = sources::is_up(&words)
        || words.get(1).is_some_and(|it| MAKING_NODES.iter().any(|name| it == name));
    if let Err(error) = process::image_user::drop_privileges(makes_nodes) {
        complain!("store: cannot leave root behind: {error}; give the container a user");
        return ExitCode::FAILURE;
    }
    let variables = sources::Variables::new(std::env::vars_os());
    let parsed = sources::parse(aliases::reword(&words), &variables);
    match parsed.and_then(|cli| run(cli.unwrap_or_else(|error| output::exit_with(&error)))) {
        Ok(()) => ExitCode::SUCCESS,
        Err(failure) => {
            complain!("store: {failure}");
            ExitCode::from(failure.code)
        }
    }
}

fn run(cli: Cli) -> CommandResult {
    output::suggestions::init(Cli::command, cli.command.repeated_options());
    operator::access::init(&cli.command);
    if cli.command.only_looks() {
        client::output::end_with_reader();
    }
    commands::dispatch(cli.command)
}

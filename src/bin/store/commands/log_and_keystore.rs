//! `store log` and `store keystore`: print the files of a running or stopped server in the
//! documented formats.

use std::io::{self, BufWriter, ErrorKind, IsTerminal, Write};

use base::os::terminal::Output;
use host::output::{CommandResult, Failure};
use tools::inspect::print::{
    ItemOptions, PrintError, PrintOptions, follow_log_file, print_keystore_file, print_log_file,
};

use super::server_files::{ServerFiles, resolve_node_name};
use crate::command_line::{KeystoreArgs, LogArgs};

/// Runs `store log DIR`.
pub(crate) fn log(args: &LogArgs) -> CommandResult {
    let files = ServerFiles::find(&resolve_node_name(&args.server, &args.data_dir), "log")?;
    check_range(args.from, args.to)?;
    let from = args.from;
    let to = args.to;
    let all = args.all;
    let json = args.json;
    let committed = if args.follow {
        files.reported_commit()
    } else {
        files.last_index_to_read(args.uncommitted)
    };
    let options = PrintOptions { from, to, committed, all, json };
    let stopped_at = || files.node.running_pid().is_none().then(|| files.last_index_to_read(false));
    let mut out = output();
    to_command_result(match args.follow {
        false => print_log_file(&files.log, &mut out, options),
        true => follow_log_file(&files.log, &mut out, options, stopped_at),
    })
}

/// Runs `store keystore DIR`.
pub(crate) fn keystore(args: &KeystoreArgs) -> CommandResult {
    let files = ServerFiles::find(&resolve_node_name(&args.server, &args.data_dir), "keystore")?;
    check_range(args.from.as_deref(), args.to.as_deref())?;
    let key = |text: &Option<String>| text.as_ref().map(|text| text.as_bytes().to_vec());
    let from = key(&args.from);
    let to = key(&args.to);
    let json = args.json;
    let options =
        ItemOptions { from, to, committed: files.last_index_to_read(args.uncommitted), json };
    let mut out = output();
    to_command_result(print_keystore_file(&files.keystore, &files.log, &mut out, &options))
}

fn output() -> impl Write {
    Output::new(BufWriter::new(io::stdout().lock()), io::stdout().is_terminal())
}

fn check_range<T: PartialOrd + std::fmt::Display>(from: Option<T>, to: Option<T>) -> CommandResult {
    match (from, to) {
        (Some(from), Some(to)) if from > to => {
            Err(Failure::usage(format!("--from {from} is after --to {to}")))
        }
        _ => Ok(()),
    }
}

/// Converts the result of printing into the command's result. A closed pipe, as with `| head`, is
/// not an error.
fn to_command_result(result: Result<(), PrintError>) -> CommandResult {
    match result {
        Err(PrintError::Output(error)) if error.kind() == ErrorKind::BrokenPipe => Ok(()),
        Err(error @ PrintError::Output(_)) => Err(Failure::usage(error.to_string())),
        Err(error) => Err(Failure::refused(error.to_string())),
        Ok(()) => Ok(()),
    }
}

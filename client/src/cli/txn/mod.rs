//! `client txn`: reads a transaction from the command line or from standard input, and runs it.

mod grammar;
mod print;

use std::ffi::OsString;
use std::io::BufRead;

use base::input::text_file::Lines;
use clap::Args;
use model::limits::MAX_ITEM_BYTES;
use tokio::runtime::Runtime;

use super::commands::Executor;
use super::console::Console;
use super::database::Database;
use super::exit::{DONE, SAID_NO, Stop};
use crate::api::transaction::TransactionError;
use grammar::{Branch, Parser};

/// Longest line. It has room for the largest value.
const MAX_LINE_BYTES: usize = MAX_ITEM_BYTES + 64 * 1024;

#[derive(Args, Debug)]
#[command(after_help = "\
Examples:
  client txn --if 'value alice 100' --then 'decr alice 30' --then 'incr bob 30' --else 'get alice'
  client txn < transfer.txt      one per line: `if CONDITION`, operations, `else`, operations

Conditions:
  exists KEY   missing KEY   token KEY TOKEN   value KEY VALUE

Operations, as in `client shell`:
  get   gets   set   delete   touch   ttl   incr   decr
  redis COMMAND [ARGUMENT]...    any Redis command, e.g. redis hset user:7 name \"Ada Lovelace\"

Here, `incr` and `decr` count as Redis does: from 0 if the key is missing, and below 0.

The exit code is 0 if the conditions are met, and 1 if not. If an operation fails, nothing changes,
the error is printed in place of the results, and the exit code is 1, too.")]
pub(crate) struct TxnArgs {
    /// A condition; all of them must be met
    #[arg(long = "if", value_name = "CONDITION")]
    conditions: Vec<OsString>,
    /// An operation that runs if the conditions are met
    #[arg(long, value_name = "OPERATION")]
    then: Vec<OsString>,
    /// An operation that runs if a condition is not met
    #[arg(long = "else", value_name = "OPERATION", requires = "conditions")]
    otherwise: Vec<OsString>,
}

pub(super) fn run(
    args: &TxnArgs,
    runtime: &Runtime,
    database: Database,
    json: bool,
    console: &mut Console<'_>,
) -> Result<u8, Stop> {
    let mut parser = Parser::new(database.number());
    let cluster = database.cluster.clone();
    let Console { stdin, stdout, stderr, interactive, is_process } = console;
    // Standard input may have the transaction, so its operations get none.
    let (none, interactive, is_process) = (&mut std::io::empty(), *interactive, *is_process);
    let console = &mut Console { stdin: none, stdout, stderr, interactive, is_process };
    let executor = &mut Executor { database, console, json, is_shell: true };
    if args.conditions.is_empty() && args.then.is_empty() {
        if interactive {
            writeln!(executor.console.stderr, "Type the transaction. Ctrl-D runs it.")?;
        }
        read_lines(&mut **stdin, &mut parser, executor)?;
    } else if args.then.is_empty() && args.otherwise.is_empty() {
        let why = "--if needs --then or --else; on standard input, write a line `if CONDITION`";
        return Err(Stop::Usage(why.into()));
    } else {
        read_arguments(args, &mut parser, executor)?;
    }
    let (transaction, labels) = parser.finish()?;
    let done = match runtime.block_on(cluster.transact(&transaction)) {
        Ok(done) => done,
        Err(TransactionError::Store(error)) => return Err(error.into()),
        Err(refusal) => {
            writeln!(console.stderr, "Error: {refusal}")?;
            return Ok(SAID_NO);
        }
    };
    let labels = &labels[if done.is_met { Branch::Then } else { Branch::Else } as usize];
    if !done.is_met && !json {
        writeln!(console.stderr, "the conditions are not met")?;
    }
    match print::results(&done, labels, json, console.stdout) {
        // The exit code tells which operations have run, also if nobody reads their results.
        Err(error) if error.kind() != std::io::ErrorKind::BrokenPipe => Err(error.into()),
        _ => Ok(if done.is_met { DONE } else { SAID_NO }),
    }
}

fn read_arguments(
    args: &TxnArgs,
    parser: &mut Parser,
    executor: &mut Executor<'_, '_>,
) -> Result<(), Stop> {
    for (option, branch, all) in [
        ("--if", None, &args.conditions),
        ("--then", Some(Branch::Then), &args.then),
        ("--else", Some(Branch::Else), &args.otherwise),
    ] {
        for (number, text) in (1..).zip(all) {
            let text = text.as_encoded_bytes().trim_ascii();
            let added = match branch {
                None => parser.condition(text, executor),
                Some(branch) => parser.operation(branch, text, executor),
            };
            added.map_err(|why| unsent(&format!("{option} number {number}"), &why))?;
        }
    }
    Ok(())
}

fn read_lines(
    input: &mut dyn BufRead,
    parser: &mut Parser,
    executor: &mut Executor<'_, '_>,
) -> Result<(), Stop> {
    let mut lines = Lines::new(input, MAX_LINE_BYTES);
    for number in 1_u64.. {
        let added = match lines.next_line() {
            Ok(Some(line)) => parser.line(line.trim_ascii(), executor),
            Ok(None) => break,
            Err(error) => Err(error.to_string()),
        };
        added.map_err(|why| unsent(&format!("line {number}"), &why))?;
    }
    Ok(())
}

fn unsent(place: &str, why: &str) -> Stop {
    Stop::Usage(format!("{place}: {why}; nothing was sent"))
}

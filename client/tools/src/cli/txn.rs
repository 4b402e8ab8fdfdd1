//! The `client txn` command, which reads a transaction from the command line or standard input and
//! runs it.

use std::ffi::OsString;
use std::io::{self, BufRead, Write};
use std::time::SystemTime;

use base::input::text_file::Lines;
use clap::{Args, CommandFactory, FromArgMatches};
use client_core::api::transaction::{
    Condition, Done, Found, Op, Output, Reply, Transaction, TransactionError,
};
use model::limits::MAX_ITEM_BYTES;
use protocol::resp::split_arguments;
use serde::Serialize;
use serde_json::{Value as Json, json};
use tokio::runtime::Runtime;

use super::commands::Executor;
use super::console::Console;
use super::database::{Database, expiry};
use super::exit::{REFUSED, SUCCESS, Stop};
use super::request::{GetArgs, NumberArgs, Request, StoreArgs, bytes};
use super::shell::line::{self, Line, is_quoted, split_args, split_word, with_lower_case_command};
use super::text::{ItemLine, bytes_json, content_text, display_bytes, reply_json};
use crate::transfer::lines;

/// The maximum line length, which leaves space for the largest value.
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

Here, `incr` and `decr` behave as in Redis: a missing key counts as 0, and values can be negative.

The exit code is 0 if the conditions are met, and 1 if not. If an operation fails, nothing changes,
the error is printed in place of the results, and the exit code is 1, too.")]
pub(crate) struct TxnArgs {
    /// A condition to check; if repeated, all conditions must be met
    #[arg(long = "if", value_name = "CONDITION")]
    conditions: Vec<OsString>,
    /// An operation to run if all conditions are met
    #[arg(long, value_name = "OPERATION")]
    then: Vec<OsString>,
    /// An operation to run if any condition is not met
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
    let Console { stdin, stdout, stderr, interactive, is_process } = console;
    // Standard input may carry the transaction, so the operations get an empty input.
    let none = &mut std::io::empty();
    let interactive = *interactive;
    let is_process = *is_process;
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
    let done = match runtime.block_on(executor.database.transact(&transaction)) {
        Ok(done) => done,
        Err(TransactionError::Store(error)) => return Err(error.into()),
        Err(refusal) => {
            writeln!(console.stderr, "Error: {refusal}")?;
            return Ok(REFUSED);
        }
    };
    let labels = &labels[if done.is_met { Branch::Then } else { Branch::Else } as usize];
    if !done.is_met && !json {
        writeln!(console.stderr, "the conditions are not met")?;
    }
    match print_results(&done, labels, json, console.stdout) {
        // The exit code must show which branch ran, even if nobody reads the results.
        Err(error) if error.kind() != std::io::ErrorKind::BrokenPipe => Err(error.into()),
        _ => Ok(if done.is_met { SUCCESS } else { REFUSED }),
    }
}

fn read_arguments(
    args: &TxnArgs,
    parser: &mut Parser,
    executor: &mut Executor<'_, '_>,
) -> Result<(), Stop> {
    for (option, branch, texts) in [
        ("--if", None, &args.conditions),
        ("--then", Some(Branch::Then), &args.then),
        ("--else", Some(Branch::Else), &args.otherwise),
    ] {
        for (number, text) in (1..).zip(texts) {
            let text = text.as_encoded_bytes().trim_ascii();
            let added = match branch {
                None => parser.condition(text),
                Some(branch) => parser.operation(branch, text, executor),
            };
            added.map_err(|why| syntax_error(&format!("{option} number {number}"), &why))?;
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
        added.map_err(|why| syntax_error(&format!("line {number}"), &why))?;
    }
    Ok(())
}

/// Returns the usage error for the line or option at `place`.
fn syntax_error(place: &str, why: &str) -> Stop {
    Stop::Usage(format!("{place}: {why}; nothing was sent"))
}

// The syntax of `client txn`. Operations are written as in `client shell`.
//
// ```text
// if value alice 100
// if exists bob
// then                     may be left out
// decr alice 30
// redis hincrby totals bob 30
// else get alice           an operation may follow `then` and `else` in their lines
// ```

const CONDITION_HELP: &str =
    "a condition is `exists KEY`, `missing KEY`, `token KEY TOKEN` or `value KEY VALUE`";

const OPERATION_HELP: &str = "an operation is get, gets, set, delete, touch, ttl, incr or decr, or \
    `redis` before any Redis command; in place of add, replace and cas, use set with a condition";

const LITERAL_QUOTES: &str = "in a condition, quotes would be part of the key or value: leave them \
    out, or write -- before the key to keep them";

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum Branch {
    Then,
    Else,
}

/// Builds a transaction piece by piece. Each error describes the problem with the text that was
/// just added.
struct Parser {
    transaction: Transaction,
    /// How to print the results of each [`Branch`].
    labels: [Vec<Label>; 2],
    has_conditions: bool,
    /// The branch that the next line belongs to, or `None` before the first operation.
    branch: Option<Branch>,
    shell: clap::Command,
}

impl Parser {
    fn new(db: u8) -> Self {
        let transaction = Transaction::in_database(db);
        let shell = Line::command();
        Parser {
            transaction,
            labels: Default::default(),
            has_conditions: false,
            branch: None,
            shell,
        }
    }

    /// Adds a trimmed line of input.
    fn line(&mut self, line: &[u8], executor: &mut Executor<'_, '_>) -> Result<(), String> {
        let (word, rest) = split_word(line);
        let (branch, operation) = match (&word.to_ascii_lowercase()[..], self.branch) {
            ([] | [b'#', ..], _) => return Ok(()),
            (b"if", None) => return self.condition(rest),
            (b"if", Some(_)) => return Err("conditions must come before all operations".into()),
            (b"then", Some(Branch::Else)) => return Err("`then` must come before `else`".into()),
            (b"then", _) => (Branch::Then, rest),
            (b"else", _) if !self.has_conditions => return Err("`else` needs an `if`".into()),
            (b"else", _) => (Branch::Else, rest),
            (_, branch) => (branch.unwrap_or(Branch::Then), line),
        };
        self.branch = Some(branch);
        if operation.is_empty() { Ok(()) } else { self.operation(branch, operation, executor) }
    }

    fn condition(&mut self, text: &[u8]) -> Result<(), String> {
        let (word, rest) = split_word(text);
        let is_literal = matches!(split_word(rest), (b"--", [_, ..]));
        let (key, rest) = split_word(if is_literal { split_word(rest).1 } else { rest });
        let condition = match (&word.to_ascii_lowercase()[..], rest) {
            _ if key.is_empty() => None,
            (b"exists", []) => Some(Condition::exists(key)),
            (b"missing", []) => Some(Condition::missing(key)),
            (b"value", [_, ..]) => Some(Condition::value(key, rest)),
            (b"token", _) => {
                let token = str::from_utf8(rest).ok().and_then(|token| token.parse().ok());
                token.map(|token| Condition::token(key, token))
            }
            _ => None,
        };
        let condition = condition.ok_or(CONDITION_HELP)?;
        if !is_literal && (is_quoted(key) || is_quoted(rest)) {
            return Err(LITERAL_QUOTES.into());
        }
        self.has_conditions = true;
        self.add(|transaction| transaction.when([condition]))
    }

    fn operation(
        &mut self,
        branch: Branch,
        text: &[u8],
        executor: &mut Executor<'_, '_>,
    ) -> Result<(), String> {
        let text = with_lower_case_command(text);
        let operations = match split_word(&text) {
            (b"redis", command) => {
                vec![(Op::command(split_arguments(command)?), Label::new(Verb::Redis, Vec::new()))]
            }
            (b"get" | b"gets" | b"set" | b"delete" | b"touch" | b"ttl" | b"incr" | b"decr", _) => {
                line::ambiguity(&text).map_or(Ok(()), Err)?;
                to_operations(&self.request(&text)?, executor)?
            }
            (word, _) => {
                let word = word[..word.len().min(40)].escape_ascii();
                return Err(format!("`{word}` is unknown here: {OPERATION_HELP}"));
            }
        };
        let (operations, labels): (Vec<_>, Vec<_>) = operations.into_iter().unzip();
        self.labels[branch as usize].extend(labels);
        self.add(|transaction| match branch {
            Branch::Then => transaction.then(operations),
            Branch::Else => transaction.otherwise(operations),
        })
    }

    /// Returns the transaction and the labels for printing the results of each [`Branch`].
    fn finish(self) -> Result<(Transaction, [Vec<Label>; 2]), Stop> {
        if !self.has_conditions && self.labels.iter().all(Vec::is_empty) {
            let why = "the transaction is empty: give --if, --then and --else, or lines on \
                standard input";
            return Err(Stop::Usage(why.into()));
        }
        Ok((self.transaction, self.labels))
    }

    /// Extends the transaction and checks its limits immediately, so that endless input is
    /// eventually rejected.
    fn add(&mut self, add: impl FnOnce(Transaction) -> Transaction) -> Result<(), String> {
        self.transaction = add(std::mem::take(&mut self.transaction));
        self.transaction.check().map_err(|error| error.to_string())
    }

    fn request(&mut self, text: &[u8]) -> Result<Request, String> {
        let matches = self.shell.try_get_matches_from_mut(split_args(text));
        let line = matches.and_then(|matches| Line::from_arg_matches(&matches));
        line.map(|line| line.request).map_err(|error| {
            // Keep only the first paragraph, which describes the problem. The rest is usage text.
            let text = error.to_string();
            let fault = text.trim_start_matches("error: ").split("\n\n").next().unwrap_or_default();
            fault.split_whitespace().collect::<Vec<_>>().join(" ")
        })
    }
}

/// Translates a shell command into operations, each with the label for printing its result.
fn to_operations(
    request: &Request,
    executor: &mut Executor<'_, '_>,
) -> Result<Vec<(Op, Label)>, String> {
    let (operation, verb, key) = match request {
        Request::Get(args) => return get_operations(args, Verb::Get),
        Request::Gets(args) => return get_operations(args, Verb::Gets),
        Request::Ttl { key } => (Op::get(bytes(key)), Verb::Ttl, bytes(key)),
        Request::Set(args) => (set_operation(args, executor)?, Verb::Write, args.key()),
        Request::Delete(args) if args.prefix().is_some() => {
            return Err("a transaction cannot delete a prefix: list the keys individually".into());
        }
        Request::Delete(args) => (Op::delete(args.key()), Verb::Delete, args.key()),
        Request::Touch(args) => {
            let exptime = executor.exptime(args.exptime).map_err(|error| error.to_string())?;
            (Op::touch(bytes(&args.key), expiry(exptime)), Verb::Touch, bytes(&args.key))
        }
        Request::Incr(args) => (incr_operation(args, 1)?, Verb::Write, bytes(&args.key)),
        Request::Decr(args) => (incr_operation(args, -1)?, Verb::Write, bytes(&args.key)),
        _ => return Err(OPERATION_HELP.into()),
    };
    Ok(vec![(operation, Label::new(verb, key))])
}

fn get_operations(args: &GetArgs, verb: Verb) -> Result<Vec<(Op, Label)>, String> {
    if args.style.raw || args.style.value_only {
        return Err("a transaction does not support --raw or --value-only: use --json".into());
    }
    Ok(args.keys().into_iter().map(|key| (Op::get(&key), Label::new(verb, key))).collect())
}

fn set_operation(args: &StoreArgs, executor: &mut Executor<'_, '_>) -> Result<Op, String> {
    let value = match executor.read_value(args.value(), &args.with) {
        Ok(Some(value)) => value,
        Ok(None) => return Err("the value is too large".into()),
        Err(Stop::Usage(why)) => return Err(why),
        Err(Stop::Store(error)) => return Err(error.to_string()),
        Err(Stop::Io(error)) => return Err(error.to_string()),
    };
    let exptime = executor.exptime(args.with.exptime).map_err(|error| error.to_string())?;
    Ok(Op::set_with(args.key(), value, args.with.flags, expiry(exptime)))
}

fn incr_operation(args: &NumberArgs, sign: i64) -> Result<Op, String> {
    let delta = i64::try_from(args.delta).map_err(|_| format!("N must be at most {}", i64::MAX))?;
    Ok(Op::incr(bytes(&args.key), sign * delta))
}

// Printing the results of `client txn`. Each result gets one line, in the same format as the
// standalone command. With `--json`, all results form one object.

/// The kinds of operations whose results are printed differently.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum Verb {
    Get,
    Gets,
    Ttl,
    Write,
    Delete,
    Touch,
    Redis,
}

/// The operation that a result belongs to.
#[derive(Debug)]
struct Label {
    verb: Verb,
    key: Vec<u8>,
}

impl Label {
    fn new(verb: Verb, key: Vec<u8>) -> Self {
        Label { verb, key }
    }
}

/// The JSON output for a transaction.
#[derive(Serialize)]
struct JsonOutput<'a> {
    outcome: &'static str,
    results: Vec<JsonResult<'a>>,
}

/// The JSON output for one operation.
#[derive(Serialize)]
#[serde(untagged)]
enum JsonResult<'a> {
    Item(Box<ItemLine<'a>>),
    Other(Json),
}

fn print_results(done: &Done, labels: &[Label], json: bool, out: &mut dyn Write) -> io::Result<()> {
    let mut results = labels.iter().zip(&done.results).map(|(label, it)| describe(label, it));
    if !json {
        return results.try_for_each(|(text, _)| writeln!(out, "{text}"));
    }
    let outcome = if done.is_met { "met" } else { "not_met" };
    let all = JsonOutput { outcome, results: results.map(|(_, json)| json).collect() };
    writeln!(out, "{}", serde_json::to_string(&all)?)
}

/// Formats a result both as text and as JSON.
fn describe<'a>(Label { verb, key }: &'a Label, output: &'a Output) -> (String, JsonResult<'a>) {
    let with_key = |member: &str, value: Json| {
        let (name, key) = lines::key_member(key);
        JsonResult::Other(json!({ name: key, member: value }))
    };
    let outcome =
        |text: &str, outcome: &str| (text.to_owned(), with_key("outcome", outcome.into()));
    match (verb, output) {
        (Verb::Ttl, Output::Item(Some(found))) => {
            let seconds = found.expires.map(seconds_until);
            let text = seconds.map_or_else(|| "never".to_owned(), |seconds| seconds.to_string());
            (text, with_key("ttl", seconds.into()))
        }
        (_, Output::Item(Some(found))) => {
            let token = (*verb == Verb::Gets).then_some(found.token);
            let line = ItemLine::from_item(key, found, token);
            (item_text(key, found, token), JsonResult::Item(Box::new(line)))
        }
        (_, Output::Item(None) | Output::Existed(false) | Output::Value(None)) => {
            outcome(&format!("not found: {}", display_bytes(key)), "not_found")
        }
        (Verb::Touch, Output::Existed(true)) => outcome("Touched", "touched"),
        (_, Output::Existed(true)) => outcome("Deleted", "deleted"),
        (_, Output::Stored { .. }) => outcome("Success", "stored"),
        (_, Output::Number(number)) => (number.to_string(), with_key("number", (*number).into())),
        (_, Output::Value(Some(value))) => {
            (display_bytes(value), with_key("value", bytes_json(value)))
        }
        (_, Output::Reply(reply)) => {
            let json = reply_json(reply);
            let text = match reply {
                Reply::Nil => "(nil)".to_owned(),
                Reply::Status(word) => display_bytes(word.as_bytes()),
                Reply::Bytes(value) => display_bytes(value),
                _ => json.to_string(),
            };
            (text, JsonResult::Other(json!({ "reply": json })))
        }
        (_, other) => outcome(&format!("{other:?}"), "unknown"),
    }
}

/// Returns the seconds until `at`, but at least 1, because 0 would mean "never" as an expiry time.
fn seconds_until(at: SystemTime) -> u64 {
    at.duration_since(SystemTime::now()).map_or(0, |left| left.as_secs()).max(1)
}

fn item_text(key: &[u8], found: &Found, token: Option<u64>) -> String {
    let mut words = vec![display_bytes(key)];
    words.extend(token.map(|token| token.to_string()));
    words.push(content_text(&found.content));
    words.join(" ")
}

//! Redis commands in `client shell`.
//!
//! A few names, such as `set` and `incr`, are both Redis commands and the shell's own commands. In
//! scripts, they mean the shell's command regardless of case, because existing scripts rely on
//! that. A line fails if it is written for Redis and could silently have another effect. At a
//! prompt, the names mean the Redis command if they look like it, that is, if they are in capitals
//! or have Redis options. After the word `redis`, and between `MULTI` and `EXEC`, they always mean
//! the Redis command.

use std::collections::BTreeSet;
use std::io::{self, Write};

use base::os::terminal::escaped;
use clap::CommandFactory;
use clap::error::{ContextKind, ContextValue};
use client_core::api::transaction::{Op, Output, Reply, Transaction, TransactionError};
use model::commands::{Spec, database};
use protocol::resp::split_arguments;
use serde_json::json;

use super::line::{Line, is_redis_set, quoted, split_word};
use crate::cli::commands::Executor;
use crate::cli::database::Database;
use crate::cli::exit::{REFUSED, SUCCESS, Stop};
use crate::cli::text::reply_json;

/// The connection-level commands that the shell emulates, in addition to `SELECT`.
const EMULATED_COMMANDS: [&str; 3] = ["multi", "exec", "discard"];

/// Returns the names of the Redis commands. These need no `redis` prefix unless the shell has a
/// command of the same name.
pub(super) fn names() -> impl Iterator<Item = &'static str> {
    Spec::all().map(|spec| spec.name).chain(EMULATED_COMMANDS)
}

/// Returns whether `word` is one of the [`names`], ignoring case.
pub(in crate::cli) fn is_command(word: &[u8]) -> bool {
    names().any(|name| word.eq_ignore_ascii_case(name.as_bytes()))
}

/// Makes the error for a mistyped command suggest the closest name, including Redis commands.
/// Without those, the suggestion for `lpsh` would be `flush`.
pub(in crate::cli) fn with_suggestion(mut error: clap::Error, own: clap::Command) -> clap::Error {
    let Some(ContextValue::String(typed)) = error.get(ContextKind::InvalidSubcommand) else {
        return error;
    };

    // Let clap find the closest name, by parsing the word again with all Redis commands added.
    let others: BTreeSet<_> = names().filter(|name| own.find_subcommand(name).is_none()).collect();
    let all = own.no_binary_name(true).subcommands(others.into_iter().map(clap::Command::new));
    if let Err(again) = all.try_get_matches_from([typed.to_ascii_lowercase()])
        && let Some(ContextValue::Strings(similar)) = again.get(ContextKind::SuggestedSubcommand)
        && let Some(nearest) = similar.last()
        && error.kind() == again.kind()
    {
        error.insert(ContextKind::SuggestedSubcommand, ContextValue::String(nearest.clone()));
    }
    error
}

fn looks_like_redis(line: &[u8]) -> bool {
    let has_own_option = line.split(u8::is_ascii_whitespace).any(|word| word.starts_with(b"--"));
    let is_in_capitals = split_word(line).0.iter().all(u8::is_ascii_uppercase);
    !has_own_option && (is_in_capitals || is_redis_set(line))
}

/// Returns why a script's line must not run, if it is also a valid Redis command in capitals, and
/// the shell's command could succeed with a different result.
pub(super) fn conflict(line: &[u8]) -> Option<&'static str> {
    let (command, rest) = split_word(line);
    match command {
        _ if !looks_like_redis(line) => None,
        b"DECR" if split_word(rest).1.is_empty() => Some(
            "the shell's decr stops at 0, unlike Redis's DECR. Begin the line with `redis`, or \
             write decr in lower case",
        ),
        b"TOUCH" => Some(
            "the shell's touch sets an expiry time, unlike Redis's TOUCH. Begin the line with \
             `redis`, or write touch in lower case",
        ),
        _ => None,
    }
}

/// Runs a single Redis command given on the command line, and prints its reply.
pub(in crate::cli) async fn run_single(
    words: &[Vec<u8>],
    executor: &mut Executor<'_, '_>,
) -> Result<u8, Stop> {
    let why = match &words[0].to_ascii_lowercase()[..] {
        b"multi" => "MULTI needs several lines of input: send them all to the `shell` command",
        b"select" => "SELECT has no effect on later commands here: give each command --db N",
        _ => return Session::new().run_args(words, executor).await,
    };
    Err(Stop::Usage(why.into()))
}

/// The per-connection state that a Redis server would keep.
pub(super) struct Session {
    shell_commands: clap::Command,
    queue: Option<Queue>,
    has_warned: bool,
}

/// The commands queued since `MULTI`.
struct Queue {
    /// The transaction so far, or `None` if a line could not be queued.
    transaction: Option<Transaction>,
    /// The database that is selected after the queued commands.
    db: Option<u8>,
}

impl Session {
    pub(super) fn new() -> Self {
        Session { shell_commands: Line::command(), queue: None, has_warned: false }
    }

    pub(super) fn is_in_multi(&self) -> bool {
        self.queue.is_some()
    }

    /// Returns the Redis command in `line`, or `None` if the line is not a Redis command.
    pub(super) fn command_in<'a>(&self, line: &'a [u8], is_at_prompt: bool) -> Option<&'a [u8]> {
        let (word, rest) = split_word(line);
        if word.eq_ignore_ascii_case(b"redis") {
            return Some(rest);
        }
        let name = String::from_utf8_lossy(word).to_ascii_lowercase();
        let is_own = self.shell_commands.find_subcommand(name).is_some();
        let is_redis = (!is_own || is_at_prompt && looks_like_redis(line)) && is_command(word);
        (self.is_in_multi() || is_redis).then_some(line)
    }

    /// Returns a warning, at most once, if a shell command is written like a Redis command but
    /// fails on a missing key.
    pub(super) fn warning(&mut self, line: &[u8]) -> Option<&'static str> {
        let differs = matches!(split_word(line).0, b"INCR" | b"APPEND");
        (differs && !std::mem::replace(&mut self.has_warned, true)).then_some(
            "in a script, INCR and APPEND behave as in memcached: they create no key. For the \
             Redis commands, begin the line with `redis`",
        )
    }

    /// Runs a command, and prints its reply.
    pub(super) async fn run(
        &mut self,
        command: &[u8],
        executor: &mut Executor<'_, '_>,
    ) -> Result<u8, Stop> {
        let words = split_arguments(command).and_then(|words| match words.is_empty() {
            true => Err("`redis` needs a command after it"),
            false => Ok(words),
        });

        // As in Redis, a line that cannot be queued makes the later `EXEC` fail.
        let words = words.map_err(|why| {
            self.queue.iter_mut().for_each(|queue| queue.transaction = None);
            Stop::Usage(why.into())
        })?;
        self.run_args(&words, executor).await
    }

    async fn run_args(
        &mut self,
        words: &[Vec<u8>],
        executor: &mut Executor<'_, '_>,
    ) -> Result<u8, Stop> {
        let reply = self.reply(words, &mut executor.database).await;
        let slices = || words.iter().map(Vec::as_slice);
        let spec = Spec::of(slices());
        let would_block =
            matches!(reply, Ok(Reply::Nil)) && spec.is_some_and(|it| it.may_block(slices()));
        let out = &mut *executor.console.stdout;
        let messages = &mut executor.console.stderr;
        match reply {
            Ok(reply) if executor.json => {
                writeln!(out, "{}", json!({ "reply": reply_json(&reply) }))?;
            }
            Ok(Reply::Bytes(text)) if words[0].eq_ignore_ascii_case(b"info") => {
                write!(out, "{}", escaped(&text).replace("\\r\n", "\n"))?;
            }
            Ok(reply) => print(&reply, 0, out)?,
            Err(TransactionError::Failed(why)) => {
                let why = match spec
                    .filter(|it| it.needs_connection() && !EMULATED_COMMANDS.contains(&it.name))
                {
                    Some(spec) => connection_command_error(spec.base_name()),
                    None => why,
                };
                writeln!(messages, "Error: {why}")?;
                return Ok(REFUSED);
            }
            Err(other) => return Err(other.into()),
        }
        if would_block {
            let why =
                "this client does not wait for an element: use redis-cli for blocking commands";
            writeln!(messages, "Error: {why}")?;
            return Ok(REFUSED);
        }
        Ok(SUCCESS)
    }

    /// Executes a command and returns its reply. `MULTI`, `EXEC`, `DISCARD` and `SELECT` are
    /// emulated here, because the client has no fixed connection that could hold their state.
    async fn reply(
        &mut self,
        words: &[Vec<u8>],
        store: &mut Database,
    ) -> Result<Reply, TransactionError> {
        let failed = |why: &str| Err(TransactionError::Failed(why.into()));
        let status = |word: &str| Ok(Reply::Status(word.into()));
        let name = words[0].to_ascii_lowercase();
        let selected = match words {
            [_, number] if name == b"select" => database(number).ok(),
            _ => None,
        };
        match (&name[..], words.len(), self.queue.take()) {
            (b"multi", 1, None) => {
                self.queue = Some(Queue { transaction: Some(store.begin()), db: store.selected });
                status("OK")
            }
            (b"exec" | b"discard", 1, None) => failed("ERR there is no MULTI before it"),
            (b"discard", 1, Some(_)) => status("OK"),
            (b"exec", 1, Some(Queue { transaction: None, .. })) => {
                failed("EXECABORT Transaction discarded because of previous errors.")
            }
            (b"exec", 1, Some(Queue { transaction: Some(transaction), db })) => {
                let results = store.transact(&transaction).await?.results;
                store.selected = db;
                let replies = results.into_iter().filter_map(|output| match output {
                    Output::Reply(reply) => Some(reply),
                    _ => None,
                });
                Ok(Reply::Array(replies.collect()))
            }

            // Inside `MULTI`, queue the command. If the transaction becomes invalid, drop it so
            // that `EXEC` fails.
            (_, _, Some(Queue { transaction, db })) => {
                let transaction = transaction.map(|all| all.then([Op::command(words)]));
                let checked = transaction.as_ref().map_or(Ok(()), Transaction::check);
                let transaction = transaction.filter(|_| checked.is_ok());
                self.queue = Some(Queue { transaction, db: selected.or(db) });
                checked.and_then(|()| status("QUEUED"))
            }
            (_, _, None) if selected.is_some() => {
                store.selected = selected;
                status("OK")
            }
            (_, _, None) => store.command(words).await,
        }
    }
}

/// Returns an error message that suggests an alternative to a command that needs a dedicated
/// connection.
fn connection_command_error(name: &str) -> String {
    let advice = match name {
        "auth" | "hello" => "log in with --login FILE, or with a redis:// URL",
        "watch" | "unwatch" => "use the conditions of the command `txn`, or redis-cli",
        _ => "send it with redis-cli, to the same address",
    };
    let name = name.to_ascii_uppercase();
    format!("{name} belongs to one connection, but this client moves between servers: {advice}")
}

/// Prints a reply in the format of `redis-cli`, indenting every line but the first by `indent`
/// spaces.
fn print(reply: &Reply, indent: usize, out: &mut dyn Write) -> io::Result<()> {
    let parts: Vec<_> = match reply {
        Reply::Nil => return writeln!(out, "(nil)"),
        Reply::Status(word) => return writeln!(out, "{}", escaped(word.as_bytes())),
        Reply::Error(why) => return writeln!(out, "(error) {}", escaped(why.as_bytes())),
        Reply::Integer(number) => return writeln!(out, "(integer) {number}"),
        Reply::Bytes(value) => return writeln!(out, "{}", quoted(value)),
        Reply::Array(parts) => parts.iter().collect(),
        Reply::Map(pairs) => pairs.iter().flat_map(|(name, value)| [name, value]).collect(),
        other => return writeln!(out, "{other:?}"),
    };
    if parts.is_empty() {
        return writeln!(out, "(empty array)");
    }
    let width = parts.len().to_string().len();
    for (number, part) in (1_usize..).zip(parts) {
        let blanks = if number == 1 { 0 } else { indent };
        write!(out, "{:blanks$}{number:width$}) ", "")?;
        print(part, indent + width + 2, out)?;
    }
    Ok(())
}

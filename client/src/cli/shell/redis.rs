//! Redis's commands in `client shell`.
//!
//! A word that is one of the shell's own verbs keeps that meaning, in any letter case. `redis`
//! before it sends Redis's command instead. Between `MULTI` and `EXEC`, all lines are Redis's.

use std::io::{self, Write};

use clap::CommandFactory;
use common::os::terminal::escaped;
use model::commands::{Spec, database};
use serde_json::json;

use super::line::Line;
use super::quotes::{quoted, words};
use super::split::split_word;
use crate::api::transaction::{Op, Output, Reply, Transaction, TransactionError};
use crate::cli::commands::Executor;
use crate::cli::database::Database;
use crate::cli::exit::{DONE, SAID_NO, Stop};
use crate::cli::text::reply_json;

/// The commands of a connection that the shell runs itself, besides `SELECT`.
const OF_CONNECTION: [&str; 3] = ["multi", "exec", "discard"];

/// The names of the commands that need no `redis` before them, unless they are own verbs.
pub(super) fn names() -> impl Iterator<Item = &'static str> {
    Spec::all().map(|spec| spec.name).chain(OF_CONNECTION)
}

/// What a Redis server would remember of a connection.
pub(super) struct Session {
    own_verbs: clap::Command,
    queue: Option<Queue>,
}

/// The commands since `MULTI`.
struct Queue {
    /// `None` after a line that could not be queued.
    transaction: Option<Transaction>,
    /// The database after them.
    db: Option<u8>,
}

impl Session {
    pub(super) fn new() -> Self {
        Session { own_verbs: Line::command(), queue: None }
    }

    pub(super) fn is_in_multi(&self) -> bool {
        self.queue.is_some()
    }

    /// The Redis command in a line whose first word is in lower case, if it has one.
    pub(super) fn command_in<'a>(&self, line: &'a [u8]) -> Option<&'a [u8]> {
        let (word, rest) = split_word(line);
        if word == b"redis" {
            return Some(rest);
        }
        let is_redis = |name: &str| {
            self.own_verbs.find_subcommand(name).is_none() && names().any(|known| known == name)
        };
        (self.is_in_multi() || str::from_utf8(word).is_ok_and(is_redis)).then_some(line)
    }

    /// Runs a command, and prints its reply.
    pub(super) async fn run(
        &mut self,
        command: &[u8],
        executor: &mut Executor<'_, '_>,
    ) -> Result<u8, Stop> {
        let words = words(command).and_then(|words| match words.is_empty() {
            true => Err("`redis` needs a command after it"),
            false => Ok(words),
        });
        let words = words.map_err(|why| {
            self.queue.iter_mut().for_each(|queue| queue.transaction = None);
            Stop::Usage(why.into())
        })?;
        let reply = self.reply(&words, &mut executor.database).await;
        let (out, messages) = (&mut *executor.console.stdout, &mut executor.console.stderr);
        match reply {
            Ok(reply) if executor.json => {
                writeln!(out, "{}", json!({ "reply": reply_json(&reply) }))?;
            }
            Ok(Reply::Bytes(text)) if words[0].eq_ignore_ascii_case(b"info") => {
                write!(out, "{}", escaped(&text).replace("\\r\n", "\n"))?;
            }
            Ok(reply) => print(&reply, 0, out)?,
            Err(TransactionError::Failed(why)) => {
                writeln!(messages, "Error: {why}")?;
                return Ok(SAID_NO);
            }
            Err(other) => return Err(other.into()),
        }
        Ok(DONE)
    }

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
                self.queue = Some(Queue { transaction: Some(store.begin()), db: store.chosen });
                status("OK")
            }
            (b"exec" | b"discard", 1, None) => failed("ERR there is no MULTI before it"),
            (b"discard", 1, Some(_)) => status("OK"),
            (b"exec", 1, Some(Queue { transaction: None, .. })) => {
                failed("EXECABORT Transaction discarded because of previous errors.")
            }
            (b"exec", 1, Some(Queue { transaction: Some(transaction), db })) => {
                let results = store.cluster.transact(&transaction).await?.results;
                store.chosen = db;
                let replies = results.into_iter().filter_map(|output| match output {
                    Output::Reply(reply) => Some(reply),
                    _ => None,
                });
                Ok(Reply::Array(replies.collect()))
            }
            (_, _, Some(Queue { transaction, db })) => {
                let transaction = transaction.map(|all| all.then([Op::command(words)]));
                let checked = transaction.as_ref().map_or(Ok(()), Transaction::check);
                let transaction = transaction.filter(|_| checked.is_ok());
                self.queue = Some(Queue { transaction, db: selected.or(db) });
                checked.and_then(|()| status("QUEUED"))
            }
            (_, _, None) if selected.is_some() => {
                store.chosen = selected;
                status("OK")
            }
            (_, _, None) => store.cluster.command_in_database(store.number(), words).await,
        }
    }
}

/// Prints a reply as `redis-cli` does. Its later lines begin with `indent` blanks.
fn print(reply: &Reply, indent: usize, out: &mut dyn Write) -> io::Result<()> {
    let parts: Vec<_> = match reply {
        Reply::Nil => return writeln!(out, "(nil)"),
        Reply::Status(word) => return writeln!(out, "{}", escaped(word.as_bytes())),
        Reply::Error(why) => return writeln!(out, "(error) {}", escaped(why.as_bytes())),
        Reply::Integer(number) => return writeln!(out, "(integer) {number}"),
        Reply::Bytes(value) => return writeln!(out, "{}", quoted(value)),
        Reply::Array(parts) => parts.iter().collect(),
        Reply::Map(pairs) => pairs.iter().flat_map(|(name, value)| [name, value]).collect(),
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

//! The words of `client txn`. Its operations are those of `client shell`.
//!
//! ```text
//! if value alice 100
//! if exists bob
//! then                     may be left out
//! decr alice 30
//! redis hincrby totals bob 30
//! else get alice           an operation may follow `then` and `else` in their lines
//! ```

use clap::{CommandFactory, FromArgMatches};

use super::print::{Label, Verb};
use crate::api::transaction::{Condition, Op, Transaction};
use crate::cli::commands::Executor;
use crate::cli::database::expiry;
use crate::cli::exit::Stop;
use crate::cli::request::{GetArgs, NumberArgs, Request, StoreArgs, bytes};
use crate::cli::shell::line::Line;
use crate::cli::shell::quotes;
use crate::cli::shell::split::{self, is_quoted, split_word, with_lower_case_command, words};

const CONDITIONS: &str =
    "a condition is `exists KEY`, `missing KEY`, `token KEY TOKEN` or `value KEY VALUE`";

const OPERATIONS: &str = "an operation is get, gets, set, delete, touch, ttl, incr or decr, or \
    `redis` before any Redis command; in place of add, replace and cas, use set with a condition";

const QUOTES_COUNT: &str = "in a condition, quotes are part of the key or value";

const TWO_READINGS: &str = "a transaction keeps these backslashes or inner quotes, unlike redis-cli: \
    put the word in single quotes if that is meant, or else use MULTI in the shell";

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum Branch {
    Then,
    Else,
}

/// Collects a transaction. An error says what is wrong with the last text.
pub(super) struct Parser {
    transaction: Transaction,
    /// How to print the results of each [`Branch`].
    labels: [Vec<Label>; 2],
    has_conditions: bool,
    /// The branch of the next line. `None` before the first operation.
    branch: Option<Branch>,
    shell: clap::Command,
}

impl Parser {
    pub(super) fn new(db: u8) -> Self {
        let (transaction, shell) = (Transaction::in_database(db), Line::command());
        Parser {
            transaction,
            labels: Default::default(),
            has_conditions: false,
            branch: None,
            shell,
        }
    }

    /// Adds a line without blanks at its ends.
    pub(super) fn line(
        &mut self,
        line: &[u8],
        executor: &mut Executor<'_, '_>,
    ) -> Result<(), String> {
        let (word, rest) = split_word(line);
        let (branch, operation) = match (&word.to_ascii_lowercase()[..], self.branch) {
            ([] | [b'#', ..], _) => return Ok(()),
            (b"if", None) => return self.condition(rest, executor),
            (b"if", Some(_)) => return Err("conditions come before all operations".into()),
            (b"then", Some(Branch::Else)) => return Err("`then` comes before `else`".into()),
            (b"then", _) => (Branch::Then, rest),
            (b"else", _) if !self.has_conditions => return Err("`else` needs an `if`".into()),
            (b"else", _) => (Branch::Else, rest),
            (_, branch) => (branch.unwrap_or(Branch::Then), line),
        };
        self.branch = Some(branch);
        if operation.is_empty() { Ok(()) } else { self.operation(branch, operation, executor) }
    }

    pub(super) fn condition(
        &mut self,
        text: &[u8],
        executor: &mut Executor<'_, '_>,
    ) -> Result<(), String> {
        let (word, rest) = split_word(text);
        let (key, rest) = split_word(rest);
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
        let condition = condition.ok_or(CONDITIONS)?;
        warn(executor, (is_quoted(key) || is_quoted(rest)).then_some(QUOTES_COUNT))?;
        self.has_conditions = true;
        self.add(|transaction| transaction.when([condition]))
    }

    pub(super) fn operation(
        &mut self,
        branch: Branch,
        text: &[u8],
        executor: &mut Executor<'_, '_>,
    ) -> Result<(), String> {
        let text = with_lower_case_command(text);
        let operations = match split_word(&text) {
            (b"redis", command) => {
                vec![(
                    Op::command(redis_words(command, executor)?),
                    Label::new(Verb::Redis, Vec::new()),
                )]
            }
            (b"get" | b"gets" | b"set" | b"delete" | b"touch" | b"ttl" | b"incr" | b"decr", _) => {
                warn(executor, split::warning(&text))?;
                operations_of(&self.request(&text)?, executor)?
            }
            (word, _) => {
                let word = word[..word.len().min(40)].escape_ascii();
                return Err(format!("`{word}` is unknown here: {OPERATIONS}"));
            }
        };
        let (operations, labels): (Vec<_>, Vec<_>) = operations.into_iter().unzip();
        self.labels[branch as usize].extend(labels);
        self.add(|transaction| match branch {
            Branch::Then => transaction.then(operations),
            Branch::Else => transaction.otherwise(operations),
        })
    }

    /// The transaction, and how to print the results of each [`Branch`].
    pub(super) fn finish(self) -> Result<(Transaction, [Vec<Label>; 2]), Stop> {
        if !self.has_conditions && self.labels.iter().all(Vec::is_empty) {
            let why = "the transaction is empty: give --if, --then and --else, or lines on \
                standard input";
            return Err(Stop::Usage(why.into()));
        }
        Ok((self.transaction, self.labels))
    }

    /// Checks the limits after each addition, so endless input ends.
    fn add(&mut self, add: impl FnOnce(Transaction) -> Transaction) -> Result<(), String> {
        self.transaction = add(std::mem::take(&mut self.transaction));
        self.transaction.check().map_err(|error| error.to_string())
    }

    fn request(&mut self, text: &[u8]) -> Result<Request, String> {
        let matches = self.shell.try_get_matches_from_mut(words(text));
        let line = matches.and_then(|matches| Line::from_arg_matches(&matches));
        line.map(|line| line.request).map_err(|error| {
            // The first paragraph has the fault. The usage follows it.
            let text = error.to_string();
            let fault = text.trim_start_matches("error: ").split("\n\n").next().unwrap_or_default();
            fault.split_whitespace().collect::<Vec<_>>().join(" ")
        })
    }
}

fn operations_of(
    request: &Request,
    executor: &mut Executor<'_, '_>,
) -> Result<Vec<(Op, Label)>, String> {
    let (operation, verb, key) = match request {
        Request::Get(args) => return reads(args, Verb::Get),
        Request::Gets(args) => return reads(args, Verb::Gets),
        Request::Ttl { key } => (Op::get(bytes(key)), Verb::Ttl, bytes(key)),
        Request::Set(args) => (set(args, executor)?, Verb::Write, args.key()),
        Request::Delete(args) if args.prefix().is_some() => {
            return Err("a transaction cannot delete a prefix: name the keys".into());
        }
        Request::Delete(args) => (Op::delete(args.key()), Verb::Delete, args.key()),
        Request::Touch(args) => {
            let exptime = executor.exptime(args.exptime).map_err(|error| error.to_string())?;
            (Op::touch(bytes(&args.key), expiry(exptime)), Verb::Touch, bytes(&args.key))
        }
        Request::Incr(args) => (count(args, 1)?, Verb::Write, bytes(&args.key)),
        Request::Decr(args) => (count(args, -1)?, Verb::Write, bytes(&args.key)),
        _ => return Err(OPERATIONS.into()),
    };
    Ok(vec![(operation, Label::new(verb, key))])
}

fn reads(args: &GetArgs, verb: Verb) -> Result<Vec<(Op, Label)>, String> {
    if args.style.raw || args.style.value_only {
        return Err("a transaction has no --raw and no --value-only: use --json".into());
    }
    Ok(args.keys().into_iter().map(|key| (Op::get(&key), Label::new(verb, key))).collect())
}

fn set(args: &StoreArgs, executor: &mut Executor<'_, '_>) -> Result<Op, String> {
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

fn count(args: &NumberArgs, sign: i64) -> Result<Op, String> {
    let delta = i64::try_from(args.delta).map_err(|_| format!("N is at most {}", i64::MAX))?;
    Ok(Op::incr(bytes(&args.key), sign * delta))
}

fn warn(executor: &mut Executor<'_, '_>, warning: Option<&str>) -> Result<(), String> {
    executor.console.warn(warning).map_err(|error| error.to_string())
}

/// The words of a Redis command, as in the shell. But scripts rely on [`words_without_escapes`], so
/// that reading wins where it is possible.
fn redis_words(text: &[u8], executor: &mut Executor<'_, '_>) -> Result<Vec<Vec<u8>>, String> {
    let in_shell = quotes::words(text);
    let Some(words) = words_without_escapes(text) else { return Ok(in_shell?) };
    warn(executor, in_shell.is_ok_and(|other| other != words).then_some(TWO_READINGS))?;
    Ok(words.into_iter().map(<[u8]>::to_vec).collect())
}

/// A word in single or double quotes may have blanks, or be empty. `None` if the quotes do not fit.
fn words_without_escapes(mut text: &[u8]) -> Option<Vec<&[u8]>> {
    let mut words = Vec::new();
    while let [first, inner @ ..] = text {
        let (word, rest) = match first {
            b'"' | b'\'' => {
                let end = memchr::memchr(*first, inner)?;
                let (word, rest) = (&inner[..end], &inner[end + 1..]);
                if rest.first().is_some_and(|next| !next.is_ascii_whitespace()) {
                    return None;
                }
                (word, rest.trim_ascii_start())
            }
            _ => split_word(text),
        };
        words.push(word);
        text = rest;
    }
    Some(words)
}

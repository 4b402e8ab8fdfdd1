//! The commands of transactions. Each family has a file with its rules. Names, arguments, replies and
//! errors are those of Redis; docs/redis.md lists the differences.
//!
//! To add a command, write its rule and its line in the table. No format changes, because the log
//! holds only effects.

pub mod glob;
mod strings;

use bytes::Bytes;

use super::Scope;
use super::body::Words;
use super::draft::Draft;
use super::reply::Reply;
use super::source::{Aborted, Interpreter};

/// What a command does to the items.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Access {
    /// It changes nothing.
    Read,
    /// It may change items.
    Write,
    /// It runs or loads a script.
    Script,
}

/// The rule of a command. It gets all words, and returns its reply or its error.
type Rule = fn(&mut Draft<'_>, &[Bytes]) -> Result<Reply, Reply>;

/// A line in the table of commands.
#[derive(Debug)]
pub struct Spec {
    /// Its name in lower case.
    pub name: &'static str,
    /// The number of its words, with the name. If negative, at least so many.
    pub arity: i32,
    /// What it does to the items.
    pub access: Access,
    rule: Rule,
}

const TABLE: &[Spec] = &[
    Spec { name: "get", arity: 2, access: Access::Read, rule: strings::get },
    Spec { name: "set", arity: 3, access: Access::Write, rule: strings::set },
];

impl Spec {
    /// The command with this name, in any case.
    pub fn named(name: &[u8]) -> Option<&'static Spec> {
        TABLE.iter().find(|spec| spec.name.as_bytes().eq_ignore_ascii_case(name))
    }

    /// The command of these words.
    pub fn of(mut words: Words<'_>) -> Option<&'static Spec> {
        Spec::named(words.next()?)
    }

    /// The words that are keys.
    pub fn keys_of<'a>(&self, words: Words<'a>) -> impl Iterator<Item = &'a [u8]> + use<'a> {
        words.skip(1).take(1)
    }

    /// Whether its effects and its reply are the same in any state.
    pub fn is_blind(&self, _: Words<'_>) -> bool {
        self.name == "set"
    }

    /// Whether it may use other items than those of [`Spec::keys_of`] in the first database.
    pub fn reaches_any_key(&self) -> bool {
        false
    }

    /// Whether its reply may contain the values of its keys.
    pub fn returns_values(&self, _: Words<'_>) -> bool {
        self.name == "get"
    }

    /// Whether a client with this scope may run it.
    pub fn is_allowed(&self, words: Words<'_>, scope: &Scope) -> bool {
        (self.access != Access::Write || !scope.is_read_only)
            && self.keys_of(words).all(|key| key.starts_with(&scope.prefix))
    }
}

/// Runs one command.
pub(super) fn execute(
    draft: &mut Draft<'_>,
    _: &mut dyn Interpreter,
    words: &[Bytes],
) -> Result<Reply, Aborted> {
    Ok(match Spec::named(&words[0]).filter(|spec| spec.arity as usize == words.len()) {
        Some(spec) => (spec.rule)(draft, words).unwrap_or_else(|error| error),
        None => Reply::fixed_error("ERR unknown command"),
    })
}

//! What is known about a command before it runs: its arity, its keys, what it needs.

use bytes::Bytes;

use super::Answer;
use super::arguments::{integer, is};
use super::table;
use crate::transaction::Scope;
use crate::transaction::draft::Draft;
use crate::transaction::reply::Reply;
use crate::transaction::source::{Aborted, Interpreter};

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

pub(super) type PlainRule = fn(&mut Draft<'_>, &[Bytes]) -> Answer;
pub(super) type ScriptRule =
    fn(&mut Draft<'_>, &mut dyn Interpreter, &[Bytes]) -> Result<Reply, Aborted>;

/// The meaning of a command. A rule gets all words, and their number fits the arity.
#[derive(Clone, Copy, Debug)]
pub(super) enum Rule {
    Plain(PlainRule),
    Script(ScriptRule),
    /// The second word names a subcommand.
    Family(&'static [Spec]),
}

/// Its rule never reads the draft.
pub(super) const BLIND: u8 = 1;
/// It has the options of `SET`. With some of them, it is not blind.
pub(super) const SET_OPTIONS: u8 = 1 << 1;
/// See [`Spec::reaches_any_key`].
pub(super) const ANY_KEY: u8 = 1 << 2;
/// It affects all users, so a user with a prefix may not run it.
pub(super) const FULL_RIGHTS: u8 = 1 << 3;
/// See [`Spec::is_for_scripts`].
pub(super) const NO_SCRIPT: u8 = 1 << 4;
/// See [`Spec::is_internal`].
pub(super) const INTERNAL: u8 = 1 << 5;
/// See [`Spec::has_movable_keys`].
pub(super) const COUNTED_KEYS: u8 = 1 << 6;
/// See [`Spec::is_watch`].
pub(super) const WATCH: u8 = 1 << 7;

/// A line in the table of commands.
#[derive(Debug)]
pub struct Spec {
    /// Its name in lower case. That of a subcommand is like `script|load`.
    pub name: &'static str,
    /// The number of its words, with the name. If negative, at least so many.
    pub arity: i32,
    /// What it does to the items.
    pub access: Access,
    /// The place of its first key among its words. 0 if no key has a fixed place.
    pub first_key: i32,
    /// The place of its last key. -1 is the last word.
    pub last_key: i32,
    /// The distance from one key to the next.
    pub key_step: i32,
    pub(super) flags: u8,
    pub(super) rule: Rule,
}

impl Spec {
    /// The commands that Redis clients can name, without subcommands.
    pub fn all() -> impl Iterator<Item = &'static Spec> {
        table::COMMANDS.iter().filter(|spec| !spec.is_internal())
    }

    /// The command with this name, in any case.
    #[inline]
    pub fn named(name: &[u8]) -> Option<&'static Spec> {
        table::find(name)
    }

    /// The command of these words, or its subcommand if they name one.
    #[inline]
    pub fn of<'a>(mut words: impl Iterator<Item = &'a [u8]>) -> Option<&'static Spec> {
        let spec = Spec::named(words.next()?)?;
        let Rule::Family(members) = spec.rule else { return Some(spec) };
        let second = words.next().unwrap_or_default();
        let member = members.iter().find(|member| is(second, &member.name[spec.name.len() + 1..]));
        Some(member.unwrap_or(spec))
    }

    /// Its subcommands.
    pub fn subcommands(&self) -> impl Iterator<Item = &'static Spec> + use<> {
        if let Rule::Family(members) = self.rule { members.iter() } else { [].iter() }
    }

    /// Whether it is for the store's own programs. No Redis client and no script can name it.
    pub fn is_internal(&self) -> bool {
        self.has(INTERNAL)
    }

    /// Whether a script may call it.
    pub fn is_for_scripts(&self) -> bool {
        !self.has(NO_SCRIPT | INTERNAL)
    }

    /// Whether it is a step of a [watch](crate::request::watch).
    #[inline]
    pub fn is_watch(&self) -> bool {
        self.has(WATCH)
    }

    /// Whether its third word says how many keys follow.
    pub fn has_movable_keys(&self) -> bool {
        self.has(COUNTED_KEYS)
    }

    /// The words that are keys. There may be any number of words.
    #[inline]
    pub fn keys_of<'a, W>(&self, words: W) -> impl Iterator<Item = &'a [u8]> + use<'a, W>
    where
        W: Iterator<Item = &'a [u8]> + Clone,
    {
        let (first, end) = match (self.first_key as usize, self.last_key) {
            _ if self.has_movable_keys() => {
                let count = words.clone().nth(2).and_then(integer).and_then(|n| n.try_into().ok());
                (3, count.unwrap_or(0_usize).saturating_add(3))
            }
            (0, _) => (0, 0),
            (first, ..0) => (first, usize::MAX),
            (first, last) => (first, last as usize + 1),
        };
        words.take(end).skip(first).step_by(self.key_step.max(1) as usize)
    }

    /// Whether its effects and its reply are the same in any state.
    #[inline]
    pub fn is_blind<'a>(&self, words: impl Iterator<Item = &'a [u8]>) -> bool {
        // The argument of another option may be taken for one of these. That is on the safe side.
        let reads = |word| ["nx", "xx", "get", "keepttl", "ifeq"].iter().any(|name| is(word, name));
        let has_options = self.has(SET_OPTIONS) && words.size_hint().1 != Some(3);
        self.has(BLIND) && !(has_options && words.skip(3).any(reads))
    }

    /// Whether it may use other items than those of [`Spec::keys_of`] in the first database.
    #[inline]
    pub fn reaches_any_key(&self) -> bool {
        self.has(ANY_KEY)
    }

    /// Whether a client with this scope may run it.
    pub fn is_allowed<'a, W>(&self, words: W, scope: &Scope) -> bool
    where
        W: Iterator<Item = &'a [u8]> + Clone,
    {
        let Scope { prefix, is_read_only } = scope;
        if *is_read_only && self.access == Access::Write {
            return false;
        }
        prefix.is_empty()
            || !self.has(FULL_RIGHTS) && self.keys_of(words).all(|key| key.starts_with(prefix))
    }

    /// Whether so many words fit its arity.
    #[inline]
    pub(super) fn takes(&self, words: usize) -> bool {
        let least = self.arity.unsigned_abs() as usize;
        words == least || self.arity < 0 && words > least
    }

    #[inline]
    fn has(&self, flags: u8) -> bool {
        self.flags & flags != 0
    }
}

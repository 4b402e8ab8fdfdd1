//! Defines the transactions that the simulated clients send. Their expected behavior is modelled in
//! `oracle/transactions`.
//!
//! | file | contents |
//! | --- | --- |
//! | `workload` | the choice of transactions to send |
//! | `collections` | transactions on collections, used in some runs |
//! | `request`, `verbs`, `scripts` | the encoding of transactions as requests |
//! | `value` | the replies and their parser |
//!
//! The log contains only a transaction's effects and reply. To make its entry identifiable, every
//! transaction that changes data embeds its operation number in one of these: through an `ECHO`, in
//! its script's reply, or in the value, new elements or increment of its only command.
//!
//! The `transactions` line of the simulator's output counts the rare cases that the runs reached:
//!
//! | counter | meaning |
//! | --- | --- |
//! | repeated | entries of transactions that had already taken effect, possibly under another leader |
//! | outdated | entries that had no effect because their leader relied on an earlier write that was skipped |
//! | aborted by WATCH | `EXEC`s that did not run |
//! | partial changes | new values of which the entry contains only a part |
//! | series, dropped | transactions whose effects spanned several entries; those that their leader did not finish |
//!
//! The `collections` line counts changes to collections, changes to trees with several leaves, and
//! series that change a tree. A tree counts as *moved* if `RENAME` or `COPY` logs only its name. A
//! change counts as *continued* if it has too many splices for one effect.

mod collections;
mod long;
mod request;
mod scripts;
mod value;
mod verbs;
mod workload;

use bytes::Bytes;
use model::item::Db;
use model::transaction::{ReplyEncoding, ReplyShape};

use crate::history::{Key, OpId, db_of};

pub(crate) use scripts::{OVERDRAFT, Script};
pub(crate) use value::{Value, parse, take_packed, take_resp};
pub(crate) use verbs::{FIELD, Span, Verb, word};
pub(crate) use workload::{Workload, is_audit};

/// Conditions, then commands, else others.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(crate) struct Transaction {
    pub(crate) shape: ReplyShape,
    pub(crate) conditions: Vec<(Key, Test)>,
    pub(crate) then: Vec<Command>,
    pub(crate) otherwise: Vec<Command>,
    pub(crate) form: ReplyEncoding,
    /// Whether it is sent as a write even if it only reads.
    pub(crate) is_logged: bool,
}

/// What must be true of a key.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(crate) enum Test {
    Exists,
    Missing,
    Token(u64),
    Value(Bytes),
    /// What `WATCH` has seen.
    Unchanged {
        since: u64,
        existed: bool,
    },
}

/// A command. All its keys are in the selected database, except where `COPY` leads.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(crate) enum Command {
    /// Returns the [`tag`] of an operation.
    Echo(OpId),
    Select(Db),
    Get(Key),
    MultiGet(Vec<Key>),
    /// Reads the value and the cas token of an item that does not expire.
    Item(Key),
    Watch(Vec<Key>),
    Set {
        key: Key,
        value: Bytes,
        only_new: bool,
        lasts_ms: Option<u64>,
    },
    Increment(Key, i64),
    Append(Key, Bytes),
    /// Writes at an offset.
    SetRange(Key, usize, Bytes),
    /// Reads from one offset through another.
    GetRange(Key, [usize; 2]),
    Delete(Key),
    /// Lets an item expire in so many milliseconds.
    Expire(Key, u64),
    Rename(Key, Key),
    /// It replaces any item.
    Copy(Key, Key),
    Collection(Key, Verb),
    HashSet(Key, Vec<(Bytes, Bytes)>),
    HashIncrement(Key, Bytes, i64),
    HashDelete(Key, Bytes),
    HashGetAll(Key),
    Flush(Db),
    /// `EVAL`, or `EVALSHA`.
    Eval {
        script: Script,
        by_sha: bool,
        number: OpId,
        keys: [Key; 2],
        amount: i64,
    },
    /// The same for [`Script::Each`]. Its commands have one database.
    EvalEach {
        by_sha: bool,
        number: OpId,
        commands: Vec<Command>,
    },
}

/// The number of an operation, as it is in replies.
pub(crate) fn tag(number: OpId) -> Bytes {
    format!("op {number}").into()
}

/// The number in a tag.
pub(crate) fn number_in_tag(tag: &[u8]) -> Option<OpId> {
    str::from_utf8(tag.strip_prefix(b"op ")?).ok()?.parse().ok()
}

/// A value with the number of an operation.
pub(crate) fn value_of(number: OpId) -> Bytes {
    format!("v{number}.").into()
}

/// The number at the front of a value.
pub(crate) fn number_in_value(value: &[u8]) -> Option<OpId> {
    let digits = value.strip_prefix(b"v")?.split(|byte| *byte == b'.').next()?;
    str::from_utf8(digits).ok()?.parse().ok()
}

impl Command {
    /// The keys that it names.
    pub(crate) fn keys(&self) -> Vec<Key> {
        match self {
            Command::Echo(_) | Command::Select(_) | Command::Flush(_) => Vec::new(),
            Command::MultiGet(keys) | Command::Watch(keys) => keys.clone(),
            Command::Rename(from, to) | Command::Copy(from, to) => vec![*from, *to],
            Command::Collection(key, verb) => [*key].into_iter().chain(verb.second_key()).collect(),
            Command::EvalEach { commands, .. } => commands.iter().flat_map(Command::keys).collect(),
            Command::Eval { keys, .. } => keys.to_vec(),
            Command::Get(key)
            | Command::Item(key)
            | Command::Set { key, .. }
            | Command::Increment(key, _)
            | Command::Append(key, _)
            | Command::SetRange(key, ..)
            | Command::GetRange(key, _)
            | Command::Delete(key)
            | Command::Expire(key, _)
            | Command::HashSet(key, _)
            | Command::HashIncrement(key, ..)
            | Command::HashDelete(key, _)
            | Command::HashGetAll(key) => vec![*key],
        }
    }

    /// The database that must be selected for it, if it uses one.
    fn db(&self) -> Option<Db> {
        match self {
            Command::Flush(db) => Some(*db),
            _ => self.keys().first().map(|key| db_of(*key)),
        }
    }

    pub(crate) fn only_reads(&self) -> bool {
        match self {
            Command::Echo(_)
            | Command::Select(_)
            | Command::Get(_)
            | Command::GetRange(..)
            | Command::MultiGet(_)
            | Command::Item(_)
            | Command::Watch(_)
            | Command::HashGetAll(_) => true,
            Command::Collection(_, verb) => verb.only_reads(),
            _ => false,
        }
    }

    /// Whether it may change the item under `key`.
    fn may_change(&self, key: Key) -> bool {
        match self {
            Command::Flush(db) => *db == db_of(key),
            _ => !self.only_reads() && self.keys().contains(&key),
        }
    }
}

impl Transaction {
    /// A transaction without conditions. It selects the databases that its commands need.
    pub(crate) fn new(shape: ReplyShape, commands: impl IntoIterator<Item = Command>) -> Self {
        let mut then = Vec::new();
        let mut selected = None;
        for command in commands {
            if let Some(db) = command.db()
                && selected.replace(db).is_some_and(|before| before != db)
            {
                then.push(Command::Select(db));
            }
            then.push(command);
        }
        let conditions = Vec::new();
        let otherwise = Vec::new();
        Transaction {
            shape,
            conditions,
            then,
            otherwise,
            form: ReplyEncoding::Packed,
            is_logged: false,
        }
    }

    /// One command alone.
    pub(crate) fn single(command: Command) -> Self {
        Transaction::new(ReplyShape::Single, [command])
    }

    /// The commands of both branches.
    pub(crate) fn commands(&self) -> impl Iterator<Item = &Command> {
        self.then.iter().chain(&self.otherwise)
    }

    /// The keys that its conditions and commands name.
    pub(crate) fn keys(&self) -> impl Iterator<Item = Key> {
        let tested = self.conditions.iter().map(|(key, _)| *key);
        tested.chain(self.commands().flat_map(Command::keys))
    }

    /// Whether it may change the item under `key`.
    pub(crate) fn may_change(&self, key: Key) -> bool {
        self.commands().any(|command| command.may_change(key))
    }
}

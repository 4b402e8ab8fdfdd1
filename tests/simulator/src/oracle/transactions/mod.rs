//! Checks transactions, as part of the [witness](super::witness).
//!
//! | transaction | position in the order | requirement at that position |
//! | --- | --- | --- |
//! | its number appears in a log entry | that entry | the model produces the same effects and the same reply |
//! | any other transaction with a reply | the earliest that explains the reply | the model changes no item |
//!
//! The second row covers writes that produce no log entry. If another attempt of such a write takes
//! effect, the first row applies, and the client must have received that attempt's reply.
//!
//! The witness then checks the positions of all operations against real time. This shows that
//! transactions are strictly serializable, both among themselves and with memcached requests.

pub(crate) mod audits;
mod collections;
mod commands;
mod effects;
mod entries;
pub(in crate::oracle) mod series;
#[cfg(test)]
mod tests;
mod watches;

use std::collections::BTreeMap;

use model::item::SCRIPTS_DB;

use super::Violation;
use super::describe::describe;
use super::model::Item;
use super::versions::{LogPoint, Reader, Versions};
use crate::history::{History, Key, Op, OpId, db_of};
use crate::transactions::{Command, Script, Transaction, Value, number_in_tag};
use commands::Store;
use watches::Holds;

pub(super) use effects::{Entry, number_of};
pub(super) use entries::Entries;
pub(super) use watches::Watches;

/// What the transactions of some runs have met with.
#[derive(Clone, Copy, PartialEq, Eq, Default, Debug)]
pub struct Counts {
    /// Entries of transactions that took effect.
    pub applied: u64,
    /// Entries of transactions that had taken effect before.
    pub repeated: u64,
    /// Those of them that another leader had proposed the first time.
    pub repeated_after_failover: u64,
    /// Entries without effect, because their leader had predicted the state wrongly.
    pub outdated: u64,
    /// Changes that keep parts of the old value.
    pub partial_changes: u64,
    /// `EXEC`s that a watched key has aborted.
    pub aborted: u64,
    /// Transactions whose effects took several entries.
    pub series: u64,
    /// Series that never got their last entry.
    pub dropped_series: u64,
    /// Changes of lists, sets, sorted sets and streams, and of hashes that are trees.
    pub collections: u64,
    /// Those that leave a tree of more than one leaf.
    pub trees: u64,
    /// Trees that `RENAME` or `COPY` have passed on without their entries.
    pub moved_trees: u64,
    /// Changes of strings in chunks.
    pub chunked: u64,
    /// Changes of a tree that another one continues.
    pub continued: u64,
    /// Series that change a tree.
    pub tree_series: u64,
}

impl std::ops::AddAssign for Counts {
    fn add_assign(&mut self, other: Counts) {
        self.applied += other.applied;
        self.repeated += other.repeated;
        self.repeated_after_failover += other.repeated_after_failover;
        self.outdated += other.outdated;
        self.partial_changes += other.partial_changes;
        self.aborted += other.aborted;
        self.series += other.series;
        self.dropped_series += other.dropped_series;
        self.collections += other.collections;
        self.trees += other.trees;
        self.chunked += other.chunked;
        self.moved_trees += other.moved_trees;
        self.continued += other.continued;
        self.tree_series += other.tree_series;
    }
}

/// A transaction of a history, with what the witness knows for its check.
#[derive(Clone, Copy)]
pub(super) struct Case<'a> {
    pub(super) history: &'a History,
    pub(super) watches: &'a Watches,
    pub(super) has_memory_limit: bool,
    pub(super) number: OpId,
    pub(super) transaction: &'a Transaction,
}

impl Case<'_> {
    fn op(&self) -> &Op {
        &self.history.ops[self.number as usize]
    }

    fn holds(&self, items: &BTreeMap<Key, Item>, revision: u64) -> Holds {
        self.watches.holds(self.history, (self.op(), self.transaction), items, revision)
    }

    /// Whether this is the reply of a script that has met the memory limit.
    fn is_full(&self, reply: &Value) -> bool {
        self.has_memory_limit && reply.parts().contains(&Value::error("OOM"))
    }

    fn violation(&self, rule: &'static str, what: impl std::fmt::Display) -> Violation {
        Violation::new(rule, format!("{} {what}", describe(self.number, self.op())))
    }

    /// The place of a transaction whose number is in no entry: the first one from `floor` on that
    /// explains the reply `told`.
    pub(super) fn place(
        &self,
        told: &Value,
        versions: &Versions,
        floor: LogPoint,
        reader: Reader,
    ) -> Result<LogPoint, Violation> {
        let first = |from| self.first_place(told, versions, from, reader);
        first(floor).ok_or_else(|| {
            let rule = match number_in_reply(told) {
                Some(_) => "an acknowledged transaction was lost",
                None if *told == Value::Nil && !self.transaction.conditions.is_empty() => {
                    "only a change aborts a WATCH"
                }
                None if first(LogPoint::default()).is_some() => "a stale read",
                None => "no state explains a reply",
            };
            self.violation(rule, format_args!("behind entry {floor}"))
        })
    }

    fn first_place(
        &self,
        told: &Value,
        versions: &Versions,
        floor: LogPoint,
        reader: Reader,
    ) -> Option<LogPoint> {
        let scripts = self.transaction.commands().filter_map(|command| match command {
            Command::Eval { script, .. } => Some(script.key()),
            Command::EvalEach { .. } => Some(Script::Each.key()),
            _ => None,
        });
        let mut keys: Vec<Key> = self.transaction.keys().chain(scripts).collect();
        if keys.contains(&Script::List.key()) {
            keys.extend(versions.keys());
        }
        let last = LogPoint::of(self.op().applied_at_ret);
        let mut places = match (&self.transaction.then[..], told.parts()) {
            // If it has an entry, the time of that entry has come.
            ([Command::Watch(_)], [Value::Integer(revision), ..]) => {
                let revision = revision.cast_unsigned();
                vec![LogPoint::of(revision), LogPoint::time_of(revision + 1)]
            }
            _ => versions.changes(&keys, floor, last).chain([floor, last]).collect(),
        };
        places.sort_unstable();
        places.into_iter().filter(|place| (floor..=last).contains(place)).find(|place| {
            let explains = |items| self.explains(told, items, place.revision());
            versions.views(&keys, *place, reader).any(explains)
        })
    }

    /// Whether the transaction can have this reply on these items, and leave them as they are.
    fn explains(&self, told: &Value, items: BTreeMap<Key, Item>, revision: u64) -> bool {
        let holds = self.holds(&items, revision);
        let store = Store::new(items, revision, 0);
        let gives = |holds| {
            let mut after = store.clone();
            after.is_full = self.is_full(told);
            let reply = after.run(self.transaction, holds);
            // An `EVAL` loads its script even if that fails.
            let is_data = |(key, _): &(&Key, &Item)| db_of(**key) != SCRIPTS_DB;
            reply == *told
                && after.items.iter().filter(is_data).eq(store.items.iter().filter(is_data))
        };
        (holds != Holds::No && gives(true)) || (holds != Holds::Yes && gives(false))
    }
}

/// The number of an operation at the front of a reply with several parts.
fn number_in_reply(reply: &Value) -> Option<OpId> {
    let first = match reply.parts() {
        [Value::Integer(_), Value::Array(replies)] => replies.first()?,
        replies => replies.first()?,
    };
    let Value::Bulk(bytes) = first else { return None };
    number_in_tag(bytes)
}

//! A naive reference model of the keystore, which implements the memcached commands as simply as
//! possible.

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;
use model::item::{Db, ItemType, Marks, SCRIPTS_DB, Stamp};
use model::operation::StoreVerb;
use raft::Index;

use super::rules::Rules;
use super::stored::Stored;
use crate::history::{
    Arithmetic, FLUSH_AFTER_S, HOLDER, Key, OpId, Reply, Write, can_be_lock, db_of, delta_of,
    exptime,
};

/// An item.
#[derive(Clone, PartialEq, Eq, Default, Debug)]
pub(crate) struct Item {
    pub(crate) item_type: ItemType,
    /// That of a collection has its [elements](super::stored::value_of).
    pub(crate) value: Bytes,
    /// The entries of a collection, once they are in the log.
    pub(crate) stored: Option<Stored>,
    pub(crate) flags: u32,
    pub(crate) cas: u64,
    /// The expiry time by the replicated clock; `None` for never.
    pub(crate) deadline_ms: Option<u64>,
    /// Whether it is stale, and whether a client makes a new one.
    pub(crate) marks: Marks,
    /// The last entry that has changed it.
    pub(crate) index: Index,
}

impl Item {
    /// Whether it is a lock, if it has this key.
    pub(crate) fn is_lock(&self, key: Key) -> bool {
        let is_plain = db_of(key) == 0 && self.is_string();
        let has_holder = self.value.ends_with(HOLDER.as_bytes());
        is_plain && can_be_lock(key) && self.deadline_ms.is_some() && has_holder
    }

    /// Its value as servers hold it, or the entries of its tree.
    pub(crate) fn bytes(&self) -> &Bytes {
        self.stored.as_ref().map_or(&self.value, |stored| &stored.packed)
    }

    pub(crate) fn is_tree(&self) -> bool {
        self.stored.as_ref().is_some_and(|stored| stored.is_tree)
    }

    pub(crate) fn is_string(&self) -> bool {
        self.item_type == ItemType::String
    }
}

/// The effect of a write on its key.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(crate) enum Effect {
    Nothing,
    Put {
        value: Bytes,
        flags: u32,
    },
    /// It gets another deadline and keeps its token.
    Expire,
    Remove,
}

/// The reply and the effect of `write`, if the key has the item `old`.
pub(crate) fn step(
    old: Option<(&Bytes, u32)>,
    op: OpId,
    write: &Write,
    cas_matches: bool,
) -> (Reply, Effect) {
    match write {
        Write::Store { verb, value, .. } => store(old, op, *verb, value, cas_matches),
        Write::Delete if old.is_some() => (Reply::Deleted, Effect::Remove),
        Write::Touch { .. } if old.is_some() => (Reply::Touched, Effect::Expire),
        Write::Refresh { .. } if old.is_some() => (Reply::Found, Effect::Expire),
        Write::Invalidate => match old {
            Some((value, flags)) => (Reply::Deleted, Effect::Put { value: value.clone(), flags }),
            None => (Reply::NotFound, Effect::Nothing),
        },
        Write::Delete | Write::Touch { .. } | Write::Refresh { .. } => {
            (Reply::NotFound, Effect::Nothing)
        }
        Write::Flush { later: true } => (Reply::Flushed, Effect::Nothing),
        Write::Flush { later: false } | Write::DeletePrefix => (Reply::Flushed, Effect::Remove),
        Write::Arithmetic { operation } => {
            let Some((value, flags)) = old else { return (Reply::NotFound, Effect::Nothing) };
            let Some(number) = number(value) else {
                return (Reply::NonNumeric, Effect::Nothing);
            };
            let number = match operation {
                Arithmetic::Incr => number.wrapping_add(delta_of(op)),
                Arithmetic::Decr => number.saturating_sub(delta_of(op)),
            };
            let value = Bytes::from(number.to_string());
            (Reply::Number(number), Effect::Put { value, flags })
        }
    }
}

fn store(
    old: Option<(&Bytes, u32)>,
    op: OpId,
    verb: StoreVerb,
    value: &Bytes,
    cas_matches: bool,
) -> (Reply, Effect) {
    let refused = |reply| (reply, Effect::Nothing);
    let (value, flags) = match (verb, old) {
        (StoreVerb::Set, _) | (StoreVerb::Add, None) | (StoreVerb::Replace, Some(_)) => {
            (value.clone(), op)
        }
        (StoreVerb::Append(_), Some((old, flags))) => ([&old[..], value].concat().into(), flags),
        (StoreVerb::Prepend(_), Some((old, flags))) => ([&value[..], old].concat().into(), flags),
        (StoreVerb::Cas(_), Some(_)) if cas_matches => (value.clone(), op),
        (StoreVerb::Cas(_), Some(_)) => return refused(Reply::Exists),
        (StoreVerb::Cas(_), None) => return refused(Reply::NotFound),
        _ => return refused(Reply::NotStored),
    };
    (Reply::Stored, Effect::Put { value, flags })
}

fn number(value: &[u8]) -> Option<u64> {
    let digits = !value.is_empty() && value.iter().all(u8::is_ascii_digit);
    digits.then(|| std::str::from_utf8(value).ok()?.parse().ok()).flatten()
}

/// The first half second at or after `time_ms`.
fn half_second(time_ms: u64) -> u64 {
    time_ms.div_ceil(500) * 500
}

/// The end of `exptime`: the next millisecond, or in format 1 the next half second.
fn deadline(exptime: i64, Stamp { clock_ms, version, .. }: Stamp) -> Option<u64> {
    match u64::try_from(exptime) {
        Ok(0) => None,
        Ok(seconds) if !Rules::of(version).exact_deadlines => {
            Some(half_second(clock_ms + seconds * 1000))
        }
        Ok(seconds) => Some(clock_ms + seconds * 1000 + 1),
        Err(_) => Some(0),
    }
}

/// A whole store.
#[derive(Clone, Default, Debug)]
pub(crate) struct Model {
    pub(crate) items: BTreeMap<Key, Item>,
    /// Number of successful changes, which is the last token.
    pub(crate) cas: u64,
    /// The entry that is being applied.
    pub(crate) applied: Index,
    /// [`Rules::locks_survive_flush`] for the entries so far.
    pub(crate) keeps_locks: bool,
    /// The last entry that has flushed database 0, or deleted a prefix.
    pub(super) cleared: Index,
    /// The time of a later flush.
    flush_at_ms: Option<u64>,
    /// Expired items that a keystore still counts, and until when.
    lingering: BTreeMap<Key, u64>,
}

impl Model {
    /// The number of items that a keystore reports. Scripts do not count.
    pub(crate) fn counted(&self) -> usize {
        self.items.keys().filter(|key| db_of(**key) != SCRIPTS_DB).count() + self.lingering.len()
    }

    /// When an item expires or is flushed.
    pub(crate) fn end_of(&self, key: Key, item: &Item) -> Option<u64> {
        let stays = db_of(key) != 0 || (self.keeps_locks && item.is_lock(key));
        item.deadline_ms.into_iter().chain(self.flush_at_ms.filter(|_| !stays)).min()
    }

    /// Removes items that have expired at `clock_ms`, and returns their keys.
    pub(crate) fn expire(&mut self, clock_ms: u64) -> Vec<Key> {
        let has_ended =
            |key: &Key| self.end_of(*key, &self.items[key]).is_some_and(|at| at <= clock_ms);
        let gone: Vec<Key> = self.items.keys().copied().filter(has_ended).collect();
        let flushes = self.flush_at_ms.take_if(|at| *at <= clock_ms).is_some();
        if flushes {
            self.cleared = self.applied;
        }
        for key in &gone {
            let deadline_ms = self.items.remove(key).and_then(|item| item.deadline_ms);
            self.lingering.insert(*key, deadline_ms.map_or(0, half_second));
        }
        self.lingering
            .retain(|key, until_ms| !(flushes && db_of(*key) == 0) && *until_ms > clock_ms);
        gone
    }

    /// Removes those of `keys` that no entry after `up_to` has changed, and returns their items.
    pub(crate) fn evict(&mut self, up_to: Index, keys: &[Key]) -> Vec<(Key, Item)> {
        let goes = |key: &Key, item: &mut Item| keys.contains(key) && item.index <= up_to;
        self.items.extract_if(.., goes).collect()
    }

    /// Takes the items that a transaction has left, which has changed these keys and databases.
    pub(super) fn replace(
        &mut self,
        items: BTreeMap<Key, Item>,
        changed: &BTreeSet<Key>,
        flushed: &BTreeSet<Db>,
    ) {
        self.items = items;
        self.lingering.retain(|key, _| !changed.contains(key) && !flushed.contains(&db_of(*key)));
        if flushed.contains(&0) {
            (self.flush_at_ms, self.cleared) = (None, self.applied);
        }
    }

    /// Executes `write` at `stamp` and returns its reply.
    pub(crate) fn apply(&mut self, op: OpId, key: Key, write: &Write, stamp: Stamp) -> Reply {
        let old = self.items.get(&key).filter(|item| item.is_string());
        let cas_matches = match (write, old) {
            (Write::Store { verb: StoreVerb::Cas(token), .. }, Some(item)) => item.cas == *token,
            _ => false,
        };
        let deadline_ms = match write {
            Write::Store { verb: StoreVerb::Append(_) | StoreVerb::Prepend(_), .. }
            | Write::Arithmetic { .. }
            | Write::Delete
            | Write::DeletePrefix
            | Write::Flush { .. } => old.and_then(|item| item.deadline_ms),
            Write::Store { exptime, .. } => deadline(*exptime, stamp),
            Write::Touch { ends } | Write::Refresh { ends } => deadline(exptime(op, *ends), stamp),
            Write::Invalidate => deadline(exptime(op, false), stamp),
        };
        let marks = old.map_or_default(|item| item.marks);
        let wins = matches!(write, Write::Refresh { .. }) && marks.stale && !marks.claimed;
        let marks = match write {
            Write::Invalidate => Marks { stale: true, claimed: false },
            Write::Store { .. } => Marks::default(),
            Write::Refresh { .. } => Marks { claimed: marks.claimed || wins, ..marks },
            Write::Touch { .. }
            | Write::Arithmetic { .. }
            | Write::Delete
            | Write::DeletePrefix
            | Write::Flush { .. } => marks,
        };
        let old = old.map(|item| (&item.value, item.flags));
        // `old` has only strings, but a collection also makes an `add` fail.
        let is_taken = self.items.contains_key(&key);
        let (reply, effect) = match write {
            Write::Store { verb: StoreVerb::Add, .. } if is_taken => {
                (Reply::NotStored, Effect::Nothing)
            }
            _ => step(old, op, write, cas_matches),
        };
        match effect {
            Effect::Nothing => {}
            Effect::Put { value, flags } => {
                self.lingering.remove(&key);
                self.cas += 1;
                let cas = self.cas;
                let index = self.applied;
                let item = Item { value, flags, cas, deadline_ms, marks, index, ..Item::default() };
                self.items.insert(key, item);
            }
            Effect::Expire => {
                let is_touch = matches!(write, Write::Touch { .. });
                if let Some(item) = self.items.get_mut(&key)
                    // An `mg` that changes nothing leaves the item alone.
                    && (is_touch || (item.deadline_ms, item.marks) != (deadline_ms, marks))
                {
                    (item.deadline_ms, item.marks, item.index) = (deadline_ms, marks, self.applied);
                }
            }
            Effect::Remove => {
                let keeps_locks = self.keeps_locks && *write != Write::Delete;
                self.items.retain(|other, item| {
                    !write.concerns(key, *other) || (keeps_locks && item.is_lock(*other))
                });
                self.lingering.retain(|other, _| !write.concerns(key, *other));
                if *write != Write::Delete {
                    self.cleared = self.applied;
                }
            }
        }
        if let Write::Flush { later } = write {
            self.flush_at_ms = deadline(FLUSH_AFTER_S, stamp).filter(|_| *later);
        }
        self.expire(stamp.clock_ms);
        if wins { Reply::Won } else { reply }
    }
}

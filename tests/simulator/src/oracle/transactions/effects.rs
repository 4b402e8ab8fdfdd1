//! Compares the effects in a transaction's log entry with those that the reference model computes.

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;
use model::item::{CHANNELS_DB, Db, EventKind, ItemType, SCRIPTS_DB};
use model::transaction::{Base, Edit, Effect, Effects, Put, ReplyShape, Spliced, Swap};
use raft::Index;
use state::command::HOUSEKEEPING_REPLY;

use super::commands::{NEW, Store, add};
use super::watches::Holds;
use super::{Case, number_in_reply};
use crate::history::{Key, OpId, Outcome, db_of, key_in, key_of};
use crate::oracle::model::Item;
use crate::oracle::stored::{Stored, unpack, value_of};
use crate::oracle::swaps::swapped;
use crate::oracle::watchers::Changes;
use crate::oracle::{Model, Violation};
use crate::transactions::{Script, Value, number_in_value};

/// The entry of a transaction, applied to the model's items.
pub(in crate::oracle) struct Entry {
    index: Index,
    clock_ms: u64,
    pub(in crate::oracle) reply: Value,
    /// The items after it.
    pub(in crate::oracle) items: BTreeMap<Key, Item>,
    /// The keys of its changes.
    pub(in crate::oracle) changed: BTreeSet<Key>,
    pub(in crate::oracle) flushed: BTreeSet<Db>,
    /// The cas tokens of its new values.
    tokens: Vec<u64>,
}

fn key_of_effect(effect: &Effect<'_>) -> Option<Key> {
    match effect.db {
        SCRIPTS_DB => {
            Script::ALL.into_iter().find(|it| it.sha().as_bytes() == effect.key).map(Script::key)
        }
        db => Some(key_in(db, key_of(effect.key)?)),
    }
}

/// The number of the operation that an entry is from, if it shows that.
pub(in crate::oracle) fn number_of(entry: &Entry, model: &Model) -> Option<OpId> {
    let key = entry.changed.first();
    let [old, new] = [&model.items, &entry.items].map(|items| items.get(key?));
    match (&entry.reply, new) {
        (Value::Array(_), _) | (_, None) => number_in_reply(&entry.reply),
        (_, Some(new)) if !new.is_string() => {
            let old = old.map_or_default(|old| unpack(&old.value));
            let added = unpack(&new.value).into_iter().filter(|element| !old.contains(element));
            added.flat_map(<[Bytes; 2]>::from).find_map(|word| number_in_value(&word))
        }
        (Value::Ok, Some(new)) => number_in_value(&new.value),
        (Value::Integer(sum), _) => {
            (sum - add(old.map(|old| &old.value), 0).ok()? - 1).try_into().ok()
        }
        _ => None,
    }
}

/// Whether no further change of its item follows.
fn is_final(effect: &Effect<'_>) -> bool {
    !matches!(effect.edit, Edit::Hold | Edit::Splice(Spliced { is_last: false, .. }))
}

/// An item with this value, or with these entries.
fn item_of(item_type: ItemType, stored: Stored) -> Option<Item> {
    let value = match item_type {
        ItemType::String if stored.is_tree => stored.string()?,
        ItemType::String => return Some(Item { value: stored.packed, ..Item::default() }),
        _ => value_of(item_type, stored.elements(item_type)?),
    };
    Some(Item { item_type, value, stored: Some(stored), ..Item::default() })
}

/// The item after an edit, without what its entry gives it. `None` if it cannot be applied.
fn put(old: Option<Item>, put: &Put<'_>) -> Option<Item> {
    let mut packed = old.filter(|old| !old.is_tree()).map_or_default(|old| old.bytes().clone());
    for hunk in put.hunks() {
        let back = &packed[packed.len().checked_sub(hunk.back)?..];
        packed = [packed.get(..hunk.front)?, hunk.middle, back].concat().into();
    }
    Some(Item { flags: put.flags, ..item_of(put.item_type, Stored { packed, is_tree: false })? })
}

/// The tree that an item stands for as the base of splices.
fn base_of(item: &Item) -> Option<Stored> {
    match &item.stored {
        None => Some(Stored::of_string(&item.value)),
        Some(stored) => stored.is_tree.then(|| stored.clone()),
    }
}

/// Like [`put`]. Each of the `held` trees may be used once.
fn splice(old: Option<Item>, spliced: &Spliced<'_>, held: &mut [Option<Stored>]) -> Option<Item> {
    let base = match spliced.base {
        Base::Empty => Stored::default(),
        Base::Own => base_of(&old?)?,
        Base::Held(number) => held.get_mut(number)?.take()?,
    };
    let stored = base.spliced(spliced.splices);
    if !spliced.is_last {
        return Some(Item { stored: Some(stored), ..Item::default() });
    }
    let has_size = stored.packed.len() == spliced.tree_bytes;
    Some(Item { flags: spliced.flags, ..item_of(spliced.item_type, stored).filter(|_| has_size)? })
}

/// The reply in an entry. It may refer to the string that its first change meets, or to that of a
/// key that it names.
fn reply_of(effects: &Effects<'_>, model: &Model) -> Option<Value> {
    if effects.reply == HOUSEKEEPING_REPLY {
        return Some(Value::Ok);
    }
    let (key, rest) = match effects.reply {
        [255, rest @ ..] => (key_of_effect(&effects.iter().next()?)?, rest),
        [254, db, length @ ..128, rest @ ..] => {
            let (key, rest) = rest.split_at_checked((*length).into())?;
            (key_in((*db).into(), key_of(key)?), rest)
        }
        whole => return Value::decode(whole),
    };
    let (offset, rest) = rest.split_first_chunk().filter(|_| effects.guard.is_some())?;
    let (before, after) = rest.split_at_checked(u32::from_le_bytes(*offset) as usize)?;
    let old = model.items.get(&key)?;
    Value::decode(&[before, &old.value, after].concat())
}

impl Entry {
    /// `None` if the entry has what no simulated client can have asked for.
    pub(in crate::oracle) fn new(
        effects: &Effects<'_>,
        model: &Model,
        clock_ms: u64,
    ) -> Option<Self> {
        let index = model.applied;
        let mut items = model.items.clone();
        let flushed: BTreeSet<Db> = effects.flushed().collect();
        items.retain(|key, item| !flushed.contains(&db_of(*key)) || item.is_lock(*key));
        if let Some(swap) = effects.swap() {
            items = swapped(items, swap);
        }
        let mut changed = BTreeSet::new();
        let mut tokens = Vec::new();
        let mut held = Vec::new();
        for effect in effects.iter() {
            // The model has no messages, and no counts of subscribers. Those use up tokens, though.
            if effect.db == CHANNELS_DB {
                if let Edit::Put(Put { token, .. }) | Edit::Splice(Spliced { token, .. }) =
                    effect.edit
                {
                    tokens.push(model.cas + u64::from(token));
                }
                continue;
            }
            let key = key_of_effect(&effect)?;
            let old = items.remove(&key);
            let deadline = |ms: u64| (ms > 0).then_some(ms);
            let mut stamped = |item: Item, token: u32, ms: u64| {
                let cas = model.cas + u64::from(token);
                tokens.extend(is_final(&effect).then_some(cas));
                Some(Item { cas, deadline_ms: deadline(ms), index, ..item })
            };
            let new = match effect.edit {
                Edit::Remove => None,
                Edit::Publish(..) | Edit::Configure(_) | Edit::Swap(_) => old,
                Edit::Deadline(ms) => {
                    old.map(|old| Item { deadline_ms: deadline(ms), index, ..old })
                }
                Edit::Put(it) => stamped(put(old, &it)?, it.token, it.deadline_ms),
                Edit::Hold => {
                    // It also gets the tree of an item that this entry has flushed.
                    held.push(Some(base_of(model.items.get(&key)?)?));
                    old
                }
                Edit::Splice(it) => stamped(splice(old, &it, &mut held)?, it.token, it.deadline_ms),
            };
            changed.extend(is_final(&effect).then_some(key));
            items.extend(new.map(|item| (key, item)));
        }
        let reply = reply_of(effects, model)?;
        Some(Entry { index, clock_ms, reply, items, changed, flushed, tokens })
    }

    /// Whether it changes more than which scripts are loaded.
    pub(in crate::oracle) fn changes_data(&self) -> bool {
        !self.flushed.is_empty() || self.changed.iter().any(|key| db_of(*key) != SCRIPTS_DB)
    }

    /// Runs the transaction on the model's items, and compares. Returns the keys under which it has
    /// stored an item.
    pub(in crate::oracle) fn check(
        &self,
        case: Case<'_>,
        model: &Model,
    ) -> Result<BTreeSet<Key>, Violation> {
        let fail = |rule, what: String| {
            Err(case.violation(rule, format!("as entry {}{what}", self.index)))
        };
        // Earlier transactions of its bundle count, and later ones are not noted yet.
        let holds = case.holds(&model.items, self.index) != Holds::No;
        if !holds && case.transaction.shape == ReplyShape::Exec {
            return fail("a WATCH misses no change", String::new());
        }
        let mut store = Store::new(model.items.clone(), self.index - 1, self.clock_ms);
        store.is_full = case.is_full(&self.reply);
        let reply = store.run(case.transaction, holds);
        if reply != self.reply {
            let what = format!(" has the reply {:?}, the log leads to {reply:?}", self.reply);
            return fail("a transaction reads the state before its entry", what);
        }
        let logged = |key: &Key| {
            let item = self.items.get(key)?.clone();
            Some(if item.cas > model.cas { Item { cas: NEW, stored: None, ..item } } else { item })
        };
        let mut keys = store.items.keys().chain(self.items.keys());
        if let Some(key) = keys.find(|key| logged(key).as_ref() != store.items.get(key)) {
            let logged = logged(key);
            let meant = store.items.get(key);
            return fail(WHOLE, format!(" leaves {logged:?} under k{key}, not {meant:?}"));
        }
        if store.flushed != self.flushed {
            return fail(WHOLE, format!(" empties the databases {:?}", self.flushed));
        }
        if self.tokens.iter().collect::<BTreeSet<_>>().len() < self.tokens.len() {
            return fail("each value has a cas token of its own", format!(": {:?}", self.tokens));
        }
        match &case.op().outcome {
            Outcome::Returned(told) if *told != reply => {
                fail("wrong reply", format!(" had {reply:?}"))
            }
            _ => Ok(store.stored),
        }
    }

    /// Notes its events, in the order of its `effects`. The model has the items before it.
    pub(in crate::oracle) fn note_changes(
        &self,
        effects: &Effects<'_>,
        model: &Model,
        changes: &mut Changes,
    ) {
        self.flushed.iter().for_each(|db| changes.flushed(*db, &model.items));
        effects.swap().into_iter().flat_map(Swap::changed).for_each(|_| changes.left_out());
        for key in effects.iter().filter(is_final).filter_map(|effect| key_of_effect(&effect)) {
            let has_stayed = |old: &&Item| !self.flushed.contains(&db_of(key)) || old.is_lock(key);
            let old = model.items.get(&key).filter(has_stayed);
            changes.changed(key, old, self.items.get(&key), EventKind::Delete);
        }
    }

    /// Makes its changes in the model.
    pub(in crate::oracle) fn apply(self, model: &mut Model) {
        model.cas = self.tokens.into_iter().fold(model.cas, u64::max);
        model.replace(self.items, &self.changed, &self.flushed);
    }
}

const WHOLE: &str = "an entry has all effects of its transaction, and no others";

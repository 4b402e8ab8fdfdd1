//! Compares the entry of a transaction with its meaning.

use std::collections::{BTreeMap, BTreeSet};

use model::operation::{EventKind, Marks, SCRIPTS_DB};
use model::transaction::{Edit, Effect, Effects, Shape};
use raft::Index;

use super::commands::{NEW, Store, add};
use super::watches::Holds;
use super::{Case, number_in_reply};
use crate::history::{Key, OpId, Outcome, db_of, key_in, key_of};
use crate::oracle::model::Item;
use crate::oracle::watchers::Changes;
use crate::oracle::{Model, Violation};
use crate::transactions::{Script, Value, number_in_value};

/// The entry of a transaction, applied to the model's items.
pub(in crate::oracle) struct Entry {
    index: Index,
    clock_ms: u64,
    reply: Value,
    /// The items after it.
    items: BTreeMap<Key, Item>,
    /// The keys of its changes.
    pub(in crate::oracle) changed: BTreeSet<Key>,
    pub(in crate::oracle) flushed: BTreeSet<u8>,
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
    let value = |items: &BTreeMap<Key, Item>| Some(items.get(key?)?.value.clone());
    match &entry.reply {
        Value::Ok => number_in_value(&value(&entry.items)?),
        Value::Integer(sum) => {
            let old = add(value(&model.items).as_ref(), 0).ok()?;
            (sum - old - 1).try_into().ok()
        }
        reply => number_in_reply(reply),
    }
}

impl Entry {
    /// `None` if the entry has what no simulated client can have asked for.
    pub(in crate::oracle) fn new(
        effects: &Effects<'_>,
        model: &Model,
        clock_ms: u64,
    ) -> Option<Self> {
        let (index, mut items) = (model.applied, model.items.clone());
        let flushed: BTreeSet<u8> = effects.flushed().collect();
        items.retain(|key, item| !flushed.contains(&db_of(*key)) || item.is_lock(*key));
        let (mut changed, mut tokens) = (BTreeSet::new(), Vec::new());
        for effect in effects.iter() {
            let key = key_of_effect(&effect)?;
            changed.insert(key);
            let (old, deadline) = (items.remove(&key), |ms: u64| (ms > 0).then_some(ms));
            let new = match effect.edit {
                Edit::Remove => None,
                Edit::Hold | Edit::Splice(_) => return None,
                Edit::Deadline(ms) => {
                    old.map(|old| Item { deadline_ms: deadline(ms), index, ..old })
                }
                Edit::Put(put) => {
                    let old = old.unwrap_or_default().value;
                    let back = &old[old.len().checked_sub(put.back)?..];
                    let value = [old.get(..put.front)?, put.middle, back].concat().into();
                    let (item_type, flags, marks) = (put.item_type, put.flags, Marks::default());
                    let (cas, deadline_ms) =
                        (model.cas + u64::from(put.token), deadline(put.deadline_ms));
                    tokens.push(cas);
                    Some(Item { item_type, value, flags, cas, deadline_ms, marks, index })
                }
            };
            items.extend(new.map(|item| (key, item)));
        }
        let reply = Value::decode(effects.reply)?;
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
        let holds = case.holds(&model.items, self.index - 1) != Holds::No;
        if !holds && case.transaction.shape == Shape::Exec {
            return fail("a WATCH misses no change", String::new());
        }
        let mut store = Store::new(model.items.clone(), self.index - 1, self.clock_ms);
        let reply = store.run(case.transaction, holds);
        if reply != self.reply {
            let what = format!(" has the reply {:?}, the log leads to {reply:?}", self.reply);
            return fail("a transaction reads the state before its entry", what);
        }
        let logged = |key: &Key| {
            let item = self.items.get(key)?.clone();
            Some(Item { cas: if item.cas > model.cas { NEW } else { item.cas }, ..item })
        };
        let mut keys = store.items.keys().chain(self.items.keys());
        if let Some(key) = keys.find(|key| logged(key).as_ref() != store.items.get(key)) {
            let (logged, meant) = (logged(key), store.items.get(key));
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
        for key in effects.iter().filter_map(|effect| key_of_effect(&effect)) {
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

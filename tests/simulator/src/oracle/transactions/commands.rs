//! A minimal reference implementation of the transactions that the simulated clients send. It
//! shares no logic with the production code and does not run Lua.

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;
use model::item::{CACHED_SCRIPT, Db, ItemType, Marks};
use model::transaction::{ReplyEncoding, ReplyShape};
use raft::Index;

use super::collections::{self, set as set_field};
use crate::history::{Key, OpId, db_of, key_name};
use crate::oracle::model::Item;
use crate::oracle::stored::{Element, unpack, value_of};
use crate::transactions::{Command, OVERDRAFT, Script, Transaction, Value, Verb, tag};

/// The cas token of an item that has got a new value. The entry says which token it gets.
pub(super) const NEW: u64 = 0;

const WRONG_TYPE: &str = "WRONGTYPE";

/// The code of an error that drops its whole transaction, also from within a script.
const LIMIT: &str = "STORELIMIT";

/// The commands that a full store refuses.
const ADDING: &str = "APPEND COPY HINCRBY HSET INCRBY LPUSH LSET RPUSH SADD SET SETRANGE SUNIONSTORE \
    XADD ZADD ZINCRBY";

/// The reply to a command, or the code of its error.
type Reply<T = Value> = Result<T, &'static str>;

/// The items that a transaction runs on.
#[derive(Clone, Debug)]
pub(super) struct Store {
    pub(super) items: BTreeMap<Key, Item>,
    /// The keys that it has stored an item under.
    pub(super) stored: BTreeSet<Key>,
    /// The databases that it has emptied.
    pub(super) flushed: BTreeSet<Db>,
    /// Whether the memory limit refuses what its scripts add.
    pub(super) is_full: bool,
    /// The keys whose items had no deadline before it.
    lasting: BTreeSet<Key>,
    /// The last entry before it.
    revision: Index,
    clock_ms: u64,
}

impl Store {
    pub(super) fn new(items: BTreeMap<Key, Item>, revision: Index, clock_ms: u64) -> Self {
        let lasting = items.iter().filter(|(_, item)| item.deadline_ms.is_none());
        let lasting = lasting.map(|(key, _)| *key).collect();
        Store {
            items,
            stored: BTreeSet::new(),
            flushed: BTreeSet::new(),
            is_full: false,
            lasting,
            revision,
            clock_ms,
        }
    }

    /// Runs the branch for conditions that hold, or the other one. Returns the reply.
    pub(super) fn run(&mut self, transaction: &Transaction, holds: bool) -> Value {
        let before = self.clone();
        let commands = if holds { &transaction.then } else { &transaction.otherwise };
        let mut replies = self.execute_all(commands);
        if replies.iter().any(has_limit) {
            *self = before;
            return Value::error(if transaction.form == ReplyEncoding::Packed {
                "ERR"
            } else {
                LIMIT
            });
        }
        let error = replies.iter().find(|reply| matches!(reply, Value::Error(_))).cloned();
        match (transaction.shape, error) {
            (ReplyShape::Single, _) => replies.remove(0),
            (ReplyShape::Exec, _) if holds => Value::Array(replies),
            (ReplyShape::Exec, _) => Value::Nil,
            (ReplyShape::Branch, None) => {
                Value::Array(vec![Value::Integer(holds.into()), Value::Array(replies)])
            }
            (ReplyShape::Branch, Some(error)) => {
                *self = before;
                error
            }
        }
    }

    fn execute(&mut self, command: &Command) -> Reply {
        let bulk = |value: Option<Bytes>| value.map_or(Value::Nil, Value::Bulk);
        Ok(match command {
            Command::Echo(number) => Value::Bulk(tag(*number)),
            Command::Select(_) => Value::Ok,
            Command::Get(key) => bulk(self.string(*key)?),
            Command::MultiGet(keys) => Value::Array(
                keys.iter().map(|key| bulk(self.string(*key).ok().flatten())).collect(),
            ),
            Command::Item(key) => self.items.get(key).map_or(Value::Nil, |item| {
                let texts = [item.item_type.name().into(), item.value.clone()].map(Value::Bulk);
                let numbers = [item.flags.into(), item.cas.cast_signed(), -1].map(Value::Integer);
                Value::Array(texts.into_iter().chain(numbers).collect())
            }),
            Command::Watch(keys) => {
                let exist = keys.iter().map(|key| self.items.contains_key(key).into());
                let numbers = [self.revision.cast_signed()].into_iter().chain(exist);
                Value::Array(numbers.map(Value::Integer).collect())
            }
            Command::Set { key, only_new: true, .. } if self.items.contains_key(key) => Value::Nil,
            Command::Set { key, value, lasts_ms, .. } => {
                self.set(*key, value.clone(), *lasts_ms);
                Value::Ok
            }
            Command::Increment(key, by) => Value::Integer(self.increment(*key, *by)?),
            Command::Append(key, more) => {
                let end = self.string(*key)?.map_or(0, |value| value.len());
                self.set_range(*key, end, more)?
            }
            Command::SetRange(key, at, part) => self.set_range(*key, *at, part)?,
            Command::GetRange(key, [first, last]) => {
                let value = self.string(*key)?.unwrap_or_default();
                Value::Bulk(value.into_iter().take(last + 1).skip(*first).collect())
            }
            Command::Delete(key) => Value::Integer(self.items.remove(key).is_some().into()),
            Command::Expire(key, ms) => {
                let deadline_ms = Some(self.deadline_in(*ms));
                let index = self.revision + 1;
                let item = self.items.get_mut(key);
                let found = item.map(|item| (item.deadline_ms, item.index) = (deadline_ms, index));
                Value::Integer(found.is_some().into())
            }
            Command::Rename(from, to) => {
                let item = self.items.remove(from).ok_or("ERR")?;
                self.put(*to, item);
                Value::Ok
            }
            Command::Copy(from, to) => {
                let copied = self.items.get(from).cloned().map(|item| self.put(*to, item));
                Value::Integer(copied.is_some().into())
            }
            Command::Collection(key, verb) => self.collection(*key, verb)?,
            Command::HashSet(key, new) => self.change_hash(*key, |fields| {
                let before = fields.len();
                new.iter().for_each(|(field, value)| set_field(fields, field, value.clone()));
                Ok(((fields.len() - before) as i64, true))
            })?,
            Command::HashIncrement(key, field, by) => self.change_hash(*key, |fields| {
                let old = fields.iter().find(|(name, _)| name == field);
                let sum = add(old.map(|(_, value)| value), *by)?;
                set_field(fields, field, sum.to_string().into());
                Ok((sum, true))
            })?,
            Command::HashDelete(key, field) => self.change_hash(*key, |fields| {
                let removed = fields.extract_if(.., |(name, _)| name == field).count();
                Ok((removed as i64, removed > 0))
            })?,
            Command::HashGetAll(key) => {
                let fields = self.elements(*key, ItemType::Hash)?.into_iter();
                Value::Array(fields.flat_map(<[Bytes; 2]>::from).map(Value::Bulk).collect())
            }
            Command::Flush(db) => self.flush(*db),
            Command::Eval { script, by_sha, number, keys, amount } => {
                self.find(*script, *by_sha)?;
                tagged(*number, self.script(*script, *keys, *amount)?)
            }
            Command::EvalEach { by_sha, number, commands } => {
                self.find(Script::Each, *by_sha)?;
                tagged(*number, self.call_each(commands))
            }
        })
    }

    fn execute_all(&mut self, commands: &[Command]) -> Vec<Value> {
        commands.iter().map(|it| self.execute(it).unwrap_or_else(Value::error)).collect()
    }

    /// As in Redis, a full store refuses the calls that add data, until the script has made another
    /// write.
    fn call_each(&mut self, commands: &[Command]) -> Vec<Value> {
        let mut refuses = self.is_full;
        let call = |command: &Command| {
            if refuses && ADDING.split(' ').any(|name| command.words()[0] == name) {
                return Value::error("OOM");
            }
            refuses &= command.only_reads();
            self.execute(command).unwrap_or_else(Value::error)
        };
        commands.iter().map(call).collect()
    }

    fn collection(&mut self, key: Key, verb: &Verb) -> Reply {
        let item_type = verb.item_type();
        let second = verb.second_key();
        let mut before = [self.elements(key, item_type)?, Vec::new()];
        let has_no_source = matches!(verb, Verb::Move(_)) && before[0].is_empty();
        if let Some(second) = second.filter(|_| !has_no_source) {
            before[1] = self.elements(second, item_type)?;
        }
        let mut after = before.clone();
        let reply = collections::execute(verb, &mut after).ok_or("ERR")?;
        // As in Redis, these store an item even if it has the same elements as before.
        let are_written =
            [matches!(verb, Verb::SetAt(..) | Verb::Trim(_)), matches!(verb, Verb::Unite(_))];
        if let Verb::Unite(to) = verb {
            self.items.remove(to);
        }
        for (at, (key, elements)) in [key].into_iter().chain(second).zip(after).enumerate() {
            if are_written[at] || elements != before[at] {
                self.put_elements(key, item_type, elements);
            }
        }
        Ok(reply)
    }

    /// `change` returns the number for the reply, and whether it has written.
    fn change_hash(
        &mut self,
        key: Key,
        change: impl FnOnce(&mut Vec<Element>) -> Reply<(i64, bool)>,
    ) -> Reply {
        let mut fields = self.elements(key, ItemType::Hash)?;
        let (number, has_written) = change(&mut fields)?;
        if has_written {
            self.put_elements(key, ItemType::Hash, fields);
        }
        Ok(Value::Integer(number))
    }

    fn flush(&mut self, db: Db) -> Value {
        self.items.retain(|key, item| db_of(*key) != db || item.is_lock(*key));
        // What only this transaction has made a lock is stored anew.
        let items = self.items.iter_mut().filter(|(key, _)| db_of(**key) == db);
        for (key, item) in items.filter(|(key, _)| self.lasting.contains(*key)) {
            item.cas = NEW;
            self.stored.insert(*key);
        }
        self.flushed.insert(db);
        Value::Ok
    }

    /// Loads a script, unless it is called by its SHA-1.
    fn find(&mut self, script: Script, by_sha: bool) -> Reply<()> {
        match (self.items.contains_key(&script.key()), by_sha) {
            (true, _) => {}
            (false, true) => return Err("NOSCRIPT"),
            (false, false) => {
                self.set(script.key(), script.source().into(), None);
                self.items.entry(script.key()).and_modify(|item| item.flags = CACHED_SCRIPT);
            }
        }
        Ok(())
    }

    /// What a script returns after its tag.
    fn script(&mut self, script: Script, [from, to]: [Key; 2], amount: i64) -> Reply<Vec<Value>> {
        Ok(match script {
            Script::Transfer => {
                let balance = add(self.string(from)?.as_ref(), 0)?;
                if balance - amount < -OVERDRAFT {
                    return Ok(vec![Value::Integer(balance)]);
                }
                self.set(from, (balance - amount).to_string().into(), None);
                vec![Value::Integer(balance), Value::Integer(self.increment(to, amount)?)]
            }
            Script::Copy => {
                let value = self.string(from)?;
                match &value {
                    Some(value) => self.set(to, value.clone(), None),
                    None => drop(self.items.remove(&to)),
                }
                vec![Value::Integer(value.map_or(-1, |value| value.len() as i64))]
            }
            Script::Each => unreachable!("it has other arguments"),
            Script::List => {
                let keys = self.items.keys().filter(|key| db_of(**key) == db_of(from));
                let names: BTreeSet<Bytes> = keys.map(|key| key_name(*key)).collect();
                vec![Value::Array(names.into_iter().map(Value::Bulk).collect())]
            }
        })
    }

    fn value(&self, key: Key, item_type: ItemType) -> Reply<Option<Bytes>> {
        match self.items.get(&key) {
            Some(item) if item.item_type != item_type => Err(WRONG_TYPE),
            item => Ok(item.map(|item| item.value.clone())),
        }
    }

    fn string(&self, key: Key) -> Reply<Option<Bytes>> {
        self.value(key, ItemType::String)
    }

    fn elements(&self, key: Key, item_type: ItemType) -> Reply<Vec<Element>> {
        Ok(unpack(&self.value(key, item_type)?.unwrap_or_default()))
    }

    fn put_elements(&mut self, key: Key, item_type: ItemType, elements: Vec<Element>) {
        match elements.is_empty() {
            true => drop(self.items.remove(&key)),
            false => self.change(key, item_type, value_of(item_type, elements)),
        }
    }

    fn set_range(&mut self, key: Key, at: usize, part: &[u8]) -> Reply {
        let mut value = self.string(key)?.unwrap_or_default().to_vec();
        let length = value.len().max(at + part.len());
        value.resize(length, 0);
        value[at..at + part.len()].copy_from_slice(part);
        self.change(key, ItemType::String, value.into());
        Ok(Value::Integer(length as i64))
    }

    fn increment(&mut self, key: Key, by: i64) -> Reply<i64> {
        let sum = add(self.string(key)?.as_ref(), by)?;
        self.change(key, ItemType::String, sum.to_string().into());
        Ok(sum)
    }

    /// An item lives through the last millisecond of its time.
    fn deadline_in(&self, ms: u64) -> u64 {
        self.clock_ms + ms + 1
    }

    fn set(&mut self, key: Key, value: Bytes, lasts_ms: Option<u64>) {
        let deadline_ms = lasts_ms.map(|ms| self.deadline_in(ms));
        self.put(key, Item { value, deadline_ms, ..Item::default() });
    }

    /// Gives an item another value. Its flags and its deadline stay.
    fn change(&mut self, key: Key, item_type: ItemType, value: Bytes) {
        let old = self.items.get(&key).cloned().unwrap_or_default();
        self.put(key, Item { item_type, value, ..old });
    }

    fn put(&mut self, key: Key, item: Item) {
        let index = self.revision + 1;
        let marks = Marks::default();
        self.items.insert(key, Item { cas: NEW, stored: None, index, marks, ..item });
        self.stored.insert(key);
    }
}

fn has_limit(reply: &Value) -> bool {
    match reply {
        Value::Array(parts) => parts.iter().any(has_limit),
        _ => matches!(reply, Value::Error(code) if code == LIMIT),
    }
}

/// The reply of a script.
fn tagged(number: OpId, replies: Vec<Value>) -> Value {
    Value::Array([Value::Bulk(tag(number))].into_iter().chain(replies).collect())
}

/// Adds to a number. No value counts as 0.
pub(super) fn add(value: Option<&Bytes>, by: i64) -> Reply<i64> {
    let number = value.map_or(Some(0), |value| str::from_utf8(value).ok()?.parse::<i64>().ok());
    number.and_then(|number| number.checked_add(by)).ok_or("ERR")
}

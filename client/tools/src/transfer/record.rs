//! The in-memory form of items in transit between stores and files, and the operations that store
//! them.
//!
//! A [`Record`] is either a *plain* item ([`Entry`]), which is a string in database 0 that
//! memcached's meta commands can access, or an [`ExtendedItem`], which needs transactions.
//!
//! A server handles a connection's transactions one at a time, so each transaction carries many
//! items. That is impossible in a spread database, unless the client is pinned to one shard. There,
//! a pipeline has one transaction for each item.

use std::time::{Duration, SystemTime};

use base::os::time::unix_ms;
use client_core::api::cluster::Cluster;
use client_core::api::transaction::{Done, Expiry, Op, Transaction, TransactionError};
use client_core::connection::Value;
use client_core::error::Error;
use model::item::ItemType;

use super::element::{self, DumpedElement};
use super::rule::WriteRule;

/// The maximum number of keys in one transaction. This many keys of the maximum length fit in one.
pub(super) const MAX_TRANSACTION_KEYS: usize = 512;

/// An item, classified by how it is read and written.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(crate) enum Record {
    /// An item accessed with meta commands, which memcached also supports.
    Plain(Entry),
    /// An item accessed with transactions.
    Extended(ExtendedItem),
}

/// An item that may be a collection, belong to any database, and have any key.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(crate) struct ExtendedItem {
    pub(crate) db: u8,
    pub(crate) key: Vec<u8>,
    pub(crate) contents: Contents,
    /// The part of the item that `contents` holds, or `None` if it holds the entire item.
    pub(crate) part: Option<Part>,
    pub(crate) flags: u32,
    /// The expiry time in Unix milliseconds, or `None` if the item never expires.
    pub(crate) expires_ms: Option<u64>,
    /// The item's line number in its file, or 0 if it did not come from a file.
    pub(crate) line: u64,
}

#[derive(Clone, PartialEq, Eq, Debug)]
pub(crate) enum Contents {
    String(Vec<u8>),
    Collection(ItemType, Vec<DumpedElement>),
}

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) struct Part {
    /// The part's number, from 1 to `parts`.
    pub(crate) number: u64,
    pub(crate) parts: u64,
}

impl Contents {
    pub(super) fn item_type(&self) -> ItemType {
        match self {
            Contents::String(_) => ItemType::String,
            Contents::Collection(item_type, _) => *item_type,
        }
    }
}

impl From<Entry> for Record {
    fn from(entry: Entry) -> Self {
        Record::Plain(entry)
    }
}

impl From<Entry> for ExtendedItem {
    fn from(Entry { key, value, flags, expires, line }: Entry) -> Self {
        // Convert to the last millisecond in which the item exists.
        let expires_ms = expires.map(|at| at.saturating_mul(1000).saturating_sub(1));
        let contents = Contents::String(value);
        ExtendedItem { contents, flags, expires_ms, line, ..ExtendedItem::new(0, key) }
    }
}

impl Record {
    pub(crate) fn key(&self) -> &[u8] {
        match self {
            Record::Plain(entry) => &entry.key,
            Record::Extended(item) => &item.key,
        }
    }

    pub(super) fn db(&self) -> u8 {
        match self {
            Record::Plain(_) => 0,
            Record::Extended(item) => item.db,
        }
    }

    pub(super) fn has_expired(&self, now_ms: u64) -> bool {
        match self {
            Record::Plain(entry) => entry.expires.is_some_and(|at| at <= now_ms / 1000),
            Record::Extended(item) => item.has_expired(now_ms),
        }
    }

    /// Returns whether this record is the last or only part of its item.
    pub(crate) fn ends_item(&self) -> bool {
        let Record::Extended(ExtendedItem { part: Some(part), .. }) = self else { return true };
        part.number == part.parts
    }
}

impl ExtendedItem {
    /// Creates an empty string with no flags and no expiry.
    pub(super) fn new(db: u8, key: Vec<u8>) -> Self {
        let contents = Contents::String(Vec::new());
        ExtendedItem { db, key, contents, part: None, flags: 0, expires_ms: None, line: 0 }
    }

    /// Returns the approximate size of the contents.
    pub(super) fn bytes(&self) -> usize {
        match &self.contents {
            Contents::String(value) => value.len(),
            Contents::Collection(_, elements) => elements.iter().map(DumpedElement::bytes).sum(),
        }
    }

    pub(super) fn has_expired(&self, now_ms: u64) -> bool {
        self.expires_ms.is_some_and(|at| at <= now_ms)
    }

    /// Returns when the item disappears, either because it expires or because it is a hash whose
    /// fields all expire.
    pub(super) fn end_ms(&self) -> Option<u64> {
        let Contents::Collection(ItemType::Hash, fields) = &self.contents else {
            return self.expires_ms;
        };
        let last_ms = fields.iter().try_fold(0, |last_ms, field| match field {
            DumpedElement::Field(.., at_ms) => Some(last_ms.max((*at_ms)?)),
            _ => None,
        });
        self.expires_ms.into_iter().chain(last_ms).min()
    }

    pub(super) fn expiry(&self) -> Expiry {
        let at = |ms| SystemTime::UNIX_EPOCH.checked_add(Duration::from_millis(ms));
        self.expires_ms.and_then(at).map_or(Expiry::Never, Expiry::At)
    }

    /// Returns the operations that store the item in the selected database. A string, or a hash
    /// whose fields do not expire, takes a single `item.put`.
    pub(super) fn put(&self) -> Vec<Op> {
        let key = &self.key;
        let expiry = self.expiry();
        let put = |item_type, value: &[u8]| Op::put(key, item_type, value, self.flags, expiry);
        match &self.contents {
            Contents::String(value) => vec![put(ItemType::String, value)],
            Contents::Collection(ItemType::Hash, fields) => {
                let mut packed = Vec::new();
                for text in fields.iter().flat_map(DumpedElement::texts) {
                    model::collections::packing::put_bytes(text, &mut packed);
                }
                let expiries = fields.iter().filter_map(|field| field.separate_command(key));
                [put(ItemType::Hash, &packed)].into_iter().chain(expiries).collect()
            }
            Contents::Collection(item_type, elements) => {
                let mut operations = element::begin(key, *item_type);
                operations.extend(element::add(key, *item_type, elements));
                operations.extend(self.expires_ms.map(|_| Op::touch(key, expiry)));
                operations
            }
        }
    }
}

/// Atomically stores items that belong to one database, and returns whether they were stored. If
/// `rule` protects any of the keys, none is stored.
pub(super) async fn put_all(
    store: &Cluster,
    items: &[ExtendedItem],
    rule: &WriteRule,
) -> Result<bool, TransactionError> {
    let done = store.transact(&put_transaction(items, rule)).await?;
    Ok(record_put(items, rule, &done))
}

/// Like [`put_all`], but stores each item on its own, and returns the result for each.
pub(super) async fn put_separately(
    store: &Cluster,
    items: &[ExtendedItem],
    rule: &WriteRule,
) -> Result<Vec<Result<bool, TransactionError>>, TransactionError> {
    let each = Vec::from_iter(items.chunks(1).map(|item| put_transaction(item, rule)));
    let results = items.chunks(1).zip(store.transact_each(&each).await?);
    Ok(results.map(|(item, done)| Ok(record_put(item, rule, &done?))).collect())
}

fn put_transaction(items: &[ExtendedItem], rule: &WriteRule) -> Transaction {
    let db = items.first().map_or(0, |item| item.db);
    Transaction::in_database(db)
        .when(items.iter().filter_map(|item| rule.condition(db, &item.key)))
        .then(put_each(items))
        .then(rule.stamp())
}

/// Reports the result of a [`put_transaction`] to `rule`, and returns whether the items were stored.
fn record_put(items: &[ExtendedItem], rule: &WriteRule, done: &Done) -> bool {
    let db = items.first().map_or(0, |item| item.db);
    rule.record(db, items.iter().map(|item| &item.key[..]), done);
    done.is_met
}

/// Returns the operations that store items with distinct keys. Strings without flags or expiry
/// share one `MSET`. That is faster, because the leader does not have to look up their keys.
fn put_each(items: &[ExtendedItem]) -> Vec<Op> {
    let mut bare = vec![&b"mset"[..]];
    let mut operations = Vec::new();
    for item in items {
        match item {
            ExtendedItem {
                key,
                contents: Contents::String(value),
                flags: 0,
                expires_ms: None,
                ..
            } => {
                bare.extend([&key[..], value]);
            }
            _ => operations.extend(item.put()),
        }
    }
    operations.extend((bare.len() > 1).then(|| Op::command(bare)));
    operations
}

/// Returns whether each of these keys exists in its database.
pub(super) async fn keys_exist(store: &Cluster, keys: &[(u8, &[u8])]) -> Result<Vec<bool>, Error> {
    let mut found = Vec::with_capacity(keys.len());
    for keys in keys.chunks(MAX_TRANSACTION_KEYS) {
        let exists = |all: Transaction, (db, key): &(u8, &[u8])| {
            all.then([select(*db), Op::command([b"exists", *key])])
        };
        let results = store.transact_parts(0, keys, exists).await?;
        found.extend(results.chunks(2).map(|pair| pair[1].number() == Some(1)));
    }
    Ok(found)
}

/// Returns the operation that selects `db` for the operations after it.
pub(super) fn select(db: u8) -> Op {
    Op::command(["select", &db.to_string()])
}

/// A plain item in transit between stores and files. An item is plain if it is a string in database
/// 0 that memcached's meta commands can access.
#[derive(Clone, PartialEq, Eq, Default, Debug)]
pub struct Entry {
    /// The key, which may contain any bytes.
    pub key: Vec<u8>,
    /// The bytes stored under the key.
    pub value: Vec<u8>,
    /// The item's flags, which the store does not interpret.
    pub flags: u32,
    /// The expiry time as a Unix timestamp, or `None` if the item never expires.
    pub expires: Option<u64>,
    /// The item's line number in its file, or 0 if it did not come from a file.
    pub line: u64,
}

impl From<&Value> for Entry {
    /// Converts a value that was read. Its expiry time is unknown, so `expires` is `None`.
    fn from(found: &Value) -> Self {
        let Value { key, flags, value, .. } = found.clone();
        Entry { key, value, flags, expires: None, line: 0 }
    }
}

/// Returns the current Unix time in seconds.
pub fn now() -> u64 {
    unix_ms() / 1000
}

//! Items of any type and database, on their way between stores and files.
//!
//! A server answers the transactions of a connection one by one. So each carries many items.

use std::time::{Duration, SystemTime};

use model::operation::ItemType;

use super::entry::Entry;
use crate::api::cluster::Cluster;
use crate::api::transaction::{
    Condition, Content, Expiry, Found, Op, Transaction, TransactionError,
};
use crate::error::Error;

/// Most keys in one transaction. So many of the longest ones fit into it.
pub(super) const MOST_KEYS: usize = 512;

/// An item, by the way in which it is read and written.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(crate) enum Record {
    /// By meta commands, which any memcached has.
    Plain(Entry),
    /// By a transaction.
    Extended(Extended),
}

/// An item that may be a hash, be in another database, or have any key.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(crate) struct Extended {
    pub(crate) db: u8,
    pub(crate) key: Vec<u8>,
    pub(crate) content: Content,
    pub(crate) flags: u32,
    /// Expiry in milliseconds since 1970; `None` for never.
    pub(crate) expires_ms: Option<u64>,
    /// The line in its file; 0 if it is not from a file.
    pub(crate) line: u64,
}

impl From<Entry> for Record {
    fn from(entry: Entry) -> Self {
        Record::Plain(entry)
    }
}

impl Record {
    pub(super) fn key(&self) -> &[u8] {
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
            Record::Extended(item) => item.expires_ms.is_some_and(|at| at <= now_ms),
        }
    }
}

impl Extended {
    pub(super) fn of(db: u8, key: Vec<u8>, found: Found) -> Self {
        let since_1970 =
            found.expires.and_then(|at| at.duration_since(SystemTime::UNIX_EPOCH).ok());
        let expires_ms = since_1970.map(|time| time.as_millis() as u64);
        Extended { db, key, content: found.content, flags: found.flags, expires_ms, line: 0 }
    }

    /// The size of its value, or of its fields with their values.
    pub(super) fn bytes(&self) -> usize {
        match &self.content {
            Content::String(value) => value.len(),
            Content::Hash(fields) => {
                fields.iter().map(|(name, value)| name.len() + value.len()).sum()
            }
        }
    }

    /// The operation that stores it in the selected database.
    pub(super) fn put(&self) -> Op {
        let at = |ms| SystemTime::UNIX_EPOCH.checked_add(Duration::from_millis(ms));
        let expiry = self.expires_ms.and_then(at).map_or(Expiry::Never, Expiry::At);
        let put =
            |item_type, value: &[u8]| Op::put(&self.key, item_type, value, self.flags, expiry);
        match &self.content {
            Content::String(value) => put(ItemType::String, value),
            Content::Hash(fields) => {
                let mut packed = Vec::new();
                fields.iter().for_each(|(name, value)| {
                    model::collections::Entry::new(name, value).pack(&mut packed)
                });
                put(ItemType::Hash, &packed)
            }
        }
    }
}

/// Stores items of one database, all or none. With `keep`, it stores none if a key has an item.
/// Returns whether it has stored them.
pub(super) async fn put_all(
    store: &Cluster,
    items: &[Extended],
    keep: bool,
) -> Result<bool, TransactionError> {
    let conditions = items.iter().filter(|_| keep).map(|item| Condition::missing(&item.key));
    let transaction = Transaction::in_database(items.first().map_or(0, |item| item.db))
        .when(conditions)
        .then(items.iter().map(Extended::put));
    Ok(store.transact(&transaction).await?.is_met)
}

/// Whether each of these keys has an item in its database.
pub(super) async fn exist(store: &Cluster, keys: &[(u8, &[u8])]) -> Result<Vec<bool>, Error> {
    let mut found = Vec::with_capacity(keys.len());
    for keys in keys.chunks(MOST_KEYS) {
        let exists = |(db, key): &(u8, &[u8])| [select(*db), Op::command([b"exists", *key])];
        let done = store.transact(&Transaction::new().then(keys.iter().flat_map(exists))).await?;
        found.extend(done.results.chunks(2).map(|pair| pair[1].number() == Some(1)));
    }
    Ok(found)
}

/// The operation after which the others use this database.
pub(super) fn select(db: u8) -> Op {
    Op::command(["select", &db.to_string()])
}

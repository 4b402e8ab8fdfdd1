//! Items of any type and database, on their way between stores and files.

use std::time::{Duration, SystemTime};

use model::operation::ItemType;
use model::transaction::hash;

use super::entry::Entry;
use crate::api::cluster::Cluster;
use crate::api::transaction::{
    Condition, Content, Expiry, Found, Op, Transaction, TransactionError,
};
use crate::error::Error;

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

    pub(super) fn line(&self) -> u64 {
        match self {
            Record::Plain(entry) => entry.line,
            Record::Extended(item) => item.line,
        }
    }

    /// Expiry in seconds since 1970, rounded up.
    pub(super) fn expires(&self) -> Option<u64> {
        match self {
            Record::Plain(entry) => entry.expires,
            Record::Extended(item) => item.expires_ms.map(|ms| ms.div_ceil(1000)),
        }
    }

    pub(super) fn has_expired(&self, now_ms: u64) -> bool {
        match self {
            Record::Plain(entry) => entry.expires.is_some_and(|at| at <= now_ms / 1000),
            Record::Extended(item) => item.expires_ms.is_some_and(|at| at <= now_ms),
        }
    }

    /// The size of its value, or of its fields with their values.
    pub(super) fn bytes(&self) -> usize {
        match self {
            Record::Plain(Entry { value, .. })
            | Record::Extended(Extended { content: Content::String(value), .. }) => value.len(),
            Record::Extended(Extended { content: Content::Hash(fields), .. }) => {
                fields.iter().map(|(name, value)| name.len() + value.len()).sum()
            }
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

    /// The transaction that stores it. With `keep`, its condition is that the key has no item.
    pub(super) fn store(&self, keep: bool) -> Transaction {
        let at = |ms| SystemTime::UNIX_EPOCH.checked_add(Duration::from_millis(ms));
        let expiry = self.expires_ms.and_then(at).map_or(Expiry::Never, Expiry::At);
        let put = |item_type, value| Op::put(&self.key, item_type, value, self.flags, expiry);
        let mut packed = Vec::new();
        let put = match &self.content {
            Content::String(value) => put(ItemType::String, value),
            Content::Hash(fields) => {
                fields.iter().for_each(|(name, value)| hash::put_field(name, value, &mut packed));
                put(ItemType::Hash, &packed)
            }
        };
        let condition = keep.then(|| Condition::missing(&self.key));
        Transaction::in_database(self.db).when(condition).then([put])
    }
}

/// Whether a store can have other items than plain ones.
///
/// # Errors
/// The store cannot be reached.
pub(super) async fn has_transactions(store: &Cluster) -> Result<bool, Error> {
    match store.transact(&Transaction::new()).await {
        Err(TransactionError::Store(error)) if !error.is_refusal() => Err(error),
        result => Ok(result.is_ok()),
    }
}

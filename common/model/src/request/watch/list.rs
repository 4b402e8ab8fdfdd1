//! The items that a watch begins with, page by page.
//!
//! ```text
//! changes.list PREFIX [AFTER]
//! ```
//!
//! The name `CHANGES.list` asks to leave out the values.

use bytes::Bytes;

use super::{MALFORMED, events_of, is_of_format_3, narrow, transaction};
use crate::operation::Events;
use crate::transaction::{Reply, Transaction};

const WITHOUT_VALUES: &[u8] = b"CHANGES.list";

/// Asks for a page of the items of a prefix, of all types.
#[derive(Clone, PartialEq, Eq, Default, Debug)]
pub struct ListItems {
    /// The database.
    pub db: u8,
    /// The prefix.
    pub prefix: Bytes,
    /// The last key of the page before.
    pub after: Option<Bytes>,
    /// Whether the watcher knows only the types of format 3.
    pub is_of_format_3: bool,
    /// Whether only keys and types are wanted. A server of format 3 sends the values all the same.
    pub skips_values: bool,
}

impl ListItems {
    /// The listing that a transaction asks for, within its scope. `None` if it is none.
    pub fn of(transaction: &Transaction) -> Option<Result<ListItems, Reply>> {
        let words = transaction.watch("changes.list")?;
        let is_of_format_3 = is_of_format_3(words);
        let skips_values = { words }.next() == Some(WITHOUT_VALUES);
        let mut words = words.skip(1);
        let (prefix, after) = (words.next(), words.next().map(Bytes::copy_from_slice));
        let prefix = prefix.filter(|_| words.next().is_none()).ok_or(MALFORMED);
        let prefix = prefix.and_then(|prefix| narrow(prefix, &transaction.scope));
        Some(prefix.map(|prefix| ListItems {
            db: transaction.parts().db,
            prefix,
            after,
            is_of_format_3,
            skips_values,
        }))
    }

    /// The transaction that asks for it.
    ///
    /// # Errors
    /// The reply if the prefix is far beyond its limit.
    pub fn transaction(&self) -> Result<Transaction, Reply> {
        let name = match self {
            ListItems { is_of_format_3: true, .. } => b"changes.list",
            ListItems { skips_values: true, .. } => WITHOUT_VALUES,
            ListItems { .. } => b"CHANGES.LIST",
        };
        let mut words = vec![name, &self.prefix];
        words.extend(self.after.as_deref());
        transaction(self.db, &words)
    }
}

/// The answer to [`ListItems`].
#[derive(Clone, PartialEq, Eq, Default, Debug)]
pub struct Page {
    /// The encoded items: see [`Page::items`].
    pub encoded: Bytes,
    /// The items are those after this entry of the log.
    pub revision: u64,
    /// Whether there are items after the last one.
    pub has_more: bool,
}

impl Page {
    /// A `set` for each item, in the order of the keys. Their ids are the end of the page's revision.
    pub fn items(&self) -> Events<'_> {
        Events(&self.encoded)
    }

    /// The page as a reply.
    pub fn into_reply(self) -> Reply {
        let Page { encoded, revision, has_more } = self;
        Reply::Array(vec![Reply::Bulk(encoded), Reply::count(revision), Reply::Boolean(has_more)])
    }

    /// Reads a reply. `None` if it is an error, or malformed.
    pub fn of(reply: &Reply) -> Option<Page> {
        let Reply::Array(parts) = reply else { return None };
        let [items, Reply::Integer(revision), Reply::Boolean(has_more), ..] = &parts[..] else {
            return None;
        };
        let (encoded, revision) = (events_of(items)?, u64::try_from(*revision).ok()?);
        Some(Page { encoded, revision, has_more: *has_more })
    }
}

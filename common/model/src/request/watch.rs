//! Watches. A watch is a repeated [poll](super::poll), so no node keeps state for it in between.
//!
//! ```text
//! Poll: "app/" after 41-0, wait 20 s  ->  any server: events 44-0, 44-1; through the end of 45
//! Poll: "app/" after the end of 45    ->  the same server, or after a failure another one
//! ```
//!
//! A server first confirms a poll like any read, so its history has all that was acknowledged before.
//! To list and then follow, a client asks for [`Page`]s of items, and applies the events since the
//! first page to them. Once it is past the last page's revision, it has the items of one revision.
//!
//! One event of an unknown type spoils a whole reply. So a watcher gets only
//! [what it knows](crate::operation::Event::in_format).

use bytes::{Bytes, BytesMut};

use crate::commands::NO_PERMISSION;
use crate::limits::{DEFAULT_MAX_VALUE_BYTES, MAX_PREFIX_BYTES};
use crate::operation::{EventFormat, Events};
use crate::transaction::{Reply, ReplyForm, Scope, Transaction, put_single};

pub(super) const MALFORMED: Reply = Reply::fixed_error("ERR the request of a watch is malformed");

/// Asks for a page of the items of a prefix, of all types.
#[derive(Clone, PartialEq, Eq, Default, Debug)]
pub struct ListItems {
    /// The database.
    pub db: u8,
    /// The prefix.
    pub prefix: Bytes,
    /// The last key of the page before.
    pub after: Option<Bytes>,
    /// The events that the watcher can read.
    pub format: EventFormat,
    /// Whether only keys and types are wanted. A server of format 3 sends the values all the same.
    pub skips_values: bool,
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

/// The part of a prefix that a client with this scope may watch.
///
/// # Errors
/// The reply if there is none.
pub fn narrow(prefix: &[u8], scope: &Scope) -> Result<Bytes, Reply> {
    if prefix.len() > MAX_PREFIX_BYTES {
        return Err(Reply::error(format!(
            "ERR the prefix is too long: it may have {MAX_PREFIX_BYTES} bytes"
        )));
    }
    scope.narrow(prefix).map(Bytes::copy_from_slice).ok_or(NO_PERMISSION)
}

/// # Errors
/// The reply if the words exceed the limits of a transaction.
pub(super) fn transaction(db: u8, words: &[&[u8]]) -> Result<Transaction, Reply> {
    let mut body = BytesMut::new();
    put_single(db, words.iter().copied(), &mut body);
    Transaction::new(body.freeze(), ReplyForm::Packed, DEFAULT_MAX_VALUE_BYTES)
        .map_err(|why| Reply::error(format!("ERR {why}")))
}

pub(super) fn events_of(reply: &Reply) -> Option<Bytes> {
    let Reply::Bulk(bytes) = reply else { return None };
    Events(bytes).are_whole().then(|| bytes.clone())
}

//! Watches, with which a client follows the changes to all keys with certain prefixes. A watch is a
//! sequence of [polls](super::poll), so no node keeps state for it between polls. A *revision*
//! identifies the log entry that made a change, and `44-1` is event 1 of revision 44.
//!
//! ```text
//! client: poll for "app/" after 41-0, waiting up to 20 s
//! server: events 44-0 and 44-1, and there are no others up to the end of revision 45
//! client: poll for "app/" after the end of revision 45 (at another server if the first failed)
//! ```
//!
//! A server first confirms a poll like any other read, so its history includes every write that was
//! acknowledged before the poll. To list items and then follow their changes, a client requests
//! [`Page`]s of items and applies all events since the first page to them. Once it has passed the
//! last page's revision, it has a consistent view of a single revision.

use bytes::{Bytes, BytesMut};

use crate::commands::NO_PERMISSION;
use crate::item::Events;
use crate::limits::{DEFAULT_MAX_VALUE_BYTES, MAX_PREFIX_BYTES};
use crate::transaction::{Reply, ReplyEncoding, Scope, Transaction, put_single};

pub(super) const MALFORMED: Reply = Reply::static_error("ERR the request of a watch is malformed");

/// A request for one page of the items with a key prefix, regardless of their types.
#[derive(Clone, PartialEq, Eq, Default, Debug)]
pub struct ListItems {
    /// The database to list.
    pub db: u8,
    /// The prefix of the keys to list.
    pub prefix: Bytes,
    /// The last key of the previous page.
    pub after: Option<Bytes>,
    /// Whether only keys and types are requested.
    pub skips_values: bool,
}

/// The answer to [`ListItems`].
#[derive(Clone, PartialEq, Eq, Default, Debug)]
pub struct Page {
    /// The encoded items. Use [`Page::items`] to iterate over them.
    pub encoded: Bytes,
    /// The revision as of which the items were read.
    pub revision: u64,
    /// Whether more items follow this page.
    pub has_more: bool,
}

impl Page {
    /// Returns a `set` event for each item, in key order. Each event's ID is the end of the page's
    /// revision.
    pub fn items(&self) -> Events<'_> {
        Events(&self.encoded)
    }

    /// Converts the page to a reply.
    pub fn into_reply(self) -> Reply {
        let Page { encoded, revision, has_more } = self;
        Reply::Array(vec![Reply::Bulk(encoded), Reply::count(revision), Reply::Boolean(has_more)])
    }

    /// Decodes a reply. Returns `None` if it is an error or is malformed.
    pub fn from_reply(reply: &Reply) -> Option<Page> {
        let Reply::Array(parts) = reply else { return None };
        let [items, Reply::Integer(revision), Reply::Boolean(has_more), ..] = &parts[..] else {
            return None;
        };
        let encoded = decode_events(items)?;
        let revision = u64::try_from(*revision).ok()?;
        Some(Page { encoded, revision, has_more: *has_more })
    }
}

/// Narrows `prefix` to the keys that a client with `scope` may watch.
///
/// # Errors
/// Returns an error reply if the prefix is too long or the client may watch none of its keys.
pub fn narrow_prefix(prefix: &[u8], scope: &Scope) -> Result<Bytes, Reply> {
    if prefix.len() > MAX_PREFIX_BYTES {
        return Err(Reply::error(format!(
            "ERR the prefix is too long: it may have {MAX_PREFIX_BYTES} bytes"
        )));
    }
    scope.narrow_prefix(prefix).map(Bytes::copy_from_slice).ok_or(NO_PERMISSION)
}

/// Builds a transaction with a single command and a packed reply.
///
/// # Errors
/// Returns an error reply if the command exceeds the limits of a transaction.
pub(super) fn transaction(db: u8, args: &[&[u8]]) -> Result<Transaction, Reply> {
    let mut body = BytesMut::new();
    put_single(db, args.iter().copied(), &mut body);
    Transaction::new(body.freeze(), ReplyEncoding::Packed, DEFAULT_MAX_VALUE_BYTES)
        .map_err(|error| Reply::error(format!("ERR {error}")))
}

/// Returns the encoded events in a bulk reply, or `None` if any of them is malformed.
pub(super) fn decode_events(reply: &Reply) -> Option<Bytes> {
    let Reply::Bulk(bytes) = reply else { return None };
    Events(bytes).are_whole().then(|| bytes.clone())
}

//! Watches. A watch is a repeated long poll, so no node keeps state for it between two requests.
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
//! Both requests are transactions of one internal command, which a server answers in steps.
//!
//! One event of an unknown type spoils a whole reply for a watcher of format 3. So later watchers write
//! the command's name in upper case, which servers of any format accept. Those that do not get only
//! [what they know](crate::operation::Event::in_format_3).

mod list;
mod poll;
#[cfg(test)]
mod tests;

use bytes::{Bytes, BytesMut};

use crate::commands::NO_PERMISSION;
use crate::limits::{DEFAULT_MAX_VALUE_BYTES, MAX_LONG_KEY_BYTES};
use crate::operation::{EventId, Events};
use crate::transaction::{Reply, ReplyForm, Scope, Transaction, Words, put_single};

pub use list::{ListItems, Page};
pub use poll::{Poll, Polled, TooOld};

const MALFORMED: Reply = Reply::fixed_error("ERR the request of a watch is malformed");

/// The part of a prefix that a client with this scope may watch.
///
/// # Errors
/// The reply if there is none.
pub fn narrow(prefix: &[u8], scope: &Scope) -> Result<Bytes, Reply> {
    if prefix.len() > MAX_LONG_KEY_BYTES {
        return Err(Reply::error(format!(
            "ERR the prefix is too long: a key has at most {MAX_LONG_KEY_BYTES} bytes"
        )));
    }
    scope.narrow(prefix).map(Bytes::copy_from_slice).ok_or(NO_PERMISSION)
}

/// Whether a watcher of format 3 has sent these words.
fn is_of_format_3(mut words: Words<'_>) -> bool {
    words.next().is_some_and(|name| name.starts_with(b"c"))
}

/// # Errors
/// The reply if the words exceed the limits of a transaction.
fn transaction(db: u8, words: &[&[u8]]) -> Result<Transaction, Reply> {
    let mut body = BytesMut::new();
    put_single(db, words.iter().copied(), &mut body);
    Transaction::new(body.freeze(), ReplyForm::Packed, DEFAULT_MAX_VALUE_BYTES)
        .map_err(|why| Reply::error(format!("ERR {why}")))
}

/// An id as a part of a reply.
fn id_reply(id: EventId) -> Reply {
    Reply::bulk([&id.revision.to_le_bytes()[..], &id.number.to_le_bytes()].concat())
}

fn id_of(reply: &Reply) -> Option<EventId> {
    let Reply::Bulk(bytes) = reply else { return None };
    let (revision, number) = bytes.split_first_chunk()?;
    let number = u32::from_le_bytes(number.try_into().ok()?);
    Some(EventId { revision: u64::from_le_bytes(*revision), number })
}

fn events_of(reply: &Reply) -> Option<Bytes> {
    let Reply::Bulk(bytes) = reply else { return None };
    Events(bytes).are_whole().then(|| bytes.clone())
}

//! The stream type: entries with ascending ids, and the consumer groups that read them.
//!
//! A stream is stored as one collection of key-value entries, sorted by key. The packed and the
//! tree form have the same layout. In the table, 0 to 4 and the letters are literal bytes. The `id`
//! module describes how numbers and ids are encoded.
//!
//! | key | value |
//! | --- | --- |
//! | 0, `M`, producer, message | the id of the entry that was added for the message |
//! | 0, `P`, producer, that id, message | empty |
//! | 0, `T`, that id, producer, message | empty |
//! | 1, group name | group number, last delivered id, entries read + 1 (0 if unknown), \[1\] |
//! | 2, group number, `C`, consumer name | consumer number, seen time, active time + 1 (or 0) |
//! | 2, group number, `N`, consumer number | consumer name |
//! | 2, group number, `O`, consumer number, pending id | empty |
//! | 2, group number, `P`, pending id | consumer number, delivery time, delivery count, \[order\] |
//! | 2, group number, `T`, delivery time + 1, order, pending id | empty |
//! | 3 | the common field names, taken from the last entry that was added to an empty stream |
//! | 4 | the header, which even an empty stream has (see `log`) |
//! | entry id | the entry's `fields` |
//!
//! The keys that start with 0 (see `producers`), the `T` keys of a group (see `delivery_order`) and
//! the parts in brackets exist only from format 8 on. A producer's name is preceded by its length.
//!
//! The entries come last, directly after the header. Adding an entry is therefore a single splice
//! at the end, and trimming is a single splice that also replaces the header.

mod delivery_order;
mod groups;
mod id;
mod log;
mod pages;
mod producers;
#[cfg(test)]
mod tests;

use crate::entry::Entry;
use groups::{CONSUMERS, GROUP_DATA, GROUPS, PENDING};
use id::take_ordered;
use log::{HEADER, NAMES};
use producers::RECEIPTS;

pub use groups::{Consumer, Group, Pending};
pub use id::StreamId;
pub use log::{Stream, StreamEntry};
pub use producers::{Idempotency, Receipt};

/// One decoded entry of a stream's underlying collection.
#[derive(Clone, Copy, Debug)]
pub enum StreamPart<'a> {
    /// The encoded field names that most entries share.
    CommonNames(&'a [u8]),
    /// An entry.
    Entry(StreamEntry<'a>),
    /// A group, with its name.
    Group(&'a [u8], Group),
    /// A consumer of some group, with its name.
    Consumer(&'a [u8], Consumer),
    /// An entry that is pending in some group.
    Pending(Pending),
    /// The receipt for a message of an idempotent producer.
    Receipt(Receipt<'a>),
}

impl<'a> StreamPart<'a> {
    /// Decodes an entry of the underlying collection. Returns `None` for the header and for index
    /// entries. Pass an empty `common_names` if they are not known.
    pub fn decode(Entry { key, value }: Entry<'a>, common_names: &'a [u8]) -> Option<Self> {
        match key {
            HEADER => None,
            NAMES => Some(StreamPart::CommonNames(value)),
            [RECEIPTS, ..] => Receipt::decode(key).map(StreamPart::Receipt),
            [GROUPS, name @ ..] => Some(StreamPart::Group(name, Group::decode(value))),
            [GROUP_DATA, rest @ ..] => {
                let mut rest = rest;
                take_ordered(&mut rest);
                match rest {
                    [CONSUMERS, name @ ..] => {
                        Some(StreamPart::Consumer(name, Consumer::decode(value)))
                    }
                    [PENDING, id @ ..] => {
                        Some(StreamPart::Pending(Pending::decode(StreamId::decode(id), value)))
                    }
                    _ => None,
                }
            }
            id => {
                let id = StreamId::decode(id);
                Some(StreamPart::Entry(StreamEntry { id, common_names, encoded: value }))
            }
        }
    }
}

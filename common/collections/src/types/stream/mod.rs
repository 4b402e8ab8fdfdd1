//! A stream: entries with rising ids, and the consumer groups that read them.
//!
//! Both forms are sorted by key, and have the same sections. `id` has the form of numbers and ids.
//!
//! | key | value |
//! | --- | --- |
//! | 1, a group's name | its number, its last delivered id, its entries read + 1 or 0 |
//! | 2, a group's number, then: | |
//! | … `C`, a consumer's name | its number, when it was seen, when it was active + 1 or 0 |
//! | … `N`, a consumer's number | its name |
//! | … `O`, a consumer's number, a pending id | nothing |
//! | … `P`, a pending id | its consumer's number, the time of its delivery, its deliveries |
//! | 3 | the common names of `fields`: those of the last entry that found the stream empty |
//! | 4 | the header, which even an empty stream has: see `log` |
//! | an id | the `fields` of its entry |
//!
//! The entries come last, right after the header. So adding one is one splice at the end, and
//! trimming is one splice that also replaces the header.

mod groups;
mod id;
mod log;
#[cfg(test)]
mod tests;

use crate::entry::Entry;
use groups::{CONSUMERS, GROUPS, OF_GROUP, PENDING};
use id::take_ordered;
use log::{HEADER, NAMES};

pub use groups::{Consumer, Group, Pending};
pub use id::StreamId;
pub use log::{Stream, StreamEntry};

/// A part of a stream.
#[derive(Clone, Copy, Debug)]
pub enum StreamPart<'a> {
    /// The names that most entries have, as they are stored.
    CommonNames(&'a [u8]),
    /// An entry.
    Entry(StreamEntry<'a>),
    /// A group, with its name.
    Group(&'a [u8], Group),
    /// A consumer of some group, with its name.
    Consumer(&'a [u8], Consumer),
    /// An entry that is pending in some group.
    Pending(Pending),
}

impl<'a> StreamPart<'a> {
    /// The part that this is. `None` for the header and the indexes. `common_names` is empty if
    /// they are not known.
    pub fn of(Entry { key, value }: Entry<'a>, common_names: &'a [u8]) -> Option<Self> {
        match key {
            HEADER => None,
            NAMES => Some(StreamPart::CommonNames(value)),
            [GROUPS, name @ ..] => Some(StreamPart::Group(name, Group::decode(value))),
            [OF_GROUP, rest @ ..] => {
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

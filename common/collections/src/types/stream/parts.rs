//! What a single entry of a stream's collection stands for. The log holds such entries.

use super::fields::StreamEntry;
use super::groups::{CONSUMERS, Consumer, GROUPS, Group, OF_GROUP, PENDING, Pending};
use super::id::{StreamId, take_ordered};
use super::log::{HEADER, NAMES};
use crate::entry::Entry;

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

//! A common representation of the elements of all collection types. It is used where a value is
//! handled one element at a time: in RDB files, in pages, and when files are printed.

use super::stream::{Idempotency, Receipt, StreamId};

/// One element of a value. Times are in milliseconds.
#[derive(Clone, Copy, PartialEq, Debug)]
pub enum Element<'a> {
    /// A string, or an element of a list or a set.
    Member(&'a [u8]),
    /// A member with its score, which is never NaN.
    Scored(&'a [u8], f64),
    /// A hash field with its value and its expiry time.
    Field(&'a [u8], &'a [u8], Option<u64>),
    /// A stream entry with at least one name-value pair. Its id is greater than those of all
    /// earlier entries.
    Entry(StreamId, &'a [[&'a [u8]; 2]]),
    /// A consumer group.
    Group {
        /// The group's name.
        name: &'a [u8],
        /// The id of the last entry delivered to the group.
        last_id: StreamId,
        /// The number of entries that the group has read, if known.
        entries_read: Option<u64>,
    },
    /// A consumer. It follows the element for its group.
    Consumer {
        /// The name of the consumer's group.
        group: &'a [u8],
        /// The consumer's name.
        name: &'a [u8],
        /// The time at which the consumer last asked for entries.
        seen_ms: u64,
        /// The time at which the consumer last received an entry.
        active_ms: Option<u64>,
    },
    /// An entry that is pending for a consumer. It follows the element for that consumer.
    Pending {
        /// The name of the group.
        group: &'a [u8],
        /// The name of the consumer.
        consumer: &'a [u8],
        /// The id of the entry, which may have been deleted since.
        id: StreamId,
        /// The time of the entry's last delivery.
        delivered_ms: u64,
        /// The number of times the entry has been delivered.
        deliveries: u64,
    },
    /// An entry that is pending without an owner. It follows the element for its group.
    Released {
        /// The name of the group.
        group: &'a [u8],
        /// The id of the entry, which may have been deleted since.
        id: StreamId,
        /// The number of times the entry has been delivered.
        deliveries: u64,
        /// A number that is higher for entries that were released later.
        order: u64,
    },
    /// The receipt for a message of an idempotent producer.
    Receipt(Receipt<'a>),
    /// A stream's limits and counters for idempotent producers. It follows the receipts.
    Idempotency(Idempotency),
    /// A stream's metadata about its history, including entries that have been removed.
    Past {
        /// The stream's last id. No entry has a higher id.
        last_id: StreamId,
        /// The number of entries ever added, which is at least the current number of entries.
        entries_added: u64,
        /// The highest id that was deleted, which is at most `last_id`.
        max_deleted_id: StreamId,
    },
}

impl<'a> Element<'a> {
    /// Returns the bytes of each element, or `None` unless all are [members](Element::Member).
    pub(super) fn members(elements: &[Self]) -> Option<Vec<&'a [u8]>> {
        let member = |element: &Self| match *element {
            Element::Member(member) => Some(member),
            _ => None,
        };
        elements.iter().map(member).collect()
    }

    /// Calls `each` with every name and value in the element.
    pub fn for_each_string(&self, mut each: impl FnMut(&[u8])) {
        match *self {
            Element::Member(name)
            | Element::Scored(name, _)
            | Element::Group { name, .. }
            | Element::Consumer { name, .. } => each(name),
            Element::Field(name, value, _) => [name, value].into_iter().for_each(each),
            Element::Entry(_, fields) => fields.as_flattened().iter().copied().for_each(each),
            Element::Receipt(it) => [it.producer, it.message].into_iter().for_each(each),
            Element::Pending { .. }
            | Element::Released { .. }
            | Element::Idempotency(_)
            | Element::Past { .. } => {}
        }
    }
}

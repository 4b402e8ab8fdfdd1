//! The elements of all types, as RDB files, pages and printed files have them.

use super::stream::StreamId;

/// One element of a value. Times are in milliseconds.
#[derive(Clone, Copy, PartialEq, Debug)]
pub enum Element<'a> {
    /// A string, or an element of a list or a set.
    Member(&'a [u8]),
    /// A member with its score, which is never NaN.
    Scored(&'a [u8], f64),
    /// A field with its value and its expiry.
    Field(&'a [u8], &'a [u8], Option<u64>),
    /// An entry with at least one name and value. Its id is above all earlier ones.
    Entry(StreamId, &'a [[&'a [u8]; 2]]),
    /// A consumer group.
    Group {
        /// Its name.
        name: &'a [u8],
        /// The last id that it has got.
        last_id: StreamId,
        /// How many entries it has read, if that is known.
        entries_read: Option<u64>,
    },
    /// A consumer. It comes after its group.
    Consumer {
        /// The name of that group.
        group: &'a [u8],
        /// Its name.
        name: &'a [u8],
        /// When it last asked for entries.
        seen_ms: u64,
        /// When it last got one.
        active_ms: Option<u64>,
    },
    /// An entry that is pending for a consumer. It comes after that.
    Pending {
        /// The name of the group.
        group: &'a [u8],
        /// The name of the consumer.
        consumer: &'a [u8],
        /// The id of the entry, which may be gone.
        id: StreamId,
        /// When it was last delivered.
        delivered_ms: u64,
        /// How often it was delivered.
        deliveries: u64,
    },
    /// What a stream knows about the entries that are gone.
    Past {
        /// No entry has a higher id.
        last_id: StreamId,
        /// At least the number of entries.
        entries_added: u64,
        /// At most the last id.
        max_deleted_id: StreamId,
    },
}

impl Element<'_> {
    /// Calls `each` with its names and values.
    pub fn for_each_text(&self, mut each: impl FnMut(&[u8])) {
        match *self {
            Element::Member(name)
            | Element::Scored(name, _)
            | Element::Group { name, .. }
            | Element::Consumer { name, .. } => each(name),
            Element::Field(name, value, _) => [name, value].into_iter().for_each(each),
            Element::Entry(_, fields) => fields.as_flattened().iter().copied().for_each(each),
            Element::Pending { .. } | Element::Past { .. } => {}
        }
    }
}

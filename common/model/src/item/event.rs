//! Events, which describe the changes that log entries have made to items.
//!
//! The change history, the keystore file and replies to watches use this encoding:
//!
//! ```text
//! event  kind:u8 db:u8 type:u8 key_bytes:u16 value_bytes:u32 revision:u64 number:u32
//!        flags:u32 cas:u64 deadline_ms:u64 key value
//! ```
//!
//! Integers are little-endian. Since format 5, the top bit of `type` is [`Event::omits_value`].
//! Since format 7, the top bit of `kind` is the 17th bit of `key_bytes`.

use std::fmt;

use super::view::ItemType;

/// The name of the cluster setting that holds the difference between revisions and log indexes. It
/// is not set by operators, but when a cluster is restored or recovered. The arrival of a database
/// at a shard can raise the difference [further](crate::settings::ClusterSettings::revision_offset).
pub const REVISION_OFFSET: &str = "revision-offset";

/// A position in the sequence of all events, formatted as `REVISION-NUMBER`.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Default, Debug)]
pub struct EventId {
    /// The index of a log entry plus the cluster's [offset](REVISION_OFFSET).
    pub revision: u64,
    /// The zero-based index of the event among all events of that entry, regardless of their keys.
    pub number: u32,
}

impl EventId {
    /// Returns the position after all events of `revision`.
    pub const fn end_of(revision: u64) -> Self {
        EventId { revision, number: u32::MAX }
    }

    /// Returns the newest revision that is certain to have no events after this position.
    pub fn whole_revision(self) -> u64 {
        self.revision.saturating_sub(u64::from(self.number != u32::MAX))
    }

    /// Parses `REVISION-NUMBER`, or `REVISION` for [the end of that revision](EventId::end_of).
    pub fn parse(text: &[u8]) -> Option<Self> {
        let number = |digits: &str| {
            digits.bytes().all(|byte| byte.is_ascii_digit()).then(|| digits.parse::<u64>().ok())?
        };
        let text = str::from_utf8(text).ok()?;
        let (revision, within) = text.split_once('-').map_or((text, None), |(a, b)| (a, Some(b)));
        let within = within.map_or(Some(u64::MAX), number)?;
        Some(EventId { revision: number(revision)?, number: within.try_into().unwrap_or(u32::MAX) })
    }
}

impl fmt::Display for EventId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}-{}", self.revision, self.number)
    }
}

/// The kind of change that an event reports.
#[derive(Clone, Copy, PartialEq, Eq, Default, Debug)]
pub enum EventKind {
    /// An item was stored under the key, by any command.
    #[default]
    Set,
    /// The item's deadline changed, but its value did not.
    Deadline,
    /// A client removed the item.
    Delete,
    /// The item expired.
    Expire,
    /// The item was evicted to free memory.
    Evict,
    /// All items in the database were removed. Each surviving lock gets a `Set` event in the same
    /// revision.
    Flush,
    /// All items whose keys start with the event's key were removed. Locks survive, as with
    /// `Flush`.
    DeletePrefix,
}

impl EventKind {
    /// All kinds, indexed by their codes.
    const ALL: [EventKind; 7] = [
        EventKind::Set,
        EventKind::Deadline,
        EventKind::Delete,
        EventKind::Expire,
        EventKind::Evict,
        EventKind::Flush,
        EventKind::DeletePrefix,
    ];

    /// Returns the name that is shown to clients and operators.
    pub fn name(self) -> &'static str {
        match self {
            EventKind::Set => "set",
            EventKind::Deadline => "deadline",
            EventKind::Delete => "delete",
            EventKind::Expire => "expire",
            EventKind::Evict => "evict",
            EventKind::Flush => "flush",
            EventKind::DeletePrefix => "delete-prefix",
        }
    }

    /// Returns whether the key of this kind of event is a prefix.
    #[inline]
    pub fn is_of_prefix(self) -> bool {
        matches!(self, EventKind::Flush | EventKind::DeletePrefix)
    }
}

/// A single change. Only an [`EventKind::Set`] event has a type, flags, a CAS token and a value.
#[derive(Clone, Copy, PartialEq, Eq, Default, Debug)]
pub struct Event<'a> {
    /// The event's position in the history.
    pub id: EventId,
    /// The kind of change.
    pub kind: EventKind,
    /// The database that was changed.
    pub db: u8,
    /// The key, or [a prefix](EventKind::is_of_prefix).
    pub key: &'a [u8],
    /// The item's type, which determines how the value is interpreted.
    pub item_type: ItemType,
    /// The opaque flags that memcached clients store with the item.
    pub flags: u32,
    /// The item's CAS token.
    pub cas: u64,
    /// For `Set` and `Deadline`, the item's expiry time in Unix milliseconds, or 0 if it never
    /// expires.
    pub deadline_ms: u64,
    /// The complete new value of a string, or the packed fields of a hash, if within the item size.
    /// Otherwise empty.
    pub value: &'a [u8],
    /// Whether the value is omitted because the item is a string larger than the item size.
    pub omits_value: bool,
}

/// The bit for [`Event::omits_value`].
const OMITS_VALUE: u8 = 0x80;

impl<'a> Event<'a> {
    /// The length of an encoded event, excluding its key and value.
    pub const HEADER_BYTES: usize = 41;

    /// Creates an event with no item data and no ID yet.
    #[inline]
    pub fn new(kind: EventKind, db: u8, key: &'a [u8]) -> Self {
        Event { kind, db, key, ..Event::default() }
    }

    /// Returns the event as seen by a watcher of `prefix`, or `None` if it affects no key with that
    /// prefix.
    #[inline]
    pub fn for_prefix(self, db: u8, prefix: &'a [u8]) -> Option<Self> {
        match () {
            () if self.db != db => None,
            () if self.key.starts_with(prefix) => Some(self),
            // The removal of a shorter prefix also covers the watched one. Report it as a removal
            // of the watched prefix.
            () => (self.kind.is_of_prefix() && prefix.starts_with(self.key))
                .then_some(Event { key: prefix, ..self }),
        }
    }

    /// Returns the length of the encoded event.
    #[inline(always)]
    pub fn encoded_bytes(&self) -> usize {
        Event::HEADER_BYTES + self.key.len() + self.value.len()
    }

    /// Appends the encoded event to `out`.
    #[inline(always)]
    pub fn encode(&self, out: &mut Vec<u8>) {
        let mut header = [0; Event::HEADER_BYTES];
        let code = self.item_type.code() | if self.omits_value { OMITS_VALUE } else { 0 };
        header[..3].copy_from_slice(&[
            self.kind as u8 | ((self.key.len() >> 16) as u8) << 7,
            self.db,
            code,
        ]);
        header[3..5].copy_from_slice(&(self.key.len() as u16).to_le_bytes());
        header[5..9].copy_from_slice(&(self.value.len() as u32).to_le_bytes());
        header[9..17].copy_from_slice(&self.id.revision.to_le_bytes());
        header[17..21].copy_from_slice(&self.id.number.to_le_bytes());
        header[21..25].copy_from_slice(&self.flags.to_le_bytes());
        header[25..33].copy_from_slice(&self.cas.to_le_bytes());
        header[33..].copy_from_slice(&self.deadline_ms.to_le_bytes());
        out.extend_from_slice(&header);
        out.extend_from_slice(self.key);
        out.extend_from_slice(self.value);
    }
}

/// An iterator over encoded events. Iteration stops early at bytes that are not a valid event.
#[derive(Clone, Copy, Debug)]
pub struct Events<'a>(pub &'a [u8]);

impl Events<'_> {
    /// Returns whether the bytes consist entirely of valid events.
    pub fn are_whole(mut self) -> bool {
        while self.next().is_some() {}
        self.0.is_empty()
    }
}

impl<'a> Iterator for Events<'a> {
    type Item = Event<'a>;

    #[inline]
    fn next(&mut self) -> Option<Event<'a>> {
        #[inline]
        fn field<const N: usize>(header: &[u8; Event::HEADER_BYTES], at: usize) -> [u8; N] {
            std::array::from_fn(|byte| header[at + byte])
        }

        let (header, mut rest) = self.0.split_first_chunk()?;
        let event = Event {
            kind: *EventKind::ALL.get(usize::from(header[0] & 0x7f))?,
            db: header[1],
            item_type: ItemType::of_code(header[2] & !OMITS_VALUE)?,
            omits_value: header[2] & OMITS_VALUE != 0,
            key: rest.split_off(
                ..u32::from_le_bytes([header[3], header[4], header[0] >> 7, 0]) as usize,
            )?,
            value: rest.split_off(..u32::from_le_bytes(field(header, 5)) as usize)?,
            id: EventId {
                revision: u64::from_le_bytes(field(header, 9)),
                number: u32::from_le_bytes(field(header, 17)),
            },
            flags: u32::from_le_bytes(field(header, 21)),
            cas: u64::from_le_bytes(field(header, 25)),
            deadline_ms: u64::from_le_bytes(field(header, 33)),
        };
        self.0 = rest;
        Some(event)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn parse_accepts_valid_ids_and_rejects_malformed_ones() {
        let id = |revision, number| Some(EventId { revision, number });
        for (text, expected) in [
            ("7-2", id(7, 2)),
            ("0-0", id(0, 0)),
            ("7", id(7, u32::MAX)),
            ("7-18446744073709551615", id(7, u32::MAX)),
            ("18446744073709551615", id(u64::MAX, u32::MAX)),
        ] {
            assert_eq!(EventId::parse(text.as_bytes()), expected, "{text}");
        }
        for text in ["", "-", "7-", "-1", "+7", "7-+1", "7-1-1", " 7", "18446744073709551616"] {
            assert_eq!(EventId::parse(text.as_bytes()), None, "{text}");
        }
    }

    #[test]
    fn events_round_trip_and_truncated_ones_are_rejected() {
        for kind in EventKind::ALL {
            let event = Event {
                id: EventId { revision: u64::MAX - 1, number: 3 },
                item_type: ItemType::Hash,
                omits_value: false,
                flags: 5,
                cas: 6,
                deadline_ms: 7,
                value: b"value",
                ..Event::new(kind, 15, b"key")
            };
            let mut bytes = Vec::new();
            event.encode(&mut bytes);
            assert_eq!(bytes.len(), event.encoded_bytes());
            assert_eq!(Events(&bytes.repeat(2)).collect::<Vec<_>>(), [event; 2]);
            assert!((1..bytes.len()).all(|length| !Events(&bytes[..length]).are_whole()));
        }
    }

    #[test]
    fn for_prefix_narrows_wider_removals_to_watched_prefix() {
        let seen = |kind, db, key: &'static str| {
            Event::new(kind, db, key.as_bytes()).for_prefix(0, b"app/").map(|event| event.key)
        };
        assert_eq!(seen(EventKind::Set, 0, "app/a"), Some(&b"app/a"[..]));
        assert_eq!(seen(EventKind::DeletePrefix, 0, "app/a"), Some(&b"app/a"[..]));
        assert_eq!(seen(EventKind::DeletePrefix, 0, "ap"), Some(&b"app/"[..]));
        assert_eq!(seen(EventKind::Flush, 0, ""), Some(&b"app/"[..]));
        for (kind, db, key) in [
            (EventKind::Delete, 0, "ap"),
            (EventKind::DeletePrefix, 0, "apple"),
            (EventKind::Set, 1, "app/a"),
            (EventKind::Flush, 1, ""),
        ] {
            assert_eq!(seen(kind, db, key), None, "{kind:?} {key}");
        }
    }
}

//! Events: what entries of the log have done to items.
//!
//! The history, the keystore-file and the replies to watches hold them in this form:
//!
//! ```text
//! event  kind:u8 db:u8 type:u8 key_bytes:u16 value_bytes:u32 revision:u64 number:u32
//!        flags:u32 cas:u64 deadline_ms:u64 key value
//! ```
//!
//! Integers are little-endian. The highest bit of `type` is [`Event::omits_value`], from format 5 on.
//! The highest bit of `kind` is the 17th bit of `key_bytes`, from format 7 on.

use std::fmt;

use super::item::ItemType;

/// The entry among the cluster's settings that says by how much revisions exceed the indexes of the
/// log. Operators do not set it: a cluster gets it when it is restored or recovered.
pub const REVISION_OFFSET: &str = "revision-offset";

/// A place in the sequence of all events, written as `REVISION-NUMBER`.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Default, Debug)]
pub struct EventId {
    /// The index of an entry of the log, plus the cluster's [offset](REVISION_OFFSET).
    pub revision: u64,
    /// Counts the events of that entry from 0, whatever their keys are.
    pub number: u32,
}

impl EventId {
    /// The place after all events of a revision.
    pub const fn end_of(revision: u64) -> Self {
        EventId { revision, number: u32::MAX }
    }

    /// The newest revision that has no event after this place for certain.
    pub fn whole_revision(self) -> u64 {
        self.revision.saturating_sub(u64::from(self.number != u32::MAX))
    }

    /// Reads `REVISION-NUMBER`, or `REVISION` for [its end](EventId::end_of).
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

/// What has happened.
#[derive(Clone, Copy, PartialEq, Eq, Default, Debug)]
pub enum EventKind {
    /// The key has this item now, whatever command has stored it.
    #[default]
    Set,
    /// The item has another deadline, and keeps its value.
    Deadline,
    /// A client has removed the item.
    Delete,
    /// The deadline of the item has come.
    Expire,
    /// The item has made room for others.
    Evict,
    /// All items of the database are gone. Each lock that stays has a `Set` in the same revision.
    Flush,
    /// All items whose keys begin with the event's key are gone. Locks stay as after a `Flush`.
    DeletePrefix,
}

impl EventKind {
    /// By their codes.
    const ALL: [EventKind; 7] = [
        EventKind::Set,
        EventKind::Deadline,
        EventKind::Delete,
        EventKind::Expire,
        EventKind::Evict,
        EventKind::Flush,
        EventKind::DeletePrefix,
    ];

    /// Its name for clients and people.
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

    /// Whether the key of such an event is a prefix.
    #[inline]
    pub fn is_of_prefix(self) -> bool {
        matches!(self, EventKind::Flush | EventKind::DeletePrefix)
    }
}

/// One change. Only a [`EventKind::Set`] has a type, flags, a token and a value.
#[derive(Clone, Copy, PartialEq, Eq, Default, Debug)]
pub struct Event<'a> {
    /// Its place.
    pub id: EventId,
    /// What has happened.
    pub kind: EventKind,
    /// The database.
    pub db: u8,
    /// The key, or [a prefix](EventKind::is_of_prefix).
    pub key: &'a [u8],
    /// How the value is to be read.
    pub item_type: ItemType,
    /// The flags of memcached's clients.
    pub flags: u32,
    /// The cas token.
    pub cas: u64,
    /// Of `Set` and `Deadline`: when the item expires, in Unix milliseconds; 0 for never.
    pub deadline_ms: u64,
    /// The whole new value of a string, or the packed fields of a hash within the item size. Else empty.
    pub value: &'a [u8],
    /// Whether the item is a string above the item size, whose value is left out.
    pub omits_value: bool,
}

/// The bit for [`Event::omits_value`].
const OMITS_VALUE: u8 = 0x80;

/// The events that a watcher can read.
#[derive(Clone, Copy, PartialEq, Eq, Default, Debug)]
pub enum EventFormat {
    /// Those of strings and hashes, with their values.
    V3,
    /// Also those of collections without their elements.
    V4,
    /// Also those of strings without their values.
    #[default]
    V5,
}

impl<'a> Event<'a> {
    /// The length of an encoded event without its key and value.
    pub const HEADER_BYTES: usize = 41;

    /// An event without an item, and without an id so far.
    #[inline]
    pub fn new(kind: EventKind, db: u8, key: &'a [u8]) -> Self {
        Event { kind, db, key, ..Event::default() }
    }

    /// The event as a watcher of this prefix sees it. `None` if it concerns none of those keys.
    #[inline]
    pub fn for_prefix(self, db: u8, prefix: &'a [u8]) -> Option<Self> {
        match () {
            () if self.db != db => None,
            () if self.key.starts_with(prefix) => Some(self),
            () => (self.kind.is_of_prefix() && prefix.starts_with(self.key))
                .then_some(Event { key: prefix, ..self }),
        }
    }

    /// The event for a watcher. A key that has an item which it cannot know is deleted for it.
    #[must_use]
    pub fn in_format(self, format: EventFormat) -> Self {
        let has_no_fields = self.item_type == ItemType::Hash && self.value.is_empty();
        let is_known = match format {
            EventFormat::V3 => {
                self.item_type.is_in_format_3() && !has_no_fields && !self.omits_value
            }
            EventFormat::V4 => !self.omits_value,
            EventFormat::V5 => true,
        };
        match is_known {
            true => self,
            false => Event { id: self.id, ..Event::new(EventKind::Delete, self.db, self.key) },
        }
    }

    /// The length of its binary form.
    #[inline(always)]
    pub fn encoded_bytes(&self) -> usize {
        Event::HEADER_BYTES + self.key.len() + self.value.len()
    }

    /// Appends the binary form.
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

/// Encoded events. The iteration ends early at bytes that are no event.
#[derive(Clone, Copy, Debug)]
pub struct Events<'a>(pub &'a [u8]);

impl Events<'_> {
    /// Whether all bytes belong to events.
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
    fn ids_are_read_as_people_and_redis_clients_write_them() {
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
    fn events_survive_and_no_part_of_one_is_an_event() {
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
    fn a_watcher_sees_a_wider_removal_as_one_of_its_own_prefix() {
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

//! Events and their ids.

use std::fmt;
use std::str::FromStr;
use std::time::{Duration, SystemTime};

use model::item as raw;

use crate::api::transaction::{Content, Found};

/// A position in a cluster's sequence of events.
///
/// The text form is `REVISION-NUMBER` for an event and `REVISION` for the end of a revision.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct EventId(pub(super) raw::EventId);

impl EventId {
    /// Returns the position after all events of `revision`.
    pub const fn end_of(revision: u64) -> Self {
        EventId(raw::EventId::end_of(revision))
    }

    /// Returns the revision. All events of a transaction share one revision.
    pub const fn revision(self) -> u64 {
        self.0.revision
    }

    pub(super) fn is_end(self) -> bool {
        self == EventId::end_of(self.revision())
    }
}

impl fmt::Display for EventId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        if self.is_end() { self.revision().fmt(f) } else { self.0.fmt(f) }
    }
}

impl fmt::Debug for EventId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "EventId({self})")
    }
}

/// The error returned when a string is not a valid [`EventId`].
#[derive(Clone, Copy, PartialEq, Eq, Debug, thiserror::Error)]
#[error("it must be a revision such as 41, or the id of an event such as 41-0")]
#[non_exhaustive]
pub struct ParseEventIdError;

impl FromStr for EventId {
    type Err = ParseEventIdError;

    fn from_str(text: &str) -> Result<Self, ParseEventIdError> {
        raw::EventId::parse(text.trim().as_bytes()).map(EventId).ok_or(ParseEventIdError)
    }
}

/// The kind of change that an event describes.
///
/// The text form is `set`, `deadline`, `delete`, `expire`, `evict`, `flush` or `delete-prefix`.
#[derive(Clone, Copy, PartialEq, Eq, Hash, Debug)]
#[non_exhaustive]
pub enum EventKind {
    /// A command stored or modified the item. [`Event::item`] holds its new state.
    Set,
    /// The item's expiry time changed to [`Event::expires`]. Its value is unchanged.
    Deadline,
    /// A client deleted the item.
    Delete,
    /// The item expired.
    Expire,
    /// The item was evicted to free space for others.
    Evict,
    /// All items in the database were deleted. Each lock that survives gets a `Set` event in the
    /// same revision.
    Flush,
    /// All items whose keys begin with [`Event::key`] were deleted. Locks survive, as they do after
    /// a `Flush`.
    DeletePrefix,
}

impl fmt::Display for EventKind {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let kind = match self {
            EventKind::Set => raw::EventKind::Set,
            EventKind::Deadline => raw::EventKind::Deadline,
            EventKind::Delete => raw::EventKind::Delete,
            EventKind::Expire => raw::EventKind::Expire,
            EventKind::Evict => raw::EventKind::Evict,
            EventKind::Flush => raw::EventKind::Flush,
            EventKind::DeletePrefix => raw::EventKind::DeletePrefix,
        };
        f.pad(kind.name())
    }
}

/// A single change to the watched keys.
#[derive(Clone, PartialEq, Eq, Debug)]
#[non_exhaustive]
pub struct Event {
    /// The event's position. Another watch can resume after it.
    pub id: EventId,
    /// The kind of change.
    pub kind: EventKind,
    /// The affected key. For `Flush` and `DeletePrefix`, this is the prefix of the watched keys
    /// that were deleted.
    pub key: Vec<u8>,
    /// For `Set`, the new item. For most collections, only the type is included; see [`Content`].
    pub item: Option<Found>,
    /// For `Set` and `Deadline`, the item's expiry time according to the cluster's clock, or `None`
    /// if it never expires.
    pub expires: Option<SystemTime>,
}

impl Event {
    /// Returns the new value if the event stored a string that is within the item size limit.
    pub fn value(&self) -> Option<&[u8]> {
        self.item.as_ref()?.value()
    }

    pub(super) fn from_raw(event: raw::Event<'_>) -> Self {
        let kind = match event.kind {
            raw::EventKind::Set => EventKind::Set,
            raw::EventKind::Deadline => EventKind::Deadline,
            raw::EventKind::Delete => EventKind::Delete,
            raw::EventKind::Expire => EventKind::Expire,
            raw::EventKind::Evict => EventKind::Evict,
            raw::EventKind::Flush => EventKind::Flush,
            raw::EventKind::DeletePrefix => EventKind::DeletePrefix,
        };
        let deadline = Some(Duration::from_millis(event.deadline_ms)).filter(|at| !at.is_zero());
        let expires = deadline.and_then(|at| SystemTime::UNIX_EPOCH.checked_add(at));
        let item = (kind == EventKind::Set).then(|| Found {
            content: match event.omits_value {
                true => Content::LargeString,
                false => Content::decode(event.item_type, event.value),
            },
            flags: event.flags,
            token: event.cas,
            expires,
        });
        Event { id: EventId(event.id), kind, key: event.key.to_vec(), item, expires }
    }
}

//! The history: the newest events, for watches.
//!
//! **Every server has the same events.** They follow from the state and the entry, like everything
//! that `apply` does. Within an entry, the expiries come first, in the order of their deadlines
//! (`expiries.rs`).
//!
//! **Each server decides how far back its history goes**, so the history is no part of the digest. It
//! knows the [oldest](History::oldest) position after which it has all events or their [`Gap`]s, and
//! refuses to read from before it. It is in checkpoints and snapshots, and not in backups.
//!
//! **A history that nobody has watched may be small.** The first watch sets [`WATCHED`] in the cluster's
//! settings, so from then on every server keeps the whole size.
//!
//! Events are copied into segments, which a frozen keystore shares. If they shared the items instead,
//! no write could change an item in place.

mod gaps;
mod versions;

use std::collections::VecDeque;
use std::sync::Arc;

use bytes::Bytes;
use model::limits::{DEFAULT_HISTORY_BYTES, DEFAULT_MAX_VALUE_BYTES, MAX_PAGE_BYTES};
use model::operation::{
    Db, Event, EventId, EventKind, Events, ItemType, ItemView, REVISION_OFFSET, Stamp,
};
use model::request::poll::{EventsPoll, TooOld};
use model::settings::{ClusterSettings, HISTORY_SIZE, MAX_ITEM_SIZE, WATCHED};
use model::transaction::HistorySummary;
use model::version::{COLLECTIONS, UNWATCHED_FEEDS};

use crate::keystore::items::{Garbage, Position, Table};
use versions::Versions;

pub use gaps::Gap;
pub(crate) use versions::event_value;

/// The size of a segment, unless the history is small or an event is large. A read searches the
/// segment in which it begins.
const SEGMENT_BYTES: usize = 32 * 1024;

/// A small history has at least so many segments, because it loses a whole one at a time.
const LEAST_SEGMENTS: u64 = 16;

/// An unwatched history has this share of its size.
const UNWATCHED_SHARE: u64 = 32;

/// Freeing a segment takes about as long as examining this many slots.
const SLOTS_PER_SEGMENT: usize = 8;

/// See the top of this file.
#[derive(Clone, Default, Debug)]
pub struct History {
    sealed: VecDeque<Segment>,
    /// The events after those.
    open: Vec<u8>,
    /// The bytes of all segments that were ever sealed.
    sealed_bytes: u64,
    oldest: EventId,
    newest: EventId,
    /// The id of the next event.
    next: EventId,
    /// A revision is the index of its entry plus this.
    offset: u64,
    gaps: Vec<Arc<Gap>>,
    /// Where the current burst begins, if that is inside of its revision.
    burst_from: EventId,
    limit_bytes: u64,
    /// The limit while the cluster has none.
    pub(crate) own_limit_bytes: u64,
    /// Whether that limit applies only from the cluster's first watch on.
    pub(crate) starts_small: bool,
    /// Whether it has had events of a release that recorded no watches. Their watchers may still return.
    has_older_events: bool,
    awaits_watch: bool,
    pub(crate) versions: Versions,
    /// Whether the cluster's format has deferred events.
    pub(crate) defers_hashes: bool,
    /// The event of a larger tree of fields or chunks has no value.
    pub(crate) most_value_bytes: usize,
}

#[derive(Clone, Debug)]
struct Segment {
    events: Bytes,
    last: EventId,
    /// [`History::sealed_bytes`] with this segment.
    end: u64,
}

impl History {
    /// An empty history that knows nothing up to this position.
    pub fn after(oldest: EventId) -> Self {
        // No entry has the index 0.
        let oldest = if oldest.revision == 0 { EventId::default() } else { oldest };
        History {
            oldest,
            newest: oldest,
            limit_bytes: DEFAULT_HISTORY_BYTES,
            own_limit_bytes: DEFAULT_HISTORY_BYTES,
            most_value_bytes: DEFAULT_MAX_VALUE_BYTES,
            ..History::default()
        }
    }

    /// The oldest position after which it has all events.
    pub fn oldest(&self) -> EventId {
        self.oldest
    }

    /// No event is after this position.
    #[inline]
    pub fn newest(&self) -> EventId {
        self.newest
    }

    /// The size of its events. It exceeds the limit by one segment or one event at most.
    pub fn bytes(&self) -> u64 {
        let first = self.sealed.front().map(|first| first.end - first.events.len() as u64);
        first.map_or(0, |first| self.sealed_bytes - first) + self.open.len() as u64
    }

    /// The limit in force, in bytes. With 0, there are no watches.
    #[inline]
    pub fn limit_bytes(&self) -> u64 {
        self.limit_bytes
    }

    /// Whether the next watch must set [`WATCHED`].
    #[inline]
    pub fn awaits_watch(&self) -> bool {
        self.awaits_watch
    }

    /// Whether it is small, because the cluster has had no watch.
    #[inline]
    pub(crate) fn is_unwatched(&self) -> bool {
        self.awaits_watch && !self.has_older_events
    }

    /// Positions before this one have at least three quarters of a full history after them.
    pub fn at_risk_before(&self) -> EventId {
        self.position_before(self.limit_bytes / 4 * 3)
    }

    /// The end of the newest segment that has at least so many bytes after it, or the oldest position.
    fn position_before(&self, bytes: u64) -> EventId {
        let old_bytes = self.sealed_bytes.saturating_sub(bytes);
        let old = self.sealed.partition_point(|segment| segment.end <= old_bytes);
        old.checked_sub(1).map_or(self.oldest, |last| self.sealed[last].last)
    }

    /// All events, encoded, in some pieces.
    pub fn pieces(&self) -> impl Iterator<Item = &[u8]> {
        self.pieces_after(EventId::default())
    }

    /// The pieces from the one on that has the first event after `position`.
    fn pieces_after(&self, position: EventId) -> impl Iterator<Item = &[u8]> {
        let first = self.sealed.partition_point(|segment| segment.last <= position);
        let sealed = self.sealed.range(first..).map(|segment| &segment.events[..]);
        sealed.chain([&self.open[..]])
    }

    /// Appends one of the [pieces](History::pieces) of a checkpoint. Returns false if these bytes are
    /// no events that follow the others.
    #[must_use]
    pub fn restore(&mut self, piece: &[u8]) -> bool {
        let mut events = Events(piece);
        for event in events.by_ref() {
            if event.id <= self.newest {
                return false;
            }
            self.newest = event.id;
        }
        self.open.extend_from_slice(piece);
        self.seal();
        events.0.is_empty()
    }

    /// The next events belong to the entry at `index`.
    #[inline]
    pub(crate) fn begin(&mut self, index: u64) {
        self.next = EventId { revision: self.revision_of(index), number: 0 };
        self.versions.added_bytes = 0;
    }

    /// The revision of the entry at `index`.
    #[inline]
    pub fn revision_of(&self, index: u64) -> u64 {
        index.wrapping_add(self.offset)
    }

    /// Gives an event the next id, and adds it.
    #[inline(always)]
    pub(crate) fn push(&mut self, event: Event<'_>) {
        if self.limit_bytes == 0 || self.next <= self.oldest {
            return self.lose();
        }
        if event.encoded_bytes() <= self.open.capacity() - self.open.len()
            || self.make_room(event.encoded_bytes(), event.kind, event.db, event.key)
        {
            Event { id: self.next, ..event }.encode(&mut self.open);
        }
        self.newest = self.next;
        self.next.number += 1;
    }

    /// An event of the current entry is not recorded. So nothing up to its end can be read.
    pub(crate) fn lose(&mut self) {
        if self.bytes() > 0 {
            (self.sealed, self.open) = Default::default();
        }
        self.oldest = self.newest.max(EventId::end_of(self.next.revision));
        self.newest = self.oldest;
    }

    /// Begins another segment for an event of this size. Returns false if it is left out instead.
    #[cold]
    fn make_room(&mut self, bytes: usize, kind: EventKind, db: u8, key: &[u8]) -> bool {
        self.seal();
        if self.leave_out(kind, db, key) {
            return false;
        }
        let usual = SEGMENT_BYTES.min((self.limit_bytes / LEAST_SEGMENTS) as usize);
        // Large events would leave so much of a segment empty that it is copied when it is sealed.
        let is_large = bytes > SEGMENT_BYTES / 8;
        self.open = Vec::with_capacity(if is_large { bytes } else { bytes.max(usual) });
        self.trim(bytes as u64);
        true
    }

    /// Ends the open segment.
    fn seal(&mut self) {
        let mut events = std::mem::take(&mut self.open);
        if events.len() < events.capacity() / 8 * 7 {
            // Only its events count for the limit.
            events = events.as_slice().into();
        }
        if !events.is_empty() {
            self.sealed_bytes += events.len() as u64;
            let (last, end) = (self.newest, self.sealed_bytes);
            self.sealed.push_back(Segment { events: events.into(), last, end });
        }
    }

    /// Drops the oldest segments, until so many more bytes are within the limit.
    fn trim(&mut self, more_bytes: u64) {
        while self.bytes() + more_bytes > self.limit_bytes
            && let Some(dropped) = self.sealed.pop_front()
        {
            self.oldest = dropped.last;
        }
        self.gaps.retain(|gap| gap.last > self.oldest);
    }

    /// Leaves it to the sweep to free the segments that no other history shares.
    fn discard(self, garbage: &mut Garbage) {
        garbage.add(self.sealed.into_iter(), SLOTS_PER_SEGMENT);
    }

    /// Takes over a copy of itself that has more events.
    pub(crate) fn replace_by(&mut self, mut copy: History, garbage: &mut Garbage) {
        // The sweep may have added versions since the copy was made.
        copy.versions = std::mem::take(&mut self.versions);
        // The entry may have raised the format.
        copy.defers_hashes = self.defers_hashes;
        copy.has_older_events = self.has_older_events;
        (copy.awaits_watch, copy.limit_bytes) = (self.awaits_watch, self.limit_bytes);
        std::mem::replace(self, copy).discard(garbage);
    }

    /// Later events of the current entry belong to another burst.
    pub(crate) fn end_burst(&mut self) {
        self.burst_from = self.next;
    }

    /// Notes the format in which its events so far were written.
    pub(crate) fn note_version(&mut self, version: u32) {
        self.has_older_events |= version < UNWATCHED_FEEDS && self.bytes() > 0;
    }

    /// Applies the cluster's settings.
    pub(crate) fn configure(
        &mut self,
        settings: &ClusterSettings,
        at: &Position,
        garbage: &mut Garbage,
    ) {
        self.offset = settings.get(REVISION_OFFSET).unwrap_or(0);
        if self.oldest.revision < self.offset {
            // Its positions are those of an earlier cluster, which may have had further events.
            let History { offset, own_limit_bytes, starts_small, .. } = *self;
            let oldest = EventId::end_of(self.revision_of(at.applied));
            let new = History { offset, own_limit_bytes, starts_small, ..History::after(oldest) };
            std::mem::replace(self, new).discard(garbage);
        }
        self.defers_hashes = at.version >= COLLECTIONS;
        self.most_value_bytes = settings.get(MAX_ITEM_SIZE).unwrap_or(DEFAULT_MAX_VALUE_BYTES);
        self.awaits_watch = self.starts_small
            && at.version >= UNWATCHED_FEEDS
            && [HISTORY_SIZE, WATCHED].iter().all(|name| settings.entry(name).is_none());
        let own_bytes =
            self.own_limit_bytes / if self.is_unwatched() { UNWATCHED_SHARE } else { 1 };
        self.limit_bytes = settings.get(HISTORY_SIZE).unwrap_or(own_bytes);
        garbage.add_remains(self.versions.trim(self.limit_bytes.try_into().unwrap_or(usize::MAX)));
        if self.bytes() > self.limit_bytes {
            self.clone().discard(garbage);
            self.seal();
            self.trim(0);
        }
    }
}

// Turns the changes of the keystore into events.

impl History {
    /// Records that an item was stored at the time of `stamp`, or has got another deadline. `was_shown`
    /// says whether its key had an item that clients saw.
    #[inline(always)]
    pub(crate) fn stored(
        &mut self,
        (kind, item): (EventKind, ItemView<'_>),
        stamp: Stamp,
        was_shown: bool,
    ) {
        let ItemView { db, key, item_type, flags, cas, value, .. } = item;
        // The internal databases have no events.
        let Ok(db) = u8::try_from(db) else { return };
        let deadline_ms = stamp.deadline_in_unix_ms(item.deadline_ms);
        let event = Event { deadline_ms, ..Event::new(kind, db, key) };
        if (1..=stamp.clock_ms).contains(&item.deadline_ms) {
            if was_shown {
                self.removed(EventKind::Expire, item.db, key);
            }
        } else if (item_type != ItemType::String || item.tree.is_some()) && kind == EventKind::Set {
            let value = &self.recorded_value(item);
            let omits_value = item_type == ItemType::String;
            self.push_collection(Event { item_type, flags, cas, value, omits_value, ..event });
        } else {
            let is_set = kind == EventKind::Set;
            self.push(if is_set { Event { item_type, flags, cas, value, ..event } } else { event });
        }
    }

    #[inline(never)]
    fn push_collection(&mut self, event: Event<'_>) {
        self.push(event);
    }

    /// Records that an item is gone, or those of a prefix.
    pub(crate) fn removed(&mut self, kind: EventKind, db: Db, key: &[u8]) {
        if let Ok(db) = u8::try_from(db) {
            self.push(Event::new(kind, db, key));
        }
    }
}

// Reads the history for a watch.

/// An excerpt ends with the transaction in which it reaches this size, in bytes.
const ENOUGH_BYTES: usize = 128 * 1024;

/// It also ends after examining so many events, in a fraction of a millisecond.
const ENOUGH_EXAMINED: usize = 8 * 1024;

/// Examining an event takes about as long as copying this many bytes.
const BYTES_PER_EXAMINED: usize = 128;

/// The next events of a watch.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Excerpt {
    /// The encoded events.
    pub encoded: Vec<u8>,
    /// It has all wanted events up to this position.
    pub through: EventId,
    /// Whether the history has no later event.
    pub is_last: bool,
    /// The number of examined events.
    pub examined: usize,
}

impl History {
    /// The events after a position, except those in [gaps](History::gaps_after).
    ///
    /// # Errors
    /// Some of them are no longer there.
    pub fn events_after(
        &self,
        position: EventId,
    ) -> Result<impl Iterator<Item = Event<'_>>, TooOld> {
        if position < self.oldest {
            return Err(TooOld { oldest: self.oldest });
        }
        let pieces = self.pieces_after(position).filter(move |_| position < self.newest);
        Ok(pieces.flat_map(Events).skip_while(move |event| event.id <= position))
    }

    /// The oldest position after which it has all events that a poll wants.
    fn oldest_for(&self, poll: &EventsPoll) -> EventId {
        let gaps = self.gaps_after(self.oldest).filter(|gap| gap.concerns(poll));
        gaps.last().map_or(self.oldest, |gap| gap.last)
    }

    /// What `XINFO STREAM` tells. It examines no more than a history of the default size, in some
    /// milliseconds.
    pub(crate) fn summary(&self, table: &Table, db: u8, prefix: &[u8]) -> HistorySummary {
        let prefixes = vec![Bytes::copy_from_slice(prefix)];
        let poll = EventsPoll { db, prefixes, ..EventsPoll::default() };
        let (oldest, newest) = (self.oldest_for(&poll), self.newest);
        let mut summary = HistorySummary { oldest, newest, ..HistorySummary::default() };
        let (mut first, mut last) = (None, None);
        let from = self.position_before(DEFAULT_HISTORY_BYTES).max(oldest);
        for event in self.pieces_after(from).flat_map(Events) {
            summary.examined += 1;
            if event.for_prefix(db, prefix).is_some() {
                summary.events += 1;
                (first, last) = (first.or(Some(event)), Some(event));
            }
        }
        [summary.first, summary.last] = [first, last].map(|event| {
            let mut encoded = Vec::new();
            event.and_then(|event| self.encode_event(table, event, poll.format, &mut encoded));
            Bytes::from(encoded)
        });
        summary
    }

    /// The first events after `position` that a poll wants. `end` follows the last applied entry.
    pub(crate) fn excerpt(
        &self,
        table: &Table,
        poll: &EventsPoll,
        position: EventId,
        end: EventId,
    ) -> Result<Excerpt, TooOld> {
        let oldest = self.oldest_for(poll);
        if position < oldest {
            return Err(TooOld { oldest });
        }
        let mut excerpt =
            Excerpt { encoded: Vec::new(), through: position, is_last: false, examined: 0 };
        let (mut count, mut is_expiry, mut wanted_revision) = (0, false, 0);
        let most = if poll.count == 0 { u32::MAX } else { poll.count };
        for event in self.events_after(position)? {
            let Excerpt { encoded, through, examined, .. } = &mut excerpt;
            let is_between = event.id.revision > through.revision;
            if is_between {
                *through = EventId::end_of(event.id.revision - 1);
            }
            let has_enough =
                count >= most || encoded.len() >= ENOUGH_BYTES || *examined >= ENOUGH_EXAMINED;
            // Expiries belong to no transaction.
            if has_enough && (is_between || is_expiry) {
                return Ok(excerpt);
            }
            // A long transaction may have nothing for this poll.
            if *examined >= 2 * ENOUGH_EXAMINED && wanted_revision != event.id.revision {
                return Ok(excerpt);
            }
            if poll.matches(event) {
                wanted_revision = event.id.revision;
                let before = encoded.len();
                let work_bytes = self
                    .encode_event(table, event, poll.format, encoded)
                    .ok_or(TooOld { oldest: event.id })?;
                if count > 0 && encoded.len() > MAX_PAGE_BYTES {
                    encoded.truncate(before);
                    return Ok(excerpt);
                }
                *examined += work_bytes / BYTES_PER_EXAMINED;
                count += 1;
            }
            (*through, is_expiry) = (event.id, event.kind == EventKind::Expire);
            *examined += 1;
        }
        Ok(Excerpt { through: position.max(end), is_last: true, ..excerpt })
    }
}

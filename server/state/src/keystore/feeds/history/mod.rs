//! The history of recent events, which watches read.
//!
//! **Every server has the same events.** Like everything else that `apply` does, they depend only
//! on the state and the entry. Within an entry, expiries come first, in deadline order (see
//! `expiries.rs`).
//!
//! **Each server decides how far back its history goes**, so the history is not part of the digest.
//! It tracks the [oldest](History::oldest) position after which it has all events or their
//! [`Gap`]s, and rejects reads from before that position. The history is included in checkpoints
//! and snapshots, but not in backups.
//!
//! **The history has no values until the first watch**, because it would reveal deleted ones (see
//! `retention.rs`).
//!
//! Events are copied into segments, which a frozen keystore shares. If events referenced the items
//! instead, no write could modify an item in place.

mod gaps;
mod retention;
mod staged;
mod versions;

use std::collections::{BTreeMap, VecDeque};
use std::sync::Arc;

use bytes::Bytes;
use model::item::{
    Db, Event, EventId, EventKind, Events, ItemType, ItemView, REVISION_OFFSET, Stamp,
};
use model::limits::{DEFAULT_HISTORY_BYTES, DEFAULT_MAX_VALUE_BYTES, MAX_PAGE_BYTES};
use model::request::poll::{EventsPoll, TooOld};
use model::settings::{ClusterSettings, MAX_ITEM_SIZE};
use model::transaction::HistorySummary;

use crate::keystore::items::{Garbage, Position, Table};
use retention::Retention;
use staged::{Staged, Step};
use versions::Versions;

pub use gaps::Gap;
pub use retention::HistoryPolicy;
pub(crate) use versions::event_value;

/// The size of a segment, unless the history is small or an event is large. A read scans the
/// segment in which it starts.
const SEGMENT_BYTES: usize = 32 * 1024;

/// The minimum number of segments that a full history is divided into. Old events are dropped one
/// segment at a time, so a small history needs small segments to avoid losing most of its events at
/// once.
const MIN_SEGMENTS: u64 = 16;

/// Freeing a segment takes about as long as examining this many slots.
const SLOTS_PER_SEGMENT: usize = 8;

/// A bounded buffer of the most recent changes to items, which watches read.
#[derive(Clone, Default, Debug)]
pub struct History {
    /// The finished, immutable segments, oldest first.
    sealed: VecDeque<Segment>,
    /// The events after the sealed segments.
    open: Vec<u8>,
    /// The total size of all segments ever sealed, including those that have been dropped.
    sealed_bytes: u64,
    oldest: EventId,
    newest: EventId,
    /// The id of the next event.
    next: EventId,
    /// The offset that is added to an entry's index to get its revision.
    offset: u64,
    /// The revision at which each database that was once on another shard has last arrived.
    arrivals: BTreeMap<Db, u64>,
    gaps: Vec<Arc<Gap>>,
    /// The id at which the current burst began, if that was in the middle of an entry. A *burst* is
    /// either the expiries of one entry or its other events (see `gaps.rs`).
    burst_from: EventId,
    limit_bytes: u64,
    /// This server's size limit, which applies unless the cluster's settings specify one.
    pub(crate) local_limit_bytes: u64,
    retention: Retention,
    pub(crate) versions: Versions,
    pub(crate) staged: Staged,
    /// Whether the cluster's format version supports deferred events (see `versions.rs`).
    pub(crate) defers_hashes: bool,
    /// The maximum size of a value in an event, for hashes and strings that are stored as trees.
    /// The events of larger items carry no value.
    pub(crate) max_value_bytes: usize,
}

#[derive(Clone, Debug)]
struct Segment {
    events: Bytes,
    last: EventId,
    /// The value of [`History::sealed_bytes`] just after this segment was sealed.
    end: u64,
}

impl History {
    /// Creates an empty history that starts after `oldest`.
    pub fn after(oldest: EventId) -> Self {
        // No entry has index 0, so no event of revision 0 can be missing.
        let oldest = if oldest.revision == 0 { EventId::default() } else { oldest };
        History {
            oldest,
            newest: oldest,
            limit_bytes: DEFAULT_HISTORY_BYTES,
            local_limit_bytes: DEFAULT_HISTORY_BYTES,
            max_value_bytes: DEFAULT_MAX_VALUE_BYTES,
            ..History::default()
        }
    }

    /// Returns the oldest position after which the history has all events.
    pub fn oldest(&self) -> EventId {
        self.oldest
    }

    /// Returns a position after which there are no events.
    #[inline]
    pub fn newest(&self) -> EventId {
        self.newest
    }

    /// Returns the total size of the events, which exceeds the limit by at most one segment or one
    /// event.
    pub fn bytes(&self) -> u64 {
        let first = self.sealed.front().map(|first| first.end - first.events.len() as u64);
        first.map_or(0, |first| self.sealed_bytes - first) + self.open.len() as u64
    }

    /// Returns the current size limit in bytes. A limit of 0 disables watches.
    #[inline]
    pub fn limit_bytes(&self) -> u64 {
        self.limit_bytes
    }

    /// Returns the position before which a watcher risks losing events. The events after this
    /// position fill at least three quarters of the size limit, so older ones are the next to be
    /// dropped.
    pub fn at_risk_before(&self) -> EventId {
        self.position_before(self.limit_bytes / 4 * 3)
    }

    /// Returns the end of the newest segment that is followed by at least `bytes` bytes, or the
    /// oldest position if there is none.
    fn position_before(&self, bytes: u64) -> EventId {
        let old_bytes = self.sealed_bytes.saturating_sub(bytes);
        let old = self.sealed.partition_point(|segment| segment.end <= old_bytes);
        old.checked_sub(1).map_or(self.oldest, |last| self.sealed[last].last)
    }

    /// Iterates over all encoded events, in pieces.
    pub fn pieces(&self) -> impl Iterator<Item = &[u8]> {
        self.pieces_after(EventId::default())
    }

    /// Iterates over the pieces, starting with the one that holds the first event after `position`.
    fn pieces_after(&self, position: EventId) -> impl Iterator<Item = &[u8]> {
        let first = self.sealed.partition_point(|segment| segment.last <= position);
        let sealed = self.sealed.range(first..).map(|segment| &segment.events[..]);
        sealed.chain([&self.open[..]])
    }

    /// Appends one of the [pieces](History::pieces) stored in a checkpoint. Returns `false` unless
    /// it consists of valid events that follow the existing ones.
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

    /// Starts the entry at `index`, to which subsequent events belong.
    #[inline]
    pub(crate) fn begin(&mut self, index: u64) {
        match self.staged.is_on {
            true => self.staged.revision = self.revision_of(index),
            false => self.next = EventId { revision: self.revision_of(index), number: 0 },
        }
        self.versions.added_bytes = 0;
    }

    /// Returns the revision of the entry at `index`.
    #[inline]
    pub fn revision_of(&self, index: u64) -> u64 {
        index.wrapping_add(self.offset)
    }

    /// Assigns the next id to `event` and appends it, once its entry is committed.
    #[inline(always)]
    pub(crate) fn push(&mut self, event: Event<'_>) {
        if self.staged.is_on {
            return self.staged.add(Step::Push, event);
        }
        if self.limit_bytes == 0 || self.next <= self.oldest {
            return self.record_lost_event();
        }
        if event.encoded_bytes() <= self.open.capacity() - self.open.len()
            || self.start_segment(event.encoded_bytes(), event.kind, event.db, event.key)
        {
            Event { id: self.next, ..event }.encode(&mut self.open);
        }
        self.newest = self.next;
        self.next.number += 1;
    }

    /// Notes that an event of the current entry was not recorded, which makes everything up to the
    /// end of that entry unreadable.
    pub(crate) fn record_lost_event(&mut self) {
        if self.staged.is_on {
            return self.staged.add(Step::LoseEvent, Event::default());
        }
        if self.bytes() > 0 {
            (self.sealed, self.open) = Default::default();
        }
        self.oldest = self.newest.max(EventId::end_of(self.next.revision));
        self.newest = self.oldest;
    }

    /// Starts a new segment for an event of `bytes` bytes. Returns `false` if the event was added
    /// to a gap instead.
    #[cold]
    fn start_segment(&mut self, bytes: usize, kind: EventKind, db: u8, key: &[u8]) -> bool {
        self.seal();
        if self.try_add_to_gap(kind, db, key) {
            return false;
        }
        let usual = SEGMENT_BYTES.min((self.limit_bytes / MIN_SEGMENTS) as usize);
        // Give a large event a segment of exactly its size. In a segment of the usual size, it
        // could leave so much unused capacity that `seal` would have to copy the segment to release
        // it.
        let is_large = bytes > SEGMENT_BYTES / 8;
        self.open = Vec::with_capacity(if is_large { bytes } else { bytes.max(usual) });
        self.trim(bytes as u64);
        true
    }

    /// Seals the open segment.
    fn seal(&mut self) {
        let mut events = std::mem::take(&mut self.open);
        if events.len() < events.capacity() / 8 * 7 {
            // Release the unused capacity, which the size limit does not account for.
            events = events.as_slice().into();
        }
        if !events.is_empty() {
            self.sealed_bytes += events.len() as u64;
            let last = self.newest;
            let end = self.sealed_bytes;
            self.sealed.push_back(Segment { events: events.into(), last, end });
        }
    }

    /// Drops the oldest segments until `more_bytes` more bytes fit within the limit.
    fn trim(&mut self, more_bytes: u64) {
        while self.bytes() + more_bytes > self.limit_bytes
            && let Some(dropped) = self.sealed.pop_front()
        {
            self.oldest = dropped.last;
        }
        self.gaps.retain(|gap| gap.last > self.oldest);
    }

    /// Hands the segments to the sweep, which frees those that no other history shares.
    fn discard(self, garbage: &mut Garbage) {
        garbage.add(self.sealed.into_iter(), SLOTS_PER_SEGMENT);
    }

    /// Replaces this history with a copy to which more events have been added.
    pub(crate) fn replace_with(&mut self, mut copy: History, garbage: &mut Garbage) {
        // The sweep may have added versions since the copy was made.
        copy.versions = std::mem::take(&mut self.versions);
        (copy.retention, copy.limit_bytes) = (self.retention, self.limit_bytes);
        std::mem::replace(self, copy).discard(garbage);
    }

    /// Ends the current burst, so that later events of the same entry form a new one.
    pub(crate) fn end_burst(&mut self) {
        match self.staged.is_on {
            true => self.staged.add(Step::EndBurst, Event::default()),
            false => self.burst_from = self.next,
        }
    }

    /// Applies the cluster's settings.
    pub(crate) fn configure(
        &mut self,
        settings: &ClusterSettings,
        position: &Position,
        garbage: &mut Garbage,
    ) {
        let old_offset = std::mem::replace(&mut self.offset, settings.revision_offset());
        if self.oldest.revision < settings.get(REVISION_OFFSET).unwrap_or(0) {
            // The positions in this history were issued by the cluster that this one replaces. That
            // cluster may have had later events that are missing here, so start with an empty
            // history.
            let History { offset, local_limit_bytes, .. } = *self;
            let retention = self.retention.for_new_history();
            let oldest = EventId::end_of(self.revision_of(position.applied));
            let new = History { offset, local_limit_bytes, retention, ..History::after(oldest) };
            std::mem::replace(self, new).discard(garbage);
        } else if old_offset < self.offset {
            // A database has arrived from another shard. The rest of the entry gets the new revision.
            self.next = EventId { revision: self.revision_of(position.applied), number: 0 };
        }
        self.arrivals = settings.arrival_revisions();
        self.defers_hashes = position.semantics().defers_hash_events;
        self.max_value_bytes = settings.get(MAX_ITEM_SIZE).unwrap_or(DEFAULT_MAX_VALUE_BYTES);
        self.configure_retention(settings, position.version, garbage);
        garbage.add_removed_nodes(
            self.versions.trim(self.limit_bytes.try_into().unwrap_or(usize::MAX)),
        );
        if self.bytes() > self.limit_bytes {
            // Hand a clone to the sweep, so that trimming does not free many segments at once.
            self.clone().discard(garbage);
            self.seal();
            self.trim(0);
        }
    }
}

// Recording the keystore's changes as events.

impl History {
    /// Records that an item was stored, or given a new deadline, at the time `stamp`. `was_visible`
    /// says whether the key previously had an item that clients could see.
    #[inline(always)]
    pub(crate) fn record_store(
        &mut self,
        (kind, item): (EventKind, ItemView<'_>),
        stamp: Stamp,
        was_visible: bool,
    ) {
        let ItemView { db, key, item_type, flags, cas, value, .. } = item;
        // The internal databases have no events.
        let Ok(db) = u8::try_from(db) else { return };
        let deadline_ms = stamp.deadline_in_unix_ms(item.deadline_ms);
        let event = Event { deadline_ms, ..Event::new(kind, db, key) };
        if (1..=stamp.clock_ms).contains(&item.deadline_ms) {
            // The new deadline has already passed, so watchers see only the old item expire.
            if was_visible {
                self.record_removal(EventKind::Expire, item.db, key);
            }
        } else if !self.has_values() {
            self.push(Event::new(kind, db, key));
        } else if (item_type != ItemType::String || item.tree.is_some()) && kind == EventKind::Set {
            // The event of a collection or chunked string may omit the value (see `versions.rs`).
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

    /// Records the removal of an item, or of all items under a prefix.
    pub(crate) fn record_removal(&mut self, kind: EventKind, db: Db, key: &[u8]) {
        if let Ok(db) = u8::try_from(db) {
            self.push(Event::new(kind, db, key));
        }
    }
}

// Reading the history for a watch.

/// The target size of an excerpt in bytes. The excerpt ends after the transaction in which it
/// reaches this size.
const EXCERPT_TARGET_BYTES: usize = 128 * 1024;

/// The number of examined events after which an excerpt ends. Examining them takes a fraction of a
/// millisecond.
const EXCERPT_TARGET_EXAMINED: usize = 8 * 1024;

/// Examining an event takes about as long as copying this many bytes.
const BYTES_PER_EXAMINED: usize = 128;

/// The next batch of events for a watch.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Excerpt {
    /// The encoded events.
    pub encoded: Vec<u8>,
    /// The position up to which the excerpt contains all matching events.
    pub through: EventId,
    /// Whether the history has no later event.
    pub is_last: bool,
    /// The number of examined events.
    pub examined: usize,
}

impl History {
    /// Iterates over the events after `position`, except those in [gaps](History::gaps_after).
    ///
    /// # Errors
    /// Fails if some of those events have already been dropped.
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

    /// Returns the oldest position after which the history has all events that match `poll`.
    fn oldest_for(&self, poll: &EventsPoll) -> EventId {
        let arrival = self.arrivals.get(&poll.db.into()).map_or_default(|it| EventId::end_of(*it));
        if !self.has_values() {
            return self.after_newest_entry().max(arrival);
        }
        let gaps = self.gaps_after(self.oldest).filter(|gap| gap.may_match(poll));
        gaps.last().map_or(self.oldest, |gap| gap.last).max(arrival)
    }

    /// Computes the summary that `XINFO STREAM` reports. At most a default-sized history is
    /// examined, which takes a few milliseconds.
    pub(crate) fn summary(&self, table: &Table, db: u8, prefix: &[u8]) -> HistorySummary {
        let prefixes = vec![Bytes::copy_from_slice(prefix)];
        let poll = EventsPoll { db, prefixes, ..EventsPoll::default() };
        let oldest = self.oldest_for(&poll);
        let newest = self.newest.max(oldest);
        let mut summary = HistorySummary { oldest, newest, ..HistorySummary::default() };
        if !self.has_values() {
            return summary;
        }
        let mut first = None;
        let mut last = None;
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
            event.and_then(|event| self.encode_event(table, event, &mut encoded));
            Bytes::from(encoded)
        });
        summary
    }

    /// Returns the first events after `position` that match `poll`. `end` is the position at the
    /// end of the last applied entry.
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
        let mut count = 0;
        let mut is_expiry = false;
        let mut matched_revision = 0;
        let max_events = if poll.count == 0 { u32::MAX } else { poll.count };
        for event in self.events_after(position)? {
            let Excerpt { encoded, through, examined, .. } = &mut excerpt;
            let starts_revision = event.id.revision > through.revision;
            if starts_revision {
                *through = EventId::end_of(event.id.revision - 1);
            }
            let has_enough = count >= max_events
                || encoded.len() >= EXCERPT_TARGET_BYTES
                || *examined >= EXCERPT_TARGET_EXAMINED;
            // Expiries are not part of a transaction, so an excerpt may end after any of them.
            if has_enough && (starts_revision || is_expiry) {
                return Ok(excerpt);
            }
            // Stop in the middle of a long transaction if none of its events has matched so far.
            if *examined >= 2 * EXCERPT_TARGET_EXAMINED && matched_revision != event.id.revision {
                return Ok(excerpt);
            }
            if poll.matches(event) {
                matched_revision = event.id.revision;
                let before = encoded.len();
                let work_bytes =
                    self.encode_event(table, event, encoded).ok_or(TooOld { oldest: event.id })?;

                // Leave an event that overflows the page for the next excerpt, unless it is first.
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

//! Reads the history for a watch.

use bytes::Bytes;
use model::limits::{DEFAULT_HISTORY_BYTES, MAX_PAGE_BYTES};
use model::operation::{Event, EventId, EventKind, Events};
use model::request::poll::{EventsPoll, TooOld};
use model::transaction::HistorySummary;

use super::History;
use crate::keystore::items::Table;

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

//! Bursts of events that the history has no room for.
//!
//! A *burst* is the expiries of one entry, or its other events. If a million keys `cache/...` expire
//! at once, their events would push all others out of the history, and end the watch of `config/`. So
//! a burst may fill three quarters of the history. Its further events become a *gap*, which knows only
//! how their keys begin:
//!
//! ```text
//! ... 41-0 set config/a | 42-0 expire cache/0 ... | gap: cache/4 ... cache/9 | 43-0 set config/b
//! ```
//!
//! A swap of large databases is a gap, too. It stands for all their keys.
//!
//! **Invariant.** A watch passes a gap only if none of its events can concern that watch.

use std::collections::BTreeSet;
use std::sync::Arc;

use model::operation::{EventId, EventKind};
use model::request::poll::EventsPoll;

use super::History;
use crate::keystore::indexes::{common_prefix, index_key};
use crate::keystore::items::Databases;

/// A gap with more stems shortens them.
const MOST_STEMS: usize = 1024;

const LONGEST_STEM_BYTES: usize = 128;

/// A smaller history has no gaps, as any transaction would be too large for it.
const LEAST_HISTORY_BYTES: u64 = 16 * 1024;

/// Consecutive events that the history has not recorded.
#[derive(Clone, Debug)]
pub struct Gap {
    pub(super) last: EventId,
    /// The database and the key of each event, cut to `stem_bytes`.
    stems: BTreeSet<Vec<u8>>,
    stem_bytes: usize,
    is_swap: bool,
}

impl Gap {
    fn of_swap(last: EventId, db: u8) -> Self {
        Gap { last, stems: [vec![db]].into(), stem_bytes: 1, is_swap: true }
    }

    /// Whether the poll may want one of its events.
    pub fn concerns(&self, poll: &EventsPoll) -> bool {
        poll.prefixes.iter().any(|prefix| {
            let stem = self.stem(poll.db, prefix);
            self.stems.range::<Vec<u8>, _>(&stem..).next().is_some_and(|it| it.starts_with(&stem))
        })
    }

    fn stem(&self, db: u8, key: &[u8]) -> Vec<u8> {
        index_key(db, &key[..key.len().min(self.stem_bytes - 1)])
    }

    fn add(&mut self, id: EventId, db: u8, key: &[u8]) {
        self.last = id;
        self.stems.insert(self.stem(db, key));
        if self.stems.len() > MOST_STEMS {
            // At this length, at least half of the stems equal their neighbours.
            let pairs = self.stems.iter().zip(self.stems.iter().skip(1));
            let mut shared: Vec<_> = pairs.map(|(a, b)| common_prefix(a, b).len()).collect();
            self.stem_bytes = *shared.select_nth_unstable(MOST_STEMS / 2).1;
            self.stems = self.stems.iter().map(|stem| self.stem(stem[0], &stem[1..])).collect();
        }
    }
}

impl History {
    /// The gaps with events after a position.
    pub fn gaps_after(&self, position: EventId) -> impl Iterator<Item = &Gap> {
        self.gaps.iter().map(|gap| &**gap).filter(move |gap| gap.last > position)
    }

    /// A copy that begins after the last gap of a burst, because a checkpoint cannot hold one. Those
    /// of swaps [come back](History::restore_swaps).
    pub(crate) fn after_gaps(&self) -> History {
        let mut history = self.clone();
        if let Some(gap) = std::mem::take(&mut history.gaps).iter().rfind(|gap| !gap.is_swap) {
            history.sealed.retain(|segment| segment.last > gap.last);
            history.oldest = history.oldest.max(gap.last);
        }
        history
    }

    /// Adds the gaps of the swaps that a checkpoint records, each at the end of its entry.
    pub(crate) fn restore_swaps(&mut self, databases: &Databases) {
        for db in databases.swapped_after(0) {
            let last = EventId::end_of(self.revision_of(databases.swapped_at(db.into())));
            if last > self.oldest {
                self.gaps.push(Arc::new(Gap::of_swap(last, db)));
                self.newest = self.newest.max(last);
            }
        }
    }

    /// Records that any key of a database may have changed.
    pub(crate) fn leave_out_database(&mut self, db: u8) {
        if self.limit_bytes == 0 || self.next <= self.oldest {
            return self.lose();
        }
        self.seal();
        let gap = Gap::of_swap(self.next, db);
        // It stops all watches that an earlier one of its kind would stop.
        self.gaps.retain(|old| !old.is_swap || old.stems != gap.stems);
        self.gaps.push(Arc::new(gap));
        self.newest = self.next;
        self.next.number += 1;
        self.end_burst();
    }

    /// Adds the next event to a gap if its burst has had its share. Returns whether it did. All
    /// segments must be sealed.
    pub(super) fn leave_out(&mut self, kind: EventKind, db: u8, key: &[u8]) -> bool {
        if kind.is_of_prefix() || self.limit_bytes < LEAST_HISTORY_BYTES {
            return false;
        }
        let from = self.burst_from.max(EventId { number: 0, ..self.next });
        if self.gaps.last().is_none_or(|gap| gap.last != self.newest || gap.last < from) {
            let first = self.sealed.get(self.sealed.partition_point(|segment| segment.last < from));
            let bytes = first.map_or(0, |it| self.sealed_bytes - it.end + it.events.len() as u64);
            if bytes < self.limit_bytes / 4 * 3 {
                return false;
            }
            let gap = Gap {
                last: self.next,
                stems: BTreeSet::new(),
                stem_bytes: LONGEST_STEM_BYTES,
                is_swap: false,
            };
            self.gaps.push(Arc::new(gap));
        }
        if let Some(gap) = self.gaps.last_mut() {
            Arc::make_mut(gap).add(self.next, db, key);
        }
        true
    }
}

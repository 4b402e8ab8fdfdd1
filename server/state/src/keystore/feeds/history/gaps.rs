//! Gaps, which summarize bursts of events that are too large for the history.
//!
//! A *burst* is either the expiries of one entry or its other events. If a million keys `cache/...`
//! expired at once, their events would push all others out of the history and break a watch on
//! `config/`. A burst may therefore fill only three quarters of the history. Its remaining events
//! become a *gap*, which records only prefixes (*stems*) of their keys:
//!
//! ```text
//! ... 41-0 set config/a | 42-0 expire cache/0 ... | gap: cache/4 ... cache/9 | 43-0 set config/b
//! ```
//!
//! A swap of large databases is also a gap, which covers all of their keys. So is a change of the
//! slots that a shard holds.
//!
//! **Invariant.** A watch continues past a gap only if none of the gap's events can match the
//! watch.

use std::collections::BTreeSet;
use std::sync::Arc;

use model::item::{EventId, EventKind};
use model::request::poll::EventsPoll;

use super::History;
use crate::keystore::indexes::{common_prefix, index_key};
use crate::keystore::items::Databases;

/// The maximum number of stems in a gap. Beyond this, the stems are shortened so that some of them
/// merge.
const MAX_STEMS: usize = 1024;

const MAX_STEM_BYTES: usize = 128;

/// The minimum history size for using gaps. In a smaller history, any transaction would count as
/// too large.
const MIN_HISTORY_BYTES: u64 = 16 * 1024;

/// A run of consecutive events that the history has not recorded.
#[derive(Clone, Debug)]
pub struct Gap {
    pub(super) last: EventId,
    /// The database and key of each event, truncated to `stem_bytes`.
    stems: BTreeSet<Vec<u8>>,
    stem_bytes: usize,
    is_swap: bool,
}

impl Gap {
    fn of_swap(last: EventId, db: u8) -> Self {
        Gap { last, stems: [vec![db]].into(), stem_bytes: 1, is_swap: true }
    }

    /// Returns whether any of the gap's events might match `poll`.
    pub fn may_match(&self, poll: &EventsPoll) -> bool {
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
        if self.stems.len() > MAX_STEMS {
            // Measure the prefix that each stem shares with the next one, and truncate all stems to
            // the median of those lengths. At least half of the stems then equal a neighbor and are
            // merged.
            let pairs = self.stems.iter().zip(self.stems.iter().skip(1));
            let mut shared: Vec<_> = pairs.map(|(a, b)| common_prefix(a, b).len()).collect();
            self.stem_bytes = *shared.select_nth_unstable(MAX_STEMS / 2).1;
            self.stems = self.stems.iter().map(|stem| self.stem(stem[0], &stem[1..])).collect();
        }
    }
}

impl History {
    /// Iterates over the gaps that contain events after `position`.
    pub fn gaps_after(&self, position: EventId) -> impl Iterator<Item = &Gap> {
        self.gaps.iter().map(|gap| &**gap).filter(move |gap| gap.last > position)
    }

    /// Returns a copy of the history for a checkpoint, which cannot store gaps. The copy begins
    /// after the last gap that a burst caused. Gaps that database swaps caused are
    /// [recreated](History::restore_swaps) when the checkpoint is loaded. The copy of a history
    /// without values is empty.
    pub(crate) fn for_checkpoint(&self) -> History {
        if !self.has_values() {
            return History::after(self.after_newest_entry());
        }
        let mut history = self.clone();
        if let Some(gap) = std::mem::take(&mut history.gaps).iter().rfind(|gap| !gap.is_swap) {
            history.sealed.retain(|segment| segment.last > gap.last);
            history.oldest = history.oldest.max(gap.last);
        }
        history
    }

    /// Recreates the gaps for the swaps recorded in a checkpoint, each at the end of its entry.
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
    pub(crate) fn add_database_gap(&mut self, db: u8) {
        if self.limit_bytes == 0 || self.next <= self.oldest {
            return self.record_lost_event();
        }
        self.seal();
        let gap = Gap::of_swap(self.next, db);
        // Remove any earlier swap gap of the same database. The new gap stops the same watches, so
        // the earlier one is redundant.
        self.gaps.retain(|old| !old.is_swap || old.stems != gap.stems);
        self.gaps.push(Arc::new(gap));
        self.newest = self.next;
        self.next.number += 1;
        self.end_burst();
    }

    /// Adds the next event to a gap if its burst has used up its share of the history, and returns
    /// whether it did so. All segments must be sealed.
    pub(super) fn try_add_to_gap(&mut self, kind: EventKind, db: u8, key: &[u8]) -> bool {
        if kind.is_of_prefix() || self.limit_bytes < MIN_HISTORY_BYTES {
            return false;
        }
        let from = self.burst_from.max(EventId { number: 0, ..self.next });

        // Unless this burst already ends in a gap, measure the segments that it has filled, and
        // start a gap if they take three quarters of the history.
        if self.gaps.last().is_none_or(|gap| gap.last != self.newest || gap.last < from) {
            let first = self.sealed.get(self.sealed.partition_point(|segment| segment.last < from));
            let bytes = first.map_or(0, |it| self.sealed_bytes - it.end + it.events.len() as u64);
            if bytes < self.limit_bytes / 4 * 3 {
                return false;
            }
            let gap = Gap {
                last: self.next,
                stems: BTreeSet::new(),
                stem_bytes: MAX_STEM_BYTES,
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

//! The in-memory index that maps log entries to their locations in the log's segment files.
//!
//! The index is built at startup and updated by the writer. It is sparse: it stores the locations
//! of only some entries, called *points*, and a reader scans forward from the preceding point.

use std::collections::BTreeMap;

use raft::{Entry, Index, Position, Term};
use state::command::Payload;

use super::record::entry_bytes;
use super::segment::Segment;

/// The number of log bytes between two index points, and also the size of a single read.
pub(super) const POINT_BYTES: usize = 64 * 1024;

/// The location of an entry on disk.
#[derive(Clone, Copy, Debug)]
struct Point {
    index: Index,
    segment: u64,
    offset: usize,
}

/// A sparse index of the log.
///
/// There is a point for every 64 KiB that has been read or written, at the start of each segment,
/// and wherever an entry replaced earlier entries. Between two points, the log therefore holds
/// consecutive entries, none of which has been replaced.
#[derive(Debug, Default)]
pub(super) struct LogIndex {
    /// The position just before the first entry.
    base: Position,
    last: Index,
    /// The index of the first entry of each term, with that term, in ascending order.
    spans: Vec<(Index, Term)>,
    points: Vec<Point>,
    segments: BTreeMap<u64, Segment>,
    /// The number of bytes of entries written since the log was opened.
    written_bytes: u64,
    /// Incremented by every change that may invalidate the entries of a concurrent read.
    generation: u64,
}

/// A run of consecutive entries within one segment.
pub(super) struct Span {
    pub(super) segment: Segment,
    pub(super) offset: usize,
    /// The index of the last entry in the run.
    pub(super) end: Index,
}

impl LogIndex {
    /// Returns the first and last index, or `(last + 1, last)` if the log is empty.
    pub(super) fn range(&self) -> (Index, Index) {
        (self.base.index + 1, self.last)
    }

    pub(super) fn generation(&self) -> u64 {
        self.generation
    }

    pub(super) fn add_segment(&mut self, segment: Segment) {
        self.segments.insert(segment.number, segment);
    }

    /// Returns the number of bytes of entries written since the log was opened.
    pub(super) fn written_bytes(&self) -> u64 {
        self.written_bytes
    }

    /// Iterates over the log's segments in ascending order.
    pub(super) fn segments(&self) -> impl Iterator<Item = &Segment> {
        self.segments.values()
    }

    /// Records that the entry at position `at` is stored at `offset` in `segment`. It replaces any
    /// entries from its index on.
    pub(super) fn appended(&mut self, at: Position, segment: u64, offset: usize) {
        let Position { index, term } = at;
        let replaces = index <= self.last;
        if replaces {
            let keep = self.points.partition_point(|point| point.index < index);
            self.points.truncate(keep);
            self.spans.truncate(self.spans.partition_point(|(first, _)| *first < index));
            self.generation += 1;
        }
        let has_nearby_point = self.points.last().is_some_and(|point| {
            point.segment == segment && offset.wrapping_sub(point.offset) < POINT_BYTES
        });
        if replaces || !has_nearby_point {
            self.points.push(Point { index, segment, offset });
        }
        if self.spans.last().is_none_or(|(_, last)| *last != term) {
            self.spans.push((index, term));
        }
        self.last = index;
    }

    /// Records consecutive entries that were written back to back starting at `offset`. Most
    /// entries need no index point and only advance the end of the log.
    pub(super) fn appended_batch(
        &mut self,
        entries: &[Entry<Payload>],
        segment: u64,
        mut offset: usize,
    ) {
        let begin = offset;
        let mut term = 0;
        let mut next_point = 0;
        for entry in entries {
            if entry.term != term || offset >= next_point {
                term = entry.term;
                self.appended(Position { index: entry.index, term }, segment, offset);
                next_point = self.points.last().map_or(0, |point| point.offset + POINT_BYTES);
            }
            offset += entry_bytes(entry);
        }
        self.written_bytes += (offset - begin) as u64;
        if let Some(last) = entries.last() {
            self.appended_up_to(last.index);
        }
    }

    /// Extends the log to `last` with entries that have the same term and segment as the current
    /// last entry.
    pub(super) fn appended_up_to(&mut self, last: Index) {
        self.last = last;
    }

    /// Empties the log. The next entry has the index after `base`.
    pub(super) fn reset(&mut self, base: Position) {
        self.points.clear();
        self.spans.clear();
        self.base = base;
        self.last = base.index;
        self.generation += 1;
    }

    /// Removes the entries up to `base`.
    pub(super) fn compact(&mut self, base: Position) {
        if base.index <= self.base.index {
            return;
        }
        self.generation += 1;
        self.base = base;
        let first = base.index + 1;
        // Keep the last point at or before `first`, because reading `first` starts from there.
        let up_to_first = self.points.partition_point(|point| point.index <= first);
        self.points.drain(..up_to_first.saturating_sub(1));
        let up_to_first = self.spans.partition_point(|(begin, _)| *begin <= first);
        self.spans.drain(..up_to_first.saturating_sub(1));
    }

    /// Removes and returns the segments before `number`.
    pub(super) fn drop_segments(&mut self, number: u64) -> Vec<Segment> {
        let kept = self.segments.split_off(&number);
        self.points.retain(|point| point.segment >= number);
        std::mem::replace(&mut self.segments, kept).into_values().collect()
    }

    /// Returns the term of the entry at `index`, which may also be the index just before the first
    /// entry.
    pub(super) fn term_at(&self, index: Index) -> Option<Term> {
        if index == self.base.index {
            return Some(self.base.term);
        }
        if index < self.base.index || index > self.last {
            return None;
        }
        let span = self.spans.partition_point(|(first, _)| *first <= index);
        span.checked_sub(1).map(|span| self.spans[span].1)
    }

    /// Returns the run of entries that must be read to reach the entry at `index`.
    pub(super) fn locate(&self, index: Index) -> Option<Span> {
        if index <= self.base.index || index > self.last {
            return None;
        }
        let after = self.points.partition_point(|point| point.index <= index);
        let point = self.points.get(after.checked_sub(1)?)?;
        let end = self.points.get(after).map_or(self.last, |next| next.index - 1);
        let segment = self.segments.get(&point.segment)?.clone();
        Some(Span { segment, offset: point.offset, end })
    }

    /// Adds an index point for the entry at `index`, unless there is one nearby. A segment that was
    /// skipped at startup has a point only at its beginning, so without this, every read would have
    /// to scan it from there.
    pub(super) fn add_point(&mut self, index: Index, segment: u64, offset: usize) {
        let after = self.points.partition_point(|point| point.index <= index);
        let Some(before) = after.checked_sub(1).map(|before| self.points[before]) else { return };
        if before.segment == segment && offset.wrapping_sub(before.offset) >= POINT_BYTES {
            self.points.insert(after, Point { index, segment, offset });
        }
    }
}

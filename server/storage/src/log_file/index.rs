//! The places of the entries.

use std::collections::BTreeMap;

use raft::{Entry, Index, Position, Term};
use state::command::Payload;

use super::record::entry_bytes;
use super::segment::Segment;

/// The distance between two points of the index in bytes of log. It is also the size of one read.
pub(super) const POINT_BYTES: usize = 64 * 1024;

/// The place of an entry.
#[derive(Clone, Copy, Debug)]
struct Point {
    index: Index,
    segment: u64,
    offset: usize,
}

/// A sparse index of the stream. It has a point for each 64 KiB that was read or written, at each
/// new segment, and wherever an entry replaced earlier ones. So between two points, the stream
/// contains consecutive entries that are all in force.
#[derive(Debug, Default)]
pub(super) struct LogIndex {
    /// The position just before the first entry.
    base: Position,
    last: Index,
    /// The terms, each with the index of its first entry, ascending.
    spans: Vec<(Index, Term)>,
    points: Vec<Point>,
    segments: BTreeMap<u64, Segment>,
    /// Bytes of entries that were written since the log was opened.
    written_bytes: u64,
    /// Increases with each change that may invalidate entries which are just being read.
    generation: u64,
}

/// A part of the stream with consecutive entries.
pub(super) struct Span {
    pub(super) segment: Segment,
    pub(super) offset: usize,
    /// The index of its last entry.
    pub(super) end: Index,
}

impl LogIndex {
    /// The first and last index. An empty log gives `(last + 1, last)`.
    pub(super) fn range(&self) -> (Index, Index) {
        (self.base.index + 1, self.last)
    }

    pub(super) fn generation(&self) -> u64 {
        self.generation
    }

    pub(super) fn add_segment(&mut self, segment: Segment) {
        self.segments.insert(segment.number, segment);
    }

    /// Bytes of entries that were written since the log was opened.
    pub(super) fn written_bytes(&self) -> u64 {
        self.written_bytes
    }

    /// The segments of the log, ascending by number.
    pub(super) fn segments(&self) -> impl Iterator<Item = &Segment> {
        self.segments.values()
    }

    pub(super) fn appended(&mut self, at: Position, segment: u64, offset: usize) {
        let Position { index, term } = at;
        let replaces = index <= self.last;
        if replaces {
            let keep = self.points.partition_point(|point| point.index < index);
            self.points.truncate(keep);
            self.spans.truncate(self.spans.partition_point(|(first, _)| *first < index));
            self.generation += 1;
        }
        let near = self.points.last().is_some_and(|point| {
            point.segment == segment && offset.wrapping_sub(point.offset) < POINT_BYTES
        });
        if replaces || !near {
            self.points.push(Point { index, segment, offset });
        }
        if self.spans.last().is_none_or(|(_, last)| *last != term) {
            self.spans.push((index, term));
        }
        self.last = index;
    }

    /// Notes consecutive entries, which were written one behind the other from `offset` on. Most of
    /// them change nothing but the end of the log.
    pub(super) fn appended_batch(
        &mut self,
        entries: &[Entry<Payload>],
        segment: u64,
        mut offset: usize,
    ) {
        let (begin, mut term, mut next_point) = (offset, 0, 0);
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

    /// Notes that more entries of the same term follow the last one in its segment.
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
        // The last point before `first` may be the one from which `first` is found.
        let gone = self.points.partition_point(|point| point.index <= first);
        self.points.drain(..gone.saturating_sub(1));
        let gone = self.spans.partition_point(|(begin, _)| *begin <= first);
        self.spans.drain(..gone.saturating_sub(1));
    }

    /// Removes and returns the segments before `number`.
    pub(super) fn drop_segments(&mut self, number: u64) -> Vec<Segment> {
        let kept = self.segments.split_off(&number);
        self.points.retain(|point| point.segment >= number);
        std::mem::replace(&mut self.segments, kept).into_values().collect()
    }

    /// The term of the entry at `index`, or of the one before the first.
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

    /// The place from which to read to reach the entry `index`.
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

    /// Remembers the place of `index`, unless a known point is near. So a segment that was skipped
    /// at the start is not searched again for each part that is read.
    pub(super) fn learn(&mut self, index: Index, segment: u64, offset: usize) {
        let after = self.points.partition_point(|point| point.index <= index);
        let Some(before) = after.checked_sub(1).map(|before| self.points[before]) else { return };
        if before.segment == segment && offset.wrapping_sub(before.offset) >= POINT_BYTES {
            self.points.insert(after, Point { index, segment, offset });
        }
    }
}

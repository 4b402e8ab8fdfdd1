//! Finds where the *tail* of the log begins. The tail is the part that a checkpoint leaves in place
//! for lagging servers.

use std::collections::VecDeque;
use std::ops::RangeInclusive;

use raft::Index;

/// Tracks the index at which the last `length` bytes of the log begin, with a precision of about
/// one part in [`TAIL_MARKS`].
#[derive(Debug)]
pub(super) struct Tail {
    pub(super) length: u64,
    /// Bytes written in total.
    bytes: u64,
    /// Pairs of the log's last index and the total bytes at that time, ascending. Only the first
    /// pair may lie before the tail.
    marks: VecDeque<(Index, u64)>,
}

/// The number of marks in the tail.
const TAIL_MARKS: u64 = 64;

impl Tail {
    /// Estimates the tail of a log whose `entries` occupy `bytes`, assuming that all entries have
    /// the same size.
    pub(super) fn new(entries: RangeInclusive<Index>, bytes: u64, length: u64) -> Self {
        let before = entries.start().saturating_sub(1);
        let count = entries.end().saturating_sub(before);
        let mut tail = Tail { length, bytes: 0, marks: VecDeque::from([(before, 0)]) };
        for part in 1..=TAIL_MARKS {
            tail.written(before + count * part / TAIL_MARKS, bytes / TAIL_MARKS);
        }
        tail
    }

    /// Discards all marks and restarts tracking after index `last`.
    pub(super) fn restart(&mut self, last: Index) {
        self.marks.clear();
        self.marks.push_back((last, self.bytes));
    }

    /// Records that `bytes` were written and that the log now ends at `last`.
    pub(super) fn written(&mut self, last: Index, bytes: u64) {
        self.bytes += bytes;

        // Drop the marks of entries that this write has truncated.
        while self.marks.back().is_some_and(|&(index, _)| index > last) {
            self.marks.pop_back();
        }
        let every = self.length / TAIL_MARKS + 1;
        if self.marks.back().is_none_or(|&(_, at)| self.bytes >= at + every) {
            self.marks.push_back((last, self.bytes));
        }
        while self.marks.get(1).is_some_and(|mark| self.is_before_tail(mark)) {
            self.marks.pop_front();
        }
    }

    /// Returns whether the log after this mark is at least as long as the tail.
    fn is_before_tail(&self, &(_, at): &(Index, u64)) -> bool {
        self.bytes - at >= self.length
    }

    /// Returns the first index of the tail, or 0 if the log is shorter than the tail.
    fn first(&self) -> Index {
        let begins = self.marks.front().filter(|mark| self.is_before_tail(mark));
        begins.map_or(0, |&(index, _)| index + 1)
    }

    /// Returns the first index of the tail, after limiting the tail to about `max_bytes`.
    pub(super) fn first_within(&self, max_bytes: u64) -> Index {
        let cut = self.marks.iter().rfind(|(_, at)| self.bytes - at >= max_bytes);
        self.first().max(cut.map_or(0, |(index, _)| index + 1))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn tail_tracks_appends_truncation_and_restart() {
        let mut tail = Tail::new(10..=10, 0, 3 * TAIL_MARKS);
        assert_eq!(tail.first(), 0, "nothing is known of what was there before");
        for index in 11..=20 {
            tail.written(index, TAIL_MARKS);
        }
        assert_eq!(tail.first(), 18);
        assert_eq!(tail.marks.len(), 4, "what is older than the tail is forgotten");
        // The entries from 15 onward are replaced, which discards all earlier marks.
        tail.written(15, TAIL_MARKS);
        assert_eq!(tail.first(), 0);
        tail.written(16, 3 * TAIL_MARKS);
        assert_eq!(tail.first(), 16);
        tail.restart(99);
        assert_eq!(tail.first(), 0);
        tail.written(100, 3 * TAIL_MARKS);
        assert_eq!(tail.first(), 100);
    }
}

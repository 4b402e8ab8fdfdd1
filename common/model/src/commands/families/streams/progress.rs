//! How far a group has come: its `entries-read` and its `lag`, as Redis counts them.
//!
//! Ranks would tell the exact lag. But programs expect Redis's numbers, which come from counters,
//! and are unknown while a deleted entry lies ahead of the group.

use collections::types::{Group, Stream, StreamId};

/// What the counts depend on.
pub(super) struct Progress {
    len: u64,
    added: u64,
    first_id: StreamId,
    last_id: StreamId,
    /// The highest deleted id, unless all entries are above it.
    gap: Option<StreamId>,
}

impl Progress {
    pub(super) fn of(stream: &Stream) -> Progress {
        let first_id = stream.first_id();
        let has_gap = |id: &StreamId| !stream.is_empty() && *id >= first_id;
        Progress {
            len: stream.len() as u64,
            added: stream.entries_added(),
            first_id,
            last_id: stream.last_id(),
            gap: Some(stream.max_deleted_id()).filter(has_gap),
        }
    }

    /// Moves a group on to the next entry, which has this id.
    pub(super) fn advance(&self, group: &mut Group, id: StreamId) {
        let counted = self.counter(group).map(|read| read.saturating_add(1));
        group.entries_read = counted.or_else(|| self.added_through(id));
        group.last_id = id;
    }

    /// The number of entries that are still new to a group, if that is known.
    pub(super) fn lag(&self, group: &Group) -> Option<i64> {
        if self.len == 0 || (group.last_id < self.first_id && self.gap.is_none()) {
            return Some(self.len.cast_signed());
        }
        let read = self.counter(group).or_else(|| self.added_through(group.last_id))?;
        Some(self.added.wrapping_sub(read).cast_signed())
    }

    /// The group's counter, unless entries may be gone that it has not counted.
    fn counter(&self, group: &Group) -> Option<u64> {
        let last_id = group.last_id;
        let is_whole = last_id >= self.first_id && self.gap.is_none_or(|gap| gap < last_id);
        group.entries_read.filter(|_| is_whole)
    }

    /// The number of entries that were added up to this id. It is known at both ends of a stream
    /// that has entries.
    fn added_through(&self, id: StreamId) -> Option<u64> {
        if id == self.last_id {
            return Some(self.added);
        }
        let is_known = id <= self.first_id && self.gap.is_none();
        is_known.then(|| self.added - self.len + u64::from(id == self.first_id))
    }
}

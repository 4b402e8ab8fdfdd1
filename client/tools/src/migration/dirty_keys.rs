//! Tracks which items clients have changed in the memcached server during a migration.
//!
//! The proxy records the keys of the writes that it forwards. Each copy round takes the recorded
//! keys and copies those items to the cluster again.

use std::collections::HashSet;

use model::operation::{Operation, Target, packed_keys};

/// The timing tolerance of a delayed `flush_all`. memcached counts whole seconds, so the flush may
/// take effect up to this much early or late.
const FLUSH_TOLERANCE_MS: u64 = 2_000;

/// The items that have changed since they were last copied.
#[derive(Default, Debug)]
pub(super) struct DirtyKeys {
    keys: HashSet<Vec<u8>>,
    /// Whether all items must be copied, as is the case at the start and after a `flush_all`.
    everything: bool,
    /// The time at which a delayed `flush_all` takes effect, in Unix milliseconds.
    flushed_at_ms: Option<u64>,
}

impl DirtyKeys {
    pub(super) fn everything() -> Self {
        DirtyKeys { everything: true, ..DirtyKeys::default() }
    }

    /// Removes and returns the changes that must be copied now. A delayed `flush_all` that is not
    /// yet due stays behind.
    pub(super) fn take(&mut self, now_ms: u64) -> Self {
        let later = self.flushed_at_ms.filter(|at| now_ms < at + FLUSH_TOLERANCE_MS);
        let is_flushed = later != self.flushed_at_ms;
        let DirtyKeys { keys, everything, .. } =
            std::mem::replace(self, DirtyKeys { flushed_at_ms: later, ..DirtyKeys::default() });
        DirtyKeys { keys, everything: everything || is_flushed, flushed_at_ms: None }
    }

    /// Returns whether a delayed `flush_all` may be taking effect right now.
    pub(super) fn is_flushing(&self, now_ms: u64) -> bool {
        self.flushed_at_ms.is_some_and(|at| now_ms.abs_diff(at) < FLUSH_TOLERANCE_MS)
    }

    pub(super) fn has_everything(&self) -> bool {
        self.everything
    }

    pub(super) fn keys(&self) -> impl Iterator<Item = &Vec<u8>> {
        self.keys.iter()
    }

    /// Records the items that a request may have changed.
    pub(super) fn record_write(&mut self, operation: &Operation<impl AsRef<[u8]>>, now_ms: u64) {
        match operation.target() {
            Target::Item(key) => self.keys.extend([key.to_vec()]),
            Target::Items(keys) => self.keys.extend(packed_keys(keys).map(<[u8]>::to_vec)),
            Target::All(flush) => {
                self.flushed_at_ms = flush.later(now_ms.into());
                self.everything |= self.flushed_at_ms.is_none();
            }
            // memcached does not support these commands.
            Target::Prefix(_) | Target::Session(_) => {}
        }
    }

    /// Merges in later changes, or changes that could not be copied.
    pub(super) fn merge(&mut self, other: DirtyKeys) {
        self.keys.extend(other.keys);
        self.everything |= other.everything;
        self.flushed_at_ms = other.flushed_at_ms.or(self.flushed_at_ms);
    }
}

#[cfg(test)]
mod tests {
    use model::operation::Flush;

    use super::*;

    #[test]
    fn delayed_flush_marks_everything_dirty_once_due() {
        const NOON_MS: u64 = 1_772_366_400_000;
        let flush: Operation<&[u8]> = Operation::Flush(Flush { exptime: 30 });
        let mut changed = DirtyKeys::default();
        let mut noted = DirtyKeys::default();
        noted.record_write(&flush, NOON_MS);
        changed.merge(noted);
        assert!(!changed.take(NOON_MS + 29_000).has_everything());
        assert!(!changed.is_flushing(NOON_MS + 20_000) && changed.is_flushing(NOON_MS + 29_000));
        assert!(!changed.take(NOON_MS + 31_000).has_everything(), "it may take effect after that");
        assert!(changed.take(NOON_MS + 33_000).has_everything());
        assert!(!changed.take(NOON_MS + 34_000).has_everything(), "once is enough");
    }
}

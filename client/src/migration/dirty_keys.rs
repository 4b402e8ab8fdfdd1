//! Which items clients have changed in the memcached.

use std::collections::HashSet;

use model::operation::{Operation, Target, packed_keys};

/// A memcached counts seconds, so a `flush_all` with a delay takes effect up to this much earlier or
/// later.
const INEXACT_MS: u64 = 2_000;

/// The changed items since the last copying.
#[derive(Default, Debug)]
pub(super) struct DirtyKeys {
    keys: HashSet<Vec<u8>>,
    /// All items, at the beginning and after a `flush_all`.
    everything: bool,
    /// When a `flush_all` with a delay takes effect, in unix milliseconds.
    flushed_at_ms: Option<u64>,
}

impl DirtyKeys {
    pub(super) fn everything() -> Self {
        DirtyKeys { everything: true, ..DirtyKeys::default() }
    }

    /// Takes what must be copied now. A `flush_all` whose time has not come stays.
    pub(super) fn take(&mut self, now_ms: u64) -> Self {
        let later = self.flushed_at_ms.filter(|at| now_ms < at + INEXACT_MS);
        let is_flushed = later != self.flushed_at_ms;
        let DirtyKeys { keys, everything, .. } =
            std::mem::replace(self, DirtyKeys { flushed_at_ms: later, ..DirtyKeys::default() });
        DirtyKeys { keys, everything: everything || is_flushed, flushed_at_ms: None }
    }

    /// Whether a `flush_all` may be taking effect at this moment.
    pub(super) fn is_flushing(&self, now_ms: u64) -> bool {
        self.flushed_at_ms.is_some_and(|at| now_ms.abs_diff(at) < INEXACT_MS)
    }

    pub(super) fn has_everything(&self) -> bool {
        self.everything
    }

    pub(super) fn keys(&self) -> impl Iterator<Item = &Vec<u8>> {
        self.keys.iter()
    }

    /// Adds what a request may have changed.
    pub(super) fn note(&mut self, operation: &Operation<impl AsRef<[u8]>>, now_ms: u64) {
        match operation.target() {
            Target::Item(key) => self.keys.extend([key.to_vec()]),
            Target::Items(keys) => self.keys.extend(packed_keys(keys).map(<[u8]>::to_vec)),
            Target::All(flush) => {
                self.flushed_at_ms = flush.later(now_ms.into());
                self.everything |= self.flushed_at_ms.is_none();
            }
            // memcached does not know these commands.
            Target::Prefix(_) | Target::Session(_) => {}
        }
    }

    /// Adds later changes, or those that could not be copied.
    pub(super) fn add(&mut self, other: DirtyKeys) {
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
    fn a_later_flush_counts_when_its_time_has_come() {
        const NOON_MS: u64 = 1_772_366_400_000;
        let flush: Operation<&[u8]> = Operation::Flush(Flush { exptime: 30 });
        let (mut changed, mut noted) = (DirtyKeys::default(), DirtyKeys::default());
        noted.note(&flush, NOON_MS);
        changed.add(noted);
        assert!(!changed.take(NOON_MS + 29_000).has_everything());
        assert!(!changed.is_flushing(NOON_MS + 20_000) && changed.is_flushing(NOON_MS + 29_000));
        assert!(!changed.take(NOON_MS + 31_000).has_everything(), "it may take effect after that");
        assert!(changed.take(NOON_MS + 33_000).has_everything());
        assert!(!changed.take(NOON_MS + 34_000).has_everything(), "once is enough");
    }
}

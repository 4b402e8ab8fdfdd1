//! Finds the keys that a draft adds to one part of a scan.

use std::collections::BTreeSet;

use bytes::Bytes;

use super::source::Source;

/// The keys that a scan of the source may lack, sorted by their [cursors](Source::cursor_of): the
/// changed keys of all databases, and the locks after a swap.
#[derive(Default)]
pub(super) struct ScanIndex(BTreeSet<(u64, Bytes)>);

impl ScanIndex {
    #[cold]
    pub(super) fn insert(&mut self, source: &dyn Source, key: &Bytes) {
        self.0.insert((source.cursor_of(key), key.clone()));
    }

    pub(super) fn len(&self) -> usize {
        self.0.len()
    }

    /// The keys of the part from `start` up to `next`, which is 0 for the last part.
    pub(super) fn part(&self, start: u64, next: u64) -> impl Iterator<Item = &Bytes> {
        let rest = self.0.range((start, Bytes::new())..);
        rest.take_while(move |(cursor, _)| next == 0 || *cursor < next).map(|(_, key)| key)
    }
}

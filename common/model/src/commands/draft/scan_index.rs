//! An index of the keys that a transaction has changed, ordered by scan cursor.
//!
//! `Draft::scan` uses the index to return keys that the transaction has created, which the stored
//! state (the [`Source`]) does not contain yet. Each step of a scan covers one range of cursors,
//! called a *part*.

use std::collections::BTreeSet;

use bytes::Bytes;

use super::source::Source;

/// The keys that a scan of the source may miss, sorted by [cursor](Source::cursor_of). These are
/// the changed keys of all databases and, after a swap, the locks.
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

    /// Returns the keys with cursors from `start` up to but excluding `next`. `next` is 0 for the
    /// last part.
    pub(super) fn keys_in_range(&self, start: u64, next: u64) -> impl Iterator<Item = &Bytes> {
        let rest = self.0.range((start, Bytes::new())..);
        rest.take_while(move |(cursor, _)| next == 0 || *cursor < next).map(|(_, key)| key)
    }
}

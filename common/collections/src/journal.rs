//! A transaction's version of a tree, with the splices that have led to it.
//!
//! Changing a shared tree copies a path. But mostly nothing reads that copy: the log needs only the
//! splices. So they are *deferred* until the next read.
//!
//! **Invariant.** Each deferred splice ends where the one before it begins, or earlier. So it removes
//! entries of the unchanged tree, which tells their length.

use std::borrow::Cow;
use std::sync::OnceLock;

use bytes::Bytes;
use triomphe::Arc;

use crate::entry::Entries;
use crate::splice::{Splice, Splices};
use crate::tree::{Remains, Tree};

/// A read applies at most so many splices first.
const MOST_DEFERRED: usize = 4;

/// A record has room for so many bytes, which is enough for the splices of most commands.
const RECORD_BYTES: usize = 128;

/// The numbers of a splice seldom take more bytes.
const NUMBERS_BYTES: usize = 8;

/// A tree that knows how it came about.
#[derive(Clone, Debug)]
pub struct Journaled {
    /// The entries before the deferred splices.
    base: Tree,
    deferred: Option<Arc<Deferred>>,
    /// The database and the key of the stored tree that it began as. `None` if it is new.
    pub origin: Option<(u16, Bytes)>,
    /// The last splices since then.
    journal: Option<Arc<Record>>,
}

/// The last splices of a journal, and what they make of its base.
#[derive(Debug)]
struct Deferred {
    count: usize,
    /// The length of the journal before them.
    start: usize,
    /// The entries before this rank stay.
    lowest_rank: usize,
    len: usize,
    bytes: usize,
    applied: OnceLock<Tree>,
}

struct Record {
    splices: Vec<u8>,
    /// The length of these splices and the earlier ones.
    journal_bytes: usize,
    earlier: Option<Arc<Record>>,
}

impl Record {
    /// Applies the journal from this offset to the end of this record.
    fn replay(&self, start: usize, tree: &mut Tree) {
        let earlier_bytes = self.journal_bytes - self.splices.len();
        if let Some(earlier) = self.earlier.as_ref().filter(|_| start < earlier_bytes) {
            earlier.replay(start, tree);
        }
        let own = Splices(&self.splices[start.saturating_sub(earlier_bytes)..]);
        own.for_each(|splice| tree.apply(splice, &mut Remains::default()));
    }
}

impl Drop for Record {
    /// A recursion would exhaust the stack.
    fn drop(&mut self) {
        while let Some(Ok(mut earlier)) = self.earlier.take().map(Arc::try_unwrap) {
            self.earlier = earlier.earlier.take();
        }
    }
}

impl std::fmt::Debug for Record {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Record").field("journal_bytes", &self.journal_bytes).finish_non_exhaustive()
    }
}

impl Journaled {
    /// A tree without changes.
    pub fn new(tree: Tree, origin: Option<(u16, Bytes)>) -> Self {
        Journaled { base: tree, deferred: None, origin, journal: None }
    }

    /// Makes it a new tree with the same entries, which keeps no journal.
    pub fn forget_origin(&mut self) {
        *self = Journaled::new(self.tree().clone(), None);
    }

    /// The entries.
    #[inline]
    pub fn tree(&self) -> &Tree {
        let Some(deferred) = &self.deferred else { return &self.base };
        deferred.applied.get_or_init(|| {
            let mut tree = self.base.clone();
            self.journal.iter().for_each(|last| last.replay(deferred.start, &mut tree));
            tree
        })
    }

    /// The length of the packed entries.
    #[inline]
    pub fn bytes(&self) -> usize {
        self.deferred.as_ref().map_or(self.base.totals().bytes, |deferred| deferred.bytes)
    }

    pub(crate) fn len(&self) -> usize {
        self.deferred.as_ref().map_or(self.base.len(), |deferred| deferred.len)
    }

    /// See [`Tree::first_byte`].
    #[inline]
    pub(crate) fn first_byte(&self) -> u8 {
        let stays = self.deferred.as_ref().is_none_or(|deferred| deferred.lowest_rank > 0);
        if stays { self.base.first_byte() } else { self.tree().first_byte() }
    }

    /// The splices that lead from its origin to it.
    pub fn splices(&self) -> impl Iterator<Item = Splice<'_>> {
        self.records().into_iter().flat_map(Splices)
    }

    /// Those splices in their binary form.
    pub fn encoded_splices(&self) -> Cow<'_, [u8]> {
        match self.journal.as_deref() {
            Some(Record { splices, earlier: None, .. }) => splices.into(),
            _ => self.records().concat().into(),
        }
    }

    fn records(&self) -> Vec<&[u8]> {
        let records = std::iter::successors(self.journal.as_deref(), |it| it.earlier.as_deref());
        let mut records: Vec<_> = records.map(|record| &record.splices[..]).collect();
        records.reverse();
        records
    }

    /// The length of its splices, or of all entries if it is new.
    pub fn changed_bytes(&self) -> usize {
        match self.origin {
            Some(_) => self.journal.as_ref().map_or(0, |record| record.journal_bytes),
            None => self.bytes(),
        }
    }

    /// It must have the ranks of the splice, and the inserted entries must be whole.
    pub(crate) fn apply(&mut self, splice: Splice<'_>) {
        if self.origin.is_none() {
            return self.base.apply(splice, &mut Remains::default());
        }
        self.apply_or_defer(splice);
        let bytes = NUMBERS_BYTES + splice.inserted.len();
        if let Some(last) = self.journal.as_mut().and_then(Arc::get_mut)
            && last.splices.len() + bytes <= RECORD_BYTES
        {
            let before = last.splices.len();
            splice.encode(&mut last.splices);
            last.journal_bytes += last.splices.len() - before;
            return;
        }
        let mut encoded = Vec::with_capacity(bytes.max(RECORD_BYTES));
        splice.encode(&mut encoded);
        let journal_bytes = self.changed_bytes() + encoded.len();
        let earlier = self.journal.take();
        self.journal = Some(Arc::new(Record { splices: encoded, journal_bytes, earlier }));
    }

    fn apply_or_defer(&mut self, splice @ Splice { at, removed, inserted }: Splice<'_>) {
        if let Some(Deferred { count, lowest_rank, applied, .. }) = self.deferred.as_deref()
            && (*count == MOST_DEFERRED || at + removed > *lowest_rank || applied.get().is_some())
        {
            self.base = self.tree().clone();
            self.deferred = None;
        }
        if self.deferred.is_none() && !self.base.is_shared() {
            return self.base.apply(splice, &mut Remains::default());
        }
        let new = Deferred {
            count: 1 + self.deferred.as_ref().map_or(0, |deferred| deferred.count),
            start: self.deferred.as_ref().map_or(self.changed_bytes(), |deferred| deferred.start),
            lowest_rank: at,
            len: self.len() - removed + Entries(inserted).count(),
            bytes: self.bytes() - self.base.bytes_of(at..at + removed) + inserted.len(),
            applied: OnceLock::new(),
        };
        match self.deferred.as_mut().and_then(Arc::get_mut) {
            Some(old) => *old = new,
            None => self.deferred = Some(Arc::new(new)),
        }
    }
}

#[cfg(test)]
mod tests {
    use proptest::collection::vec;
    use proptest::prelude::*;

    use super::*;

    fn stored() -> Tree {
        let entry = |number| [&[1, number, 100][..], &[number; 100]].concat();
        Tree::of(&Vec::from_iter((0..60).flat_map(entry)))
    }

    #[test]
    fn falling_splices_wait_for_a_read() {
        let stored = stored();
        let mut journaled = Journaled::new(stored.clone(), Some(Default::default()));
        for at in [50, 30, 29] {
            journaled.apply(Splice { at, removed: 1, inserted: b"" });
        }
        assert_eq!((journaled.len(), journaled.bytes(), journaled.first_byte()), (57, 57 * 103, 0));
        assert_eq!(journaled.base, stored);
        assert!(journaled.deferred.unwrap().applied.get().is_none());
    }

    proptest! {
        #[test]
        fn each_version_equals_a_tree_that_changes_at_once(
            steps in vec((0..70_usize, 0..25_usize, 0..20_usize, 0..6_u8), 1..20),
        ) {
            let mut twin = stored();
            let mut journaled = Journaled::new(twin.clone(), Some(Default::default()));
            let mut versions = vec![(journaled.clone(), twin.clone())];
            for (at, removed, count, then) in steps {
                let at = at % (twin.len() + 1);
                let inserted = &[1, then, 0].repeat(count);
                let splice = Splice { at, removed: removed.min(twin.len() - at), inserted };
                journaled.apply(splice);
                twin.apply(splice, &mut Remains::default());
                assert_eq!((journaled.len(), journaled.bytes()), (twin.len(), twin.totals().bytes));
                match then {
                    0 => assert_eq!(*journaled.tree(), twin),
                    1 => assert_eq!(journaled.first_byte(), twin.first_byte()),
                    2 | 3 => versions.push((journaled.clone(), twin.clone())),
                    _ => {}
                }
            }
            for (journaled, twin) in versions.into_iter().chain([(journaled, twin)]) {
                let mut replica = stored();
                journaled.splices().for_each(|it| replica.apply(it, &mut Remains::default()));
                assert_eq!([journaled.tree(), &replica], [&twin; 2]);
                assert!(Splices(&journaled.encoded_splices()).eq(journaled.splices()));
            }
        }
    }
}

//! A transaction's version of a tree, together with the splices that produced it. A
//! [`Splice`] replaces a run of entries, addressed by *rank*, which is an entry's position.
//!
//! Modifying a shared tree copies a path of nodes. Usually nothing reads that copy, because the log
//! needs only the splices. Splices are therefore *deferred* until the next read.
//!
//! **Invariant.** Deferred splices proceed from the back of the tree to the front: each ends at or
//! before the start of the previous one. Earlier splices therefore do not shift the entries that a
//! later one removes. Their size can be looked up in the unmodified tree, so the new total size is
//! known without applying anything.

use std::borrow::Cow;
use std::sync::OnceLock;

use bytes::Bytes;
use triomphe::Arc;

use crate::entry::Entries;
use crate::splice::{Splice, Splices};
use crate::tree::{DetachedNodes, Tree};

/// The maximum number of deferred splices, which bounds the work that a read must do first.
const MAX_DEFERRED_SPLICES: usize = 4;

/// The capacity of a journal record in bytes, which is enough for the splices of most commands.
const RECORD_BYTES: usize = 128;

/// The space reserved for the three numbers in an encoded splice. They rarely need more.
const NUMBERS_BYTES: usize = 8;

/// A tree that records the splices applied to it.
#[derive(Clone, Debug)]
pub struct Journaled {
    /// The tree before the deferred splices.
    base: Tree,
    deferred: Option<Arc<Deferred>>,
    /// The database and key of the stored tree from which this version is derived, or `None` for a
    /// new tree.
    pub origin: Option<(u16, Bytes)>,
    /// The newest record of the splices applied since the origin.
    journal: Option<Arc<Record>>,
}

/// A summary of the journal's deferred splices and of their effect on the base tree.
#[derive(Debug)]
struct Deferred {
    count: usize,
    /// The offset in the journal at which the deferred splices start.
    start: usize,
    /// The entries before this rank are not affected by the deferred splices.
    lowest_rank: usize,
    /// The number of entries after the deferred splices.
    len: usize,
    /// The packed size of the entries after the deferred splices.
    bytes: usize,
    /// The tree with the deferred splices applied, which the first read computes.
    applied: OnceLock<Tree>,
}

/// One link in the journal, which is a list of encoded splices from newest record to oldest. Clones
/// of a [`Journaled`] share their records.
struct Record {
    splices: Vec<u8>,
    /// The total length of this record and all earlier records.
    journal_bytes: usize,
    earlier: Option<Arc<Record>>,
}

impl Record {
    /// Applies the journal's splices from offset `start` up to the end of this record.
    fn replay(&self, start: usize, tree: &mut Tree) {
        let earlier_bytes = self.journal_bytes - self.splices.len();
        if let Some(earlier) = self.earlier.as_ref().filter(|_| start < earlier_bytes) {
            earlier.replay(start, tree);
        }
        let own = Splices(&self.splices[start.saturating_sub(earlier_bytes)..]);
        own.for_each(|splice| tree.apply(splice, &mut DetachedNodes::default()));
    }
}

impl Drop for Record {
    /// Drops the chain of records iteratively, because recursion could overflow the stack.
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
    /// Wraps a tree with an empty journal.
    pub fn new(tree: Tree, origin: Option<(u16, Bytes)>) -> Self {
        Journaled { base: tree, deferred: None, origin, journal: None }
    }

    /// Turns this into a new tree with the same entries, which has no origin and keeps no journal.
    pub fn forget_origin(&mut self) {
        *self = Journaled::new(self.tree().clone(), None);
    }

    /// Returns the current tree, applying any deferred splices first.
    #[inline]
    pub fn tree(&self) -> &Tree {
        let Some(deferred) = &self.deferred else { return &self.base };
        deferred.applied.get_or_init(|| {
            let mut tree = self.base.clone();
            self.journal.iter().for_each(|last| last.replay(deferred.start, &mut tree));
            tree
        })
    }

    /// Returns the size of the entries in packed form, in bytes.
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
        let is_unchanged = self.deferred.as_ref().is_none_or(|deferred| deferred.lowest_rank > 0);
        if is_unchanged { self.base.first_byte() } else { self.tree().first_byte() }
    }

    /// Iterates over the splices that transform the origin into this version.
    pub fn splices(&self) -> impl Iterator<Item = Splice<'_>> {
        self.records().into_iter().flat_map(Splices)
    }

    /// Returns the splices since the origin in their binary form.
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

    /// Returns the encoded size of the splices, or the size of all entries for a new tree.
    pub fn changed_bytes(&self) -> usize {
        match self.origin {
            Some(_) => self.journal.as_ref().map_or(0, |record| record.journal_bytes),
            None => self.bytes(),
        }
    }

    /// Applies and records a splice. Its ranks must be in bounds, and its inserted entries must be
    /// complete.
    pub(crate) fn apply(&mut self, splice: Splice<'_>) {
        // A new tree needs no journal, because there is no stored tree to apply the splices to.
        if self.origin.is_none() {
            return self.base.apply(splice, &mut DetachedNodes::default());
        }
        self.apply_or_defer(splice);

        // Append to the newest record if it is not shared and has space. Otherwise start a new
        // record.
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

    /// Defers `splice` if the tree is shared, and otherwise applies it. Earlier deferred splices
    /// are applied first if there are too many, if a read has already computed their result, or if
    /// `splice` does not lie before them.
    fn apply_or_defer(&mut self, splice @ Splice { at, removed, inserted }: Splice<'_>) {
        if let Some(Deferred { count, lowest_rank, applied, .. }) = self.deferred.as_deref()
            && (*count == MAX_DEFERRED_SPLICES
                || at + removed > *lowest_rank
                || applied.get().is_some())
        {
            self.base = self.tree().clone();
            self.deferred = None;
        }
        if self.deferred.is_none() && !self.base.is_shared() {
            return self.base.apply(splice, &mut DetachedNodes::default());
        }
        let new = Deferred {
            count: 1 + self.deferred.as_ref().map_or(0, |deferred| deferred.count),
            start: self.deferred.as_ref().map_or(self.changed_bytes(), |deferred| deferred.start),
            lowest_rank: at,
            len: self.len() - removed + Entries(inserted).count(),
            bytes: self.bytes() - self.base.bytes_in(at..at + removed) + inserted.len(),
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
        Tree::from_packed(&Vec::from_iter((0..60).flat_map(entry)))
    }

    #[test]
    fn descending_splices_are_deferred_until_a_read() {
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
        fn deferred_versions_match_an_eagerly_modified_tree(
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
                twin.apply(splice, &mut DetachedNodes::default());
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
                journaled.splices().for_each(|it| replica.apply(it, &mut DetachedNodes::default()));
                assert_eq!([journaled.tree(), &replica], [&twin; 2]);
                assert!(Splices(&journaled.encoded_splices()).eq(journaled.splices()));
            }
        }
    }
}

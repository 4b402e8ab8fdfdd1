//! A transaction's version of a tree, together with the splices that produced it. A
//! [`Splice`] replaces a run of entries, addressed by *rank*, which is an entry's position.
//!
//! The stored tree from which the version is derived is its *origin*, and the list of splices since
//! then is its *journal*. The replicated log carries that journal, and each server applies it to
//! its own copy of the origin.
//!
//! A tree is *shared* while a clone, such as the stored tree, references its root. Modifying a
//! shared tree copies a path of nodes. That copy would be wasted, because the log needs only the
//! splices. Splices to a shared tree are therefore *deferred*. Searches and ranges see their result
//! through a [piece table](crate::pieces) over the unchanged tree, so a command can alternate
//! between lookups and changes without copying any node.
//!
//! The deferred splices are applied to a copy of the tree only when a caller needs an actual
//! [`Tree`], or when there are `MAX_DEFERRED_SPLICES` of them.

use std::borrow::Cow;
use std::ops::Range as Ranks;
use std::sync::OnceLock;

use bytes::Bytes;
use triomphe::Arc;

use crate::entry::{Entries, Totals};
use crate::pieces::{Piece, Pieces};
use crate::splice::{Splice, Splices};
use crate::tree::{DetachedNodes, EntrySource, Range, Tree, search_packed};

/// The maximum number of deferred splices. Each lookup scans the pieces that they have created.
const MAX_DEFERRED_SPLICES: usize = 96;

/// The initial capacity of a journal record in bytes, which is enough for most commands.
const FIRST_RECORD_BYTES: usize = 128;

/// The maximum size to which appending grows a record. Beyond this size, starting a new record is
/// cheaper than reallocating the current one.
const MAX_RECORD_BYTES: usize = 4096;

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

/// The journal's deferred splices, and their effect on the base tree.
#[derive(Clone, Debug)]
struct Deferred {
    count: usize,
    /// The offset in the journal at which the deferred splices start.
    start: usize,
    pieces: Pieces,
    /// The number of entries after the deferred splices.
    len: usize,
    /// The packed size of the entries after the deferred splices.
    bytes: usize,
    /// The tree with the deferred splices applied, once [`Journaled::tree`] has computed it.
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
    /// Returns the journal's bytes from `offset` to the end of the record that contains it.
    #[inline]
    fn bytes_from(&self, offset: usize) -> &[u8] {
        let mut record = self;
        loop {
            match offset.checked_sub(record.journal_bytes - record.splices.len()) {
                Some(start) => return &record.splices[start..],
                None => record = record.earlier.as_ref().expect("the first record starts at 0"),
            }
        }
    }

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
        match self.deferred.as_ref().map(|deferred| deferred.pieces.as_slice()) {
            None | Some([Piece::Base(Ranks { start: 0, .. }), ..]) => self.base.first_byte(),
            Some(_) => *self.range(0..1).next().and_then(|it| it.key.first()).unwrap_or(&0),
        }
    }

    /// See [`Tree::range`].
    #[inline]
    pub(crate) fn range(&self, ranks: Ranks<usize>) -> Range<'_> {
        match &self.deferred {
            None => self.base.range(ranks),
            Some(deferred) => Range::from_source(self, ranks.start..ranks.end.min(deferred.len)),
        }
    }

    /// See [`Tree::search`].
    #[inline]
    pub(crate) fn search(&self, key: &[u8]) -> Result<(usize, &[u8]), usize> {
        let found = self.base.search(key);
        match &self.deferred {
            None => found,
            Some(deferred) => self.search_pieces(deferred.pieces.as_slice(), key, found),
        }
    }

    /// Converts `found`, the result of searching the base tree for `key`, to the result of
    /// searching this version, which includes the deferred splices.
    fn search_pieces<'a>(
        &'a self,
        pieces: &[Piece],
        key: &[u8],
        found: Result<(usize, &'a [u8]), usize>,
    ) -> Result<(usize, &'a [u8]), usize> {
        // The key's rank in the base tree lies either within a `Base` piece, which decides the
        // result, or in the gap between two `Base` pieces. `gap` holds the indexes of the `New`
        // pieces in that gap, and `gap_rank` is the rank of their first entry.
        let in_base = found.map_or_else(|rank| rank, |(rank, _)| rank);
        let mut gap = 0..pieces.len();
        let mut gap_rank = 0;
        let mut rank = 0;
        for (at, piece) in pieces.iter().enumerate() {
            if let Piece::Base(ranks) = piece {
                if ranks.end <= in_base {
                    (gap.start, gap_rank) = (at + 1, rank + ranks.len());
                } else if ranks.start < in_base || (ranks.start == in_base && found.is_ok()) {
                    let rank = rank + in_base - ranks.start;
                    return found.map(|(_, value)| (rank, value)).or(Err(rank));
                } else {
                    gap.end = at;
                    break;
                }
            }
            rank += piece.len();
        }
        for piece in &pieces[gap] {
            let Piece::New { len, bytes } = piece else { unreachable!("a gap has no base piece") };
            match search_packed(self.journal_slice(bytes), key, gap_rank) {
                Err(rank) if rank == gap_rank + len => gap_rank = rank,
                result => return result,
            }
        }
        Err(gap_rank)
    }

    /// Returns the journal's bytes at the offsets `bytes`, which must lie within one splice.
    #[inline]
    fn journal_slice(&self, bytes: &Ranks<usize>) -> &[u8] {
        let journal = self.journal.as_ref().expect("new entries are in the journal");
        &journal.bytes_from(bytes.start)[..bytes.len()]
    }

    /// Returns the piece that contains `rank`, and the rank of its first entry. Panics if no
    /// splices are deferred.
    fn piece_at(&self, rank: usize) -> (&Piece, usize) {
        let pieces =
            &self.deferred.as_ref().expect("a tree without pieces is read directly").pieces;
        let (at, start) = pieces.find(rank);
        (&pieces.as_slice()[at], start)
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
        // Make the tree with the deferred splices the new base if the piece table is full, or if
        // that tree has already been built and deferring would save nothing.
        if let Some(Deferred { count, applied, .. }) = self.deferred.as_deref()
            && (*count == MAX_DEFERRED_SPLICES || applied.get().is_some())
        {
            self.base = self.tree().clone();
            self.deferred = None;
        }
        let start = self.changed_bytes();
        self.record(splice);
        if self.deferred.is_some() || self.base.is_shared() {
            self.defer(splice, start);
        } else {
            self.base.apply(splice, &mut DetachedNodes::default());
        }
    }

    /// Appends `splice` to the newest record if that is not shared and has space, and otherwise to
    /// a new record.
    fn record(&mut self, splice: Splice<'_>) {
        let bytes = NUMBERS_BYTES + splice.inserted.len();
        if let Some(last) = self.journal.as_mut().and_then(Arc::get_mut)
            && last.splices.len() + bytes <= MAX_RECORD_BYTES
        {
            let before = last.splices.len();
            splice.encode(&mut last.splices);
            last.journal_bytes += last.splices.len() - before;
            return;
        }
        let mut encoded = Vec::with_capacity(bytes.max(FIRST_RECORD_BYTES));
        splice.encode(&mut encoded);
        let journal_bytes = self.changed_bytes() + encoded.len();
        let earlier = self.journal.take();
        self.journal = Some(Arc::new(Record { splices: encoded, journal_bytes, earlier }));
    }

    /// Defers a splice by applying it to the piece table instead of the tree. The splice must be
    /// the last one in the journal, where it begins at the offset `start`.
    fn defer(&mut self, Splice { at, removed, inserted }: Splice<'_>, start: usize) {
        let Journaled { base, deferred, journal, .. } = self;
        let journal = journal.as_deref().expect("the splice has been recorded");
        let deferred = Arc::make_mut(deferred.get_or_insert_with(|| {
            let Totals { len, bytes, .. } = base.totals();
            let pieces = Pieces::unchanged(len);
            Arc::new(Deferred { count: 0, start, pieces, len, bytes, applied: OnceLock::new() })
        }));
        // Discard the cached tree, which lacks this splice. A clone that shared the `Deferred` may
        // have computed one since `apply` checked for it.
        deferred.applied.take();

        // An encoded splice ends with its inserted entries.
        let len = Entries(inserted).count();
        let bytes = journal.journal_bytes - inserted.len()..journal.journal_bytes;
        let new = (len > 0).then_some(Piece::New { len, bytes });
        let skip = |from, count| from + Entries(journal.bytes_from(from)).split_off(count).len();
        deferred.pieces.splice(at..at + removed, new, skip, |piece| {
            deferred.bytes -= match piece {
                Piece::Base(ranks) => base.bytes_in(ranks.clone()),
                Piece::New { bytes, .. } => bytes.len(),
            };
        });
        deferred.count += 1;
        deferred.len = deferred.len - removed + len;
        deferred.bytes += inserted.len();
    }
}

impl EntrySource for Journaled {
    fn entries_from(&self, rank: usize, wanted: usize) -> Entries<'_> {
        match self.piece_at(rank) {
            (Piece::New { bytes, .. }, start) => {
                let mut entries = Entries(self.journal_slice(bytes));
                entries.split_off(rank - start);
                entries
            }
            (Piece::Base(ranks), start) => {
                let from = ranks.start + rank - start;
                let (mut entries, count) = self.base.entries_from(from);
                let left = ranks.end - from;
                // The leaf may continue past the end of the piece. Cutting it off takes a scan, so
                // do that only if the caller would read that far.
                if left < count.min(wanted) { Entries(entries.split_off(left)) } else { entries }
            }
        }
    }

    fn run_at(&self, rank: usize) -> (Entries<'_>, usize) {
        match self.piece_at(rank) {
            (Piece::New { bytes, .. }, start) => (Entries(self.journal_slice(bytes)), start),
            (Piece::Base(ranks), start) => {
                let (mut entries, first) = self.base.leaf_at(ranks.start + rank - start);
                // The leaf may begin before the piece. Skip those entries.
                entries.split_off(ranks.start.saturating_sub(first));
                (entries, start + first.saturating_sub(ranks.start))
            }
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
    fn splices_and_lookups_leave_a_shared_tree_uncopied() {
        let stored = stored();
        let mut journaled = Journaled::new(stored.clone(), Some(Default::default()));
        for key in [30, 50, 0] {
            let (at, _) = journaled.search(&[key]).unwrap();
            journaled.apply(Splice { at, removed: 1, inserted: b"" });
        }
        assert_eq!((journaled.len(), journaled.bytes(), journaled.first_byte()), (57, 57 * 103, 1));
        assert_eq!(journaled.range(0..60).count(), 57);
        assert_eq!(journaled.base, stored);
        assert!(journaled.deferred.unwrap().applied.get().is_none());
    }

    proptest! {
        #[test]
        fn searches_see_deferred_splices(
            steps in vec((0..70_u8, 0..4_u8, vec(any::<u8>(), 0..4), any::<bool>()), 1..150),
        ) {
            let mut twin = stored();
            let mut journaled = Journaled::new(twin.clone(), Some(Default::default()));
            let mut versions = vec![journaled.clone()];
            for (step, (first, width, mut suffixes, is_kept)) in steps.into_iter().enumerate() {
                // Replace the keys in a range with other keys of that range.
                suffixes.sort_unstable();
                suffixes.dedup();
                let keys: Vec<_> = suffixes.iter().map(|it| [first, *it]).collect();
                let rank = |key: &[u8]| twin.search(key).map_or_else(|at| at, |(at, _)| at);
                let at = rank(&[first, 0][..1 + usize::from(width % 2)]);
                let inserted = keys.iter().flat_map(|[a, b]| [2, *a, *b, 1, step as u8]);
                let inserted = &Vec::from_iter(inserted);
                let splice = Splice { at, removed: rank(&[first + 1 + width / 3]) - at, inserted };
                journaled.apply(splice);
                twin.apply(splice, &mut DetachedNodes::default());
                for key in keys.iter().chain(&[[first, 128], [first + 1, 0]]) {
                    prop_assert_eq!(journaled.search(key), twin.search(key));
                    prop_assert_eq!(journaled.search(&key[..1]), twin.search(&key[..1]));
                }
                versions.extend(is_kept.then(|| journaled.clone()));
            }
            for entry in twin.range(0..usize::MAX) {
                prop_assert_eq!(journaled.search(entry.key), twin.search(entry.key));
            }
        }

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
                for ranks in [0..usize::MAX, at.saturating_sub(2)..at + removed] {
                    assert!(journaled.range(ranks.clone()).eq(twin.range(ranks.clone())));
                    assert!(journaled.range(ranks.clone()).rev().eq(twin.range(ranks).rev()));
                }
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

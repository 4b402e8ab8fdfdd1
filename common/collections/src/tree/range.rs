//! A double-ended iterator over the entries of a collection in a range of *ranks*, which are their
//! positions. It works for both a single packed buffer and a tree.

use super::node::Node;
use crate::entry::{Entries, Entry};

/// An iterator over consecutive entries of a collection. Skipping any number of entries costs a
/// single search.
#[derive(Clone)]
pub struct Range<'a> {
    leaves: Leaves<'a>,
    /// The ranks that have not been yielded yet.
    ranks: std::ops::Range<usize>,
    /// The rest of the current leaf, starting at the first remaining rank.
    front: Entries<'a>,
    /// The buffered entries of a leaf, ending at the last remaining rank.
    back: Vec<Entry<'a>>,
    /// Whether `next_back` has been called. Its first call does not fill `back`, so a caller that
    /// wants only the last entry does not pay for buffering a leaf.
    has_yielded_back: bool,
}

/// A sequence of entries that is stored as several *runs*, each of which holds entries back to back
/// in one buffer. A [`Range`] treats each run as a leaf. This lets it iterate over a
/// [`Journaled`](crate::Journaled) tree whose changes have not been applied yet.
pub(crate) trait EntrySource: Sync {
    /// Returns the entries from `rank` to the end of its run. The caller reads at most `wanted` of
    /// them, so any entries after that many need not belong to the sequence.
    fn entries_from(&self, rank: usize, wanted: usize) -> Entries<'_>;

    /// Returns the run that contains `rank`, and the rank of its first entry. The result is valid
    /// only up to and including `rank`. Any entries after that may not belong to the sequence.
    fn run_at(&self, rank: usize) -> (Entries<'_>, usize);
}

/// The source of the entries.
#[derive(Clone, Copy)]
enum Leaves<'a> {
    Packed(&'a [u8]),
    Tree(&'a Node),
    Other(&'a dyn EntrySource),
}

impl<'a> Range<'a> {
    /// Iterates over packed entries. `ranks` must be in bounds.
    pub(crate) fn from_packed(packed: &'a [u8], ranks: std::ops::Range<usize>) -> Self {
        Range {
            leaves: Leaves::Packed(packed),
            ranks,
            front: Entries::default(),
            back: Vec::new(),
            has_yielded_back: false,
        }
    }

    pub(super) fn from_node(node: &'a Node, ranks: std::ops::Range<usize>) -> Self {
        Range { leaves: Leaves::Tree(node), ..Range::from_packed(&[], ranks) }
    }

    /// Iterates over the entries of `source`. `ranks` must be in bounds.
    pub(crate) fn from_source(source: &'a dyn EntrySource, ranks: std::ops::Range<usize>) -> Self {
        Range { leaves: Leaves::Other(source), ..Range::from_packed(&[], ranks) }
    }

    /// Moves the front of the range to the leaf that contains `rank`, and returns the entry at
    /// `rank`.
    #[inline(never)]
    fn enter_leaf(&mut self, rank: usize) -> Option<Entry<'a>> {
        let skipped;
        (self.front, skipped) = match self.leaves {
            Leaves::Packed(packed) => (Entries(packed), rank),
            Leaves::Tree(node) => (node.entries_from(rank).0, 0),
            Leaves::Other(source) => (source.entries_from(rank, self.ranks.end - rank), 0),
        };
        self.front.nth(skipped)
    }

    /// Returns the entries of the leaf that contains `rank`, and the rank of its first entry.
    fn leaf_at(&self, rank: usize) -> (Entries<'a>, usize) {
        match self.leaves {
            Leaves::Packed(packed) => (Entries(packed), 0),
            Leaves::Tree(node) => {
                let (packed, ranks) = node.leaf_at(rank);
                (Entries(packed), ranks.start)
            }
            Leaves::Other(source) => source.run_at(rank),
        }
    }
}

impl<'a> Iterator for Range<'a> {
    type Item = Entry<'a>;

    #[inline(always)]
    fn next(&mut self) -> Option<Entry<'a>> {
        let rank = self.ranks.next()?;
        self.front.next().or_else(|| self.enter_leaf(rank))
    }

    fn nth(&mut self, skipped: usize) -> Option<Entry<'a>> {
        if skipped > 0 {
            self.ranks.nth(skipped - 1);
            self.front = Entries::default();
        }
        self.next()
    }

    fn size_hint(&self) -> (usize, Option<usize>) {
        self.ranks.size_hint()
    }
}

impl<'a> DoubleEndedIterator for Range<'a> {
    fn next_back(&mut self) -> Option<Entry<'a>> {
        let rank = self.ranks.next_back()?;

        // Packed entries can only be parsed forward, so buffer the part of the leaf that is in
        // range. Many callers want only the last entry, which is cheaper to find alone.
        if !std::mem::replace(&mut self.has_yielded_back, true) {
            return Range { leaves: self.leaves, ..Range::from_packed(&[], rank..rank + 1) }.next();
        }
        if self.back.is_empty() {
            let (mut entries, start) = self.leaf_at(rank);
            let skipped = self.ranks.start.saturating_sub(start);
            entries.split_off(skipped);
            self.back.extend(entries.take(rank + 1 - start - skipped));
        }
        self.back.pop()
    }

    fn nth_back(&mut self, skipped: usize) -> Option<Entry<'a>> {
        if skipped > 0 {
            self.ranks.nth_back(skipped - 1);
            self.back.clear();
        }
        self.next_back()
    }
}

impl ExactSizeIterator for Range<'_> {}

impl std::fmt::Debug for Range<'_> {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Range").field("ranks", &self.ranks).finish_non_exhaustive()
    }
}

//! A piece table, which describes a changed version of a tree without building that version. The
//! table lists *pieces*: runs of entries that come either from the unchanged *base* tree or from a
//! splice. An entry's *rank* is its position.
//!
//! ```text
//! base tree   a b c d e f
//! splices     replace c with X, then remove e
//! pieces      base 0..2 | new X | base 3..4 | base 5..6        a b X d f
//! ```
//!
//! A piece of new entries refers to their bytes in the [journal](crate::journal).

use std::ops::Range;

use smallvec::SmallVec;

/// A run of consecutive entries. It is never empty.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(crate) enum Piece {
    /// The entries of the base tree at these ranks.
    Base(Range<usize>),
    /// `len` entries that are packed at the offsets `bytes` of the journal.
    New { len: usize, bytes: Range<usize> },
}

impl Piece {
    #[inline]
    pub(crate) fn len(&self) -> usize {
        match self {
            Piece::Base(ranks) => ranks.len(),
            Piece::New { len, .. } => *len,
        }
    }
}

/// The entries of a version, in order. The pieces of the base tree have ascending ranks.
#[derive(Clone, Debug)]
pub(crate) struct Pieces(SmallVec<Piece, 8>);

impl Pieces {
    /// Describes an unchanged tree with `len` entries.
    pub(crate) fn unchanged(len: usize) -> Self {
        let mut pieces = SmallVec::new();
        if len > 0 {
            pieces.push(Piece::Base(0..len));
        }
        Pieces(pieces)
    }

    pub(crate) fn as_slice(&self) -> &[Piece] {
        &self.0
    }

    /// Returns the index of the piece that contains `rank`, and the rank of its first entry. For a
    /// rank past the end, returns the number of pieces and of entries.
    #[inline]
    pub(crate) fn find(&self, rank: usize) -> (usize, usize) {
        let mut start = 0;
        for (at, piece) in self.0.iter().enumerate() {
            if rank < start + piece.len() {
                return (at, start);
            }
            start += piece.len();
        }
        (self.0.len(), start)
    }

    /// Replaces the entries at `ranks` with `new`, and calls `on_removed` with each removed piece.
    ///
    /// Splitting a [`Piece::New`] requires the sizes of its entries, so `skip(offset, count)` must
    /// return the journal offset that follows the `count` entries starting at `offset`.
    pub(crate) fn splice(
        &mut self,
        ranks: Range<usize>,
        new: Option<Piece>,
        skip: impl Fn(usize, usize) -> usize,
        mut on_removed: impl FnMut(&Piece),
    ) {
        let first = self.split_at(ranks.start, &skip);
        if !ranks.is_empty() {
            let end = self.split_at(ranks.end, &skip);
            self.0.drain(first..end).for_each(|piece| on_removed(&piece));
        }
        if let Some(new) = new {
            self.0.insert(first, new);
        }
    }

    /// Splits a piece if necessary so that one starts at `rank`, and returns the index of that
    /// piece.
    fn split_at(&mut self, rank: usize, skip: impl Fn(usize, usize) -> usize) -> usize {
        let (at, start) = self.find(rank);
        let front = rank - start;
        if front == 0 {
            return at;
        }
        let back = match &mut self.0[at] {
            Piece::Base(ranks) => {
                let middle = ranks.start + front;
                Piece::Base(middle..std::mem::replace(&mut ranks.end, middle))
            }
            Piece::New { len, bytes } => {
                let middle = skip(bytes.start, front);
                let len = std::mem::replace(len, front) - front;
                Piece::New { len, bytes: middle..std::mem::replace(&mut bytes.end, middle) }
            }
        };
        self.0.insert(at + 1, back);
        at + 1
    }
}

//! Reads a string in either of its forms.

use std::borrow::Cow;
use std::ops::Range;

use super::popcount::{count_in_leaves, count_ones};
use super::{CHUNK_BYTES, Chunks, ENTRY_BYTES};
use crate::tree::Tree;

/// The bytes of a string. Ranges count only as far as it goes.
#[derive(Clone, Copy, Debug)]
pub enum StringView<'a> {
    /// In one piece.
    Flat(&'a [u8]),
    /// As [`Chunks`].
    Chunked(&'a Tree),
}

impl<'a> StringView<'a> {
    /// A stored string: the tree of its item if that has one, or else the item's value.
    #[inline]
    pub fn of_item(value: &'a [u8], tree: Option<&'a Tree>) -> Self {
        tree.map_or(StringView::Flat(value), StringView::Chunked)
    }

    /// The number of bytes.
    #[inline]
    pub fn len(self) -> usize {
        match self {
            StringView::Flat(bytes) => bytes.len(),
            StringView::Chunked(tree) => Chunks::string_bytes(tree.totals().bytes),
        }
    }

    /// Whether it has no byte.
    pub fn is_empty(self) -> bool {
        self.len() == 0
    }

    /// The byte at an offset.
    pub fn at(self, offset: usize) -> Option<u8> {
        self.parts(offset..offset + 1).next()?.first().copied()
    }

    /// The bytes of a range in some parts, without a copy.
    pub fn parts(self, range: Range<usize>) -> impl Iterator<Item = &'a [u8]> {
        let Range { start, end } = self.clamp(range);
        let ranks = start / CHUNK_BYTES..end.div_ceil(CHUNK_BYTES);
        let (flat, chunks) = match self {
            StringView::Flat(bytes) => (Some(&bytes[start..end]), None),
            StringView::Chunked(tree) => (None, Some(chunks_of(tree, ranks.clone()).zip(ranks))),
        };
        flat.into_iter().chain(chunks.into_iter().flatten().map(move |(chunk, rank)| {
            let offset = rank * CHUNK_BYTES;
            &chunk[start.saturating_sub(offset)..chunk.len().min(end - offset)]
        }))
    }

    /// The bytes of a range. Those of chunks are copied.
    #[inline]
    pub fn slice(self, range: Range<usize>) -> Cow<'a, [u8]> {
        match self {
            StringView::Flat(bytes) => bytes[self.clamp(range)].into(),
            StringView::Chunked(_) => self.copy(range).into(),
        }
    }

    /// Like [`StringView::slice`], for all bytes.
    #[inline]
    pub fn whole(self) -> Cow<'a, [u8]> {
        self.slice(0..usize::MAX)
    }

    /// Whether it has exactly these bytes.
    pub fn equals(self, mut other: &[u8]) -> bool {
        self.len() == other.len()
            && self.parts(0..usize::MAX).all(|part| other.split_off(..part.len()) == Some(part))
    }

    /// The number of set bits in a range.
    pub fn count_ones(self, range: Range<usize>) -> u64 {
        /// Those in the two lengths of a full chunk's entry. The second takes two bytes.
        const IN_LENGTHS: u32 = 4_u8.count_ones() + CHUNK_BYTES.count_ones() + 1;
        let by_parts = |range| self.parts(range).map(count_ones).sum::<u64>();
        let Range { start, end } = self.clamp(range);
        let full = start.div_ceil(CHUNK_BYTES)..end / CHUNK_BYTES;
        match self {
            // Whole leaves are much faster to count than their chunks.
            StringView::Chunked(tree) if !full.is_empty() => {
                let in_entries = count_in_leaves(tree.pieces_of(full.clone()));
                let at_ends = by_parts(start..full.start * CHUNK_BYTES)
                    + by_parts(full.end * CHUNK_BYTES..end);
                let in_heads = full.map(|number| u64::from(IN_LENGTHS + number.count_ones()));
                in_entries - in_heads.sum::<u64>() + at_ends
            }
            _ => by_parts(start..end),
        }
    }

    fn copy(self, range: Range<usize>) -> Vec<u8> {
        let mut copy = Vec::with_capacity(self.clamp(range.clone()).len());
        self.parts(range).for_each(|part| copy.extend_from_slice(part));
        copy
    }

    #[inline]
    fn clamp(self, range: Range<usize>) -> Range<usize> {
        let end = range.end.min(self.len());
        range.start.min(end)..end
    }
}

/// The chunks of these ranks. Their entries have a fixed length, so none needs to be parsed.
fn chunks_of(tree: &Tree, ranks: Range<usize>) -> impl Iterator<Item = &[u8]> {
    let entries = tree.pieces_of(ranks).flat_map(|piece| piece.chunks(ENTRY_BYTES));
    entries.map(|entry| &entry[entry.len() - Chunks::string_bytes(entry.len())..])
}

//! Stores a long string as a tree of *chunks*, so that a small change needs only a small splice.
//!
//! Each chunk is one entry of the tree. Its key is the chunk's number as a big-endian `u32`, and
//! its value is the chunk's bytes. A [`Splice`] replaces entries by *rank*, which is their
//! position. For example, `SETRANGE s 200 x` replaces only the entry at rank 1, which holds the
//! bytes 163 to 325.
//!
//! **Invariant.** Every chunk except the last is [`CHUNK_BYTES`] long, and no chunk is empty. A
//! byte offset therefore determines its chunk's rank, and equal strings have equal entries. Because
//! each key holds the chunk's number, the tree's hash also covers the order of the chunks.

use std::array::from_fn;
use std::borrow::Cow;
use std::ops::Range;

use bytes::Bytes;

use crate::entry::Entry;
use crate::journal::Journaled;
use crate::splice::Splice;
use crate::tree::Tree;

/// The length of a chunk, chosen so that twelve entries fill a leaf. Longer chunks would make each
/// change larger in the log, and shorter chunks would spend more memory on their numbers.
pub const CHUNK_BYTES: usize = 163;

/// The length of a full chunk's entry: the key, the chunk, and the lengths of both.
const ENTRY_BYTES: usize = 1 + 4 + 2 + CHUNK_BYTES;

/// The maximum number of string bytes that one splice inserts.
const SPLICE_BYTES: usize = 192 * CHUNK_BYTES;

/// A transaction's version of a chunked string.
#[derive(Clone, Debug)]
pub struct Chunks(pub Journaled);

impl Chunks {
    /// The length from which a string that is modified in place is stored in chunks.
    pub const MIN_STRING_BYTES: usize = 4 * 1024;

    /// Splits `string` into chunks. See [`Journaled::origin`] for `origin`.
    pub fn new(string: &[u8], origin: Option<(u16, Bytes)>) -> Self {
        Chunks(Journaled::new(Chunks::build_tree(string), origin))
    }

    /// Builds the tree of chunks for `string`.
    pub fn build_tree(string: &[u8]) -> Tree {
        let mut tree = Tree::default();
        Chunks::pack(string).for_each(|packed| tree.append(&packed));
        tree
    }

    /// Returns the packed chunk entries for `string`, in pieces of about 32 KiB.
    pub fn pack(string: &[u8]) -> impl ExactSizeIterator<Item = Vec<u8>> {
        string.chunks(SPLICE_BYTES).enumerate().map(|(nth, it)| pack_at(nth * SPLICE_BYTES, it))
    }

    /// Returns the packed size of the chunk entries for a string of `string_bytes` bytes.
    pub fn packed_bytes(string_bytes: usize) -> usize {
        // The key and the two length prefixes take 6 bytes, or 7 if the chunk has 128 bytes or
        // more.
        let last = match string_bytes % CHUNK_BYTES {
            0 => 0,
            short @ ..0x80 => 6 + short,
            long => 7 + long,
        };
        string_bytes / CHUNK_BYTES * ENTRY_BYTES + last
    }

    /// The inverse of [`Chunks::packed_bytes`].
    pub fn string_bytes(packed_bytes: usize) -> usize {
        let last = (packed_bytes % ENTRY_BYTES).saturating_sub(6);
        packed_bytes / ENTRY_BYTES * CHUNK_BYTES + last - usize::from(last > 0x80)
    }

    /// Overwrites the string with `bytes`, starting at offset `at`. The string grows as needed, and
    /// any gap is filled with zeros.
    pub fn write(&mut self, at: usize, bytes: &[u8]) {
        let old_bytes = Chunks::string_bytes(self.0.bytes());
        let end = at + bytes.len();

        // Rewrite entire chunks, from the one that contains `at` (or the old end, if that comes
        // first) through the one that contains the last written byte.
        let mut from = at.min(old_bytes) / CHUNK_BYTES * CHUNK_BYTES;
        let until = end.next_multiple_of(CHUNK_BYTES).min(end.max(old_bytes));
        while from < until {
            let mut to = until.min(from + SPLICE_BYTES);
            let mut part = Vec::with_capacity(to - from);
            if from < old_bytes {
                // Append new chunks in a separate splice, which keeps the leaves full.
                to = to.min(old_bytes.next_multiple_of(CHUNK_BYTES));
                let old = StringView::Chunked(self.0.tree());
                old.parts(from..to).for_each(|old| part.extend_from_slice(old));
            }

            // Pad the old bytes with zeros, and copy in the new bytes that fall into this part.
            let removed = part.len().div_ceil(CHUNK_BYTES);
            part.resize(to - from, 0);
            if at < to {
                let new = &bytes[from.saturating_sub(at)..end.min(to) - at];
                part[at.saturating_sub(from)..][..new.len()].copy_from_slice(new);
            }
            self.0.apply(Splice {
                at: from / CHUNK_BYTES,
                removed,
                inserted: &pack_at(from, &part),
            });
            from = to;
        }
    }
}

/// Packs the chunk entries for `part` of a string. `offset` is the position of `part`, at a chunk
/// boundary.
fn pack_at(offset: usize, part: &[u8]) -> Vec<u8> {
    let mut packed = Vec::with_capacity(Chunks::packed_bytes(part.len()));
    for (number, chunk) in ((offset / CHUNK_BYTES) as u32..).zip(part.chunks(CHUNK_BYTES)) {
        Entry::new(&number.to_be_bytes(), chunk).pack(&mut packed);
    }
    packed
}

/// A read-only view of a string in either form. Ranges are clamped to the string's length.
#[derive(Clone, Copy, Debug)]
pub enum StringView<'a> {
    /// A contiguous string.
    Flat(&'a [u8]),
    /// A string that is stored as [`Chunks`].
    Chunked(&'a Tree),
}

impl<'a> StringView<'a> {
    /// Creates a view of a stored string, using the item's tree if it has one and its `value`
    /// otherwise.
    #[inline]
    pub fn from_item(value: &'a [u8], tree: Option<&'a Tree>) -> Self {
        tree.map_or(StringView::Flat(value), StringView::Chunked)
    }

    /// Returns the length of the string in bytes.
    #[inline]
    pub fn len(self) -> usize {
        match self {
            StringView::Flat(bytes) => bytes.len(),
            StringView::Chunked(tree) => Chunks::string_bytes(tree.totals().bytes),
        }
    }

    /// Returns whether the string is empty.
    pub fn is_empty(self) -> bool {
        self.len() == 0
    }

    /// Returns the byte at `offset`.
    pub fn at(self, offset: usize) -> Option<u8> {
        self.parts(offset..offset + 1).next()?.first().copied()
    }

    /// Iterates over the bytes in `range` as a series of slices, without copying.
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

    /// Returns the bytes in `range`. They are copied if the string is chunked.
    #[inline]
    pub fn slice(self, range: Range<usize>) -> Cow<'a, [u8]> {
        match self {
            StringView::Flat(bytes) => bytes[self.clamp(range)].into(),
            StringView::Chunked(_) => self.copy(range).into(),
        }
    }

    /// Like [`StringView::slice`], but returns the entire string.
    #[inline]
    pub fn full_slice(self) -> Cow<'a, [u8]> {
        self.slice(0..usize::MAX)
    }

    /// Returns whether the string is equal to `other`.
    pub fn equals(self, mut other: &[u8]) -> bool {
        self.len() == other.len()
            && self.parts(0..usize::MAX).all(|part| other.split_off(..part.len()) == Some(part))
    }

    /// Counts the set bits in a byte range.
    pub fn count_ones(self, range: Range<usize>) -> u64 {
        /// The number of set bits in the two length prefixes of a full chunk's entry. The second
        /// prefix takes two bytes.
        const LENGTH_PREFIX_ONES: u32 = 4_u8.count_ones() + CHUNK_BYTES.count_ones() + 1;
        let by_parts = |range| self.parts(range).map(count_ones).sum::<u64>();
        let Range { start, end } = self.clamp(range);
        let full = start.div_ceil(CHUNK_BYTES)..end / CHUNK_BYTES;
        match self {
            // Count the bits of entire leaves, and then subtract the bits in the entries' keys and
            // length prefixes. This is much faster than counting chunk by chunk.
            StringView::Chunked(tree) if !full.is_empty() => {
                let in_entries = count_in_leaves(tree.pieces_of(full.clone()));
                let at_ends = by_parts(start..full.start * CHUNK_BYTES)
                    + by_parts(full.end * CHUNK_BYTES..end);
                let in_heads =
                    full.map(|number| u64::from(LENGTH_PREFIX_ONES + number.count_ones()));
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

/// Iterates over the chunks at `ranks`. Their entries have a fixed length, so they need no parsing.
fn chunks_of(tree: &Tree, ranks: Range<usize>) -> impl Iterator<Item = &[u8]> {
    let entries = tree.pieces_of(ranks).flat_map(|piece| piece.chunks(ENTRY_BYTES));
    entries.map(|entry| &entry[entry.len() - Chunks::string_bytes(entry.len())..])
}

// Counts set bits with the Harley-Seal method, which does not depend on a popcount instruction.
//
// Carry-save adders reduce 16 words to one word in which each bit has a weight of 16, and only that
// word is counted.

/// The number of words that are added in parallel, which the compiler vectorizes.
const LANES: usize = 4;

type Block = [[[u8; 8]; LANES]; 16];

/// The size of the buffer into which leaves are concatenated, chosen to stay in the L1 cache.
const CONCAT_BUFFER_BYTES: usize = 16 * 1024;

fn count_ones(bytes: &[u8]) -> u64 {
    let blocks: &[Block] = bytes.as_chunks().0.as_chunks().0.as_chunks().0;
    let (words, rest) = bytes[size_of_val(blocks)..].as_chunks();
    let in_words = words.iter().map(|word| u64::from_ne_bytes(*word).count_ones());
    let in_rest = in_words.chain(rest.iter().map(|byte| byte.count_ones())).map(u64::from).sum();
    if blocks.is_empty() { in_rest } else { count_in_blocks(blocks) + in_rest }
}

fn count_in_leaves<'a>(leaves: impl Iterator<Item = &'a [u8]>) -> u64 {
    let mut count = 0;
    let mut joined = Vec::with_capacity(CONCAT_BUFFER_BYTES);
    for leaf in leaves {
        if joined.len() + leaf.len() > CONCAT_BUFFER_BYTES {
            count += count_ones(&joined);
            joined.clear();
        }
        joined.extend_from_slice(leaf);
    }
    count + count_ones(&joined)
}

#[inline(never)]
fn count_in_blocks(blocks: &[Block]) -> u64 {
    // The bits of these four accumulators have the weights 1, 2, 4 and 8.
    let mut sums = [[0_u64; LANES]; 4];
    let mut sixteens = [0_u64; LANES];
    for block in blocks {
        for lane in 0..LANES {
            let mut add = |level: usize, words: &[u64], pair: usize| {
                let sum = sums[level][lane];
                let one = words[2 * pair];
                let other = words[2 * pair + 1];
                sums[level][lane] = sum ^ one ^ other;
                sum & one | (sum ^ one) & other
            };
            let ones: [u64; 16] = from_fn(|at| u64::from_ne_bytes(block[at][lane]));
            let twos: [u64; 8] = from_fn(|pair| add(0, &ones, pair));
            let fours: [u64; 4] = from_fn(|pair| add(1, &twos, pair));
            let eights: [u64; 2] = from_fn(|pair| add(2, &fours, pair));
            sixteens[lane] += u64::from(add(3, &eights, 0).count_ones());
        }
    }
    let count = |words: &[u64]| u64::from(words.iter().map(|it| it.count_ones()).sum::<u32>());
    sums.iter().rfold(sixteens.iter().sum(), |higher, words| 2 * higher + count(words))
}

#[cfg(test)]
mod tests {
    use proptest::collection::vec;
    use proptest::prelude::*;

    use super::*;
    use crate::tree::DetachedNodes;
    use crate::types::{Chunks, StringView};

    fn pattern(seed: usize, length: usize) -> Vec<u8> {
        (seed..seed + length).map(|number| (number % 251) as u8).collect()
    }

    /// Generates lengths that are often at the boundary of a chunk or a splice.
    fn length() -> impl Strategy<Value = usize> {
        let near =
            |step: usize| (1..3_usize, 0..3_usize).prop_map(move |(n, by)| n * step + by - 1);
        prop_oneof![0..4_usize, 0..3000_usize, near(CHUNK_BYTES), near(SPLICE_BYTES)]
    }

    proptest! {
        #[test]
        fn chunks_and_their_splices_equal_a_vector(
            first in length(),
            steps in vec((length(), length(), length(), length()), 1..8),
        ) {
            let mut twin = pattern(0, first);
            let mut chunks = Chunks::new(&twin, Some(Default::default()));
            let mut replica = chunks.0.tree().clone();
            for (at, written, from, read) in steps {
                let bytes = pattern(read, written);
                chunks.write(at, &bytes);
                twin.resize(twin.len().max(at + written), 0);
                twin[at..at + written].copy_from_slice(&bytes);
                let expected = &twin[from.min(twin.len())..(from + read).min(twin.len())];
                for view in [StringView::Chunked(chunks.0.tree()), StringView::Flat(&twin)] {
                    assert!(view.equals(&twin) && view.slice(from..from + read) == expected);
                    assert_eq!(view.equals(&bytes), twin == bytes);
                    assert_eq!(view.at(from), twin.get(from).copied());
                }
            }
            chunks.0.splices().for_each(|splice| replica.apply(splice, &mut DetachedNodes::default()));
            assert_eq!(replica, Chunks::build_tree(&twin));
        }
    }

    #[test]
    fn string_length_is_derived_from_the_totals() {
        for length in 0..3 * CHUNK_BYTES {
            let packed = Chunks::build_tree(&vec![0; length]).totals().bytes;
            assert_eq!(
                (Chunks::packed_bytes(length), Chunks::string_bytes(packed)),
                (packed, length)
            );
        }
    }

    #[test]
    fn the_hash_covers_the_order_of_chunks() {
        let hash = |bytes: [u8; 2]| {
            Chunks::build_tree(bytes.map(|byte| [byte; CHUNK_BYTES]).as_flattened()).totals().hash
        };
        assert_ne!(hash([1, 2]), hash([2, 1]));
    }

    #[test]
    fn appends_leave_full_leaves() {
        let mut chunks = Chunks::new(b"", None);
        (0..400).for_each(|nth| chunks.write(100 * nth, &[7; 100]));
        assert_eq!(chunks.0.tree().pieces().count(), 40_000_usize.div_ceil(12 * CHUNK_BYTES));
    }

    #[test]
    fn count_ones_matches_a_bytewise_count() {
        let mixed = Vec::from_iter((0..50_000_u32).map(|at| (at * at / 7) as u8));
        let ends = [0, 7, 163, 326, 1023, 1024, 1956, 2048, 9000, 49_878, 50_000, 60_000];
        for bytes in [mixed, vec![0xff; 50_000]] {
            let tree = Chunks::build_tree(&bytes);
            for range in ends.into_iter().flat_map(|start| ends.map(|end| start..end)) {
                let each = bytes.iter().take(range.end).skip(range.start);
                let sum: u64 = each.map(|byte| u64::from(byte.count_ones())).sum();
                for string in [StringView::Flat(&bytes), StringView::Chunked(&tree)] {
                    assert_eq!(string.count_ones(range.clone()), sum, "{range:?}");
                }
            }
        }
    }
}

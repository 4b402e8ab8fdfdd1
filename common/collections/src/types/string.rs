//! A long string as a tree of *chunks*, so that a small change costs a small splice.
//!
//! ```text
//! entry   key: the chunk's number, in 4 bytes, big-endian     value: its bytes
//!
//! SETRANGE s 200 x      splice: at rank 1, remove 1 entry, insert (1, the bytes 163 to 325)
//! ```
//!
//! **Invariant.** All chunks but the last have [`CHUNK_BYTES`], and none is empty. So an offset tells
//! its rank, and equal strings have equal entries. With the numbers, the tree's hash covers their order.

use std::array::from_fn;
use std::borrow::Cow;
use std::ops::Range;

use bytes::Bytes;

use crate::entry::Entry;
use crate::journal::Journaled;
use crate::splice::Splice;
use crate::tree::Tree;

/// The length of a chunk. Twelve of their entries fill a leaf. Longer chunks would cost the log more
/// for each change, and shorter ones more memory for their numbers.
pub const CHUNK_BYTES: usize = 163;

/// The length of a full chunk's entry: the key, the chunk, and the lengths of both.
const ENTRY_BYTES: usize = 1 + 4 + 2 + CHUNK_BYTES;

/// One splice inserts at most so many bytes of a string.
const SPLICE_BYTES: usize = 192 * CHUNK_BYTES;

/// A transaction's version of a string in chunks.
#[derive(Clone, Debug)]
pub struct Chunks(pub Journaled);

impl Chunks {
    /// A string that is changed in place has chunks from this length on.
    pub const LEAST_BYTES: usize = 4 * 1024;

    /// The chunks of these bytes. See [`Journaled::origin`].
    pub fn new(string: &[u8], origin: Option<(u16, Bytes)>) -> Self {
        Chunks(Journaled::new(Chunks::tree_of(string), origin))
    }

    /// The tree with the chunks of these bytes.
    pub fn tree_of(string: &[u8]) -> Tree {
        let mut tree = Tree::default();
        Chunks::pack(string).for_each(|packed| tree.append(&packed));
        tree
    }

    /// The packed entries of that tree, in pieces of about 32 KiB.
    pub fn pack(string: &[u8]) -> impl ExactSizeIterator<Item = Vec<u8>> {
        string.chunks(SPLICE_BYTES).enumerate().map(|(nth, it)| pack_at(nth * SPLICE_BYTES, it))
    }

    /// The length of the packed entries of a string.
    pub fn packed_bytes(string_bytes: usize) -> usize {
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

    /// Overwrites the bytes from an offset on. The string grows as needed, with zeros in a gap.
    pub fn write(&mut self, at: usize, bytes: &[u8]) {
        let old_bytes = Chunks::string_bytes(self.0.bytes());
        let end = at + bytes.len();
        let mut from = at.min(old_bytes) / CHUNK_BYTES * CHUNK_BYTES;
        let until = end.next_multiple_of(CHUNK_BYTES).min(end.max(old_bytes));
        while from < until {
            let mut to = until.min(from + SPLICE_BYTES);
            let mut part = Vec::with_capacity(to - from);
            if from < old_bytes {
                // New chunks get a splice of their own. That keeps the leaves full.
                to = to.min(old_bytes.next_multiple_of(CHUNK_BYTES));
                let old = StringView::Chunked(self.0.tree());
                old.parts(from..to).for_each(|old| part.extend_from_slice(old));
            }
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

/// The entries for a part of a string, which begins with the chunk at `offset`.
fn pack_at(offset: usize, part: &[u8]) -> Vec<u8> {
    let mut packed = Vec::with_capacity(Chunks::packed_bytes(part.len()));
    for (number, chunk) in ((offset / CHUNK_BYTES) as u32..).zip(part.chunks(CHUNK_BYTES)) {
        Entry::new(&number.to_be_bytes(), chunk).pack(&mut packed);
    }
    packed
}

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

// Counts set bits by the method of Harley and Seal, which needs no instruction for that.
//
// Carry-save adders reduce 16 words to one whose bits count 16 each. Only that word is counted.

/// So many words are added side by side, which the compiler does with vectors.
const LANES: usize = 4;

type Block = [[[u8; 8]; LANES]; 16];

/// Leaves are joined up to this length, which stays in the processor's first cache.
const JOINED_BYTES: usize = 16 * 1024;

fn count_ones(bytes: &[u8]) -> u64 {
    let blocks: &[Block] = bytes.as_chunks().0.as_chunks().0.as_chunks().0;
    let (words, rest) = bytes[size_of_val(blocks)..].as_chunks();
    let in_words = words.iter().map(|word| u64::from_ne_bytes(*word).count_ones());
    let behind = in_words.chain(rest.iter().map(|byte| byte.count_ones())).map(u64::from).sum();
    if blocks.is_empty() { behind } else { count_in_blocks(blocks) + behind }
}

fn count_in_leaves<'a>(leaves: impl Iterator<Item = &'a [u8]>) -> u64 {
    let (mut count, mut joined) = (0, Vec::with_capacity(JOINED_BYTES));
    for leaf in leaves {
        if joined.len() + leaf.len() > JOINED_BYTES {
            count += count_ones(&joined);
            joined.clear();
        }
        joined.extend_from_slice(leaf);
    }
    count + count_ones(&joined)
}

#[inline(never)]
fn count_in_blocks(blocks: &[Block]) -> u64 {
    // The bits of these count 1, 2, 4 and 8.
    let mut sums = [[0_u64; LANES]; 4];
    let mut sixteens = [0_u64; LANES];
    for block in blocks {
        for lane in 0..LANES {
            let mut add = |level: usize, words: &[u64], pair: usize| {
                let (sum, one, other) = (sums[level][lane], words[2 * pair], words[2 * pair + 1]);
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
    use crate::tree::Remains;
    use crate::types::{Chunks, StringView};

    fn pattern(seed: usize, length: usize) -> Vec<u8> {
        (seed..seed + length).map(|number| (number % 251) as u8).collect()
    }

    /// Often at the edge of a chunk or of a splice.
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
            chunks.0.splices().for_each(|splice| replica.apply(splice, &mut Remains::default()));
            assert_eq!(replica, Chunks::tree_of(&twin));
        }
    }

    #[test]
    fn the_totals_tell_the_length() {
        for length in 0..3 * CHUNK_BYTES {
            let packed = Chunks::tree_of(&vec![0; length]).totals().bytes;
            assert_eq!(
                (Chunks::packed_bytes(length), Chunks::string_bytes(packed)),
                (packed, length)
            );
        }
    }

    #[test]
    fn the_hash_covers_the_order_of_chunks() {
        let hash = |bytes: [u8; 2]| {
            Chunks::tree_of(bytes.map(|byte| [byte; CHUNK_BYTES]).as_flattened()).totals().hash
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
    fn any_range_of_either_form_has_the_sum_of_its_bytes() {
        let mixed = Vec::from_iter((0..50_000_u32).map(|at| (at * at / 7) as u8));
        let ends = [0, 7, 163, 326, 1023, 1024, 1956, 2048, 9000, 49_878, 50_000, 60_000];
        for bytes in [mixed, vec![0xff; 50_000]] {
            let tree = Chunks::tree_of(&bytes);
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

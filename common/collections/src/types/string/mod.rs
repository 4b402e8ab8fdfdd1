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

mod popcount;
#[cfg(test)]
mod tests;
mod view;

use bytes::Bytes;

use crate::entry::Entry;
use crate::journal::Journaled;
use crate::splice::Splice;
use crate::tree::Tree;

pub use view::StringView;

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
    pub fn new(string: &[u8], origin: Option<(u8, Bytes)>) -> Self {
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

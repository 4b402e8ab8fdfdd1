//! The entries of a collection, and their packed form in a contiguous buffer.
//!
//! ```text
//! entries  (key:bytes value:bytes)*
//! ```
//!
//! `bytes` is a length-prefixed byte string, as defined in [`packing`](crate::packing).

use bytes::BufMut;
use xxhash_rust::xxh3::xxh3_64;

use crate::packing::{put_bytes, take_bytes};

/// The minimum buffer length for [fast skipping](Entries::skip_same_length). In shorter buffers,
/// entries are skipped one by one.
const MIN_FAST_SKIP_BYTES: usize = 256;

/// A key and a value. Their meaning depends on the type of the collection.
#[derive(Clone, Copy, PartialEq, Eq, Default, Debug)]
pub struct Entry<'a> {
    /// The key, which determines the order in a sorted collection.
    pub key: &'a [u8],
    /// The value, which does not affect the order.
    pub value: &'a [u8],
}

impl<'a> Entry<'a> {
    /// Creates an entry from a key and a value.
    pub fn new(key: &'a [u8], value: &'a [u8]) -> Self {
        Entry { key, value }
    }

    /// Appends the entry's packed form to `out`.
    #[inline]
    pub fn pack(&self, out: &mut impl BufMut) {
        put_bytes(self.key, out);
        put_bytes(self.value, out);
    }
}

/// An iterator over packed entries. It stops early at bytes that do not form a complete entry.
#[derive(Clone, Copy, Default, Debug)]
pub struct Entries<'a>(pub &'a [u8]);

impl<'a> Entries<'a> {
    /// Removes the first `count` entries and returns their bytes.
    #[inline]
    pub fn split_off(&mut self, count: usize) -> &'a [u8] {
        let packed = self.0;
        let skipped = if count > 2 { self.skip_same_length(count, |_| true) } else { 0 };
        let mut at = packed.len() - self.0.len();
        for _ in skipped..count {
            let Some(end) = end_of_entry(packed, at) else { break };
            at = end;
        }
        self.0 = &packed[at..];
        &packed[..at]
    }

    /// Skips up to `max_count` entries, as long as they have the same key and value lengths as the
    /// first entry and `should_skip` accepts their keys. Returns the number skipped. This is a fast
    /// path and may stop early.
    ///
    /// Normally the CPU must read both lengths of an entry before it knows where the next entry
    /// starts. If the entries are equally long, as ids, scores and numbers often are, their offsets
    /// are known in advance and it can read many in parallel.
    #[inline]
    pub(crate) fn skip_same_length(
        &mut self,
        max_count: usize,
        should_skip: impl Fn(&[u8]) -> bool,
    ) -> usize {
        // Handle only keys and values shorter than 128 bytes, whose lengths take one byte each.
        let Some(first @ &[key_bytes @ ..0x80, ..]) = self.0.first_chunk::<MIN_FAST_SKIP_BYTES>()
        else {
            return 0;
        };
        let key_end = 1 + usize::from(key_bytes);
        let value_bytes @ ..0x80 = first[key_end] else { return 0 };
        let entry_bytes = key_end + 1 + usize::from(value_bytes);
        let mut rest = self.0;
        let mut count = 0;
        while count < max_count
            && let Some((entry, later)) = rest.split_at_checked(entry_bytes)
            && entry[0] == key_bytes
            && entry[key_end] == value_bytes
            && should_skip(&entry[1..key_end])
        {
            rest = later;
            count += 1;
        }
        self.0 = rest;
        count
    }

    /// Skips entries whose first 16 key bytes show that they sort before `key`, and returns the
    /// number skipped. This is a fast path, so the remaining entries may still start with smaller
    /// keys.
    #[inline]
    pub(crate) fn skip_smaller(&mut self, key: &[u8]) -> usize {
        let mut wanted = [0; 16];
        wanted.iter_mut().zip(key).for_each(|(to, byte)| *to = *byte);
        let wanted = u128::from_be_bytes(wanted);
        let mut count = 0;
        while let Some(&[key_bytes @ 1..0x80, ref head @ ..]) = self.0.first_chunk::<17>()
            // Clear the bytes that follow a short key.
            && u128::from_be_bytes(*head) & u128::MAX << (128 - 8 * key_bytes.min(16)) < wanted
            && let Some(end) = end_of_bytes(self.0, 1 + usize::from(key_bytes))
            && let Some(rest) = self.0.get(end..)
        {
            self.0 = rest;
            count += 1;
        }
        count
    }

    /// Returns the packed form of the next entry.
    #[inline]
    pub(crate) fn peek_packed(&self) -> Option<&'a [u8]> {
        Some(&self.0[..end_of_entry(self.0, 0)?])
    }

    /// Removes and returns as many entries as fit into `max_bytes`, but at least one.
    pub fn split_off_bytes(&mut self, max_bytes: usize) -> &'a [u8] {
        let packed = self.0;
        self.next();
        let mut ahead = *self;
        while ahead.next().is_some() && packed.len() - ahead.0.len() <= max_bytes {
            *self = ahead;
        }
        &packed[..packed.len() - self.0.len()]
    }

    /// Returns the rank and value of the first entry with the given key.
    pub(crate) fn find_key(self, key: &[u8]) -> Option<(usize, &'a [u8])> {
        // Keys often share their length and prefix, so checking the last byte first avoids most
        // comparisons.
        let is_match = |other: &[u8]| other.last() == key.last() && other == key;
        self.enumerate().find(|(_, it)| is_match(it.key)).map(|(rank, it)| (rank, it.value))
    }

    /// Iterates over the entries as `(key, value)` pairs.
    pub fn pairs(self) -> impl Iterator<Item = (&'a [u8], &'a [u8])> {
        self.map(|entry| (entry.key, entry.value))
    }

    /// Returns whether the buffer consists entirely of complete entries.
    pub fn are_valid(mut self) -> bool {
        self.split_off(usize::MAX);
        self.0.is_empty()
    }
}

impl<'a> Iterator for Entries<'a> {
    type Item = Entry<'a>;

    #[inline]
    fn next(&mut self) -> Option<Entry<'a>> {
        let mut rest = self.0;
        let entry = Entry { key: take_bytes(&mut rest)?, value: take_bytes(&mut rest)? };
        self.0 = rest;
        Some(entry)
    }

    #[inline]
    fn nth(&mut self, skipped: usize) -> Option<Entry<'a>> {
        self.split_off(skipped);
        self.next()
    }

    fn count(mut self) -> usize {
        let alike = self.skip_same_length(usize::MAX, |_| true);
        let mut at = 0;
        alike + std::iter::from_fn(|| end_of_entry(self.0, at).map(|end| at = end)).count()
    }
}

/// Returns the end offset of the entry that starts at `at`, or `None` if the entry is incomplete.
#[inline(always)]
fn end_of_entry(packed: &[u8], at: usize) -> Option<usize> {
    end_of_bytes(packed, end_of_bytes(packed, at)?).filter(|end| *end <= packed.len())
}

/// Returns the end offset of the key or value that starts at `at`. The result may lie beyond the
/// end of `packed`.
#[inline(always)]
fn end_of_bytes(packed: &[u8], at: usize) -> Option<usize> {
    let low = usize::from(*packed.get(at)?);
    if low < 0x80 {
        return Some(at + 1 + low);
    }
    match usize::from(*packed.get(at + 1)?) {
        high @ ..0x80 => Some(at + 2 + (high << 7) + (low - 0x80)),
        _ => end_of_long_bytes(packed, at),
    }
}

#[cold]
fn end_of_long_bytes(packed: &[u8], at: usize) -> Option<usize> {
    let mut rest = &packed[at..];
    take_bytes(&mut rest).map(|_| packed.len() - rest.len())
}

/// Sums over a set of entries. They depend only on the entries, not on how a tree groups them.
#[derive(Clone, Copy, PartialEq, Eq, Default, Debug)]
pub struct Totals {
    /// The number of entries.
    pub len: usize,
    /// The size of the entries in packed form, in bytes.
    pub bytes: usize,
    /// The wrapping sum of the XXH3-64 of each packed entry.
    pub hash: u64,
}

impl Totals {
    /// The length of the [binary form](Totals::encode).
    pub const BYTES: usize = 24;

    /// Computes the totals of packed entries.
    pub fn of(packed: &[u8]) -> Totals {
        let mut totals = Totals::default();
        let mut entries = Entries(packed);
        while let Some(one) = entries.peek_packed() {
            totals = totals.plus(Totals::of_one(one));
            entries.0 = &entries.0[one.len()..];
        }
        totals
    }

    /// Returns the totals of a single packed entry.
    #[inline]
    pub(crate) fn of_one(packed: &[u8]) -> Totals {
        Totals { len: 1, bytes: packed.len(), hash: xxh3_64(packed) }
    }

    /// Returns the combined totals of two sets of entries.
    #[inline]
    #[must_use]
    pub fn plus(self, other: Totals) -> Totals {
        let hash = self.hash.wrapping_add(other.hash);
        Totals { len: self.len + other.len, bytes: self.bytes + other.bytes, hash }
    }

    #[inline]
    pub(crate) fn minus(self, part: Totals) -> Totals {
        let hash = self.hash.wrapping_sub(part.hash);
        Totals { len: self.len - part.len, bytes: self.bytes - part.bytes, hash }
    }

    /// Estimates the memory used by a tree with these entries, adding one eighth for branches and
    /// allocator rounding. The result is the same on all replicas.
    #[inline]
    pub fn memory_bytes(self) -> u64 {
        self.bytes as u64 + self.bytes as u64 / 8
    }

    /// Encodes the three numbers as 8 little-endian bytes each.
    pub fn encode(self) -> [u8; Totals::BYTES] {
        let numbers = [self.len as u64, self.bytes as u64, self.hash].map(u64::to_le_bytes);
        std::array::from_fn(|at| numbers[at / 8][at % 8])
    }

    /// Decodes the binary form.
    pub fn decode(bytes: &[u8]) -> Option<Totals> {
        let (&[len, bytes, hash], []) = bytes.as_chunks() else { return None };
        let size = |bytes| usize::try_from(u64::from_le_bytes(bytes)).ok();
        Some(Totals { len: size(len)?, bytes: size(bytes)?, hash: u64::from_le_bytes(hash) })
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::tree::search_packed;

    #[test]
    fn fast_skipping_stops_at_an_entry_with_different_lengths() {
        // The first alternative has the same total length as the regular entries.
        let others = [(9, 3), (9, 4), (8, 5), (3, 0), (200, 4), (8, 200)];
        for (other, place) in others.into_iter().flat_map(|it| [0, 1, 17, 39].map(|at| (it, at))) {
            let mut packed = Vec::new();
            let mut starts = Vec::new();
            for number in 0..40 {
                let (key, value) = if number == place { other } else { (8, 4) };
                starts.push(packed.len());
                let key = [vec![number], vec![4; key - 1]].concat();
                Entry::new(&key, &vec![8; value]).pack(&mut packed);
            }
            assert_eq!(Entries(&packed).count(), 40);
            assert_eq!(Entries(&packed[..packed.len() - 1]).count(), 39);
            for (rank, Entry { key, value }) in Entries(&packed).enumerate() {
                assert_eq!(Entries(&packed).split_off(rank).len(), starts[rank]);
                assert_eq!(search_packed(&packed, key, 0), Ok((rank, value)));
                assert_eq!(search_packed(&packed, &[key, b"+"].concat(), 0), Err(rank + 1));
            }
        }
    }

    #[test]
    fn skipping_and_iterating_stop_at_the_same_offset() {
        let mut packed = Vec::new();
        for (key, value) in [(0, 0), (127, 128), (128, 1), (16_383, 16_384), (16_384, 0)] {
            Entry::new(&vec![0x80; key], &vec![0xff; value]).pack(&mut packed);
        }
        for end in 0..=packed.len() {
            let [mut read, mut skipped] = [Entries(&packed[..end]); 2];
            assert_eq!(skipped.count(), std::iter::from_fn(|| read.next()).count(), "{end}");
            skipped.split_off(usize::MAX);
            assert_eq!(skipped.0.len(), read.0.len(), "{end}");
        }
    }
}

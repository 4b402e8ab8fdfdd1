//! The encoding of a small set of integers as a sorted array with a fixed width.
//!
//! ```text
//! integers  width:u8 integer*      each in `width` bytes, 1 to 8: little-endian, two's complement
//! ```

/// A view of integers in the binary form above.
#[derive(Clone, Copy)]
pub(super) struct Integers<'a> {
    width: usize,
    bytes: &'a [u8],
}

impl<'a> Integers<'a> {
    /// Reads the binary form. An empty slice holds no integers.
    pub(super) fn of(encoded: &'a [u8]) -> Self {
        let (width, bytes) = encoded.split_first().unwrap_or((&1, &[]));
        Integers { width: usize::from(*width).clamp(1, 8), bytes }
    }

    /// Encodes ascending integers, in the least width that holds them all.
    pub(super) fn encode(integers: &[i64]) -> Vec<u8> {
        let ends = [integers.first(), integers.last()].into_iter().flatten();
        let width = ends.map(|end| width_of(*end)).max().unwrap_or(1);
        let mut encoded = Vec::with_capacity(1 + width * integers.len());
        encoded.push(width as u8);
        integers.iter().for_each(|it| encoded.extend_from_slice(&it.to_le_bytes()[..width]));
        encoded
    }

    pub(super) fn len(self) -> usize {
        self.bytes.len() / self.width
    }

    fn at(self, rank: usize) -> i64 {
        // Assemble the bytes at the top of a `u64`, then shift them down to extend the sign.
        let bytes = self.bytes[rank * self.width..][..self.width].iter();
        let top = bytes.fold(0, |top: u64, byte| top >> 8 | u64::from(*byte) << 56);
        top.cast_signed() >> (64 - 8 * self.width)
    }

    pub(super) fn iter(self) -> impl Iterator<Item = i64> {
        (0..self.len()).map(move |rank| self.at(rank))
    }

    /// Searches for `wanted`. Returns `Ok` with its rank, or `Err` with the rank at which it would
    /// be inserted.
    pub(super) fn search(self, wanted: i64) -> Result<usize, usize> {
        let mut low = 0;
        let mut high = self.len();
        while low < high {
            let middle = low.midpoint(high);
            (low, high) = if self.at(middle) < wanted { (middle + 1, high) } else { (low, middle) };
        }
        if low < self.len() && self.at(low) == wanted { Ok(low) } else { Err(low) }
    }

    /// Returns the binary form with `new` inserted at `rank`.
    pub(super) fn with_inserted(self, rank: usize, new: i64) -> Vec<u8> {
        if width_of(new) > self.width {
            let mut all: Vec<i64> = self.iter().collect();
            all.insert(rank, new);
            return Integers::encode(&all);
        }
        let (front, back) = self.bytes.split_at(rank * self.width);
        [&[self.width as u8], front, &new.to_le_bytes()[..self.width], back].concat()
    }

    /// Returns the binary form without the integers at `ranks`, which must be in bounds.
    pub(super) fn without(self, ranks: std::ops::Range<usize>) -> Vec<u8> {
        let front = ranks.start * self.width;
        let back = ranks.end * self.width;
        [&[self.width as u8], &self.bytes[..front], &self.bytes[back..]].concat()
    }
}

/// Returns the number of bytes needed for an integer, including its sign bit.
fn width_of(integer: i64) -> usize {
    (1 + i64::BITS - (integer ^ integer >> 63).leading_zeros()).div_ceil(8) as usize
}

/// Parses a member that is an integer in canonical form: no `+`, no leading zero, no `-0`.
pub(super) fn parse_canonical_integer(member: &[u8]) -> Option<i64> {
    let is_plain = matches!(member, b"0" | [b'1'..=b'9', ..] | [b'-', b'1'..=b'9', ..]);
    let is_short = member.len() <= "-9223372036854775808".len();
    (is_plain && is_short).then(|| str::from_utf8(member).ok()?.parse().ok())?
}

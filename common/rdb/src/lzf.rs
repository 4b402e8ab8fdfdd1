//! Compresses strings with LZF, as Redis does. Decompression is in `input.rs`.
//!
//! ```text
//! 000lllll                     l + 1 bytes follow
//! lllddddd dddddddd            repeats l + 2 bytes from d + 1 bytes back
//! 111ddddd llllllll dddddddd   the same for l + 9 bytes
//! ```

const TABLE_BITS: u32 = 14;
const MAX_LITERAL: usize = 32;
const MAX_DISTANCE: usize = 8192;
const MAX_MATCH: usize = 264;

/// The shortest string that is compressed, as in Redis.
const MIN_BYTES: usize = 21;

/// The search step grows by one for each run of this many bytes without a match.
const MISSES_PER_STEP: usize = 128;

/// An LZF compressor. It reuses its buffers from one string to the next.
#[derive(Debug)]
pub(crate) struct Compressor {
    /// Maps the hash of three bytes to the low 16 bits of the offset where they last occurred.
    /// Entries from earlier strings are harmless, as each candidate match is compared.
    offsets: Box<[u16; 1 << TABLE_BITS]>,
    out: Vec<u8>,
}

impl Compressor {
    pub(crate) fn new() -> Self {
        Compressor { offsets: Box::new([0; _]), out: Vec::new() }
    }

    /// Compresses `text`. Returns `None` if the text is too short, or if compression saves no more
    /// than its header costs.
    pub(crate) fn compress(&mut self, text: &[u8]) -> Option<&[u8]> {
        if text.len() < MIN_BYTES {
            return None;
        }
        self.out.clear();
        let mut at = 0;
        // The offset of the first byte that has not been encoded yet.
        let mut literal = 0;
        while let Some(head) = head_at(text, at) {
            // Look for an earlier occurrence of the next three bytes. Without one, move on, and
            // take larger steps through data that does not compress.
            let distance = self.record_position(head, at);
            if !(1..=MAX_DISTANCE.min(at)).contains(&distance)
                || head_at(text, at - distance) != Some(head)
            {
                at += 1 + (at - literal) / MISSES_PER_STEP;
                continue;
            }

            // Write the pending literal bytes, and then a reference to the match.
            let length =
                common_prefix(&text[at - distance..], &text[at..text.len().min(at + MAX_MATCH)]);
            self.put_literal(&text[literal..at]);
            let [high, low] = (distance as u16 - 1).to_be_bytes();
            match length - 2 {
                short @ ..7 => self.out.extend([(short as u8) << 5 | high, low]),
                long => self.out.extend([7 << 5 | high, (long - 7) as u8, low]),
            }
            at += length;
            literal = at;

            // Record the last two positions of the match as candidates for later matches.
            for near in at - 2..at {
                head_at(text, near).inspect(|head| _ = self.record_position(*head, near));
            }
        }
        self.put_literal(&text[literal..]);
        (self.out.len() + 4 < text.len()).then_some(&self.out)
    }

    /// Records that the three bytes `head` are at `at`. Returns the distance to the last offset
    /// with the same hash.
    #[inline]
    fn record_position(&mut self, head: u32, at: usize) -> usize {
        let slot =
            &mut self.offsets[(head.wrapping_mul(0x9e37_79b1) >> (32 - TABLE_BITS)) as usize];
        (at as u16).wrapping_sub(std::mem::replace(slot, at as u16)).into()
    }

    #[inline]
    fn put_literal(&mut self, bytes: &[u8]) {
        for run in bytes.chunks(MAX_LITERAL) {
            self.out.push(run.len() as u8 - 1);
            self.out.extend_from_slice(run);
        }
    }
}

/// Returns the three bytes at `at` as a number, or `None` if fewer than four bytes remain.
#[inline]
fn head_at(text: &[u8], at: usize) -> Option<u32> {
    Some(u32::from_le_bytes(*text.get(at..)?.first_chunk()?) << 8)
}

#[inline]
fn common_prefix(earlier: &[u8], later: &[u8]) -> usize {
    let mut length = 0;
    for (one, other) in earlier.as_chunks().0.iter().zip(later.as_chunks().0) {
        match u64::from_le_bytes(*one) ^ u64::from_le_bytes(*other) {
            0 => length += 8,
            difference => return length + difference.trailing_zeros() as usize / 8,
        }
    }
    length + earlier[length..].iter().zip(&later[length..]).take_while(|(a, b)| a == b).count()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::input::expand;

    #[test]
    fn matches_of_any_length_and_distance_round_trip() {
        let seeds = std::iter::successors(Some(1u32), |it| {
            Some(it.wrapping_mul(1_664_525).wrapping_add(1))
        });
        let noise = Vec::from_iter(seeds.map(|it| (it >> 24) as u8).take(70_000));
        let mut compressor = Compressor::new();
        assert_eq!(compressor.compress(&noise), None);
        for distance in [1, 2, 3, 31, 32, 33, 255, 256, 257, 8191, 8192, 8193, 65_536, 65_537] {
            for length in [3, 8, 9, 10, 263, 264, 265, 1000] {
                let repeated = noise[..distance].iter().cycle().take(distance + length);
                let text = Vec::from_iter(repeated.chain(&[0; 9000]).copied());
                let stored = compressor.compress(&text).unwrap();
                assert!(
                    expand(stored, text.len()) == Some(text),
                    "{length} bytes from {distance} back"
                );
            }
        }
    }
}

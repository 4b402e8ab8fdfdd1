//! A bit set of subtable or partition numbers.

use std::ops::Range;

/// A bit set that grows on demand. An empty set allocates no memory.
#[derive(Clone, Default)]
pub(super) struct SubtableSet(Vec<u64>);

impl SubtableSet {
    #[inline(always)]
    pub(super) fn insert(&mut self, subtable: usize) {
        if subtable / 64 >= self.0.len() {
            self.grow(subtable);
        }
        self.0[subtable / 64] |= 1 << (subtable % 64);
    }

    #[cold]
    fn grow(&mut self, subtable: usize) {
        self.0.resize(subtable / 64 + 1, 0);
    }

    pub(super) fn remove(&mut self, subtable: usize) {
        if let Some(bits) = self.0.get_mut(subtable / 64) {
            *bits &= !(1 << (subtable % 64));
        }
    }

    /// Returns the smallest member that is at least `at`.
    pub(super) fn first_from(&self, at: usize) -> Option<usize> {
        let (first, rest) = self.0.get(at / 64..)?.split_first()?;
        let words = std::iter::once(first & (u64::MAX << (at % 64))).chain(rest.iter().copied());
        let (word, bits) = words.enumerate().find(|(_, bits)| *bits != 0)?;
        Some((at / 64 + word) * 64 + bits.trailing_zeros() as usize)
    }

    /// Returns the first number in `range` for which the set contains `number ^ mask`. `mask` must
    /// be a multiple of 32, and `range` must end at a multiple of 64.
    pub(super) fn first_masked(&self, range: Range<usize>, mask: usize) -> Option<usize> {
        debug_assert!(mask.is_multiple_of(32) && range.end.is_multiple_of(64));
        (range.start / 64..range.end / 64).find_map(|word| {
            // Bit 5 of the mask exchanges the two halves of a word.
            let bits = self.0.get(word ^ (mask / 64))?.rotate_left((mask % 64) as u32);
            let bits = bits & (u64::MAX << range.start.saturating_sub(word * 64));
            (bits != 0).then(|| word * 64 + bits.trailing_zeros() as usize)
        })
    }
}

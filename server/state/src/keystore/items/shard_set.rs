//! A bit set of shard or partition numbers.

use std::ops::Range;

/// A bit set that grows on demand. An empty set allocates no memory.
#[derive(Clone, Default)]
pub(super) struct ShardSet(Vec<u64>);

impl ShardSet {
    #[inline(always)]
    pub(super) fn insert(&mut self, shard: usize) {
        if shard / 64 >= self.0.len() {
            self.grow(shard);
        }
        self.0[shard / 64] |= 1 << (shard % 64);
    }

    #[cold]
    fn grow(&mut self, shard: usize) {
        self.0.resize(shard / 64 + 1, 0);
    }

    pub(super) fn remove(&mut self, shard: usize) {
        if let Some(bits) = self.0.get_mut(shard / 64) {
            *bits &= !(1 << (shard % 64));
        }
    }

    pub(super) fn contains(&self, shard: usize) -> bool {
        self.0.get(shard / 64).is_some_and(|bits| bits & 1 << (shard % 64) != 0)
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

//! A set of the numbers of shards or groups.

/// An empty set takes no memory.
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

    /// Its first shard from `at` on.
    pub(super) fn first_from(&self, at: usize) -> Option<usize> {
        let (first, rest) = self.0.get(at / 64..)?.split_first()?;
        let words = std::iter::once(first & (u64::MAX << (at % 64))).chain(rest.iter().copied());
        let (word, bits) = words.enumerate().find(|(_, bits)| *bits != 0)?;
        Some((at / 64 + word) * 64 + bits.trailing_zeros() as usize)
    }
}

//! A small seeded random number generator (SplitMix64, Steele et al. 2014). It randomizes election
//! timeouts, and does not need to be cryptographically secure.

#[derive(Clone)]
pub(crate) struct Rng(u64);

/// Omits the state, so that two replicas that differ only in their next random number print the
/// same and a model checker can treat them as one state.
impl core::fmt::Debug for Rng {
    fn fmt(&self, f: &mut core::fmt::Formatter<'_>) -> core::fmt::Result {
        f.write_str("Rng")
    }
}

impl Rng {
    pub(crate) fn new(seed: u64) -> Self {
        Rng(seed)
    }

    pub(crate) fn next(&mut self) -> u64 {
        self.0 = self.0.wrapping_add(0x9e37_79b9_7f4a_7c15);
        let mut z = self.0;
        z = (z ^ (z >> 30)).wrapping_mul(0xbf58_476d_1ce4_e5b9);
        z = (z ^ (z >> 27)).wrapping_mul(0x94d0_49bb_1331_11eb);
        z ^ (z >> 31)
    }

    /// Returns a number in `low ..= high`, or `low` if the range is empty.
    pub(crate) fn between(&mut self, low: u64, high: u64) -> u64 {
        let span = high.saturating_sub(low).saturating_add(1);
        low + self.next() % span
    }
}

#[cfg(test)]
mod tests {
    use super::Rng;

    #[test]
    fn between_stays_in_range_and_is_deterministic() {
        let mut a = Rng::new(7);
        let mut b = Rng::new(7);
        for _ in 0..1000 {
            let drawn = a.between(200, 400);
            assert!((200..=400).contains(&drawn));
            assert_eq!(drawn, b.between(200, 400));
        }
        assert_eq!(a.between(5, 5), 5);
        assert_eq!(a.between(5, 4), 5);
    }
}

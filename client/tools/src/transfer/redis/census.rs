//! A small checksum of the keys that a copy has left in a database, which reveals later deletions.
//!
//! A deleted key leaves no trace in the cluster, and neither does a new TTL. The census therefore
//! sums a hash of each key and its expiry time. Keys also expire by themselves, so there is one sum
//! for each *bucket* of similar TTLs, and a bucket is no longer compared once its first key may
//! have expired. A key escapes the comparison only in the last fifth of its TTL.

use model::rdb::crc64;
use serde::{Deserialize, Serialize};

use crate::transfer::digest::CLOCK_SKEW_MS;

/// Each doubling of the TTL is divided into this many buckets.
const BUCKETS_PER_DOUBLING: u64 = 4;

/// Bucket 0 is for keys without a TTL, and the last bucket for TTLs of several years.
const BUCKETS: usize = 104;

/// Each sum is stored as this many hexadecimal digits, so that all fit in a note of the journal.
const DIGITS: usize = 6;

#[derive(Clone, Debug, Serialize, Deserialize)]
#[serde(from = "(u64, String)", into = "(u64, String)")]
pub(super) struct Census {
    /// The Unix time from which the TTLs are measured.
    taken_ms: u64,
    sums: [u32; BUCKETS],
}

impl Census {
    pub(super) fn new(taken_ms: u64) -> Self {
        Census { taken_ms, sums: [0; BUCKETS] }
    }

    /// Returns an empty census that can be compared with this one.
    pub(super) fn for_recount(&self) -> Self {
        Census::new(self.taken_ms)
    }

    pub(super) fn add(&mut self, key: &[u8], end_ms: Option<u64>) {
        let hash = crc64(crc64(1, key), &end_ms.unwrap_or(0).to_le_bytes());
        // A CRC is linear, so mix it. Otherwise the changes of similar keys could cancel out.
        let mixed = (hash ^ hash >> 32).wrapping_mul(0x9e37_79b9_7f4a_7c15) >> 40;
        let sum = &mut self.sums[self.bucket_of(end_ms)];
        *sum = (*sum + mixed as u32) % (1 << (4 * DIGITS));
    }

    /// Returns whether both have the same keys, apart from those that may have expired by `now_ms`.
    pub(super) fn matches(&self, other: &Census, now_ms: u64) -> bool {
        // The last bucket has no upper bound, so compare it even after years.
        let expiring = self.bucket_of(Some(now_ms + CLOCK_SKEW_MS)).min(BUCKETS - 2);
        self.sums[0] == other.sums[0] && self.sums[expiring + 1..] == other.sums[expiring + 1..]
    }

    fn bucket_of(&self, end_ms: Option<u64>) -> usize {
        let Some(end_ms) = end_ms else { return 0 };
        let seconds = end_ms.saturating_sub(self.taken_ms) / 1000 + BUCKETS_PER_DOUBLING;
        let doublings = (seconds / BUCKETS_PER_DOUBLING).ilog2();
        let step = (seconds >> doublings) - BUCKETS_PER_DOUBLING;
        (1 + u64::from(doublings) * BUCKETS_PER_DOUBLING + step).min(BUCKETS as u64 - 1) as usize
    }
}

impl From<Census> for (u64, String) {
    fn from(Census { taken_ms, sums }: Census) -> Self {
        let used = sums.iter().rposition(|sum| *sum != 0).map_or(0, |last| last + 1);
        (taken_ms, Vec::from_iter(sums[..used].iter().map(|it| format!("{it:0DIGITS$x}"))).concat())
    }
}

impl From<(u64, String)> for Census {
    fn from((taken_ms, digits): (u64, String)) -> Self {
        let sum =
            |at: usize| u32::from_str_radix(digits.get(at * DIGITS..)?.get(..DIGITS)?, 16).ok();
        Census { taken_ms, sums: std::array::from_fn(|at| sum(at).unwrap_or(0)) }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const HOUR_MS: u64 = 3_600_000;

    fn census(keys: &[(&str, Option<u64>)]) -> Census {
        let mut census = Census::new(0);
        keys.iter().for_each(|(key, end_ms)| census.add(key.as_bytes(), *end_ms));
        serde_json::from_str(&serde_json::to_string(&census).unwrap()).unwrap()
    }

    #[test]
    fn census_ignores_expired_keys_but_not_deleted_or_extended_ones() {
        let [lasting, short, long] = [("a", None), ("b", Some(HOUR_MS)), ("c", Some(3 * HOUR_MS))];
        let before = census(&[lasting, short, long]);
        assert!(before.matches(&census(&[long, lasting]), 2 * HOUR_MS));
        assert!(!before.matches(&census(&[long, lasting]), HOUR_MS / 2));
        assert!(!before.matches(&census(&[long]), 2 * HOUR_MS));
        assert!(!before.matches(&census(&[lasting, ("c", Some(3 * HOUR_MS + 1))]), 2 * HOUR_MS));
        assert!(!before.matches(&census(&[lasting, long, ("d", Some(u64::MAX))]), 2 * HOUR_MS));
    }
}

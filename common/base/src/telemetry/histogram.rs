//! Histograms of durations: how many took up to 50 µs, up to 100 µs, and so on.

use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use serde::{Deserialize, Serialize};

/// The upper bound of each bucket but the last, in microseconds. The last bucket has no bound.
pub const BOUNDS_US: [u64; 15] = [
    50, 100, 250, 500, 1_000, 2_500, 5_000, 10_000, 25_000, 50_000, 100_000, 250_000, 500_000,
    1_000_000, 2_500_000,
];

const BUCKETS: usize = BOUNDS_US.len() + 1;

/// A histogram that several threads may add to. An addition takes two atomic instructions and no
/// lock. In a server, one thread adds almost everything, so its cache keeps the counters.
#[derive(Debug, Default)]
pub struct Histogram {
    buckets: [AtomicU64; BUCKETS],
    sum_ns: AtomicU64,
}

impl Histogram {
    /// Adds `times` durations of the same length.
    pub fn add(&self, took: Duration, times: u64) {
        let ns = took.as_nanos() as u64;
        let bucket = BOUNDS_US.partition_point(|bound| bound * 1000 < ns);
        self.buckets[bucket].fetch_add(times, Ordering::Relaxed);
        self.sum_ns.fetch_add(ns.wrapping_mul(times), Ordering::Relaxed);
    }

    /// How many durations each bucket has.
    pub fn durations(&self) -> Durations {
        Durations(self.buckets.each_ref().map(|bucket| bucket.load(Ordering::Relaxed)))
    }

    /// The sum of all durations.
    pub fn sum(&self) -> Duration {
        Duration::from_nanos(self.sum_ns.load(Ordering::Relaxed))
    }
}

/// The content of a [`Histogram`] at one moment: for each bucket, how many durations it has. Those
/// of several servers can be added.
#[derive(Clone, Copy, PartialEq, Eq, Default, Debug, Serialize, Deserialize)]
#[serde(transparent)]
pub struct Durations([u64; BUCKETS]);

impl Durations {
    /// The number of durations.
    pub fn count(&self) -> u64 {
        self.0.iter().sum()
    }

    /// Each bucket with its upper bound in microseconds; the last one has none.
    pub fn buckets(&self) -> impl Iterator<Item = (Option<u64>, u64)> {
        BOUNDS_US.into_iter().map(Some).chain([None]).zip(self.0)
    }

    /// Adds those of another histogram.
    pub fn add_all(&mut self, other: &Durations) {
        self.0.iter_mut().zip(other.0).for_each(|(sum, more)| *sum += more);
    }

    /// What was added since `before`. If the counts began anew meanwhile, all of them are new.
    #[must_use]
    pub fn since(&self, before: &Durations) -> Durations {
        match self.0.iter().zip(before.0).all(|(now, before)| *now >= before) {
            true => Durations(std::array::from_fn(|bucket| self.0[bucket] - before.0[bucket])),
            false => *self,
        }
    }

    /// The duration in microseconds that a part of all durations does not exceed, e.g. `0.99`. It
    /// is an estimate: durations are taken as evenly spread within a bucket. `None` if there are
    /// none.
    pub fn quantile_us(&self, part: f64) -> Option<f64> {
        let rank = part * self.count() as f64;
        let (mut below, mut lower) = (0.0, 0.0);
        for (bound, count) in self.buckets().map(|(bound, count)| (bound, count as f64)) {
            // The last bucket has no bound. Its durations count as the bound before it.
            let upper = bound.map_or(lower, |us| us as f64);
            if count > 0.0 && below + count >= rank {
                return Some(lower + (upper - lower) * (rank - below) / count);
            }
            (below, lower) = (below + count, upper);
        }
        None
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn durations_fall_into_the_bucket_that_they_do_not_exceed() {
        let histogram = Histogram::default();
        histogram.add(Duration::from_micros(50), 1);
        histogram.add(Duration::from_nanos(50_001), 2);
        histogram.add(Duration::from_secs(60), 1);
        let durations = histogram.durations();
        let found: Vec<_> = durations.buckets().filter(|(_, count)| *count > 0).collect();
        assert_eq!(found, [(Some(50), 1), (Some(100), 2), (None, 1)]);
        assert_eq!(durations.count(), 4);
        assert_eq!(histogram.sum(), Duration::from_nanos(60_000_150_002));
    }

    #[test]
    fn quantiles_lie_within_their_bucket() {
        let histogram = Histogram::default();
        assert_eq!(histogram.durations().quantile_us(0.5), None);
        histogram.add(Duration::from_micros(300), 90);
        histogram.add(Duration::from_millis(8), 10);
        let durations = histogram.durations();
        let quantile = |part| durations.quantile_us(part).unwrap();
        assert!((250.0..=500.0).contains(&quantile(0.5)), "{}", quantile(0.5));
        assert!((5_000.0..=10_000.0).contains(&quantile(0.99)), "{}", quantile(0.99));
        histogram.add(Duration::from_secs(9), 1000);
        assert_eq!(histogram.durations().quantile_us(0.99), Some(2_500_000.0), "the last bound");
    }

    #[test]
    fn a_restarted_server_begins_anew() {
        let (before, after) = (Histogram::default(), Histogram::default());
        before.add(Duration::from_micros(10), 5);
        after.add(Duration::from_micros(10), 7);
        assert_eq!(after.durations().since(&before.durations()).count(), 2);
        assert_eq!(before.durations().since(&after.durations()), before.durations());
    }
}

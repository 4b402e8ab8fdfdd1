//! Histograms of durations, with buckets for up to 50 µs, up to 100 µs, and so on.

use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use serde::{Deserialize, Serialize};

/// The upper bound of each bucket but the last, in microseconds. The last bucket has no bound.
pub const BOUNDS_US: [u64; 15] = [
    50, 100, 250, 500, 1_000, 2_500, 5_000, 10_000, 25_000, 50_000, 100_000, 250_000, 500_000,
    1_000_000, 2_500_000,
];

const BUCKETS: usize = BOUNDS_US.len() + 1;

/// A histogram that several threads can update. An update takes two atomic instructions and no
/// lock. In a server, almost all updates come from one thread, so the counters stay in its CPU
/// cache.
#[derive(Debug, Default)]
pub struct Histogram {
    buckets: [AtomicU64; BUCKETS],
    sum_ns: AtomicU64,
}

impl Histogram {
    /// Records the duration `took`, `times` times.
    pub fn add(&self, took: Duration, times: u64) {
        let ns = took.as_nanos() as u64;
        let bucket = BOUNDS_US.partition_point(|bound| bound * 1000 < ns);
        self.buckets[bucket].fetch_add(times, Ordering::Relaxed);
        self.sum_ns.fetch_add(ns.wrapping_mul(times), Ordering::Relaxed);
    }

    /// Returns a snapshot of the bucket counts.
    pub fn durations(&self) -> Durations {
        Durations(self.buckets.each_ref().map(|bucket| bucket.load(Ordering::Relaxed)))
    }

    /// Returns the sum of all recorded durations.
    pub fn sum(&self) -> Duration {
        Duration::from_nanos(self.sum_ns.load(Ordering::Relaxed))
    }
}

/// A snapshot of a [`Histogram`]'s bucket counts. Snapshots from several servers can be summed.
#[derive(Clone, Copy, PartialEq, Eq, Default, Debug, Serialize, Deserialize)]
#[serde(transparent)]
pub struct Durations([u64; BUCKETS]);

impl Durations {
    /// Returns the total number of durations.
    pub fn count(&self) -> u64 {
        self.0.iter().sum()
    }

    /// Iterates over the buckets, yielding each upper bound in microseconds and its count. The last
    /// bucket has no bound.
    pub fn buckets(&self) -> impl Iterator<Item = (Option<u64>, u64)> {
        BOUNDS_US.into_iter().map(Some).chain([None]).zip(self.0)
    }

    /// Adds the counts of another snapshot.
    pub fn add_all(&mut self, other: &Durations) {
        self.0.iter_mut().zip(other.0).for_each(|(sum, more)| *sum += more);
    }

    /// Returns the counts added since `before`. If the histogram was reset in between, returns all
    /// current counts.
    #[must_use]
    pub fn since(&self, before: &Durations) -> Durations {
        match self.0.iter().zip(before.0).all(|(now, before)| *now >= before) {
            true => Durations(std::array::from_fn(|bucket| self.0[bucket] - before.0[bucket])),
            false => *self,
        }
    }

    /// Estimates the quantile `part`, such as `0.99`, in microseconds, assuming that durations are
    /// spread evenly within each bucket. Returns `None` if there are no durations.
    pub fn quantile_us(&self, part: f64) -> Option<f64> {
        let rank = part * self.count() as f64;
        let mut below = 0.0;
        let mut lower = 0.0;
        for (bound, count) in self.buckets().map(|(bound, count)| (bound, count as f64)) {
            // The last bucket has no upper bound, so its durations are treated as equal to its
            // lower bound.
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
    fn bucket_bounds_are_inclusive() {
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
    fn since_handles_a_reset_histogram() {
        let before = Histogram::default();
        let after = Histogram::default();
        before.add(Duration::from_micros(10), 5);
        after.add(Duration::from_micros(10), 7);
        assert_eq!(after.durations().since(&before.durations()).count(), 2);
        assert_eq!(before.durations().since(&after.durations()), before.durations());
    }
}

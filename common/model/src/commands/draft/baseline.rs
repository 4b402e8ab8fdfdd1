//! What `CONFIG RESETSTAT` changes in place of counters, which the metrics share with `INFO`.

use std::sync::Arc;
use std::sync::atomic::AtomicU64;
use std::sync::atomic::Ordering::Relaxed;

/// The values of `N` named totals at their last reset. Clones share them.
#[derive(Clone, Debug)]
pub struct Baseline<const N: usize>(Arc<[AtomicU64; N]>);

impl<const N: usize> Default for Baseline<N> {
    fn default() -> Self {
        Baseline(Arc::new([const { AtomicU64::new(0) }; N]))
    }
}

impl<const N: usize> Baseline<N> {
    /// From now on, these values count as 0.
    pub fn reset(&self, totals: [(&str, u64); N]) {
        self.0.iter().zip(totals).for_each(|(then, (_, now))| then.store(now, Relaxed));
    }

    /// By how much each total has grown since.
    pub fn since<'a>(&self, mut totals: [(&'a str, u64); N]) -> [(&'a str, u64); N] {
        for ((_, total), then) in totals.iter_mut().zip(self.0.iter()) {
            *total = total.saturating_sub(then.load(Relaxed));
        }
        totals
    }
}

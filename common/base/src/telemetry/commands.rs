//! Counts the calls of each Redis command and how long they took.
//!
//! A connection counts the commands of a batch in its own [`Tally`]. The shared counters are
//! updated once per distinct command in the batch, without reading the clock again.

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Mutex, OnceLock};
use std::time::Duration;

use model::commands::Spec;

use crate::os::sync::locked;

/// The size of the hash table, which is more than twice the number of commands and subcommands.
const SLOTS: usize = 1024;

/// The number of latency buckets. Bucket `n` holds the calls that took less than 2^n microseconds,
/// so the last bound is 36 minutes.
const BUCKETS: usize = 32;

/// A connection's command counts that have not been added to the [`CommandStats`] yet.
#[derive(Default, Debug)]
pub struct Tally {
    /// The most recent command. It is kept even after its calls have been added to the statistics.
    last: Option<&'static Spec>,
    /// The number of consecutive calls of `last`.
    calls: u64,
    /// The calls before the current run of `last`, with at most one entry per command.
    earlier: Vec<(&'static Spec, u64)>,
}

impl Tally {
    /// Counts a call.
    #[inline]
    pub fn count(&mut self, spec: &'static Spec) {
        if !self.last.is_some_and(|last| std::ptr::eq(last, spec)) {
            self.begin_run(spec);
        }
        self.calls += 1;
    }

    /// Moves the current run of calls to `earlier`, and starts a run of `spec`.
    fn begin_run(&mut self, spec: &'static Spec) {
        let calls = std::mem::take(&mut self.calls);
        let Some(last) = self.last.replace(spec).filter(|_| calls > 0) else { return };
        match self.earlier.iter_mut().find(|(other, _)| std::ptr::eq(*other, last)) {
            Some((_, sum)) => *sum += calls,
            None => self.earlier.push((last, calls)),
        }
    }

    /// Moves the counted calls to `other`, which must be empty.
    #[inline]
    pub fn move_to(&mut self, other: &mut Tally) {
        other.last = self.last;
        other.calls = std::mem::take(&mut self.calls);
        if !self.earlier.is_empty() {
            std::mem::swap(&mut self.earlier, &mut other.earlier);
        }
    }

    /// Returns whether the tally has no calls.
    pub fn is_empty(&self) -> bool {
        self.calls == 0
    }

    /// Returns the name of the most recent command.
    pub fn last(&self) -> Option<&'static str> {
        self.last.map(|spec| spec.name)
    }
}

/// The command statistics of all connections, in a hash table keyed by the address of each
/// command's [`Spec`].
#[derive(Debug)]
pub struct CommandStats(Box<[OnceLock<Box<Calls>>; SLOTS]>);

/// The call statistics of one command.
#[derive(Debug)]
pub struct Calls {
    /// The command.
    pub spec: &'static Spec,
    sum_us: AtomicU64,
    buckets: [AtomicU64; BUCKETS],
}

impl Default for CommandStats {
    fn default() -> Self {
        CommandStats(Box::new([const { OnceLock::new() }; SLOTS]))
    }
}

impl CommandStats {
    /// Drains `tally` into the statistics, recording `took` as the duration of each call.
    #[inline]
    pub fn add(&self, tally: &mut Tally, took: Duration) {
        let Some(last) = tally.last else { return };
        let took_us = took.as_micros() as u64;
        self.of(last).add(std::mem::take(&mut tally.calls), took_us);
        while let Some((spec, calls)) = tally.earlier.pop() {
            self.of(spec).add(calls, took_us);
        }
    }

    /// Returns the commands that have been called, sorted by name.
    pub fn all(&self) -> Vec<&Calls> {
        let mut all: Vec<_> = self.0.iter().filter_map(|slot| Some(&**slot.get()?)).collect();
        all.retain(|calls| calls.count() > 0);
        all.sort_unstable_by_key(|calls| calls.spec.name);
        all
    }

    /// Resets the statistics, and returns the number of calls that had been recorded.
    pub fn reset(&self) -> u64 {
        let all = self.all();
        all.iter().for_each(|calls| calls.sum_us.store(0, Ordering::Relaxed));
        all.iter().flat_map(|calls| &calls.buckets).map(|it| it.swap(0, Ordering::Relaxed)).sum()
    }

    /// Returns the statistics for `spec`, creating them on first use.
    #[inline]
    fn of(&self, spec: &'static Spec) -> &Calls {
        let slot = std::ptr::from_ref(spec).addr() / align_of::<Spec>();
        match self.0[slot % SLOTS].get() {
            Some(calls) if std::ptr::eq(calls.spec, spec) => calls,
            _ => self.probe(slot, spec),
        }
    }

    /// Finds or claims the slot for `spec` by linear probing from `first`.
    #[cold]
    fn probe(&self, first: usize, spec: &'static Spec) -> &Calls {
        let new = || Box::new(Calls { spec, sum_us: 0.into(), buckets: Default::default() });
        let mut slots = (first..first + SLOTS).map(|slot| self.0[slot % SLOTS].get_or_init(new));
        slots.find(|calls| std::ptr::eq(calls.spec, spec)).expect("each command has a slot")
    }
}

impl Calls {
    #[inline]
    fn add(&self, calls: u64, took_us: u64) {
        // The bucket is the number of significant bits in `took_us`, which is 0 for 0.
        let bucket = ((took_us << 1 | 1).ilog2() as usize).min(BUCKETS - 1);
        self.buckets[bucket].fetch_add(calls, Ordering::Relaxed);
        self.sum_us.fetch_add(calls.wrapping_mul(took_us), Ordering::Relaxed);
    }

    /// Returns the number of calls.
    pub fn count(&self) -> u64 {
        self.buckets().map(|(_, calls)| calls).sum()
    }

    /// Returns the total duration of all calls in microseconds.
    pub fn sum_us(&self) -> u64 {
        self.sum_us.load(Ordering::Relaxed)
    }

    /// Returns an upper bound, in microseconds, on the quantile given in `thousandths`. The bound
    /// is a power of two.
    pub fn quantile_us(&self, thousandths: u64) -> u64 {
        let mut left = (self.count() * thousandths).div_ceil(1000);
        let bucket = self.buckets().find(|(_, calls)| {
            left = left.saturating_sub(*calls);
            left == 0
        });
        bucket.map_or(0, |(bound_us, _)| bound_us)
    }

    /// Iterates over the nonempty buckets, yielding each upper bound in microseconds and its number
    /// of calls.
    pub fn buckets(&self) -> impl Iterator<Item = (u64, u64)> {
        let counts = self.buckets.iter().map(|calls| calls.load(Ordering::Relaxed));
        counts.enumerate().map(|(power, calls)| (1 << power, calls)).filter(|bucket| bucket.1 > 0)
    }
}

// Counts the errors that Redis clients received, by kind.

/// The maximum number of distinct error codes. It is needed because scripts can invent any number
/// of codes.
const MAX_CODES: usize = 128;
const MAX_CODE_BYTES: usize = 32;

/// The code used once the limit is reached, and for errors whose first word is not a code. Such a
/// word could be one user's data, and the counts are visible to all users.
const OTHER: &str = "OTHER";

/// The number of error replies for each code, such as `WRONGTYPE`, and for each command.
#[derive(Default, Debug)]
pub struct ErrorStats {
    by_code: Mutex<BTreeMap<String, u64>>,
    by_command: Mutex<BTreeMap<&'static str, Failures>>,
}

/// The numbers of error replies for one command.
#[derive(Clone, Copy, Default, Debug)]
pub struct Failures {
    /// The calls that were refused before they ran.
    pub rejected: u64,
    /// The calls that ran and failed.
    pub failed: u64,
}

impl ErrorStats {
    /// Counts an error under the code at the start of `text`.
    pub fn add(&self, text: &[u8]) {
        let word = text.split(|byte| *byte == b' ').next().unwrap_or_default();
        let is_code = (1..=MAX_CODE_BYTES).contains(&word.len())
            && word.iter().all(|byte| matches!(byte, b'A'..=b'Z' | b'_'));
        let mut counts = locked(&self.by_code);
        let fits = |code: &&str| counts.len() < MAX_CODES || counts.contains_key(*code);
        let code = str::from_utf8(word).ok().filter(|_| is_code).filter(fits).unwrap_or(OTHER);
        *counts.entry(code.to_owned()).or_default() += 1;
    }

    /// Returns the counts, keyed by error code.
    pub fn all(&self) -> BTreeMap<String, u64> {
        locked(&self.by_code).clone()
    }

    /// Counts an error for the command `spec`.
    pub fn add_failure(&self, spec: &Spec, is_rejected: bool) {
        let mut all = locked(&self.by_command);
        let failures = all.entry(spec.name).or_default();
        failures.rejected += u64::from(is_rejected);
        failures.failed += u64::from(!is_rejected);
    }

    /// Returns the error counts, keyed by command name.
    pub fn failures(&self) -> BTreeMap<&'static str, Failures> {
        locked(&self.by_command).clone()
    }

    /// Resets all counts.
    pub fn reset(&self) {
        locked(&self.by_code).clear();
        locked(&self.by_command).clear();
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn stats_are_kept_per_command() {
        let specs = Spec::all().flat_map(|spec| spec.subcommands().chain([spec]));
        let specs: Vec<_> = specs.collect();
        assert!(specs.len() < SLOTS / 2);
        let stats = CommandStats::default();
        let mut tally = Tally::default();
        let mut moved = Tally::default();
        for took_us in [0, 127, 128] {
            specs.iter().chain(specs.iter().rev()).for_each(|spec| tally.count(spec));
            tally.move_to(&mut moved);
            stats.add(&mut moved, Duration::from_micros(took_us));
            assert!(tally.is_empty() && moved.is_empty());
        }
        assert_eq!(moved.last(), Some(specs[0].name));
        assert_eq!(stats.all().len(), specs.len());
        for calls in stats.all() {
            assert_eq!(Vec::from_iter(calls.buckets()), [(1, 2), (128, 2), (256, 2)]);
            assert_eq!((calls.count(), calls.sum_us()), (6, 510));
            assert_eq!([333, 500, 999].map(|share| calls.quantile_us(share)), [1, 128, 256]);
        }
    }

    #[test]
    fn invented_codes_take_bounded_memory() {
        let stats = ErrorStats::default();
        for first in b'A'..=b'Z' {
            (b'A'..=b'Z').for_each(|second| stats.add(&[first, second]));
        }
        stats.add(b"AA again");
        let all = stats.all();
        assert_eq!((all.len(), all["AA"]), (MAX_CODES + 1, 2));
        assert_eq!(all.values().sum::<u64>(), 26 * 26 + 1);
    }
}

//! Measures the time that scripts use, either by the system's clocks or by counting steps. A *step*
//! is about one Lua instruction, and counts as [`STEP_TIME`]. Tests count steps, because that makes
//! their runs deterministic.

use std::time::{Duration, Instant};

use nix::time::ClockId;

use crate::limits::STEP_TIME;

/// A transaction that finishes within this time never reads the CPU clock.
const FIRST_READING_DELAY: Duration = Duration::from_millis(1);

/// Measures the time that the scripts of one transaction have used.
///
/// The limit applies to the thread's CPU time, so that scripts are not aborted just because the
/// machine is busy. Reading the CPU time is a system call. The wall clock is cheap and never runs
/// slower than CPU time, so it is used to decide when to read the CPU time.
///
/// Only the wall time is known for the period before the first reading of the CPU time. The thread
/// may have spent that period in one slow instruction, or just waiting for a CPU. The period is
/// therefore counted in two ways:
///
/// - [`Clock::is_over_limit`] counts at most one millisecond of it, so that waiting does not abort
///   a script.
/// - [`Clock::time_used`] counts all of it, up to the limit. The server uses that result to pace
///   its work, and the period has delayed that work in either case.
#[derive(Clone, Copy, Default)]
pub(crate) enum Clock {
    /// No script of this transaction has started yet.
    #[default]
    Idle,
    Running {
        started: Instant,
        /// The CPU time at the first reading, and the wall time that had elapsed by then.
        first_reading: Option<(Duration, Duration)>,
        /// The time before which the limit cannot be reached.
        next_reading: Instant,
    },
    /// The clock is ignored, and this many steps have been counted instead.
    Steps(usize),
}

impl Clock {
    pub(crate) fn counts_steps(&self) -> bool {
        matches!(self, Clock::Steps(_))
    }

    /// Counts `steps` and returns whether the time limit has been reached. The first call starts
    /// the clock.
    pub(crate) fn is_over_limit(&mut self, steps: usize, limit: Duration) -> bool {
        match self {
            Clock::Idle => {
                let started = Instant::now();
                let next_reading = started + FIRST_READING_DELAY;
                *self = Clock::Running { started, first_reading: None, next_reading };
                false
            }
            Clock::Running { started, first_reading, next_reading } => {
                let wall_time = Instant::now();
                if wall_time < *next_reading {
                    return false;
                }
                let elapsed = wall_time - *started;
                let now = thread_cpu_time().unwrap_or(elapsed);
                let (origin, before) = *first_reading.get_or_insert((now, elapsed));
                let used = now.saturating_sub(origin) + before.min(FIRST_READING_DELAY);
                *next_reading = wall_time + limit.saturating_sub(used);
                used >= limit
            }
            Clock::Steps(count) => {
                *count = count.saturating_add(steps);
                steps_to_time(*count) > limit
            }
        }
    }

    /// Forces the next check to read the CPU clock. Call this before slow work, so that the work
    /// follows the first reading and counts toward the limit in full.
    pub(crate) fn force_next_reading(&mut self) {
        if let Clock::Running { started, next_reading, .. } = self {
            *next_reading = *started;
        }
    }

    /// Returns the time used so far and resets the clock.
    pub(crate) fn take(&mut self, limit: Duration) -> Duration {
        let time = self.time_used(limit);
        *self = if self.counts_steps() { Clock::Steps(0) } else { Clock::Idle };
        time
    }

    pub(crate) fn time_used(&self, limit: Duration) -> Duration {
        match *self {
            Clock::Idle => Duration::ZERO,
            Clock::Running { started, first_reading: None, .. } => started.elapsed().min(limit),
            Clock::Running { started, first_reading: Some((origin, before)), .. } => {
                let now = thread_cpu_time().unwrap_or_else(|| started.elapsed());
                now.saturating_sub(origin) + before.min(limit)
            }
            Clock::Steps(count) => steps_to_time(count).min(limit),
        }
    }
}

fn steps_to_time(steps: usize) -> Duration {
    STEP_TIME * u32::try_from(steps).unwrap_or(u32::MAX)
}

/// Returns the thread's CPU time, or `None` if the system has no such clock. Callers then use the
/// wall clock.
fn thread_cpu_time() -> Option<Duration> {
    ClockId::CLOCK_THREAD_CPUTIME_ID.now().ok().map(Duration::from)
}

#[cfg(test)]
mod tests {
    use super::*;

    const MAX_TIME: Duration = Duration::from_millis(50);

    #[test]
    fn slow_first_step_is_reported_but_does_not_abort() {
        for is_checked in [false, true] {
            let mut clock = Clock::default();
            assert!(!clock.is_over_limit(1, MAX_TIME));
            std::thread::sleep(MAX_TIME);
            assert!(!(is_checked && clock.is_over_limit(1, MAX_TIME)));
            assert!(clock.take(MAX_TIME) >= MAX_TIME);
        }
    }

    #[test]
    fn announced_long_step_counts_in_full() {
        let mut clock = Clock::default();
        assert!(!clock.is_over_limit(1, MAX_TIME));
        clock.force_next_reading();
        assert!(!clock.is_over_limit(1, MAX_TIME));
        let until = thread_cpu_time().unwrap() + MAX_TIME + FIRST_READING_DELAY;
        while thread_cpu_time().unwrap() < until {}
        assert!(clock.is_over_limit(1, MAX_TIME));
    }
}

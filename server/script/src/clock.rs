//! The time that the scripts of one transaction have taken.
//!
//! The limit is on the thread's processor time, so that a busy machine ends no script. Reading that
//! is a system call. So the wall clock, which is cheap and never slower, says when to read it.
//!
//! The time before the first reading may have been one slow instruction, or a wait for the
//! processor. The limit counts a millisecond for it. The server's pacing is told all of it.

use std::time::{Duration, Instant};

use nix::time::ClockId;

use crate::limits::STEP_TIME;

/// A transaction that ends within this time never reads the processor's clock.
const SHORT: Duration = Duration::from_millis(1);

#[derive(Default)]
pub(crate) enum Clock {
    /// No script of this transaction has begun.
    #[default]
    Idle,
    Running {
        started: Instant,
        /// The processor time at the first reading, and the wall time until then.
        first: Option<(Duration, Duration)>,
        /// The limit cannot be reached before this much has elapsed.
        next_reading: Duration,
    },
    /// Steps are counted instead.
    Steps(usize),
}

impl Clock {
    /// Counts `steps`, and tells whether the time is up. The first call starts the clock.
    pub(crate) fn is_up(&mut self, steps: usize, limit: Duration) -> bool {
        match self {
            Clock::Idle => {
                *self =
                    Clock::Running { started: Instant::now(), first: None, next_reading: SHORT };
                false
            }
            Clock::Running { started, first, next_reading } => {
                let elapsed = started.elapsed();
                if elapsed < *next_reading {
                    return false;
                }
                let now = processor_time().unwrap_or(elapsed);
                let (origin, before) = *first.get_or_insert((now, elapsed));
                let used = now.saturating_sub(origin) + before.min(SHORT);
                *next_reading = elapsed + limit.saturating_sub(used);
                used >= limit
            }
            Clock::Steps(count) => {
                *count = count.saturating_add(steps);
                time_of(*count) > limit
            }
        }
    }

    /// Makes the next check read the processor's clock.
    pub(crate) fn read_next_time(&mut self) {
        if let Clock::Running { next_reading, .. } = self {
            *next_reading = Duration::ZERO;
        }
    }

    /// Returns the time so far, and begins anew.
    pub(crate) fn take(&mut self, limit: Duration) -> Duration {
        let time = self.so_far(limit);
        *self = if let Clock::Steps(_) = self { Clock::Steps(0) } else { Clock::Idle };
        time
    }

    pub(crate) fn so_far(&self, limit: Duration) -> Duration {
        match *self {
            Clock::Idle => Duration::ZERO,
            Clock::Running { started, first: None, .. } => started.elapsed().min(limit),
            Clock::Running { started, first: Some((origin, before)), .. } => {
                let now = processor_time().unwrap_or_else(|| started.elapsed());
                now.saturating_sub(origin) + before.min(limit)
            }
            Clock::Steps(count) => time_of(count).min(limit),
        }
    }
}

fn time_of(steps: usize) -> Duration {
    STEP_TIME * u32::try_from(steps).unwrap_or(u32::MAX)
}

/// `None` on a system without that clock. The wall clock then takes its place.
fn processor_time() -> Option<Duration> {
    ClockId::CLOCK_THREAD_CPUTIME_ID.now().ok().map(Duration::from)
}

#[cfg(test)]
mod tests {
    use super::*;

    const MAX_TIME: Duration = Duration::from_millis(50);

    #[test]
    fn a_slow_first_step_is_reported_but_ends_no_script() {
        for is_checked in [false, true] {
            let mut clock = Clock::default();
            assert!(!clock.is_up(1, MAX_TIME));
            std::thread::sleep(MAX_TIME);
            assert!(!(is_checked && clock.is_up(1, MAX_TIME)));
            assert!(clock.take(MAX_TIME) >= MAX_TIME);
        }
    }

    #[test]
    fn a_step_that_is_announced_counts_in_full() {
        let mut clock = Clock::default();
        assert!(!clock.is_up(1, MAX_TIME));
        clock.read_next_time();
        assert!(!clock.is_up(1, MAX_TIME));
        let until = processor_time().unwrap() + MAX_TIME + SHORT;
        while processor_time().unwrap() < until {}
        assert!(clock.is_up(1, MAX_TIME));
    }
}

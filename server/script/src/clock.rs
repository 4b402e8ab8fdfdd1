//! The time that the scripts of one transaction have taken.
//!
//! The limit is on the thread's processor time, so that a busy machine ends no script. Reading that
//! is a system call. So the wall clock, which is cheap and never slower, says when to read it.

use std::time::{Duration, Instant};

use nix::time::ClockId;

use crate::limits::{MAX_STEPS, MAX_TIME};

/// A transaction that ends within this time never reads the processor's clock.
const SHORT: Duration = Duration::from_millis(1);

#[derive(Default)]
pub(crate) enum Clock {
    /// No script of this transaction has begun.
    #[default]
    Idle,
    Running {
        started: Instant,
        /// The processor time at the start, once it is known.
        origin: Option<Duration>,
        /// The limit cannot be reached before this much has elapsed.
        next_reading: Duration,
    },
    /// Steps are counted instead.
    Steps(usize),
}

impl Clock {
    /// Counts `steps`, and tells whether the time is up. The first call starts the clock.
    pub(crate) fn is_up(&mut self, steps: usize) -> bool {
        match self {
            Clock::Idle => {
                *self =
                    Clock::Running { started: Instant::now(), origin: None, next_reading: SHORT };
                false
            }
            Clock::Running { started, origin, next_reading } => {
                let elapsed = started.elapsed();
                if elapsed < *next_reading {
                    return false;
                }
                let now = processor_time().unwrap_or(elapsed);
                let used = now.saturating_sub(*origin.get_or_insert(now.saturating_sub(SHORT)));
                *next_reading = elapsed + MAX_TIME.saturating_sub(used);
                used >= MAX_TIME
            }
            Clock::Steps(count) => {
                *count = count.saturating_add(steps);
                *count > MAX_STEPS as usize
            }
        }
    }

    /// Returns the time so far, and begins anew.
    pub(crate) fn take(&mut self) -> Duration {
        match std::mem::take(self) {
            Clock::Idle => Duration::ZERO,
            Clock::Running { started, origin: None, .. } => started.elapsed().min(SHORT),
            Clock::Running { started, origin: Some(origin), .. } => {
                processor_time().unwrap_or_else(|| started.elapsed()).saturating_sub(origin)
            }
            Clock::Steps(count) => {
                *self = Clock::Steps(0);
                MAX_TIME / MAX_STEPS * count.min(MAX_STEPS as usize) as u32
            }
        }
    }
}

/// `None` on a system without that clock. The wall clock then takes its place.
fn processor_time() -> Option<Duration> {
    ClockId::CLOCK_THREAD_CPUTIME_ID.now().ok().map(Duration::from)
}

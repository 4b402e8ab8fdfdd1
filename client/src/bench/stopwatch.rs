//! The time and the processor time of a measurement.

use std::time::Instant;

use nix::sys::resource::{UsageWho, getrusage};
use nix::sys::time::TimeValLike;

/// Measures time, and the CPU time that this process uses.
#[derive(Clone, Copy, Debug)]
pub struct Stopwatch {
    started: Instant,
    cpu_us: i64,
}

impl Stopwatch {
    /// Starts now.
    pub fn start() -> Self {
        Stopwatch { started: Instant::now(), cpu_us: cpu_us() }
    }

    /// The time of the start.
    pub fn started(&self) -> Instant {
        self.started
    }

    /// Seconds and microseconds of CPU time since the start.
    pub fn read(&self) -> (f64, f64) {
        (self.started.elapsed().as_secs_f64(), (cpu_us() - self.cpu_us) as f64)
    }
}

fn cpu_us() -> i64 {
    getrusage(UsageWho::RUSAGE_SELF).map_or(0, |usage| {
        usage.user_time().num_microseconds() + usage.system_time().num_microseconds()
    })
}

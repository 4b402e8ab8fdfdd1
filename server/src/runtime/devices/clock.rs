//! The server's monotonic clock. It keeps running while the machine is suspended, because a
//! leader's lease must not be extended by a suspension (see `raft/src/reads.rs`).

use std::time::Duration;

use nix::time::{ClockId, clock_gettime};
use raft::Time;
use replica::requests::Now;
use tokio::time::Instant;

use crate::runtime::unix_ms;

/// Measures the time since the process started.
pub(crate) struct Clock {
    started: Duration,
}

impl Clock {
    pub(crate) fn start() -> Self {
        Clock { started: since_boot() }
    }

    pub(crate) fn uptime(&self) -> Duration {
        since_boot().saturating_sub(self.started)
    }

    pub(crate) fn now(&self) -> Now {
        Now { mono_us: self.uptime().as_micros() as Time, wall_ms: unix_ms() }
    }

    /// Converts `at` to a tokio `Instant` for a timer. Unlike this clock, timers stop while the
    /// machine is suspended.
    pub(crate) fn to_instant(&self, at: Time) -> Instant {
        Instant::now() + Duration::from_micros(at).saturating_sub(self.uptime())
    }
}

/// Reads `CLOCK_BOOTTIME`, which is always available on Linux.
fn since_boot() -> Duration {
    clock_gettime(ClockId::CLOCK_BOOTTIME).map_or(Duration::ZERO, Duration::from)
}

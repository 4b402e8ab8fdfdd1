//! The server's clock. It also runs while the machine is suspended, because a leader's lease must
//! not outlast that (`raft/src/reads.rs`).

use std::time::Duration;

use nix::time::{ClockId, clock_gettime};
use raft::Time;
use replica::requests::Now;
use tokio::time::Instant;

use crate::runtime::unix_ms;

/// Counts from the start of the process.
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

    /// The moment for a timer that is due at `at`. A timer stands still with the machine.
    pub(crate) fn moment(&self, at: Time) -> Instant {
        Instant::now() + Duration::from_micros(at).saturating_sub(self.uptime())
    }
}

/// Linux always has this clock.
fn since_boot() -> Duration {
    clock_gettime(ClockId::CLOCK_BOOTTIME).map_or(Duration::ZERO, Duration::from)
}

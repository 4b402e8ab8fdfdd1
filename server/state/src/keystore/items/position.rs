//! The keystore's view of time.
//!
//! The replicated clock never goes back. Deadlines and sessions count on it. It shows Unix time,
//! plus an offset if an operator has reset the cluster's time: so a reset changes no item.

use model::operation::Stamp;
use model::version::OLDEST;

use crate::keystore::{Keystore, Position};

impl Default for Position {
    fn default() -> Self {
        let (applied, cas_counter, alive, offset_ms, flush_at_ms, skips, sum) = Default::default();
        let version = OLDEST;
        Position { applied, cas_counter, alive, offset_ms, version, flush_at_ms, skips, sum }
    }
}

impl Position {
    /// The time and the format of the last entry.
    #[inline]
    pub fn stamp(&self) -> Stamp {
        let Position { alive, offset_ms, version, .. } = *self;
        Stamp { clock_ms: alive.clock_ms, offset_ms, version }
    }
}

impl Keystore {
    /// The replicated clock. A new leader starts at this time or later.
    pub fn clock_ms(&self) -> u64 {
        self.position.alive.clock_ms
    }

    /// The time and the format of the last entry.
    #[inline]
    pub fn stamp(&self) -> Stamp {
        self.position.stamp()
    }

    /// The approximate time on the replicated clock, even while nothing is written. It is only for
    /// answers that contain times, and has no effect on items.
    pub fn now_ms(&self) -> u64 {
        self.clock_ms().max(self.seen_ms)
    }

    /// [`Keystore::now_ms`], with its offset from Unix time.
    #[inline]
    pub fn present(&self) -> Stamp {
        Stamp { clock_ms: self.now_ms(), ..self.stamp() }
    }

    /// Notes this server's estimate of the cluster's time.
    pub fn see_time(&mut self, time_ms: u64) {
        self.seen_ms = time_ms;
    }
}

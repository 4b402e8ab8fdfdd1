//! The time of a log entry, and the steps in which expired items are counted.

use crate::version::FIRST_FORMAT;

/// The granularity in milliseconds at which expired items are subtracted from the keystore's
/// totals. In format 1, every deadline is a multiple of this.
pub const EXPIRY_STEP_MS: u64 = 500;

/// The time and format of a log entry, as seen by the rule of a write.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Stamp {
    /// The replicated clock in milliseconds. It never decreases from one log entry to the next.
    pub clock_ms: u64,
    /// The replicated clock minus Unix time. It is 0 unless the cluster's time has been set back,
    /// either by an operator or, since format 6, to follow the servers' system clocks.
    pub offset_ms: u64,
    /// The entry's [format](crate::version). An entry always keeps the meaning that it has in that
    /// format.
    pub version: u32,
}

impl Stamp {
    /// Returns the entry's time in Unix milliseconds.
    pub fn unix_ms(self) -> u64 {
        self.clock_ms.saturating_sub(self.offset_ms)
    }

    /// Converts a deadline on the replicated clock to Unix milliseconds. 0, which means no expiry,
    /// stays 0.
    #[inline]
    pub fn deadline_in_unix_ms(self, deadline_ms: u64) -> u64 {
        deadline_ms.saturating_sub(self.offset_ms).max(deadline_ms.min(1))
    }
}

/// Creates a format 1 stamp, which consists only of a time.
impl From<u64> for Stamp {
    fn from(clock_ms: u64) -> Self {
        Stamp { clock_ms, offset_ms: 0, version: FIRST_FORMAT }
    }
}

/// Rounds a deadline up to a multiple of [`EXPIRY_STEP_MS`].
#[inline]
pub fn step_of(deadline_ms: u64) -> u64 {
    deadline_ms.checked_next_multiple_of(EXPIRY_STEP_MS).unwrap_or(u64::MAX)
}

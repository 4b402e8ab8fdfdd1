//! The expiry times of items.

/// Expiry times up to this number of seconds are relative; larger ones are Unix times (memcached's
/// `REALTIME_MAXDELTA`, 30 days).
const LONGEST_RELATIVE_S: i64 = 60 * 60 * 24 * 30;

/// Expired items leave the keystore's sums in steps of this many milliseconds. In format 1, all
/// deadlines are multiples of it.
pub const EXPIRY_STEP_MS: u64 = 500;

/// What the rule of a write knows about its log entry.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Stamp {
    /// The replicated clock, in milliseconds. It never goes back along the log.
    pub clock_ms: u64,
    /// The replicated clock minus Unix time. It is 0 unless an operator has reset the cluster's
    /// time.
    pub offset_ms: u64,
    /// The entry's [format](crate::version). An entry keeps the meaning that it has in its format.
    pub version: u32,
}

impl Stamp {
    /// The time in Unix milliseconds.
    pub fn unix_ms(self) -> u64 {
        self.clock_ms.saturating_sub(self.offset_ms)
    }

    /// A deadline as Unix time. 0 stays 0.
    #[inline]
    pub fn deadline_in_unix_ms(self, deadline_ms: u64) -> u64 {
        deadline_ms.saturating_sub(self.offset_ms).max(deadline_ms.min(1))
    }
}

/// A stamp of format 1 is a time and nothing else.
impl From<u64> for Stamp {
    fn from(clock_ms: u64) -> Self {
        Stamp { clock_ms, offset_ms: 0, version: 1 }
    }
}

/// The deadline of an item on the replicated clock; 0 if it never expires.
///
/// | `exptime` | the item expires |
/// | --- | --- |
/// | 0 | never |
/// | up to 30 days, in seconds | this long after the time of the entry |
/// | more | at this Unix time, in seconds |
/// | negative | at once |
///
/// The result is the same on all replicas, because it does not depend on their clocks.
#[inline]
pub fn deadline_ms(exptime: i64, stamp: impl Into<Stamp>) -> u64 {
    let Stamp { clock_ms, offset_ms, version } = stamp.into();
    let is_exact = version >= 2;
    let exact = match exptime {
        0 => return 0,
        ..0 => return EXPIRY_STEP_MS,
        // A stamp is rounded down. Without one more millisecond, the item could expire early.
        1..=LONGEST_RELATIVE_S => {
            clock_ms.saturating_add(exptime.unsigned_abs() * 1000 + u64::from(is_exact))
        }
        _ => exptime.unsigned_abs().saturating_mul(1000).saturating_add(offset_ms),
    };
    if is_exact { exact } else { step_of(exact) }
}

/// The first multiple of [`EXPIRY_STEP_MS`] that is not before a deadline.
#[inline]
pub fn step_of(deadline_ms: u64) -> u64 {
    deadline_ms.checked_next_multiple_of(EXPIRY_STEP_MS).unwrap_or(u64::MAX)
}

#[cfg(test)]
mod tests {
    use super::*;

    const NOW: u64 = 1_800_000_000_000;

    #[test]
    fn seconds_are_relative_up_to_30_days() {
        for (exptime, deadline) in [
            (0, 0),
            (-1, 500),
            (i64::MIN, 500),
            (1, NOW + 1000),
            (2_592_000, NOW + 2_592_000_000),
            (2_592_001, 2_592_001_000),
            (1_900_000_000, 1_900_000_000_000),
            (i64::MAX, u64::MAX),
        ] {
            assert_eq!(deadline_ms(exptime, NOW), deadline, "{exptime}");
        }
        assert_eq!(deadline_ms(5, u64::MAX), u64::MAX);
        assert_eq!(deadline_ms(5, NOW + 1), NOW + 5500, "never early");
        assert_eq!(deadline_ms(5, NOW + 500), NOW + 5500);
    }

    #[test]
    fn format_2_counts_milliseconds_and_reads_unix_times_by_the_offset() {
        let stamp = Stamp { clock_ms: NOW + 123, offset_ms: 77, version: 2 };
        for (exptime, deadline) in [
            (0, 0),
            (-1, 500),
            (1, NOW + 1124),
            (1_900_000_000, 1_900_000_000_077),
            (i64::MAX, u64::MAX),
        ] {
            assert_eq!(deadline_ms(exptime, stamp), deadline, "{exptime}");
        }
        assert_eq!(stamp.unix_ms(), NOW + 46);
        assert_eq!([0, 5, NOW + 77].map(|at| stamp.deadline_in_unix_ms(at)), [0, 1, NOW]);
    }
}

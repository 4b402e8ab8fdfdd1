//! The changes that writes make to items, and the conversion of memcached's expiry times.
//!
//! The *rule* of a write is a pure function that takes the old [item](crate::item::ItemView) and
//! the log entry's [`Stamp`], and returns a [`Change`] for the keystore (the replicated state
//! machine) to apply.

use crate::item::{EXPIRY_STEP_MS, Marks, Stamp, step_of};
use crate::version::FIRST_FORMAT;

/// The effect of a write on an item. The keystore assigns the next CAS token to each new value,
/// unless the client has chosen a token.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Change<'a> {
    /// Nothing changes.
    Keep,
    /// The item is removed.
    Remove,
    /// The expiry time and the marks change, but the value and the CAS token do not.
    Mark {
        /// The expiry time on the replicated clock, or 0 if the item never expires.
        deadline_ms: u64,
        /// The new marks.
        marks: Marks,
    },
    /// The item gets a new value.
    Put {
        /// The client's flags, which are opaque to the store.
        flags: u32,
        /// The expiry time on the replicated clock, or 0 if the item never expires.
        deadline_ms: u64,
        /// The new marks.
        marks: Marks,
        /// The CAS token, if the client has chosen one.
        cas: Option<u64>,
        /// The new value, which may be based on the old one.
        value: NewValue<'a>,
    },
}

/// The new value of an item.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum NewValue<'a> {
    /// These bytes replace the old value.
    Whole(&'a [u8]),
    /// These bytes are appended to the old value.
    Appended(&'a [u8]),
    /// These bytes are prepended to the old value.
    Prepended(&'a [u8]),
    /// This number, formatted in decimal, replaces the old value.
    Number(u64),
}

/// Expiry times up to this many seconds are relative, and larger ones are Unix times. This is
/// memcached's `REALTIME_MAXDELTA`, 30 days.
const MAX_RELATIVE_EXPTIME_S: i64 = 60 * 60 * 24 * 30;

/// Converts a memcached `exptime` to a deadline on the replicated clock. Returns 0 if the item
/// never expires.
///
/// | `exptime` | the item expires |
/// | --- | --- |
/// | 0 | never |
/// | up to 30 days, in seconds | this long after the time of the entry |
/// | larger | at this Unix time, in seconds |
/// | negative | immediately |
///
/// The result is the same on all replicas, because it does not depend on their local clocks.
#[inline]
pub fn deadline_ms(exptime: i64, stamp: impl Into<Stamp>) -> u64 {
    let Stamp { clock_ms, offset_ms, version } = stamp.into();
    // Entries of the first format round their deadlines up to a step.
    let is_exact = version > FIRST_FORMAT;
    let exact = match exptime {
        0 => return 0,
        ..0 => return EXPIRY_STEP_MS,
        // Stamps are rounded down, so add one millisecond to keep the item from expiring early.
        1..=MAX_RELATIVE_EXPTIME_S => {
            clock_ms.saturating_add(exptime.unsigned_abs() * 1000 + u64::from(is_exact))
        }
        _ => exptime.unsigned_abs().saturating_mul(1000).saturating_add(offset_ms),
    };
    if is_exact { exact } else { step_of(exact) }
}

#[cfg(test)]
mod tests {
    use super::*;

    const NOW: u64 = 1_800_000_000_000;

    #[test]
    fn exptime_is_relative_up_to_30_days() {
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
    fn format_2_deadlines_use_milliseconds_and_clock_offset() {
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

//! Tracks when and how often an item was used on this server. Usage is not part of the replicated
//! state.
//!
//! ```text
//! second:26 bits  uses:5 bits  was_read:1 bit
//! ```
//!
//! `second` is the time of the last use, and wraps around after two years. `uses` saturates at 31
//! and is halved every [`HALF_LIFE_S`] seconds. The count is thus exact for rarely used keys, which
//! are the only ones that are ever evicted.

use std::sync::atomic::{AtomicU32, Ordering};

const USES_SHIFT: u32 = 1;
const MAX_USES: u32 = 31;
const SECOND_SHIFT: u32 = 6;
const WRAP_PERIOD_S: u32 = 1 << (u32::BITS - SECOND_SHIFT);

/// The longest idle time that is believed. Timestamps wrap around after two years, so a last use
/// that lies slightly in the future looks almost two years old. An apparent idle time within the
/// last month of that range is taken to mean that the clock was set back, and counts as 0.
const MAX_IDLE_S: u32 = WRAP_PERIOD_S - 30 * 24 * 3600;

const HALF_LIFE_S: u32 = 256;

/// When and how often an item was used, packed as described in the module documentation.
#[derive(Clone, Copy, PartialEq, Eq, Default, Debug)]
pub(crate) struct Usage(pub(crate) u32);

impl Usage {
    /// The usage of an item that has not been used since the server started.
    pub(crate) const UNKNOWN: Usage = Usage(0);

    /// Returns the usage after one more read or write.
    #[inline]
    pub(crate) fn after_use(self, now_ms: u64, is_read: bool) -> Usage {
        let uses = (self.uses(now_ms) + 1).min(MAX_USES);
        Usage(second_of(now_ms) << SECOND_SHIFT | uses << USES_SHIFT | u32::from(is_read))
    }

    /// Returns whether the item has been read since it was stored.
    #[inline]
    pub(crate) fn was_read(self) -> bool {
        self.0 & 1 != 0
    }

    /// Returns the number of seconds since the last use, or `None` if the usage is unknown.
    #[inline]
    pub(crate) fn idle_s(self, now_ms: u64) -> Option<u32> {
        let idle_s = second_of(now_ms).wrapping_sub(self.0 >> SECOND_SHIFT) % WRAP_PERIOD_S;
        (self != Usage::UNKNOWN).then_some(if idle_s > MAX_IDLE_S { 0 } else { idle_s })
    }

    /// Returns the use count as of the last use, including that use.
    #[inline]
    pub(crate) fn uses_at_last_use(self) -> u32 {
        self.0 >> USES_SHIFT & MAX_USES
    }

    /// Returns the use count after applying the halvings up to `now_ms`.
    #[inline]
    fn uses(self, now_ms: u64) -> u32 {
        let since_halving_s = (self.0 >> SECOND_SHIFT) % HALF_LIFE_S;
        let halvings = (since_halving_s + self.idle_s(now_ms).unwrap_or(0)) / HALF_LIFE_S;
        self.uses_at_last_use().checked_shr(halvings).unwrap_or(0)
    }
}

#[inline]
fn second_of(now_ms: u64) -> u32 {
    (now_ms / 1000) as u32 % WRAP_PERIOD_S
}

/// The usage of one item, which reads on any thread may update. If two uses race, one of them may
/// be lost.
#[derive(Default, Debug)]
pub(crate) struct UsageCell(AtomicU32);

impl UsageCell {
    #[inline]
    pub(crate) fn get(&self) -> Usage {
        Usage(self.0.load(Ordering::Relaxed))
    }

    #[inline]
    pub(crate) fn set(&self, usage: Usage) {
        self.0.store(usage.0, Ordering::Relaxed);
    }

    /// Records a read if `reads` is set. Returns the previous state: whether the item had been read
    /// since it was stored, and the number of seconds since its last use.
    #[inline]
    pub(crate) fn use_at(&self, now_ms: u64, reads: bool) -> (bool, u64) {
        let before = self.get();
        // Write only if the usage changes. For a busy item that is once a second, so its cache line
        // stays clean.
        if reads
            && let after = before.after_use(now_ms, true)
            && after != before
        {
            self.set(after);
        }
        (before.was_read(), before.idle_s(now_ms).unwrap_or(0).into())
    }
}

impl Clone for UsageCell {
    #[inline]
    fn clone(&self) -> Self {
        UsageCell(self.get().0.into())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn use_count_decays_and_the_timestamp_wraps() {
        let wraps_ms = 27 * u64::from(WRAP_PERIOD_S) * 1000;
        let used = (0..99).fold(Usage::UNKNOWN, |it, _| it.after_use(wraps_ms - 2000, true));
        assert_eq!((used.uses(wraps_ms - 1000), used.was_read()), (MAX_USES, true));
        let later = [0, 255, 256, 1024, 1_000_000].map(|seconds| wraps_ms + seconds * 1000);
        assert_eq!(later.map(|now_ms| used.uses(now_ms)), [15, 15, 7, 0, 0]);
        assert_eq!(used.idle_s(wraps_ms + 3000), Some(5));
        assert_eq!(used.idle_s(wraps_ms - 60_000), Some(0), "the clock was set back");
        assert_eq!(Usage::UNKNOWN.idle_s(wraps_ms), None);
        assert_ne!(Usage::UNKNOWN.after_use(0, false), Usage::UNKNOWN);
    }
}

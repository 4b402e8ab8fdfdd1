//! How long writes to the log take.

use std::time::Duration;

use raft::Time;

use super::{NAMED_AFTER_US, SECOND_US};

/// A disk is slow if writes to the log take this long on average. Most disks need less than a
/// millisecond, others some ten.
pub(super) const SLOW_SYNC: Duration = Duration::from_millis(50);

/// A single write proves that the disk is slow when it has taken this long.
pub(super) const HANGING_US: Time = SECOND_US / 2;

/// A slow write proves nothing after this time: the disk may have recovered.
const RECENT_US: Time = SECOND_US / 2;

/// The writes to the log.
#[derive(Default, Debug)]
pub(super) struct Disk {
    /// The beginning of the write that is under way.
    pub(super) began: Option<Time>,
    /// Since then, writes have been slow on average.
    slow_since: Option<Time>,
    /// The end of the last slow write.
    slow_at: Time,
}

impl Disk {
    /// A write has ended. `average` is the moving average of the time that writes take.
    pub(super) fn synced(&mut self, now: Time, average: Duration) {
        let began = self.began.take().unwrap_or(now);
        // It takes less to stay slow than to become so.
        let limit = if self.slow_since.is_some() { SLOW_SYNC / 2 } else { SLOW_SYNC };
        self.slow_since = (average >= limit).then(|| self.slow_since.unwrap_or(began));
        if now.saturating_sub(began) >= SLOW_SYNC.as_micros() as Time / 2 {
            self.slow_at = now;
        }
    }

    pub(super) fn is_slow(&self, now: Time) -> bool {
        let was_slow = self.slow_since.is_some() && now.saturating_sub(self.slow_at) < RECENT_US;
        was_slow || self.under_way_us(now) >= HANGING_US
    }

    pub(super) fn is_slow_for_long(&self, now: Time) -> bool {
        let since = [self.slow_since, self.began].into_iter().flatten().min();
        since.is_some_and(|since| now.saturating_sub(since) >= NAMED_AFTER_US)
    }

    /// How long the write under way has taken so far.
    pub(super) fn under_way_us(&self, now: Time) -> u64 {
        self.began.map_or(0, |began| now.saturating_sub(began))
    }
}

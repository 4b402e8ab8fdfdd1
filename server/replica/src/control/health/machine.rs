//! Measures the responsiveness of this server's process and disk. `Health` in `mod.rs` uses these
//! measurements to decide whether the server is too slow to lead.

use std::ops::Range;
use std::time::Duration;

use raft::Time;

use super::{REPORT_SLOW_AFTER_US, SECOND_US};
use crate::control::{CpuUsage, MAX_SLEEP};

// The process is measured by how long it stalls and how long it waits for a CPU.
//
// | Situation | Stalls | Wait for a CPU, each time |
// | --- | --- | --- |
// | a suspended process | most of the time | about 10 us |
// | a leader on an overloaded machine | occasionally, in the run queue | 1 ms or more |
// | a follower on an overloaded machine | never, as it has little to do | 0.3 ms or more |
//
// A follower on an overloaded machine never stalls and so looks healthy, although it would stall as
// a leader. Its CPU wait time reveals the overload.
//
// A timer only detects the part of a pause that comes after its deadline. If it fires every 50 ms
// and the process stalls for 90 of every 100 ms, half of the stall time goes unnoticed. The timer
// therefore fires more often for a while after it has been late.

/// The maximum interval between timer firings.
const TIMER_INTERVAL_US: Time = MAX_SLEEP.as_micros() as Time;

/// A timer that fires more than this late indicates that the process was paused.
const LATE_US: Time = 30_000;
/// A single pause counts as at most this long. That is below the threshold for transferring
/// leadership, so one pause alone never causes a transfer.
const MAX_PAUSE_US: Time = 300_000;

/// If the timer is this late on average, it fires every [`FAST_TIMER_INTERVAL_US`]. For comparison,
/// system timers are normally one millisecond late.
const FAST_TIMER_THRESHOLD_US: Time = 3_000;
const FAST_TIMER_INTERVAL_US: Time = 10_000;

/// The window of the long-term averages in [`Process`].
const LONG_WINDOW_US: Time = 30 * SECOND_US;

/// Tracks the pauses of this process.
#[derive(Default, Debug)]
pub(super) struct Process {
    /// The last time at which the event loop ran or was known to be waiting for the disk.
    pub(super) last_ran_at: Time,
    /// When the timer last fired, and the cumulative CPU usage at that time.
    woke: (Time, CpuUsage),
    last_pause: Range<Time>,
    /// The total pause time in roughly the last second.
    pub(super) recent_us: u64,
    /// The part of `recent_us` that was spent waiting for a CPU.
    recent_queued_us: u64,
    /// The total pause time in roughly the last [`LONG_WINDOW_US`].
    long_term_us: u64,
    /// The average wait for a CPU each time the process becomes runnable, over roughly the last
    /// second and over roughly the last [`LONG_WINDOW_US`].
    queued_ns: [u64; 2],
    /// The moving average of how late the timer fires.
    pub(super) late_us: u64,
}

impl Process {
    pub(super) fn new(now: Time) -> Self {
        Process { last_ran_at: now, woke: (now, CpuUsage::default()), ..Process::default() }
    }

    /// Records that the event loop woke for a timer that was due at `due`. `used` is the loop's
    /// cumulative CPU usage.
    pub(super) fn woke(&mut self, now: Time, due: Time, used: CpuUsage) {
        let (since, before) = std::mem::replace(&mut self.woke, (now, used));
        let passed = now.saturating_sub(since);
        let queued = used.queued.saturating_sub(before.queued);

        // Count only the time in which the loop was not running as a pause. The timer also fires
        // late when the loop is busy with requests. Transferring leadership would not help in that
        // case, because the next leader would be just as busy.
        let idle = passed.saturating_sub(used.run_us.saturating_sub(before.run_us));
        let late = now.saturating_sub(due.max(self.last_ran_at)).min(idle);
        let pause = if late > LATE_US { late.min(MAX_PAUSE_US) } else { 0 };
        if pause > 0 {
            self.last_pause = now - late..now;
        }

        // Add the pause to the decaying totals.
        self.recent_us = decayed(self.recent_us, passed, SECOND_US) + pause;
        self.recent_queued_us =
            decayed(self.recent_queued_us, passed, SECOND_US) + pause.min(queued);
        self.long_term_us = decayed(self.long_term_us, passed, LONG_WINDOW_US) + pause;

        // Update both averages of the wait for a CPU, weighted by the elapsed time.
        let each_ns = queued * 1000 / used.runs.saturating_sub(before.runs).max(1);
        for (queued_ns, within) in self.queued_ns.iter_mut().zip([SECOND_US, LONG_WINDOW_US]) {
            *queued_ns =
                decayed(*queued_ns, passed, within) + each_ns * passed.min(within) / within;
        }

        // Update the average lateness of the timer, over a window of eight timer intervals.
        let weight = passed.min(TIMER_INTERVAL_US);
        self.late_us = decayed(self.late_us, weight, 8 * TIMER_INTERVAL_US)
            + now.saturating_sub(due.max(since)) * weight / (8 * TIMER_INTERVAL_US);
        self.last_ran_at = now;
    }

    /// Returns the length of the part of the last pause that came after `at`.
    pub(super) fn paused_after_us(&self, at: Time) -> u64 {
        self.last_pause.end.saturating_sub(self.last_pause.start.max(at))
    }

    /// Returns the length of the pause that an overdue timer will detect once it fires.
    pub(super) fn unnoticed_pause_us(&self, now: Time, due: Time) -> u64 {
        let late = now.saturating_sub(due.max(self.last_ran_at));
        if late > LATE_US { late } else { 0 }
    }

    /// Returns the delay after which the timer must fire again.
    pub(super) fn timer_interval(&self) -> Time {
        if self.late_us >= FAST_TIMER_THRESHOLD_US {
            FAST_TIMER_INTERVAL_US
        } else {
            TIMER_INTERVAL_US
        }
    }

    /// Returns the long-term average pause time per second.
    pub(super) fn stalled_us(&self) -> u64 {
        self.long_term_us / (LONG_WINDOW_US / SECOND_US)
    }

    /// Returns the pause time in roughly the last second that was not spent waiting for a CPU.
    pub(super) fn suspended_us(&self) -> u64 {
        self.recent_us - self.recent_queued_us
    }

    /// Returns the average wait for a CPU. This is the larger of the short-term and long-term
    /// averages, so a machine counts as overloaded for some time after the load ends.
    pub(super) fn queued_us(&self) -> u64 {
        self.queued_ns[0].max(self.queued_ns[1]) / 1000
    }
}

/// Decays `value` for the elapsed time `passed`, such that it fades out over roughly `within`.
fn decayed(value: u64, passed: Time, within: Time) -> u64 {
    value * within.saturating_sub(passed) / within
}

// Measurement of log write latency.

/// A disk is slow if log writes take this long on average. Most disks need less than a millisecond,
/// and some need tens of milliseconds.
pub(super) const SLOW_SYNC: Duration = Duration::from_millis(50);

/// A single write that has been in progress for this long marks the disk as slow.
pub(super) const HANGING_US: Time = SECOND_US / 2;

/// How long a slow write counts as evidence. After this, the disk may have recovered.
const RECENT_US: Time = SECOND_US / 2;

/// Tracks the latency of log writes.
#[derive(Default, Debug)]
pub(super) struct Disk {
    /// When the write in progress began.
    pub(super) began: Option<Time>,
    /// When the average write time became slow.
    slow_since: Option<Time>,
    /// When the last slow write ended.
    slow_at: Time,
}

impl Disk {
    /// Records the end of a write. `average` is the moving average of the write time.
    pub(super) fn synced(&mut self, now: Time, average: Duration) {
        let began = self.began.take().unwrap_or(now);
        // Apply hysteresis: the threshold for staying slow is half the threshold for becoming slow.
        let limit = if self.slow_since.is_some() { SLOW_SYNC / 2 } else { SLOW_SYNC };
        self.slow_since = (average >= limit).then(|| self.slow_since.unwrap_or(began));
        if now.saturating_sub(began) >= SLOW_SYNC.as_micros() as Time / 2 {
            self.slow_at = now;
        }
    }

    /// Returns whether writes have recently been slow, or the write in progress appears to hang.
    /// Time in which the whole `process` was paused does not count toward a hang.
    pub(super) fn is_slow(&self, now: Time, process: &Process) -> bool {
        let was_slow = self.slow_since.is_some() && now.saturating_sub(self.slow_at) < RECENT_US;
        let paused_us = self.began.map_or(0, |began| process.paused_after_us(began));
        was_slow || self.in_flight_us(now) >= HANGING_US + paused_us
    }

    pub(super) fn is_slow_for_long(&self, now: Time) -> bool {
        let since = [self.slow_since, self.began].into_iter().flatten().min();
        since.is_some_and(|since| now.saturating_sub(since) >= REPORT_SLOW_AFTER_US)
    }

    /// Returns how long the write in progress has taken so far.
    pub(super) fn in_flight_us(&self, now: Time) -> u64 {
        self.began.map_or(0, |began| now.saturating_sub(began))
    }
}

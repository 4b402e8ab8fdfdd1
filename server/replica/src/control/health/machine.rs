//! How fast this server's process and its disk are.

use std::ops::Range;
use std::time::Duration;

use raft::Time;

use super::{NAMED_AFTER_US, SECOND_US};
use crate::control::{LONGEST_SLEEP, ProcessorUse};

// How long this process stands still, and how long it waits for a processor.
//
// | | stands still | waits for a processor, each time |
// | --- | --- | --- |
// | a suspended process | most of the time | some 10 us |
// | a leader on a crowded machine | now and then, in the queue for a processor | 1 ms and more |
// | a follower on a crowded machine | never: it has little to do | 0.3 ms and more |
//
// So a follower on a crowded machine seems to be well, but as a leader it would stand still, too. The
// time that it waits for a processor gives it away.
//
// A timer only notices the part of a pause after the moment at which it was due. If it rings each
// 50 ms, and the process stands still for 90 of each 100 ms, half of that would go unnoticed. So
// once it rings late, it rings more often for a while.

/// The timer rings after this time at the latest.
const RINGS_US: Time = LONGEST_SLEEP.as_micros() as Time;

/// A timer that rings later than this has waited for the process.
const LATE_US: Time = 30_000;
/// A single pause counts as no more than this, so that it takes two of them to depose a leader.
const LONGEST_PAUSE_US: Time = 300_000;

/// If the timer rings later than this on average, it rings each [`OFTEN_US`]. The system's own timers
/// are one millisecond late.
const MOSTLY_LATE_US: Time = 3_000;
const OFTEN_US: Time = 10_000;

/// The longer memory of [`Process`].
const LASTING_US: Time = 30 * SECOND_US;

/// The pauses of this process.
#[derive(Default, Debug)]
pub(super) struct Process {
    /// The last time at which the loop ran, or was known to wait for the disk.
    pub(super) ran: Time,
    /// The last time at which the timer rang, and the use of the processors until then.
    woke: (Time, ProcessorUse),
    last_pause: Range<Time>,
    /// Microseconds of pauses in about the last second.
    pub(super) recent_us: u64,
    /// The part of them for which it waited for a processor.
    recent_queued_us: u64,
    /// Microseconds of pauses in about the time of [`LASTING_US`].
    lasting_us: u64,
    /// Nanoseconds that it waits whenever it needs a processor: in about the last second, and in
    /// about the time of [`LASTING_US`].
    queued_ns: [u64; 2],
    /// Microseconds by which its timers ring late, as a moving average.
    pub(super) late_us: u64,
}

impl Process {
    pub(super) fn new(now: Time) -> Self {
        Process { ran: now, woke: (now, ProcessorUse::default()), ..Process::default() }
    }

    /// The loop runs for its timer, which was due at `due`. It has used the processors so far as
    /// `used` says.
    pub(super) fn woke(&mut self, now: Time, due: Time, used: ProcessorUse) {
        let (since, before) = std::mem::replace(&mut self.woke, (now, used));
        let passed = now.saturating_sub(since);
        let queued = used.queued.saturating_sub(before.queued);
        // A loop with much to do is late, too. The next leader would have as much.
        let idle = passed.saturating_sub(used.ran.saturating_sub(before.ran));
        let late = now.saturating_sub(due.max(self.ran)).min(idle);
        let pause = if late > LATE_US { late.min(LONGEST_PAUSE_US) } else { 0 };
        if pause > 0 {
            self.last_pause = now - late..now;
        }
        self.recent_us = faded(self.recent_us, passed, SECOND_US) + pause;
        self.recent_queued_us = faded(self.recent_queued_us, passed, SECOND_US) + pause.min(queued);
        self.lasting_us = faded(self.lasting_us, passed, LASTING_US) + pause;
        let each_ns = queued * 1000 / used.runs.saturating_sub(before.runs).max(1);
        for (queued_ns, within) in self.queued_ns.iter_mut().zip([SECOND_US, LASTING_US]) {
            *queued_ns = faded(*queued_ns, passed, within) + each_ns * passed.min(within) / within;
        }
        let weight = passed.min(RINGS_US);
        self.late_us = faded(self.late_us, weight, 8 * RINGS_US)
            + now.saturating_sub(due.max(since)) * weight / (8 * RINGS_US);
        self.ran = now;
    }

    /// The part of the last pause that came after `at`.
    pub(super) fn paused_after_us(&self, at: Time) -> u64 {
        self.last_pause.end.saturating_sub(self.last_pause.start.max(at))
    }

    /// The pause that a timer will find which is `due`, but has not rung yet.
    pub(super) fn unnoticed_pause_us(&self, now: Time, due: Time) -> u64 {
        let late = now.saturating_sub(due.max(self.ran));
        if late > LATE_US { late } else { 0 }
    }

    /// The time after which the timer must ring again.
    pub(super) fn rings_after(&self) -> Time {
        if self.late_us >= MOSTLY_LATE_US { OFTEN_US } else { RINGS_US }
    }

    /// Microseconds of pauses in each of the last seconds.
    pub(super) fn stalled_us(&self) -> u64 {
        self.lasting_us / (LASTING_US / SECOND_US)
    }

    /// Microseconds of pauses in about the last second for which no processor was missing.
    pub(super) fn suspended_us(&self) -> u64 {
        self.recent_us - self.recent_queued_us
    }

    /// Microseconds that it waits whenever it needs a processor, on average. A crowded machine stays
    /// crowded for some time after it last was.
    pub(super) fn queued_us(&self) -> u64 {
        self.queued_ns[0].max(self.queued_ns[1]) / 1000
    }
}

/// What is left of `value` after `passed`, if it fades within about `within`.
fn faded(value: u64, passed: Time, within: Time) -> u64 {
    value * within.saturating_sub(passed) / within
}

// How long writes to the log take.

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

    pub(super) fn is_slow(&self, now: Time, process: &Process) -> bool {
        let was_slow = self.slow_since.is_some() && now.saturating_sub(self.slow_at) < RECENT_US;
        let paused_us = self.began.map_or(0, |began| process.paused_after_us(began));
        was_slow || self.under_way_us(now) >= HANGING_US + paused_us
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

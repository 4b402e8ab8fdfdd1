//! Rate-limits transactions and scripts. They run on the server's single event loop, so they must
//! leave time for heartbeats and other clients. Each has its own limit, but many together could
//! still occupy the loop for seconds.
//!
//! Their work therefore adds to a debt that is paid off as time passes. While the debt is too high,
//! further transactions wait in arrival order. For example, if 50 clients each send an endless
//! script:
//!
//! ```text
//! loop  | script 1 |  others  | script 2 |  others  | ...
//! ```
//!
//! Scripts have a separate debt, so that they do not delay other transactions for long.

use std::time::Duration;

use raft::Time;

/// Converts work to time: this many bytes of work are charged as one microsecond. The actual work
/// takes at least that long.
const BYTES_PER_US: usize = 2048;

/// The debt above which transactions wait.
const MAX_DEBT_US: Time = 10_000;

/// Work that takes at least this long is charged double, so that other work gets as much time
/// afterward.
const LONG_US: Time = 2_000;

#[derive(Default)]
pub(crate) struct Pacing {
    /// The time of the last call to `allows` or `wake`.
    now: Time,
    /// When each debt will be paid off: first for transactions without scripts, then for those with
    /// scripts.
    paid_at: [Time; 2],
    /// For each debt, when the waiting transactions may continue.
    next_deadline: [Option<Time>; 2],
}

impl Pacing {
    /// Returns whether a transaction may run now. If not, schedules a turn for when it may.
    pub(crate) fn allows(&mut self, now: Time, has_script: bool) -> bool {
        self.now = now;
        let at = self.due_at(has_script);
        let next = &mut self.next_deadline[usize::from(has_script)];
        if at > now {
            *next = Some(at);
        }
        next.is_none()
    }

    /// Returns whether the transactions run since the last call to `allows` have used up the
    /// available time.
    pub(crate) fn is_spent(&self, has_script: bool) -> bool {
        self.due_at(has_script) > self.now
    }

    fn due_at(&self, has_script: bool) -> Time {
        self.paid_at[usize::from(has_script)].saturating_sub(MAX_DEBT_US)
    }

    /// Charges the work of a transaction, and the running time of its scripts if it has any.
    pub(super) fn charge(&mut self, work_bytes: usize, script_time: Option<Duration>) {
        let script_us = script_time.map_or(0, |time| time.as_micros() as Time);
        let us = script_us.max((work_bytes / BYTES_PER_US) as Time);
        let paid_at = &mut self.paid_at[usize::from(script_time.is_some())];
        *paid_at = self.now.max(*paid_at).saturating_add(if us >= LONG_US { 2 * us } else { us });
    }

    /// Returns the earliest time at which waiting transactions may continue.
    pub(crate) fn next_deadline(&self) -> Option<Time> {
        self.next_deadline.into_iter().flatten().min()
    }

    /// Clears the wake-up times, because all waiting transactions are about to be retried.
    pub(crate) fn wake(&mut self, now: Time) {
        (self.now, self.next_deadline) = (now, [None; 2]);
    }
}

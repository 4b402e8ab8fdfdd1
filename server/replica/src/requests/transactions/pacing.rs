//! Transactions and scripts run on the server's one loop, so they must leave time for heartbeats and
//! for other clients. Each has a limit of its own, but a crowd of them could still fill seconds.
//!
//! So their work adds to a debt, which the passing of time pays off. While the debt is too high,
//! further ones wait, in the order of their arrival. For example, 50 clients send an endless script each:
//!
//! ```text
//! loop  | script 1 |  others  | script 2 |  others  | ...
//! ```
//!
//! Scripts have a debt of their own, so they do not hold up other transactions for long.

use std::time::Duration;

use raft::Time;

/// So many bytes of work take a microsecond or more.
const BYTES_PER_US: usize = 2048;

/// The debt from which on transactions wait, in microseconds.
const MOST_DEBT_US: Time = 10_000;

/// Work of this length counts twice, so that others get as much time after it.
const LONG_US: Time = 2_000;

#[derive(Default)]
pub(crate) struct Pacing {
    /// The time of the last question.
    now: Time,
    /// When the debts are paid off: that of transactions without scripts, and that of the others.
    paid_at: [Time; 2],
    /// For each of the two: when those that wait may go on.
    next: [Option<Time>; 2],
}

impl Pacing {
    /// Whether a transaction may run now. If not, a turn is due when it may.
    pub(crate) fn allows(&mut self, now: Time, has_script: bool) -> bool {
        self.now = now;
        let (at, next) = (self.due_at(has_script), &mut self.next[usize::from(has_script)]);
        if at > now {
            *next = Some(at);
        }
        next.is_none()
    }

    /// Whether the transactions since the last question have used up the time.
    pub(crate) fn is_spent(&self, has_script: bool) -> bool {
        self.due_at(has_script) > self.now
    }

    fn due_at(&self, has_script: bool) -> Time {
        self.paid_at[usize::from(has_script)].saturating_sub(MOST_DEBT_US)
    }

    /// Adds the work of a transaction, and the time of its scripts if it has any.
    pub(super) fn charge(&mut self, work_bytes: usize, script_time: Option<Duration>) {
        let script_us = script_time.map_or(0, |time| time.as_micros() as Time);
        let us = script_us.max((work_bytes / BYTES_PER_US) as Time);
        let paid_at = &mut self.paid_at[usize::from(script_time.is_some())];
        *paid_at = self.now.max(*paid_at).saturating_add(if us >= LONG_US { 2 * us } else { us });
    }

    pub(crate) fn next(&self) -> Option<Time> {
        self.next.into_iter().flatten().min()
    }

    /// All that wait are about to ask again.
    pub(crate) fn wake(&mut self, now: Time) {
        (self.now, self.next) = (now, [None; 2]);
    }
}

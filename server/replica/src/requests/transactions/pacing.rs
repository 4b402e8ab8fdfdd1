//! Shares the server's single event loop between transactions, heartbeats and other clients. One
//! iteration of that loop is a *turn*. The work of each transaction is limited, but many together
//! could still occupy the loop for seconds. Two rules prevent that, and neither slows down a server
//! that has nothing else to do:
//!
//! - **Estimated work ends a turn.** Once the transactions of a turn have used up its budget, the
//!   others wait in arrival order. The next turn follows immediately, with a new budget. A wrong
//!   estimate therefore changes the length of turns, but not the throughput.
//! - **The measured time of scripts is a debt** that is paid off as time passes. Further scripts
//!   wait while the debt is too high. While other clients are active, a long script is charged
//!   double, so that they get half of the loop. For example, if 50 clients each send an endless
//!   script:
//!
//! ```text
//! loop  | script 1 |  others  | script 2 |  others  | ...
//! ```
//!
//! Scripts have their own budget and queue, so that they do not delay other transactions for long.

use std::time::Duration;

use model::request::Request;
use raft::Time;

/// The budget of estimated work after which a turn runs no further transaction. Work is measured as
/// the number of bytes that could be copied in the same time, and this much takes a few
/// milliseconds.
const TURN_WORK_BYTES: usize = 8 * 1024 * 1024;

/// The debt above which scripts wait.
const MAX_DEBT_US: Time = 10_000;

/// A script that takes at least this long is charged double while other clients are active.
const LONG_US: Time = 2_000;

/// How long other clients count as active after their last request.
const ACTIVE_US: Time = 100_000;

#[derive(Default)]
pub(crate) struct Pacing {
    /// The time of the last call to `allows` or `wake`.
    now: Time,
    /// The estimated work done in this turn. Index 0 is for transactions without scripts, and index
    /// 1 for those with scripts.
    work_bytes: [usize; 2],
    /// When the waiting transactions may continue, indexed like `work_bytes`.
    next_deadline: [Option<Time>; 2],
    /// When the debt of scripts will be paid off.
    paid_at: Time,
    /// See [`Pacing::has_active_clients`].
    active_until: Time,
}

impl Pacing {
    /// Records the arrival of a batch. Its first request decides whether the sender counts as an
    /// [active client](Pacing::has_active_clients).
    #[inline]
    pub(crate) fn note_arrival(&mut self, now: Time, requests: &[Request]) {
        let is_short = match requests.first() {
            None | Some(Request::List(_) | Request::Poll(_)) => false,
            Some(Request::Transaction(it)) => !it.needs().interpreter && !it.is_standalone(),
            Some(_) => true,
        };
        if is_short {
            self.active_until = now + ACTIVE_US;
        }
    }

    /// Returns whether clients have recently sent requests other than scripts, listings, polls and
    /// standalone transactions, which are reads such as the pages of a watch. Only then is there a
    /// reason to pause between the steps of long work.
    pub(crate) fn has_active_clients(&self, now: Time) -> bool {
        now < self.active_until
    }

    /// Returns whether a transaction may run now. If not, schedules a turn for when it may. After
    /// one refusal, all transactions of the same kind (with or without scripts) are refused until
    /// [`Pacing::wake`], so that none overtakes those that wait.
    pub(crate) fn allows(&mut self, now: Time, has_script: bool) -> bool {
        self.now = now;
        // The debt is `paid_at - now`, so this is when it will have fallen to `MAX_DEBT_US`.
        let due_at = if has_script { self.paid_at.saturating_sub(MAX_DEBT_US) } else { 0 };
        let kind = usize::from(has_script);
        if due_at > now || self.is_spent(has_script) {
            self.next_deadline[kind] = Some(due_at.max(now));
        }
        self.next_deadline[kind].is_none()
    }

    /// Returns whether the transactions of this turn have used up its budget.
    pub(crate) fn is_spent(&self, has_script: bool) -> bool {
        self.work_bytes[usize::from(has_script)] >= TURN_WORK_BYTES
    }

    /// Charges the work of a transaction, and the running time of its scripts if it has any.
    pub(super) fn charge(&mut self, work_bytes: usize, script_time: Option<Duration>) {
        let spent = &mut self.work_bytes[usize::from(script_time.is_some())];
        *spent = spent.saturating_add(work_bytes);
        if let Some(time) = script_time {
            let us = time.as_micros() as Time;
            let is_doubled = us >= LONG_US && self.has_active_clients(self.now);
            let debt_us = if is_doubled { 2 * us } else { us };
            self.paid_at = self.now.max(self.paid_at).saturating_add(debt_us);
        }
    }

    /// Returns the earliest time at which waiting transactions may continue.
    pub(crate) fn next_deadline(&self) -> Option<Time> {
        self.next_deadline.into_iter().flatten().min()
    }

    /// Clears the wake-up times, because all waiting transactions are about to be retried.
    pub(crate) fn wake(&mut self, now: Time) {
        (self.now, self.next_deadline) = (now, [None; 2]);
    }

    /// Renews the budget for the next turn.
    pub(crate) fn end_turn(&mut self) {
        self.work_bytes = [0; 2];
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Runs scripts of 5 ms for one second, and returns how many ran.
    fn scripts_per_second(others: &[Request]) -> u64 {
        let mut pacing = Pacing::default();
        let mut now = 0;
        let mut count = 0;
        while now < 1_000_000 {
            pacing.note_arrival(now, others);
            pacing.wake(now);
            if pacing.allows(now, true) {
                pacing.charge(usize::MAX, Some(Duration::from_millis(5)));
                now += 5000;
                count += 1;
            }
            now = now.max(pacing.next_deadline().unwrap_or(0));
            pacing.end_turn();
        }
        count
    }

    #[test]
    fn long_scripts_get_the_entire_loop_unless_other_clients_are_active() {
        assert_eq!(scripts_per_second(&[]), 200);
        assert!((100..=102).contains(&scripts_per_second(&[Request::Version])));
    }
}

//! Moves the replicated clock, so that items expire even without writes.
//!
//! An item expires when the replicated clock reaches its deadline, and only entries move that
//! clock. Under load, the writes do it. Otherwise the leader proposes an entry with only a stamp:
//!
//! - as soon as a deadline has come, so that watchers learn of it; at most one each [`REPORT_EVERY_US`];
//! - as soon as the step of a deadline has ended, so that the item no longer counts; at most one each
//!   [`EXPIRY_STEP_MS`];
//! - at once for a read of an item whose deadline has come (`reads/expiry.rs`).

use model::operation::EXPIRY_STEP_MS;
use raft::{Index, Time};
use state::command::Action;
use state::keystore::Keystore;

use crate::requests::local::{LocalState, Node, Now};

/// The least time between two entries that are only for events. Each costs all servers a sync.
const REPORT_EVERY_US: Time = 25_000;

/// After this time, the leader proposes another such entry, in case the last one was lost.
const AGAIN_AFTER_US: Time = EXPIRY_STEP_MS * 1000;

/// Most slots that one step of the sweep searches. That takes a fraction of a millisecond.
pub(crate) const SWEPT_SLOTS: usize = 2 * 1024;

/// A step searches only so many if nobody waits for the sweep, and nobody writes. All replicas sweep
/// at the same time, so clients would notice a hurry. A million items are freed in eight seconds.
const LEISURELY_SLOTS: usize = SWEPT_SLOTS / 4;

/// It searches so many more for each entry since the last step, so that it keeps up with writes.
const SLOTS_PER_ENTRY: usize = 16;

/// The time between two such steps, in microseconds.
const SWEEP_INTERVAL_US: Time = 2000;

/// The time of the last proposal that moves the clock, and of the last step of the sweep.
#[derive(Default)]
pub(crate) struct Expiry {
    proposed_at: Option<Time>,
    /// When the leader proposes the next entry for events, and when it may at the earliest.
    reports_at: Option<Time>,
    rests_until: Time,
    swept_at: Time,
    /// The last applied index at that step.
    swept_after: Index,
    /// The last cas token then. An entry may store many items.
    last_token: u64,
}

impl Expiry {
    /// Returns whether to move the clock now, because an item expires.
    pub(crate) fn tick(&mut self, now: Now, node: &Node, keystore: &Keystore) -> bool {
        let is_due = keystore.next_deadline_ms().is_some_and(|at| at <= keystore.now_ms());
        let lately = |at: Time| now.mono_us < at + AGAIN_AFTER_US;
        let moves = is_due && node.is_leader() && !self.proposed_at.is_some_and(lately);
        if moves {
            self.proposed_at = Some(now.mono_us);
        }
        moves
    }

    /// When [`Expiry::report_expiries`] has something to do.
    #[inline]
    pub(crate) fn next_report(&self) -> Option<Time> {
        self.reports_at
    }

    /// Clears away a part of what has gone, if it is time.
    pub(crate) fn sweep(&mut self, now: Now, keystore: &mut Keystore) {
        if self.next_sweep(keystore).is_some_and(|at| at <= now.mono_us) {
            let entries = keystore.applied().saturating_sub(self.swept_after);
            let last_token = std::mem::replace(&mut self.last_token, keystore.cas_counter());
            let entries = entries.max(self.last_token.saturating_sub(last_token));
            (self.swept_at, self.swept_after) = (now.mono_us, keystore.applied());
            keystore
                .sweep(slots(keystore.is_sweep_awaited() || keystore.is_defragmenting(), entries));
        }
    }

    /// When the next piece of the keystore is to be swept, if there is anything to sweep.
    pub(crate) fn next_sweep(&self, keystore: &Keystore) -> Option<Time> {
        keystore.is_to_be_swept().then_some(self.swept_at + SWEEP_INTERVAL_US)
    }

    /// As a leader, moves the clock if a deadline has come that no entry in its log has passed.
    #[inline]
    pub(crate) fn report_expiries(&mut self, now: Now, local: &mut LocalState) {
        self.reports_at = None;
        if let Some(due_ms) = local.keystore.next_expiry_ms()
            && local.node.is_leader()
            && local.obstacles.to_writes().is_none()
            && local.newest_stamp().clock_ms < due_ms
            && let Some(stamp) = local.stamp(now)
        {
            let left_us = due_ms.saturating_sub(stamp.clock_ms).saturating_mul(1000);
            let at = now.mono_us.saturating_add(left_us).max(self.rests_until);
            if at > now.mono_us {
                self.reports_at = Some(at);
                return;
            }
            self.rests_until = now.mono_us + REPORT_EVERY_US;
            if !local.propose_stamped(now, stamp, Action::Clock) {
                self.reports_at = Some(self.rests_until);
            }
        }
    }
}

/// The size of a step of the sweep, after so many entries.
fn slots(is_awaited: bool, entries: u64) -> usize {
    let more = (entries as usize).saturating_mul(SLOTS_PER_ENTRY);
    if is_awaited { SWEPT_SLOTS } else { LEISURELY_SLOTS.saturating_add(more).min(SWEPT_SLOTS) }
}

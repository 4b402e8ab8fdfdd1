//! Advances the replicated clock, so that items expire even without writes.
//!
//! An item expires when the replicated clock reaches its deadline, and only log entries advance
//! that clock. Under load, writes do so. Otherwise the leader proposes an entry that carries only a
//! timestamp. It does so in three cases:
//!
//! - A deadline has passed, and watchers must be notified. This happens at most once per
//!   [`REPORT_EVERY_US`].
//! - An expired item must leave the item count. For counting, deadlines are grouped into intervals
//!   of [`EXPIRY_STEP_MS`], and one entry is proposed when an interval with a deadline ends.
//! - A client reads an item whose deadline has passed (`reads/expiry.rs`). This entry is proposed
//!   immediately.
//!
//! This module also schedules the *sweep*, which scans the keystore in small steps and frees
//! expired and deleted items.

use model::item::EXPIRY_STEP_MS;
use raft::{Index, Time};
use state::command::Action;
use state::keystore::Keystore;

use crate::requests::local::{LocalState, Node, Now};

/// The minimum interval between entries that only produce expiry events. Each costs every server a
/// sync.
const REPORT_EVERY_US: Time = 25_000;

/// The delay after which the leader proposes another clock entry, in case the last one was lost.
const RETRY_AFTER_US: Time = EXPIRY_STEP_MS * 1000;

/// The maximum number of slots that one sweep step examines. That takes a fraction of a
/// millisecond.
pub(crate) const MAX_SWEEP_SLOTS: usize = 2 * 1024;

/// The number of slots per step when nothing waits for the sweep and there are no writes. All
/// replicas sweep at the same time, so clients would notice a faster sweep. At this rate, a million
/// items are freed in eight seconds.
const IDLE_SWEEP_SLOTS: usize = MAX_SWEEP_SLOTS / 4;

/// The additional slots examined for each entry since the last step, so that the sweep keeps up
/// with writes.
const SLOTS_PER_ENTRY: usize = 16;

/// The interval between sweep steps.
const SWEEP_INTERVAL_US: Time = 2000;

/// Schedules the entries that advance the clock, and the steps of the sweep.
#[derive(Default)]
pub(crate) struct Expiry {
    proposed_at: Option<Time>,
    /// When the leader will propose the next entry for expiry events.
    reports_at: Option<Time>,
    /// The earliest time at which the leader may propose that entry.
    earliest_report_at: Time,
    swept_at: Time,
    /// The applied index at the last sweep step.
    swept_after: Index,
    /// The CAS counter at the last sweep step. It also measures writes, because one entry may store
    /// many items.
    last_token: u64,
}

impl Expiry {
    /// Returns whether to move the clock now, because an item expires.
    pub(crate) fn tick(&mut self, now: Now, node: &Node, keystore: &Keystore) -> bool {
        let is_due = keystore.next_deadline_ms().is_some_and(|at| at <= keystore.now_ms());
        let is_recent = |at: Time| now.mono_us < at + RETRY_AFTER_US;
        let should_advance = is_due && node.is_leader() && !self.proposed_at.is_some_and(is_recent);
        if should_advance {
            self.proposed_at = Some(now.mono_us);
        }
        should_advance
    }

    /// Returns when [`Expiry::report_expiries`] next has work to do.
    #[inline]
    pub(crate) fn next_report(&self) -> Option<Time> {
        self.reports_at
    }

    /// Runs a sweep step to free expired and deleted items, if one is due.
    pub(crate) fn sweep(&mut self, now: Now, keystore: &mut Keystore) {
        if self.next_sweep(keystore).is_some_and(|at| at <= now.mono_us) {
            let entries = keystore.applied().saturating_sub(self.swept_after);
            let last_token = std::mem::replace(&mut self.last_token, keystore.cas_counter());
            let entries = entries.max(self.last_token.saturating_sub(last_token));
            (self.swept_at, self.swept_after) = (now.mono_us, keystore.applied());
            keystore
                .sweep(slots(keystore.is_sweep_urgent() || keystore.is_defragmenting(), entries));
        }
    }

    /// Returns when the next sweep step is due, if there is anything to sweep.
    pub(crate) fn next_sweep(&self, keystore: &Keystore) -> Option<Time> {
        keystore.needs_sweep().then_some(self.swept_at + SWEEP_INTERVAL_US)
    }

    /// On a leader, advances the clock if a deadline has passed that no entry in the log has
    /// reached yet.
    #[inline]
    pub(crate) fn report_expiries(&mut self, now: Now, local: &mut LocalState) {
        self.reports_at = None;
        if let Some(due_ms) = local.keystore.next_expiry_ms()
            && local.node.is_leader()
            && local.obstacles.refusal_for_writes().is_none()
            && local.newest_stamp().clock_ms < due_ms
            // Writes that wait for a barrier will advance the clock themselves. An entry from here
            // could expire so many items that it becomes the next barrier.
            && (local.is_caught_up() || !local.is_state_wanted(now))
            && let Some(stamp) = local.stamp(now)
        {
            let left_us = due_ms.saturating_sub(stamp.clock_ms).saturating_mul(1000);
            let at = now.mono_us.saturating_add(left_us).max(self.earliest_report_at);
            if at > now.mono_us {
                self.reports_at = Some(at);
                return;
            }
            self.earliest_report_at = now.mono_us + REPORT_EVERY_US;
            if !local.propose_stamped(now, stamp, Action::Clock) {
                self.reports_at = Some(self.earliest_report_at);
            }
        }
    }
}

/// Returns the number of slots for a sweep step, given the number of entries since the last step.
fn slots(is_awaited: bool, entries: u64) -> usize {
    let more = (entries as usize).saturating_mul(SLOTS_PER_ENTRY);
    if is_awaited {
        MAX_SWEEP_SLOTS
    } else {
        IDLE_SWEEP_SLOTS.saturating_add(more).min(MAX_SWEEP_SLOTS)
    }
}

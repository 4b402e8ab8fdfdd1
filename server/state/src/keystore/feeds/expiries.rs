//! Turns expiries into events. If there are many, the work is spread over several turns of the
//! server's loop.
//!
//! For example, suppose that a million items share a deadline. The entry whose time passes that
//! deadline produces a million events. They must be sorted, so that their order does not depend on
//! this server's hash seed. That takes too long for one turn, so the entry waits while
//! `Keystore::prepare` sorts the events and appends them to a copy of the history. Applying the
//! entry then only swaps in the copy. Keyspace notifications are added to a copy of the message
//! ring in the same way.
//!
//! **Invariant.** Preparing changes nothing that a client or a checkpoint can observe, and produces
//! the same events as applying the entry directly.

use std::cmp::Reverse;
use std::collections::BinaryHeap;

use model::item::{Db, EventKind, Stamp};
use model::settings::KeyspaceEvents;

use super::history::History;
use super::notifications::notify_expired;
use super::ring::Ring;
use crate::keystore::indexes::deadlines::Deadlines;
use crate::keystore::items::{Budget, Due, Keyspace, Position, WorkShare};
use crate::semantics::Semantics;

/// The cost of one step. Each expiry takes two steps: one to find its item and one to record its
/// event.
const SLOTS_PER_STEP: usize = 4;

/// Returns the number of steps that the current turn can still take.
pub(crate) fn steps_left(budget: &Budget) -> usize {
    budget.remaining(WorkShare::Applying).div_ceil(SLOTS_PER_STEP)
}

/// Returns the number of expiries that can be recorded in `steps` steps.
pub(crate) fn few_expiries(steps: usize) -> usize {
    steps.saturating_sub(1) / 2
}

/// The structures in which expiries are found, and the budget that the work is charged to.
pub(crate) struct ExpirySource<'a> {
    pub(crate) keyspace: &'a Keyspace,
    pub(crate) deadlines: &'a Deadlines,
    pub(crate) budget: &'a mut Budget,
}

/// Copies of the feeds that already contain some of the next entry's expiries.
pub(crate) struct Prepared {
    pub(super) history: History,
    /// The copy of the message ring. Empty unless keyspace notifications are enabled.
    pub(super) ring: Ring,
    pub(super) expiries: Expiries,
}

/// The sort key for expiry events: the index of the entry that stored the item, its database and
/// its key.
type ExpiryKey = (u64, Db, Box<[u8]>);

/// The expiries of an entry that have not been recorded yet.
pub(super) struct Expiries {
    /// The index of the log entry that causes the expiries.
    pub(super) index: u64,
    pub(super) events: KeyspaceEvents,
    /// The time of the entry.
    pub(super) clock_ms: u64,
    /// The first deadline whose item has not been looked up yet.
    next: Due,
    /// The items found so far with the deadline `found_ms`, waiting to be recorded in order.
    found: BinaryHeap<Reverse<ExpiryKey>>,
    found_ms: u64,
}

impl Expiries {
    pub(super) fn new(
        position: &Position,
        events: KeyspaceEvents,
        index: u64,
        stamp: Stamp,
    ) -> Self {
        let Stamp { clock_ms, version, .. } = stamp;
        let has_events = Semantics::of(version.max(position.version)).has_keyspace_events;
        let events = if has_events { events } else { KeyspaceEvents::default() };
        let next = Due::first_after(position.alive.clock_ms);
        Expiries { index, events, clock_ms, next, found: BinaryHeap::new(), found_ms: 0 }
    }

    /// Records expiries for at most `steps` steps.
    pub(super) fn record(
        &mut self,
        source: ExpirySource<'_>,
        history: &mut History,
        ring: &mut Ring,
        steps: usize,
    ) {
        let ExpirySource { keyspace, deadlines, budget } = source;
        let mut left =
            deadlines.starting_at(self.next).take_while(|due| due.ms <= self.clock_ms).peekable();

        // Collect all items that share a deadline into `found`, then record them in sorted order
        // before moving on to the next deadline.
        for _ in 0..steps {
            if let Some(due) = left.next_if(|due| self.found.is_empty() || due.ms == self.found_ms)
            {
                let item = due.item_in(&keyspace.table).filter(|item| keyspace.is_retained(*item));
                let item =
                    item.filter(|it| !keyspace.is_foreign(keyspace.table.db_of(*it), it.key()));
                self.found.extend(
                    item.map(|it| Reverse((it.index(), keyspace.table.db_of(it), it.key().into()))),
                );
                self.found_ms = due.ms;
            } else if let Some(Reverse((_, db, key))) = self.found.pop() {
                history.record_removal(EventKind::Expire, db, &key);
                if self.events.is_on()
                    && let Some(item) = keyspace.table.get_in(db, &key)
                {
                    notify_expired(self.events, item, (keyspace, self.index), ring);
                }
            } else {
                break;
            }
            budget.spend(SLOTS_PER_STEP);
        }
        self.next = left.next().unwrap_or(Due::first_after(self.clock_ms));
    }
}

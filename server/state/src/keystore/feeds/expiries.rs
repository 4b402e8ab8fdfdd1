//! Turns expiries into events, over several turns if there are many.
//!
//! For example, a million items have the same deadline. The entry whose time passes it has a million
//! events, in an order that must not depend on this server's hashes. So the entry waits while
//! `Keystore::prepare` sorts them, and appends them to a copy of the history. Applying the entry
//! then only swaps the two histories. The same goes for their notifications, and the ring.
//!
//! **Invariant.** Preparing changes nothing that a client or a checkpoint sees, and the events are the
//! same as without it.

use std::cmp::Reverse;
use std::collections::BinaryHeap;

use model::operation::{Db, EventKind, Stamp};
use model::settings::KeyspaceEvents;

use super::history::History;
use super::notifications::notify_expired;
use super::ring::Ring;
use crate::keystore::indexes::deadlines::Deadlines;
use crate::keystore::items::{Budget, Due, Keyspace, Position};

/// Each expiry takes two steps of this cost: one finds its item, and one records its event.
pub(super) const SLOTS_PER_STEP: usize = 4;

/// Where expiries are found, and the budget that pays for them.
pub(crate) struct ExpirySource<'a> {
    pub(crate) keyspace: &'a Keyspace,
    pub(crate) deadlines: &'a Deadlines,
    pub(crate) budget: &'a mut Budget,
}

/// Copies of the feeds with some of the expiries of the next entry.
pub(crate) struct Prepared {
    pub(super) history: History,
    /// Empty unless notifications are on.
    pub(super) ring: Ring,
    pub(super) expiries: Expiries,
}

/// An item in the order of events: by the entry that has stored it, its database and its key.
type Expired = (u64, Db, Box<[u8]>);

/// The expiries of an entry that are not recorded yet.
pub(super) struct Expiries {
    /// The index of the entry, and the notifications that it publishes.
    pub(super) index: u64,
    pub(super) events: KeyspaceEvents,
    /// The time of the entry.
    pub(super) clock_ms: u64,
    /// The first deadline whose item is not found yet.
    next: Due,
    /// Items with one deadline.
    found: BinaryHeap<Reverse<Expired>>,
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
        let events = events.in_format(version.max(position.version));
        let next = Due::first_after(position.alive.clock_ms);
        Expiries { index, events, clock_ms, next, found: BinaryHeap::new(), found_ms: 0 }
    }

    /// Takes up to so many `steps`.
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
        for _ in 0..steps {
            if let Some(due) = left.next_if(|due| self.found.is_empty() || due.ms == self.found_ms)
            {
                let item = due.item_in(&keyspace.table).filter(|item| keyspace.keeps(*item));
                self.found.extend(
                    item.map(|it| Reverse((it.index(), keyspace.table.db_of(it), it.key().into()))),
                );
                self.found_ms = due.ms;
            } else if let Some(Reverse((_, db, key))) = self.found.pop() {
                history.removed(EventKind::Expire, db, &key);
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

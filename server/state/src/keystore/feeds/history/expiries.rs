//! Turns expiries into events, over several turns if there are many.
//!
//! For example, a million items have the same deadline. The entry whose time passes it has a million
//! events, in an order that must not depend on this server's hashes. So the entry waits while
//! [`Keystore::prepare`] sorts them, and appends them to a copy of the history. Applying the entry
//! then only swaps the two histories. The same goes for their notifications, and the ring.
//!
//! **Invariant.** Preparing changes nothing that a client or a checkpoint sees, and the events are the
//! same as without it.

use std::cmp::Reverse;
use std::collections::BinaryHeap;

use model::operation::EventKind;
use model::settings::KeyspaceEvents;

use super::History;
use crate::command::Command;
use crate::keystore::feeds::notifications::notify_expired;
use crate::keystore::indexes::deadlines::Due;
use crate::keystore::read::listing::Listed;
use crate::keystore::{Keystore, Ring, Share};

/// Each expiry takes two steps of this cost: one finds its item, and one records its event.
const SLOTS_PER_STEP: usize = 4;

/// The history with some of the expiries of the next entry.
pub(crate) struct Prepared {
    history: History,
    /// Only if there are notifications.
    ring: Option<Ring>,
    expiries: Expiries,
}

/// The expiries of an entry that are not recorded yet.
struct Expiries {
    /// The index of the entry, and the notifications that it publishes.
    index: u64,
    events: KeyspaceEvents,
    /// The time of the entry.
    clock_ms: u64,
    /// The first deadline whose item is not found yet.
    next: Due,
    /// Items with one deadline, by the entry that has stored them, their database and their key.
    found: BinaryHeap<Reverse<(u64, u8, Listed)>>,
    found_ms: u64,
}

impl Expiries {
    fn new(keystore: &Keystore, index: u64, clock_ms: u64, version: u32) -> Self {
        let events = keystore.keyspace_events.in_format(version.max(keystore.position.version));
        let next = Due::first_after(keystore.clock_ms());
        Expiries { index, events, clock_ms, next, found: BinaryHeap::new(), found_ms: 0 }
    }

    /// Takes up to so many `steps`. Without `copies`, it records to the keystore itself.
    fn record(
        &mut self,
        keystore: &mut Keystore,
        copies: Option<(&mut History, Option<&mut Ring>)>,
        steps: usize,
    ) {
        let Keystore { deadlines, table, position, tombstones, history, ring, budget, .. } =
            keystore;
        let (history, ring) = copies.unwrap_or((history, Some(ring)));
        let mut ring = ring.filter(|_| self.events.is_on());
        let mut left =
            deadlines.starting_at(self.next).take_while(|due| due.ms <= self.clock_ms).peekable();
        for _ in 0..steps {
            if let Some(due) = left.next_if(|due| self.found.is_empty() || due.ms == self.found_ms)
            {
                let item = due.item_in(table).filter(|item| position.alive.keeps(item, tombstones));
                self.found
                    .extend(item.map(|it| Reverse((it.index(), it.db(), Listed(it.clone())))));
                self.found_ms = due.ms;
            } else if let Some(Reverse((_, db, Listed(item)))) = self.found.pop() {
                history.removed(EventKind::Expire, db, item.key());
                if let Some(ring) = &mut ring {
                    notify_expired(self.events, &item, self.index, ring);
                }
            } else {
                break;
            }
            budget.spend(SLOTS_PER_STEP);
        }
        self.next = left.next().unwrap_or(Due::first_after(self.clock_ms));
    }
}

impl Keystore {
    /// Whether this turn has time to apply the next entry, which has this index and command. If not,
    /// it does a part of that work: ask again in the next turn.
    #[inline]
    pub fn prepare(&mut self, index: u64, command: &Command<'_>) -> bool {
        if self.deadlines.next_ms().is_some_and(|next_ms| next_ms <= command.clock_ms) {
            self.prepare_expiries(index, command.clock_ms, command.version);
        }
        self.slots_left(Share::Applying) > 0
    }

    /// Goes on until the expiries are recorded, or the budget is spent.
    #[cold]
    fn prepare_expiries(&mut self, index: u64, clock_ms: u64, version: u32) {
        let steps = self.slots_left(Share::Applying).div_ceil(SLOTS_PER_STEP);
        let prepared = self.take_prepared(index, clock_ms);
        let are_few = || {
            let mut due =
                self.deadlines.after(self.clock_ms()).take_while(|due| due.ms <= clock_ms);
            due.nth(steps.saturating_sub(1) / 2).is_none()
        };
        if prepared.is_none() && (!self.has_expiry_events() || are_few()) {
            return;
        }
        let mut prepared = prepared.unwrap_or_else(|| {
            let mut history = self.history.clone();
            history.begin(index);
            let expiries = Expiries::new(self, index, clock_ms, version);
            let ring = expiries.events.is_on().then(|| self.ring.clone());
            Box::new(Prepared { history, ring, expiries })
        });
        prepared.expiries.record(
            self,
            Some((&mut prepared.history, prepared.ring.as_mut())),
            steps,
        );
        self.prepared = Some(prepared);
    }

    /// Whether watches or subscribers may learn of expiries.
    #[inline]
    pub(super) fn has_expiry_events(&self) -> bool {
        self.history.limit_bytes > 0 || self.keyspace_events.is_on()
    }

    fn take_prepared(&mut self, index: u64, clock_ms: u64) -> Option<Box<Prepared>> {
        let entry = (self.history.revision_of(index), clock_ms);
        self.prepared.take().filter(|it| (it.history.next.revision, it.expiries.clock_ms) == entry)
    }

    /// Records the expiry of the items whose deadlines the clock is about to pass on its way to
    /// `clock_ms`.
    #[cold]
    pub(crate) fn record_expiries(&mut self, clock_ms: u64) {
        if let Some(prepared) = self.take_prepared(self.applied(), clock_ms) {
            let Prepared { mut history, ring, mut expiries } = *prepared;
            if let Some(ring) = ring {
                self.ring = ring;
            }
            // The sweep may have added some meanwhile.
            history.versions = std::mem::take(&mut self.history.versions);
            history.defers_hashes = self.history.defers_hashes;
            std::mem::replace(&mut self.history, history).discard(&mut self.garbage);
            expiries.record(self, None, usize::MAX);
        } else if !self.has_expiry_events() {
            self.history.lose();
        } else {
            let mut expiries = Expiries::new(self, self.applied(), clock_ms, self.position.version);
            expiries.record(self, None, usize::MAX);
        }
        // The entry's own write is no part of this burst.
        self.history.burst_from = self.history.next;
        self.deadlines.pass(clock_ms);
    }
}

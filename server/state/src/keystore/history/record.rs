//! Turns the changes of the keystore into events.

use model::limits::MAX_EXPIRIES_AT_ONCE;
use model::operation::{Event, EventKind, ItemView, SCRIPTS_DB, Stamp};
use model::settings::HISTORY_SIZE;

use super::History;
use crate::keystore::Keystore;
use crate::keystore::item::Item;

impl History {
    /// Records that an item was stored at the time of `stamp`, or has got another deadline. `was_shown`
    /// says whether its key had an item that clients saw.
    #[inline(always)]
    pub(in crate::keystore) fn stored(
        &mut self,
        (kind, item): (EventKind, ItemView<'_>),
        stamp: Stamp,
        was_shown: bool,
    ) {
        let ItemView { db, key, item_type, flags, cas, value, .. } = item;
        let deadline_ms = stamp.deadline_in_unix_ms(item.deadline_ms);
        let event = Event { deadline_ms, ..Event::new(kind, db, key) };
        if (1..=stamp.clock_ms).contains(&item.deadline_ms) {
            if was_shown {
                self.removed(EventKind::Expire, db, key);
            }
        } else if db != SCRIPTS_DB {
            let is_set = kind == EventKind::Set;
            self.push(if is_set { Event { item_type, flags, cas, value, ..event } } else { event });
        }
    }

    /// Records that an item is gone, or those of a prefix.
    pub(in crate::keystore) fn removed(&mut self, kind: EventKind, db: u8, key: &[u8]) {
        if db != SCRIPTS_DB {
            self.push(Event::new(kind, db, key));
        }
    }
}

impl Keystore {
    /// The newest events.
    #[inline]
    pub fn history(&self) -> &History {
        &self.history
    }

    /// Takes the history of a checkpoint. Restore the settings afterwards.
    pub fn restore_history(&mut self, history: History) {
        self.history = history;
    }

    /// Sets the size of the history for the case that the cluster has no such setting.
    pub fn limit_history(&mut self, bytes: u64) {
        self.history.own_limit_bytes = bytes;
        self.obey_history_size();
    }

    /// Takes over that size from the keystore that this one replaces.
    pub(in crate::keystore) fn inherit_history_limit(&mut self, old: &Keystore) {
        self.limit_history(old.history.own_limit_bytes);
    }

    pub(in crate::keystore) fn obey_history_size(&mut self) {
        self.history.set_limit(self.settings.get(HISTORY_SIZE));
    }

    /// When the replicated clock causes its next event, if watches can see that.
    #[inline]
    pub fn next_expiry_ms(&self) -> Option<u64> {
        let flush_ms = Some(self.position.flush_at_ms).filter(|at| *at != 0);
        let next_ms = self.deadlines.next_ms().into_iter().chain(flush_ms).min();
        next_ms.filter(|_| self.history.limit_bytes > 0)
    }

    /// Records the expiry of the items whose deadlines the clock is about to pass on its way to
    /// `clock_ms`. Their order must not depend on this server's hashes.
    #[cold]
    pub(in crate::keystore) fn record_expiries(&mut self, clock_ms: u64) {
        let due = || self.deadlines.after(self.clock_ms()).take_while(|due| due.ms <= clock_ms);
        if self.history.limit_bytes == 0 || due().nth(MAX_EXPIRIES_AT_ONCE).is_some() {
            self.history.lose();
        } else {
            let alive = &self.position.alive;
            let items = due().filter_map(|due| due.item_in(&self.table));
            let mut items: Vec<(u64, u64, &Item)> = items
                .filter(|item| alive.keeps(item, &self.tombstones))
                .map(|item| (item.deadline_ms(), item.index(), item))
                .collect();
            items.sort_unstable_by(|&(ms, index, one), &(other_ms, other_index, other)| {
                let by_key = || (one.db(), one.key()).cmp(&(other.db(), other.key()));
                (ms, index).cmp(&(other_ms, other_index)).then_with(by_key)
            });
            for (_, _, item) in items {
                self.history.removed(EventKind::Expire, item.db(), item.key());
            }
        }
        self.deadlines.pass(clock_ms);
    }
}

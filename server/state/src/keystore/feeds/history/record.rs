//! Turns the changes of the keystore into events.

use model::limits::DEFAULT_MAX_VALUE_BYTES;
use model::operation::{
    DATABASES, Event, EventId, EventKind, ItemType, ItemView, REVISION_OFFSET, Stamp,
};
use model::settings::{HISTORY_SIZE, MAX_ITEM_SIZE};
use model::version::COLLECTIONS;

use super::History;
use crate::keystore::Keystore;

impl History {
    /// Records that an item was stored at the time of `stamp`, or has got another deadline. `was_shown`
    /// says whether its key had an item that clients saw.
    #[inline(always)]
    pub(crate) fn stored(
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
        } else if item_type != ItemType::String && kind == EventKind::Set && db < DATABASES {
            let value = &self.recorded_value(item);
            self.push_collection(Event { item_type, flags, cas, value, ..event });
        } else if db < DATABASES {
            let is_set = kind == EventKind::Set;
            self.push(if is_set { Event { item_type, flags, cas, value, ..event } } else { event });
        }
    }

    #[inline(never)]
    fn push_collection(&mut self, event: Event<'_>) {
        self.push(event);
    }

    /// Records that an item is gone, or those of a prefix.
    pub(crate) fn removed(&mut self, kind: EventKind, db: u8, key: &[u8]) {
        if db < DATABASES {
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
        self.history = History { defers_hashes: self.position.version >= COLLECTIONS, ..history };
    }

    /// Sets the size of the history for the case that the cluster has no such setting.
    pub fn limit_history(&mut self, bytes: u64) {
        self.history.own_limit_bytes = bytes;
        self.configure_history();
    }

    /// Takes over that size from the keystore that this one replaces.
    pub(crate) fn inherit_history_limit(&mut self, old: &Keystore) {
        self.limit_history(old.history.own_limit_bytes);
    }

    pub(crate) fn configure_history(&mut self) {
        self.prepared = None;
        self.history.offset = self.settings.get(REVISION_OFFSET).unwrap_or(0);
        if self.history.oldest.revision < self.history.offset {
            // Its places are those of an earlier cluster, which may have had further events.
            let History { offset, own_limit_bytes, .. } = self.history;
            let oldest = EventId::end_of(self.history.revision_of(self.applied()));
            let new = History { offset, own_limit_bytes, ..History::after(oldest) };
            std::mem::replace(&mut self.history, new).discard(&mut self.garbage);
        }
        self.history.defers_hashes = self.position.version >= COLLECTIONS;
        self.history.most_hash_bytes =
            self.settings.get(MAX_ITEM_SIZE).unwrap_or(DEFAULT_MAX_VALUE_BYTES);
        self.history.set_limit(self.settings.get(HISTORY_SIZE), &mut self.garbage);
    }

    /// When the replicated clock causes its next event, if watches or subscribers can see that.
    #[inline]
    pub fn next_expiry_ms(&self) -> Option<u64> {
        let flush_ms = Some(self.position.flush_at_ms).filter(|at| *at != 0);
        let next_ms = self.deadlines.next_ms().into_iter().chain(flush_ms).min();
        next_ms.filter(|_| self.has_expiry_events())
    }
}

//! Turns the changes of the keystore into events.

use model::operation::{DATABASES, Event, EventKind, ItemType, ItemView, Stamp};

use super::History;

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
        } else if (item_type != ItemType::String || item.tree.is_some())
            && kind == EventKind::Set
            && db < DATABASES
        {
            let value = &self.recorded_value(item);
            let omits_value = item_type == ItemType::String;
            self.push_collection(Event { item_type, flags, cas, value, omits_value, ..event });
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

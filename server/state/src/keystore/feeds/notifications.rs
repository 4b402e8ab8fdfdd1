//! The keyspace notifications that no transaction has: those of expiries, of evictions, and of
//! memcached's writes.
//!
//! **Invariant.** They depend only on the state and the entry, so all servers have the same
//! messages under the same ids. This is a rule of applying entries: a change needs a new format.

use std::collections::BTreeMap;

use model::operation::{
    Audience, Meta, Operation, Outcome, Plain, Stamp, StoreVerb, Target, packed_keys,
};
use model::settings::{Class, KeyspaceEvents};

use crate::keystore::dataset::rules::Changing;
use crate::keystore::items::item::Item;
use crate::keystore::{Keystore, Ring};

impl Keystore {
    /// The keyspace notifications that the applied settings ask for.
    #[inline]
    pub fn keyspace_events(&self) -> KeyspaceEvents {
        self.keyspace_events
    }

    /// Publishes an event of the current entry, if the settings ask for its class.
    #[inline]
    pub(crate) fn notify(&mut self, class: Class, event: &str, place: (u8, &[u8])) {
        if self.keyspace_events.is_on() {
            let events = self.keyspace_events.in_format(self.position.version);
            events.announce((class, event), place, &mut |to, payload| self.publish(to, payload));
        }
    }

    /// Executes an operation of memcached, with the events of the Redis command that does the same.
    #[inline(never)]
    pub(crate) fn operate_and_notify(
        &mut self,
        operation: &Operation<&[u8]>,
        stamp: Stamp,
        hash: u64,
    ) -> Outcome {
        let deadline_of = |keystore: &Keystore, key| Some(keystore.get_in(0, key)?.deadline_ms);
        let keys = match operation.target() {
            Target::Item(key) => vec![key],
            Target::Items(keys) => packed_keys(keys).collect(),
            Target::Prefix(_) | Target::All(_) | Target::Session(_) => Vec::new(),
        };
        let before: BTreeMap<_, _> =
            keys.into_iter().map(|key| (key, deadline_of(self, key))).collect();
        let last_token = self.cas_counter();
        let outcome = self.operate(operation, stamp, hash);
        let stored_as = (self.cas_counter() != last_token).then(|| event_of(operation));
        for (key, old_ms) in before {
            self.notify_change(key, [old_ms, deadline_of(self, key)], stored_as);
        }
        outcome
    }

    /// `deadlines` are those of the old and the new item, where there is one.
    fn notify_change(&mut self, key: &[u8], deadlines: [Option<u64>; 2], stored_as: Option<&str>) {
        let mut notify = |class, event| self.notify(class, event, (0, key));
        let (old_ms, new_ms) = match deadlines {
            [None, None] => return,
            [Some(_), None] => return notify(Class::Generic, "del"),
            [Some(old_ms), Some(new_ms)] => (old_ms, new_ms),
            [None, Some(new_ms)] => {
                notify(Class::New, "new");
                (0, new_ms)
            }
        };
        if let Some(event) = stored_as {
            notify(Class::String, event);
        }
        let kept_ms = if stored_as == Some("set") { 0 } else { old_ms };
        if new_ms != kept_ms {
            notify(Class::Generic, if new_ms == 0 { "persist" } else { "expire" });
        }
    }
}

/// The event of an operation that has stored a value.
fn event_of(operation: &Operation<&[u8]>) -> &'static str {
    match operation {
        Operation::Store(store) | Operation::Meta(Meta { write: Plain::Store(store), .. })
            if matches!(store.verb, StoreVerb::Append(_) | StoreVerb::Prepend(_)) =>
        {
            "append"
        }
        Operation::Arithmetic(_) | Operation::Meta(Meta { write: Plain::Arithmetic(_), .. }) => {
            "incrby"
        }
        Operation::Store(_)
        | Operation::Meta(_)
        | Operation::Refresh(_)
        | Operation::Delete(_)
        | Operation::Touch(_)
        | Operation::Flush(_)
        | Operation::DeletePrefix(_)
        | Operation::OpenSession(_) => "set",
    }
}

/// Publishes that the entry at `index` has passed the deadline of an item.
pub(crate) fn notify_expired(events: KeyspaceEvents, item: &Item, index: u64, ring: &mut Ring) {
    let mut notify = |class, event| {
        events.announce((class, event), (item.db(), item.key()), &mut |channel, payload| {
            ring.add(index, Audience::Channel, channel, payload);
        });
    };
    // A hash may have the deadline of its last field.
    if item.field_deadlines().is_some_and(|fields| fields.item_ms() != item.deadline_ms()) {
        notify(Class::Hash, "hexpired");
        notify(Class::Generic, "del");
    } else {
        notify(Class::Expired, "expired");
    }
}

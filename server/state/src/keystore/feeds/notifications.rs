//! The keyspace notifications that do not come from transactions: those for expiries, evictions and
//! memcached writes.
//!
//! **Invariant.** These notifications depend only on the state and the entry, so all servers have
//! the same messages with the same ids. They are part of the rules for applying entries, so
//! changing them requires a new format version.

use model::item::Db;
use model::message::Audience;
use model::operation::{Meta, Operation, Plain, StoreVerb};
use model::settings::{Class, KeyspaceEvents};

use super::ring::Ring;
use crate::keystore::items::{ItemRef, Keyspace};

/// Calls `notify` with the notifications for one changed key. `deadlines` holds the deadlines of
/// the old and the new item, with `None` where there is no item. `stored_as` is the event name
/// from [`event_of`] if the operation stored a value.
pub(crate) fn notify_change(
    deadlines: [Option<u64>; 2],
    stored_as: Option<&str>,
    mut notify: impl FnMut(Class, &str),
) {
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

    // A `set` implicitly clears the deadline, so only a deadline other than 0 is a change there.
    let kept_ms = if stored_as == Some("set") { 0 } else { old_ms };
    if new_ms != kept_ms {
        notify(Class::Generic, if new_ms == 0 { "persist" } else { "expire" });
    }
}

/// Returns the name of the event for an operation that has stored a value.
pub(crate) fn event_of(operation: &Operation<&[u8]>) -> &'static str {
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

/// Publishes the notifications for the expiry of `item`. `entry` holds the keyspace and the index
/// of the entry that passed the deadline.
pub(crate) fn notify_expired(
    events: KeyspaceEvents,
    item: ItemRef<'_>,
    entry: (&Keyspace, u64),
    ring: &mut Ring,
) {
    announce_expiry(events, (entry.0.table.db_of(item), item), &mut |channel, payload| {
        ring.add(entry, Audience::Channel, channel, payload);
    });
}

/// Calls `publish` with the channel and the payload of each notification for the expiry of `item`.
pub(crate) fn announce_expiry(
    events: KeyspaceEvents,
    (db, item): (Db, ItemRef<'_>),
    publish: &mut dyn FnMut(&[u8], &[u8]),
) {
    let mut notify = |class, event| events.announce((class, event), (db, item.key()), publish);
    // A hash also expires when its last field does. Report that as a field expiry and a deletion,
    // not as an expiry of the key.
    if item.field_deadlines().is_some_and(|fields| fields.item_ms() != item.deadline_ms()) {
        notify(Class::Hash, "hexpired");
        notify(Class::Generic, "del");
    } else {
        notify(Class::Expired, "expired");
    }
}

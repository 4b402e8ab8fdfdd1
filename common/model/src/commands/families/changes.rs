//! Exposes the change history as Redis streams. The stream `changes:PREFIX` contains the events of
//! keys that start with `PREFIX`.
//!
//! An `XREAD` of such a stream does not run as a transaction. The connection handler turns it into
//! the polls of a [watch](crate::request::watch).

use bytes::Bytes;
use collections::Entries;

use crate::commands::draft::{CHANGES_PREFIX, CommandResult, Draft, Reply};
use crate::commands::errors::NO_PERMISSION;
use crate::commands::spec::{FULL_PERMISSIONS, INTERNAL, NO_KEY, STANDALONE, Spec};
use crate::item::{Event, EventKind, Events, ItemType};

/// The reply to a watch of a spread database, whose changes have no common order.
pub const SPREAD_DATABASE: Reply = Reply::static_error(
    "ERR database 0 is spread over shards, so it cannot be watched: keep the watched keys in \
     another database, or use keyspace notifications",
);

pub(crate) const COMMANDS: &[Spec] = &[
    Spec::read("changes.poll", -4, NO_KEY, reject_in_transaction).with(STANDALONE | INTERNAL),
    Spec::read("changes.list", -2, NO_KEY, reject_in_transaction).with(STANDALONE | INTERNAL),
    Spec::read("changes.keys", -1, NO_KEY, reject_in_transaction)
        .with(STANDALONE | INTERNAL | FULL_PERMISSIONS),
];

pub(super) const XREAD_IN_TRANSACTION: Reply = Reply::static_error(
    "STORELIMIT XREAD cannot be a part of a transaction or script if it reads changes:PREFIX: send it by \
     itself",
);

pub(super) const MIXED_STREAMS: Reply = Reply::static_error(
    "STORELIMIT XREAD cannot read changes:PREFIX together with stored streams: send one for each kind",
);

/// Returns the key prefix covered by the change stream `name`.
///
/// # Errors
/// Fails if `name` is a stored stream, which an `XREAD` cannot combine with change streams.
pub fn stream_prefix(name: &[u8]) -> Result<&[u8], Reply> {
    name.strip_prefix(CHANGES_PREFIX).ok_or(MIXED_STREAMS)
}

/// Calls `visit` with each field of the stream entry that represents `event`. The field name is
/// passed as two slices to be concatenated.
#[inline]
pub fn entry_fields(event: &Event<'_>, mut visit: impl FnMut([&[u8]; 2], &[u8])) {
    let is_collection = event.item_type != ItemType::String;
    visit([b"event", b""], event.kind.name().as_bytes());
    visit([b"key", b""], event.key);
    visit([b"value", b""], if is_collection { b"" } else { event.value });
    match (event.deadline_ms, event.kind) {
        (0, EventKind::Deadline) => visit([b"deadline", b""], b"-1"),
        (0, _) => {}
        (ms, _) => visit([b"deadline", b""], itoa::Buffer::new().format(ms).as_bytes()),
    }
    if event.flags != 0 {
        visit([b"flags", b""], itoa::Buffer::new().format(event.flags).as_bytes());
    }
    if is_collection || event.omits_value {
        visit([b"type", b""], event.item_type.name().as_bytes());
        Entries(event.value).for_each(|field| visit([b"field:", field.key], field.value));
    }
}

/// Rejects a watch command that shares its transaction with other commands.
fn reject_in_transaction(_: &mut Draft<'_>, _: &[Bytes]) -> CommandResult {
    Err(XREAD_IN_TRANSACTION)
}

/// Implements `XINFO STREAM` for a change stream. The ID bounds describe the entire history,
/// whereas the entries are limited to `prefix`.
pub(super) fn stream_info(draft: &mut Draft<'_>, prefix: &[u8]) -> CommandResult {
    let prefix = draft.scope().narrow_prefix(prefix).ok_or(NO_PERMISSION)?;
    let db = draft.client_db();
    if draft.shard_layout().is_some_and(|it| it.forwards() && !it.is_whole(db.into())) {
        return Err(SPREAD_DATABASE);
    }
    let summary = draft.history(prefix);
    let id = |id: &dyn ToString| Reply::bulk(id.to_string());
    let entry = |encoded: &[u8]| {
        let Some(event) = Events(encoded).find_map(|it| it.for_prefix(db, prefix)) else {
            return Reply::Nil;
        };
        let mut fields = Vec::new();
        entry_fields(&event, |name, value| fields.extend([&name.concat(), value].map(Reply::bulk)));
        Reply::Array(vec![id(&event.id), Reply::Array(fields)])
    };
    let first_id = Events(&summary.first).next().map_or_default(|event| event.id);
    let pairs = [
        ("length", Reply::count(summary.events)),
        ("radix-tree-keys", Reply::Integer(0)),
        ("radix-tree-nodes", Reply::Integer(0)),
        ("last-generated-id", id(&summary.newest)),
        ("max-deleted-entry-id", id(&summary.oldest)),
        ("entries-added", Reply::count(summary.events)),
        ("recorded-first-entry-id", id(&first_id)),
        ("groups", Reply::Integer(0)),
        ("first-entry", entry(&summary.first)),
        ("last-entry", entry(&summary.last)),
    ];
    Ok(Reply::Map(pairs.into_iter().map(|(name, value)| (Reply::bulk(name), value)).collect()))
}

//! `DUMP key`

use bytes::Bytes;
use collections::Collection;
use collections::types::{Hash, List, Set, SortedSet, Stream, StreamId, Type};
use rdb::Value;

use crate::commands::draft::{Answer, BYTES_PER_ITEM, Draft, Reply};
use crate::operation::ItemType;

/// What a payload adds to a name, a value or an id, about.
const FRAME_BYTES: usize = 16;

pub(super) fn dump(draft: &mut Draft<'_>, words: &[Bytes]) -> Answer {
    let Some(item) = draft.read(&words[1]) else { return Ok(Reply::Nil) };
    if item.item_type == ItemType::String {
        reserve(draft, item.string().len(), 1)?;
        return Ok(Reply::Bulk(Value::String(item.string()).payload().into()));
    }
    let item_type = item.item_type;
    let collection = item.into_collection();
    reserve(draft, collection.bytes(), collection.len())?;
    let value = rdb_value(item_type, collection, draft.passed_ms(), draft.deadline_after(0));
    if let Value::Stream(stream) = &value {
        // The stream has its common names once, but the payload may repeat them.
        for entry in stream.range(StreamId::MIN..=StreamId::MAX) {
            reserve(draft, entry.fields().map(|(name, _)| name.len() + FRAME_BYTES).sum(), 0)?;
        }
    }
    Ok(Reply::Bulk(value.payload().into()))
}

/// A collection as RDB has it, without the fields whose deadlines are at most `passed_ms`. See
/// [`Value::Hash`] for `ahead_ms`.
///
/// # Panics
/// If the type is that of strings.
pub fn rdb_value(
    item_type: ItemType,
    collection: Collection,
    passed_ms: u64,
    ahead_ms: u64,
) -> Value<'static> {
    match item_type {
        ItemType::String => unreachable!("a string is no collection"),
        ItemType::List => Value::List(List::of(collection)),
        ItemType::Set => Value::Set(Set::of(collection)),
        ItemType::SortedSet => Value::SortedSet(SortedSet::of(collection)),
        ItemType::Stream => Value::Stream(Stream::of(collection)),
        ItemType::Hash => {
            let mut hash = Hash::of(collection);
            hash.hide_expired(passed_ms);
            Value::Hash { hash, ahead_ms }
        }
    }
}

/// Counts a part of the reply before it takes memory.
fn reserve(draft: &mut Draft<'_>, bytes: usize, elements: usize) -> Result<(), Reply> {
    draft.reply_bytes += bytes + elements * FRAME_BYTES;
    draft.spend(2 * bytes + elements * BYTES_PER_ITEM)
}

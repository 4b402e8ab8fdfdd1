//! `DUMP key`

use bytes::Bytes;
use collections::Collection;
use collections::types::{Hash, List, Set, SortedSet, Stream, StreamId, Type};
use rdb::Writer;

use crate::commands::draft::{Answer, BYTES_PER_ITEM, Draft, Item, Reply};
use crate::operation::ItemType;

/// What a payload adds to a name, a value or an id, about.
const FRAME_BYTES: usize = 16;

pub(super) fn dump(draft: &mut Draft<'_>, words: &[Bytes]) -> Answer {
    let Some(item) = draft.read(&words[1]) else { return Ok(Reply::Nil) };
    let payload = match item.item_type {
        ItemType::String => {
            reserve(draft, item.string().len(), 1)?;
            Writer::string(&item.string().whole())
        }
        ItemType::List => {
            let list = List::of(reserved(draft, item)?);
            Writer::list(list.range(0..list.len()))
        }
        ItemType::Set => Writer::set(Set::of(reserved(draft, item)?).members()),
        ItemType::SortedSet => Writer::sorted_set(SortedSet::of(reserved(draft, item)?).members()),
        ItemType::Hash => {
            let mut hash = Hash::of(reserved(draft, item)?);
            hash.hide_expired(draft.passed_ms());
            let last_ms = |name| draft.last_ms_before(hash.deadline_ms(name)?)?.try_into().ok();
            let fields = || hash.fields().map(|(name, value)| (name, value, last_ms(name)));
            Writer::hash(fields(), fields().filter_map(|field| field.2).min())
        }
        ItemType::Stream => {
            let stream = Stream::of(reserved(draft, item)?);
            // The stream has its common names once, but the payload may repeat them.
            for entry in stream.range(StreamId::MIN..=StreamId::MAX) {
                reserve(draft, entry.fields().map(|(name, _)| name.len() + FRAME_BYTES).sum(), 0)?;
            }
            Writer::stream(&stream)
        }
    };
    Ok(Reply::Bulk(payload.into()))
}

fn reserved(draft: &mut Draft<'_>, item: Item) -> Result<Collection, Reply> {
    let collection = item.into_collection();
    reserve(draft, collection.bytes(), collection.len()).map(|()| collection)
}

/// Counts a part of the reply before it takes memory.
fn reserve(draft: &mut Draft<'_>, bytes: usize, elements: usize) -> Result<(), Reply> {
    draft.reply_bytes += bytes + elements * FRAME_BYTES;
    draft.spend(2 * bytes + elements * BYTES_PER_ITEM)
}

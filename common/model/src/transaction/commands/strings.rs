//! The commands for strings.

use bytes::Bytes;

use crate::operation::ItemType;
use crate::transaction::draft::{Draft, Item};
use crate::transaction::reply::Reply;

pub(super) fn get(draft: &mut Draft<'_>, words: &[Bytes]) -> Result<Reply, Reply> {
    Ok(draft.read(&words[1]).map_or(Reply::Nil, |item| Reply::Bulk(item.value)))
}

pub(super) fn set(draft: &mut Draft<'_>, words: &[Bytes]) -> Result<Reply, Reply> {
    draft.put(&words[1], Item::new(ItemType::String, words[2].clone()))?;
    Ok(Reply::OK)
}

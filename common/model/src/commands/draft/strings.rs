//! Reads and edits strings on behalf of commands.
//!
//! A string that is only set and read stays in a single buffer, which replies share. It is split
//! into [`Chunks`] when that saves work:
//!
//! | operation | chunked from this length |
//! | --- | --- |
//! | a command changes part of the string | 4 KiB |
//! | the string moves to another key | 16 KiB |
//! | the string is set | above both the item size and 1 MiB |

use std::ops::Range;

use bytes::Bytes;
use collections::MAX_LEAF_BYTES;
use collections::types::Chunks;

use super::changes::Item;
use super::items::Draft;
use super::reply::Reply;
use crate::item::ItemType;
use crate::limits::DEFAULT_MAX_VALUE_BYTES;

/// A string shorter than this is logged again in full when it moves to another key.
const MIN_CHUNKED_MOVE_BYTES: usize = 16 * 1024;

impl Draft<'_> {
    /// Returns the entire contents of a string. A chunked string is copied, and the copy is charged
    /// to the reply budget before it is allocated.
    ///
    /// # Errors
    /// Fails as [`Draft::step`] does.
    #[inline]
    pub fn full_string(&mut self, item: Item) -> Result<Bytes, Reply> {
        match item.tree {
            None => Ok(item.value),
            Some(_) => self.substring(&item, 0..item.string().len()),
        }
    }

    /// Like [`Draft::full_string`], but returns only `range`, which must lie within the string.
    ///
    /// # Errors
    /// Fails as [`Draft::step`] does.
    pub fn substring(&mut self, item: &Item, range: Range<usize>) -> Result<Bytes, Reply> {
        if item.tree.is_none() {
            return Ok(item.value.slice(range));
        }
        self.reply_bytes += range.len();
        self.spend(range.len())?;
        Ok(item.string().slice(range).into_owned().into())
    }

    /// Writes each of `parts` at its offset into `old`, the string at `key`, and returns the new
    /// length. The string grows as needed, and keeps its flags and expiry time.
    ///
    /// # Errors
    /// Fails as [`Draft::put`] and [`Draft::step`] do.
    pub fn edit_string(
        &mut self,
        event: &str,
        key: &Bytes,
        old: Option<Item>,
        parts: &[(usize, impl AsRef<[u8]>)],
    ) -> Result<usize, Reply> {
        let parts = || parts.iter().map(|(at, part)| (*at, part.as_ref()));
        let mut item = old.unwrap_or_else(|| Item::new(ItemType::String, ""));
        let old_length = item.string().len();
        let ends = parts().map(|(at, part)| at.saturating_add(part.len()));
        let length = ends.fold(old_length, usize::max);
        self.check(key, length)?;

        // Rewrite an unchunked string in a single buffer if the result is short. Otherwise change
        // only the affected chunks.
        if item.tree.is_none() && length < Chunks::MIN_STRING_BYTES {
            let mut value = vec![0; length];
            value[..old_length].copy_from_slice(&item.value);
            parts().for_each(|(at, part)| value[at..][..part.len()].copy_from_slice(part));
            item.value = value.into();
        } else {
            let written: usize = parts().map(|(_, part)| MAX_LEAF_BYTES + part.len()).sum();
            self.spend(2 * (written + length - old_length))?;
            let mut chunks = self.take_chunks(key, &mut item)?;
            if length / 2 > old_length {
                // The string more than doubles, so a journal would be almost a second copy.
                chunks.0.forget_origin();
            }
            parts().for_each(|(at, part)| chunks.write(at, part));
            item.tree = Some(Box::new(chunks.0));
        }
        self.put_and_notify(event, key, item).map(|()| length)
    }

    /// Converts `item`, the item at `key`, to a form that a log entry can move to another key
    /// without repeating its contents.
    ///
    /// # Errors
    /// Fails as [`Draft::step`] does.
    pub fn make_movable(&mut self, key: &Bytes, mut item: Item) -> Result<Item, Reply> {
        if item.item_type == ItemType::String
            && item.value.len() >= MIN_CHUNKED_MOVE_BYTES
            && self.has_stored_value(key)
        {
            item.tree = Some(Box::new(self.take_chunks(key, &mut item)?.0));
        }
        Ok(item)
    }

    /// Returns the length above which a newly set string is stored in chunks.
    #[inline]
    pub(super) fn max_unchunked_bytes(&self) -> usize {
        self.max_value_bytes().max(DEFAULT_MAX_VALUE_BYTES)
    }

    /// Takes the contents out of `item`, the string under `key`, as chunks.
    fn take_chunks(&mut self, key: &Bytes, item: &mut Item) -> Result<Chunks, Reply> {
        let value = std::mem::take(&mut item.value);
        if let Some(tree) = item.tree.take() {
            return Ok(Chunks(*tree));
        }
        self.spend(2 * value.len())?;
        let is_stored = !value.is_empty() && self.has_stored_value(key);
        Ok(Chunks::new(&value, is_stored.then(|| (self.db(), key.clone()))))
    }

    /// Returns whether the item at `key` still has the value that it had before this transaction.
    fn has_stored_value(&self, key: &Bytes) -> bool {
        self.change_of(self.db(), key).flatten().is_none_or(|changed| changed.token == 0)
    }
}

//! Buffers scattered writes to a string, so that each of its chunks is written only once.
//!
//! Commands such as `BITFIELD` and `PFADD` change a few bytes at many offsets. They collect the
//! changes in an [`Overlay`], and store them together at the end.

use std::collections::BTreeMap;

use bytes::Bytes;
use collections::types::CHUNK_BYTES;

use super::strings::value_of;
use crate::commands::draft::{Draft, Item, Reply};

/// A string overlaid with the bytes that a command has written so far.
pub(super) struct Overlay {
    old: Option<Item>,
    /// The written bytes, by offset.
    written: BTreeMap<usize, u8>,
    /// Whether a write has changed a byte that an earlier write had set.
    is_rewritten: bool,
}

impl Overlay {
    pub(super) fn new(old: Option<Item>) -> Self {
        Overlay { old, written: BTreeMap::new(), is_rewritten: false }
    }

    /// Reads into `bytes`, starting at offset `from`. `bytes` must be zeroed, because unwritten
    /// positions past the end of the string are left untouched.
    pub(super) fn read(&self, from: usize, bytes: &mut [u8]) {
        let range = from..from + bytes.len();
        let old = value_of(&self.old).slice(range.clone());
        bytes[..old.len()].copy_from_slice(&old);
        self.written.range(range).for_each(|(at, byte)| bytes[at - from] = *byte);
    }

    pub(super) fn write(&mut self, from: usize, bytes: &[u8]) {
        for (at, &byte) in (from..).zip(bytes) {
            self.is_rewritten |= self.written.insert(at, byte).is_some_and(|old| old != byte);
        }
    }

    /// Stores the string if it has changed. As in Redis, an unchanged string does not trigger
    /// `WATCH`, but one that was changed and changed back does.
    pub(super) fn save_and_notify(
        self,
        draft: &mut Draft<'_>,
        event: &str,
        key: &Bytes,
    ) -> Result<(), Reply> {
        // Build one edit per chunk, spanning its first to its last written byte, and drop the edits
        // that change nothing.
        let offsets: Vec<usize> = self.written.keys().copied().collect();
        let mut parts = Vec::new();
        for in_chunk in offsets.chunk_by(|one, next| one / CHUNK_BYTES == next / CHUNK_BYTES) {
            let range = in_chunk[0]..in_chunk[in_chunk.len() - 1] + 1;
            let mut part = vec![0; range.len()];
            self.read(range.start, &mut part);
            if self.is_rewritten || value_of(&self.old).slice(range) != part {
                parts.push((in_chunk[0], part));
            }
        }
        if !parts.is_empty() {
            draft.edit_string(event, key, self.old, &parts)?;
        }
        Ok(())
    }
}

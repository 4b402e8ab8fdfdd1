//! Collects scattered changes of a string, so that each of its chunks is written once.

use std::collections::BTreeMap;

use bytes::Bytes;
use collections::types::CHUNK_BYTES;

use super::strings::value_of;
use crate::commands::draft::{Draft, Item, Reply};

/// A string, with the bytes that a command has written so far.
pub(super) struct Overlay {
    old: Option<Item>,
    /// By their offsets.
    written: BTreeMap<usize, u8>,
}

impl Overlay {
    pub(super) fn of(old: Option<Item>) -> Self {
        Overlay { old, written: BTreeMap::new() }
    }

    /// Fills zeroed `bytes` from this offset on.
    pub(super) fn read(&self, from: usize, bytes: &mut [u8]) {
        let range = from..from + bytes.len();
        let old = value_of(&self.old).slice(range.clone());
        bytes[..old.len()].copy_from_slice(&old);
        self.written.range(range).for_each(|(at, byte)| bytes[at - from] = *byte);
    }

    pub(super) fn write(&mut self, from: usize, bytes: &[u8]) {
        self.written.extend((from..).zip(bytes.iter().copied()));
    }

    /// Stores the string, unless it is the old one. As in Redis, `WATCH` sees no write then.
    pub(super) fn save_as(
        self,
        draft: &mut Draft<'_>,
        event: &str,
        key: &Bytes,
    ) -> Result<(), Reply> {
        let offsets: Vec<usize> = self.written.keys().copied().collect();
        let mut parts = Vec::new();
        for near in offsets.chunk_by(|one, next| one / CHUNK_BYTES == next / CHUNK_BYTES) {
            let range = near[0]..near[near.len() - 1] + 1;
            let mut part = vec![0; range.len()];
            self.read(range.start, &mut part);
            if value_of(&self.old).slice(range) != part {
                parts.push((near[0], part));
            }
        }
        if !parts.is_empty() {
            draft.edit_string(event, key, self.old, &parts)?;
        }
        Ok(())
    }
}

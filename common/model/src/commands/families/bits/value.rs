//! Reads and changes single bits of a string.

use std::collections::BTreeMap;

use bytes::Bytes;
use collections::types::{CHUNK_BYTES, StringView};

use crate::commands::arguments::integer;
use crate::commands::draft::{Draft, Item, Reply};
use crate::commands::families::strings::value_of;

/// The place of a bit, from a word that counts in steps of so many bits.
pub(super) fn offset(word: &[u8], step: u32) -> Result<u64, Reply> {
    // Redis's strings end at 512 MiB.
    let at = integer(word).and_then(|at| u32::try_from(at).ok()?.checked_mul(step));
    at.map(u64::from).ok_or(Reply::fixed_error("ERR bit offset is not an integer or out of range"))
}

pub(super) fn bit_at(value: &[u8], at: u64) -> bool {
    value.get((at / 8) as usize).is_some_and(|byte| byte & 0x80 >> (at % 8) != 0)
}

pub(super) fn set_bit(value: &mut [u8], at: u64, bit: bool) {
    let (byte, mask) = (&mut value[(at / 8) as usize], 0x80 >> (at % 8));
    *byte = if bit { *byte | mask } else { *byte & !mask };
}

/// The byte with this bit.
pub(super) fn byte_at(value: StringView<'_>, at: u64) -> u8 {
    value.at((at / 8) as usize).unwrap_or(0)
}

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
    pub(super) fn save(self, draft: &mut Draft<'_>, key: &Bytes) -> Result<(), Reply> {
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
            draft.edit_string("setbit", key, self.old, &parts)?;
        }
        Ok(())
    }
}

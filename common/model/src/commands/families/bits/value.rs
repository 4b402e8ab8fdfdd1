//! Reads and changes single bits of a string.

use bytes::Bytes;

use crate::commands::arguments::integer;
use crate::commands::draft::{Draft, Item, Reply};
use crate::commands::families::strings::{changed, value_of};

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

/// A copy of the value that is long enough to have the bit `last`.
pub(super) fn grown(
    draft: &mut Draft<'_>,
    key: &[u8],
    old: &Option<Item>,
    last: u64,
) -> Result<Vec<u8>, Reply> {
    let old = value_of(old);
    let length = old.len().max((last / 8) as usize + 1);
    draft.check(key, length)?;
    draft.spend(length)?;
    let mut value = Vec::with_capacity(length);
    value.extend_from_slice(old);
    value.resize(length, 0);
    Ok(value)
}

/// Stores the value, unless it is the old one. As in Redis, `WATCH` sees no write then.
pub(super) fn save(
    draft: &mut Draft<'_>,
    key: &Bytes,
    old: Option<Item>,
    value: Vec<u8>,
) -> Result<(), Reply> {
    if value_of(&old) == value { Ok(()) } else { draft.put_as("setbit", key, changed(old, value)) }
}

//! Reads and changes single bits of a string.

use collections::types::StringView;

use crate::commands::arguments::integer;
use crate::commands::draft::Reply;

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

//! Rules that preserve the original meaning of writes from a format 0 log.

/// The index recorded for every item stored in format 0, whose checkpoints do not have the real
/// indexes. It is lower than the index of any flush.
pub const ITEM_INDEX: u64 = 0;

/// Returns whether `incr` and `decr` accepted `value` as a number in format 0, provided that it
/// fits into 64 bits. The current rules also accept a sign, whitespace and more leading zeros.
pub(crate) fn is_number(value: &[u8]) -> bool {
    (1..=20).contains(&value.len()) && value.iter().all(u8::is_ascii_digit)
}

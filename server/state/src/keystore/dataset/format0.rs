//! Writes from the log of format 0 keep the meaning that they had.

/// The index of every item that format 0 has stored. Its checkpoints do not have the real ones. It
/// is lower than that of any flush.
pub const ITEM_INDEX: u64 = 0;

/// Whether `incr` and `decr` took this value for a number, if it fits into 64 bits. Today they also
/// take a sign, white space, and more leading zeros.
pub(crate) fn is_number(value: &[u8]) -> bool {
    (1..=20).contains(&value.len()) && value.iter().all(u8::is_ascii_digit)
}

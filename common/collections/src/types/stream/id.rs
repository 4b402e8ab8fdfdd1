//! Stream entry ids, and a compact encoding of numbers that preserves their order within keys.
//!
//! - A number below 128 takes one byte, whose value is the number plus 16.
//! - A larger number takes a first byte and `n` further bytes. The further bytes hold the low `8 ×
//!   n` bits in big-endian order. The first byte is `144 + 8 × (n - 1)` plus the remaining high
//!   bits, of which there are at most 3.
//!
//! A time in milliseconds thus takes 6 bytes. An id is encoded as its time, followed by its
//! sequence number unless that is 0. Because the sequence number is optional, an id must be the
//! last part of a key.

use std::fmt;

use crate::packing::take_u8;
use crate::types::hashed::Key;

/// The lowest first byte of an encoded number. Lower bytes are available as section markers.
const FIRST_SHORT: u8 = 16;
const FIRST_LONG: u8 = 144;

/// The id of a stream entry.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Default, Debug)]
pub struct StreamId {
    /// The time part, which is usually the Unix time in milliseconds at which the entry was added.
    pub ms: u64,
    /// The sequence number, which distinguishes entries with the same time.
    pub sequence: u64,
}

impl StreamId {
    /// `0-0`, which no entry has.
    pub const MIN: StreamId = StreamId { ms: 0, sequence: 0 };

    /// The last possible id.
    pub const MAX: StreamId = StreamId { ms: u64::MAX, sequence: u64::MAX };

    /// Parses an id in the form in which it is displayed, such as `5-0`.
    pub fn parse(text: &str) -> Option<StreamId> {
        let (ms, sequence) = text.split_once('-')?;
        Some(StreamId { ms: ms.parse().ok()?, sequence: sequence.parse().ok()? })
    }

    /// Returns the next higher id, or `None` if there is none.
    pub fn next(self) -> Option<StreamId> {
        self.to_u128().checked_add(1).map(StreamId::from_u128)
    }

    /// Returns the next lower id, or `None` if there is none.
    pub fn previous(self) -> Option<StreamId> {
        self.to_u128().checked_sub(1).map(StreamId::from_u128)
    }

    fn to_u128(self) -> u128 {
        u128::from(self.ms) << 64 | u128::from(self.sequence)
    }

    fn from_u128(number: u128) -> StreamId {
        StreamId { ms: (number >> 64) as u64, sequence: number as u64 }
    }

    /// Returns a key that consists of `prefix` followed by this id.
    pub(super) fn key(self, prefix: &[u8]) -> Key {
        let mut key = Key::new();
        if !prefix.is_empty() {
            key.extend_from_slice_copy(prefix);
        }
        put_ordered(self.ms, &mut key);
        if self.sequence != 0 {
            put_ordered(self.sequence, &mut key);
        }
        key
    }

    /// Decodes an id that fills all of `bytes`.
    pub(super) fn decode(mut bytes: &[u8]) -> StreamId {
        StreamId { ms: take_ordered(&mut bytes), sequence: take_ordered(&mut bytes) }
    }
}

impl fmt::Display for StreamId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}-{}", self.ms, self.sequence)
    }
}

/// Appends a number in the order-preserving encoding.
pub(super) fn put_ordered(number: u64, out: &mut Key) {
    if number < u64::from(FIRST_LONG - FIRST_SHORT) {
        return out.push(FIRST_SHORT + number as u8);
    }
    let further = (number.bit_width() - 3).div_ceil(8);
    let highest = number.checked_shr(8 * further).unwrap_or(0);
    out.push(FIRST_LONG + 8 * (further as u8 - 1) + highest as u8);
    (0..further).rev().for_each(|byte| out.push((number >> (8 * byte)) as u8));
}

/// Consumes a number in the order-preserving encoding. Returns 0 if the input is empty.
pub(super) fn take_ordered(input: &mut &[u8]) -> u64 {
    let first = take_u8(input).unwrap_or(0);
    let Some(long) = first.checked_sub(FIRST_LONG) else {
        return first.saturating_sub(FIRST_SHORT).into();
    };
    let further = input.split_off(..usize::from(long / 8 + 1)).unwrap_or_default();
    further.iter().fold(u64::from(long % 8), |number, byte| number << 8 | u64::from(*byte))
}

/// Encodes a sequence of numbers.
pub(super) fn encode_numbers(numbers: &[u64]) -> Key {
    let mut bytes = Key::new();
    numbers.iter().for_each(|number| put_ordered(*number, &mut bytes));
    bytes
}

/// Decodes the first `N` numbers in `bytes`.
pub(super) fn decode_numbers<const N: usize>(mut bytes: &[u8]) -> [u64; N] {
    std::array::from_fn(|_| take_ordered(&mut bytes))
}

//! The ids of entries, and a short form of numbers that keeps their order in keys.
//!
//! | number | first byte | further bytes |
//! | --- | --- | --- |
//! | below 128 | 16 + the number | none |
//! | else | 144 + 8 × (further bytes - 1) + its highest 3 bits | the rest, big-endian |
//!
//! So a time in milliseconds takes 6 bytes. An id is its time, then its sequence number unless that
//! is 0. Therefore nothing can follow an id.

use std::fmt;

use crate::packing::take_u8;

/// No number begins with a lower byte. Those are free for sections.
const FIRST_SHORT: u8 = 16;
const FIRST_LONG: u8 = 144;

/// The id of an entry of a stream.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Default, Debug)]
pub struct StreamId {
    /// Mostly the Unix time at which the entry was added.
    pub ms: u64,
    /// Tells apart the entries of one millisecond.
    pub sequence: u64,
}

impl StreamId {
    /// `0-0`, which no entry has.
    pub const MIN: StreamId = StreamId { ms: 0, sequence: 0 };

    /// The last possible id.
    pub const MAX: StreamId = StreamId { ms: u64::MAX, sequence: u64::MAX };

    /// The lowest id above it.
    pub fn next(self) -> Option<StreamId> {
        self.number().checked_add(1).map(StreamId::of_number)
    }

    /// The highest id below it.
    pub fn previous(self) -> Option<StreamId> {
        self.number().checked_sub(1).map(StreamId::of_number)
    }

    fn number(self) -> u128 {
        u128::from(self.ms) << 64 | u128::from(self.sequence)
    }

    fn of_number(number: u128) -> StreamId {
        StreamId { ms: (number >> 64) as u64, sequence: number as u64 }
    }

    /// A key of `prefix` and this id.
    pub(super) fn key(self, prefix: &[u8]) -> Vec<u8> {
        let mut key = Vec::with_capacity(prefix.len() + 18);
        key.extend(prefix);
        put_ordered(self.ms, &mut key);
        if self.sequence != 0 {
            put_ordered(self.sequence, &mut key);
        }
        key
    }

    /// The id that these bytes are.
    pub(super) fn decode(mut bytes: &[u8]) -> StreamId {
        StreamId { ms: take_ordered(&mut bytes), sequence: take_ordered(&mut bytes) }
    }
}

impl fmt::Display for StreamId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}-{}", self.ms, self.sequence)
    }
}

/// Appends a number.
pub(super) fn put_ordered(number: u64, out: &mut Vec<u8>) {
    if number < u64::from(FIRST_LONG - FIRST_SHORT) {
        return out.push(FIRST_SHORT + number as u8);
    }
    let further = (u64::BITS - number.leading_zeros() - 3).div_ceil(8);
    let highest = number.checked_shr(8 * further).unwrap_or(0);
    out.push(FIRST_LONG + 8 * (further as u8 - 1) + highest as u8);
    out.extend(&number.to_be_bytes()[8 - further as usize..]);
}

/// Takes a number. It is 0 at the end of the input.
pub(super) fn take_ordered(input: &mut &[u8]) -> u64 {
    let first = take_u8(input).unwrap_or(0);
    let Some(long) = first.checked_sub(FIRST_LONG) else {
        return first.saturating_sub(FIRST_SHORT).into();
    };
    let further = input.split_off(..usize::from(long / 8 + 1)).unwrap_or_default();
    further.iter().fold(u64::from(long % 8), |number, byte| number << 8 | u64::from(*byte))
}

/// Some numbers, one after the other.
pub(super) fn ordered(numbers: &[u64]) -> Vec<u8> {
    let mut bytes = Vec::with_capacity(9 * numbers.len());
    numbers.iter().for_each(|number| put_ordered(*number, &mut bytes));
    bytes
}

/// The first numbers of these bytes.
pub(super) fn numbers<const N: usize>(mut bytes: &[u8]) -> [u64; N] {
    std::array::from_fn(|_| take_ordered(&mut bytes))
}

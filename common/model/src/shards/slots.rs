//! Maps keys to hash slots, as the Redis Cluster specification defines.

use std::fmt;

use serde::{Deserialize, Serialize};

/// The number of hash slots.
pub const SLOTS: u16 = 16384;

/// The lookup table for CRC-16 (XMODEM), indexed by the next byte.
static CRC_TABLE: [u16; 256] = {
    let mut table = [0; 256];
    let mut byte = 0;
    while byte < table.len() {
        let mut crc = (byte as u16) << 8;
        let mut bit = 0;
        while bit < 8 {
            crc = (crc << 1) ^ if crc & 0x8000 == 0 { 0 } else { 0x1021 };
            bit += 1;
        }
        table[byte] = crc;
        byte += 1;
    }
    table
};

/// Returns the slot of `key`. If the key has a *hash tag*, which is non-empty text within its first
/// pair of braces, only the tag is hashed.
pub fn slot_of(key: &[u8]) -> u16 {
    hash(hash_tag(key).unwrap_or(key))
}

/// Returns the slot of all keys that start with `prefix`, or `None` if their slots can differ.
pub fn slot_of_prefix(prefix: &[u8]) -> Option<u16> {
    hash_tag(prefix).map(hash)
}

fn hash_tag(key: &[u8]) -> Option<&[u8]> {
    let rest = &key[memchr::memchr(b'{', key)? + 1..];
    Some(&rest[..memchr::memchr(b'}', rest)?]).filter(|tag| !tag.is_empty())
}

fn hash(bytes: &[u8]) -> u16 {
    let step = |crc: u16, byte: &u8| (crc << 8) ^ CRC_TABLE[usize::from((crc >> 8) as u8 ^ byte)];
    bytes.iter().fold(0, step) % SLOTS
}

/// A non-empty range of slots.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug, Serialize, Deserialize)]
pub struct SlotRange {
    /// The first slot of the range.
    pub first: u16,
    /// The last slot of the range, inclusive.
    pub last: u16,
}

impl SlotRange {
    /// The range of all slots.
    pub const ALL: SlotRange = SlotRange { first: 0, last: SLOTS - 1 };

    /// Returns part number `index` of an even division of all slots into `count` parts. The
    /// boundaries are those that `redis-cli --cluster create` chooses for three masters.
    pub fn even_part(index: usize, count: usize) -> SlotRange {
        let start = |index: usize| ((2 * index * usize::from(SLOTS) + count) / (2 * count)) as u16;
        SlotRange { first: start(index), last: start(index + 1) - 1 }
    }

    /// Returns whether the range includes `slot`.
    #[inline]
    pub fn contains(self, slot: u16) -> bool {
        (self.first..=self.last).contains(&slot)
    }
}

impl fmt::Display for SlotRange {
    /// Formats the range as in `CLUSTER NODES`.
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self.first == self.last {
            true => write!(f, "{}", self.first),
            false => write!(f, "{}-{}", self.first, self.last),
        }
    }
}

/// Returns the total number of slots in `ranges`.
pub fn count_slots(ranges: &[SlotRange]) -> usize {
    ranges.iter().map(|range| (range.first..=range.last).len()).sum()
}

/// Formats `ranges` for an operator.
pub fn format_slots(ranges: &[SlotRange]) -> String {
    match ranges {
        [] => "none".to_owned(),
        _ => Vec::from_iter(ranges.iter().map(SlotRange::to_string)).join(","),
    }
}

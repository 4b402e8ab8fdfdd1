//! Maps keys to *slots*, the units that shards own.
//!
//! The keys of database 0 belong to *hash slots*, as the Redis Cluster specification defines. Every
//! other database is a single *database slot*, whose number is [`SLOTS`] plus that of the database.
//! The number `SLOTS` itself is no slot, so no range has slots of both kinds.

use std::fmt;
use std::ops::{BitAnd, BitOr, Sub};
use std::str::FromStr;

use serde::{Deserialize, Serialize};

use crate::item::{DATABASES, Db};

/// The number of hash slots.
pub const SLOTS: u16 = 16384;

/// The number after the last database slot.
pub(super) const END: u16 = SLOTS + DATABASES;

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

/// Returns the slot of `key`. If the key has a *hash tag*, which is non-empty text between its
/// first `{` and the next `}`, only the tag is hashed.
pub fn slot_of(key: &[u8]) -> u16 {
    hash(hash_tag(key).unwrap_or(key))
}

/// Returns the slot of `key` in the client database `db`.
#[inline]
pub fn slot_in(db: Db, key: &[u8]) -> u16 {
    if db == 0 { slot_of(key) } else { first_slot_of(db) }
}

/// Returns the lowest slot of the client database `db`. A whole database is where that slot is.
#[inline]
pub fn first_slot_of(db: Db) -> u16 {
    if db == 0 { 0 } else { SLOTS + db }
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
    /// The range of all hash slots.
    pub const ALL: SlotRange = SlotRange { first: 0, last: SLOTS - 1 };

    /// The range of all database slots.
    pub const DATABASES: SlotRange = SlotRange { first: SLOTS + 1, last: END - 1 };

    /// Returns the part at `index` of an even division of the hash slots into `count` parts. For
    /// three parts, the boundaries match those of `redis-cli --cluster create`.
    pub fn even_part(index: usize, count: usize) -> SlotRange {
        // This is `index * SLOTS / count`, rounded to the nearest integer.
        let start = |index: usize| ((2 * index * usize::from(SLOTS) + count) / (2 * count)) as u16;
        SlotRange { first: start(index), last: start(index + 1) - 1 }
    }

    /// Returns the range that consists of `slot`.
    pub fn single(slot: u16) -> SlotRange {
        SlotRange { first: slot, last: slot }
    }

    pub(super) fn is_valid(self) -> bool {
        (self.first..if self.first > SLOTS { END } else { SLOTS }).contains(&self.last)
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

/// Formats `ranges` as a list such as `0-99,512`, or as `none` if there are no ranges.
pub fn format_slots(ranges: &[SlotRange]) -> String {
    match ranges {
        [] => "none".to_owned(),
        _ => Vec::from_iter(ranges.iter().map(SlotRange::to_string)).join(","),
    }
}

/// A set of slots, stored as sorted ranges that neither overlap nor touch.
#[derive(Clone, PartialEq, Eq, Default, Debug, Serialize, Deserialize)]
#[serde(try_from = "Vec<SlotRange>")]
pub struct Slots(Vec<SlotRange>);

impl Slots {
    /// Returns the slots of all databases.
    pub fn all() -> Slots {
        Slots(vec![SlotRange::ALL, SlotRange::DATABASES])
    }

    /// Returns all slots of the client database `db`.
    pub fn of_database(db: Db) -> Slots {
        Slots(vec![if db == 0 { SlotRange::ALL } else { SlotRange::single(first_slot_of(db)) }])
    }

    /// Returns the hash slots in the set.
    #[must_use]
    pub fn hash_slots(&self) -> Slots {
        self & &Slots::of_database(0)
    }

    /// Iterates over the databases from 1 on whose slots are in the set.
    pub fn databases(&self) -> impl Iterator<Item = Db> {
        let ranges = self.0.iter().filter(|range| range.first > SLOTS);
        ranges.flat_map(|range| range.first - SLOTS..=range.last - SLOTS)
    }

    /// Returns whether the set includes the slot of `key`. The keys of the internal databases
    /// belong to no slot.
    #[inline]
    pub fn contains_key(&self, db: Db, key: &[u8]) -> bool {
        db < DATABASES && self.contains(slot_in(db, key))
    }

    /// Describes the set for an operator, such as "the slots 0-99 and database 3".
    pub fn describe(&self) -> String {
        let (hashed, databases) = self.split_for_display();
        let slots = (!hashed.is_empty()).then(|| format!("the slots {}", format_slots(hashed)));
        let databases = match count_slots(&databases) {
            0 => None,
            1 => Some(format!("database {}", databases[0])),
            _ => Some(format!("the databases {}", format_slots(&databases))),
        };
        let parts = Vec::from_iter(slots.into_iter().chain(databases));
        if parts.is_empty() { "no slots".to_owned() } else { parts.join(" and ") }
    }

    /// Returns the ranges of hash slots, and the ranges of database numbers.
    fn split_for_display(&self) -> (&[SlotRange], Vec<SlotRange>) {
        let (hashed, others) = self.0.split_at(self.0.partition_point(|it| it.last < SLOTS));
        let numbers = |it: &SlotRange| SlotRange { first: it.first - SLOTS, last: it.last - SLOTS };
        (hashed, others.iter().map(numbers).collect())
    }

    /// Returns whether the set includes `slot`.
    #[inline]
    pub fn contains(&self, slot: u16) -> bool {
        let next = self.0.partition_point(|range| range.last < slot);
        self.0.get(next).is_some_and(|range| range.first <= slot)
    }

    /// Returns whether the set has no slots.
    pub fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    /// Returns the number of slots.
    pub fn count(&self) -> usize {
        count_slots(&self.0)
    }

    /// Returns the ranges, in ascending order.
    pub fn ranges(&self) -> &[SlotRange] {
        &self.0
    }

    /// Returns whether the two sets have a slot in common.
    pub fn overlaps(&self, other: &Slots) -> bool {
        !(self & other).is_empty()
    }

    /// Removes and returns the `count` highest slots, or all slots if there are fewer.
    #[must_use]
    pub fn split_off(&mut self, count: usize) -> Slots {
        let highest = self.0.iter().rev().flat_map(|range| (range.first..=range.last).rev());
        let taken = Slots::from_iter(highest.take(count).map(SlotRange::single));
        *self = &*self - &taken;
        taken
    }

    /// Returns the slots that the set does not include.
    fn complement(&self) -> Slots {
        let starts = [0].into_iter().chain(self.0.iter().map(|range| range.last + 1));
        let ends = self.0.iter().map(|range| range.first).chain([END]);
        let gaps = starts.zip(ends).filter(|(start, end)| start < end);
        Slots(gaps.map(|(first, end)| SlotRange { first, last: end - 1 }).collect())
    }
}

impl FromIterator<SlotRange> for Slots {
    fn from_iter<I: IntoIterator<Item = SlotRange>>(ranges: I) -> Slots {
        let mut ranges = Vec::from_iter(ranges);
        ranges.sort();
        ranges.dedup_by(|next, kept| {
            let touches = next.first <= kept.last + 1;
            if touches {
                kept.last = kept.last.max(next.last);
            }
            touches
        });
        Slots(ranges)
    }
}

const INVALID_RANGE: &str = "slots go from 0 to 16383, and a range starts with its lowest slot";

impl TryFrom<Vec<SlotRange>> for Slots {
    type Error = &'static str;

    fn try_from(ranges: Vec<SlotRange>) -> Result<Slots, Self::Error> {
        match ranges.iter().all(|range| range.is_valid()) {
            true => Ok(Slots::from_iter(ranges)),
            false => Err(INVALID_RANGE),
        }
    }
}

impl BitOr for &Slots {
    type Output = Slots;

    fn bitor(self, other: &Slots) -> Slots {
        self.0.iter().chain(&other.0).copied().collect()
    }
}

impl BitAnd for &Slots {
    type Output = Slots;

    fn bitand(self, other: &Slots) -> Slots {
        let (mut ours, mut theirs, mut common) = (self.ranges(), other.ranges(), Vec::new());
        while let ([one, our_rest @ ..], [other, their_rest @ ..]) = (ours, theirs) {
            let (first, last) = (one.first.max(other.first), one.last.min(other.last));
            if first <= last {
                common.push(SlotRange { first, last });
            }
            // The range that ends first cannot overlap any later range of the other set.
            match one.last < other.last {
                true => ours = our_rest,
                false => theirs = their_rest,
            }
        }
        Slots(common)
    }
}

impl Sub for &Slots {
    type Output = Slots;

    fn sub(self, other: &Slots) -> Slots {
        self.bitand(&other.complement())
    }
}

impl fmt::Display for Slots {
    /// Formats the set as a list such as `0-99,512,db3-5`.
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let (hashed, databases) = self.split_for_display();
        if databases.is_empty() {
            return f.write_str(&format_slots(hashed));
        }
        let databases = databases.iter().map(|range| format!("db{range}"));
        let parts = hashed.iter().map(SlotRange::to_string).chain(databases);
        f.write_str(&Vec::from_iter(parts).join(","))
    }
}

impl FromStr for Slots {
    type Err = &'static str;

    /// Parses a list of hash slots, such as `0-99,512`.
    fn from_str(list: &str) -> Result<Slots, Self::Err> {
        let parse = |range: &str| {
            let (first, last) = range.split_once('-').unwrap_or((range, range));
            Some(SlotRange { first: first.trim().parse().ok()?, last: last.trim().parse().ok()? })
        };
        let ranges: Option<Vec<_>> = list.split(',').map(parse).collect();
        let slots: Slots =
            ranges.ok_or("expected slots from 0 to 16383, such as 0-99,512")?.try_into()?;
        (slots == slots.hash_slots()).then_some(slots).ok_or(INVALID_RANGE)
    }
}

//! A hash: fields with values.
//!
//! | form | key | value | order |
//! | --- | --- | --- | --- |
//! | packed | the field | its value | as they were added |
//! | tree | `F`, then the field as in `hashed` | its value | by key |
//!
//! Format 3 has only the packed form, up to the item size.

use super::{Type, hashed};
use crate::collection::Collection;
use crate::entry::Entry;
use crate::tree::LEAF_BYTES;

const FIELDS: u8 = b'F';

/// Redis keeps the order of a hash with at most so many fields, if no field or value is longer.
const MOST_PACKED_FIELDS: usize = 512;
const SHORT_BYTES: usize = 64;

/// See the top of this file.
#[derive(Clone, Default, Debug)]
pub struct Hash {
    entries: Collection,
    stays_packed: bool,
}

impl Type for Hash {
    const CODE: u8 = 1;

    fn of(entries: Collection) -> Self {
        Hash { entries, stays_packed: false }
    }

    fn into_collection(self) -> Collection {
        self.entries
    }
}

impl Hash {
    /// Keeps it packed at any size, for a cluster that writes format 3.
    pub fn stay_packed(&mut self) {
        self.stays_packed = true;
    }

    /// The number of fields.
    pub fn len(&self) -> usize {
        self.entries.len()
    }

    /// Whether it has no field.
    pub fn is_empty(&self) -> bool {
        self.len() == 0
    }

    /// A lookup takes about as long as copying so many bytes.
    pub fn lookup_bytes(&self) -> usize {
        if self.entries.is_packed() { 16 * (1 + self.entries.len()) } else { LEAF_BYTES }
    }

    /// Its length in the packed form, or a little less.
    pub fn packed_bytes(&self) -> usize {
        let added = if self.entries.is_packed() { 0 } else { hashed::HEAD_BYTES + 1 };
        self.entries.bytes().saturating_sub(added * self.len())
    }

    /// The packed form, which events and dumps have.
    pub fn to_packed(&self) -> Vec<u8> {
        let mut packed = Vec::with_capacity(self.entries.bytes());
        self.fields().for_each(|(field, value)| Entry::new(field, value).pack(&mut packed));
        packed
    }

    /// All fields with their values.
    pub fn fields(&self) -> impl Iterator<Item = (&[u8], &[u8])> {
        self.entries.entries().map(|entry| self.field(entry))
    }

    /// The field of this rank among [all fields](Hash::fields), with its value.
    pub fn at(&self, rank: usize) -> Option<(&[u8], &[u8])> {
        self.entries.at(rank).map(|entry| self.field(entry))
    }

    /// About `count` fields from a cursor on, and the next cursor. A packed hash is one page.
    pub fn page(&self, cursor: u64, count: usize) -> (impl Iterator<Item = (&[u8], &[u8])>, u64) {
        let (ranks, next) = match self.entries.is_packed() {
            true => (0..self.len(), 0),
            false => hashed::page(&self.entries, FIELDS, cursor, count),
        };
        (self.entries.range(ranks).map(|entry| self.field(entry)), next)
    }

    /// The value of a field.
    pub fn get(&self, field: &[u8]) -> Option<&[u8]> {
        match self.entries.is_packed() {
            true => self.fields().find(|(other, _)| *other == field).map(|(_, value)| value),
            false => self.entries.get(&hashed::key(FIELDS, field)),
        }
    }

    /// Gives a field this value. Returns whether the field is new.
    pub fn insert(&mut self, field: &[u8], value: &[u8]) -> bool {
        self.unpack_for(field.len().max(value.len()));
        if !self.entries.is_packed() {
            return self.entries.insert(&hashed::key(FIELDS, field), value);
        }
        let found = self.packed_rank(field);
        let at = found.unwrap_or(self.len());
        self.entries.splice(at..at + 1, [Entry::new(field, value)]);
        found.is_none()
    }

    /// Removes a field. Returns whether it was there.
    pub fn remove(&mut self, field: &[u8]) -> bool {
        if self.entries.is_packed() && self.packed_rank(field).is_none() {
            return false;
        }
        self.unpack_for(0);
        if !self.entries.is_packed() {
            return self.entries.remove(&hashed::key(FIELDS, field));
        }
        self.packed_rank(field).map(|at| self.entries.remove_range(at..at + 1)).is_some()
    }

    fn packed_rank(&self, field: &[u8]) -> Option<usize> {
        self.entries.entries().position(|entry| entry.key == field)
    }

    fn field<'a>(&self, entry: Entry<'a>) -> (&'a [u8], &'a [u8]) {
        (if self.entries.is_packed() { entry.key } else { hashed::member(entry.key) }, entry.value)
    }

    /// Becomes a tree if it is too large for a packed hash with a field or value of this length.
    fn unpack_for(&mut self, new_bytes: usize) {
        if !self.entries.is_packed() || self.stays_packed {
            return;
        }
        let is_short = |(field, value): (&[u8], &[u8])| field.len().max(value.len()) <= SHORT_BYTES;
        let is_small = self.entries.bytes() + new_bytes <= LEAF_BYTES
            || (new_bytes <= SHORT_BYTES && self.fields().all(is_short));
        if !is_small || self.len() > MOST_PACKED_FIELDS {
            let entry = |(field, value): (_, &[u8])| (hashed::key(FIELDS, field), value.to_vec());
            let entries = self.fields().map(entry).collect();
            self.entries.unpack_sorted(entries);
        }
    }
}

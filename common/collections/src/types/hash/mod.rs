//! A hash: fields with values.
//!
//! | form | key | value | order |
//! | --- | --- | --- | --- |
//! | packed | the field | its value | as they were added |
//! | tree | `F`, then the field as in `hashed` | its value | by key |
//!
//! Format 3 has only the packed form, up to the item size.
//!
//! A hash becomes a tree when a field gets a [deadline](FieldDeadlines). An expired field is hidden
//! until it is [removed](Hash::remove_expired).

mod builder;
mod deadlines;

use std::ops::Range;

use super::{Type, hashed};
use crate::collection::Collection;
use crate::entry::Entry;
use crate::tree::LEAF_BYTES;

pub use builder::HashBuilder;
pub use deadlines::FieldDeadlines;

const FIELDS: u8 = b'F';

/// Redis keeps the order of a hash with at most so many fields, if no field or value is longer.
const MOST_PACKED_FIELDS: usize = 512;
const SHORT_BYTES: usize = 64;

/// See the top of this file.
#[derive(Clone, Default, Debug)]
pub struct Hash {
    entries: Collection,
    stays_packed: bool,
    /// Whether all fields and values are known to be short.
    is_short: bool,
    /// Fields with deadlines up to this time have expired.
    clock_ms: u64,
}

impl Type for Hash {
    const CODE: u8 = 1;

    fn of(entries: Collection) -> Self {
        Hash { entries, ..Hash::default() }
    }

    fn hide_expired(&mut self, clock_ms: u64) {
        self.clock_ms = clock_ms;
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

    /// The field in an entry of a tree, with its value, if the entry is a field.
    pub fn field_in(entry: Entry<'_>) -> Option<(&[u8], &[u8])> {
        entry.key.starts_with(&[FIELDS]).then(|| (hashed::member(entry.key), entry.value))
    }

    /// The number of fields.
    pub fn len(&self) -> usize {
        self.ranks().len() - self.expired()
    }

    /// Whether it has no field.
    pub fn is_empty(&self) -> bool {
        self.len() == 0
    }

    /// A lookup takes about as long as copying so many bytes.
    pub fn lookup_bytes(&self) -> usize {
        match self.entries.is_packed() {
            true => 16 * (1 + self.entries.len()),
            false if self.deadlines().is_some() => 4 * LEAF_BYTES,
            false => LEAF_BYTES,
        }
    }

    /// A change may make it a tree first. That takes about as long as copying so many bytes, where
    /// it is worth counting: format 3 has packed hashes of any size.
    pub fn unpack_bytes(&self) -> usize {
        let is_long = self.entries.is_packed() && self.entries.len() > MOST_PACKED_FIELDS;
        if is_long && !self.stays_packed { 512 * self.entries.len() } else { 0 }
    }

    /// Its length in the packed form, or a little less.
    pub fn packed_bytes(&self) -> usize {
        let added = if self.entries.is_packed() { 0 } else { hashed::HEAD_BYTES + 1 };
        let fields = self.ranks();
        let deadline_bytes = match fields.start {
            0 => 0,
            start => self.entries.tree().map_or(0, |tree| tree.bytes_before(start)),
        };
        (self.entries.bytes() - deadline_bytes).saturating_sub(added * fields.len())
    }

    /// The packed form, which events and dumps have.
    pub fn to_packed(&self) -> Vec<u8> {
        let mut packed = Vec::with_capacity(self.packed_bytes());
        self.fields().for_each(|(field, value)| Entry::new(field, value).pack(&mut packed));
        packed
    }

    /// All fields with their values.
    pub fn fields(&self) -> impl Iterator<Item = (&[u8], &[u8])> {
        self.fields_of(self.ranks())
    }

    /// The field of this rank among [all fields](Hash::fields), with its value. No field may
    /// have [expired](Hash::expired).
    pub fn at(&self, rank: usize) -> Option<(&[u8], &[u8])> {
        self.entries.at(self.ranks().start + rank).map(|entry| self.field(entry))
    }

    /// About `count` fields from a cursor on, and the next cursor. A packed hash is one page.
    pub fn page(&self, cursor: u64, count: usize) -> (impl Iterator<Item = (&[u8], &[u8])>, u64) {
        let (ranks, next) = match self.entries.is_packed() {
            true => (0..self.len(), 0),
            false => hashed::page(&self.entries, FIELDS, cursor, count),
        };
        (self.fields_of(ranks), next)
    }

    /// The value of a field.
    pub fn get(&self, field: &[u8]) -> Option<&[u8]> {
        match self.entries.is_packed() {
            true => self.entries.packed().find_key(field).map(|(_, value)| value),
            false if self.has_expired(field) => None,
            false => self.entries.get(&hashed::key(FIELDS, field)),
        }
    }

    /// Gives a field this value, and no deadline. Returns whether the field is new.
    pub fn insert(&mut self, field: &[u8], value: &[u8]) -> bool {
        let had_expired = self.take_deadline(field);
        self.put(field, value) || had_expired
    }

    /// Gives a field this value. It keeps its deadline, unless it has expired.
    pub fn update(&mut self, field: &[u8], value: &[u8]) {
        if self.has_expired(field) {
            self.take_deadline(field);
        }
        self.put(field, value);
    }

    fn put(&mut self, field: &[u8], value: &[u8]) -> bool {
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
            return !self.has_expired(field) && self.remove_from_tree(field);
        }
        self.packed_rank(field).map(|at| self.entries.remove_range(at..at + 1)).is_some()
    }

    /// With the last field, the expired ones go, too.
    fn remove_from_tree(&mut self, field: &[u8]) -> bool {
        self.take_deadline(field);
        let was_there = self.entries.remove(&hashed::key(FIELDS, field));
        if self.is_empty() {
            self.entries.remove_range(0..usize::MAX);
        }
        was_there
    }

    /// The ranks of the fields, expired or not.
    fn ranks(&self) -> Range<usize> {
        self.deadlines().map_or(0, FieldDeadlines::entries)..self.entries.len()
    }

    fn fields_of(&self, ranks: Range<usize>) -> impl Iterator<Item = (&[u8], &[u8])> {
        let hides = self.expired() > 0;
        let fields = self.entries.range(ranks).map(|entry| self.field(entry));
        fields.filter(move |(field, _)| !(hides && self.has_expired(field)))
    }

    fn packed_rank(&self, field: &[u8]) -> Option<usize> {
        self.entries.packed().find_key(field).map(|(rank, _)| rank)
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
        let fits_a_leaf = self.entries.bytes() + new_bytes <= LEAF_BYTES;
        self.is_short = new_bytes <= SHORT_BYTES
            && (self.is_short || (!fits_a_leaf && self.entries.packed().pairs().all(is_short)));
        if !(fits_a_leaf || self.is_short) || self.len() > MOST_PACKED_FIELDS {
            self.unpack();
        }
    }

    fn unpack(&mut self) {
        let entry = |(field, value): (_, &[u8])| (hashed::key(FIELDS, field), value.to_vec());
        let entries = self.fields().map(entry).collect();
        self.entries.unpack_sorted(entries);
    }
}

/// The deadlines of fields, on the replicated clock.
impl Hash {
    /// The deadline of a field, if it has one.
    pub fn deadline_ms(&self, field: &[u8]) -> Option<u64> {
        self.deadlines()?.get(field)
    }

    /// Gives a field this deadline, or none. The field must be there.
    pub fn set_deadline(&mut self, field: &[u8], deadline_ms: Option<u64>) {
        let Some(deadline_ms) = deadline_ms else {
            self.take_deadline(field);
            return;
        };
        if self.entries.is_packed() {
            self.unpack();
        }
        deadlines::set(&mut self.entries, field, deadline_ms);
    }

    /// Notes the [deadline of its item](FieldDeadlines::item_ms), if a field has one.
    pub fn set_item_deadline(&mut self, deadline_ms: u64) {
        deadlines::set_item_ms(&mut self.entries, deadline_ms);
    }

    /// The number of hidden fields.
    pub fn expired(&self) -> usize {
        self.deadlines().map_or(0, |deadlines| deadlines.count_through(self.clock_ms))
    }

    /// Removes the field that has expired first. Returns the length of its name, if there is one.
    pub fn remove_expired(&mut self) -> Option<usize> {
        let (_, field) = self.deadlines()?.nth(0).filter(|(at_ms, _)| *at_ms <= self.clock_ms)?;
        let field = field.to_vec();
        self.remove_from_tree(&field);
        Some(field.len())
    }

    #[inline]
    fn deadlines(&self) -> Option<FieldDeadlines<'_>> {
        deadlines::of(&self.entries)
    }

    fn has_expired(&self, field: &[u8]) -> bool {
        let due = self.deadlines().filter(|deadlines| deadlines.has_any_through(self.clock_ms));
        due.and_then(|deadlines| deadlines.get(field)).is_some_and(|at_ms| at_ms <= self.clock_ms)
    }

    /// Returns whether the field had expired.
    fn take_deadline(&mut self, field: &[u8]) -> bool {
        deadlines::remove(&mut self.entries, field).is_some_and(|at_ms| at_ms <= self.clock_ms)
    }
}

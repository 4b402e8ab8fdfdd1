//! The hash type, which maps fields to values.
//!
//! A small hash is *packed* into one buffer, and a large one is a tree. Either way, each field is
//! one entry of a [`Collection`], and an entry's *rank* is its position:
//!
//! | form | key | value | order |
//! | --- | --- | --- | --- |
//! | packed | the field | its value | as they were added |
//! | tree | `F`, the field's 32-bit hash, the field | its value | by key |
//!
//! A *format* is a version of the data in logs and checkpoints, and an *item* is what the store
//! holds under one key, here the entire hash. Format 3 stored only the packed form, up to the item
//! size limit, so stored data may hold larger packed hashes than are written today.
//!
//! A hash is also converted to a tree when a field gets a [deadline](FieldDeadlines), which is an
//! expiry time on the *replicated clock* that the servers share through the log. An expired field
//! is hidden until it is [removed](Hash::remove_expired).

use std::ops::Range;

use super::pager::{PageCursor, PageResult, PageSink};
use super::{CollectionType, Element, ItemType, hashed};
use crate::collection::Collection;
use crate::entry::Entry;
use crate::journal::Journaled;
use crate::splice::Splice;
use crate::tree::{DetachedNodes, MAX_LEAF_BYTES, Tree};

/// The first byte of the tree keys that hold fields.
const FIELDS: u8 = b'F';

/// Redis preserves the insertion order of a hash that has at most `MAX_PACKED_FIELDS` fields and
/// no field or value longer than `SHORT_BYTES`.
const MAX_PACKED_FIELDS: usize = 512;
const SHORT_BYTES: usize = 64;

/// A Redis hash. Small hashes are packed in insertion order, and large ones are trees ordered by
/// the hash of each field.
#[derive(Clone, Default, Debug)]
pub struct Hash {
    entries: Collection,
    /// Whether all fields and values are known to be short.
    is_short: bool,
    /// Fields whose deadlines are at or before this time have expired.
    clock_ms: u64,
}

impl CollectionType for Hash {
    const TYPE: ItemType = ItemType::Hash;

    fn of(entries: Collection) -> Self {
        Hash { entries, ..Hash::default() }
    }

    fn hide_expired(&mut self, clock_ms: u64) {
        self.clock_ms = clock_ms;
    }

    /// Pages with the scan cursor. A field's position cannot serve as the cursor, because positions
    /// shift when a field expires. The reader would not notice the shift, since expiry does not
    /// change the item's CAS token.
    fn read_page<S: PageSink>(&self, mut from: PageCursor, sink: &mut S) -> PageResult<S> {
        while !sink.is_full() {
            sink.spend(self.lookup_cost())?;
            let (fields, next) = self.page(from.position, 1);
            for (field, value) in fields {
                sink.push(Element::Field(field, value, self.deadline_ms(field)))?;
            }
            if next == 0 {
                return Ok(None);
            }
            from.position = next;
        }
        Ok(Some(from))
    }

    fn add_elements(&mut self, elements: &[Element<'_>]) -> bool {
        let fields = elements.iter().map(|element| match *element {
            Element::Field(field, value, _) => Some((field, value)),
            _ => None,
        });
        let Some(fields) = fields.collect::<Option<Vec<_>>>() else { return false };
        if !self.try_fill(&fields)
            && !fields.into_iter().all(|(field, value)| self.insert(field, value))
        {
            return false;
        }
        for element in elements {
            if let Element::Field(field, _, deadline_ms @ Some(_)) = *element {
                self.set_deadline(field, deadline_ms);
            }
        }
        true
    }

    fn decode_entry(entry: Entry<'_>) -> Option<Element<'_>> {
        let is_field = entry.key.starts_with(&[FIELDS]);
        is_field.then(|| Element::Field(hashed::member(entry.key), entry.value, None))
    }

    fn into_collection(self) -> Collection {
        self.entries
    }
}

impl Hash {
    /// Adds all `fields` in one pass, and returns `true`, if the hash is empty and their names are
    /// distinct.
    pub fn try_fill(&mut self, fields: &[(&[u8], &[u8])]) -> bool {
        let can_fill =
            self.entries.is_empty() && hashed::are_distinct(fields.iter().map(|it| it.0));
        if can_fill {
            self.fill(fields);
        }
        can_fill
    }

    /// Returns the number of fields that have not expired.
    pub fn len(&self) -> usize {
        self.ranks().len() - self.expired_count()
    }

    /// Returns whether the hash has no unexpired fields.
    pub fn is_empty(&self) -> bool {
        self.len() == 0
    }

    /// Estimates the cost of one lookup, as the number of bytes that could be copied in the same
    /// time.
    pub fn lookup_cost(&self) -> usize {
        match self.entries.is_packed() {
            true => 16 * (1 + self.entries.len()),
            false if self.deadlines().is_some() => 4 * MAX_LEAF_BYTES,
            false => MAX_LEAF_BYTES,
        }
    }

    /// Estimates the cost of the conversion to a tree that the next change may trigger, as the
    /// number of bytes that could be copied in the same time. It is nonzero only for a packed
    /// hash with more than `MAX_PACKED_FIELDS` fields. Format 3 stored such hashes.
    pub fn conversion_cost(&self) -> usize {
        let is_long = self.entries.is_packed() && self.entries.len() > MAX_PACKED_FIELDS;
        if is_long { 512 * self.entries.len() } else { 0 }
    }

    /// Returns the size of the hash in packed form. The result may be slightly too low.
    pub fn packed_bytes(&self) -> usize {
        // A field's key in a tree is longer by its prefix, and its encoded length may take one more
        // byte. Assuming that it always does is what can make the result too low.
        let added = if self.entries.is_packed() { 0 } else { hashed::KEY_PREFIX_BYTES + 1 };
        let fields = self.ranks();
        let deadline_bytes = match fields.start {
            0 => 0,
            start => self.entries.tree().map_or(0, |tree| tree.bytes_before(start)),
        };
        (self.entries.bytes() - deadline_bytes).saturating_sub(added * fields.len())
    }

    /// Returns the hash in packed form, as used by events and dumps.
    pub fn to_packed(&self) -> Vec<u8> {
        let mut packed = Vec::with_capacity(self.packed_bytes());
        self.fields().for_each(|(field, value)| Entry::new(field, value).pack(&mut packed));
        packed
    }

    /// Iterates over all unexpired fields and their values.
    pub fn fields(&self) -> impl Iterator<Item = (&[u8], &[u8])> {
        self.fields_of(self.ranks())
    }

    /// Returns the field at `rank` among [all fields](Hash::fields), with its value. The hash must
    /// not contain any [expired](Hash::expired_count) fields.
    pub fn at(&self, rank: usize) -> Option<(&[u8], &[u8])> {
        self.entries.at(self.ranks().start + rank).map(|entry| self.field(entry))
    }

    /// Returns about `count` fields starting at `cursor`, and the next cursor. A packed hash is
    /// returned as a single page.
    pub fn page(&self, cursor: u64, count: usize) -> (impl Iterator<Item = (&[u8], &[u8])>, u64) {
        let (ranks, next) = match self.entries.is_packed() {
            true => (0..self.len(), 0),
            false => hashed::page(&self.entries, FIELDS, cursor, count),
        };
        (self.fields_of(ranks), next)
    }

    /// Returns the value of a field.
    pub fn get(&self, field: &[u8]) -> Option<&[u8]> {
        match self.entries.is_packed() {
            true => self.entries.packed().find_key(field).map(|(_, value)| value),
            false if self.has_expired(field) => None,
            false => self.entries.get(&hashed::key(FIELDS, field)),
        }
    }

    /// Sets a field's value and removes its deadline. Returns whether the field is new.
    pub fn insert(&mut self, field: &[u8], value: &[u8]) -> bool {
        let had_expired = self.take_deadline(field);
        self.put(field, value) || had_expired
    }

    /// Sets a field's value. The field keeps its deadline unless that has passed.
    pub fn update(&mut self, field: &[u8], value: &[u8]) {
        if self.has_expired(field) {
            self.take_deadline(field);
        }
        self.put(field, value);
    }

    /// Stores a field's value without touching its deadline. Returns whether the field was not
    /// stored yet.
    fn put(&mut self, field: &[u8], value: &[u8]) -> bool {
        self.convert_to_tree_if_needed(field.len().max(value.len()));
        if !self.entries.is_packed() {
            return self.entries.insert(&hashed::key(FIELDS, field), value);
        }
        let found = self.packed_rank(field);
        let at = found.unwrap_or(self.len());
        // For a new field, the range lies past the end, so the splice appends.
        self.entries.splice(at..at + 1, [Entry::new(field, value)]);
        found.is_none()
    }

    /// Removes a field. Returns whether it was present.
    pub fn remove(&mut self, field: &[u8]) -> bool {
        // Return before the conversion, so that removing a missing field changes nothing.
        if self.entries.is_packed() && self.packed_rank(field).is_none() {
            return false;
        }
        self.convert_to_tree_if_needed(0);
        if !self.entries.is_packed() {
            return !self.has_expired(field) && self.remove_from_tree(field);
        }
        self.packed_rank(field).map(|at| self.entries.remove_range(at..at + 1)).is_some()
    }

    /// Removes a field from the tree form. If no unexpired field remains, the expired fields are
    /// removed too.
    fn remove_from_tree(&mut self, field: &[u8]) -> bool {
        self.take_deadline(field);
        let was_there = self.entries.remove(&hashed::key(FIELDS, field));
        if self.is_empty() {
            self.entries.remove_range(0..usize::MAX);
        }
        was_there
    }

    /// Returns the ranks of all fields, including expired ones. They follow the entries that hold
    /// the deadlines.
    fn ranks(&self) -> Range<usize> {
        self.deadlines().map_or(0, FieldDeadlines::entries)..self.entries.len()
    }

    fn fields_of(&self, ranks: Range<usize>) -> impl Iterator<Item = (&[u8], &[u8])> {
        let hides = self.expired_count() > 0;
        let fields = self.entries.range(ranks).map(|entry| self.field(entry));
        fields.filter(move |(field, _)| !(hides && self.has_expired(field)))
    }

    fn packed_rank(&self, field: &[u8]) -> Option<usize> {
        self.entries.packed().find_key(field).map(|(rank, _)| rank)
    }

    fn field<'a>(&self, entry: Entry<'a>) -> (&'a [u8], &'a [u8]) {
        (if self.entries.is_packed() { entry.key } else { hashed::member(entry.key) }, entry.value)
    }

    /// Converts the hash to a tree if it already has too many fields, or if a new field or value of
    /// length `new_bytes` would make it too large.
    fn convert_to_tree_if_needed(&mut self, new_bytes: usize) {
        if !self.entries.is_packed() {
            return;
        }

        // The hash stays packed if it fits into a leaf or all its fields and values are short,
        // unless it has too many fields. `self.is_short` caches the result of scanning them.
        let fits_a_leaf = self.entries.bytes() + new_bytes <= MAX_LEAF_BYTES;
        self.is_short = new_bytes <= SHORT_BYTES
            && (self.is_short || (!fits_a_leaf && self.entries.packed().pairs().all(is_short)));
        if !(fits_a_leaf || self.is_short) || self.len() > MAX_PACKED_FIELDS {
            self.convert_to_tree();
        }
    }

    fn convert_to_tree(&mut self) {
        let entries = tree_entries(&Vec::from_iter(self.fields()));
        self.entries.replace_with_sorted_tree(&entries);
    }

    /// Stores distinct `fields` in an empty hash, in one pass.
    fn fill(&mut self, fields: &[(&[u8], &[u8])]) {
        // Each of an entry's two lengths takes at least one byte.
        let bytes: usize = fields.iter().map(|(field, value)| 2 + field.len() + value.len()).sum();
        self.is_short = fields.iter().copied().all(is_short);
        if fields.len() <= MAX_PACKED_FIELDS && (bytes <= MAX_LEAF_BYTES || self.is_short) {
            self.entries.splice(0..0, fields.iter().map(|(field, value)| Entry::new(field, value)));
        } else {
            self.entries.replace_with_sorted_tree(&tree_entries(fields));
        }
    }
}

fn is_short((field, value): (&[u8], &[u8])) -> bool {
    field.len().max(value.len()) <= SHORT_BYTES
}

/// Packs the entries of the tree form for distinct `fields`.
fn tree_entries(fields: &[(&[u8], &[u8])]) -> Vec<u8> {
    let mut packed = Vec::new();
    hashed::pack_section(FIELDS, fields.len(), |at| fields[at], &mut packed);
    packed
}

/// Methods for field deadlines, which are measured on the replicated clock.
impl Hash {
    /// Returns the deadline of a field, if it has one.
    pub fn deadline_ms(&self, field: &[u8]) -> Option<u64> {
        self.deadlines()?.get(field)
    }

    /// Sets or removes the deadline of a field, which must exist.
    pub fn set_deadline(&mut self, field: &[u8], deadline_ms: Option<u64>) {
        let Some(deadline_ms) = deadline_ms else {
            self.take_deadline(field);
            return;
        };
        if self.entries.is_packed() {
            self.convert_to_tree();
        }
        set_deadline(&mut self.entries, field, deadline_ms);
    }

    /// Records the [deadline of the item itself](FieldDeadlines::item_ms). Does nothing unless a
    /// field has a deadline.
    pub fn set_item_deadline(&mut self, deadline_ms: u64) {
        set_item_ms(&mut self.entries, deadline_ms);
    }

    /// Returns the number of fields that have expired but have not been removed yet.
    pub fn expired_count(&self) -> usize {
        self.deadlines().map_or(0, |deadlines| deadlines.count_through(self.clock_ms))
    }

    /// Removes the field that expired first and returns the length of its name, or `None` if no
    /// field has expired.
    pub fn remove_expired(&mut self) -> Option<usize> {
        let (_, field) = self.deadlines()?.nth(0).filter(|(at_ms, _)| *at_ms <= self.clock_ms)?;
        let field = field.to_vec();
        self.remove_from_tree(&field);
        Some(field.len())
    }

    #[inline]
    fn deadlines(&self) -> Option<FieldDeadlines<'_>> {
        field_deadlines(&self.entries)
    }

    fn has_expired(&self, field: &[u8]) -> bool {
        let due = self.deadlines().filter(|deadlines| deadlines.has_any_through(self.clock_ms));
        due.and_then(|deadlines| deadlines.get(field)).is_some_and(|at_ms| at_ms <= self.clock_ms)
    }

    /// Removes a field's deadline, and returns whether the field had expired.
    fn take_deadline(&mut self, field: &[u8]) -> bool {
        remove_deadline(&mut self.entries, field).is_some_and(|at_ms| at_ms <= self.clock_ms)
    }
}

/// The tree key of the [`Head`]. See [`FieldDeadlines`] for the layout.
const HEAD: &[u8] = b"A";
/// The first byte of the tree keys that order the deadlines by time.
const BY_TIME: u8 = b'D';
/// The first byte of the tree keys that map each field to its deadline.
const BY_FIELD: u8 = b'E';

/// The length of the section byte and the time, which precede the field in a key of section `D`.
const TIME_KEY_BYTES: usize = 9;

/// The first entry of a tree that has field deadlines.
#[derive(Clone, Copy, Default, Debug)]
struct Head {
    /// The offset that is added to every stored time to obtain its deadline. Since format 8, it can
    /// be negative.
    shift_ms: i64,
    /// The stored time of the item's own deadline, or 0 if it has none.
    item_time: u64,
}

impl Head {
    fn encode(self) -> Vec<u8> {
        [self.shift_ms.to_be_bytes(), self.item_time.to_be_bytes()].concat()
    }

    fn time_of(self, deadline_ms: u64) -> u64 {
        deadline_ms.saturating_sub_signed(self.shift_ms)
    }

    fn deadline_of(self, time: &[u8]) -> Option<u64> {
        Some(u64::from_be_bytes(*time.first_chunk()?).saturating_add_signed(self.shift_ms))
    }

    fn time_key(self, deadline_ms: u64, field: &[u8]) -> hashed::Key {
        let mut head = [BY_TIME; TIME_KEY_BYTES];
        head[1..].copy_from_slice(&self.time_of(deadline_ms).to_be_bytes());
        hashed::join(head, field)
    }
}

/// A view of the deadlines of a hash's fields. While any field has a deadline, the tree starts with
/// these sections:
///
/// | key | value | purpose |
/// | --- | --- | --- |
/// | `A` | `shift:i64 item_time:u64` | the head |
/// | `D`, `time:u64`, the field | empty | the fields in the order of their deadlines |
/// | `E`, then the field as in `hashed` | `time:u64` | the deadline of each field |
///
/// Numbers are big-endian. A deadline is the stored time plus the shift, in milliseconds on the
/// replicated clock, so changing the shift postpones all deadlines at once.
///
/// If every field has a deadline, the item is stored with the latest of them and expires like any
/// other item. The head keeps the deadline that clients set on the item itself, with 0 meaning
/// none.
///
/// Each query takes one or two lookups.
#[derive(Clone, Copy, Debug)]
pub struct FieldDeadlines<'a> {
    tree: Version<'a>,
    head: Head,
}

/// A stored tree, or a transaction's version of one.
#[derive(Clone, Copy, Debug)]
enum Version<'a> {
    Stored(&'a Tree),
    Changed(&'a Journaled),
}

impl<'a> Version<'a> {
    fn len(self) -> usize {
        match self {
            Version::Stored(tree) => tree.len(),
            Version::Changed(journaled) => journaled.len(),
        }
    }

    fn at(self, rank: usize) -> Option<Entry<'a>> {
        match self {
            Version::Stored(tree) => tree.range(rank..rank + 1).next(),
            Version::Changed(journaled) => journaled.range(rank..rank + 1).next(),
        }
    }

    fn search(self, key: &[u8]) -> Result<(usize, &'a [u8]), usize> {
        match self {
            Version::Stored(tree) => tree.search(key),
            Version::Changed(journaled) => journaled.search(key),
        }
    }

    fn to_tree(self) -> Tree {
        match self {
            Version::Stored(tree) => tree.clone(),
            Version::Changed(journaled) => journaled.tree().clone(),
        }
    }
}

impl<'a> FieldDeadlines<'a> {
    /// Returns the deadlines in a hash's tree, or `None` if no field has a deadline.
    #[inline]
    pub fn of(tree: &'a Tree) -> Option<Self> {
        (tree.first_byte() == HEAD[0]).then(|| FieldDeadlines::read(Version::Stored(tree)))?
    }

    /// Like [`FieldDeadlines::of`], for a transaction's version of a tree.
    #[inline]
    pub fn of_journaled(tree: &'a Journaled) -> Option<Self> {
        (tree.first_byte() == HEAD[0]).then(|| FieldDeadlines::read(Version::Changed(tree)))?
    }

    fn read(tree: Version<'a>) -> Option<Self> {
        let first = tree.at(0).filter(|first| first.key == HEAD)?;
        let (&[shift_ms, item_time], _) = first.value.as_chunks() else { return None };
        let (shift_ms, item_time) = (i64::from_be_bytes(shift_ms), u64::from_be_bytes(item_time));
        Some(FieldDeadlines { tree, head: Head { shift_ms, item_time } })
    }

    /// Decodes an entry of a hash's tree into a field and its deadline, or returns `None` for other
    /// entries. The deadline does not include the time by which the tree was
    /// [postponed](FieldDeadlines::postponed).
    pub fn decode_deadline(entry: Entry<'_>) -> Option<(&[u8], u64)> {
        let time = entry.key.starts_with(&[BY_FIELD]).then_some(entry.value)?;
        Some((hashed::member(entry.key), Head::default().deadline_of(time)?))
    }

    /// Returns the deadline that clients set on the item itself, or 0 if there is none.
    pub fn item_ms(self) -> u64 {
        match self.head.item_time {
            0 => 0,
            time => time.saturating_add_signed(self.head.shift_ms),
        }
    }

    /// Returns the time at which the last field expires, if every field has a deadline.
    pub fn end_ms(self) -> Option<u64> {
        // If every field has a deadline, the tree consists of the head and three entries per field,
        // so section `D` is exactly the first third of the entries after the head. Otherwise that
        // section is shorter, `last` lies outside it, and `nth` returns `None`.
        let entries = self.tree.len() - 1;
        let last = (entries / 3).checked_sub(1).filter(|_| entries.is_multiple_of(3))?;
        self.nth(last).map(|(deadline_ms, _)| deadline_ms)
    }

    /// Returns the earliest deadline.
    pub fn first_ms(self) -> Option<u64> {
        self.nth(0).map(|(deadline_ms, _)| deadline_ms)
    }

    /// Returns the earliest deadline after `clock_ms`.
    pub fn first_after(self, clock_ms: u64) -> Option<u64> {
        self.nth(self.count_through(clock_ms)).map(|(deadline_ms, _)| deadline_ms)
    }

    /// Returns a copy of the tree in which all deadlines, including the item's, are `by_ms` later.
    pub fn postponed(self, by_ms: u64) -> Tree {
        self.shifted(i64::try_from(by_ms).unwrap_or(i64::MAX))
    }

    /// Like [`FieldDeadlines::postponed`], but the deadlines can also move to an earlier time.
    pub fn shifted(self, by_ms: i64) -> Tree {
        let head = Head { shift_ms: self.head.shift_ms.saturating_add(by_ms), ..self.head };
        let mut tree = self.tree.to_tree();
        let mut inserted = Vec::new();
        Entry::new(HEAD, &head.encode()).pack(&mut inserted);
        tree.apply(
            Splice { at: 0, removed: 1, inserted: &inserted },
            &mut DetachedNodes::default(),
        );
        tree
    }

    /// Returns the number of tree entries in the deadline sections: the head, and two per deadline.
    fn entries(self) -> usize {
        1 + 2 * self.count()
    }

    /// Returns whether any deadline is at or before `clock_ms`. This needs no key search.
    fn has_any_through(self, clock_ms: u64) -> bool {
        self.first_ms().is_some_and(|first_ms| first_ms <= clock_ms)
    }

    /// Returns the number of deadlines at or before `clock_ms`.
    fn count_through(self, clock_ms: u64) -> usize {
        if !self.has_any_through(clock_ms) {
            return 0;
        }
        // Count the entries before the first later deadline, without the head.
        self.rank(&self.head.time_key(clock_ms.saturating_add(1), b"")).saturating_sub(1)
    }

    fn get(self, field: &[u8]) -> Option<u64> {
        self.head.deadline_of(self.tree.search(&hashed::key(BY_FIELD, field)).ok()?.1)
    }

    /// Returns the deadline at `rank` in time order, with its field.
    fn nth(self, rank: usize) -> Option<(u64, &'a [u8])> {
        let entry = self.tree.at(1 + rank)?;
        let (head, field) = entry.key.split_at_checked(TIME_KEY_BYTES)?;
        Some((self.head.deadline_of(head.strip_prefix(&[BY_TIME])?)?, field))
    }

    /// Returns the number of fields with a deadline. Only the head and one entry for each such
    /// field precede section `E`.
    fn count(self) -> usize {
        self.rank(&[BY_FIELD]).saturating_sub(1)
    }

    fn rank(self, key: &[u8]) -> usize {
        self.tree.search(key).map_or_else(|rank| rank, |(rank, _)| rank)
    }
}

fn field_deadlines(entries: &Collection) -> Option<FieldDeadlines<'_>> {
    FieldDeadlines::of_journaled(entries.journaled()?)
}

/// Sets the deadline of a field in a hash's tree. The splices are applied in descending rank order,
/// so that all ranks can be looked up first.
fn set_deadline(entries: &mut Collection, field: &[u8], deadline_ms: u64) {
    let head = field_deadlines(entries).map(|deadlines| deadlines.head).unwrap_or_else(|| {
        entries.insert(HEAD, &Head::default().encode());
        Head::default()
    });
    let field_key = hashed::key(BY_FIELD, field);
    let time_key = head.time_key(deadline_ms, field);
    let (ranks, old_ms) = match entries.search(&field_key) {
        Ok((at, time)) => (at..at + 1, head.deadline_of(time)),
        Err(at) => (at..at, None),
    };
    let old_at = old_ms.map(|old_ms| entries.rank(&head.time_key(old_ms, field)));
    let new_at = entries.rank(&time_key);

    // Update the by-field section, which comes later in the tree. Then move the field's entry in
    // the by-time section, splicing the higher rank first.
    entries.splice(ranks, [Entry::new(&field_key, &head.time_of(deadline_ms).to_be_bytes())]);
    if let Some(at) = old_at.filter(|at| *at >= new_at) {
        entries.remove_range(at..at + 1);
    }
    entries.splice(new_at..new_at, [Entry::new(&time_key, b"")]);
    if let Some(at) = old_at.filter(|at| *at < new_at) {
        entries.remove_range(at..at + 1);
    }
}

/// Removes a field's deadline and returns it.
fn remove_deadline(entries: &mut Collection, field: &[u8]) -> Option<u64> {
    let deadlines = field_deadlines(entries)?;
    let head = deadlines.head;
    let deadline_ms = deadlines.get(field)?;

    // The head is removed together with the two entries of the last deadline.
    if deadlines.nth(1).is_none() {
        entries.remove_range(0..3);
    } else {
        entries.remove(&hashed::key(BY_FIELD, field));
        entries.remove(&head.time_key(deadline_ms, field));
    }
    Some(deadline_ms)
}

/// See [`FieldDeadlines::item_ms`].
fn set_item_ms(entries: &mut Collection, deadline_ms: u64) {
    if let Some(FieldDeadlines { head, .. }) =
        field_deadlines(entries).filter(|it| it.item_ms() != deadline_ms)
    {
        // Zero means "no deadline" and must not be shifted, or a later shift would turn it into a
        // deadline in the distant past.
        let item_time = if deadline_ms == 0 { 0 } else { head.time_of(deadline_ms) };
        entries.insert(HEAD, &Head { item_time, ..head }.encode());
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn shifted(hash: &Hash, by_ms: i64) -> Hash {
        let tree = hash.deadlines().unwrap().shifted(by_ms);
        Hash::of(Collection::from_item(&[], Some(&tree)))
    }

    #[test]
    fn removed_item_deadline_stays_removed_across_shifts() {
        for (first_ms, second_ms) in [(-500, 500), (-500, 2000), (-500, -500), (500, -2000)] {
            let mut hash = Hash::default();
            hash.insert(b"field", b"value");
            hash.set_deadline(b"field", Some(60_000));
            hash.set_item_deadline(90_000);

            let mut hash = shifted(&hash, first_ms);
            assert_eq!(hash.deadlines().unwrap().item_ms().cast_signed(), 90_000 + first_ms);
            hash.set_item_deadline(0);

            let hash = shifted(&hash, second_ms);
            assert_eq!(hash.deadlines().unwrap().item_ms(), 0, "{first_ms}, {second_ms}");
            let field_ms = hash.deadline_ms(b"field").unwrap();
            assert_eq!(field_ms.cast_signed(), 60_000 + first_ms + second_ms);
        }
    }
}

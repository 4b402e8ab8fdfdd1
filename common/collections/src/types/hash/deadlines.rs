//! The deadlines of a hash's fields. While a field has one, the tree begins with these sections:
//!
//! | key | value | purpose |
//! | --- | --- | --- |
//! | `A` | `shift:u64 item_time:u64` | the head |
//! | `D`, `time:u64`, the field | empty | the fields in the order of their deadlines |
//! | `E`, then the field as in `hashed` | `time:u64` | the deadline of each field |
//!
//! Numbers are big-endian. A deadline is a time plus the shift, in milliseconds on the replicated
//! clock. So one change postpones all deadlines.
//!
//! If all fields have deadlines, the item is stored with the last of them, and expires like any
//! other. The head keeps the deadline that clients have given the item itself; 0 is none.

use crate::collection::Collection;
use crate::entry::{Entries, Entry};
use crate::journal::Journaled;
use crate::splice::Splice;
use crate::tree::{Remains, Tree};
use crate::types::hashed;

const HEAD: &[u8] = b"A";
const BY_TIME: u8 = b'D';
const BY_FIELD: u8 = b'E';

/// The length of what precedes the field in a key of `D`.
const TIME_KEY_BYTES: usize = 9;

#[derive(Clone, Copy, Default, Debug)]
struct Head {
    shift_ms: u64,
    item_time: u64,
}

impl Head {
    fn encode(self) -> Vec<u8> {
        [self.shift_ms, self.item_time].map(u64::to_be_bytes).concat()
    }

    fn time_of(self, deadline_ms: u64) -> u64 {
        deadline_ms.saturating_sub(self.shift_ms)
    }

    fn deadline_of(self, time: &[u8]) -> Option<u64> {
        Some(u64::from_be_bytes(*time.first_chunk()?).saturating_add(self.shift_ms))
    }

    fn time_key(self, deadline_ms: u64, field: &[u8]) -> Vec<u8> {
        [&[BY_TIME][..], &self.time_of(deadline_ms).to_be_bytes(), field].concat()
    }
}

/// See the top of this file. Each of its answers takes a lookup or two.
#[derive(Clone, Copy, Debug)]
pub struct FieldDeadlines<'a> {
    tree: &'a Tree,
    head: Head,
}

impl<'a> FieldDeadlines<'a> {
    /// Those in the tree of a hash. `None` if no field has a deadline.
    #[inline]
    pub fn of(tree: &'a Tree) -> Option<Self> {
        if tree.first_byte() != HEAD[0] {
            return None;
        }
        let first = Entries(tree.pieces().next()?).next().filter(|first| first.key == HEAD)?;
        let (&[shift_ms, item_time], _) = first.value.as_chunks() else { return None };
        let [shift_ms, item_time] = [shift_ms, item_time].map(u64::from_be_bytes);
        Some(FieldDeadlines { tree, head: Head { shift_ms, item_time } })
    }

    /// Like [`FieldDeadlines::of`]. If there are none, it mostly leaves the splices deferred.
    #[inline]
    pub fn of_journaled(journaled: &'a Journaled) -> Option<Self> {
        (journaled.first_byte() == HEAD[0]).then(|| FieldDeadlines::of(journaled.tree()))?
    }

    /// The field in an entry of a tree, with its deadline, if the entry is one. The deadline is too
    /// early by as much as the tree was [postponed](FieldDeadlines::postponed).
    pub fn deadline_in(entry: Entry<'_>) -> Option<(&[u8], u64)> {
        let time = entry.key.starts_with(&[BY_FIELD]).then_some(entry.value)?;
        Some((hashed::member(entry.key), Head::default().deadline_of(time)?))
    }

    /// The deadline that clients have given the item; 0 for none.
    pub fn item_ms(self) -> u64 {
        match self.head.item_time {
            0 => 0,
            time => time.saturating_add(self.head.shift_ms),
        }
    }

    /// When the last field expires, if all of them do.
    pub fn end_ms(self) -> Option<u64> {
        let count = self.count();
        self.nth(count.checked_sub(1)?).filter(|_| self.tree.len() == 1 + 3 * count).map(|it| it.0)
    }

    /// The earliest deadline.
    pub fn first_ms(self) -> Option<u64> {
        self.nth(0).map(|(deadline_ms, _)| deadline_ms)
    }

    /// The earliest deadline after this time.
    pub fn first_after(self, clock_ms: u64) -> Option<u64> {
        self.nth(self.count_through(clock_ms)).map(|(deadline_ms, _)| deadline_ms)
    }

    /// The tree in which all deadlines are so much later, also that of the item.
    pub fn postponed(self, by_ms: u64) -> Tree {
        let head = Head { shift_ms: self.head.shift_ms.saturating_add(by_ms), ..self.head };
        let (mut tree, mut inserted) = (self.tree.clone(), Vec::new());
        Entry::new(HEAD, &head.encode()).pack(&mut inserted);
        tree.apply(Splice { at: 0, removed: 1, inserted: &inserted }, &mut Remains::default());
        tree
    }

    /// The number of entries in its sections.
    pub(super) fn entries(self) -> usize {
        1 + 2 * self.count()
    }

    /// Whether there is a deadline up to this time. It needs no search.
    pub(super) fn has_any_through(self, clock_ms: u64) -> bool {
        self.first_ms().is_some_and(|first_ms| first_ms <= clock_ms)
    }

    /// The number of deadlines up to this time.
    pub(super) fn count_through(self, clock_ms: u64) -> usize {
        if !self.has_any_through(clock_ms) {
            return 0;
        }
        self.rank(&self.head.time_key(clock_ms.saturating_add(1), b"")).saturating_sub(1)
    }

    pub(super) fn get(self, field: &[u8]) -> Option<u64> {
        self.head.deadline_of(self.tree.search(&hashed::key(BY_FIELD, field)).ok()?.1)
    }

    /// The deadline of this rank, with its field.
    pub(super) fn nth(self, rank: usize) -> Option<(u64, &'a [u8])> {
        let entry = self.tree.range(1 + rank..2 + rank).next()?;
        let (head, field) = entry.key.split_at_checked(TIME_KEY_BYTES)?;
        Some((self.head.deadline_of(head.strip_prefix(&[BY_TIME])?)?, field))
    }

    fn count(self) -> usize {
        self.rank(&[BY_FIELD]).saturating_sub(1)
    }

    fn rank(self, key: &[u8]) -> usize {
        self.tree.search(key).map_or_else(|rank| rank, |(rank, _)| rank)
    }
}

pub(super) fn of(entries: &Collection) -> Option<FieldDeadlines<'_>> {
    FieldDeadlines::of_journaled(entries.journaled()?)
}

/// Gives a field of a tree this deadline. Its splices fall in rank, so none has to see the others.
pub(super) fn set(entries: &mut Collection, field: &[u8], deadline_ms: u64) {
    let head = of(entries).map(|deadlines| deadlines.head).unwrap_or_else(|| {
        entries.insert(HEAD, &Head::default().encode());
        Head::default()
    });
    let (field_key, time_key) = (hashed::key(BY_FIELD, field), head.time_key(deadline_ms, field));
    let (ranks, old_ms) = match entries.search(&field_key) {
        Ok((at, time)) => (at..at + 1, head.deadline_of(time)),
        Err(at) => (at..at, None),
    };
    let old_at = old_ms.map(|old_ms| entries.rank(&head.time_key(old_ms, field)));
    let new_at = entries.rank(&time_key);
    entries.splice(ranks, [Entry::new(&field_key, &head.time_of(deadline_ms).to_be_bytes())]);
    if let Some(at) = old_at.filter(|at| *at >= new_at) {
        entries.remove_range(at..at + 1);
    }
    entries.splice(new_at..new_at, [Entry::new(&time_key, b"")]);
    if let Some(at) = old_at.filter(|at| *at < new_at) {
        entries.remove_range(at..at + 1);
    }
}

/// Takes a field's deadline away, and returns it.
pub(super) fn remove(entries: &mut Collection, field: &[u8]) -> Option<u64> {
    let deadlines = of(entries)?;
    let (head, deadline_ms) = (deadlines.head, deadlines.get(field)?);
    if deadlines.nth(1).is_none() {
        entries.remove_range(0..3);
    } else {
        entries.remove(&hashed::key(BY_FIELD, field));
        entries.remove(&head.time_key(deadline_ms, field));
    }
    Some(deadline_ms)
}

/// See [`FieldDeadlines::item_ms`].
pub(super) fn set_item_ms(entries: &mut Collection, deadline_ms: u64) {
    if let Some(FieldDeadlines { head, .. }) = of(entries).filter(|it| it.item_ms() != deadline_ms)
    {
        entries.insert(HEAD, &Head { item_time: head.time_of(deadline_ms), ..head }.encode());
    }
}

//! A list: elements in the order that its commands have given them.
//!
//! In both forms, an entry has an empty key, and its value is the element.

use std::ops::Range;

use super::Type;
use crate::collection::Collection;
use crate::entry::Entry;
use crate::tree::LEAF_BYTES;

/// An end of a list.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum End {
    /// The end with rank 0.
    Left,
    /// The other one.
    Right,
}

/// See the top of this file.
#[derive(Clone, Default, Debug)]
pub struct List {
    entries: Collection,
}

impl Type for List {
    const CODE: u8 = 2;

    fn of(entries: Collection) -> Self {
        List { entries }
    }

    fn into_collection(self) -> Collection {
        self.entries
    }
}

impl List {
    /// The number of elements.
    pub fn len(&self) -> usize {
        self.entries.len()
    }

    /// Whether it has no element.
    pub fn is_empty(&self) -> bool {
        self.len() == 0
    }

    /// Finding a rank takes about as long as copying so many bytes.
    pub fn lookup_bytes(&self) -> usize {
        self.entries.bytes().min(LEAF_BYTES)
    }

    /// The element of this rank.
    pub fn at(&self, rank: usize) -> Option<&[u8]> {
        self.entries.at(rank).map(|entry| entry.value)
    }

    /// The elements of these ranks, as far as there are any.
    pub fn range(
        &self,
        ranks: Range<usize>,
    ) -> impl DoubleEndedIterator<Item = &[u8]> + ExactSizeIterator {
        self.entries.range(ranks).map(|entry| entry.value)
    }

    /// Up to `count` elements with their ranks, beginning at one end.
    pub fn walk(&self, from: End, count: usize) -> impl Iterator<Item = (usize, &[u8])> {
        let mut ranks = self.ranks_at(from, count);
        let mut elements = self.range(ranks.clone());
        std::iter::from_fn(move || match from {
            End::Left => ranks.next().zip(elements.next()),
            End::Right => ranks.next_back().zip(elements.next_back()),
        })
    }

    /// Adds elements at one end, one after the other. So the last one becomes the outermost.
    pub fn push(&mut self, end: End, elements: &[impl AsRef<[u8]>]) {
        let elements = elements.iter().map(AsRef::as_ref);
        match end {
            End::Left => self.splice(0..0, elements.rev()),
            End::Right => self.splice(self.len()..self.len(), elements),
        }
    }

    /// Removes up to `count` elements at one end.
    pub fn remove_at(&mut self, end: End, count: usize) {
        self.remove_range(self.ranks_at(end, count));
    }

    /// Removes the elements of these ranks.
    pub fn remove_range(&mut self, ranks: Range<usize>) {
        self.entries.remove_range(ranks);
    }

    /// Replaces the elements of these ranks by others.
    pub fn splice<'e>(&mut self, ranks: Range<usize>, new: impl IntoIterator<Item = &'e [u8]>) {
        self.entries.splice(ranks, new.into_iter().map(|element| Entry::new(b"", element)));
        self.entries.unpack_if_long();
    }

    fn ranks_at(&self, end: End, count: usize) -> Range<usize> {
        match end {
            End::Left => 0..count.min(self.len()),
            End::Right => self.len().saturating_sub(count)..self.len(),
        }
    }
}

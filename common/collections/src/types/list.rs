//! The list type, whose elements are in the order in which commands placed them.
//!
//! In both the packed and the tree form, each entry has an empty key and the element as its value.
//!
//! A small list is *packed* into one buffer, and a large one is a tree (see [`Collection`]). An
//! element's *rank* is its index from the left.

use std::ops::Range;

use super::pager::{PageCursor, PageResult, PageSink, read_ranked_page};
use super::{CollectionType, Element, ItemType};
use crate::collection::Collection;
use crate::entry::Entry;
use crate::tree::MAX_LEAF_BYTES;

/// An end of a list.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum End {
    /// The end with rank 0.
    Left,
    /// The end with the highest rank.
    Right,
}

/// A Redis list.
#[derive(Clone, Default, Debug)]
pub struct List {
    entries: Collection,
}

impl CollectionType for List {
    const TYPE: ItemType = ItemType::List;

    fn of(entries: Collection) -> Self {
        List { entries }
    }

    fn read_page<S: PageSink>(&self, from: PageCursor, sink: &mut S) -> PageResult<S> {
        read_ranked_page(sink, self.range(from.rank()..self.len()).map(Element::Member), from)
    }

    fn add_elements(&mut self, elements: &[Element<'_>]) -> bool {
        Element::members(elements).map(|members| self.push(End::Right, &members)).is_some()
    }

    fn decode_entry(entry: Entry<'_>) -> Option<Element<'_>> {
        Some(Element::Member(entry.value))
    }

    fn into_collection(self) -> Collection {
        self.entries
    }
}

impl List {
    /// Returns the number of elements.
    pub fn len(&self) -> usize {
        self.entries.len()
    }

    /// Returns whether the list has no elements.
    pub fn is_empty(&self) -> bool {
        self.len() == 0
    }

    /// Estimates the cost of locating a rank, as the number of bytes that could be copied in the
    /// same time.
    pub fn lookup_cost(&self) -> usize {
        self.entries.bytes().min(MAX_LEAF_BYTES)
    }

    /// Returns the element at `rank`.
    pub fn at(&self, rank: usize) -> Option<&[u8]> {
        self.entries.at(rank).map(|entry| entry.value)
    }

    /// Iterates over the elements at `ranks`. Ranks past the end are ignored.
    pub fn range(
        &self,
        ranks: Range<usize>,
    ) -> impl DoubleEndedIterator<Item = &[u8]> + ExactSizeIterator {
        self.entries.range(ranks).map(|entry| entry.value)
    }

    /// Iterates over up to `count` elements and their ranks, starting at the end `from`.
    pub fn walk(&self, from: End, count: usize) -> impl Iterator<Item = (usize, &[u8])> {
        let mut ranks = self.ranks_at(from, count);
        let mut elements = self.range(ranks.clone());
        std::iter::from_fn(move || match from {
            End::Left => ranks.next().zip(elements.next()),
            End::Right => ranks.next_back().zip(elements.next_back()),
        })
    }

    /// Pushes `elements` onto one end in order, so that the last of them ends up outermost.
    pub fn push(&mut self, end: End, elements: &[impl AsRef<[u8]>]) {
        let elements = elements.iter().map(AsRef::as_ref);
        match end {
            End::Left => self.splice(0..0, elements.rev()),
            End::Right => self.splice(self.len()..self.len(), elements),
        }
    }

    /// Removes up to `count` elements from one end.
    pub fn remove_from_end(&mut self, end: End, count: usize) {
        self.remove_range(self.ranks_at(end, count));
    }

    /// Removes the elements at `ranks`.
    pub fn remove_range(&mut self, ranks: Range<usize>) {
        self.entries.remove_range(ranks);
    }

    /// Replaces the elements at `ranks` with `new`.
    pub fn splice<'e>(&mut self, ranks: Range<usize>, new: impl IntoIterator<Item = &'e [u8]>) {
        self.entries.splice(ranks, new.into_iter().map(|element| Entry::new(b"", element)));
        self.entries.convert_to_tree_if_large();
    }

    fn ranks_at(&self, end: End, count: usize) -> Range<usize> {
        match end {
            End::Left => 0..count.min(self.len()),
            End::Right => self.len().saturating_sub(count)..self.len(),
        }
    }
}

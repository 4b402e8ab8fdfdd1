//! Builds a collection from elements that arrive one at a time, as those of an RDB value do.
//!
//! Adding an element to a packed collection scans and copies all earlier elements, so adding them
//! one by one takes quadratic time. The builder therefore buffers the elements and adds them in
//! batches. A batch is larger than any packed collection, and a collection that fits into the first
//! batch is built in one pass.

use std::ops::Range;

use super::{Element, ItemType, TypedCollection};
use crate::collection::Collection;

/// The maximum number of elements in a batch.
const BATCH_ELEMENTS: usize = 16 * 1024;

/// The maximum size of the names and values in a batch, unless it has only one element.
const BATCH_BYTES: usize = 1024 * 1024;

/// Builds a list, a set, a sorted set or a hash.
#[derive(Debug)]
pub struct CollectionBuilder {
    collection: TypedCollection,
    /// The elements that have not been added to `collection` yet.
    batch: Vec<Buffered>,
    /// The names and values of the elements in `batch`.
    bytes: Vec<u8>,
}

/// An [`Element`] whose strings are ranges of the builder's buffer.
#[derive(Debug)]
enum Buffered {
    Member(Range<usize>),
    Scored(Range<usize>, f64),
    Field(Range<usize>, Range<usize>, Option<u64>),
}

impl CollectionBuilder {
    /// Starts an empty collection.
    ///
    /// # Panics
    /// Panics if `item_type` is the string type.
    pub fn new(item_type: ItemType) -> Self {
        let collection = TypedCollection::of(item_type, Collection::default(), 0);
        CollectionBuilder { collection, batch: Vec::new(), bytes: Vec::new() }
    }

    /// Adds an element. The time of a field is its deadline on the replicated clock.
    ///
    /// Returns `false` if this or an earlier element is a duplicate or does not fit the
    /// collection's type. The builder must then be dropped.
    pub fn add(&mut self, element: Element<'_>) -> bool {
        let mut size = 0;
        element.for_each_string(|text| size += text.len());
        let fits = self.batch.len() < BATCH_ELEMENTS && self.bytes.len() + size <= BATCH_BYTES;
        if !fits && !self.add_batch() {
            return false;
        }
        if size > BATCH_BYTES {
            return self.collection.add_elements(&[element]);
        }
        let mut copy = |text: &[u8]| {
            self.bytes.extend_from_slice(text);
            self.bytes.len() - text.len()..self.bytes.len()
        };
        let buffered = match element {
            Element::Member(member) => Buffered::Member(copy(member)),
            Element::Scored(member, score) => Buffered::Scored(copy(member), score),
            Element::Field(name, value, time) => Buffered::Field(copy(name), copy(value), time),
            _ => return false,
        };
        self.batch.push(buffered);
        true
    }

    /// Returns the collection, or `None` if an element is a duplicate or does not fit its type.
    pub fn finish(mut self) -> Option<TypedCollection> {
        self.add_batch().then_some(self.collection)
    }

    fn add_batch(&mut self) -> bool {
        let bytes = &self.bytes;
        let elements = Vec::from_iter(self.batch.drain(..).map(|buffered| match buffered {
            Buffered::Member(member) => Element::Member(&bytes[member]),
            Buffered::Scored(member, score) => Element::Scored(&bytes[member], score),
            Buffered::Field(name, value, time) => Element::Field(&bytes[name], &bytes[value], time),
        }));
        let is_added = elements.is_empty() || self.collection.add_elements(&elements);
        self.bytes.clear();
        is_added
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::types::PageCursor;

    const TYPES: [ItemType; 4] =
        [ItemType::List, ItemType::Set, ItemType::SortedSet, ItemType::Hash];

    /// Returns `count` distinct integers out of order, padded with zeros to `width` digits.
    fn names(count: usize, width: usize) -> Vec<Vec<u8>> {
        let name = |at: usize| {
            let digits = (at * 7919 % 100_003).to_string();
            ("0".repeat(width.saturating_sub(digits.len())) + &digits).into_bytes()
        };
        (0..count).map(name).collect()
    }

    fn element(item_type: ItemType, name: &[u8]) -> Element<'_> {
        match item_type {
            ItemType::SortedSet => Element::Scored(name, f64::from(name[name.len() - 1])),
            ItemType::Hash => Element::Field(name, b"value", None),
            _ => Element::Member(name),
        }
    }

    fn build(item_type: ItemType, names: &[Vec<u8>]) -> Option<TypedCollection> {
        let mut builder = CollectionBuilder::new(item_type);
        names.iter().all(|name| builder.add(element(item_type, name))).then(|| builder.finish())?
    }

    fn elements_of(collection: &TypedCollection) -> Vec<String> {
        let mut elements = Vec::new();
        let mut sink = |it: Element<'_>| {
            elements.push(format!("{it:?}"));
            Ok::<_, ()>(())
        };
        assert!(matches!(collection.read_page(PageCursor::default(), &mut sink), Ok(None)));
        elements
    }

    #[test]
    fn builder_matches_adding_elements_one_by_one() {
        let packed = [(1, 0), (128, 0), (128, 64), (512, 0), (9, 65)];
        let trees = [(129, 8), (520, 0), (100, 200), (BATCH_ELEMENTS + 9, 0), (2, BATCH_BYTES + 1)];
        for item_type in TYPES {
            for (count, width) in packed.into_iter().chain(trees) {
                let names = names(count, width);
                let mut twin = TypedCollection::of(item_type, Collection::default(), 0);
                assert!(names.iter().all(|name| twin.add_elements(&[element(item_type, name)])));
                let built = build(item_type, &names).unwrap();
                assert!(elements_of(&built) == elements_of(&twin), "{item_type:?} of {count}");
                let [built, twin] = [built, twin].map(TypedCollection::into_collection);
                assert_eq!(built.is_packed(), twin.is_packed(), "{item_type:?} of {count}");
            }
        }
    }

    #[test]
    fn work_is_linear_in_the_size_of_a_small_collection() {
        for item_type in TYPES {
            for count in [128, 500] {
                let built = build(item_type, &names(count, 0)).unwrap().into_collection();
                assert!(built.work_bytes() <= 16 * built.bytes(), "{item_type:?} of {count}");
            }
        }
    }

    #[test]
    fn duplicates_are_rejected_within_and_across_batches() {
        for item_type in TYPES {
            for count in [1, 300, BATCH_ELEMENTS] {
                let mut names = names(count, 0);
                names.push(names[0].clone());
                assert_eq!(build(item_type, &names).is_some(), item_type == ItemType::List);
            }
        }
    }

    #[test]
    fn fields_keep_their_deadlines() {
        let mut builder = CollectionBuilder::new(ItemType::Hash);
        assert!(builder.add(Element::Field(b"a", b"1", Some(5000))));
        assert!(builder.add(Element::Field(b"b", b"2", None)));
        let Some(TypedCollection::Hash(hash)) = builder.finish() else { panic!("no hash") };
        assert_eq!([b"a", b"b"].map(|name| hash.deadline_ms(name)), [Some(5000), None]);
    }
}

//! Converts the stored entries of collections to the elements that clients see.
//!
//! Both output formats of `store log` and `store keystore` use this module. A large collection is
//! stored as a tree of entries, and the log records a change to it as *splices*, each of which
//! removes and inserts entries at one position.
//!
//! Elements are visited one at a time, because a collection may have millions. A log entry is read
//! in isolation, so its elements lack information stored elsewhere in the collection's tree, such
//! as a consumer's group.

use model::collections::types::{
    Consumer, Element, FieldDeadlines, Group, PageCursor, Pending, StreamId, StreamPart,
    TypedCollection,
};
use model::collections::{Collection, Entries, Entry, Splice};
use model::item::{Db, ItemType, Stamp};
use model::transaction::{Base, Spliced};

/// A printable part of a collection. Deadlines are in Unix milliseconds.
#[derive(Clone, Copy)]
pub(super) enum PrintedElement<'a> {
    /// An element of a collection of type `item_type`. `has_owners` is false for elements from the
    /// log, which does not record a consumer's group or the owner of a pending entry.
    Element { element: Element<'a>, item_type: ItemType, has_owners: bool },
    /// The deadline of a hash field, which the log stores separately from the field.
    Deadline { name: &'a [u8], deadline_ms: u64 },
    /// The values of a stream entry whose field names are stored elsewhere in the tree.
    PackedEntry { id: StreamId, values: &'a [u8] },
}

/// The elements of a whole collection, or of the entries that one splice inserts.
pub(super) struct Elements<'a> {
    item_type: ItemType,
    stamp: Stamp,
    source: Source<'a>,
}

enum Source<'a> {
    Complete(Collection),
    /// The entries that a splice inserts into a tree.
    Inserted {
        entries: Entries<'a>,
        common_names: &'a [u8],
    },
}

impl Elements<'_> {
    /// Returns all elements of `collection` as of the time of `stamp`.
    pub(super) fn of(item_type: ItemType, collection: Collection, stamp: Stamp) -> Self {
        Elements { item_type, stamp, source: Source::Complete(collection) }
    }

    /// Calls `visit` for each element in order, stopping at the first error.
    pub(super) fn try_for_each<E>(
        &self,
        mut visit: impl FnMut(PrintedElement<'_>) -> Result<(), E>,
    ) -> Result<(), E> {
        match &self.source {
            Source::Complete(collection) => self.visit_collection(collection, visit),
            Source::Inserted { entries, common_names } => { *entries }.try_for_each(|entry| {
                self.visit_tree_entry(entry, common_names, &mut visit).unwrap_or(Ok(()))
            }),
        }
    }

    fn visit_collection<E>(
        &self,
        all: &Collection,
        mut visit: impl FnMut(PrintedElement<'_>) -> Result<(), E>,
    ) -> Result<(), E> {
        let Elements { item_type, stamp, .. } = *self;
        let typed = TypedCollection::of(item_type, all.clone(), stamp.clock_ms);
        let mut visit = |element: Element<'_>| {
            visit(PrintedElement::Element { element, item_type, has_owners: true })
        };

        // `Element::Past` holds a stream's last id, which is printed before its groups. Emit it
        // once, at the first group or at its own position, whichever comes first.
        let mut past = match &typed {
            TypedCollection::Stream(stream) => Some(stream.history()),
            _ => None,
        };
        let mut sink = |element: Element<'_>| match element {
            Element::Field(name, value, ms) => {
                visit(Element::Field(name, value, ms.map(|ms| stamp.deadline_in_unix_ms(ms))))
            }
            Element::Group { .. } => {
                past.take().into_iter().chain([element]).try_for_each(&mut visit)
            }
            Element::Past { .. } => past.take().map_or(Ok(()), &mut visit),
            _ => visit(element),
        };
        typed.read_page(PageCursor::default(), &mut sink).map(drop)
    }

    /// Visits the element that a tree entry represents. Returns `None` for an internal index entry.
    fn visit_tree_entry<T>(
        &self,
        entry: Entry<'_>,
        common_names: &[u8],
        visit: impl FnOnce(PrintedElement<'_>) -> T,
    ) -> Option<T> {
        let fields: Vec<[&[u8]; 2]>;
        let element = match self.item_type {
            ItemType::Hash if let Some((name, ms)) = FieldDeadlines::decode_deadline(entry) => {
                let deadline_ms = self.stamp.deadline_in_unix_ms(ms);
                return Some(visit(PrintedElement::Deadline { name, deadline_ms }));
            }
            ItemType::Stream => match StreamPart::decode(entry, common_names)? {
                StreamPart::CommonNames(_) => return None,
                StreamPart::Entry(entry) => {
                    if let Some(values) = entry.values_without_names() {
                        return Some(visit(PrintedElement::PackedEntry { id: entry.id, values }));
                    }
                    fields = entry.fields().map(<[_; 2]>::from).collect();
                    Element::Entry(entry.id, &fields)
                }
                StreamPart::Group(name, Group { last_id, entries_read, .. }) => {
                    Element::Group { name, last_id, entries_read }
                }
                StreamPart::Consumer(name, Consumer { seen_ms, active_ms, .. }) => {
                    Element::Consumer { group: &[], name, seen_ms, active_ms }
                }
                StreamPart::Pending(pending @ Pending { id, delivered_ms, deliveries, .. }) => {
                    let group = &[];
                    match pending.release_order() {
                        Some(order) => Element::Released { group, id, deliveries, order },
                        None => {
                            Element::Pending { group, consumer: &[], id, delivered_ms, deliveries }
                        }
                    }
                }
                StreamPart::Receipt(receipt) => Element::Receipt(receipt),
            },
            other => other.decode_entry(entry)?,
        };
        Some(visit(PrintedElement::Element {
            element,
            item_type: self.item_type,
            has_owners: false,
        }))
    }
}

/// A change to a large collection, which is stored as a tree.
pub(super) struct TreeEdit<'a> {
    /// Whether the change starts from an empty collection.
    pub(super) is_new: bool,
    /// The database and key of the item whose entries the change starts from, if that is another
    /// item.
    pub(super) from: Option<(Db, &'a [u8])>,
    pub(super) splices: Vec<PrintedSplice<'a>>,
}

/// A splice prepared for printing. Positions and counts refer to tree entries, including internal
/// index entries.
pub(super) struct PrintedSplice<'a> {
    /// The position of the splice, or `None` for the end of the collection.
    pub(super) at: Option<usize>,
    pub(super) removed: usize,
    pub(super) inserted: usize,
    pub(super) elements: Elements<'a>,
}

/// Decodes the tree changes of one transaction, which must be passed in order.
#[derive(Default)]
pub(super) struct TreeEditDecoder<'a> {
    /// The database and key of each `Edit::Hold` so far. `Base::Held` is an index into this list.
    held: Vec<(Db, &'a [u8])>,
    /// The shared field names of the stream being changed, if one of its splices has included them.
    common_names: &'a [u8],
}

impl<'a> TreeEditDecoder<'a> {
    /// Records an `Edit::Hold`, which leaves the item unchanged and lets a later change start from
    /// the item's tree.
    pub(super) fn hold(&mut self, db: Db, key: &'a [u8]) {
        self.held.push((db, key));
    }

    pub(super) fn decode(&mut self, spliced: Spliced<'a>, stamp: Stamp) -> TreeEdit<'a> {
        let from = match spliced.base {
            Base::Empty | Base::Own => None,
            Base::Held(number) => self.held.get(number).copied(),
        };
        let splices =
            spliced.splices.map(|it| self.decode_splice(spliced.item_type, it, stamp)).collect();
        if spliced.is_last {
            self.common_names = &[];
        }
        TreeEdit { is_new: spliced.base == Base::Empty, from, splices }
    }

    fn decode_splice(
        &mut self,
        item_type: ItemType,
        splice: Splice<'a>,
        stamp: Stamp,
    ) -> PrintedSplice<'a> {
        let entries = Entries(splice.inserted);
        for entry in entries.take_while(|_| item_type == ItemType::Stream) {
            if let Some(StreamPart::CommonNames(names)) = StreamPart::decode(entry, &[]) {
                self.common_names = names;
            }
        }
        let source = Source::Inserted { entries, common_names: self.common_names };
        PrintedSplice {
            at: Some(splice.at).filter(|at| *at != usize::MAX),
            removed: splice.removed,
            inserted: entries.count(),
            elements: Elements { item_type, stamp, source },
        }
    }
}

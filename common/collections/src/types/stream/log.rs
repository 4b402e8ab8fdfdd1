//! A stream's entries and its header.
//!
//! A stream is stored in one sorted [`Collection`], whose layout the [parent module](super) shows.
//! The *header* holds the metadata that cannot be derived from the entries, and is stored directly
//! before them. A key's *rank* is its position in the collection.

use std::ops::{Range, RangeInclusive};
use std::sync::OnceLock;

use super::id::{StreamId, encode_numbers, take_ordered};
use super::pages::read_stream_page;
use super::producers::Idempotency;
use crate::collection::Collection;
use crate::entry::Entry;
use crate::packing::{put_bytes, put_number, take_bytes, take_number};
use crate::types::hashed::Key;
use crate::types::pager::{PageCursor, PageResult, PageSink};
use crate::types::{CollectionType, Element, ItemType};

// The keys of the common field names and of the header.
pub(super) const NAMES: &[u8] = &[3];
pub(super) const HEADER: &[u8] = &[4];

/// A Redis stream: entries with ascending ids, and their consumer groups.
#[derive(Clone, Default, Debug)]
pub struct Stream {
    pub(super) collection: Collection,
    header: Header,
    /// The number of stream entries, not counting the header, the common names or the groups.
    len: usize,
    /// Caches [`Stream::last_entry_id`], because finding the last entry scans an entire leaf.
    last_entry_id: OnceLock<StreamId>,
}

/// The stream's metadata that cannot be derived from its entries. [`Stream::add`] never changes it.
#[derive(Clone, Copy, Default, Debug)]
struct Header {
    /// A lower bound for [`Stream::last_id`], which is the higher of this and the last entry's id.
    /// It is updated before the last entry is removed, so that the id is not used again.
    last_id: StreamId,
    max_deleted_id: StreamId,
    /// The number of entries that were added and have since been removed.
    removed: u64,
    /// The last number assigned to a group or a consumer.
    last_number: u64,
    /// Set once the stream has had an idempotent producer, or limits for such producers.
    idempotency: Option<Idempotency>,
    /// See [`Stream::has_chosen_max_receipts`]. It is stored only together with `idempotency`.
    has_chosen_max_receipts: bool,
}

impl Header {
    fn encode(&self) -> Key {
        let Header { last_id: last, max_deleted_id: deleted, removed, last_number, .. } = *self;
        let mut bytes = encode_numbers(&[
            last.ms,
            last.sequence,
            deleted.ms,
            deleted.sequence,
            removed,
            last_number,
        ]);
        if let Some(Idempotency { duration_s, max_receipts, added, duplicates }) = self.idempotency
        {
            bytes.extend(encode_numbers(&[duration_s, max_receipts, added, duplicates]));
            if self.has_chosen_max_receipts {
                bytes.extend(encode_numbers(&[1]));
            }
        }
        bytes
    }

    fn decode(mut bytes: &[u8]) -> Header {
        let [ms, sequence, deleted_ms, deleted_sequence, removed, last_number] =
            std::array::from_fn(|_| take_ordered(&mut bytes));
        let idempotency = (!bytes.is_empty()).then(|| {
            let [duration_s, max_receipts, added, duplicates] =
                std::array::from_fn(|_| take_ordered(&mut bytes));
            Idempotency { duration_s, max_receipts, added, duplicates }
        });
        Header {
            last_id: StreamId { ms, sequence },
            max_deleted_id: StreamId { ms: deleted_ms, sequence: deleted_sequence },
            removed,
            last_number,
            idempotency,
            has_chosen_max_receipts: !bytes.is_empty(),
        }
    }
}

impl CollectionType for Stream {
    const TYPE: ItemType = ItemType::Stream;

    fn of(collection: Collection) -> Self {
        let Ok((rank, header)) = collection.search(HEADER) else { return Stream::default() };
        let len = collection.len() - rank - 1;
        Stream { header: Header::decode(header), len, collection, last_entry_id: OnceLock::new() }
    }

    fn read_page<S: PageSink>(&self, from: PageCursor, sink: &mut S) -> PageResult<S> {
        read_stream_page(sink, self, from)
    }

    fn into_collection(self) -> Collection {
        self.collection
    }
}

impl Stream {
    /// Returns the number of entries.
    pub fn len(&self) -> usize {
        self.len
    }

    /// Returns the stream's [`Element::Past`].
    pub fn history(&self) -> Element<'static> {
        Element::Past {
            last_id: self.last_id(),
            entries_added: self.entries_added(),
            max_deleted_id: self.max_deleted_id(),
        }
    }

    /// Returns whether the stream has no entries. An empty stream can still exist.
    pub fn is_empty(&self) -> bool {
        self.len == 0
    }

    /// Returns the id of the first entry, or `0-0` if the stream is empty.
    pub fn first_id(&self) -> StreamId {
        self.id_at(self.start())
    }

    /// Returns the id of the last entry that still exists, or `0-0` if the stream is empty.
    pub fn last_entry_id(&self) -> StreamId {
        match self.is_empty() {
            true => StreamId::MIN,
            false => *self.last_entry_id.get_or_init(|| self.id_at(self.collection.len() - 1)),
        }
    }

    /// Returns the id that the next entry's id must exceed. Unlike [`Stream::last_entry_id`], it
    /// does not decrease when entries are removed.
    pub fn last_id(&self) -> StreamId {
        self.header.last_id.max(self.last_entry_id())
    }

    /// Returns the highest id that was [removed](Stream::remove). Trimming does not affect it.
    pub fn max_deleted_id(&self) -> StreamId {
        self.header.max_deleted_id
    }

    /// Returns the number of entries ever added to the stream.
    pub fn entries_added(&self) -> u64 {
        self.header.removed.saturating_add(self.len as u64)
    }

    /// Iterates over the entries whose ids are within `ids`.
    pub fn range(
        &self,
        ids: RangeInclusive<StreamId>,
    ) -> impl DoubleEndedIterator<Item = StreamEntry<'_>> + ExactSizeIterator {
        let common_names = self.common_names();
        self.collection.range(self.ranks(&[], ids)).map(move |entry| StreamEntry {
            id: StreamId::decode(entry.key),
            common_names,
            encoded: entry.value,
        })
    }

    /// Returns the entry with the given id.
    pub fn get(&self, id: StreamId) -> Option<StreamEntry<'_>> {
        let encoded = self.collection.get(&id.key(&[]))?;
        Some(StreamEntry { id, common_names: self.common_names(), encoded })
    }

    /// Counts the entries whose ids are less than `id`.
    pub fn count_below(&self, id: StreamId) -> usize {
        self.collection.rank(&id.key(&[])).saturating_sub(self.start())
    }

    /// Appends an entry with at least one name-value pair. `id` must be greater than the stream's
    /// last id.
    pub fn add(&mut self, id: StreamId, fields: &[[impl AsRef<[u8]>; 2]]) {
        self.create_if_missing();

        // The first entry of an empty stream defines the common field names.
        if self.is_empty() {
            let names = encode_names(fields);
            if names != self.common_names() {
                self.insert(NAMES, &names);
            }
        }
        let encoded = encode_fields(fields, self.common_names());
        let end = self.collection.len();
        self.splice(end..end, [Entry::new(&id.key(&[]), &encoded)]);
        self.len += 1;
        self.last_entry_id = id.into();
    }

    /// Removes an entry and returns whether it existed. The entry remains pending in any group in
    /// which it was pending.
    pub fn remove(&mut self, id: StreamId) -> bool {
        let Ok((rank, _)) = self.collection.search(&id.key(&[])) else { return false };
        self.header.last_id = self.last_id();
        self.header.max_deleted_id = self.header.max_deleted_id.max(id);
        let position = rank - self.start();
        self.trim_at(position..position + 1);
        true
    }

    /// Like [`Stream::trim`], but removes the entries at `positions`, counted from 0.
    pub fn trim_at(&mut self, positions: Range<usize>) {
        if positions.start == 0 {
            return self.trim(positions.end);
        }
        self.header.last_id = self.last_id();
        let start = self.start();
        self.collection.remove_range(start + positions.start..start + positions.end);
        self.len -= positions.len();
        self.last_entry_id.take();
        self.header.removed = self.header.removed.saturating_add(positions.len() as u64);
        self.store_header(0);
    }

    /// Removes the first `count` entries.
    pub fn trim(&mut self, count: usize) {
        let count = count.min(self.len);
        if count == 0 {
            return;
        }
        if count == self.len {
            self.header.last_id = self.last_id();
        }
        self.header.removed = self.header.removed.saturating_add(count as u64);
        self.store_header(count);
    }

    /// Sets the stream's history metadata. `last_id` and `entries_added` must cover the existing
    /// entries.
    pub fn set_history(&mut self, last_id: StreamId, entries_added: u64, max_deleted_id: StreamId) {
        let removed = entries_added.saturating_sub(self.len as u64);
        self.header = Header { last_id, max_deleted_id, removed, ..self.header };
        self.store_header(0);
    }

    /// Returns the limits and counters for idempotent producers, if they have ever been set.
    #[inline]
    pub fn idempotency(&self) -> Option<Idempotency> {
        self.header.idempotency
    }

    /// Sets the limits and counters for idempotent producers. Existing receipts are kept.
    pub fn set_idempotency(&mut self, idempotency: Idempotency) {
        self.header.idempotency = Some(idempotency);
        self.store_header(0);
    }

    /// Returns whether a user has chosen the stream's number of receipts although it equals Redis's
    /// default, which is otherwise not treated as a choice.
    pub fn has_chosen_max_receipts(&self) -> bool {
        self.header.has_chosen_max_receipts
    }

    /// Sets [`Stream::has_chosen_max_receipts`]. The stream must have its [`Idempotency`].
    pub fn set_chosen_max_receipts(&mut self, is_chosen: bool) {
        if std::mem::replace(&mut self.header.has_chosen_max_receipts, is_chosen) != is_chosen {
            self.store_header(0);
        }
    }

    /// Writes the header of a new stream. This must precede any other key, because `store_header`
    /// replaces whatever is directly before the entries.
    pub(super) fn create_if_missing(&mut self) {
        if self.collection.is_empty() {
            self.store_header(0);
        }
    }

    /// Allocates a number for a new group or consumer. This writes the header, so the stream exists
    /// afterward.
    pub(super) fn next_number(&mut self) -> u64 {
        self.header.last_number = self.header.last_number.wrapping_add(1);
        self.store_header(0);
        self.header.last_number
    }

    /// Returns the ranks of the keys that consist of `prefix` followed by an id within `ids`.
    pub(super) fn ranks(&self, prefix: &[u8], ids: RangeInclusive<StreamId>) -> Range<usize> {
        let start = self.collection.rank(&ids.start().key(prefix));
        if prefix.is_empty() && *ids.end() == StreamId::MAX {
            return start..self.collection.len();
        }
        let last = self.collection.search(&ids.end().key(prefix));
        start..last.map_or_else(|rank| rank, |(rank, _)| rank + 1).max(start)
    }

    pub(super) fn insert(&mut self, key: &[u8], value: &[u8]) {
        self.collection.insert(key, value);
        self.collection.convert_to_tree_if_large();
    }

    pub(super) fn splice<'e>(
        &mut self,
        ranks: Range<usize>,
        new: impl IntoIterator<Item = Entry<'e>>,
    ) {
        self.collection.splice(ranks, new);
        self.collection.convert_to_tree_if_large();
    }

    /// Replaces the old header and the first `trimmed` entries with the current header, in one
    /// splice. With a `trimmed` of 0, this only writes the header.
    fn store_header(&mut self, trimmed: usize) {
        let start = self.start();
        let header = self.header.encode();
        self.splice(start.saturating_sub(1)..start + trimmed, [Entry::new(HEADER, &header)]);
        self.len -= trimmed;
    }

    /// Returns the rank of the first stream entry in the underlying collection.
    fn start(&self) -> usize {
        self.collection.len() - self.len
    }

    fn id_at(&self, rank: usize) -> StreamId {
        StreamId::decode(self.collection.at(rank).unwrap_or_default().key)
    }

    fn common_names(&self) -> &[u8] {
        self.collection.get(NAMES).unwrap_or_default()
    }
}

// The encoding of an entry's fields. Most entries of a stream have the same field names, so the
// stream stores those *common names* only once.
//
// ```text
// fields  0:number value:bytes*                   an entry with the common names
//         count:number (name:bytes value:bytes)*  any other entry
// names   name:bytes*                             the common names
// ```
//
// The last value has no length prefix and extends to the end.

/// An entry of a stream.
#[derive(Clone, Copy, Debug)]
pub struct StreamEntry<'a> {
    /// The entry's id.
    pub id: StreamId,
    pub(super) common_names: &'a [u8],
    pub(super) encoded: &'a [u8],
}

impl<'a> StreamEntry<'a> {
    /// Iterates over the entry's names and values in their original order. A name may occur more
    /// than once.
    pub fn fields(&self) -> impl Iterator<Item = (&'a [u8], &'a [u8])> + use<'a> {
        let mut rest = self.encoded;
        let mut own_names = take_number(&mut rest).unwrap_or(0);
        let mut names = if own_names == 0 { self.common_names } else { &[] };
        std::iter::from_fn(move || {
            let name = take_bytes(if own_names == 0 { &mut names } else { &mut rest })?;
            own_names = own_names.saturating_sub(1);
            let is_last = own_names == 0 && names.is_empty();
            Some((name, if is_last { rest } else { take_bytes(&mut rest)? }))
        })
    }

    /// Returns the raw encoded values if the entry uses the stream's common field names but was
    /// decoded without them. The values cannot be separated in that case: the last one has no
    /// length prefix, and only the number of names shows which one is last.
    pub fn values_without_names(&self) -> Option<&'a [u8]> {
        self.encoded.strip_prefix(&[0]).filter(|_| self.common_names.is_empty())
    }

    /// Returns the encoded size of the entry's fields in bytes.
    pub fn bytes(&self) -> usize {
        self.encoded.len()
    }
}

fn encode_names(fields: &[[impl AsRef<[u8]>; 2]]) -> Vec<u8> {
    let mut names = Vec::new();
    fields.iter().for_each(|[name, _]| put_bytes(name.as_ref(), &mut names));
    names
}

pub(super) fn encode_fields(fields: &[[impl AsRef<[u8]>; 2]], mut common_names: &[u8]) -> Vec<u8> {
    let is_next = |[name, _]: &[_; 2]| take_bytes(&mut common_names) == Some(AsRef::as_ref(name));
    let is_common = fields.iter().all(is_next) && common_names.is_empty();
    let bytes = fields.as_flattened().iter().map(|word| word.as_ref().len() + 2).sum();
    let mut encoded = Vec::with_capacity(bytes);
    put_number(if is_common { 0 } else { fields.len() as u64 }, &mut encoded);
    for (at, [name, value]) in fields.iter().enumerate() {
        if !is_common {
            put_bytes(name.as_ref(), &mut encoded);
        }
        match at + 1 == fields.len() {
            true => encoded.extend(value.as_ref()),
            false => put_bytes(value.as_ref(), &mut encoded),
        }
    }
    encoded
}

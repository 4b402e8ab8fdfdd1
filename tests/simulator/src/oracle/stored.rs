//! Models the stored form of a collection as a flat sequence of entries rather than a tree. The
//! entries are interpreted according to the description of the format.
//!
//! The checker keeps two vectors for each collection. It applies the splices from the log to the
//! first, and its own model of the commands to the second. Both must hold the same elements after
//! every log entry. At the end of the run, every replica must hold exactly the entries of the first
//! vector.

use bytes::Bytes;
use model::collections::{Entries, Entry, Splice, Splices};
use model::item::ItemType;

use crate::transactions::word;

/// | type | name | value |
/// | --- | --- | --- |
/// | hash | the field | its value |
/// | list | empty | the element |
/// | set | the member | empty |
/// | sorted set | the member | its score, as text |
/// | stream | the sequence number of its id, as text | the value of its only field |
///
/// A stream begins with an element without a name. Its value is the last sequence number.
pub(super) type Element = (Bytes, Bytes);

/// What precedes a member in the key of a tree: its section and its hash.
const HASHED_BYTES: usize = 5;

/// The length of each chunk of a string but the last.
const CHUNK_BYTES: usize = 163;

/// The entries of a collection, or the chunks of a string.
#[derive(Clone, PartialEq, Eq, Default)]
pub(crate) struct Stored {
    pub(crate) packed: Bytes,
    pub(crate) is_tree: bool,
}

impl std::fmt::Debug for Stored {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        let form = if self.is_tree { "a tree" } else { "packed" };
        write!(f, "{form}, {} bytes", self.packed.len())
    }
}

impl Stored {
    /// The tree with the chunks of a string.
    pub(super) fn of_string(string: &[u8]) -> Stored {
        let mut packed = Vec::new();
        for (number, chunk) in (0_u32..).zip(string.chunks(CHUNK_BYTES)) {
            Entry::new(&number.to_be_bytes(), chunk).pack(&mut packed);
        }
        Stored { packed: packed.into(), is_tree: true }
    }

    /// The string that has these chunks. `None` if they are not cut and numbered as they must be.
    pub(super) fn string(&self) -> Option<Bytes> {
        let string = Vec::from_iter(Entries(&self.packed).map(|chunk| chunk.value)).concat();
        (Stored::of_string(&string) == *self).then(|| string.into())
    }

    /// The tree that these splices make of it.
    pub(super) fn spliced(&self, splices: Splices<'_>) -> Stored {
        let mut entries: Vec<_> = Entries(&self.packed).collect();
        for Splice { at, removed, inserted } in splices {
            let start = at.min(entries.len());
            entries.splice(start..(start + removed).min(entries.len()), Entries(inserted));
        }
        let mut packed = Vec::new();
        entries.iter().for_each(|entry| entry.pack(&mut packed));
        Stored { packed: packed.into(), is_tree: true }
    }

    /// Its elements in their stored order. `None` if the entries are not of this type.
    pub(super) fn elements(&self, item_type: ItemType) -> Option<Vec<Element>> {
        let entries = unpack(&self.packed).into_iter();
        match (item_type, self.is_tree) {
            (ItemType::Hash | ItemType::Set, true) => {
                let name =
                    |key: Bytes| (key.len() >= HASHED_BYTES).then(|| key.slice(HASHED_BYTES..));
                entries.map(|(key, value)| Some((name(key)?, value))).collect()
            }
            (ItemType::SortedSet, true) => {
                let by_score = entries.filter(|(key, _)| key.starts_with(b"A"));
                let member = |(key, _): Element| {
                    let bits = u64::from_be_bytes(*key[1..].first_chunk()?);
                    let score =
                        f64::from_bits(if bits >> 63 == 1 { bits ^ 1 << 63 } else { !bits });
                    Some((key.slice(9..), word(&score)))
                };
                by_score.map(member).collect()
            }
            (ItemType::SortedSet, false) => {
                let score = |bytes: Bytes| {
                    let folded = bytes.iter().rev().fold(0, |sum, it| sum << 8 | i64::from(*it));
                    word(&(folded >> 1 ^ -(folded & 1)))
                };
                Some(entries.map(|(member, bytes)| (member, score(bytes))).collect())
            }
            (ItemType::Set, false) => Some(entries.flat_map(members).collect()),
            (ItemType::Stream, _) => stream(entries),
            _ => Some(entries.collect()),
        }
    }
}

/// The members in an entry of a small set. One without a name may have integers, after their width.
fn members(entry: Element) -> Vec<Element> {
    let Some((&width, integers)) = entry.1.split_first() else { return vec![entry] };
    let integer = |bytes: &[u8]| {
        let sign = -i64::from(bytes[bytes.len() - 1] >> 7);
        bytes.iter().rev().fold(sign, |sum, byte| sum << 8 | i64::from(*byte))
    };
    integers.chunks(width.into()).map(|bytes| (word(&integer(bytes)), Bytes::new())).collect()
}

fn stream(entries: impl Iterator<Item = Element>) -> Option<Vec<Element>> {
    let mut elements = Vec::new();
    let mut last = 0;
    for (key, value) in entries {
        match &key[..] {
            // Consumer groups and the common names of fields, then the header.
            [1 | 2, ..] | [3] => {}
            [4] => last = sequence_number(&value)?,
            id => {
                let number = sequence_number(id)?;
                elements.push((word(&number), value.slice_ref(value.strip_prefix(&[0])?)));
                last = last.max(number);
            }
        }
    }
    elements.insert(0, (Bytes::new(), word(&last)));
    Some(elements)
}

/// That of an id with the time 0, at the front of these bytes.
fn sequence_number(id: &[u8]) -> Option<u64> {
    match id {
        [16, short @ 16..144, ..] => Some(u64::from(short - 16)),
        [16, first @ 144..=255, rest @ ..] => {
            let further = rest.get(..=usize::from((first - 144) / 8))?;
            Some(further.iter().fold(u64::from(first % 8), |sum, it| sum << 8 | u64::from(*it)))
        }
        _ => None,
    }
}

/// The value of a collection in the model. Hashes and sets have no order, so they are sorted.
pub(super) fn value_of(item_type: ItemType, mut elements: Vec<Element>) -> Bytes {
    if matches!(item_type, ItemType::Hash | ItemType::Set) {
        elements.sort();
    }
    pack(&elements)
}

pub(super) fn pack(elements: &[Element]) -> Bytes {
    let mut packed = Vec::new();
    elements.iter().for_each(|(name, value)| Entry::new(name, value).pack(&mut packed));
    packed.into()
}

pub(super) fn unpack(packed: &Bytes) -> Vec<Element> {
    let owned = |(name, value)| (packed.slice_ref(name), packed.slice_ref(value));
    Entries(packed).pairs().map(owned).collect()
}

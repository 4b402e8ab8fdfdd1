//! A store-independent form of collection elements, and the commands that add them to a store.
//!
//! Scores and ids are kept as the text that the source store reported, and the target store
//! validates them.

use client_core::api::transaction::Op;
use model::collections::types::Element;
use model::commands::double_text;
use model::item::ItemType;
use serde::{Deserialize, Serialize};

use super::text::{Pairs, Text};

/// The overhead assumed for each element, in addition to its names and values.
const ELEMENT_BYTES: usize = 16;

/// An [`Element`] as it appears in a dump. Numbers are kept as text, and details that the source
/// does not report are `None`.
///
/// A stream's elements come in the order of these variants. Alternatively, each group may be
/// followed directly by its own consumers and pending entries.
#[derive(Clone, PartialEq, Eq, Hash, Debug)]
pub(crate) enum DumpedElement {
    /// An element of a list or a set.
    Member(Text),
    /// A member of a sorted set with its score.
    Scored(Text, String),
    /// A hash field with its value and its expiry time in Unix milliseconds.
    Field(Text, Text, Option<u64>),
    Entry(StreamEntry),
    Group(Group),
    Consumer(Consumer),
    Pending(Pending),
    Receipt(Receipt),
    Idempotency(Idempotency),
    Past(StreamMetadata),
}

#[derive(Clone, PartialEq, Eq, Hash, Debug, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub(crate) struct StreamEntry {
    pub(crate) id: String,
    pub(super) fields: Pairs<Text>,
}

#[derive(Clone, PartialEq, Eq, Hash, Debug, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub(crate) struct Group {
    pub(super) name: Text,
    pub(super) last_id: String,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(super) entries_read: Option<u64>,
}

#[derive(Clone, PartialEq, Eq, Hash, Debug, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub(crate) struct Consumer {
    pub(super) group: Text,
    pub(super) name: Text,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(super) seen_ms: Option<u64>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(super) active_ms: Option<u64>,
}

/// An entry that a consumer has not acknowledged.
#[derive(Clone, PartialEq, Eq, Hash, Debug, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub(crate) struct Pending {
    pub(super) group: Text,
    pub(super) id: String,
    pub(super) consumer: Text,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(super) delivered_ms: Option<u64>,
    pub(super) deliveries: u64,
    /// Set if the entry was released by `XNACK` and has no consumer. The number is higher for
    /// entries that were released later.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(super) released: Option<u64>,
}

/// The record that the entry `id` was added for a message of an idempotent producer, meaning a
/// client that names its messages with `XADD IDMP` so that the stream can recognize duplicates.
#[derive(Clone, PartialEq, Eq, Hash, Debug, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub(crate) struct Receipt {
    pub(super) producer: Text,
    pub(super) message: Text,
    pub(super) id: String,
}

/// A stream's limits and counters for idempotent producers.
#[derive(Clone, Copy, PartialEq, Eq, Hash, Debug, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub(crate) struct Idempotency {
    pub(super) duration_s: u64,
    pub(super) max_receipts: u64,
    pub(super) added: u64,
    pub(super) duplicates: u64,
}

/// A stream's metadata about entries that no longer exist.
#[derive(Clone, PartialEq, Eq, Hash, Debug)]
pub(crate) struct StreamMetadata {
    pub(super) last_id: String,
    pub(super) entries_added: Option<u64>,
    pub(super) max_deleted_id: Option<String>,
}

impl DumpedElement {
    /// Copies `element`, mapping each field's expiry time through `map_expiry` to the value that
    /// the cluster should store.
    pub(super) fn of(element: Element<'_>, map_expiry: fn(u64) -> u64) -> Self {
        let text = |bytes: &[u8]| Text(bytes.to_vec());
        match element {
            Element::Member(member) => DumpedElement::Member(text(member)),
            Element::Scored(member, score) => {
                DumpedElement::Scored(text(member), double_text(score))
            }
            Element::Field(name, value, expires_ms) => {
                DumpedElement::Field(text(name), text(value), expires_ms.map(map_expiry))
            }
            Element::Entry(id, fields) => DumpedElement::Entry(StreamEntry {
                id: id.to_string(),
                fields: Pairs::of(fields.as_flattened().iter().copied().map(text)),
            }),
            Element::Group { name, last_id, entries_read } => DumpedElement::Group(Group {
                name: text(name),
                last_id: last_id.to_string(),
                entries_read,
            }),
            Element::Consumer { group, name, seen_ms, active_ms } => {
                DumpedElement::Consumer(Consumer {
                    group: text(group),
                    name: text(name),
                    seen_ms: Some(seen_ms),
                    active_ms,
                })
            }
            Element::Pending { group, consumer, id, delivered_ms, deliveries } => {
                DumpedElement::Pending(Pending {
                    group: text(group),
                    id: id.to_string(),
                    consumer: text(consumer),
                    delivered_ms: Some(delivered_ms),
                    deliveries,
                    released: None,
                })
            }
            Element::Released { group, id, deliveries, order } => DumpedElement::Pending(Pending {
                group: text(group),
                id: id.to_string(),
                consumer: text(b""),
                delivered_ms: None,
                deliveries,
                released: Some(order),
            }),
            Element::Receipt(receipt) => DumpedElement::Receipt(Receipt {
                producer: text(receipt.producer),
                message: text(receipt.message),
                id: receipt.id.to_string(),
            }),
            Element::Idempotency(state) => DumpedElement::Idempotency(Idempotency {
                duration_s: state.duration_s,
                max_receipts: state.max_receipts,
                added: state.added,
                duplicates: state.duplicates,
            }),
            Element::Past { last_id, entries_added, max_deleted_id } => {
                DumpedElement::Past(StreamMetadata {
                    last_id: last_id.to_string(),
                    entries_added: Some(entries_added),
                    max_deleted_id: Some(max_deleted_id.to_string()),
                })
            }
        }
    }

    /// Returns the element's approximate size in a request.
    pub(super) fn bytes(&self) -> usize {
        ELEMENT_BYTES + self.texts().iter().map(|text| text.len()).sum::<usize>()
    }

    /// Returns the element's names and values.
    pub(crate) fn texts(&self) -> Vec<&Text> {
        match self {
            DumpedElement::Member(one) | DumpedElement::Scored(one, _) => vec![one],
            DumpedElement::Field(name, value, _) => vec![name, value],
            DumpedElement::Entry(entry) => {
                entry.fields.0.iter().flat_map(|(a, b)| [a, b]).collect()
            }
            DumpedElement::Group(group) => vec![&group.name],
            DumpedElement::Consumer(consumer) => vec![&consumer.group, &consumer.name],
            DumpedElement::Pending(pending) => vec![&pending.group, &pending.consumer],
            DumpedElement::Receipt(receipt) => vec![&receipt.producer, &receipt.message],
            DumpedElement::Idempotency(_) | DumpedElement::Past(_) => Vec::new(),
        }
    }

    /// Like [`DumpedElement::texts`], but returns mutable references.
    pub(super) fn texts_mut(&mut self) -> Vec<&mut Text> {
        match self {
            DumpedElement::Member(one) | DumpedElement::Scored(one, _) => vec![one],
            DumpedElement::Field(name, value, _) => vec![name, value],
            DumpedElement::Entry(entry) => {
                entry.fields.0.iter_mut().flat_map(|(a, b)| [a, b]).collect()
            }
            DumpedElement::Group(group) => vec![&mut group.name],
            DumpedElement::Consumer(consumer) => vec![&mut consumer.group, &mut consumer.name],
            DumpedElement::Pending(pending) => vec![&mut pending.group, &mut pending.consumer],
            DumpedElement::Receipt(receipt) => vec![&mut receipt.producer, &mut receipt.message],
            DumpedElement::Idempotency(_) | DumpedElement::Past(_) => Vec::new(),
        }
    }

    /// Returns the separate command that this element needs, if any. Every stream element needs
    /// one, as does a hash field that expires.
    pub(super) fn separate_command(&self, key: &[u8]) -> Option<Op> {
        // The commands below take -1 for a count or time that is unknown.
        let digits = |it: Option<u64>| it.map_or("-1".into(), |it| it.to_string()).into_bytes();
        let command = |args: &[&[u8]]| Some(Op::command(args));
        match self {
            DumpedElement::Member(_)
            | DumpedElement::Scored(..)
            | DumpedElement::Field(.., None) => None,
            DumpedElement::Field(name, _, at_ms) => {
                command(&[b"hpexpireat", key, &digits(*at_ms), b"fields", b"1", name])
            }
            DumpedElement::Entry(entry) => {
                let mut args = vec![b"xadd", key, entry.id.as_bytes()];
                args.extend(self.texts().into_iter().map(|text| &text[..]));
                command(&args)
            }
            DumpedElement::Group(Group { name, last_id, entries_read }) => {
                let id = last_id.as_bytes();
                let read = digits(*entries_read);
                command(&[b"xgroup", b"create", key, name, id, b"entriesread", &read])
            }
            DumpedElement::Consumer(Consumer { group, name, seen_ms, active_ms }) => {
                let [seen, active] = [*seen_ms, *active_ms].map(digits);
                command(&[b"stream.consumer", key, group, name, &seen, &active])
            }
            DumpedElement::Pending(Pending {
                group,
                id,
                deliveries,
                released: order @ Some(_),
                ..
            }) => {
                let [count, order] = [Some(*deliveries), *order].map(digits);
                command(&[b"stream.released", key, group, id.as_bytes(), &count, &order])
            }
            DumpedElement::Receipt(Receipt { producer, message, id }) => {
                command(&[b"stream.receipt", key, producer, message, id.as_bytes()])
            }
            DumpedElement::Idempotency(it) => {
                let [seconds, max, added, duplicates] =
                    [it.duration_s, it.max_receipts, it.added, it.duplicates].map(Some).map(digits);
                command(&[b"stream.idempotency", key, &seconds, &max, &added, &duplicates])
            }
            DumpedElement::Pending(Pending {
                group,
                id,
                consumer,
                delivered_ms,
                deliveries,
                ..
            }) => {
                let [time, count] = [*delivered_ms, Some(*deliveries)].map(digits);
                command(&[b"stream.pending", key, group, consumer, id.as_bytes(), &time, &count])
            }
            DumpedElement::Past(StreamMetadata { last_id, entries_added, max_deleted_id }) => {
                let mut args = vec![b"xsetid", key, last_id.as_bytes()];
                let added = entries_added.map(|count| count.to_string());
                for (name, arg) in [("entriesadded", &added), ("maxdeletedid", max_deleted_id)] {
                    args.extend(arg.iter().flat_map(|arg| [name.as_bytes(), arg.as_bytes()]));
                }
                command(&args)
            }
        }
    }
}

/// Returns the operations that prepare `key` so that [`add`] starts a new collection.
pub(super) fn begin(key: &[u8], item_type: ItemType) -> Vec<Op> {
    let mut operations = vec![Op::delete(key)];
    // A stream may be empty, and only `XGROUP` can create one without using up an id.
    if item_type == ItemType::Stream {
        operations.push(Op::command([b"xgroup", &b"create"[..], key, b"", b"0", b"mkstream"]));
        operations.push(Op::command([b"xgroup", &b"destroy"[..], key, b""]));
    }
    operations
}

/// Returns the operations that add `elements` to the collection under `key`.
pub(super) fn add(key: &[u8], item_type: ItemType, elements: &[DumpedElement]) -> Vec<Op> {
    let bulk_insert = item_type.info().add_command.map(|name| {
        let mut args = vec![name.as_bytes(), key];
        for element in elements {
            if let DumpedElement::Scored(_, score) = element {
                args.push(score.as_bytes());
            }
            args.extend(element.texts().into_iter().map(|text| &text[..]));
        }
        Op::command(args)
    });
    bulk_insert
        .into_iter()
        .chain(elements.iter().filter_map(|it| it.separate_command(key)))
        .collect()
}

//! Turns the pieces of a value in RDB into elements.

use model::commands::double_text;
use model::rdb::Piece;

use crate::transfer::element::{Consumer, Element, Group, Past, Pending, StreamEntry};
use crate::transfer::text::{Pairs, Text};

pub(super) struct Pieces {
    /// What the cluster gets in place of an expiry.
    expiry_here: fn(u64) -> u64,
    /// The latest ones.
    group: Text,
    consumer: Text,
}

fn text(bytes: &[u8]) -> Text {
    Text(bytes.to_vec())
}

impl Pieces {
    pub(super) fn new(expiry_here: fn(u64) -> u64) -> Self {
        Pieces { expiry_here, group: text(b""), consumer: text(b"") }
    }

    pub(super) fn element(&mut self, piece: Piece<'_>) -> Element {
        match piece {
            Piece::Member(member) => Element::Member(text(member)),
            Piece::Scored(member, score) => Element::Scored(text(member), double_text(score)),
            Piece::Field(name, value, expires_ms) => {
                Element::Field(text(name), text(value), expires_ms.map(self.expiry_here))
            }
            Piece::Entry(id, fields) => Element::Entry(StreamEntry {
                id: id.to_string(),
                fields: Pairs::of(fields.as_flattened().iter().copied().map(text)),
            }),
            Piece::Group { name, last_id, entries_read } => {
                self.group = text(name);
                Element::Group(Group {
                    name: text(name),
                    last_id: last_id.to_string(),
                    entries_read,
                })
            }
            Piece::Consumer { name, seen_ms, active_ms } => {
                self.consumer = text(name);
                let group = self.group.clone();
                Element::Consumer(Consumer {
                    group,
                    name: text(name),
                    seen_ms: Some(seen_ms),
                    active_ms,
                })
            }
            Piece::Pending { id, delivered_ms, deliveries } => Element::Pending(Pending {
                group: self.group.clone(),
                id: id.to_string(),
                consumer: self.consumer.clone(),
                delivered_ms: Some(delivered_ms),
                deliveries,
            }),
            Piece::Past { last_id, entries_added, max_deleted_id } => Element::Past(Past {
                last_id: last_id.to_string(),
                entries_added: Some(entries_added),
                max_deleted_id: Some(max_deleted_id.to_string()),
            }),
        }
    }
}

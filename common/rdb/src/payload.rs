//! One value, as `DUMP` returns it and `RESTORE` takes it.
//!
//! ```text
//! payload  code value version:u16 checksum:u64
//! ```

use std::ops::RangeInclusive;

use collections::types::{Group, Stream, StreamEntry, StreamId};

use crate::checksum::crc64;
use crate::error::{Result, require};
use crate::input::Input;
use crate::packed::Listpack;
use crate::piece::{ValueType, Visitor};
use crate::stream::COMMON_NAMES;
use crate::value::{self, Dialect};

/// A node of a stream ends with so many entries or bytes, as by Redis's defaults.
const NODE_ENTRIES: usize = 100;
const NODE_BYTES: usize = 4096;

const ALL_IDS: RangeInclusive<StreamId> = StreamId::MIN..=StreamId::MAX;

/// The versions of the format that came with these releases.
const REDIS_5: u16 = 9;
const REDIS_7_2: u16 = 11;
const REDIS_7_4: u16 = 12;

/// A payload with the right checksum.
#[derive(Clone, Copy, Debug)]
pub struct Payload<'a> {
    body: &'a [u8],
    dialect: Dialect,
}

impl<'a> Payload<'a> {
    /// `None` if the version or the checksum is wrong.
    pub fn open(bytes: &'a [u8]) -> Option<Self> {
        let (checked, checksum) = bytes.split_last_chunk()?;
        let (body, version) = checked.split_last_chunk()?;
        let dialect = Dialect::of_version(u16::from_le_bytes(*version)).ok()?;
        (crc64(0, checked) == u64::from_le_bytes(*checksum)).then_some(Payload { body, dialect })
    }

    /// The type of its value.
    pub fn value_type(&self) -> Result<ValueType> {
        let mut input = Input::new(self.body);
        Ok(value::begin(input.byte()?, self.dialect, &mut input)?.0)
    }

    /// Like [`Snapshot::value`](crate::Snapshot::value).
    pub fn value(&self, limit: usize, visitor: &mut dyn Visitor) -> Result<bool> {
        let mut input = Input::new(self.body);
        let (_, layout) = value::begin(input.byte()?, self.dialect, &mut input)?;
        let fits = value::read(layout, &mut input, limit, visitor)?;
        require(input.is_at_end()?, "more data follow the value").map(|()| fits)
    }
}

/// Writes payloads. Each has the oldest version that can hold its value, so most servers take it.
#[derive(Debug)]
pub struct Writer(Vec<u8>);

impl Writer {
    /// The payload of a string.
    pub fn string(value: &[u8]) -> Vec<u8> {
        let mut out = Writer(vec![0]);
        out.text(value);
        out.finish(REDIS_5)
    }

    /// The payload of a list.
    pub fn list<'a>(elements: impl Iterator<Item = &'a [u8]>) -> Vec<u8> {
        let mut out = Writer(vec![1]);
        out.counted(elements, Writer::text);
        out.finish(REDIS_5)
    }

    /// The payload of a set.
    pub fn set<'a>(members: impl Iterator<Item = &'a [u8]>) -> Vec<u8> {
        let mut out = Writer(vec![2]);
        out.counted(members, Writer::text);
        out.finish(REDIS_5)
    }

    /// The payload of a sorted set.
    pub fn sorted_set<'a>(members: impl Iterator<Item = (&'a [u8], f64)>) -> Vec<u8> {
        let mut out = Writer(vec![5]);
        out.counted(members, |out, (member, score)| {
            out.text(member);
            out.0.extend(score.to_le_bytes());
        });
        out.finish(REDIS_5)
    }

    /// The payload of a hash. `earliest_ms` is the least of the expiries of its fields.
    pub fn hash<'a>(
        fields: impl Iterator<Item = (&'a [u8], &'a [u8], Option<u64>)>,
        earliest_ms: Option<u64>,
    ) -> Vec<u8> {
        let mut out = Writer(vec![if earliest_ms.is_some() { 24 } else { 4 }]);
        out.0.extend(earliest_ms.into_iter().flat_map(u64::to_le_bytes));
        out.counted(fields, |out, (name, value, expires_ms)| {
            if let Some(earliest_ms) = earliest_ms {
                out.number(expires_ms.map_or(0, |ms| ms.saturating_sub(earliest_ms) + 1));
            }
            out.text(name);
            out.text(value);
        });
        out.finish(if earliest_ms.is_some() { REDIS_7_4 } else { REDIS_5 })
    }

    /// The payload of a stream.
    pub fn stream(stream: &Stream) -> Vec<u8> {
        let mut out = Writer(vec![21]);
        let mut entries = stream.range(ALL_IDS);
        let nodes = std::iter::from_fn(|| {
            let mut node = Vec::new();
            let mut bytes = 0;
            while node.len() < NODE_ENTRIES && bytes < NODE_BYTES {
                let Some(entry) = entries.next() else { break };
                bytes += entry.bytes();
                node.push(entry);
            }
            (!node.is_empty()).then_some(node)
        });
        out.counted(nodes, |out, entries| {
            out.text(&raw_id(entries[0].id));
            out.text(&node(&entries));
        });
        out.number(stream.len() as u64);
        for id in [stream.last_id(), stream.first_id(), stream.max_deleted_id()] {
            out.id(id);
        }
        out.number(stream.entries_added());
        out.counted(stream.groups(), |out, (name, group)| out.group(stream, name, &group));
        out.finish(REDIS_7_2)
    }

    fn group(&mut self, stream: &Stream, name: &[u8], group: &Group) {
        self.text(name);
        self.id(group.last_id);
        self.number(group.entries_read.unwrap_or(u64::MAX));
        self.counted(stream.pending_range(group, None, ALL_IDS), |out, pending| {
            out.0.extend(raw_id(pending.id));
            out.0.extend(pending.delivered_ms.to_le_bytes());
            out.number(pending.deliveries);
        });
        self.counted(stream.consumers(group), |out, (name, consumer)| {
            out.text(name);
            out.0.extend(consumer.seen_ms.to_le_bytes());
            out.0.extend(consumer.active_ms.unwrap_or(u64::MAX).to_le_bytes());
            let owned = stream.pending_range(group, Some(&consumer), ALL_IDS);
            out.counted(owned, |out, pending| out.0.extend(raw_id(pending.id)));
        });
    }

    /// Writes the number of the parts, and then each.
    fn counted<T>(&mut self, parts: impl Iterator<Item = T>, mut write: impl FnMut(&mut Self, T)) {
        let start = self.0.len();
        let mut count = 0;
        for part in parts {
            write(self, part);
            count += 1;
        }
        let bytes = self.0.len() - start;
        self.number(count);
        self.0[start..].rotate_left(bytes);
    }

    fn number(&mut self, number: u64) {
        let bytes = number.to_be_bytes();
        let (first, rest) = match number {
            ..0x40 => (bytes[7], 8),
            0x40..0x4000 => (0x40 | bytes[6], 7),
            0x4000..0x1_0000_0000 => (0x80, 4),
            _ => (0x81, 0),
        };
        self.0.push(first);
        self.0.extend_from_slice(&bytes[rest..]);
    }

    fn id(&mut self, id: StreamId) {
        self.number(id.ms);
        self.number(id.sequence);
    }

    fn text(&mut self, text: &[u8]) {
        self.number(text.len() as u64);
        self.0.extend_from_slice(text);
    }

    fn finish(mut self, version: u16) -> Vec<u8> {
        self.0.extend(version.to_le_bytes());
        self.0.extend(crc64(0, &self.0).to_le_bytes());
        self.0
    }
}

fn raw_id(id: StreamId) -> [u8; 16] {
    (u128::from(id.ms) << 64 | u128::from(id.sequence)).to_be_bytes()
}

/// The listpack of these entries. The first one gives the base id and the common names.
fn node(entries: &[StreamEntry<'_>]) -> Vec<u8> {
    let base = entries[0].id;
    let names: Vec<_> = entries[0].fields().map(|(name, _)| name).collect();
    let mut node = Listpack::default();
    for count in [entries.len(), 0, names.len()] {
        node.integer(count as u64);
    }
    names.iter().for_each(|name| node.text(name));
    node.integer(0);
    for entry in entries {
        let is_common = entry.fields().map(|(name, _)| name).eq(names.iter().copied());
        let count = entry.fields().count() as u64;
        node.integer(if is_common { COMMON_NAMES } else { 0 });
        node.integer(entry.id.ms.wrapping_sub(base.ms));
        node.integer(entry.id.sequence.wrapping_sub(base.sequence));
        if !is_common {
            node.integer(count);
        }
        for (name, value) in entry.fields() {
            if !is_common {
                node.text(name);
            }
            node.text(value);
        }
        node.integer(if is_common { count + 3 } else { 2 * count + 4 });
    }
    node.finish()
}

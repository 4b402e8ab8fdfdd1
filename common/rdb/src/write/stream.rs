//! Writes a stream, in version 2 or 3 of the grammar in `../stream.rs`.

use std::io::{Result, Write};
use std::ops::RangeInclusive;

use collections::types::{Group, Stream, StreamEntry, StreamId};

use super::format::{Format, REDIS_7_0, REDIS_7_2, REDIS_8_8, VALKEY_9};
use super::output::Output;
use crate::packed::Listpack;
use crate::stream::COMMON_NAMES;

/// A node ends with so many entries or bytes, as by Redis's defaults.
const NODE_ENTRIES: usize = 100;
const NODE_BYTES: usize = 4096;

const ALL_IDS: RangeInclusive<StreamId> = StreamId::MIN..=StreamId::MAX;

pub(super) fn write(
    stream: &Stream,
    key: Option<&[u8]>,
    out: &mut Output<impl Write>,
) -> Result<()> {
    // Without these times, a consumer counts as active when it was last seen.
    let has_active_times = out.format != Format::Redis70
        && stream.groups().any(|(_, group)| {
            stream.consumers(&group).any(|(_, it)| it.active_ms != Some(it.seen_ms))
        });
    out.begin(if has_active_times { (21, REDIS_7_2) } else { (19, REDIS_7_0) }, key)?;
    out.count(nodes(stream).count())?;
    for entries in nodes(stream) {
        let node = node(&entries, out.format);
        // Earlier servers must refuse what they would misread.
        match out.format {
            Format::Valkey if node.is_at_border => out.version = VALKEY_9,
            Format::Redis88 if node.is_at_border => out.version = REDIS_8_8,
            _ => {}
        }
        out.text(&raw_id(entries[0].id))?;
        out.text(&node.finish())?;
    }
    out.count(stream.len())?;
    for id in [stream.last_id(), stream.first_id(), stream.max_deleted_id()] {
        write_id(id, out)?;
    }
    out.number(stream.entries_added())?;
    out.count(stream.groups().len())?;
    stream.groups().try_for_each(|(name, group)| {
        out.text(name)?;
        write_group(stream, &group, has_active_times, out)
    })
}

fn write_group(
    stream: &Stream,
    group: &Group,
    has_active_times: bool,
    out: &mut Output<impl Write>,
) -> Result<()> {
    write_id(group.last_id, out)?;
    out.number(group.entries_read.unwrap_or(u64::MAX))?;
    out.count(stream.pending_count(group, None))?;
    for pending in stream.pending_range(group, None, ALL_IDS) {
        out.raw(&raw_id(pending.id))?;
        out.time(Some(pending.delivered_ms))?;
        out.number(pending.deliveries)?;
    }
    out.count(stream.consumers(group).len())?;
    for (name, consumer) in stream.consumers(group) {
        out.text(name)?;
        out.time(Some(consumer.seen_ms))?;
        if has_active_times {
            out.time(consumer.active_ms)?;
        }
        let mut owned = stream.pending_range(group, Some(&consumer), ALL_IDS);
        out.count(owned.len())?;
        owned.try_for_each(|pending| out.raw(&raw_id(pending.id)))?;
    }
    Ok(())
}

fn write_id(id: StreamId, out: &mut Output<impl Write>) -> Result<()> {
    out.number(id.ms)?;
    out.number(id.sequence)
}

/// The entries of each node.
fn nodes(stream: &Stream) -> impl Iterator<Item = Vec<StreamEntry<'_>>> {
    let mut entries = stream.range(ALL_IDS);
    std::iter::from_fn(move || {
        let mut node = Vec::new();
        let mut bytes = 0;
        while node.len() < NODE_ENTRIES && bytes < NODE_BYTES {
            let Some(entry) = entries.next() else { break };
            bytes += entry.bytes();
            node.push(entry);
        }
        (!node.is_empty()).then_some(node)
    })
}

fn raw_id(id: StreamId) -> [u8; 16] {
    (u128::from(id.ms) << 64 | u128::from(id.sequence)).to_be_bytes()
}

/// The listpack of these entries. The first one gives the base id and the common names.
fn node(entries: &[StreamEntry<'_>], format: Format) -> Listpack {
    let base = entries[0].id;
    let names: Vec<_> = entries[0].fields().map(|(name, _)| name).collect();
    let mut node = Listpack::new(matches!(format, Format::Redis | Format::Redis70));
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
    node
}

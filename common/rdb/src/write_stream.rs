//! Writes a stream, in one of the versions of the grammar in `stream.rs`. The entries are written
//! in *nodes* of up to 100 entries, and at most one node is buffered in memory.

use std::io::{Result, Write};
use std::ops::RangeInclusive;

use collections::types::{Group, Idempotency, ItemType, Stream, StreamEntry, StreamId};

use crate::packed::Listpack;
use crate::stream::{COMMON_NAMES, estimate_entries_read};
use crate::write::{Format, Output, REDIS_5, REDIS_7_0, REDIS_7_2, REDIS_8_6, REDIS_8_8, VALKEY_9};

/// The type code of each version of the stream encoding, and the RDB version that introduced it.
const CODES: [(u8, u16); 5] =
    [(FIRST_CODE, REDIS_5), (19, REDIS_7_0), (21, REDIS_7_2), (26, REDIS_8_6), (27, REDIS_8_8)];
const FIRST_CODE: u8 = ItemType::Stream.info().rdb_code;

/// A stream node is closed once it has reached this many entries or bytes, as with Redis's
/// defaults. Its last entry may take it past the byte limit.
const NODE_ENTRIES: usize = 100;
const NODE_BYTES: usize = 4096;

const ALL_IDS: RangeInclusive<StreamId> = StreamId::MIN..=StreamId::MAX;

/// Returns the oldest stream encoding (1 to 5) that loses none of the stream's state. Older
/// encodings omit some fields, which is harmless if the loading server would derive the same
/// values. If `format` does not support the required encoding, this returns an older one.
fn version_for(stream: &Stream, format: Format) -> u8 {
    let length = stream.len() as u64;
    // If active times are not written, a server takes a consumer's seen time as its active time.
    let has_active_times =
        |group: &Group| stream.consumers(group).any(|(_, it)| it.active_ms != Some(it.seen_ms));
    let has_count = |group: &Group| {
        group.entries_read
            != estimate_entries_read(length, stream.first_id(), stream.last_id(), group.last_id)
    };
    let keeps_released = matches!(format, Format::Redis | Format::Redis88);
    let keeps_producers = keeps_released || format == Format::Redis86;
    match format {
        _ if keeps_released && stream.groups().any(|(_, it)| has_released(stream, &it)) => 5,
        _ if keeps_producers && stream.idempotency().is_some() => 4,
        Format::Redis6 => 1,
        _ if format != Format::Redis70 && stream.groups().any(|(_, it)| has_active_times(&it)) => 3,
        _ if stream.entries_added() != length || stream.max_deleted_id() != StreamId::MIN => 2,
        _ => 1 + u8::from(stream.groups().any(|(_, it)| has_count(&it))),
    }
}

/// Returns the number of entries ever added, limited to the range that servers accept.
fn entries_added(stream: &Stream) -> u64 {
    stream.entries_added().clamp(stream.len() as u64, i64::MAX.cast_unsigned())
}

fn has_released(stream: &Stream, group: &Group) -> bool {
    group.is_indexed() && stream.released_count(group) > 0
}

pub(crate) fn write_stream(
    stream: &Stream,
    key: Option<&[u8]>,
    out: &mut Output<impl Write>,
) -> Result<()> {
    // Programs may compare `DUMP` payloads, so keep them stable by always using at least version 2.
    let version = version_for(stream, out.format).max(1 + u8::from(key.is_none()));
    out.begin(CODES[usize::from(version) - 1], key)?;
    // Redis 7 cannot load encodings 4 and 5 anyway, so by default write their nodes for Redis 8.8.
    let is_for_8_8 = version >= 4 && out.format == Format::Redis;
    let format = if is_for_8_8 { Format::Redis88 } else { out.format };
    out.count(nodes(stream).count())?;
    for entries in nodes(stream) {
        let node = build_node(&entries, format);
        // If the node has an ambiguous length in the short form, raise the RDB version. Older
        // servers then refuse the data instead of misreading it, and Redis 8.12 expects that form.
        match format {
            Format::Valkey if node.has_ambiguous_length => out.version = VALKEY_9,
            Format::Redis88 if node.has_ambiguous_length => out.version = REDIS_8_8,
            _ => {}
        }
        out.text(&raw_id(entries[0].id))?;
        out.text(&node.finish())?;
    }
    out.count(stream.len())?;
    write_id(stream.last_id(), out)?;
    if version >= 2 {
        write_id(stream.first_id(), out)?;
        write_id(stream.max_deleted_id(), out)?;
        out.number(entries_added(stream))?;
    }
    out.count(stream.groups().len())?;
    stream.groups().try_for_each(|(name, group)| {
        out.text(name)?;
        write_group(stream, &group, version, out)
    })?;
    if version >= 4 { write_producers(stream, out) } else { Ok(()) }
}

fn write_producers(stream: &Stream, out: &mut Output<impl Write>) -> Result<()> {
    let state = stream.idempotency().unwrap_or(Idempotency::UNUSED);
    out.number(state.duration_s)?;
    out.number(state.max_receipts)?;
    if stream.idempotency() == Some(Idempotency::UNUSED) && stream.receipts(0).next().is_none() {
        // These limits were set, but look like those that Redis writes for any stream. Tell them
        // apart by one producer without receipts, which Redis skips.
        out.count(1)?;
        out.text(b"-")?;
        return [0; 3].into_iter().try_for_each(|number| out.number(number));
    }
    // Count as of time 0, so that the counts include expired receipts, as `receipts` does. The
    // server that loads them can tell from their ids that they have expired.
    out.count(stream.receipt_counts(0).count())?;
    let mut receipts = stream.receipts(0);
    for (producer, count) in stream.receipt_counts(0) {
        out.text(producer)?;
        out.count(count)?;
        for receipt in receipts.by_ref().take(count) {
            out.text(receipt.message)?;
            write_id(receipt.id, out)?;
        }
    }
    out.number(state.added)?;
    out.number(state.duplicates)
}

fn write_group(
    stream: &Stream,
    group: &Group,
    version: u8,
    out: &mut Output<impl Write>,
) -> Result<()> {
    write_id(group.last_id, out)?;
    if version >= 2 {
        // `ENTRIESREAD` and `XSETID` can leave a group with more read entries than the stream ever
        // had. Redis 8.12 refuses to load that.
        out.number(group.entries_read.map_or(u64::MAX, |it| it.min(entries_added(stream))))?;
    }
    let mut released = Vec::new();
    out.count(stream.pending_count(group, None))?;
    for pending in stream.pending_range(group, None, ALL_IDS) {
        out.raw(&raw_id(pending.id))?;
        out.time(Some(pending.delivered_ms))?;
        out.number(pending.deliveries)?;
        released.extend(pending.release_order().map(|order| (order, pending.id)));
    }
    released.sort_unstable();
    let mut released: Vec<_> = released.into_iter().map(|(_, id)| id).collect();

    // Before version 5, every pending entry needs an owner. The released ones go to the consumer
    // with an empty name, which is added if necessary.
    let unowned = if version < 5 { std::mem::take(&mut released) } else { Vec::new() };
    let adds_consumer = !unowned.is_empty() && stream.consumer(group, b"").is_none();
    out.count(stream.consumers(group).len() + usize::from(adds_consumer))?;
    if adds_consumer {
        write_consumer(b"", (0, None), version, out)?;
        write_ids(&unowned, out)?;
    }
    for (name, consumer) in stream.consumers(group) {
        write_consumer(name, (consumer.seen_ms, consumer.active_ms), version, out)?;
        let adopted = if name.is_empty() { &unowned[..] } else { &[] };
        let owned = stream.pending_range(group, Some(&consumer), ALL_IDS).map(|it| it.id);
        out.count(owned.len() + adopted.len())?;
        owned.chain(adopted.iter().copied()).try_for_each(|id| out.raw(&raw_id(id)))?;
    }
    if version >= 5 { write_ids(&released, out) } else { Ok(()) }
}

/// Writes a consumer's name and times, but not its pending entries.
fn write_consumer(
    name: &[u8],
    (seen_ms, active_ms): (u64, Option<u64>),
    version: u8,
    out: &mut Output<impl Write>,
) -> Result<()> {
    out.text(name)?;
    out.time(Some(seen_ms))?;
    if version >= 3 { out.time(active_ms) } else { Ok(()) }
}

fn write_ids(ids: &[StreamId], out: &mut Output<impl Write>) -> Result<()> {
    out.count(ids.len())?;
    ids.iter().try_for_each(|id| out.raw(&raw_id(*id)))
}

fn write_id(id: StreamId, out: &mut Output<impl Write>) -> Result<()> {
    out.number(id.ms)?;
    out.number(id.sequence)
}

/// Splits the stream's entries into nodes.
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

/// Builds the listpack for `entries`. The first entry provides the base id and the common names.
fn build_node(entries: &[StreamEntry<'_>], format: Format) -> Listpack {
    let base = entries[0].id;
    let names: Vec<_> = entries[0].fields().map(|(name, _)| name).collect();
    let mut node = Listpack::new(!matches!(format, Format::Redis88 | Format::Valkey));

    // The node's header: the numbers of live and deleted entries, the common names, and a 0.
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
        // An entry ends with the number of its preceding listpack elements.
        node.integer(if is_common { count + 3 } else { 2 * count + 4 });
    }
    node
}

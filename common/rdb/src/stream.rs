//! Reads a Redis stream from RDB data, and passes its entries and consumer groups to the visitor.
//!
//! The entries are stored in *nodes*, each of which is a listpack (see `packed.rs`). A node starts
//! with its numbers of live and deleted entries, and with field names that its entries can share.
//! An entry's id is relative to the node's base id, and the entry ends with its number of listpack
//! elements. Each group lists its pending entries, and then the consumers that own them.
//!
//! In this grammar, `*` means a count followed by that many parts, and `[n: ...]` is present from
//! version `n` of the stream encoding on.
//!
//! ```text
//! stream    (base-id node)* length last-id [2: first-id deleted-id added] group* [4: producers]
//! node      live deleted name* 0, then its entries                                   a listpack
//! entry     flags ms sequence (a value for each name | (name value)*) elements       relative ids
//! group     name last-id [2: read] (id time deliveries)* consumer* [5: released-id*]
//! consumer  name seen [3: active] id*
//! producers duration max-size (name (message id)*)* added duplicates
//! ```

use std::borrow::Cow;
use std::io::BufRead;
use std::ops::RangeInclusive;

use collections::types::{Idempotency, Receipt, StreamId};

use crate::error::{Error, Result, require};
use crate::input::{Input, ValueReader};
use crate::packed::{Node, Packing};
use crate::visitor::Element;

/// The flags of an entry.
const DELETED: u64 = 1;
pub(crate) const COMMON_NAMES: u64 = 2;

/// The maximum number of names and values in one entry. Each uses far more memory than it does in a
/// compressed node.
const MAX_TEXTS: u64 = 1 << 20;

const BAD_ENTRIES: &str = "the entries of a stream do not fit together";
const BAD_PENDING: &str = "the pending entries of a stream do not fit its consumers";

/// A summary of the entries read so far.
#[derive(Default)]
struct EntriesSoFar {
    count: u64,
    first_id: Option<StreamId>,
    max_id: StreamId,
}

/// A group's pending entries, sorted by id. The file lists them first with their delivery times and
/// counts, and names their consumers later. An entry's details become `None` once its consumer has
/// been read.
type PendingEntries = [(StreamId, Option<(u64, u64)>)];

pub(crate) fn read(value: &mut ValueReader<'_, impl BufRead>, version: u8) -> Result {
    let mut seen = EntriesSoFar::default();
    let nodes = value.input.number()?;
    for _ in 0..nodes {
        let base = value.input.string(16)?.and_then(|bytes| bytes.try_into().ok());
        let base = raw_id(base.ok_or(Error::Damaged(BAD_ENTRIES))?);
        if let Some(bytes) = value.node()? {
            read_entries(value, Node::new(Packing::Listpack, &bytes)?, base, &mut seen)?;
        }
    }
    // Redis loads a stream whose length is wrong, unless it has no node at all.
    require(value.input.number()? == 0 || nodes > 0, BAD_ENTRIES)?;

    // Read the stream's metadata, and check it against the entries.
    let last_id = read_stream_id(value.input)?;
    let (max_deleted_id, entries_added) = match version {
        1 => (StreamId::MIN, 0),
        _ => (
            read_stream_id(value.input).and_then(|_first| read_stream_id(value.input))?,
            value.input.number()?,
        ),
    };
    let entries_added = entries_added.max(seen.count);
    require(seen.max_id.max(max_deleted_id) <= last_id, BAD_ENTRIES)?;
    require(entries_added < 1 << 63, BAD_ENTRIES)?;
    let first_id = seen.first_id.unwrap_or_default();
    for _ in 0..value.input.number()? {
        read_group(value, version, |id| estimate_entries_read(seen.count, first_id, last_id, id))?;
    }
    if version >= 4 {
        read_producers(value)?;
    }
    value.visit(Element::Past { last_id, entries_added, max_deleted_id })
}

/// Estimates `entries-read` for a group saved by Redis 5 or 6, as later servers do. `read_id` is
/// the group's last delivered id, and the other arguments describe the stream. The count is known
/// only if the group is at either end of the stream.
pub fn estimate_entries_read(
    length: u64,
    first_id: StreamId,
    last_id: StreamId,
    read_id: StreamId,
) -> Option<u64> {
    if length == 0 || read_id == last_id {
        return Some(length);
    }
    (read_id <= first_id).then_some(u64::from(read_id == first_id))
}

fn read_stream_id(input: &mut Input<impl BufRead>) -> Result<StreamId> {
    Ok(StreamId { ms: input.number()?, sequence: input.number()? })
}

fn raw_id(bytes: [u8; 16]) -> StreamId {
    let both = u128::from_be_bytes(bytes);
    StreamId { ms: (both >> 64) as u64, sequence: both as u64 }
}

fn read_texts<'a>(node: &mut Node<'a>, count: u64) -> Result<Vec<Cow<'a, [u8]>>> {
    if count > MAX_TEXTS {
        return Err(Error::Unsupported(format!("an entry with over {} fields", MAX_TEXTS / 2)));
    }
    (0..count).map(|_| node.text()).collect()
}

/// Visits the entries of one node, skipping those that are marked as deleted.
fn read_entries(
    value: &mut ValueReader<'_, impl BufRead>,
    mut node: Node<'_>,
    base: StreamId,
    seen: &mut EntriesSoFar,
) -> Result {
    // The node's header: the numbers of live and deleted entries, the common names, and a 0.
    let entry_count = node.count()? + node.count()?;
    let names = node.count().and_then(|count| read_texts(&mut node, count))?;
    require(node.count()? == 0, BAD_ENTRIES)?;

    for _ in 0..entry_count {
        let flags = node.count()?;
        let ms = base.ms.wrapping_add_signed(node.integer()?);
        let id = StreamId { ms, sequence: base.sequence.wrapping_add_signed(node.integer()?) };

        // An entry with the common names stores only values, and any other stores pairs. The
        // trailing count also includes the flags, the two parts of the id, and any pair count.
        let is_common = flags & COMMON_NAMES != 0;
        let count = if is_common { names.len() as u64 } else { 2 * node.count()? };
        let own = read_texts(&mut node, count)?;
        require(count > 0 && node.count()? == count + 3 + u64::from(!is_common), BAD_ENTRIES)?;
        if flags & DELETED != 0 {
            continue;
        }
        require(id > seen.max_id, BAD_ENTRIES)?;
        *seen = EntriesSoFar {
            count: seen.count + 1,
            first_id: seen.first_id.or(Some(id)),
            max_id: id,
        };
        let fields: Vec<_> = match is_common {
            true => names.iter().zip(&own).map(|(name, text)| [&**name, &**text]).collect(),
            false => own.as_chunks().0.iter().map(|[name, text]| [&**name, &**text]).collect(),
        };
        value.visit(Element::Entry(id, &fields))?;
    }
    require(!node.has_more()?, BAD_ENTRIES)
}

/// Reads a consumer group with its consumers and their pending entries.
fn read_group(
    value: &mut ValueReader<'_, impl BufRead>,
    version: u8,
    estimate: impl Fn(StreamId) -> Option<u64>,
) -> Result {
    let group = &value.element()?;
    let last_id = read_stream_id(value.input)?;
    let read = if version >= 2 { Some(value.input.number()?) } else { estimate(last_id) };
    let entries_read = read.filter(|read| read.cast_signed() >= 0);
    value.visit(Element::Group { name: group, last_id, entries_read })?;

    // Collect the pending entries. Each is visited later, when its consumer is known.
    let mut pending = Vec::new();
    for _ in 0..value.input.number()? {
        let id = raw_id(value.input.array()?);
        require(pending.last().is_none_or(|(before, _)| *before < id), BAD_PENDING)?;
        pending.push((id, Some((value.input.time()?.unwrap_or(0), value.input.number()?))));
    }
    for _ in 0..value.input.number()? {
        let name = value.element()?;
        let seen_ms = value.input.time()?.unwrap_or(0);
        let active_ms = if version >= 3 { value.input.time()? } else { Some(seen_ms) };
        value.visit(Element::Consumer { group, name: &name, seen_ms, active_ms })?;
        for _ in 0..value.input.number()? {
            let (id, (delivered_ms, deliveries)) = take_pending(value.input, &mut pending)?;
            value.visit(Element::Pending {
                group,
                consumer: &name,
                id,
                delivered_ms,
                deliveries,
            })?;
        }
    }
    // Entries released by `XNACK` have no owner, and are listed in the order of their release.
    let released = if version >= 5 { value.input.number()? } else { 0 };
    for order in 0..released {
        let (id, (_, deliveries)) = take_pending(value.input, &mut pending)?;
        value.visit(Element::Released { group, id, deliveries, order })?;
    }
    require(pending.iter().all(|(_, delivery)| delivery.is_none()), BAD_PENDING)
}

/// Reads the id of a pending entry, and takes its delivery time and count out of `pending`.
fn take_pending(
    input: &mut Input<impl BufRead>,
    pending: &mut PendingEntries,
) -> Result<(StreamId, (u64, u64))> {
    let id = raw_id(input.array()?);
    let found = pending.binary_search_by_key(&id, |(id, _)| *id).ok();
    let delivery = found.and_then(|at| pending[at].1.take());
    Ok((id, delivery.ok_or(Error::Damaged(BAD_PENDING))?))
}

/// Reads the state of `XADD IDMP`. Redis saves it for every stream, so it is visited only if it
/// differs from that of a stream that never used the option.
fn read_producers(value: &mut ValueReader<'_, impl BufRead>) -> Result {
    let clamp =
        |number: u64, valid: RangeInclusive<u64>| number.clamp(*valid.start(), *valid.end());
    let duration_s = clamp(value.input.number()?, Idempotency::DURATIONS_S);
    let max_receipts = clamp(value.input.number()?, Idempotency::MAX_RECEIPTS);
    let producers = value.input.number()?;
    for _ in 0..producers {
        let producer = &value.element()?;
        for _ in 0..value.input.number()? {
            let message = &value.element()?;
            let id = read_stream_id(value.input)?;
            value.visit(Element::Receipt(Receipt { producer, message, id }))?;
        }
    }
    let added = value.input.number()?;
    let state = Idempotency { duration_s, max_receipts, added, duplicates: value.input.number()? };
    if producers == 0 && state == Idempotency::UNUSED {
        return Ok(());
    }
    value.visit(Element::Idempotency(state))
}

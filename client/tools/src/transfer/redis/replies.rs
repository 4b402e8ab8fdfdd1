//! Converts the replies of a Redis server that is being copied to keys and collection elements.
//!
//! The functions that return an `Option` return `None` if the reply has an unexpected shape.

use model::collections::types::{Element, ElementKind, Idempotency, StreamId};
use model::item::ItemType;
use model::rdb::estimate_entries_read;

use super::link::{Reply, SourceError};
use crate::transfer::element::{
    Consumer, DumpedElement, Group, Pending, StreamEntry, StreamMetadata,
};
use crate::transfer::text::{Pairs, Text};

/// The maximum size of a page of keys or elements, or of a reply to `INFO`.
pub(super) const MAX_PAGE_BYTES: usize = 64 * 1024 * 1024;

/// Splits a reply to `SCAN` or a similar command into the next cursor and the values.
pub(super) fn parse_scan_reply(
    reply: Reply,
    command: &str,
) -> Result<(Vec<u8>, Vec<Vec<u8>>), SourceError> {
    let Reply::Array(parts) = reply else { return Err(reply.unexpected(command)) };
    match <[_; 2]>::try_from(parts) {
        Ok([Reply::Bytes(cursor), Reply::Array(parts)]) => Ok((cursor, values(parts, command)?)),
        _ => Err(Reply::Nil.unexpected(command)),
    }
}

pub(super) fn values(parts: Vec<Reply>, command: &str) -> Result<Vec<Vec<u8>>, SourceError> {
    let value = |part| match part {
        Reply::Bytes(value) => Ok(value),
        other => Err(other.unexpected(command)),
    };
    parts.into_iter().map(value).collect()
}

/// Converts the values of a reply to the elements of a collection other than a stream.
pub(super) fn elements(item_type: ItemType, values: Vec<Vec<u8>>) -> Vec<DumpedElement> {
    let texts = values.into_iter().map(Text);
    let pair = match item_type.info().elements {
        ElementKind::Field => |(name, value)| DumpedElement::Field(name, value, None),
        ElementKind::Scored => |(member, score): (Text, Text)| {
            DumpedElement::Scored(member, String::from_utf8_lossy(&score).into_owned())
        },
        _ => return texts.map(DumpedElement::Member).collect(),
    };
    Pairs::of(texts).0.into_iter().map(pair).collect()
}

/// The reply to `XINFO STREAM FULL`.
pub(super) struct StreamInfo {
    /// The stream's first entries.
    pub(super) entries: Vec<DumpedElement>,
    pub(super) groups: Vec<GroupInfo>,
    /// The limits for idempotent producers, if there are any, and the stream's history.
    pub(super) metadata: Vec<DumpedElement>,
}

pub(super) struct GroupInfo {
    pub(super) name: Text,
    /// The group itself, followed by its consumers.
    pub(super) with_consumers: Vec<DumpedElement>,
    /// The group's first pending entries.
    pub(super) pending: Vec<DumpedElement>,
}

/// Parses a reply to `XINFO STREAM FULL`, or returns `None` if it is malformed. Before Redis 7, the
/// reply has no counters.
pub(super) fn stream(info: &[Reply]) -> Option<StreamInfo> {
    let past = StreamMetadata {
        last_id: utf8_string(find_field(info, "last-generated-id")?)?,
        entries_added: find_field(info, "entries-added").and_then(number),
        max_deleted_id: find_field(info, "max-deleted-entry-id").and_then(utf8_string),
    };
    Some(StreamInfo {
        entries: entries(as_array(find_field(info, "entries")?)?)?,
        groups: as_array(find_field(info, "groups")?)?
            .iter()
            .map(|it| group(it, info))
            .collect::<Option<_>>()?,
        metadata: idempotency(info).into_iter().chain([DumpedElement::Past(past)]).collect(),
    })
}

/// Returns a stream's limits and counters for idempotent producers, unless they are the defaults.
fn idempotency(info: &[Reply]) -> Option<DumpedElement> {
    let field = |name| find_field(info, name).and_then(number);
    let state = Idempotency {
        duration_s: field("idmp-duration")?,
        max_receipts: field("idmp-maxsize")?,
        added: field("iids-added")?,
        duplicates: field("iids-duplicates")?,
    };
    (state != Idempotency::UNUSED).then(|| DumpedElement::of(Element::Idempotency(state), |ms| ms))
}

/// Returns a group's `entries-read` count. Before Redis 7, the count is estimated in the way that
/// later versions would.
fn entries_read(group: &[Reply], stream: &[Reply]) -> Option<u64> {
    if let Some(read) = find_field(group, "entries-read") {
        return number(read);
    }
    let id = |reply: &Reply| StreamId::parse(&utf8_string(reply)?);
    let first = as_array(find_field(stream, "entries")?)?.first();
    estimate_entries_read(
        number(find_field(stream, "length")?)?,
        first.and_then(|entry| id(as_array(entry)?.first()?)).unwrap_or_default(),
        id(find_field(stream, "last-generated-id")?)?,
        id(find_field(group, "last-delivered-id")?)?,
    )
}

fn group(info: &Reply, stream: &[Reply]) -> Option<GroupInfo> {
    let info = as_array(info)?;
    let name = text(find_field(info, "name")?)?;
    let mut with_consumers = vec![DumpedElement::Group(Group {
        name: name.clone(),
        last_id: utf8_string(find_field(info, "last-delivered-id")?)?,
        entries_read: entries_read(info, stream),
    })];
    for consumer in as_array(find_field(info, "consumers")?)? {
        let consumer = as_array(consumer)?;
        with_consumers.push(DumpedElement::Consumer(Consumer {
            group: name.clone(),
            name: text(find_field(consumer, "name")?)?,
            seen_ms: find_field(consumer, "seen-time").and_then(number),
            active_ms: find_field(consumer, "active-time").and_then(number),
        }));
    }
    let pending = pending(&name, as_array(find_field(info, "pending")?)?, |unix_ms| unix_ms)?;
    Some(GroupInfo { name, with_consumers, pending })
}

pub(super) fn entries(all: &[Reply]) -> Option<Vec<DumpedElement>> {
    let entry = |entry| {
        let [id, fields] = as_array(entry)? else { return None };
        let fields = Pairs::of(as_array(fields)?.iter().map(text).collect::<Option<Vec<_>>>()?);
        Some(DumpedElement::Entry(StreamEntry { id: utf8_string(id)?, fields }))
    };
    all.iter().map(entry).collect()
}

/// Parses a group's pending entries. `unix_ms` converts each entry's time field to its delivery
/// time.
pub(super) fn pending(
    group: &Text,
    all: &[Reply],
    unix_ms: impl Fn(u64) -> u64,
) -> Option<Vec<DumpedElement>> {
    let pending = |pending| {
        let [id, consumer, time, deliveries] = as_array(pending)? else { return None };
        let consumer = text(consumer)?;
        let delivered_ms = number(time).map(&unix_ms);
        // A released entry has the delivery time 0 or the idle time -1. Redis does not report the
        // order in which entries were released.
        let is_released = consumer.is_empty() && delivered_ms.unwrap_or(0) == 0;
        Some(DumpedElement::Pending(Pending {
            group: group.clone(),
            id: utf8_string(id)?,
            consumer,
            delivered_ms,
            deliveries: number(deliveries)?,
            released: is_released.then_some(0),
        }))
    };
    all.iter().map(pending).collect()
}

/// Looks up `wanted` in a list of alternating names and values.
pub(super) fn find_field<'r>(pairs: &'r [Reply], wanted: &str) -> Option<&'r Reply> {
    let is_wanted = |name: &Reply| matches!(name, Reply::Bytes(name) if name == wanted.as_bytes());
    pairs.as_chunks().0.iter().find(|[name, _]| is_wanted(name)).map(|[_, value]| value)
}

fn as_array(reply: &Reply) -> Option<&[Reply]> {
    if let Reply::Array(parts) = reply { Some(parts) } else { None }
}

fn text(reply: &Reply) -> Option<Text> {
    if let Reply::Bytes(bytes) = reply { Some(Text(bytes.clone())) } else { None }
}

fn utf8_string(reply: &Reply) -> Option<String> {
    String::from_utf8(text(reply)?.0).ok()
}

/// Returns the reply's integer if it has one that is not negative.
fn number(reply: &Reply) -> Option<u64> {
    if let Reply::Integer(number) = reply { (*number).try_into().ok() } else { None }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn entries_read_is_estimated_for_redis_6_groups() {
        let bytes = |text: &str| Reply::Bytes(text.into());
        let stream = [
            [bytes("length"), Reply::Integer(3)],
            [bytes("last-generated-id"), bytes("4-0")],
            [bytes("entries"), Reply::Array(vec![Reply::Array(vec![bytes("2-0")])])],
        ];
        let stream = stream.as_flattened();
        let read = |id| entries_read(&[bytes("last-delivered-id"), bytes(id)], stream);
        assert_eq!(["0-0", "2-0", "3-0", "4-0"].map(read), [Some(0), Some(1), None, Some(3)]);
        let unknown = [bytes("last-delivered-id"), bytes("4-0"), bytes("entries-read"), Reply::Nil];
        assert_eq!(entries_read(&unknown, stream), None);
    }
}

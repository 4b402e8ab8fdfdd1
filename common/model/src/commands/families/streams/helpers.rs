//! Helpers shared by the stream commands, for keys, IDs and replies.

use std::ops::RangeInclusive;

use bytes::Bytes;
use collections::MAX_LEAF_BYTES;
use collections::types::{Consumer, Group, Stream, StreamEntry, StreamId};
use smallvec::SmallVec;

use crate::commands::arguments::integer;
use crate::commands::draft::{
    BYTES_PER_ITEM, CommandResult, Draft, OpenCollection, Reply, ReplyBuilder, ReplyPart,
    check_stream_name,
};
use crate::commands::errors::{NO_PERMISSION, error_quoting};
use crate::settings::Class;

pub(super) const ALL_IDS: RangeInclusive<StreamId> = StreamId::MIN..=StreamId::MAX;

/// The cost of finding or changing an entry, as the number of bytes that could be copied in the
/// same time. Commands charge the transaction's work budget a multiple of this, which estimates how
/// many lookups and changes they make.
pub(super) const LOOKUP_BYTES: usize = MAX_LEAF_BYTES;

pub(super) const NO_SUCH_KEY: Reply = Reply::static_error("ERR no such key");

const INVALID_ID: Reply =
    Reply::static_error("ERR Invalid stream ID specified as stream command argument");

/// The maximum length of an ID that Redis accepts.
const MAX_ID_BYTES: usize = 127;

/// Opens the stream at `key` for modification.
pub(super) fn open(draft: &mut Draft<'_>, key: &Bytes) -> Result<OpenCollection<Stream>, Reply> {
    check_stream_name(key)?;
    draft.open(key)
}

/// Like [`open`], but fails if the key does not exist.
pub(super) fn open_existing(
    draft: &mut Draft<'_>,
    key: &Bytes,
) -> Result<OpenCollection<Stream>, Reply> {
    Some(open(draft, key)?).filter(OpenCollection::exists).ok_or(NO_SUCH_KEY)
}

/// Gives the group `name` the delivery index that `XNACK` and `CLAIM` need, unless it has one.
pub(super) fn index_deliveries(
    draft: &mut Draft<'_>,
    stream: &mut Stream,
    name: &[u8],
    group: &mut Group,
) -> Result<(), Reply> {
    if !group.is_indexed() {
        draft.spend(stream.pending_count(group, None).saturating_mul(BYTES_PER_ITEM))?;
        stream.index_deliveries(name, group);
    }
    Ok(())
}

/// Returns the delivery count after one more delivery. The count stops at its maximum, with which
/// `XNACK ... FATAL` marks an entry.
pub(super) fn one_more(deliveries: u64) -> u64 {
    deliveries.cast_signed().saturating_add(1).cast_unsigned()
}

/// Opens the stream at `key` for reading. Also checks that `key` starts with the prefix to which
/// the user is limited, if any.
pub(super) fn open_to_read(
    draft: &mut Draft<'_>,
    key: &Bytes,
) -> Result<OpenCollection<Stream>, Reply> {
    check_stream_name(key)?;
    if !key.starts_with(&draft.scope().prefix) {
        return Err(NO_PERMISSION);
    }
    draft.spend(LOOKUP_BYTES)?;
    draft.open_to_read(key)
}

/// Returns the group of a command whose first arguments are a key and a group name.
pub(super) fn group_of(stream: &Stream, args: &[Bytes]) -> Result<Group, Reply> {
    stream.group(&args[2]).ok_or_else(|| no_key_or_group(&args[1], &args[2], ""))
}

pub(super) fn no_key_or_group(key: &[u8], group: &[u8], end: &str) -> Reply {
    let begin = b"NOGROUP No such key '";
    Reply::error([begin, key, b"' or consumer group '", group, b"'", end.as_bytes()].concat())
}

/// Returns the group of a subcommand whose first arguments are a key and a group name.
pub(super) fn subcommand_group(stream: &Stream, args: &[Bytes]) -> Result<Group, Reply> {
    stream.group(&args[3]).ok_or_else(|| {
        let begin = &b"NOGROUP No such consumer group '"[..];
        Reply::error([begin, &args[3], b"' for key name '", &args[2], b"'"].concat())
    })
}

/// Returns the error for a subcommand with invalid options.
pub(super) fn subcommand_syntax_error(args: &[Bytes]) -> Reply {
    let end = format!("'. Try {} HELP.", String::from_utf8_lossy(&args[0]).to_uppercase());
    error_quoting("ERR unknown subcommand or wrong number of arguments for '", &args[1], &end)
}

/// Returns the transaction's time in Unix milliseconds.
pub(super) fn now_ms(draft: &Draft<'_>) -> u64 {
    draft.now_ms().cast_unsigned()
}

/// Returns the milliseconds from `then_ms` to `now_ms`, or 0 if the clock was set back.
pub(super) fn elapsed_reply(then_ms: u64, now_ms: u64) -> Reply {
    Reply::count(now_ms.saturating_sub(then_ms))
}

/// Converts a count to a limit, where 0 or less means unlimited.
pub(super) fn count_to_limit(count: i64) -> usize {
    usize::try_from(count).ok().filter(|count| *count > 0).unwrap_or(usize::MAX)
}

/// Parses one half of an ID. Like Redis, accepts whatever `strtoull` accepts, except for plain
/// negative numbers.
fn parse_id_part(arg: &[u8]) -> Option<u64> {
    if let Some(number) = integer(arg) {
        return number.try_into().ok();
    }
    let text =
        str::from_utf8(arg).ok()?.trim_start_matches([' ', '\t', '\n', '\x0b', '\x0c', '\r']);
    match text.strip_prefix('-') {
        Some(digits) if !digits.starts_with('+') => digits.parse().ok().map(u64::wrapping_neg),
        _ => text.parse().ok(),
    }
}

/// Parses `MS-SEQUENCE`, or `MS` with `sequence` as the default sequence number.
fn parse_id_with_default(arg: &[u8], sequence: u64) -> Result<StreamId, Reply> {
    if arg.len() > MAX_ID_BYTES {
        return Err(INVALID_ID);
    }
    let mut halves = arg.splitn(2, |byte| *byte == b'-').map(parse_id_part);
    let ms = halves.next().flatten().ok_or(INVALID_ID)?;
    Ok(StreamId { ms, sequence: halves.next().unwrap_or(Some(sequence)).ok_or(INVALID_ID)? })
}

/// Parses `MS-SEQUENCE` or `MS`.
pub(super) fn parse_id(arg: &[u8]) -> Result<StreamId, Reply> {
    parse_id_with_default(arg, 0)
}

/// Parses each argument with [`parse_id`].
pub(super) fn parse_ids(args: &[Bytes]) -> Result<Vec<StreamId>, Reply> {
    args.iter().map(|arg| parse_id(arg)).collect()
}

/// Like [`parse_id_with_default`], but also accepts `-` and `+`.
pub(super) fn parse_bound(arg: &[u8], sequence: u64) -> Result<StreamId, Reply> {
    match arg {
        b"-" => Ok(StreamId::MIN),
        b"+" => Ok(StreamId::MAX),
        _ => parse_id_with_default(arg, sequence),
    }
}

/// Parses the start of an interval. A leading `(` makes the bound exclusive.
pub(super) fn parse_start(arg: &[u8]) -> Result<StreamId, Reply> {
    let Some(excluded) = arg.strip_prefix(b"(") else { return parse_bound(arg, 0) };
    parse_id(excluded)?.next().ok_or(Reply::static_error("ERR invalid start ID for the interval"))
}

/// Parses an interval from its [start](parse_start) and end arguments.
pub(super) fn parse_interval(first: &[u8], last: &[u8]) -> Result<RangeInclusive<StreamId>, Reply> {
    const INVALID_END: Reply = Reply::static_error("ERR invalid end ID for the interval");
    let first = parse_start(first)?;
    Ok(match last.strip_prefix(b"(") {
        Some(excluded) => {
            first..=parse_id_with_default(excluded, u64::MAX)?.previous().ok_or(INVALID_END)?
        }
        None => first..=parse_bound(last, u64::MAX)?,
    })
}

/// Returns the range of IDs greater than `id`.
pub(super) fn ids_after(id: StreamId) -> RangeInclusive<StreamId> {
    id.next().map_or(StreamId::MAX..=StreamId::MIN, |next| next..=StreamId::MAX)
}

pub(super) fn id_reply(draft: &mut Draft<'_>, id: StreamId) -> CommandResult {
    draft.bulk(&id_text(id))
}

fn id_text(id: StreamId) -> SmallVec<u8, 64> {
    let mut digits = itoa::Buffer::new();
    let mut text = SmallVec::from(digits.format(id.ms).as_bytes());
    text.push(b'-');
    text.extend_from_slice_copy(digits.format(id.sequence).as_bytes());
    text
}

/// Formats an entry as its ID followed by an array of alternating field names and values.
pub(super) fn entry_reply(draft: &mut Draft<'_>, entry: StreamEntry<'_>) -> CommandResult {
    let mut reply = ReplyBuilder::default();
    append_id_and_fields(draft, &mut reply, entry).map(|()| reply.into_array())
}

/// Returns an array with the [reply](entry_reply) of each entry.
pub(super) fn entries_reply<'e>(
    draft: &mut Draft<'_>,
    entries: impl Iterator<Item = StreamEntry<'e>>,
) -> CommandResult {
    let mut reply = ReplyBuilder::default();
    for entry in entries {
        draft.append(&mut reply, ReplyPart::Array(2))?;
        append_id_and_fields(draft, &mut reply, entry)?;
    }
    Ok(reply.into_array())
}

pub(super) fn append_id_and_fields(
    draft: &mut Draft<'_>,
    reply: &mut ReplyBuilder,
    entry: StreamEntry<'_>,
) -> Result<(), Reply> {
    draft.append(reply, ReplyPart::Bulk(&id_text(entry.id)))?;
    draft.append(reply, ReplyPart::Array(2 * entry.fields().count()))?;
    entry.fields().try_for_each(|(name, value)| {
        draft.append(reply, ReplyPart::Bulk(name))?;
        draft.append(reply, ReplyPart::Bulk(value))
    })
}

/// Maps `parts` to an array reply. `reply` must charge the budget for each part.
pub(super) fn array_reply<'d, T>(
    draft: &mut Draft<'d>,
    parts: impl Iterator<Item = T>,
    mut reply: impl FnMut(&mut Draft<'d>, T) -> CommandResult,
) -> CommandResult {
    parts.map(|part| reply(draft, part)).collect::<Result<_, _>>().map(Reply::Array)
}

/// Formats `text` as the reply to `HELP`.
pub(super) fn help_reply(text: &'static str) -> Reply {
    Reply::Array(text.lines().map(Reply::status).collect())
}

/// Returns the consumer `name` of the stream at `key`, marked as seen now. The consumer is created
/// if it does not exist.
pub(super) fn touch_consumer(
    draft: &mut Draft<'_>,
    (key, stream): (&[u8], &mut Stream),
    group: &Group,
    name: &[u8],
) -> Consumer {
    if draft.notifies(Class::Stream) && stream.consumer(group, name).is_none() {
        draft.notify(Class::Stream, "xgroup-createconsumer", key);
    }
    stream.touch_consumer(group, name, now_ms(draft))
}

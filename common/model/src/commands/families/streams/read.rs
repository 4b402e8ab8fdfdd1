//! `XREAD` and `XREADGROUP`.
//!
//! These implementations always reply immediately. For `BLOCK`, [`demand`] tells the connection
//! handler what to wait for.

use bytes::Bytes;
use collections::types::{Consumer, Group, Stream, StreamEntry, StreamId};

use super::groups::Progress;
use super::helpers::{
    LOOKUP_BYTES, append_id_and_fields, array_reply, count_to_limit, entries_reply, entry_reply,
    id_reply, ids_after, index_deliveries, no_key_or_group, one_more, open, open_to_read, parse_id,
    touch_consumer,
};
use crate::commands::arguments::{integer, is_keyword, milliseconds, number};
use crate::commands::demand::{Demand, FAR_FUTURE_MS, Want};
use crate::commands::draft::{
    CHANGES_PREFIX, CommandResult, Draft, Reply, ReplyBuilder, ReplyPart,
};
use crate::commands::errors::SYNTAX_ERROR;
use crate::commands::families::changes::{MIXED_STREAMS, XREAD_IN_TRANSACTION};

/// The ID that represents `>`. As in Redis, a client may also pass this ID literally.
const NEW_ENTRIES: StreamId = StreamId::MAX;

/// The maximum number of deleted entries that one `CLAIM` steps over. Each is stepped over only
/// once, so later commands get to the entries after them.
const MAX_DELETED_PER_CLAIM: usize = 256;

const ONLY_FOR_GROUPS: Reply = Reply::static_error(
    "ERR The > ID can be specified only when calling XREADGROUP using the GROUP <group> <consumer> \
     option.",
);

fn invalid_group_id_error(id: char) -> Reply {
    Reply::error(format!(
        "ERR The {id} ID is meaningless in the context of XREADGROUP: you want to read the history \
         of this consumer by specifying a proper ID, or use the > ID to get new messages. The {id} \
         ID would just return an empty result set."
    ))
}

/// `[GROUP group consumer] [COUNT n] [BLOCK ms] [CLAIM ms] [NOACK] STREAMS key... id...`
struct ReadArgs<'w> {
    count: usize,
    block_ms: Option<u64>,
    /// The names of the group and the consumer.
    group_and_consumer: Option<[&'w Bytes; 2]>,
    needs_ack: bool,
    /// If set, pending entries that have been idle for this long are claimed before new entries are
    /// read.
    min_idle_ms: Option<u64>,
    keys: &'w [Bytes],
    ids: &'w [Bytes],
}

impl<'w> ReadArgs<'w> {
    fn parse(now_ms: i64, args: &'w [Bytes], has_group: bool) -> Result<Self, Reply> {
        let mut read = ReadArgs {
            count: usize::MAX,
            block_ms: None,
            group_and_consumer: None,
            needs_ack: true,
            min_idle_ms: None,
            keys: &[],
            ids: &[],
        };
        let check_group = |option| match has_group {
            true => Ok(()),
            false => Err(Reply::error(format!(
                "ERR The {option} option is only supported by XREADGROUP. You called XREAD instead."
            ))),
        };
        let mut args = &args[1..];
        loop {
            args = match args {
                [name, ms, rest @ ..] if is_keyword(name, "block") => {
                    read.block_ms = Some(milliseconds(ms, now_ms)?);
                    rest
                }
                [name, count, rest @ ..] if is_keyword(name, "count") => {
                    read.count = count_to_limit(number(count)?);
                    rest
                }
                [name, group, consumer, rest @ ..] if is_keyword(name, "group") => {
                    check_group("GROUP")?;
                    read.group_and_consumer = Some([group, consumer]);
                    rest
                }
                [name, ms, rest @ ..] if is_keyword(name, "claim") => {
                    check_group("CLAIM")?;
                    read.min_idle_ms = Some(parse_min_idle(ms)?);
                    rest
                }
                [name, rest @ ..] if is_keyword(name, "noack") => {
                    check_group("NOACK")?;
                    read.needs_ack = false;
                    rest
                }
                [name, rest @ ..] if is_keyword(name, "streams") && !rest.is_empty() => {
                    (read.keys, read.ids) = rest.split_at(rest.len() / 2);
                    return if rest.len() % 2 == 0 {
                        Ok(read)
                    } else {
                        Err(unbalanced_error(has_group))
                    };
                }
                _ => return Err(SYNTAX_ERROR),
            }
        }
    }
}

fn parse_min_idle(arg: &[u8]) -> Result<u64, Reply> {
    const INVALID: Reply =
        Reply::static_error("ERR min-idle-time is not an integer or out of range");
    const NEGATIVE: Reply = Reply::static_error("ERR min-idle-time must be a positive integer");
    integer(arg).ok_or(INVALID)?.try_into().map_err(|_| NEGATIVE)
}

/// See [`Spec::demand`](crate::commands::Spec::demand). Reading pending entries never blocks.
pub(crate) fn demand(name: &str, args: &[Bytes]) -> Option<Demand> {
    let has_group = name == "xreadgroup";
    let read = (has_group || name == "xread")
        .then(|| ReadArgs::parse(FAR_FUTURE_MS, args, has_group))?
        .ok()?;
    let mut demand = Demand::new(read.keys, &Want::Above(None), read.count, read.block_ms?);
    demand.consumer = read.group_and_consumer.map(|[_, consumer]| consumer.clone());
    for ((key, want), arg) in demand.wants.iter_mut().zip(read.ids) {
        *want = match &arg[..] {
            _ if key.starts_with(CHANGES_PREFIX) => return None,
            b"$" if !has_group => Want::Above(None),
            b"+" if !has_group => Want::Last,
            arg if !has_group => Want::Above(Some(parse_id(arg).ok()?)),
            arg if arg == b">" || parse_id(arg) == Ok(NEW_ENTRIES) => {
                let group = read.group_and_consumer?[0].clone();
                match read.min_idle_ms {
                    Some(ms) => Want::GroupOrIdle(group, ms),
                    None => Want::Group(group),
                }
            }
            _ => return None,
        };
    }
    Some(demand)
}

fn unbalanced_error(has_group: bool) -> Reply {
    let (name, id) = if has_group { ("xreadgroup", '>') } else { ("xread", '$') };
    Reply::error(format!(
        "ERR Unbalanced '{name}' list of streams: for each stream key an ID or '{id}' must be \
         specified."
    ))
}

/// Builds the reply from pairs of a key and its entries.
fn reply(draft: &Draft<'_>, found: Vec<(Reply, Reply)>) -> Reply {
    match draft.is_resp3() {
        _ if found.is_empty() => Reply::NilArray,
        true => Reply::Map(found),
        false => Reply::Array(found.into_iter().map(|it| Reply::Array(vec![it.0, it.1])).collect()),
    }
}

pub(super) fn xread(draft: &mut Draft<'_>, args: &[Bytes]) -> CommandResult {
    let read = ReadArgs::parse(draft.now_ms(), args, false)?;

    // Keys that start with `CHANGES_PREFIX` name change streams, which are not stored values. The
    // connection handler serves those itself, so they get here only inside a transaction or script,
    // or mixed with stored streams.
    match read.keys.iter().filter(|key| key.starts_with(CHANGES_PREFIX)).count() {
        0 => {}
        all if all == read.keys.len() => return Err(XREAD_IN_TRANSACTION),
        _ => return Err(MIXED_STREAMS),
    }
    let mut found = Vec::new();
    for (key, arg) in read.keys.iter().zip(read.ids) {
        let stream = open_to_read(draft, key)?;
        let entries = stream.range(ids_after(match &arg[..] {
            b"$" => stream.last_id(),
            b"+" => stream.last_entry_id().previous().unwrap_or(StreamId::MIN),
            b">" => return Err(ONLY_FOR_GROUPS),
            arg => parse_id(arg)?,
        }));
        if entries.len() > 0 {
            found.push((draft.bulk(key)?, entries_reply(draft, entries.take(read.count))?));
        }
    }
    Ok(reply(draft, found))
}

pub(super) fn xreadgroup(draft: &mut Draft<'_>, args: &[Bytes]) -> CommandResult {
    let read = ReadArgs::parse(draft.now_ms(), args, true)?;
    let names = read
        .group_and_consumer
        .ok_or(Reply::static_error("ERR Missing GROUP option for XREADGROUP"))?;
    let [group_name, consumer_name] = names;
    let group_in = |stream: &Stream, key| {
        let missing = || no_key_or_group(key, group_name, " in XREADGROUP with GROUP option");
        stream.group(group_name).ok_or_else(missing)
    };
    // Validate all keys and IDs before modifying any stream.
    let mut starts = Vec::new();
    let mut first = None;
    for (key, arg) in read.keys.iter().zip(read.ids) {
        draft.spend(LOOKUP_BYTES + group_name.len() + consumer_name.len())?;
        let stream = open(draft, key)?;
        let group = group_in(&stream, key)?;
        first.get_or_insert((stream, group));
        starts.push(match &arg[..] {
            &[sign @ (b'$' | b'+')] => return Err(invalid_group_id_error(sign.into())),
            b">" => NEW_ENTRIES,
            arg => parse_id(arg)?,
        });
    }
    draft.check_elements(&[consumer_name])?;
    let mut found = Vec::new();
    for (key, start) in read.keys.iter().zip(starts) {
        draft.step()?;
        // Open the later streams again, because a key may be repeated.
        let (mut stream, mut group) = match first.take() {
            Some(first) => first,
            None => open(draft, key).and_then(|it| group_in(&it, key).map(|group| (it, group)))?,
        };
        let mut consumer = touch_consumer(draft, (key, &mut stream), &group, consumer_name);
        if start != NEW_ENTRIES {
            let entries = redeliver(draft, &mut stream, &group, &consumer, start, read.count)?;
            found.push((draft.bulk(key)?, entries));
        } else {
            let mut entries = ReplyBuilder::default();
            let mut count = 0;
            if let Some(min_idle_ms) = read.min_idle_ms {
                index_deliveries(draft, &mut stream, group_name, &mut group)?;
                let limits = (min_idle_ms, read.count);
                count =
                    claim_idle(draft, &mut stream, &group, &mut consumer, limits, &mut entries)?;
            }
            if count < read.count && stream.last_entry_id() > group.last_id {
                let rest = ReadArgs { count: read.count - count, ..read };
                count += deliver_new(
                    draft,
                    &mut stream,
                    &mut group,
                    &mut consumer,
                    &rest,
                    &mut entries,
                )?;
                stream.store_group(group_name, &group);
            }
            if count > 0 {
                found.push((draft.bulk(key)?, entries.into_array()));
            }
        }
        draft.record_consumer_seen((key, &mut stream), &group, consumer_name, &consumer);
        draft.save(stream)?;
    }
    Ok(reply(draft, found))
}

/// Appends an entry to the reply. With `CLAIM`, it is followed by `claim_details`: its idle time
/// and its delivery count before this delivery.
fn append_entry(
    draft: &mut Draft<'_>,
    reply: &mut ReplyBuilder,
    entry: StreamEntry<'_>,
    claim_details: Option<[u64; 2]>,
) -> Result<(), Reply> {
    draft.append(reply, ReplyPart::Array(if claim_details.is_some() { 4 } else { 2 }))?;
    append_id_and_fields(draft, reply, entry)?;
    let mut numbers = claim_details.into_iter().flatten();
    numbers.try_for_each(|number| draft.append(reply, ReplyPart::Integer(number.cast_signed())))
}

/// Transfers up to `max_count` pending entries that have been idle for `min_idle_ms` to `consumer`,
/// longest idle first. Appends them to `reply`, and returns their number.
fn claim_idle(
    draft: &mut Draft<'_>,
    stream: &mut Stream,
    group: &Group,
    consumer: &mut Consumer,
    (min_idle_ms, max_count): (u64, usize),
    reply: &mut ReplyBuilder,
) -> Result<usize, Reply> {
    let now_ms = consumer.seen_ms;
    let Some(until_ms) = now_ms.checked_sub(min_idle_ms) else { return Ok(0) };

    // Iterate over a copy, because claiming modifies the stream.
    let snapshot = stream.clone();
    let mut count = 0;
    let mut deleted = 0;
    for id in snapshot.delivered_until(group, until_ms) {
        draft.spend(5 * LOOKUP_BYTES)?;
        let Some(pending) = snapshot.pending(group, id) else { continue };
        // As in Redis, an entry that was deleted from the stream stays with its owner. Remove it
        // from the delivery index, so that later claims do not have to skip it again.
        let Some(entry) = snapshot.get(id) else {
            stream.unindex(group, &pending);
            deleted += 1;
            if deleted == MAX_DELETED_PER_CLAIM {
                break;
            }
            continue;
        };
        append_entry(
            draft,
            reply,
            entry,
            Some([now_ms - pending.delivered_ms, pending.deliveries]),
        )?;
        stream.store_pending(group, &consumer.pending(id, now_ms, one_more(pending.deliveries)));
        consumer.active_ms = Some(now_ms);
        count += 1;
        if count == max_count {
            break;
        }
    }
    Ok(count)
}

/// Delivers entries that the group has not seen yet. Appends them to `reply`, and returns their
/// number.
fn deliver_new(
    draft: &mut Draft<'_>,
    stream: &mut Stream,
    group: &mut Group,
    consumer: &mut Consumer,
    read: &ReadArgs<'_>,
    reply: &mut ReplyBuilder,
) -> Result<usize, Reply> {
    let progress = Progress::of(stream);
    let mut ids = Vec::new();
    for entry in stream.range(ids_after(group.last_id)).take(read.count) {
        append_entry(draft, reply, entry, read.min_idle_ms.map(|_| [0, 0]))?;
        ids.push(entry.id);
    }
    ids.iter().for_each(|id| progress.advance(group, *id));
    if read.needs_ack {
        // New entries can overlap the range of pending IDs only if the group was rewound.
        let last = stream.last_pending_id(group);
        let (overlapping, appended) = ids.split_at(ids.partition_point(|id| Some(*id) <= last));
        for id in overlapping {
            draft.spend(3 * LOOKUP_BYTES)?;
            stream.store_pending(group, &consumer.pending(*id, consumer.seen_ms, 1));
        }
        stream.append_pending(group, consumer, appended);
        consumer.active_ms = Some(consumer.seen_ms);
    }
    Ok(ids.len())
}

/// Redelivers a consumer's pending entries with IDs greater than `after`. Deleted entries are
/// returned without fields.
fn redeliver(
    draft: &mut Draft<'_>,
    stream: &mut Stream,
    group: &Group,
    consumer: &Consumer,
    after: StreamId,
    count: usize,
) -> CommandResult {
    let snapshot = stream.clone();
    let pending = snapshot.pending_range(group, Some(consumer), ids_after(after)).take(count);
    array_reply(draft, pending, |draft, pending| {
        draft.spend(2 * LOOKUP_BYTES)?;
        let Some(entry) = snapshot.get(pending.id) else {
            return Ok(Reply::Array(vec![id_reply(draft, pending.id)?, Reply::NilArray]));
        };
        let deliveries = one_more(pending.deliveries);
        stream.store_pending(group, &consumer.pending(pending.id, consumer.seen_ms, deliveries));
        entry_reply(draft, entry)
    })
}

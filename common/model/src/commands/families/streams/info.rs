//! `XINFO`, which describes a stream, its groups and their consumers.

use bytes::Bytes;
use collections::types::{Consumer, Group, Stream};

use super::groups::Progress;
use super::helpers::{
    ALL_IDS, LOOKUP_BYTES, NO_SUCH_KEY, array_reply, count_to_limit, elapsed_reply, entries_reply,
    entry_reply, help_reply, id_reply, now_ms, open_to_read, subcommand_group,
    subcommand_syntax_error,
};
use super::pending::consumers_with_pending_counts;
use super::producers;
use crate::commands::arguments::{is_keyword, number};
use crate::commands::category;
use crate::commands::draft::{CHANGES_PREFIX, CommandResult, Draft, OpenCollection, Reply};
use crate::commands::families::changes;
use crate::commands::spec::{KeySpec, NO_KEY, READS_CHANGES, Spec};

const KEY: &[KeySpec] = &[KeySpec::at(2)];

pub(super) const XINFO: &[Spec] = &[
    Spec::read("xinfo|stream", -3, KEY, stream).with(READS_CHANGES).acl(category::STREAM),
    Spec::read("xinfo|groups", 3, KEY, groups).acl(category::STREAM),
    Spec::read("xinfo|consumers", 4, KEY, consumers).acl(category::STREAM),
    Spec::read("xinfo|help", 2, NO_KEY, |_, _| Ok(help_reply(HELP))).acl(category::STREAM),
];

const HELP: &str = "\
XINFO <subcommand> [<arg> [value] [opt] ...]. Subcommands are:
CONSUMERS <key> <group>
    List the consumers of a group.
GROUPS <key>
    List the groups of a stream.
STREAM <key> [FULL [COUNT <count>]]
    Describe a stream. FULL adds its entries, groups, consumers and pending entries.
HELP
    Print this help.";

/// The number of entries that `FULL` lists without `COUNT`. It also applies to each list of pending
/// entries.
const DEFAULT_COUNT: usize = 10;

fn open_existing(draft: &mut Draft<'_>, key: &Bytes) -> Result<OpenCollection<Stream>, Reply> {
    Some(open_to_read(draft, key)?).filter(OpenCollection::exists).ok_or(NO_SUCH_KEY)
}

fn map_reply(
    draft: &mut Draft<'_>,
    pairs: impl IntoIterator<Item = (&'static str, Reply)>,
) -> CommandResult {
    draft.spend(LOOKUP_BYTES)?;
    let pairs = pairs.into_iter().map(|(name, value)| Ok((draft.bulk(name.as_bytes())?, value)));
    pairs.collect::<Result<_, _>>().map(Reply::Map)
}

fn stream(draft: &mut Draft<'_>, args: &[Bytes]) -> CommandResult {
    if let [_, _, name] = args
        && let Some(prefix) = name.strip_prefix(CHANGES_PREFIX)
    {
        return changes::stream_info(draft, prefix);
    }
    let stream = open_existing(draft, &args[2])?;
    let full_count = match &args[3..] {
        [] => None,
        [full] if is_keyword(full, "full") => Some(DEFAULT_COUNT),
        [full, name, count] if is_keyword(full, "full") && is_keyword(name, "count") => {
            match number(count)? {
                ..0 => Some(DEFAULT_COUNT),
                count => Some(count_to_limit(count)),
            }
        }
        _ => return Err(subcommand_syntax_error(args)),
    };
    let mut pairs = vec![
        ("length", Reply::count(stream.len())),
        ("radix-tree-keys", Reply::Integer(0)),
        ("radix-tree-nodes", Reply::Integer(0)),
        ("last-generated-id", id_reply(draft, stream.last_id())?),
        ("max-deleted-entry-id", id_reply(draft, stream.max_deleted_id())?),
        ("entries-added", Reply::Integer(stream.entries_added().cast_signed())),
        ("recorded-first-entry-id", id_reply(draft, stream.first_id())?),
    ];
    pairs.extend(producers::info_fields(draft, &stream)?);
    let entries = || stream.range(ALL_IDS);
    if let Some(count) = full_count {
        pairs.push(("entries", entries_reply(draft, entries().take(count))?));
        let groups = array_reply(draft, stream.groups(), |draft, (name, group)| {
            full_group(draft, (&args[2], &stream), name, &group, count)
        });
        pairs.push(("groups", groups?));
    } else {
        pairs.push(("groups", Reply::count(stream.groups().len())));
        for (name, end) in
            [("first-entry", entries().next()), ("last-entry", entries().next_back())]
        {
            pairs.push((name, end.map_or(Ok(Reply::Nil), |entry| entry_reply(draft, entry))?));
        }
    }
    map_reply(draft, pairs)
}

/// Returns the reply fields that describe a group's progress.
fn progress_fields(
    draft: &mut Draft<'_>,
    stream: &Stream,
    group: &Group,
) -> Result<[(&'static str, Reply); 3], Reply> {
    let known = |number: Option<i64>| number.map_or(Reply::Nil, Reply::Integer);
    Ok([
        ("last-delivered-id", id_reply(draft, group.last_id)?),
        ("entries-read", known(group.entries_read.map(u64::cast_signed))),
        ("lag", known(Progress::of(stream).lag(group))),
    ])
}

fn full_group(
    draft: &mut Draft<'_>,
    (key, stream): (&[u8], &Stream),
    name: &[u8],
    group: &Group,
    count: usize,
) -> CommandResult {
    let mut pairs = vec![("name", draft.bulk(name)?)];
    pairs.extend(progress_fields(draft, stream, group)?);
    let [total, listed] = full_pending(draft, stream, group, None, count)?;
    // Clients written for Redis 7 may reject an unknown field, so only a group that has used
    // `XNACK` or `CLAIM` reports this one.
    let released =
        group.is_indexed().then(|| ("nacked-count", Reply::count(stream.released_count(group))));
    pairs.extend([total].into_iter().chain(released).chain([listed]));
    let consumers = array_reply(draft, stream.consumers(group), |draft, (name, consumer)| {
        let fields = [
            ("name", draft.bulk(name)?),
            ("seen-time", Reply::count(draft.seen_ms(key, &consumer))),
            ("active-time", consumer.active_ms.map_or(Reply::Integer(-1), Reply::count)),
        ];
        let pending = full_pending(draft, stream, group, Some(&consumer), count)?;
        map_reply(draft, fields.into_iter().chain(pending))
    });
    pairs.push(("consumers", consumers?));
    map_reply(draft, pairs)
}

/// Returns the reply fields for the pending entries of `consumer`. Without a consumer, lists those
/// of the entire group, each with its owner.
fn full_pending(
    draft: &mut Draft<'_>,
    stream: &Stream,
    group: &Group,
    consumer: Option<&Consumer>,
    count: usize,
) -> Result<[(&'static str, Reply); 2], Reply> {
    let pending = stream.pending_range(group, consumer, ALL_IDS);
    let total = Reply::count(pending.len());
    let listed = array_reply(draft, pending.take(count), |draft, pending| {
        draft.step()?;
        let mut parts = vec![id_reply(draft, pending.id)?];
        if consumer.is_none() {
            parts.push(draft.bulk(stream.owner(group, &pending))?);
        }
        let numbers = [pending.delivered_ms, pending.deliveries];
        parts.extend(numbers.map(|number| Reply::Integer(number.cast_signed())));
        Ok(Reply::Array(parts))
    });
    Ok([("pel-count", total), ("pending", listed?)])
}

fn groups(draft: &mut Draft<'_>, args: &[Bytes]) -> CommandResult {
    let stream = open_existing(draft, &args[2])?;
    array_reply(draft, stream.groups(), |draft, (name, group)| {
        let own = [
            ("name", draft.bulk(name)?),
            ("consumers", Reply::count(stream.consumers(&group).len())),
            ("pending", Reply::count(stream.pending_count(&group, None))),
        ];
        let progress = progress_fields(draft, &stream, &group)?;
        map_reply(draft, own.into_iter().chain(progress))
    })
}

fn consumers(draft: &mut Draft<'_>, args: &[Bytes]) -> CommandResult {
    let stream = open_existing(draft, &args[2])?;
    let group = subcommand_group(&stream, args)?;
    let now_ms = now_ms(draft);
    let consumers = consumers_with_pending_counts(draft, &stream, &group)?;
    array_reply(draft, consumers, |draft, (name, consumer, pending)| {
        let pairs = [
            ("name", draft.bulk(name)?),
            ("pending", Reply::count(pending)),
            ("idle", elapsed_reply(draft.seen_ms(&args[2], &consumer), now_ms)),
            (
                "inactive",
                consumer.active_ms.map_or(Reply::Integer(-1), |ms| elapsed_reply(ms, now_ms)),
            ),
        ];
        map_reply(draft, pairs)
    })
}

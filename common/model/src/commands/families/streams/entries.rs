//! Commands that add, remove and list the entries of a stream.

use std::ops::RangeInclusive;

use bytes::Bytes;
use collections::types::{Stream, StreamId};

use super::helpers::{
    ALL_IDS, LOOKUP_BYTES, NO_SUCH_KEY, count_to_limit, entries_reply, id_reply, now_ms, open,
    open_to_read, parse_id, parse_ids, parse_interval,
};
use super::producers::{Message, RECEIPTS_REMOVED_PER_COMMAND};
use super::references::ReferencePolicy;
use crate::commands::arguments::{is_keyword, number};
use crate::commands::draft::{CommandResult, Draft, Reply};
use crate::commands::errors::{SYNTAX_ERROR, wrong_arity};
use crate::settings::Class;

/// With `~`, Redis removes only entire nodes of a stream. A node holds at most this many entries
/// and `NODE_BYTES` bytes.
const NODE_ENTRIES: usize = 100;
const NODE_BYTES: usize = 4096;

/// The maximum overhead of an entry in a Redis node, excluding its fields. `FIELD_BYTES` is the
/// maximum overhead of a field. A node's header is no larger than its first entry.
const ENTRY_BYTES: usize = 28;
const FIELD_BYTES: usize = 8;

/// The maximum number of entries that Redis removes with `~` if no `LIMIT` is given.
const DEFAULT_LIMIT: i64 = 10_000;

/// The options of `XADD` and `XTRIM`.
#[derive(Default)]
struct Options<'a> {
    strategy: Option<TrimStrategy>,
    /// Whether the threshold was given with `~`, which allows trimming fewer entries.
    is_approximate: bool,
    limit: Option<i64>,
    /// Whether `XADD` must not create the stream (`NOMKSTREAM`).
    must_exist: bool,
    /// How trimming treats entries that consumer groups still refer to (`KEEPREF`, `DELREF` or
    /// `ACKED`).
    references: Option<ReferencePolicy>,
    /// The names by which a repeated `XADD` is recognized as a duplicate (`IDMP` or `IDMPAUTO`).
    message: Option<Message<'a>>,
}

/// Which entries survive trimming: the newest ones (`MAXLEN`), or those from an ID on (`MINID`).
#[derive(Clone, Copy)]
enum TrimStrategy {
    MaxLen(usize),
    MinId(StreamId),
}

/// The ID argument of `XADD`.
#[derive(Clone, Copy, PartialEq)]
enum NewId {
    Auto,
    AutoSequence { ms: u64 },
    Explicit(StreamId),
}

impl<'a> Options<'a> {
    /// Consumes options from the front of `args`, stopping at the first argument that is not an
    /// option.
    fn take(args: &mut &'a [Bytes], is_xadd: bool) -> Result<Self, Reply> {
        let mut options = Options::default();
        loop {
            *args = match *args {
                [name, rest @ ..] if is_xadd && is_keyword(name, "nomkstream") => {
                    options.must_exist = true;
                    rest
                }
                [name, producer, message, rest @ ..] if is_xadd && is_keyword(name, "idmp") => {
                    options.set_message(producer, Some(message))?;
                    rest
                }
                [name, producer, rest @ ..] if is_xadd && is_keyword(name, "idmpauto") => {
                    options.set_message(producer, None)?;
                    rest
                }
                [name, count, rest @ ..] if is_keyword(name, "limit") => {
                    options.limit = Some(parse_non_negative(count, "LIMIT")?);
                    rest
                }
                [name, first, rest @ ..]
                    if is_keyword(name, "maxlen") || is_keyword(name, "minid") =>
                {
                    let (threshold, rest) = match (&first[..], rest) {
                        (b"~" | b"=", [threshold, rest @ ..]) => (threshold, rest),
                        _ => (first, rest),
                    };
                    options.is_approximate = first == "~";
                    options.set_threshold(name, threshold)?;
                    rest
                }
                [name, rest @ ..] if options.references.is_none() => {
                    let Some(references) = ReferencePolicy::from_option(name) else {
                        return Ok(options);
                    };
                    options.references = Some(references);
                    rest
                }
                _ => return Ok(options),
            }
        }
    }

    fn set_message(&mut self, producer: &'a [u8], name: Option<&'a [u8]>) -> Result<(), Reply> {
        Err(syntax_error(match (producer, name) {
            _ if self.message.is_some() => "IDMP/IDMPAUTO specified multiple times",
            ([], None) => "IDMPAUTO requires a non-empty producer ID",
            ([], Some(_)) => "IDMP requires a non-empty producer ID",
            (_, Some([])) => "IDMP requires a non-empty idempotent ID",
            _ => {
                self.message = Some(Message { producer, name });
                return Ok(());
            }
        }))
    }

    fn set_threshold(&mut self, name: &[u8], threshold: &[u8]) -> Result<(), Reply> {
        if self.strategy.is_some() {
            return Err(syntax_error(
                "MAXLEN and MINID options at the same time are not compatible",
            ));
        }
        self.strategy = Some(match is_keyword(name, "minid") {
            true => TrimStrategy::MinId(parse_id(threshold)?),
            false => TrimStrategy::MaxLen(
                parse_non_negative(threshold, "MAXLEN")?.try_into().unwrap_or(usize::MAX),
            ),
        });
        Ok(())
    }

    fn check(&self, is_xadd: bool) -> Result<(), Reply> {
        Err(syntax_error(match (self.strategy, self.limit) {
            (None, Some(1..)) => "LIMIT cannot be used without specifying a trimming strategy",
            (None, _) if !is_xadd => "XTRIM must be called with a trimming strategy",
            (_, Some(_)) if !self.is_approximate => {
                "LIMIT cannot be used without the special ~ option"
            }
            _ => return Ok(()),
        }))
    }

    /// Trims a stream, and returns the number of entries removed.
    fn trim(&self, draft: &mut Draft<'_>, stream: &mut Stream) -> Result<usize, Reply> {
        // `count` is the number of entries to remove, and `candidates` is the number of oldest
        // entries from which they may be chosen.
        let (mut count, candidates) = match self.strategy {
            None => return Ok(0),
            Some(TrimStrategy::MaxLen(len)) => (stream.len().saturating_sub(len), stream.len()),
            Some(TrimStrategy::MinId(id)) => [stream.count_below(id); 2].into(),
        };
        if self.is_approximate {
            count = count.min(count_to_limit(self.limit.unwrap_or(DEFAULT_LIMIT)));
        }
        if count == 0 || (self.is_approximate && is_in_first_node(stream, count)) {
            return Ok(0);
        }
        self.references.unwrap_or_default().trim(draft, stream, count, candidates)
    }
}

/// Returns whether Redis would certainly hold the entry at index `index` in its first node. With
/// `~`, Redis removes only entire nodes, so it would then trim nothing.
///
/// Redis's node boundaries depend on entries that have since been removed, so this store cannot
/// reproduce them in general. If this function returns `false`, `~` trims exactly. That never
/// leaves more entries than Redis would.
fn is_in_first_node(stream: &Stream, index: usize) -> bool {
    if index >= NODE_ENTRIES.min(stream.len()) || stream.entries_added() != stream.len() as u64 {
        return false;
    }
    let first = |count| stream.range(ALL_IDS).take(count);
    // Count the first entry twice, as an upper bound for the node's header.
    let bytes = first(1).chain(first(index + 1)).map(|entry| {
        let fields = entry.fields().take(NODE_BYTES / FIELD_BYTES);
        fields.fold(ENTRY_BYTES, |sum, (name, value)| sum + FIELD_BYTES + name.len() + value.len())
    });
    bytes.sum::<usize>() < NODE_BYTES
}

fn syntax_error(reason: &str) -> Reply {
    Reply::error(format!("ERR syntax error, {reason}"))
}

fn parse_non_negative(arg: &[u8], name: &str) -> Result<i64, Reply> {
    match number(arg)? {
        ..0 => Err(Reply::error(format!("ERR The {name} argument must be >= 0."))),
        number => Ok(number),
    }
}

impl NewId {
    fn parse(arg: &[u8]) -> Result<NewId, Reply> {
        Ok(match arg {
            b"*" => NewId::Auto,
            [begin @ .., b'-', b'*'] => {
                NewId::AutoSequence { ms: parse_id(&[begin, b"-0"].concat())?.ms }
            }
            _ => NewId::Explicit(parse_id(arg)?),
        })
    }

    /// Returns the ID of the new entry. Fails unless it is greater than `last`, the stream's last
    /// ID.
    fn resolve(self, last: StreamId, now_ms: u64) -> Result<StreamId, Reply> {
        let next = last.next().ok_or(Reply::static_error(
            "ERR The stream has exhausted the last possible ID, unable to add more items",
        ))?;
        let id = match self {
            NewId::Auto => next.max(StreamId { ms: now_ms, sequence: 0 }),
            NewId::AutoSequence { ms } if ms == next.ms => next,
            NewId::AutoSequence { ms } => StreamId { ms, sequence: 0 },
            NewId::Explicit(id) => id,
        };
        (id > last).then_some(id).ok_or(Reply::static_error(
            "ERR The ID specified in XADD is equal or smaller than the target stream top item",
        ))
    }
}

/// `XADD key [NOMKSTREAM] [IDMP producer message | IDMPAUTO producer] [the options of XTRIM] id
/// field value...`
pub(super) fn xadd(draft: &mut Draft<'_>, args: &[Bytes]) -> CommandResult {
    let mut rest = &args[2..];
    let options = Options::take(&mut rest, true)?;
    let wanted = rest.split_off_first().map_or(Ok(NewId::Auto), |arg| NewId::parse(arg))?;
    if options.message.is_some() && wanted != NewId::Auto {
        return Err(syntax_error("IDMP/IDMPAUTO can be used only with auto-generated IDs"));
    }
    options.check(true)?;
    let (fields @ [_, ..], []) = rest.as_chunks() else { return Err(wrong_arity("xadd")) };
    if wanted == NewId::Explicit(StreamId::MIN) {
        return Err(Reply::static_error("ERR The ID specified in XADD must be greater than 0-0"));
    }
    let mut stream = open(draft, &args[1])?;
    if options.must_exist && !stream.exists() {
        return Ok(Reply::Nil);
    }
    let message = options.message.map(|it| it.identify(draft, fields)).transpose()?;
    if let Some(id) = message.as_ref().and_then(|it| it.find_duplicate(draft, &mut stream)) {
        return draft.save(stream).and_then(|()| id_reply(draft, id));
    }
    let id = wanted.resolve(stream.last_id(), now_ms(draft))?;
    draft.check_elements(rest)?;
    stream.add(id, fields);
    stream.remove_expired_receipts(now_ms(draft), RECEIPTS_REMOVED_PER_COMMAND);
    if let Some(message) = message {
        message.record(draft, &mut stream, id);
    }
    let removed = options.trim(draft, &mut stream)?;
    draft.save_and_notify("xadd", stream)?;
    if removed > 0 {
        draft.notify(Class::Stream, "xtrim", &args[1]);
    }
    id_reply(draft, id)
}

/// `XTRIM key MAXLEN|MINID [=|~] threshold [LIMIT count] [KEEPREF|DELREF|ACKED]`
pub(super) fn xtrim(draft: &mut Draft<'_>, args: &[Bytes]) -> CommandResult {
    let mut rest = &args[2..];
    let options = Options::take(&mut rest, false)?;
    if !rest.is_empty() {
        return Err(SYNTAX_ERROR);
    }
    options.check(false)?;
    let mut stream = open(draft, &args[1])?;
    let removed = options.trim(draft, &mut stream)?;
    draft.save_and_notify("xtrim", stream).map(|()| Reply::count(removed))
}

pub(super) fn xdel(draft: &mut Draft<'_>, args: &[Bytes]) -> CommandResult {
    let mut stream = open(draft, &args[1])?;
    if !stream.exists() {
        return Ok(Reply::Integer(0));
    }
    let mut removed = 0;
    for id in parse_ids(&args[2..])? {
        draft.spend(2 * LOOKUP_BYTES)?;
        removed += usize::from(stream.remove(id));
    }
    draft.save_and_notify("xdel", stream).map(|()| Reply::count(removed))
}

/// `XSETID key id [ENTRIESADDED count] [MAXDELETEDID id]`
pub(super) fn xsetid(draft: &mut Draft<'_>, args: &[Bytes]) -> CommandResult {
    const NEGATIVE: Reply = Reply::static_error("ERR entries_added must be positive");
    let too_small = |what, than| {
        Err(Reply::error(format!("ERR The {what} specified in XSETID is smaller than {than}")))
    };
    let last_id = parse_id(&args[2])?;
    let mut added = None;
    let mut deleted = StreamId::MIN;
    for option in args[3..].chunks(2) {
        match option {
            [name, count] if is_keyword(name, "entriesadded") => {
                added = Some(u64::try_from(number(count)?).map_err(|_| NEGATIVE)?);
            }
            [name, arg] if is_keyword(name, "maxdeletedid") => deleted = parse_id(arg)?,
            _ => return Err(SYNTAX_ERROR),
        }
        if last_id < deleted {
            return too_small("ID", "the provided max_deleted_entry_id");
        }
    }
    let mut stream = open(draft, &args[1])?;
    let added = added.unwrap_or(stream.entries_added());
    if !stream.exists() {
        return Err(NO_SUCH_KEY);
    } else if last_id < stream.max_deleted_id() {
        return too_small("ID", "current max_deleted_entry_id");
    } else if last_id < stream.last_entry_id() {
        return too_small("ID", "the target stream top item");
    } else if added < stream.len() as u64 {
        return too_small("entries_added", "the target stream length");
    }
    let deleted = if deleted == StreamId::MIN { stream.max_deleted_id() } else { deleted };
    stream.set_history(last_id, added, deleted);
    draft.save(stream)?;
    draft.notify(Class::Stream, "xsetid", &args[1]);
    Ok(Reply::OK)
}

pub(super) fn xlen(draft: &mut Draft<'_>, args: &[Bytes]) -> CommandResult {
    Ok(Reply::count(open_to_read(draft, &args[1])?.len()))
}

pub(super) fn xrange(draft: &mut Draft<'_>, args: &[Bytes]) -> CommandResult {
    range(draft, args, parse_interval(&args[2], &args[3])?, false)
}

pub(super) fn xrevrange(draft: &mut Draft<'_>, args: &[Bytes]) -> CommandResult {
    range(draft, args, parse_interval(&args[3], &args[2])?, true)
}

fn range(
    draft: &mut Draft<'_>,
    args: &[Bytes],
    ids: RangeInclusive<StreamId>,
    is_reversed: bool,
) -> CommandResult {
    let mut count = i64::MAX;
    for option in args[4..].chunks(2) {
        count = match option {
            [name, count] if is_keyword(name, "count") => number(count)?,
            _ => return Err(SYNTAX_ERROR),
        };
    }
    let stream = open_to_read(draft, &args[1])?;
    let entries = stream.range(ids);
    match is_reversed {
        _ if count <= 0 && stream.exists() => Ok(Reply::NilArray),
        true => entries_reply(draft, entries.rev().take(count_to_limit(count))),
        false => entries_reply(draft, entries.take(count_to_limit(count))),
    }
}

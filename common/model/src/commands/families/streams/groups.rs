//! `XGROUP`, which creates, repositions and removes consumer groups and their consumers.

use bytes::Bytes;
use collections::types::{Group, Stream, StreamId};

use super::helpers::{
    LOOKUP_BYTES, help_reply, now_ms, open, parse_bound, parse_id, subcommand_group,
    subcommand_syntax_error,
};
use crate::commands::arguments::{is_keyword, number};
use crate::commands::category;
use crate::commands::draft::{CommandResult, Draft, OpenCollection, Reply};
use crate::commands::spec::{DENY_OOM, KeySpec, NO_KEY, Spec};
use crate::settings::Class;

const KEY: &[KeySpec] = &[KeySpec::at(2)];

pub(super) const XGROUP: &[Spec] = &[
    Spec::write("xgroup|create", -5, KEY, create).with(DENY_OOM).acl(category::STREAM),
    Spec::write("xgroup|setid", -5, KEY, set_id).acl(category::STREAM),
    Spec::write("xgroup|destroy", 4, KEY, destroy).acl(category::STREAM),
    Spec::write("xgroup|createconsumer", 5, KEY, create_consumer)
        .with(DENY_OOM)
        .acl(category::STREAM),
    Spec::write("xgroup|delconsumer", 5, KEY, delete_consumer).acl(category::STREAM),
    Spec::read("xgroup|help", 2, NO_KEY, |_, _| Ok(help_reply(HELP))).acl(category::STREAM),
];

const HELP: &str = "\
XGROUP <subcommand> [<arg> [value] [opt] ...]. Subcommands are:
CREATE <key> <group> <id|$> [MKSTREAM] [ENTRIESREAD <count>]
    Add a group that reads the entries after the id. MKSTREAM creates a missing stream.
CREATECONSUMER <key> <group> <consumer>
    Add a consumer to a group.
DELCONSUMER <key> <group> <consumer>
    Remove a consumer with its pending entries.
DESTROY <key> <group>
    Remove a group with its consumers and pending entries.
SETID <key> <group> <id|$> [ENTRIESREAD <count>]
    Let a group go on with the entries after the id.
HELP
    Print this help.";

/// The options of `CREATE` and `SETID`.
#[derive(Default)]
struct Options {
    creates_stream: bool,
    entries_read: Option<u64>,
}

impl Options {
    fn parse(args: &[Bytes], is_create: bool) -> Result<Options, Reply> {
        const NEGATIVE: Reply =
            Reply::static_error("ERR value for ENTRIESREAD must be positive or -1");
        let mut options = Options::default();
        let mut rest = &args[5..];
        loop {
            rest = match rest {
                [] => return Ok(options),
                [name, rest @ ..] if is_create && is_keyword(name, "mkstream") => {
                    options.creates_stream = true;
                    rest
                }
                [name, count, rest @ ..] if is_keyword(name, "entriesread") => {
                    options.entries_read = match number(count)? {
                        ..-1 => return Err(NEGATIVE),
                        count => count.try_into().ok(),
                    };
                    rest
                }
                _ => return Err(subcommand_syntax_error(args)),
            }
        }
    }
}

fn open_existing(draft: &mut Draft<'_>, key: &Bytes) -> Result<OpenCollection<Stream>, Reply> {
    Some(open(draft, key)?).filter(OpenCollection::exists).ok_or(Reply::static_error(
        "ERR The XGROUP subcommand requires the key to exist. Note that for CREATE you may want to \
         use the MKSTREAM option to create an empty stream automatically.",
    ))
}

fn create(draft: &mut Draft<'_>, args: &[Bytes]) -> CommandResult {
    let Options { creates_stream, entries_read } = Options::parse(args, true)?;
    let mut stream =
        if creates_stream { open(draft, &args[2]) } else { open_existing(draft, &args[2]) }?;
    if args.len() > 8 {
        return Err(subcommand_syntax_error(args));
    }
    let last_id = if args[4] == "$" { stream.last_id() } else { parse_id(&args[4])? };
    if stream.group(&args[3]).is_some() {
        return Err(Reply::static_error("BUSYGROUP Consumer Group name already exists"));
    }
    draft.check_elements(&args[3..4])?;
    stream.add_group(&args[3], last_id, entries_read);
    draft.save_and_notify("xgroup-create", stream).map(|()| Reply::OK)
}

fn set_id(draft: &mut Draft<'_>, args: &[Bytes]) -> CommandResult {
    let options = Options::parse(args, false)?;
    let mut stream = open_existing(draft, &args[2])?;
    let mut group = subcommand_group(&stream, args)?;
    if args.len() > 7 {
        return Err(subcommand_syntax_error(args));
    }
    group.last_id = if args[4] == "$" { stream.last_id() } else { parse_bound(&args[4], 0)? };
    group.entries_read = options.entries_read;
    stream.store_group(&args[3], &group);
    draft.save(stream)?;
    draft.notify(Class::Stream, "xgroup-setid", &args[2]);
    Ok(Reply::OK)
}

fn destroy(draft: &mut Draft<'_>, args: &[Bytes]) -> CommandResult {
    let mut stream = open_existing(draft, &args[2])?;
    let existed = stream.remove_group(&args[3]);
    draft.save_and_notify("xgroup-destroy", stream).map(|()| Reply::count(existed))
}

fn create_consumer(draft: &mut Draft<'_>, args: &[Bytes]) -> CommandResult {
    let mut stream = open_existing(draft, &args[2])?;
    let group = subcommand_group(&stream, args)?;
    if stream.consumer(&group, &args[4]).is_some() {
        return Ok(Reply::Integer(0));
    }
    draft.check_elements(&args[4..])?;
    let consumer = stream.touch_consumer(&group, &args[4], now_ms(draft));
    stream.store_consumer(&group, &args[4], &consumer);
    draft.save_and_notify("xgroup-createconsumer", stream).map(|()| Reply::Integer(1))
}

fn delete_consumer(draft: &mut Draft<'_>, args: &[Bytes]) -> CommandResult {
    let mut stream = open_existing(draft, &args[2])?;
    let group = subcommand_group(&stream, args)?;
    let consumer = stream.consumer(&group, &args[4]);
    let pending = consumer.map_or(0, |consumer| stream.pending_count(&group, Some(&consumer)));
    draft.spend(pending.saturating_mul(LOOKUP_BYTES))?;
    stream.remove_consumer(&group, &args[4]);
    draft.save_and_notify("xgroup-delconsumer", stream).map(|()| Reply::count(pending))
}

// A group's progress: its `entries-read` and `lag`, computed as in Redis.
//
// This store could compute the exact lag from the entries' positions, but applications expect
// Redis's numbers. Redis derives them from counters, and reports them as unknown if an entry that
// the group has not reached yet was deleted.

/// The properties of a stream from which `entries-read` and `lag` are computed.
pub(super) struct Progress {
    len: u64,
    added: u64,
    first_id: StreamId,
    last_id: StreamId,
    /// The highest deleted ID, or `None` if all remaining entries come after it.
    gap: Option<StreamId>,
}

impl Progress {
    pub(super) fn of(stream: &Stream) -> Progress {
        let first_id = stream.first_id();
        let has_gap = |id: &StreamId| !stream.is_empty() && *id >= first_id;
        Progress {
            len: stream.len() as u64,
            added: stream.entries_added(),
            first_id,
            last_id: stream.last_id(),
            gap: Some(stream.max_deleted_id()).filter(has_gap),
        }
    }

    /// Advances a group to its next entry, which has the ID `id`.
    pub(super) fn advance(&self, group: &mut Group, id: StreamId) {
        let counted = self.valid_entries_read(group).map(|read| read.saturating_add(1));
        group.entries_read = counted.or_else(|| self.added_through(id));
        group.last_id = id;
    }

    /// Returns the number of entries not yet delivered to a group, if known.
    pub(super) fn lag(&self, group: &Group) -> Option<i64> {
        if self.len == 0 || (group.last_id < self.first_id && self.gap.is_none()) {
            return Some(self.len.cast_signed());
        }
        let read = self.valid_entries_read(group).or_else(|| self.added_through(group.last_id))?;
        Some(self.added.wrapping_sub(read).cast_signed())
    }

    /// Returns the group's `entries_read`, or `None` if entries that it never counted may have been
    /// deleted.
    fn valid_entries_read(&self, group: &Group) -> Option<u64> {
        let last_id = group.last_id;
        let is_accurate = last_id >= self.first_id && self.gap.is_none_or(|gap| gap < last_id);
        group.entries_read.filter(|_| is_accurate)
    }

    /// Returns the number of entries added up to and including `id`. This is known only at the two
    /// ends of a nonempty stream.
    fn added_through(&self, id: StreamId) -> Option<u64> {
        if id == self.last_id {
            return Some(self.added);
        }
        let is_known = id <= self.first_id && self.gap.is_none();
        is_known.then(|| self.added - self.len + u64::from(id == self.first_id))
    }
}

//! `OBJECT`, which reports how an item is stored. None of its subcommands marks the item as used.

use bytes::Bytes;
use collections::Entries;
use collections::types::Set;

use crate::commands::arguments::integer;
use crate::commands::category;
use crate::commands::draft::{CommandResult, Draft, Item, Reply};
use crate::commands::spec::{KeySpec, NO_KEY, Spec};
use crate::item::ItemType;

pub(crate) const COMMANDS: &[Spec] = &[Spec::family("object", OBJECT)];

const OBJECT: &[Spec] = &[
    Spec::read("object|encoding", 3, KEY, encoding).acl(category::KEYSPACE),
    Spec::read("object|refcount", 3, KEY, refcount).acl(category::KEYSPACE),
    Spec::read("object|idletime", 3, KEY, idletime).acl(category::KEYSPACE),
    Spec::read("object|freq", 3, KEY, freq).acl(category::KEYSPACE),
    Spec::read("object|help", 2, NO_KEY, help).acl(category::KEYSPACE),
];

const KEY: &[KeySpec] = &[KeySpec::at(2)];

/// The maximum length of a string that Redis reports as `embstr`.
const EMBEDDED_BYTES: usize = 44;

/// Collecting a server's facts takes about as long as copying this many bytes.
const FACTS_WORK_BYTES: usize = 4 * 1024;

fn encoding(draft: &mut Draft<'_>, args: &[Bytes]) -> CommandResult {
    let Some(item) = draft.peek(&args[2]) else { return Ok(Reply::Nil) };
    if item.item_type == ItemType::Set {
        draft.spend(item.value.len())?;
    }
    Ok(Reply::bulk(encoding_of(&item)))
}

/// Returns the name of the Redis encoding that is closest to the item's representation.
fn encoding_of(Item { item_type, value, tree, .. }: &Item) -> &'static str {
    let has_only_integers = || {
        Set::is_integer_form(value) || Entries(value).all(|member| integer(member.key).is_some())
    };
    match item_type {
        _ if tree.is_some() => item_type.info().tree_encoding,
        ItemType::String if integer(value).is_some() => "int",
        ItemType::String if value.len() <= EMBEDDED_BYTES => "embstr",
        ItemType::String => "raw",
        ItemType::Stream => "stream",
        ItemType::Set if has_only_integers() => "intset",
        _ => "listpack",
    }
}

fn refcount(draft: &mut Draft<'_>, args: &[Bytes]) -> CommandResult {
    Ok(draft.peek(&args[2]).map_or(Reply::Nil, |_| Reply::Integer(1)))
}

fn idletime(draft: &mut Draft<'_>, args: &[Bytes]) -> CommandResult {
    Ok(draft.peek(&args[2]).map_or(Reply::Nil, |_| Reply::count(draft.idle_s(&args[2]))))
}

/// Returns the number of accesses in roughly the last minute. Redis returns a logarithmic counter
/// instead, and only under an LFU eviction policy.
fn freq(draft: &mut Draft<'_>, args: &[Bytes]) -> CommandResult {
    draft.charge(FACTS_WORK_BYTES);
    let uses = draft.facts().hot_keys.uses(draft.client_db(), &args[2]);
    Ok(draft.peek(&args[2]).map_or(Reply::Nil, |_| Reply::count(uses)))
}

fn help(_: &mut Draft<'_>, _: &[Bytes]) -> CommandResult {
    let lines = [
        "OBJECT <subcommand> [<arg> [value] [opt] ...]. Subcommands are:",
        "ENCODING <key>",
        "    Redis's name for the form in which the value is stored.",
        "FREQ <key>",
        "    An estimate of its uses in the last minute, on the server that answers.",
        "IDLETIME <key>",
        "    The seconds since the key was last used on the server that answers.",
        "REFCOUNT <key>",
        "    Always 1.",
        "HELP",
        "    This text.",
    ];
    Ok(Reply::Array(lines.map(Reply::status).into()))
}

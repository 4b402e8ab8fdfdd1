//! Internal commands used by the store's own programs.
//!
//! | command | reply |
//! | --- | --- |
//! | `item.get KEY [MAX]` | nil, or the type, value, flags, CAS token, and expiry (Unix ms or -1) |
//! | `item.put KEY TYPE VALUE FLAGS EXPIRES` | the new CAS token, or 0 if already expired |
//! | `item.watch KEY...` | the [tagged](crate::shards::Layout::index_tag) revision, then 1 or 0 for whether each key exists |
//! | `item.longest` | for each measured queue: type, database, key, length, and the fields of its `Backlog` |
//! | `item.hottest` | the database, key and access count of the leader's most requested keys |
//! | `item.echo BYTES` | `BYTES`, decoded as a [`Reply`] |
//!
//! `EXPIRES` is -1 for no expiry, `+N` for N milliseconds from now, or otherwise a Unix time in
//! milliseconds. `TYPE` is `string` or `hash`.
//!
//! A string's value is its bytes, and a hash's value is its packed fields. **`item.get` returns the
//! number of elements as an integer instead of the value** for a list, set, sorted set or stream,
//! and for a hash that exceeds the item size or has expiring fields. A client therefore
//! cannot mistake part of an item for all of it. Use [`item.page`](super::pages)
//! to read the elements. For a string or a large hash of more than `MAX` bytes, `item.get`
//! likewise returns the length.

use std::collections::BTreeSet;

use bytes::Bytes;
use collections::Entries;
use collections::types::{CollectionType, FieldDeadlines, Hash, TypedCollection};

use crate::commands::arguments::{count_at_least, is_keyword, number};
use crate::commands::draft::{Backlog, CommandResult, Draft, Item, Reply};
use crate::commands::errors::{NOT_AN_INTEGER, SYNTAX_ERROR, error_quoting};
use crate::commands::spec::{
    ALL_KEYS, ANY_KEY, AT_LEADER, DENY_OOM, FULL_PERMISSIONS, INTERNAL, NO_KEY, ONE_KEY, Spec,
};
use crate::item::ItemType;
use crate::limits::MAX_REPLY_DEPTH;

pub(crate) const COMMANDS: &[Spec] = &[
    Spec::read("item.get", -2, ONE_KEY, get).with(INTERNAL),
    Spec::write("item.put", 6, ONE_KEY, put).with(INTERNAL | DENY_OOM),
    Spec::read("item.watch", -2, ALL_KEYS, watch).with(INTERNAL),
    Spec::read("item.longest", 1, NO_KEY, longest).with(DASHBOARD_FLAGS),
    Spec::read("item.hottest", 1, NO_KEY, hottest).with(DASHBOARD_FLAGS),
    Spec::read("item.echo", 2, NO_KEY, echo).with(INTERNAL),
];

/// The flags of the dashboard's commands. They need full permissions because they reveal all users'
/// keys, and run on the leader because each server has its own measurements.
const DASHBOARD_FLAGS: u64 = INTERNAL | FULL_PERMISSIONS | AT_LEADER | ANY_KEY;

/// The maximum number of keys in the reply to `item.hottest`.
const MAX_HOT_KEYS: usize = 20;

/// The maximum length of the argument of `item.echo`. Each byte may decode to an entire [`Reply`].
const MAX_ECHO_BYTES: usize = 256 * 1024;

/// The cost of packing one field, as the number of bytes that could be copied in the same time.
const FIELD_BYTES: usize = 16;

fn get(draft: &mut Draft<'_>, args: &[Bytes]) -> CommandResult {
    let max_bytes = match &args[2..] {
        [] => usize::MAX,
        [max] => count_at_least(0, max, "ERR the size of a value must not be negative")?,
        _ => return Err(SYNTAX_ERROR),
    };
    let Some((item, cas)) = draft.get_with_token(&args[1]) else { return Ok(Reply::Nil) };
    let Item { item_type, flags, expires_ms, .. } = item;
    Ok(Reply::Array(vec![
        Reply::bulk(item_type.name()),
        value_or_count(draft, item, max_bytes)?,
        Reply::Integer(flags.into()),
        Reply::Integer(cas.cast_signed()),
        Reply::Integer(expires_ms.unwrap_or(-1)),
    ]))
}

/// Returns the value part of the reply to `item.get`: the item's bytes, or its length in the cases
/// that the module documentation lists.
fn value_or_count(draft: &mut Draft<'_>, item: Item, max_bytes: usize) -> CommandResult {
    Ok(Reply::count(match (item.item_type, &item.tree) {
        (ItemType::String, _) if item.string().len() > max_bytes => item.string().len(),
        (ItemType::String, _) => return draft.full_string(item).map(Reply::Bulk),
        (ItemType::Hash, None) => return Ok(Reply::Bulk(item.value)),
        (ItemType::Hash, Some(journaled)) => {
            let has_deadlines = FieldDeadlines::of(journaled.tree()).is_some();
            let mut hash = Hash::of(item.into_collection());
            hash.hide_expired(draft.passed_ms());
            if !has_deadlines && hash.packed_bytes() <= draft.max_value_bytes().min(max_bytes) {
                draft.spend(hash.packed_bytes() + FIELD_BYTES * hash.len())?;
                return Ok(Reply::Bulk(hash.to_packed().into()));
            }
            hash.len()
        }
        (other, _) => TypedCollection::of(other, item.into_collection(), 0).length(),
    }))
}

fn put(draft: &mut Draft<'_>, args: &[Bytes]) -> CommandResult {
    let key = &args[1];
    let type_name = &args[2];
    let value = args[3].clone();
    let mut types = [ItemType::String, ItemType::Hash].into_iter();
    let item_type = types.find(|known| is_keyword(type_name, known.name()));
    let item_type = item_type.ok_or_else(|| error_quoting("ERR unknown type '", type_name, "'"))?;
    let flags = number(&args[4])?.try_into().map_err(|_| NOT_AN_INTEGER)?;
    let expires_ms = match &args[5][..] {
        b"-1" => None,
        [b'+', ms @ ..] => Some(number(ms)?.saturating_add(draft.now_ms())),
        unix_ms => Some(number(unix_ms)?),
    };
    let item = match item_type {
        ItemType::Hash => hash_of(draft, &value)?,
        _ => Item::new(item_type, value),
    };
    let event = if item_type == ItemType::Hash { "hset" } else { "set" };
    draft.put_and_notify(event, key, Item { flags, expires_ms, ..item })?;
    draft.notify_expiry(key, expires_ms);
    Ok(Reply::Integer(draft.get_with_token(key).map_or(0, |(_, cas)| cas.cast_signed())))
}

/// Builds a hash from packed fields, in the same representation that `HSET` would produce.
fn hash_of(draft: &mut Draft<'_>, packed: &Bytes) -> Result<Item, Reply> {
    check_hash(draft, packed)?;
    let item = Item::new(ItemType::Hash, packed.clone());
    let Some(first) = Entries(packed).next() else {
        return Ok(item);
    };
    let mut hash = Hash::of(item.into_collection());
    draft.spend(hash.conversion_cost() + packed.len())?;
    // Rewrite one field, because any change converts a large packed hash to a tree.
    hash.update(first.key, first.value);
    Ok(Item::from_collection(ItemType::Hash, hash.into_collection()))
}

/// Validates packed fields from a client. Packing the distinct fields again must reproduce the
/// input exactly, which rules out duplicates and malformed encodings.
fn check_hash(draft: &mut Draft<'_>, packed: &[u8]) -> Result<(), Reply> {
    let mut seen = BTreeSet::new();
    let mut repacked = Vec::with_capacity(packed.len());
    for field in Entries(packed) {
        draft.step()?;
        draft.check_elements(&[field.key, field.value])?;
        if seen.insert(field.key) {
            field.pack(&mut repacked);
        }
    }
    if seen.is_empty() || repacked != packed {
        return Err(Reply::static_error(
            "ERR the hash is malformed, is empty or has a field twice",
        ));
    }
    Ok(())
}

fn watch(draft: &mut Draft<'_>, args: &[Bytes]) -> CommandResult {
    let mut parts = vec![Reply::Nil];
    parts.extend(args[1..].iter().map(|key| Reply::count(draft.peek(key).is_some())));
    // Only now does the revision cover the keys.
    parts[0] = Reply::count(draft.index_tag() | draft.revision());
    Ok(Reply::Array(parts))
}

fn longest(draft: &mut Draft<'_>, _: &[Bytes]) -> CommandResult {
    let rows = draft.longest().iter().map(|queue| {
        let type_name = Reply::bulk(queue.item_type.name());
        let key = draft.bulk(&queue.key)?;
        let Backlog { waiting, undrained_secs, groups, pending, ref group } = queue.backlog;
        let mut row = vec![type_name, Reply::count(queue.db), key, Reply::count(queue.length)];
        row.extend([waiting, undrained_secs, groups, pending].map(Reply::count));
        row.push(group.as_ref().map_or(Reply::Nil, Reply::bulk));
        Ok(Reply::Array(row))
    });
    rows.collect::<Result<_, _>>().map(Reply::Array)
}

fn hottest(draft: &mut Draft<'_>, _: &[Bytes]) -> CommandResult {
    let rows = draft.facts().hot_keys.hottest(MAX_HOT_KEYS).into_iter().map(|it| {
        Ok(Reply::Array(vec![Reply::count(it.db), draft.bulk(&it.key)?, Reply::count(it.uses)]))
    });
    rows.collect::<Result<_, _>>().map(Reply::Array)
}

fn echo(draft: &mut Draft<'_>, args: &[Bytes]) -> CommandResult {
    let packed = Some(&args[1]).filter(|packed| packed.len() <= MAX_ECHO_BYTES);
    draft.charge(packed.map_or(0, |packed| packed.len() * 2 * size_of::<Reply>()));
    let reply = packed.and_then(|packed| Reply::decode(packed));
    // Limit the depth so that the reply can still be decoded after the transaction wraps it in its
    // own arrays.
    let reply = reply.filter(|reply| depth(reply) <= MAX_REPLY_DEPTH);
    reply.ok_or(Reply::static_error("ERR the reply to echo is malformed or too large"))
}

/// Returns the nesting depth of a reply.
fn depth(reply: &Reply) -> usize {
    match reply {
        Reply::Array(parts) | Reply::Set(parts) => 1 + parts.iter().map(depth).max().unwrap_or(0),
        Reply::Map(pairs) => {
            1 + pairs.iter().map(|(name, value)| depth(name).max(depth(value))).max().unwrap_or(0)
        }
        _ => 0,
    }
}

//! Hash commands.

use bytes::Bytes;
use collections::MAX_LEAF_BYTES;
use collections::types::Hash;

use super::counters::{float_sum, integer_sum};
use super::field_expiry;
use super::floats::{NOT_A_FLOAT, parse_float};
use super::scan::{self, ScanTarget};
use crate::commands::arguments::number;
use crate::commands::category;
use crate::commands::draft::{
    CommandResult, Draft, OpenCollection, Reply, ReplyBuilder, ReplyPart,
};
use crate::commands::errors::wrong_arity;
use crate::commands::random::{self, Sample};
use crate::commands::spec::{DENY_OOM, FAST, ONE_KEY, Spec};
use crate::settings::Class;

pub(crate) const COMMANDS: &[Spec] = &[
    Spec::write("hset", -4, ONE_KEY, hset).with(DENY_OOM | FAST).acl(category::HASH),
    Spec::write("hsetnx", 4, ONE_KEY, hsetnx).with(DENY_OOM | FAST).acl(category::HASH),
    Spec::write("hmset", -4, ONE_KEY, hmset).with(DENY_OOM | FAST).acl(category::HASH),
    Spec::write("hdel", -3, ONE_KEY, hdel).with(FAST).acl(category::HASH),
    Spec::read("hget", 3, ONE_KEY, hget).with(FAST).acl(category::HASH),
    Spec::read("hmget", -3, ONE_KEY, hmget).with(FAST).acl(category::HASH),
    Spec::read("hgetall", 2, ONE_KEY, hgetall).acl(category::HASH),
    Spec::read("hkeys", 2, ONE_KEY, hkeys).acl(category::HASH),
    Spec::read("hvals", 2, ONE_KEY, hvals).acl(category::HASH),
    Spec::read("hexists", 3, ONE_KEY, hexists).with(FAST).acl(category::HASH),
    Spec::read("hlen", 2, ONE_KEY, hlen).with(FAST).acl(category::HASH),
    Spec::read("hstrlen", 3, ONE_KEY, hstrlen).with(FAST).acl(category::HASH),
    Spec::write("hincrby", 4, ONE_KEY, hincrby).with(DENY_OOM | FAST).acl(category::HASH),
    Spec::write("hincrbyfloat", 4, ONE_KEY, hincrbyfloat).with(DENY_OOM | FAST).acl(category::HASH),
    Spec::read("hscan", -3, ONE_KEY, hscan).acl(category::HASH),
    Spec::read("hrandfield", -2, ONE_KEY, hrandfield).acl(category::HASH),
];

/// Opens the hash at `key` for modification.
pub(super) fn open(draft: &mut Draft<'_>, key: &Bytes) -> Result<OpenCollection<Hash>, Reply> {
    let hash = draft.open::<Hash>(key)?;
    draft.spend(hash.conversion_cost()).map(|()| hash)
}

/// Opens the hash at `key` for a command that may read every field. Expired fields are removed from
/// this copy so that skipping them is charged as work.
fn open_for_iteration(draft: &mut Draft<'_>, key: &Bytes) -> Result<OpenCollection<Hash>, Reply> {
    let mut hash = draft.open_to_read::<Hash>(key)?;
    field_expiry::remove_expired(draft, &mut hash, usize::MAX).map(|()| hash)
}

/// Looks up a field, and charges the lookup to the transaction's work budget.
pub(super) fn field_value<'h>(
    draft: &mut Draft<'_>,
    hash: &'h Hash,
    field: &[u8],
) -> Result<Option<&'h [u8]>, Reply> {
    draft.spend(hash.lookup_cost()).map(|()| hash.get(field))
}

/// Sets a field, keeping its deadline, and saves the hash.
fn set_field(
    draft: &mut Draft<'_>,
    mut hash: OpenCollection<Hash>,
    field: &[u8],
    value: &[u8],
) -> Result<(), Reply> {
    draft.check_elements(&[field, value])?;
    hash.update(field, value);
    draft.save(hash)
}

fn hset(draft: &mut Draft<'_>, args: &[Bytes]) -> CommandResult {
    set_fields(draft, args, "hset").map(Reply::count)
}

fn hmset(draft: &mut Draft<'_>, args: &[Bytes]) -> CommandResult {
    set_fields(draft, args, "hmset").map(|_| Reply::OK)
}

/// Implements `HSET` and `HMSET`, and returns the number of new fields.
fn set_fields(draft: &mut Draft<'_>, args: &[Bytes], name: &str) -> Result<usize, Reply> {
    let (pairs, []) = args[2..].as_chunks() else { return Err(wrong_arity(name)) };
    let mut hash = open(draft, &args[1])?;
    draft.check_elements(&args[2..])?;
    let mut added = 0;
    if hash.prefers_fill(pairs.len()) {
        draft.spend_on_fill(&args[2..])?;
        let fields = Vec::from_iter(pairs.iter().map(|[field, value]| (&field[..], &value[..])));
        added = if hash.try_fill(&fields) { fields.len() } else { 0 };
    }
    for [field, value] in &pairs[added..] {
        draft.spend(hash.lookup_cost())?;
        added += usize::from(hash.insert(field, value));
    }
    draft.save(hash)?;
    draft.notify(Class::Hash, "hset", &args[1]);
    Ok(added)
}

fn hsetnx(draft: &mut Draft<'_>, args: &[Bytes]) -> CommandResult {
    let hash = open(draft, &args[1])?;
    if field_value(draft, &hash, &args[2])?.is_some() {
        return Ok(Reply::Integer(0));
    }
    set_field(draft, hash, &args[2], &args[3])?;
    draft.notify(Class::Hash, "hset", &args[1]);
    Ok(Reply::Integer(1))
}

fn hdel(draft: &mut Draft<'_>, args: &[Bytes]) -> CommandResult {
    let mut hash = open(draft, &args[1])?;
    let mut removed = 0;
    for field in &args[2..] {
        draft.spend(hash.lookup_cost())?;
        removed += usize::from(hash.remove(field));
    }
    if removed > 0 {
        draft.save_and_notify("hdel", hash)?;
    }
    Ok(Reply::count(removed))
}

fn hincrby(draft: &mut Draft<'_>, args: &[Bytes]) -> CommandResult {
    const INVALID: Reply = Reply::static_error("ERR hash value is not an integer");
    let step = number(&args[3])?;
    let hash = open(draft, &args[1])?;
    let sum = integer_sum(field_value(draft, &hash, &args[2])?, step, INVALID)?;
    set_field(draft, hash, &args[2], itoa::Buffer::new().format(sum).as_bytes())?;
    draft.notify(Class::Hash, "hincrby", &args[1]);
    Ok(Reply::Integer(sum))
}

fn hincrbyfloat(draft: &mut Draft<'_>, args: &[Bytes]) -> CommandResult {
    const INVALID: Reply = Reply::static_error("ERR hash value is not a float");
    let step = parse_float(draft, &args[3]).ok_or(NOT_A_FLOAT)?;
    if !step.is_finite() {
        return Err(Reply::static_error("ERR value is NaN or Infinity"));
    }
    let hash = open(draft, &args[1])?;
    let old = field_value(draft, &hash, &args[2])?;
    let sum = float_sum(draft, old, step, INVALID)?;
    set_field(draft, hash, &args[2], &sum)?;
    draft.notify(Class::Hash, "hincrbyfloat", &args[1]);
    Ok(Reply::Bulk(sum))
}

fn hget(draft: &mut Draft<'_>, args: &[Bytes]) -> CommandResult {
    let hash = draft.open_to_read::<Hash>(&args[1])?;
    value_or_nil(draft, &hash, &args[2])
}

fn hmget(draft: &mut Draft<'_>, args: &[Bytes]) -> CommandResult {
    let hash = draft.open_to_read::<Hash>(&args[1])?;
    let mut values = ReplyBuilder::default();
    for field in &args[2..] {
        let value = field_value(draft, &hash, field)?;
        draft.append(&mut values, value.map_or(ReplyPart::Nil, ReplyPart::Bulk))?;
    }
    Ok(values.into_array())
}

pub(super) fn value_or_nil(draft: &mut Draft<'_>, hash: &Hash, field: &[u8]) -> CommandResult {
    field_value(draft, hash, field)?.map_or(Ok(Reply::Nil), |value| draft.bulk(value))
}

fn hexists(draft: &mut Draft<'_>, args: &[Bytes]) -> CommandResult {
    let hash = draft.open::<Hash>(&args[1])?;
    Ok(Reply::count(field_value(draft, &hash, &args[2])?.is_some()))
}

fn hstrlen(draft: &mut Draft<'_>, args: &[Bytes]) -> CommandResult {
    let hash = draft.open::<Hash>(&args[1])?;
    Ok(Reply::count(field_value(draft, &hash, &args[2])?.map_or(0, <[u8]>::len)))
}

fn hlen(draft: &mut Draft<'_>, args: &[Bytes]) -> CommandResult {
    let hash = draft.open::<Hash>(&args[1])?;
    draft.spend(hash.lookup_cost()).map(|()| Reply::count(hash.len()))
}

fn hgetall(draft: &mut Draft<'_>, args: &[Bytes]) -> CommandResult {
    let hash = open_for_iteration(draft, &args[1])?;
    let mut pairs = ReplyBuilder::default();
    for (field, value) in hash.fields() {
        draft.append(&mut pairs, ReplyPart::Bulk(field))?;
        draft.append(&mut pairs, ReplyPart::Bulk(value))?;
    }
    Ok(pairs.into_map())
}

fn hkeys(draft: &mut Draft<'_>, args: &[Bytes]) -> CommandResult {
    let hash = open_for_iteration(draft, &args[1])?;
    draft.bulks(hash.fields().map(|(field, _)| field)).map(ReplyBuilder::into_array)
}

fn hvals(draft: &mut Draft<'_>, args: &[Bytes]) -> CommandResult {
    let hash = open_for_iteration(draft, &args[1])?;
    draft.bulks(hash.fields().map(|(_, value)| value)).map(ReplyBuilder::into_array)
}

fn hscan(draft: &mut Draft<'_>, args: &[Bytes]) -> CommandResult {
    let cursor = scan::parse_cursor(&args[2])?;
    let hash = draft.open_to_read::<Hash>(&args[1])?;
    if !hash.exists() {
        return Ok(scan::page_reply(0, ReplyBuilder::default()));
    }
    let options = scan::Options::parse(&args[3..], ScanTarget::Fields)?;
    if let expired @ 1.. = hash.expired_count() {
        // Charge up front, because every field of the page is looked up even if all of them have
        // expired and none reaches the reply.
        draft.spend(options.count.min(hash.len() + expired) * MAX_LEAF_BYTES)?;
    }
    let (fields, next) = hash.page(cursor, options.count);
    let mut parts = ReplyBuilder::default();
    for (field, value) in fields {
        if options.matches(draft, field)? {
            draft.append(&mut parts, ReplyPart::Bulk(field))?;
            if options.has_values {
                draft.append(&mut parts, ReplyPart::Bulk(value))?;
            }
        }
    }
    Ok(scan::page_reply(next, parts))
}

fn hrandfield(draft: &mut Draft<'_>, args: &[Bytes]) -> CommandResult {
    let sample = Sample::parse(&args[2..], "withvalues")?;
    let hash = open_for_iteration(draft, &args[1])?;
    let Some(Sample { count, has_values }) = sample else {
        let chosen = hash.at(random::rank(draft, hash.len()));
        return chosen.map_or(Ok(Reply::Nil), |(field, _)| draft.bulk(field));
    };
    let mut parts = ReplyBuilder::default();
    for (field, value) in random::ranks(draft, hash.len(), count)?.filter_map(|at| hash.at(at)) {
        if has_values && draft.is_resp3() {
            draft.append(&mut parts, ReplyPart::Array(2))?;
        }
        draft.append(&mut parts, ReplyPart::Bulk(field))?;
        if has_values {
            draft.append(&mut parts, ReplyPart::Bulk(value))?;
        }
    }
    Ok(parts.into_array())
}

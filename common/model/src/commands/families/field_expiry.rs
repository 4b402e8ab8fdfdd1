//! The Redis 7.4 commands that set and query the expiry times of hash fields.
//!
//! A field becomes invisible as soon as the replicated clock reaches its deadline. The leader
//! removes it later with the internal command [`REMOVE_EXPIRED_FIELDS`].

use bytes::Bytes;
use collections::types::Hash;

use super::expiry::{Unit, invalid_time};
use crate::commands::arguments::{count_at_least, is_keyword, number};
use crate::commands::category;
use crate::commands::draft::{Budget, CommandResult, Draft, Reply};
use crate::commands::spec::{FAST, INTERNAL, ONE_KEY, Spec};
use crate::settings::Class;

pub(crate) const COMMANDS: &[Spec] = &[
    Spec::write("hexpire", -6, ONE_KEY, hexpire).with(FAST).acl(category::HASH),
    Spec::write("hpexpire", -6, ONE_KEY, hpexpire).with(FAST).acl(category::HASH),
    Spec::write("hexpireat", -6, ONE_KEY, hexpireat).with(FAST).acl(category::HASH),
    Spec::write("hpexpireat", -6, ONE_KEY, hpexpireat).with(FAST).acl(category::HASH),
    Spec::write("hpersist", -5, ONE_KEY, hpersist).with(FAST).acl(category::HASH),
    Spec::read("httl", -5, ONE_KEY, httl).with(FAST).acl(category::HASH),
    Spec::read("hpttl", -5, ONE_KEY, hpttl).with(FAST).acl(category::HASH),
    Spec::read("hexpiretime", -5, ONE_KEY, hexpiretime).with(FAST).acl(category::HASH),
    Spec::read("hpexpiretime", -5, ONE_KEY, hpexpiretime).with(FAST).acl(category::HASH),
    Spec::write(REMOVE_EXPIRED_FIELDS, 2, ONE_KEY, prune).with(INTERNAL),
];

/// The name of the internal command that removes the expired fields of a hash. It stops once its
/// transaction has used half the work budget of a [turn](Budget::TURN).
pub const REMOVE_EXPIRED_FIELDS: &str = "hash.prune";

/// The latest expiry time that Redis accepts for a field, in Unix milliseconds.
pub(super) const MAX_EXPIRY_MS: i64 = (1 << 46) - 1;

/// This and the following constants are the per-field result codes in replies.
const NO_FIELD: i64 = -2;
const NO_DEADLINE: i64 = -1;
const CONDITION_NOT_MET: i64 = 0;
const CHANGED: i64 = 1;
const REMOVED: i64 = 2;

/// Removes up to `limit` expired fields.
pub(super) fn remove_expired(
    draft: &mut Draft<'_>,
    hash: &mut Hash,
    limit: usize,
) -> Result<(), Reply> {
    for _ in 0..limit {
        let Some(name_bytes) = hash.remove_expired() else { break };
        draft.spend(hash.lookup_cost() + 4 * name_bytes)?;
    }
    Ok(())
}

/// Removes one expired field for each deadline that a command has set, so that clients cannot set
/// deadlines faster than expired fields are removed.
pub(super) fn prune_incrementally(
    draft: &mut Draft<'_>,
    (key, hash): (&[u8], &mut Hash),
    deadlines: usize,
) -> Result<(), Reply> {
    if draft.notifies(Class::Hash) && hash.expired_count() > 0 {
        draft.notify(Class::Hash, "hexpired", key);
    }
    remove_expired(draft, hash, deadlines)
}

fn prune(draft: &mut Draft<'_>, args: &[Bytes]) -> CommandResult {
    let mut hash = draft.open::<Hash>(&args[1])?;
    let expired = hash.expired_count();
    while hash.expired_count() > 0 && draft.work_bytes() < Budget::TURN.work_bytes / 2 {
        remove_expired(draft, &mut hash, 1)?;
    }
    let removed = expired - hash.expired_count();
    draft.save_and_notify("hexpired", hash).map(|()| Reply::count(removed))
}

/// Parses `FIELDS count field...` and returns the fields. `invalid` is the error message for an
/// invalid count.
fn parse_fields<'w>(args: &'w [Bytes], invalid: &'static str) -> Result<&'w [Bytes], Reply> {
    Err(Reply::static_error(match args {
        [keyword, count, fields @ ..] if is_keyword(keyword, "fields") => {
            if count_at_least(1, count, invalid)? == fields.len() {
                return Ok(fields);
            }
            "ERR The `numfields` parameter must match the number of arguments"
        }
        _ => "ERR Mandatory argument FIELDS is missing or not at the right position",
    }))
}

/// Returns an array with one number per field: [`NO_FIELD`] if the field is missing, and otherwise
/// the result of calling `rule` with the field and its deadline.
fn map_fields(
    draft: &mut Draft<'_>,
    hash: &mut Hash,
    fields: &[Bytes],
    mut rule: impl FnMut(&Draft<'_>, &mut Hash, &[u8], Option<u64>) -> i64,
) -> CommandResult {
    let mut numbers = Vec::new();
    for field in fields {
        draft.spend(hash.lookup_cost() + 4 * field.len())?;
        let found = hash.get(field).map(|_| hash.deadline_ms(field));
        let number = found.map_or(NO_FIELD, |deadline_ms| rule(draft, hash, field, deadline_ms));
        numbers.push(Reply::Integer(number));
    }
    Ok(Reply::Array(numbers))
}

fn hexpire(draft: &mut Draft<'_>, args: &[Bytes]) -> CommandResult {
    expire_fields(draft, args, Unit::Seconds, "hexpire")
}

fn hpexpire(draft: &mut Draft<'_>, args: &[Bytes]) -> CommandResult {
    expire_fields(draft, args, Unit::Milliseconds, "hpexpire")
}

fn hexpireat(draft: &mut Draft<'_>, args: &[Bytes]) -> CommandResult {
    expire_fields(draft, args, Unit::UnixSeconds, "hexpireat")
}

fn hpexpireat(draft: &mut Draft<'_>, args: &[Bytes]) -> CommandResult {
    expire_fields(draft, args, Unit::UnixMilliseconds, "hpexpireat")
}

/// Implements `HEXPIRE` and its variants. `name` is the command name for error messages.
fn expire_fields(draft: &mut Draft<'_>, args: &[Bytes], unit: Unit, name: &str) -> CommandResult {
    let mut hash = draft.open::<Hash>(&args[1])?;
    let last_ms = match number(&args[2])? {
        ..0 => return Err(Reply::static_error("ERR invalid expire time, must be >= 0")),
        time => unit.unix_ms(draft, time, name)?,
    };
    if last_ms > MAX_EXPIRY_MS {
        return Err(invalid_time(name));
    }
    let conditions @ [nx, xx, gt, lt] =
        ["nx", "xx", "gt", "lt"].map(|name| is_keyword(&args[3], name));
    let rest = &args[3 + usize::from(conditions.contains(&true))..];
    let fields = parse_fields(rest, "ERR Parameter `numFields` should be greater than 0")?;
    draft.spend(hash.conversion_cost())?;
    let new_ms = draft.deadline_after(last_ms);
    let reply = map_fields(draft, &mut hash, fields, |draft, hash, field, old_ms| {
        let is_allowed = match old_ms {
            // For `GT` and `LT`, a field without an expiry counts as having an infinite TTL.
            None => !xx && !gt,
            Some(old_ms) => !nx && (!gt || new_ms > old_ms) && (!lt || new_ms < old_ms),
        };
        if !is_allowed {
            CONDITION_NOT_MET
        } else if last_ms > draft.now_ms() {
            hash.set_deadline(field, Some(new_ms));
            CHANGED
        } else {
            hash.remove(field);
            REMOVED
        }
    })?;
    prune_incrementally(draft, (&args[1], &mut hash), fields.len())?;
    if contains_outcome(&reply, REMOVED) {
        return draft.save_and_notify("hdel", hash).map(|()| reply);
    }
    draft.save(hash)?;
    if contains_outcome(&reply, CHANGED) {
        draft.notify(Class::Hash, "hexpire", &args[1]);
    }
    Ok(reply)
}

/// Returns whether any field in `reply` has the result code `outcome`.
fn contains_outcome(reply: &Reply, outcome: i64) -> bool {
    matches!(reply, Reply::Array(numbers) if numbers.contains(&Reply::Integer(outcome)))
}

const INVALID_COUNT: &str = "ERR Number of fields must be a positive integer";

fn hpersist(draft: &mut Draft<'_>, args: &[Bytes]) -> CommandResult {
    let mut hash = draft.open::<Hash>(&args[1])?;
    let fields = parse_fields(&args[2..], INVALID_COUNT)?;
    let reply = map_fields(draft, &mut hash, fields, |_, hash, field, deadline_ms| {
        hash.set_deadline(field, None);
        deadline_ms.map_or(NO_DEADLINE, |_| CHANGED)
    })?;
    if contains_outcome(&reply, CHANGED) {
        draft.save_and_notify("hpersist", hash)?;
    }
    Ok(reply)
}

fn httl(draft: &mut Draft<'_>, args: &[Bytes]) -> CommandResult {
    report_expiries(draft, args, Unit::Seconds)
}

fn hpttl(draft: &mut Draft<'_>, args: &[Bytes]) -> CommandResult {
    report_expiries(draft, args, Unit::Milliseconds)
}

fn hexpiretime(draft: &mut Draft<'_>, args: &[Bytes]) -> CommandResult {
    report_expiries(draft, args, Unit::UnixSeconds)
}

fn hpexpiretime(draft: &mut Draft<'_>, args: &[Bytes]) -> CommandResult {
    report_expiries(draft, args, Unit::UnixMilliseconds)
}

/// Returns the expiry times of fields. Unlike a key's time, a field's time is rounded up.
fn report_expiries(draft: &mut Draft<'_>, args: &[Bytes], unit: Unit) -> CommandResult {
    let mut hash = draft.open_to_read::<Hash>(&args[1])?;
    let (step_ms, zero_ms) = unit.scale(draft);
    map_fields(
        draft,
        &mut hash,
        parse_fields(&args[2..], INVALID_COUNT)?,
        |draft, _, _, deadline_ms| {
            let last_ms = deadline_ms.and_then(|deadline_ms| draft.last_ms_before(deadline_ms));
            last_ms.map_or(NO_DEADLINE, |at_ms| {
                (at_ms - zero_ms).saturating_add(step_ms - 1) / step_ms
            })
        },
    )
}

//! Commands that increment or decrement a number stored in a string. A missing key counts as 0.

use bytes::Bytes;

use super::bounded_counters::increx;
use super::floats::{NOT_A_FLOAT, TOO_LONG_FOR_A_FLOAT, parse_float};
use super::strings::{expect_string, with_new_value};
use crate::commands::arguments::{integer, number};
use crate::commands::category;
use crate::commands::draft::{CommandResult, Draft, Reply};
use crate::commands::errors::NOT_AN_INTEGER;
use crate::commands::float::Float;
use crate::commands::spec::{DENY_OOM, FAST, ONE_KEY, Spec};

pub(crate) const COMMANDS: &[Spec] = &[
    Spec::write("incr", 2, ONE_KEY, incr).with(DENY_OOM | FAST).acl(category::STRING),
    Spec::write("incrby", 3, ONE_KEY, incrby).with(DENY_OOM | FAST).acl(category::STRING),
    Spec::write("decr", 2, ONE_KEY, decr).with(DENY_OOM | FAST).acl(category::STRING),
    Spec::write("decrby", 3, ONE_KEY, decrby).with(DENY_OOM | FAST).acl(category::STRING),
    Spec::write("incrbyfloat", 3, ONE_KEY, incrbyfloat).with(DENY_OOM | FAST).acl(category::STRING),
    Spec::write("increx", -2, ONE_KEY, increx).with(DENY_OOM | FAST).acl(category::STRING),
];

fn incr(draft: &mut Draft<'_>, args: &[Bytes]) -> CommandResult {
    add(draft, &args[1], 1)
}

fn decr(draft: &mut Draft<'_>, args: &[Bytes]) -> CommandResult {
    add(draft, &args[1], -1)
}

fn incrby(draft: &mut Draft<'_>, args: &[Bytes]) -> CommandResult {
    add(draft, &args[1], number(&args[2])?)
}

fn decrby(draft: &mut Draft<'_>, args: &[Bytes]) -> CommandResult {
    let step = number(&args[2])?.checked_neg();
    add(draft, &args[1], step.ok_or(Reply::static_error("ERR decrement would overflow"))?)
}

fn add(draft: &mut Draft<'_>, key: &Bytes, step: i64) -> CommandResult {
    let old = expect_string(draft.get(key))?;
    if old.as_ref().is_some_and(|old| old.tree.is_some()) {
        return Err(NOT_AN_INTEGER);
    }
    let sum = integer_sum(old.as_ref().map(|old| &old.value[..]), step, NOT_AN_INTEGER)?;
    let digits = Bytes::copy_from_slice(itoa::Buffer::new().format(sum).as_bytes());
    draft.put_and_notify("incrby", key, with_new_value(old, digits)).map(|()| Reply::Integer(sum))
}

fn incrbyfloat(draft: &mut Draft<'_>, args: &[Bytes]) -> CommandResult {
    let old = expect_string(draft.get(&args[1]))?;
    let step = parse_float(draft, &args[2]).ok_or(NOT_A_FLOAT)?;
    let text = old.as_ref().map(|old| old.string().slice(0..TOO_LONG_FOR_A_FLOAT));
    let sum = float_sum(draft, text.as_deref(), step, NOT_A_FLOAT)?;
    draft
        .put_and_notify("incrbyfloat", &args[1], with_new_value(old, sum.clone()))
        .map(|()| Reply::Bulk(sum))
}

/// Adds `step` to the integer in `old`. Fails with `invalid` if `old` is not an integer.
pub(super) fn integer_sum(old: Option<&[u8]>, step: i64, invalid: Reply) -> Result<i64, Reply> {
    let old = old.map_or(Some(0), integer).ok_or(invalid)?;
    old.checked_add(step).ok_or(Reply::static_error("ERR increment or decrement would overflow"))
}

/// Like [`integer_sum`], but for floats. Returns the sum as text.
pub(super) fn float_sum(
    draft: &mut Draft<'_>,
    old: Option<&[u8]>,
    step: Float,
    invalid: Reply,
) -> Result<Bytes, Reply> {
    const INFINITE: Reply = Reply::static_error("ERR increment would produce NaN or Infinity");
    let old = old.map_or(Some(Float::ZERO), |old| parse_float(draft, old)).ok_or(invalid)?;
    let mut work_bytes = 0;
    let text = old.plus(step).ok_or(INFINITE)?.to_text(&mut work_bytes);
    draft.charge(work_bytes);
    Ok(text.into())
}

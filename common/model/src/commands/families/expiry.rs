//! Commands that set and query the expiry times of items.

use bytes::Bytes;

use crate::commands::arguments::{is_keyword, number};
use crate::commands::category;
use crate::commands::draft::{CommandResult, Draft, Reply};
use crate::commands::errors::error_quoting;
use crate::commands::spec::{FAST, ONE_KEY, Spec};
use crate::settings::Class;

pub(crate) const COMMANDS: &[Spec] = &[
    Spec::write("expire", -3, ONE_KEY, expire).with(FAST).acl(category::KEYSPACE),
    Spec::write("pexpire", -3, ONE_KEY, pexpire).with(FAST).acl(category::KEYSPACE),
    Spec::write("expireat", -3, ONE_KEY, expireat).with(FAST).acl(category::KEYSPACE),
    Spec::write("pexpireat", -3, ONE_KEY, pexpireat).with(FAST).acl(category::KEYSPACE),
    Spec::write("persist", 2, ONE_KEY, persist).with(FAST).acl(category::KEYSPACE),
    Spec::read("ttl", 2, ONE_KEY, ttl).with(FAST).acl(category::KEYSPACE),
    Spec::read("pttl", 2, ONE_KEY, pttl).with(FAST).acl(category::KEYSPACE),
    Spec::read("expiretime", 2, ONE_KEY, expiretime).with(FAST).acl(category::KEYSPACE),
    Spec::read("pexpiretime", 2, ONE_KEY, pexpiretime).with(FAST).acl(category::KEYSPACE),
];

/// The unit of a client's time argument, which is either relative to now or a Unix time.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Unit {
    Seconds,
    Milliseconds,
    UnixSeconds,
    UnixMilliseconds,
}

impl Unit {
    /// Returns the unit selected by an option of `SET` or `GETEX`.
    pub(super) fn from_option(arg: &[u8]) -> Option<Unit> {
        let options = [
            ("ex", Unit::Seconds),
            ("px", Unit::Milliseconds),
            ("exat", Unit::UnixSeconds),
            ("pxat", Unit::UnixMilliseconds),
        ];
        options.into_iter().find(|(name, _)| is_keyword(arg, name)).map(|(_, unit)| unit)
    }

    /// Like [`Unit::unix_ms`], but parses the argument and rejects times that are not positive.
    pub(super) fn parse_positive_ms(
        self,
        draft: &Draft<'_>,
        arg: &[u8],
        name: &str,
    ) -> Result<i64, Reply> {
        match number(arg)? {
            time @ 1.. => self.unix_ms(draft, time, name),
            _ => Err(invalid_time(name)),
        }
    }

    /// Converts a time in this unit to Unix milliseconds. `name` is the command name for the error
    /// message.
    pub(super) fn unix_ms(self, draft: &Draft<'_>, time: i64, name: &str) -> Result<i64, Reply> {
        let (step_ms, zero_ms) = self.scale(draft);
        let unix_ms = time.checked_mul(step_ms).and_then(|ms| ms.checked_add(zero_ms));
        unix_ms.ok_or_else(|| invalid_time(name))
    }

    /// Returns the unit's length and the Unix time from which it counts, both in milliseconds.
    pub(super) fn scale(self, draft: &Draft<'_>) -> (i64, i64) {
        match self {
            Unit::Seconds => (1000, draft.now_ms()),
            Unit::Milliseconds => (1, draft.now_ms()),
            Unit::UnixSeconds => (1000, 0),
            Unit::UnixMilliseconds => (1, 0),
        }
    }
}

pub(super) fn invalid_time(name: &str) -> Reply {
    Reply::error(format!("ERR invalid expire time in '{name}' command"))
}

/// Sets an item's expiry time, or deletes the item if that time is not in the future.
pub(super) fn set(draft: &mut Draft<'_>, key: &Bytes, expires_ms: i64) {
    if expires_ms > draft.now_ms() {
        draft.set_expiry(key, Some(expires_ms));
        draft.notify(Class::Generic, "expire", key);
    } else {
        draft.delete(key);
    }
}

/// Removes the expiry time from an item, which must have one.
pub(super) fn clear(draft: &mut Draft<'_>, key: &Bytes) {
    draft.set_expiry(key, None);
    draft.notify(Class::Generic, "persist", key);
}

fn expire(draft: &mut Draft<'_>, args: &[Bytes]) -> CommandResult {
    expire_command(draft, args, Unit::Seconds, "expire")
}

fn pexpire(draft: &mut Draft<'_>, args: &[Bytes]) -> CommandResult {
    expire_command(draft, args, Unit::Milliseconds, "pexpire")
}

fn expireat(draft: &mut Draft<'_>, args: &[Bytes]) -> CommandResult {
    expire_command(draft, args, Unit::UnixSeconds, "expireat")
}

fn pexpireat(draft: &mut Draft<'_>, args: &[Bytes]) -> CommandResult {
    expire_command(draft, args, Unit::UnixMilliseconds, "pexpireat")
}

/// Implements `EXPIRE` and its variants. `name` is the command name for error messages.
fn expire_command(draft: &mut Draft<'_>, args: &[Bytes], unit: Unit, name: &str) -> CommandResult {
    let [nx, xx, gt, lt] = parse_conditions(&args[3..])?;
    let new_ms = unit.unix_ms(draft, number(&args[2])?, name)?;
    let is_allowed = draft.get(&args[1]).is_some_and(|item| match item.expires_ms {
        // For `GT` and `LT`, an item without an expiry counts as having an infinite TTL.
        None => !xx && !gt,
        Some(old_ms) => !nx && (!gt || new_ms > old_ms) && (!lt || new_ms < old_ms),
    });
    if is_allowed {
        set(draft, &args[1], new_ms);
    }
    Ok(Reply::count(is_allowed))
}

/// Returns whether each of the options `NX`, `XX`, `GT` and `LT` is present.
fn parse_conditions(options: &[Bytes]) -> Result<[bool; 4], Reply> {
    let mut given = [false; 4];
    for option in options {
        let index = ["nx", "xx", "gt", "lt"].iter().position(|name| is_keyword(option, name));
        given[index.ok_or_else(|| error_quoting("ERR Unsupported option ", option, ""))?] = true;
    }
    let conflict = match given {
        [true, xx, gt, lt] if xx || gt || lt => "NX and XX, GT or LT",
        [_, _, true, true] => "GT and LT",
        _ => return Ok(given),
    };
    Err(Reply::error(format!("ERR {conflict} options at the same time are not compatible")))
}

fn persist(draft: &mut Draft<'_>, args: &[Bytes]) -> CommandResult {
    let expires = draft.get(&args[1]).is_some_and(|item| item.expires_ms.is_some());
    if expires {
        clear(draft, &args[1]);
    }
    Ok(Reply::count(expires))
}

fn ttl(draft: &mut Draft<'_>, args: &[Bytes]) -> CommandResult {
    Ok(report_expiry(draft, &args[1], Unit::Seconds))
}

fn pttl(draft: &mut Draft<'_>, args: &[Bytes]) -> CommandResult {
    Ok(report_expiry(draft, &args[1], Unit::Milliseconds))
}

fn expiretime(draft: &mut Draft<'_>, args: &[Bytes]) -> CommandResult {
    Ok(report_expiry(draft, &args[1], Unit::UnixSeconds))
}

fn pexpiretime(draft: &mut Draft<'_>, args: &[Bytes]) -> CommandResult {
    Ok(report_expiry(draft, &args[1], Unit::UnixMilliseconds))
}

/// Returns an item's expiry time, rounded to the nearest `unit`. Returns -1 if the item never
/// expires, and -2 if it does not exist.
fn report_expiry(draft: &mut Draft<'_>, key: &Bytes, unit: Unit) -> Reply {
    let (step_ms, zero_ms) = unit.scale(draft);
    Reply::Integer(match draft.peek(key).map(|item| item.expires_ms) {
        None => -2,
        Some(None) => -1,
        Some(Some(at_ms)) => (at_ms - zero_ms).saturating_add(step_ms / 2) / step_ms,
    })
}

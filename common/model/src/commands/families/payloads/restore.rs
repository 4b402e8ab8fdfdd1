//! `RESTORE key ttl payload [REPLACE] [ABSTTL] [IDLETIME seconds | FREQ frequency]`

use bytes::Bytes;
use rdb::Payload;

use super::build::item_of;
use crate::commands::arguments::{is, number};
use crate::commands::draft::{Answer, Draft, Item, Reply};
use crate::commands::errors::SYNTAX_ERROR;
use crate::commands::families::expiry::Unit;
use crate::commands::families::keys::put_anew;
use crate::settings::Class;

pub(super) fn restore(draft: &mut Draft<'_>, words: &[Bytes]) -> Answer {
    const WRONG: Reply = Reply::fixed_error("ERR DUMP payload version or checksum are wrong");
    let key = &words[1];
    let (replaces, unit) = options(&words[4..])?;
    if !replaces && draft.peek(key).is_some() {
        return Err(Reply::fixed_error("BUSYKEY Target key name already exists."));
    }
    let expires_ms = match number(&words[2])? {
        ..0 => return Err(Reply::fixed_error("ERR Invalid TTL value, must be >= 0")),
        0 => None,
        time => Some(unit.unix_ms(draft, time, "restore")?),
    };
    draft.spend(words[3].len().saturating_mul(4))?;
    let item = item_of(draft, Payload::open(&words[3]).ok_or(WRONG)?)?;
    match item.filter(|_| expires_ms.is_none_or(|at_ms| at_ms > draft.now_ms())) {
        Some(item) => {
            put_anew(draft, key, Item { expires_ms, ..item })?;
            draft.notify(Class::Generic, "restore", key);
        }
        None => _ = draft.delete(key),
    }
    Ok(Reply::OK)
}

/// Whether it replaces an item, and the unit of its time. `IDLETIME` and `FREQ` are only checked:
/// the use of items is not replicated.
fn options(mut words: &[Bytes]) -> Result<(bool, Unit), Reply> {
    const USES: [(&str, i64, &str); 2] = [
        ("idletime", i64::MAX, "ERR Invalid IDLETIME value, must be >= 0"),
        ("freq", 255, "ERR Invalid FREQ value, must be >= 0 and <= 255"),
    ];
    let mut replaces = false;
    let mut unit = Unit::Milliseconds;
    let mut chosen = None;
    while let Some(option) = words.split_off_first() {
        if is(option, "replace") {
            replaces = true;
        } else if is(option, "absttl") {
            unit = Unit::UnixMilliseconds;
        } else {
            let found = USES.into_iter().find(|(name, ..)| is(option, name));
            let found = found.filter(|(name, ..)| chosen.get_or_insert(*name) == name);
            let ((_, most, error), word) =
                found.zip(words.split_off_first()).ok_or(SYNTAX_ERROR)?;
            if !(0..=most).contains(&number(word)?) {
                return Err(Reply::fixed_error(error));
            }
        }
    }
    Ok((replaces, unit))
}

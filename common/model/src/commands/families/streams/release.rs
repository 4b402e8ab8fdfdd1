//! `XNACK`, with which a consumer gives up pending entries without acknowledging them.
//!
//! A *released* entry stays pending but has no owner. It counts as idle, so another consumer can
//! claim it at once.

use bytes::Bytes;
use collections::types::Pending;

use super::helpers::{LOOKUP_BYTES, group_of, index_deliveries, open, parse_ids};
use crate::commands::arguments::{count_at_least, is_keyword, number};
use crate::commands::draft::{CommandResult, Draft, Reply};
use crate::commands::errors::error_quoting;

/// The parsed arguments that follow the group's name.
struct Release<'a> {
    /// Maps an entry's delivery count to its new value, unless `deliveries` is set.
    adjust: fn(u64) -> u64,
    /// The new delivery count (`RETRYCOUNT`).
    deliveries: Option<u64>,
    /// Whether entries that are not pending are also released (`FORCE`).
    is_forced: bool,
    ids: &'a [Bytes],
}

impl<'a> Release<'a> {
    fn parse(mode: &[u8], mut args: &'a [Bytes]) -> Result<Self, Reply> {
        const TOO_FEW: Reply = Reply::static_error("ERR number of IDs doesn't match numids");
        const NEGATIVE: Reply = Reply::static_error("ERR Invalid RETRYCOUNT value, must be >= 0");
        // `SILENT` undoes the last delivery in the count, `FAIL` keeps the count, and `FATAL` sets
        // it to the maximum to mark an entry that cannot be processed.
        let adjust: fn(u64) -> u64 = match mode {
            _ if is_keyword(mode, "silent") => |count| count.saturating_sub(1),
            _ if is_keyword(mode, "fail") => |count| count,
            _ if is_keyword(mode, "fatal") => |_| i64::MAX.cast_unsigned(),
            _ => return Err(Reply::static_error("ERR mode must be SILENT, FAIL, or FATAL")),
        };
        let mut release = Release { adjust, deliveries: None, is_forced: false, ids: &[] };
        loop {
            args = match args {
                [] if release.ids.is_empty() => {
                    return Err(Reply::static_error("ERR syntax error, expected IDS keyword"));
                }
                [] => return Ok(release),
                [name, count, rest @ ..] if is_keyword(name, "ids") => {
                    let count = count_at_least(1, count, "ERR numids must be a positive integer")?;
                    let (ids, rest) = rest.split_at_checked(count).ok_or(TOO_FEW)?;
                    release.ids = ids;
                    rest
                }
                [name, count, rest @ ..] if is_keyword(name, "retrycount") => {
                    release.deliveries = Some(number(count)?.try_into().map_err(|_| NEGATIVE)?);
                    rest
                }
                [name, rest @ ..] if is_keyword(name, "force") => {
                    release.is_forced = true;
                    rest
                }
                [name, ..] => {
                    return Err(error_quoting("ERR Unrecognized XNACK option '", name, "'"));
                }
            }
        }
    }
}

/// `XNACK key group SILENT|FAIL|FATAL IDS count id... [RETRYCOUNT count] [FORCE]`
pub(super) fn xnack(draft: &mut Draft<'_>, args: &[Bytes]) -> CommandResult {
    let mut stream = open(draft, &args[1])?;
    let mut group = group_of(&stream, args)?;
    let release = Release::parse(&args[3], &args[4..])?;
    let mut released = 0_usize;
    for id in parse_ids(release.ids)? {
        draft.spend(5 * LOOKUP_BYTES)?;
        let old_deliveries = match stream.pending(&group, id) {
            Some(pending) => pending.deliveries,
            None if release.is_forced && stream.get(id).is_some() => 0,
            None => continue,
        };
        let deliveries = release.deliveries.unwrap_or((release.adjust)(old_deliveries));
        index_deliveries(draft, &mut stream, &args[2], &mut group)?;
        stream.store_pending(&group, &Pending::released(id, deliveries));
        released += 1;
    }
    draft.save(stream).map(|()| Reply::count(released))
}

//! `WAIT` and `WAITAOF`, which count the replicas that have a client's writes on disk.
//!
//! Like all blocking commands, the implementations here reply immediately. If too few replicas have
//! the writes, the client's node repeats the count: see [`crate::request::replicas`].

use bytes::Bytes;

use crate::commands::arguments::{check_timeout, integer, milliseconds, number};
use crate::commands::category;
use crate::commands::demand::{Demand, FAR_FUTURE_MS};
use crate::commands::draft::{CommandResult, Draft, Reply};
use crate::commands::errors::SYNTAX_ERROR;
use crate::commands::spec::{AT_LEADER, BLOCKING, INTERNAL, NO_KEY, Spec, since};
use crate::version::REPLICA_COUNTS;

pub(crate) const COMMANDS: &[Spec] = &[
    Spec::read("wait", 3, NO_KEY, wait).with(AT_LEADER | BLOCKING).acl(category::CONNECTION),
    Spec::read("waitaof", 4, NO_KEY, waitaof).with(AT_LEADER | BLOCKING).acl(category::CONNECTION),
    Spec::read("replicas.count", -1, NO_KEY, count)
        .with(AT_LEADER | INTERNAL | since(REPLICA_COUNTS)),
];

/// Returns what a `WAIT` or `WAITAOF` waits for: no keys, and `count` replicas.
pub(super) fn demand(name: &str, args: &[Bytes]) -> Option<Demand> {
    let ("wait" | "waitaof", [.., replicas, timeout]) = (name, args) else { return None };
    let replicas = usize::try_from(integer(replicas)?).ok().filter(|it| *it > 0)?;
    Some(Demand::without_keys(replicas, milliseconds(timeout, FAR_FUTURE_MS).ok()?))
}

fn wait(draft: &mut Draft<'_>, args: &[Bytes]) -> CommandResult {
    number(&args[1])?;
    check_timeout(draft, &args[2])?;
    Ok(replicas_with(draft, draft.revision()))
}

fn waitaof(draft: &mut Draft<'_>, args: &[Bytes]) -> CommandResult {
    if !(0..=1).contains(&number(&args[1])?) {
        return Err(Reply::static_error("ERR value is out of range, value must between 0 and 1"));
    }
    if integer(&args[2]).is_none_or(|replicas| replicas < 0) {
        return Err(Reply::static_error("ERR value is out of range, must be positive"));
    }
    check_timeout(draft, &args[3])?;
    let has_log = !draft.facts().saves.is_memory_only();
    if !has_log && number(&args[1])? == 1 {
        return Err(Reply::static_error(
            "ERR WAITAOF cannot be used when numlocal is set but appendonly is disabled.",
        ));
    }
    Ok(Reply::Array(vec![Reply::Integer(has_log.into()), replicas_with(draft, draft.revision())]))
}

/// Implements `REPLICAS.COUNT [index]`, which replies with the index and the number of replicas
/// that have the log up to it. The default index covers all acknowledged writes.
fn count(draft: &mut Draft<'_>, args: &[Bytes]) -> CommandResult {
    let index = match args {
        [_] => draft.revision(),
        [_, index] => u64::try_from(number(index)?).map_err(|_| SYNTAX_ERROR)?,
        _ => return Err(SYNTAX_ERROR),
    };
    Ok(Reply::Array(vec![Reply::count(index), replicas_with(draft, index)]))
}

/// Counts the leader's followers, including standbys, that have synced the log up to `index`.
///
/// An acknowledged write is on a majority of the voters, so the count is never below that majority
/// less one copy, which counts as the master's. The leader may know of fewer followers if it is
/// new, or if `index` is an entry that has not been acknowledged yet.
fn replicas_with(draft: &Draft<'_>, index: u64) -> Reply {
    let facts = draft.facts();
    let followers = facts.follower_indexes.iter().filter(|synced| **synced >= index).count();
    Reply::count(followers.max(facts.voters / 2))
}

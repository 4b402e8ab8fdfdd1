//! Commands that pop the members with the lowest or highest scores.

use bytes::Bytes;
use collections::types::SortedSet;

use super::ranges::remove_and_save;
use super::replies::ReplyFormat;
use crate::commands::arguments::{MultiPop, is_keyword, pop_count, timeout_ms, valid_timeout_ms};
use crate::commands::demand::{Demand, Want};
use crate::commands::draft::{CommandResult, Draft, OpenCollection, Reply, ReplyBuilder};
use crate::commands::errors::SYNTAX_ERROR;

#[derive(Clone, Copy)]
enum End {
    Min,
    Max,
}

impl End {
    fn parse(arg: &[u8]) -> Result<End, Reply> {
        match arg {
            _ if is_keyword(arg, "min") => Ok(End::Min),
            _ if is_keyword(arg, "max") => Ok(End::Max),
            _ => Err(SYNTAX_ERROR),
        }
    }

    /// Removes up to `count` members and appends them to `reply`, which may already have elements.
    /// Returns `reply` as an array.
    fn pop(
        self,
        draft: &mut Draft<'_>,
        set: OpenCollection<SortedSet>,
        count: usize,
        listing: ReplyFormat,
        mut reply: ReplyBuilder,
    ) -> CommandResult {
        let count = count.min(set.len());
        let ranks = if matches!(self, End::Min) { 0..count } else { set.len() - count..set.len() };
        match self {
            End::Min => listing.append(draft, &mut reply, set.range(ranks.clone()))?,
            End::Max => listing.append(draft, &mut reply, set.range(ranks.clone()).rev())?,
        }
        let event = if matches!(self, End::Min) { "zpopmin" } else { "zpopmax" };
        remove_and_save(draft, event, set, ranks).map(|()| reply.into_array())
    }
}

/// A key and its sorted set.
type Found<'k> = (&'k [u8], OpenCollection<SortedSet>);

/// Returns the first of `keys` that exists, together with its sorted set.
fn open_first_existing<'k>(
    draft: &mut Draft<'_>,
    keys: &'k [Bytes],
) -> Result<Option<Found<'k>>, Reply> {
    for key in keys {
        draft.step()?;
        let set = draft.open::<SortedSet>(key)?;
        if set.exists() {
            return Ok(Some((key, set)));
        }
    }
    Ok(None)
}

fn pop(draft: &mut Draft<'_>, args: &[Bytes], end: End) -> CommandResult {
    let (count, listing) = match &args[2..] {
        [] => (1, ReplyFormat::Flat),
        [count] => (pop_count(count)?, ReplyFormat::of(draft, true)),
        _ => return Err(SYNTAX_ERROR),
    };
    let set = draft.open::<SortedSet>(&args[1])?;
    end.pop(draft, set, count, listing, ReplyBuilder::default())
}

/// See [`Spec::demand`](crate::commands::Spec::demand).
pub(crate) fn demand(name: &str, args: &[Bytes]) -> Option<Demand> {
    let (keys, count, timeout) = match (name, args) {
        ("bzpopmin" | "bzpopmax", [_, keys @ .., timeout]) => (keys, 1, timeout),
        ("bzmpop", [_, timeout, rest @ ..]) => {
            MultiPop::parse(rest, End::parse).map(|pop| (pop.keys, pop.count, timeout)).ok()?
        }
        _ => return None,
    };
    Some(Demand::new(keys, &Want::SortedSet, count, valid_timeout_ms(timeout)?))
}

fn blocking_pop(draft: &mut Draft<'_>, args: &[Bytes], end: End) -> CommandResult {
    let [_, keys @ .., timeout] = args else { return Err(SYNTAX_ERROR) };
    timeout_ms(draft, timeout)?;
    let Some((key, set)) = open_first_existing(draft, keys)? else { return Ok(Reply::NilArray) };
    let reply = draft.bulks([key])?;
    end.pop(draft, set, 1, ReplyFormat::Flat, reply)
}

pub(super) fn zmpop(draft: &mut Draft<'_>, args: &[Bytes]) -> CommandResult {
    pop_from_first(draft, &MultiPop::parse(&args[1..], End::parse)?)
}

pub(super) fn bzmpop(draft: &mut Draft<'_>, args: &[Bytes]) -> CommandResult {
    let pop = MultiPop::parse(&args[2..], End::parse)?;
    timeout_ms(draft, &args[1])?;
    pop_from_first(draft, &pop)
}

fn pop_from_first(draft: &mut Draft<'_>, pop: &MultiPop<'_, End>) -> CommandResult {
    let Some((key, set)) = open_first_existing(draft, pop.keys)? else {
        return Ok(Reply::NilArray);
    };
    let key = draft.bulk(key)?;
    let pairs = pop.end.pop(draft, set, pop.count, ReplyFormat::Pairs, ReplyBuilder::default())?;
    Ok(Reply::Array(vec![key, pairs]))
}

pub(super) fn zpopmin(draft: &mut Draft<'_>, args: &[Bytes]) -> CommandResult {
    pop(draft, args, End::Min)
}

pub(super) fn zpopmax(draft: &mut Draft<'_>, args: &[Bytes]) -> CommandResult {
    pop(draft, args, End::Max)
}

pub(super) fn bzpopmin(draft: &mut Draft<'_>, args: &[Bytes]) -> CommandResult {
    blocking_pop(draft, args, End::Min)
}

pub(super) fn bzpopmax(draft: &mut Draft<'_>, args: &[Bytes]) -> CommandResult {
    blocking_pop(draft, args, End::Max)
}

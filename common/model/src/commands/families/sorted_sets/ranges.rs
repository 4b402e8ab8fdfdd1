//! Commands that operate on a range of a sorted set, selected by rank, by score or
//! lexicographically.

use std::ops::Range;

use bytes::Bytes;
use collections::types::{Scored, SortedSet};

use super::replies::Listing;
use crate::commands::arguments::{index_range, is, number};
use crate::commands::double;
use crate::commands::draft::{Answer, Draft, Open, Reply};
use crate::commands::errors::SYNTAX_ERROR;

/// How the bounds of a range are interpreted.
#[derive(Clone, Copy, PartialEq, Eq)]
enum By {
    Rank,
    Score,
    Lex,
}

/// A position between two members.
#[derive(Clone, Copy)]
enum Cut<'a> {
    First,
    Last,
    /// Just before the members with this score, or just after them if the flag is `true`.
    Score(f64, bool),
    /// Just before this member, or just after it if the flag is `true`.
    Member(&'a [u8], bool),
}

impl<'a> Cut<'a> {
    fn of_score(arg: &[u8], is_max: bool) -> Result<Self, Reply> {
        let exclusive = arg.strip_prefix(b"(");
        let score = double::parse_leniently(exclusive.unwrap_or(arg));
        let score = score.ok_or(Reply::fixed_error("ERR min or max is not a float"))?;
        Ok(Cut::Score(score, is_max == exclusive.is_none()))
    }

    fn of_member(arg: &'a [u8], is_max: bool) -> Result<Self, Reply> {
        match arg {
            [b'-'] | [b'-', 0, ..] => Ok(Cut::First),
            [b'+'] | [b'+', 0, ..] => Ok(Cut::Last),
            [b'[', member @ ..] => Ok(Cut::Member(member, is_max)),
            [b'(', member @ ..] => Ok(Cut::Member(member, !is_max)),
            _ => Err(Reply::fixed_error("ERR min or max not valid string range item")),
        }
    }

    /// Returns the number of members before this position.
    fn rank(self, set: &SortedSet) -> usize {
        match self {
            Cut::First => 0,
            Cut::Last => set.len(),
            Cut::Score(score, is_after) => set.count_below_score(score, is_after),
            Cut::Member(member, is_after) => set.count_below_member(member, is_after),
        }
    }
}

/// The bounds of a range.
#[derive(Clone, Copy)]
enum Ends<'a> {
    Indexes(i64, i64),
    Cuts(Cut<'a>, Cut<'a>),
}

impl<'a> Ends<'a> {
    fn parse(by: By, min: &'a [u8], max: &'a [u8]) -> Result<Self, Reply> {
        Ok(match by {
            By::Rank => Ends::Indexes(number(min)?, number(max)?),
            By::Score => Ends::Cuts(Cut::of_score(min, false)?, Cut::of_score(max, true)?),
            By::Lex => Ends::Cuts(Cut::of_member(min, false)?, Cut::of_member(max, true)?),
        })
    }

    fn ranks(self, draft: &mut Draft<'_>, set: &SortedSet) -> Result<Range<usize>, Reply> {
        draft.spend(2 * set.lookup_bytes(b""))?;
        Ok(match self {
            Ends::Indexes(start, stop) => index_range(start, stop, set.len()),
            Ends::Cuts(min, max) => {
                let start = min.rank(set);
                start..max.rank(set).max(start)
            }
        })
    }
}

/// The arguments that follow the key in `ZRANGE` and similar commands.
struct Query<'a> {
    ends: Ends<'a>,
    is_reversed: bool,
    has_scores: bool,
    /// The offset and count of `LIMIT`. A negative offset selects nothing, and a negative count
    /// means no limit.
    offset: i64,
    count: i64,
}

impl<'a> Query<'a> {
    /// Parses a range query. `fixed` gives the kind of range and whether it is reversed for older
    /// commands, whose names imply both.
    fn parse(args: &'a [Bytes], fixed: Option<(By, bool)>, stores: bool) -> Result<Self, Reply> {
        let [first, second, options @ ..] = args else { return Err(SYNTAX_ERROR) };
        let (mut by, mut is_reversed) = fixed.unzip();
        let mut offset = 0;
        let mut count = -1;
        let mut has_scores = false;
        let mut options = options;
        while let Some(name) = options.split_off_first() {
            match options {
                _ if is(name, "withscores") && !stores => has_scores = true,
                [skipped, taken, rest @ ..] if is(name, "limit") => {
                    offset = number(skipped)?;
                    count = number(taken)?;
                    options = rest;
                }
                _ if is(name, "rev") && is_reversed.is_none() => is_reversed = Some(true),
                _ if is(name, "byscore") && by.is_none() => by = Some(By::Score),
                _ if is(name, "bylex") && by.is_none() => by = Some(By::Lex),
                _ => return Err(SYNTAX_ERROR),
            }
        }
        let is_reversed = is_reversed.unwrap_or(false);
        let ends = match by.unwrap_or(By::Rank) {
            By::Rank if count != -1 => Err(Reply::fixed_error(
                "ERR syntax error, LIMIT is only supported in combination with either BYSCORE or \
                 BYLEX",
            )),
            By::Lex if has_scores => Err(Reply::fixed_error(
                "ERR syntax error, WITHSCORES not supported in combination with BYLEX",
            )),
            by @ (By::Score | By::Lex) if is_reversed => Ends::parse(by, second, first),
            by => Ends::parse(by, first, second),
        }?;
        Ok(Query { ends, is_reversed, has_scores, offset, count })
    }

    /// Returns the ranks of the selected members.
    fn ranks(&self, draft: &mut Draft<'_>, set: &SortedSet) -> Result<Range<usize>, Reply> {
        let found = self.ends.ranks(draft, set)?;
        // `part` is the selected portion of `all`, counted from the end at which the reply starts.
        let (all, part) = match self.ends {
            Ends::Indexes(..) => (0..set.len(), found),
            Ends::Cuts(..) => {
                let at_most = |number: i64, max| number.try_into().unwrap_or(usize::MAX).min(max);
                let skipped = at_most(self.offset, found.len());
                let taken = at_most(self.count, found.len() - skipped);
                (found, skipped..skipped + taken)
            }
        };
        Ok(match self.is_reversed {
            true => all.end - part.end..all.end - part.start,
            false => all.start + part.start..all.start + part.end,
        })
    }
}

/// Runs `ZRANGE`, or an older command whose name implies the kind of range and whether it is
/// reversed.
fn list(draft: &mut Draft<'_>, args: &[Bytes], fixed: Option<(By, bool)>) -> Answer {
    let query = Query::parse(&args[2..], fixed, false)?;
    let set = draft.open_to_read::<SortedSet>(&args[1])?;
    let members = set.range(query.ranks(draft, &set)?);
    let listing = Listing::of(draft, query.has_scores);
    match query.is_reversed {
        true => listing.reply(draft, members.rev()),
        false => listing.reply(draft, members),
    }
}

pub(super) fn zrangestore(draft: &mut Draft<'_>, args: &[Bytes]) -> Answer {
    let query = Query::parse(&args[3..], None, true)?;
    let set = draft.open_to_read::<SortedSet>(&args[2])?;
    let ranks = query.ranks(draft, &set)?;
    store(draft, "zrangestore", &args[1], set.range(ranks))
}

/// Replaces any item at `key` with a sorted set of `members`, which must be distinct. Replies with
/// their number.
pub(crate) fn store<'a>(
    draft: &mut Draft<'_>,
    event: &str,
    key: &Bytes,
    members: impl IntoIterator<Item = Scored<'a>>,
) -> Answer {
    let mut collected = Vec::new();
    for (member, score) in members {
        draft.spend(SortedSet::building_bytes(member))?;
        collected.push((member, score));
    }
    let count = Reply::count(collected.len());
    draft.replace(event, key, SortedSet::of_members(collected)).map(|()| count)
}

fn count(draft: &mut Draft<'_>, args: &[Bytes], by: By) -> Answer {
    let ends = Ends::parse(by, &args[2], &args[3])?;
    let set = draft.open_to_read::<SortedSet>(&args[1])?;
    ends.ranks(draft, &set).map(|ranks| Reply::count(ranks.len()))
}

fn remove(draft: &mut Draft<'_>, args: &[Bytes], by: By) -> Answer {
    let ends = Ends::parse(by, &args[2], &args[3])?;
    let set = draft.open::<SortedSet>(&args[1])?;
    let ranks = ends.ranks(draft, &set)?;
    let count = Reply::count(ranks.len());
    let event = match by {
        By::Rank => "zremrangebyrank",
        By::Score => "zremrangebyscore",
        By::Lex => "zremrangebylex",
    };
    save_without(draft, event, set, ranks).map(|()| count)
}

/// Removes the members at `ranks` and saves the sorted set.
pub(super) fn save_without(
    draft: &mut Draft<'_>,
    event: &str,
    mut set: Open<SortedSet>,
    ranks: Range<usize>,
) -> Result<(), Reply> {
    if ranks.len() < set.len() {
        set.range(ranks.clone())
            .try_for_each(|(member, _)| draft.spend(set.lookup_bytes(member)))?;
    }
    set.remove_range(ranks);
    draft.save_as(event, set)
}

pub(super) fn zcount(draft: &mut Draft<'_>, args: &[Bytes]) -> Answer {
    count(draft, args, By::Score)
}

pub(super) fn zlexcount(draft: &mut Draft<'_>, args: &[Bytes]) -> Answer {
    count(draft, args, By::Lex)
}

pub(super) fn zrange(draft: &mut Draft<'_>, args: &[Bytes]) -> Answer {
    list(draft, args, None)
}

pub(super) fn zrevrange(draft: &mut Draft<'_>, args: &[Bytes]) -> Answer {
    list(draft, args, Some((By::Rank, true)))
}

pub(super) fn zrangebyscore(draft: &mut Draft<'_>, args: &[Bytes]) -> Answer {
    list(draft, args, Some((By::Score, false)))
}

pub(super) fn zrevrangebyscore(draft: &mut Draft<'_>, args: &[Bytes]) -> Answer {
    list(draft, args, Some((By::Score, true)))
}

pub(super) fn zrangebylex(draft: &mut Draft<'_>, args: &[Bytes]) -> Answer {
    list(draft, args, Some((By::Lex, false)))
}

pub(super) fn zrevrangebylex(draft: &mut Draft<'_>, args: &[Bytes]) -> Answer {
    list(draft, args, Some((By::Lex, true)))
}

pub(super) fn zremrangebyrank(draft: &mut Draft<'_>, args: &[Bytes]) -> Answer {
    remove(draft, args, By::Rank)
}

pub(super) fn zremrangebyscore(draft: &mut Draft<'_>, args: &[Bytes]) -> Answer {
    remove(draft, args, By::Score)
}

pub(super) fn zremrangebylex(draft: &mut Draft<'_>, args: &[Bytes]) -> Answer {
    remove(draft, args, By::Lex)
}

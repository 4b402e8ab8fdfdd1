//! Commands that operate on a range of a sorted set, selected by rank, by score or
//! lexicographically.

use std::ops::Range;

use bytes::Bytes;
use collections::types::{Scored, SortedSet};

use super::replies::ReplyFormat;
use crate::commands::arguments::{index_range, is_keyword, number};
use crate::commands::double;
use crate::commands::draft::{CommandResult, Draft, OpenCollection, Reply};
use crate::commands::errors::SYNTAX_ERROR;

/// How the bounds of a range are interpreted.
#[derive(Clone, Copy, PartialEq, Eq)]
enum RangeKind {
    Rank,
    Score,
    Lex,
}

/// A position between two members.
#[derive(Clone, Copy)]
enum Boundary<'a> {
    First,
    Last,
    /// Just before the members with this score, or just after them if the flag is `true`.
    Score(f64, bool),
    /// Just before this member, or just after it if the flag is `true`.
    Member(&'a [u8], bool),
}

impl<'a> Boundary<'a> {
    fn of_score(arg: &[u8], is_max: bool) -> Result<Self, Reply> {
        let exclusive = arg.strip_prefix(b"(");
        let score = double::parse_leniently(exclusive.unwrap_or(arg));
        let score = score.ok_or(Reply::static_error("ERR min or max is not a float"))?;
        Ok(Boundary::Score(score, is_max == exclusive.is_none()))
    }

    fn of_member(arg: &'a [u8], is_max: bool) -> Result<Self, Reply> {
        match arg {
            [b'-'] | [b'-', 0, ..] => Ok(Boundary::First),
            [b'+'] | [b'+', 0, ..] => Ok(Boundary::Last),
            [b'[', member @ ..] => Ok(Boundary::Member(member, is_max)),
            [b'(', member @ ..] => Ok(Boundary::Member(member, !is_max)),
            _ => Err(Reply::static_error("ERR min or max not valid string range item")),
        }
    }

    /// Returns the number of members before this position.
    fn rank(self, set: &SortedSet) -> usize {
        match self {
            Boundary::First => 0,
            Boundary::Last => set.len(),
            Boundary::Score(score, is_after) => set.count_below_score(score, is_after),
            Boundary::Member(member, is_after) => set.count_below_member(member, is_after),
        }
    }
}

/// The bounds of a range.
#[derive(Clone, Copy)]
enum Bounds<'a> {
    Indexes(i64, i64),
    Boundaries(Boundary<'a>, Boundary<'a>),
}

impl<'a> Bounds<'a> {
    fn parse(by: RangeKind, min: &'a [u8], max: &'a [u8]) -> Result<Self, Reply> {
        Ok(match by {
            RangeKind::Rank => Bounds::Indexes(number(min)?, number(max)?),
            RangeKind::Score => {
                Bounds::Boundaries(Boundary::of_score(min, false)?, Boundary::of_score(max, true)?)
            }
            RangeKind::Lex => Bounds::Boundaries(
                Boundary::of_member(min, false)?,
                Boundary::of_member(max, true)?,
            ),
        })
    }

    fn ranks(self, draft: &mut Draft<'_>, set: &SortedSet) -> Result<Range<usize>, Reply> {
        draft.spend(2 * set.lookup_cost(b""))?;
        Ok(match self {
            Bounds::Indexes(start, stop) => index_range(start, stop, set.len()),
            Bounds::Boundaries(min, max) => {
                let start = min.rank(set);
                start..max.rank(set).max(start)
            }
        })
    }
}

/// The arguments that follow the key in `ZRANGE` and similar commands.
struct Query<'a> {
    bounds: Bounds<'a>,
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
    fn parse(
        args: &'a [Bytes],
        fixed: Option<(RangeKind, bool)>,
        stores: bool,
    ) -> Result<Self, Reply> {
        let [first, second, options @ ..] = args else { return Err(SYNTAX_ERROR) };
        let (mut by, mut is_reversed) = fixed.unzip();
        let mut offset = 0;
        let mut count = -1;
        let mut has_scores = false;
        let mut options = options;
        while let Some(name) = options.split_off_first() {
            match options {
                _ if is_keyword(name, "withscores") && !stores => has_scores = true,
                [skipped, taken, rest @ ..] if is_keyword(name, "limit") => {
                    offset = number(skipped)?;
                    count = number(taken)?;
                    options = rest;
                }
                _ if is_keyword(name, "rev") && is_reversed.is_none() => is_reversed = Some(true),
                _ if is_keyword(name, "byscore") && by.is_none() => by = Some(RangeKind::Score),
                _ if is_keyword(name, "bylex") && by.is_none() => by = Some(RangeKind::Lex),
                _ => return Err(SYNTAX_ERROR),
            }
        }
        let is_reversed = is_reversed.unwrap_or(false);
        let bounds = match by.unwrap_or(RangeKind::Rank) {
            RangeKind::Rank if count != -1 => Err(Reply::static_error(
                "ERR syntax error, LIMIT is only supported in combination with either BYSCORE or \
                 BYLEX",
            )),
            RangeKind::Lex if has_scores => Err(Reply::static_error(
                "ERR syntax error, WITHSCORES not supported in combination with BYLEX",
            )),
            by @ (RangeKind::Score | RangeKind::Lex) if is_reversed => {
                Bounds::parse(by, second, first)
            }
            by => Bounds::parse(by, first, second),
        }?;
        Ok(Query { bounds, is_reversed, has_scores, offset, count })
    }

    /// Returns the ranks of the selected members.
    fn ranks(&self, draft: &mut Draft<'_>, set: &SortedSet) -> Result<Range<usize>, Reply> {
        let found = self.bounds.ranks(draft, set)?;
        // `part` is the selected portion of `all`, counted from the end at which the reply starts.
        let (all, part) = match self.bounds {
            Bounds::Indexes(..) => (0..set.len(), found),
            Bounds::Boundaries(..) => {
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
fn list(draft: &mut Draft<'_>, args: &[Bytes], fixed: Option<(RangeKind, bool)>) -> CommandResult {
    let query = Query::parse(&args[2..], fixed, false)?;
    let set = draft.open_to_read::<SortedSet>(&args[1])?;
    let members = set.range(query.ranks(draft, &set)?);
    let listing = ReplyFormat::of(draft, query.has_scores);
    match query.is_reversed {
        true => listing.reply(draft, members.rev()),
        false => listing.reply(draft, members),
    }
}

pub(super) fn zrangestore(draft: &mut Draft<'_>, args: &[Bytes]) -> CommandResult {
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
) -> CommandResult {
    let mut collected = Vec::new();
    for (member, score) in members {
        draft.spend(SortedSet::build_cost(member))?;
        collected.push((member, score));
    }
    let count = Reply::count(collected.len());
    draft.replace(event, key, SortedSet::from_members(collected)).map(|()| count)
}

fn count(draft: &mut Draft<'_>, args: &[Bytes], by: RangeKind) -> CommandResult {
    let ends = Bounds::parse(by, &args[2], &args[3])?;
    let set = draft.open_to_read::<SortedSet>(&args[1])?;
    ends.ranks(draft, &set).map(|ranks| Reply::count(ranks.len()))
}

fn remove(draft: &mut Draft<'_>, args: &[Bytes], by: RangeKind) -> CommandResult {
    let ends = Bounds::parse(by, &args[2], &args[3])?;
    let set = draft.open::<SortedSet>(&args[1])?;
    let ranks = ends.ranks(draft, &set)?;
    let count = Reply::count(ranks.len());
    let event = match by {
        RangeKind::Rank => "zremrangebyrank",
        RangeKind::Score => "zremrangebyscore",
        RangeKind::Lex => "zremrangebylex",
    };
    remove_and_save(draft, event, set, ranks).map(|()| count)
}

/// Removes the members at `ranks` and saves the sorted set.
pub(super) fn remove_and_save(
    draft: &mut Draft<'_>,
    event: &str,
    mut set: OpenCollection<SortedSet>,
    ranks: Range<usize>,
) -> Result<(), Reply> {
    if ranks.len() < set.len() {
        set.range(ranks.clone())
            .try_for_each(|(member, _)| draft.spend(set.lookup_cost(member)))?;
    }
    set.remove_range(ranks);
    draft.save_and_notify(event, set)
}

pub(super) fn zcount(draft: &mut Draft<'_>, args: &[Bytes]) -> CommandResult {
    count(draft, args, RangeKind::Score)
}

pub(super) fn zlexcount(draft: &mut Draft<'_>, args: &[Bytes]) -> CommandResult {
    count(draft, args, RangeKind::Lex)
}

pub(super) fn zrange(draft: &mut Draft<'_>, args: &[Bytes]) -> CommandResult {
    list(draft, args, None)
}

pub(super) fn zrevrange(draft: &mut Draft<'_>, args: &[Bytes]) -> CommandResult {
    list(draft, args, Some((RangeKind::Rank, true)))
}

pub(super) fn zrangebyscore(draft: &mut Draft<'_>, args: &[Bytes]) -> CommandResult {
    list(draft, args, Some((RangeKind::Score, false)))
}

pub(super) fn zrevrangebyscore(draft: &mut Draft<'_>, args: &[Bytes]) -> CommandResult {
    list(draft, args, Some((RangeKind::Score, true)))
}

pub(super) fn zrangebylex(draft: &mut Draft<'_>, args: &[Bytes]) -> CommandResult {
    list(draft, args, Some((RangeKind::Lex, false)))
}

pub(super) fn zrevrangebylex(draft: &mut Draft<'_>, args: &[Bytes]) -> CommandResult {
    list(draft, args, Some((RangeKind::Lex, true)))
}

pub(super) fn zremrangebyrank(draft: &mut Draft<'_>, args: &[Bytes]) -> CommandResult {
    remove(draft, args, RangeKind::Rank)
}

pub(super) fn zremrangebyscore(draft: &mut Draft<'_>, args: &[Bytes]) -> CommandResult {
    remove(draft, args, RangeKind::Score)
}

pub(super) fn zremrangebylex(draft: &mut Draft<'_>, args: &[Bytes]) -> CommandResult {
    remove(draft, args, RangeKind::Lex)
}

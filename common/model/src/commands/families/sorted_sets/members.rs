//! Commands that add, remove and look up individual members of a sorted set.

use bytes::Bytes;
use collections::types::{Scored, SortedSet};

use super::replies::{self, ReplyFormat};
use crate::commands::arguments::is_keyword;
use crate::commands::double;
use crate::commands::draft::{CommandResult, Draft, Reply, ReplyBuilder, ReplyPart};
use crate::commands::errors::{SYNTAX_ERROR, wrong_arity};
use crate::commands::families::floats::NOT_A_FLOAT;
use crate::commands::families::scan::{self, ScanTarget};
use crate::commands::random::{self, Sample};

/// The options of `ZADD`.
#[derive(Clone, Copy, Default)]
pub(crate) struct AddOptions {
    pub(crate) only_new: bool,
    pub(crate) only_existing: bool,
    only_greater: bool,
    only_less: bool,
    counts_changes: bool,
    increments: bool,
}

impl AddOptions {
    /// Consumes the options at the front of `args`. `has_scores` is `false` for `GEOADD`, which
    /// has no score-related options.
    pub(crate) fn parse_prefix(args: &mut &[Bytes], has_scores: bool) -> AddOptions {
        let mut options = AddOptions::default();
        while let [arg, rest @ ..] = *args {
            let option = match arg {
                _ if is_keyword(arg, "nx") => &mut options.only_new,
                _ if is_keyword(arg, "xx") => &mut options.only_existing,
                _ if is_keyword(arg, "ch") => &mut options.counts_changes,
                _ if has_scores && is_keyword(arg, "gt") => &mut options.only_greater,
                _ if has_scores && is_keyword(arg, "lt") => &mut options.only_less,
                _ if has_scores && is_keyword(arg, "incr") => &mut options.increments,
                _ => break,
            };
            *option = true;
            *args = rest;
        }
        options
    }

    fn check(self, pairs: usize) -> Result<(), Reply> {
        let conditions = [self.only_new, self.only_greater, self.only_less];
        Err(Reply::static_error(if self.only_new && self.only_existing {
            "ERR XX and NX options at the same time are not compatible"
        } else if conditions.into_iter().filter(|is_set| *is_set).count() > 1 {
            "ERR GT, LT, and/or NX options at the same time are not compatible"
        } else if self.increments && pairs > 1 {
            "ERR INCR option supports a single increment-element pair"
        } else {
            return Ok(());
        }))
    }

    /// Returns a member's new score, or `None` if a condition prevents the update.
    fn new_score(self, old: Option<f64>, given: f64) -> Result<Option<f64>, Reply> {
        let Some(old) = old else { return Ok((!self.only_existing).then_some(given)) };
        match if self.increments { old + given } else { given } {
            _ if self.only_new => Ok(None),
            new if new.is_nan() => {
                Err(Reply::static_error("ERR resulting score is not a number (NaN)"))
            }
            new if self.only_greater && new <= old || self.only_less && new >= old => Ok(None),
            new => Ok(Some(new)),
        }
    }

    /// Adds `members` to the sorted set at `key`.
    pub(crate) fn add(
        self,
        draft: &mut Draft<'_>,
        key: &Bytes,
        members: &[Scored<'_>],
    ) -> CommandResult {
        let mut set = draft.open::<SortedSet>(key)?;
        if set.prefers_fill(members.len()) && !self.only_existing {
            for (member, _) in members {
                draft.check_elements(&[member])?;
                draft.spend(SortedSet::build_cost(member))?;
            }
            if set.try_fill(members) {
                return draft.save_and_notify("zadd", set).map(|()| Reply::count(members.len()));
            }
        }
        let mut count = 0;
        let mut last = None;
        for &(member, given) in members {
            draft.check_elements(&[member])?;
            draft.spend(2 * set.lookup_cost(member))?;

            // The callback cannot fail, so it passes its result out through `chosen`.
            let mut chosen = Ok(None);
            let old = set.update(member, |old| {
                chosen = self.new_score(old, given);
                *chosen.as_ref().ok()?
            });
            last = chosen?;
            if last.is_some_and(|new| old != Some(new)) {
                count += usize::from(old.is_none() || self.counts_changes);
            }
        }
        let reply = if self.increments { score_or_nil(draft, last)? } else { Reply::count(count) };
        draft.save_and_notify(if self.increments { "zincr" } else { "zadd" }, set).map(|()| reply)
    }
}

pub(super) fn zadd(draft: &mut Draft<'_>, args: &[Bytes]) -> CommandResult {
    add(draft, args, false)
}

pub(super) fn zincrby(draft: &mut Draft<'_>, args: &[Bytes]) -> CommandResult {
    add(draft, args, true)
}

fn add(draft: &mut Draft<'_>, args: &[Bytes], increments: bool) -> CommandResult {
    let mut rest = &args[2..];
    let mut options = AddOptions::parse_prefix(&mut rest, true);
    options.increments |= increments;
    let (pairs @ [_, ..], []) = rest.as_chunks() else { return Err(SYNTAX_ERROR) };
    options.check(pairs.len())?;
    let mut members = Vec::new();
    for [score, member] in pairs {
        draft.step()?;
        members.push((&member[..], double::parse(score).ok_or(NOT_A_FLOAT)?));
    }
    options.add(draft, &args[1], &members)
}

pub(super) fn zrem(draft: &mut Draft<'_>, args: &[Bytes]) -> CommandResult {
    let mut set = draft.open::<SortedSet>(&args[1])?;
    let mut removed = 0;
    for member in &args[2..] {
        draft.spend(2 * set.lookup_cost(member))?;
        removed += usize::from(set.remove(member));
    }
    draft.save_and_notify("zrem", set).map(|()| Reply::count(removed))
}

pub(super) fn zcard(draft: &mut Draft<'_>, args: &[Bytes]) -> CommandResult {
    let set = draft.open_to_read::<SortedSet>(&args[1])?;
    draft.spend(set.lookup_cost(b"")).map(|()| Reply::count(set.len()))
}

/// Returns the score of `member`, charging the budget for the lookup.
pub(crate) fn score_of(
    draft: &mut Draft<'_>,
    set: &SortedSet,
    member: &[u8],
) -> Result<Option<f64>, Reply> {
    draft.spend(set.lookup_cost(member)).map(|()| set.score(member))
}

fn score_or_nil(draft: &mut Draft<'_>, score: Option<f64>) -> CommandResult {
    score.map_or(Ok(Reply::Nil), |score| replies::score_reply(draft, score))
}

pub(super) fn zscore(draft: &mut Draft<'_>, args: &[Bytes]) -> CommandResult {
    let set = draft.open_to_read::<SortedSet>(&args[1])?;
    score_of(draft, &set, &args[2]).and_then(|score| score_or_nil(draft, score))
}

pub(super) fn zmscore(draft: &mut Draft<'_>, args: &[Bytes]) -> CommandResult {
    let set = draft.open_to_read::<SortedSet>(&args[1])?;
    let reply =
        |member: &Bytes| score_of(draft, &set, member).and_then(|it| score_or_nil(draft, it));
    args[2..].iter().map(reply).collect::<Result<_, _>>().map(Reply::Array)
}

pub(super) fn zrank(draft: &mut Draft<'_>, args: &[Bytes]) -> CommandResult {
    rank(draft, args, false)
}

pub(super) fn zrevrank(draft: &mut Draft<'_>, args: &[Bytes]) -> CommandResult {
    rank(draft, args, true)
}

fn rank(draft: &mut Draft<'_>, args: &[Bytes], is_reversed: bool) -> CommandResult {
    let has_score = match &args[3..] {
        [] => false,
        [option] if is_keyword(option, "withscore") => true,
        [_] => return Err(SYNTAX_ERROR),
        _ => return Err(wrong_arity(if is_reversed { "zrevrank" } else { "zrank" })),
    };
    let set = draft.open_to_read::<SortedSet>(&args[1])?;
    draft.spend(2 * set.lookup_cost(&args[2]))?;
    let Some((rank, score)) = set.rank(&args[2]) else {
        return Ok(if has_score { Reply::NilArray } else { Reply::Nil });
    };
    let rank = Reply::count(if is_reversed { set.len() - 1 - rank } else { rank });
    Ok(if has_score { Reply::Array(vec![rank, replies::score_reply(draft, score)?]) } else { rank })
}

pub(super) fn zscan(draft: &mut Draft<'_>, args: &[Bytes]) -> CommandResult {
    let cursor = scan::parse_cursor(&args[2])?;
    let set = draft.open_to_read::<SortedSet>(&args[1])?;
    if !set.exists() {
        return Ok(scan::page_reply(0, ReplyBuilder::default()));
    }
    let options = scan::Options::parse(&args[3..], ScanTarget::ScoredMembers)?;
    let (members, next) = set.page(cursor, options.count);
    let mut parts = ReplyBuilder::default();
    for (member, score) in members {
        draft.step()?;
        if options.matches(draft, member)? {
            draft.append(&mut parts, ReplyPart::Bulk(member))?;
            if options.has_values {
                draft.append(&mut parts, ReplyPart::Bulk(&double::digits(score)))?;
            }
        }
    }
    Ok(scan::page_reply(next, parts))
}

pub(super) fn zrandmember(draft: &mut Draft<'_>, args: &[Bytes]) -> CommandResult {
    let sample = Sample::parse(&args[2..], "withscores")?;
    let set = draft.open_to_read::<SortedSet>(&args[1])?;
    let Some(Sample { count, has_values }) = sample else {
        let chosen = set.at(random::rank(draft, set.len()));
        return chosen.map_or(Ok(Reply::Nil), |(member, _)| draft.bulk(member));
    };
    // Reverse the ranks, because Redis lists an entire sorted set starting from its end.
    let chosen = random::ranks(draft, set.len(), count)?.rev().filter_map(|rank| set.at(rank));
    ReplyFormat::of(draft, has_values).reply(draft, chosen)
}

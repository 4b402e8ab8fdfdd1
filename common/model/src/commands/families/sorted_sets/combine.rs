//! Unions, intersections and differences of sorted sets. An input may also be a plain set, whose
//! members all have a score of 1.

use bytes::Bytes;
use collections::types::{Scored, Set, SortedSet};
use hashbrown::HashTable;
use hashbrown::hash_table::Entry;
use xxhash_rust::xxh3::xxh3_64_with_seed;

use super::members::score_of;
use super::ranges::store;
use super::replies::ReplyFormat;
use crate::commands::arguments::{count_at_least, is_keyword, number};
use crate::commands::double;
use crate::commands::draft::{BYTES_PER_ITEM, CommandResult, Draft, OpenCollection, Reply};
use crate::commands::errors::SYNTAX_ERROR;

/// The cost of stepping to the next member, as the number of bytes that could be copied in the same
/// time.
const BYTES_PER_STEP: usize = 32;

#[derive(Clone, Copy, PartialEq, Eq)]
enum Operator {
    Union,
    Intersection,
    Difference,
}

/// Whether the result is returned, stored or counted.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Output {
    List,
    Store,
    Count,
}

#[derive(Clone, Copy)]
enum Aggregate {
    Sum,
    Min,
    Max,
    /// Like `Sum`, but every score counts as 1.
    Count,
}

impl Aggregate {
    fn parse(arg: &[u8]) -> Result<Self, Reply> {
        match arg {
            _ if is_keyword(arg, "sum") => Ok(Aggregate::Sum),
            _ if is_keyword(arg, "min") => Ok(Aggregate::Min),
            _ if is_keyword(arg, "max") => Ok(Aggregate::Max),
            _ if is_keyword(arg, "count") => Ok(Aggregate::Count),
            _ => Err(SYNTAX_ERROR),
        }
    }

    fn apply(self, so_far: f64, next: f64) -> f64 {
        match self {
            Aggregate::Sum | Aggregate::Count => zero_if_nan(so_far + next),
            Aggregate::Min if next < so_far => next,
            Aggregate::Max if next > so_far => next,
            Aggregate::Min | Aggregate::Max => so_far,
        }
    }
}

fn zero_if_nan(score: f64) -> f64 {
    if score.is_nan() { 0.0 } else { score }
}

enum Members {
    Sorted(OpenCollection<SortedSet>),
    Plain(OpenCollection<Set>),
}

struct Input {
    members: Members,
    weight: f64,
    /// Whether every score counts as 1.
    ignores_scores: bool,
}

impl Input {
    fn open(draft: &mut Draft<'_>, key: &Bytes) -> Result<Input, Reply> {
        draft.step()?;
        let members = match draft.open_to_read(key) {
            Ok(sorted) => Members::Sorted(sorted),
            Err(_) => Members::Plain(draft.open(key)?),
        };
        Ok(Input { members, weight: 1.0, ignores_scores: false })
    }

    /// Returns a score multiplied by the input's weight. The product may be NaN.
    fn weigh(&self, score: f64) -> f64 {
        if self.ignores_scores { self.weight } else { score * self.weight }
    }

    fn len(&self) -> usize {
        match &self.members {
            Members::Sorted(set) => set.len(),
            Members::Plain(set) => set.len(),
        }
    }

    /// Returns the input if it is a sorted set that is stored as a tree, not in the packed form of
    /// small sets.
    fn as_tree(&self) -> Option<&SortedSet> {
        let Members::Sorted(set) = &self.members else { return None };
        set.is_tree().then_some(set)
    }

    /// Returns the input's members with their weighted scores.
    fn members(&self) -> Box<dyn Iterator<Item = Scored<'_>> + '_> {
        let weighted = |score| zero_if_nan(self.weigh(score));
        match &self.members {
            Members::Sorted(set) => Box::new(set.members().map(move |it| (it.0, weighted(it.1)))),
            Members::Plain(set) => Box::new(set.members().map(|member| (member, self.weight))),
        }
    }

    /// Returns the weighted score of `member`, which may be NaN.
    fn score(&self, draft: &mut Draft<'_>, member: &[u8]) -> Result<Option<f64>, Reply> {
        match &self.members {
            Members::Sorted(set) => Ok(score_of(draft, set, member)?.map(|it| self.weigh(it))),
            Members::Plain(set) => {
                draft.spend(set.lookup_cost() + member.len())?;
                Ok(set.contains(member).then_some(self.weight))
            }
        }
    }
}

/// A parsed command with its inputs opened.
struct Combination {
    operation: Operator,
    inputs: Vec<Input>,
    aggregate: Aggregate,
    has_scores: bool,
    /// The `LIMIT` of `ZINTERCARD`, or 0 for no limit.
    limit: usize,
}

impl Combination {
    fn parse(
        draft: &mut Draft<'_>,
        args: &[Bytes],
        operation: Operator,
        output: Output,
    ) -> Result<Self, Reply> {
        let at = if output == Output::Store { 2 } else { 1 };
        let Ok(count @ 1..) = usize::try_from(number(&args[at])?) else {
            let name = String::from_utf8_lossy(&args[0]).to_lowercase();
            let text = format!("ERR at least 1 input key is needed for '{name}' command");
            return Err(Reply::error(text));
        };
        let (keys, options) = args[at + 1..].split_at_checked(count).ok_or(SYNTAX_ERROR)?;
        let inputs = keys.iter().map(|key| Input::open(draft, key)).collect::<Result<_, _>>()?;
        let aggregate = Aggregate::Sum;
        let mut parsed = Combination { operation, inputs, aggregate, has_scores: false, limit: 0 };
        parsed.parse_options(options, output)?;
        for input in &mut parsed.inputs {
            input.ignores_scores = matches!(parsed.aggregate, Aggregate::Count);
        }
        if operation != Operator::Difference {
            // Start with the smallest input, which bounds the size of an intersection. The order
            // also determines how sums are rounded.
            parsed.inputs.sort_by_key(Input::len);
        }
        Ok(parsed)
    }

    fn parse_options(&mut self, mut args: &[Bytes], output: Output) -> Result<(), Reply> {
        const INVALID_WEIGHT: Reply = Reply::static_error("ERR weight value is not a float");
        let aggregates = self.operation != Operator::Difference && output != Output::Count;
        while let Some(name) = args.split_off_first() {
            if is_keyword(name, "weights") && aggregates {
                let weights = args.split_off(..self.inputs.len()).ok_or(SYNTAX_ERROR)?;
                for (input, weight) in self.inputs.iter_mut().zip(weights) {
                    input.weight = double::parse(weight).ok_or(INVALID_WEIGHT)?;
                }
            } else if is_keyword(name, "aggregate") && aggregates {
                self.aggregate = Aggregate::parse(args.split_off_first().ok_or(SYNTAX_ERROR)?)?;
            } else if is_keyword(name, "withscores") && output == Output::List {
                self.has_scores = true;
            } else if is_keyword(name, "limit") && output == Output::Count {
                let limit = args.split_off_first().ok_or(SYNTAX_ERROR)?;
                self.limit = count_at_least(0, limit, "ERR LIMIT can't be negative")?;
            } else {
                return Err(SYNTAX_ERROR);
            }
        }
        Ok(())
    }

    /// Computes the result in arbitrary order.
    fn members(&self, draft: &mut Draft<'_>) -> Result<Vec<Scored<'_>>, Reply> {
        if self.operation == Operator::Union {
            return self.union(draft);
        }
        let limit = if self.limit > 0 { self.limit } else { usize::MAX };
        let mut kept = Vec::new();
        // If all inputs are trees, `SortedSet::compare` can walk them in step. Otherwise, look up
        // each member of the first input in the others.
        let trees: Option<Vec<_>> = self.inputs.iter().map(Input::as_tree).collect();
        let Some([first, others @ ..]) = trees.as_deref() else {
            for (member, score) in self.inputs[0].members() {
                draft.spend(BYTES_PER_STEP + member.len())?;
                kept.extend(self.score_if_kept(draft, (member, score))?.map(|it| (member, it)));
                if kept.len() == limit {
                    break;
                }
            }
            return Ok(kept);
        };
        let cost = BYTES_PER_STEP + others.iter().map(|it| it.compare_cost(first)).sum::<usize>();
        let weigh = |score| zero_if_nan(self.inputs[0].weigh(score));
        let combine = |index: usize, so_far, next: Option<f64>| {
            self.combine(so_far, next.map(|next| self.inputs[index + 1].weigh(next)))
        };
        for scored in first.compare(others.iter().copied(), weigh, combine) {
            draft.spend(cost + scored.map_or(0, |(member, _)| 16 * member.len()))?;
            kept.extend(scored);
            if kept.len() == limit {
                break;
            }
        }
        Ok(kept)
    }

    fn union(&self, draft: &mut Draft<'_>) -> Result<Vec<Scored<'_>>, Reply> {
        // A random seed prevents clients from choosing members whose hashes collide.
        let seed = draft.random();
        let hash = |member: &[u8]| xxh3_64_with_seed(member, seed);
        let largest = self.inputs.iter().map(Input::len).max().unwrap_or(0);
        draft.spend(largest * BYTES_PER_STEP)?;
        let mut all: Vec<Scored<'_>> = Vec::with_capacity(largest);
        let mut positions = HashTable::<usize>::with_capacity(2 * largest);
        for (member, score) in self.inputs.iter().flat_map(Input::members) {
            draft.spend(BYTES_PER_ITEM / 4 + 2 * member.len())?;
            match positions.entry(hash(member), |at| all[*at].0 == member, |at| hash(all[*at].0)) {
                Entry::Occupied(found) => {
                    let (_, so_far) = &mut all[*found.get()];
                    *so_far = self.aggregate.apply(*so_far, score);
                }
                Entry::Vacant(slot) => {
                    slot.insert(all.len());
                    all.push((member, score));
                }
            }
        }
        Ok(all)
    }

    /// Returns the score that a member of the first input has in an intersection or difference, or
    /// `None` if it is not in the result.
    fn score_if_kept(
        &self,
        draft: &mut Draft<'_>,
        (member, mut score): Scored<'_>,
    ) -> Result<Option<f64>, Reply> {
        for input in &self.inputs[1..] {
            let Some(next) = self.combine(score, input.score(draft, member)?) else {
                return Ok(None);
            };
            score = next;
        }
        Ok(Some(score))
    }

    /// Combines a member's score so far with its weighted score in the next input. `next` is `None`
    /// if that input lacks the member. Returns `None` if the member is not part of the intersection
    /// or difference.
    #[inline]
    fn combine(&self, so_far: f64, next: Option<f64>) -> Option<f64> {
        match (self.operation, next) {
            (Operator::Intersection, Some(next)) => Some(self.aggregate.apply(so_far, next)),
            (Operator::Difference, None) => Some(so_far),
            _ => None,
        }
    }
}

fn combine(
    draft: &mut Draft<'_>,
    args: &[Bytes],
    operation: Operator,
    output: Output,
) -> CommandResult {
    let combination = Combination::parse(draft, args, operation, output)?;
    let mut members = combination.members(draft)?;
    match output {
        Output::Count => Ok(Reply::count(members.len())),
        Output::Store => {
            let event = match operation {
                Operator::Union => "zunionstore",
                Operator::Intersection => "zinterstore",
                Operator::Difference => "zdiffstore",
            };
            store(draft, event, &args[1], members)
        }
        Output::List => {
            members.iter().try_for_each(|it| draft.spend(BYTES_PER_ITEM + 8 * it.0.len()))?;
            members.sort_unstable_by(SortedSet::order);
            ReplyFormat::of(draft, combination.has_scores).reply(draft, members)
        }
    }
}

pub(super) fn zunion(draft: &mut Draft<'_>, args: &[Bytes]) -> CommandResult {
    combine(draft, args, Operator::Union, Output::List)
}

pub(super) fn zinter(draft: &mut Draft<'_>, args: &[Bytes]) -> CommandResult {
    combine(draft, args, Operator::Intersection, Output::List)
}

pub(super) fn zdiff(draft: &mut Draft<'_>, args: &[Bytes]) -> CommandResult {
    combine(draft, args, Operator::Difference, Output::List)
}

pub(super) fn zunionstore(draft: &mut Draft<'_>, args: &[Bytes]) -> CommandResult {
    combine(draft, args, Operator::Union, Output::Store)
}

pub(super) fn zinterstore(draft: &mut Draft<'_>, args: &[Bytes]) -> CommandResult {
    combine(draft, args, Operator::Intersection, Output::Store)
}

pub(super) fn zdiffstore(draft: &mut Draft<'_>, args: &[Bytes]) -> CommandResult {
    combine(draft, args, Operator::Difference, Output::Store)
}

pub(super) fn zintercard(draft: &mut Draft<'_>, args: &[Bytes]) -> CommandResult {
    combine(draft, args, Operator::Intersection, Output::Count)
}

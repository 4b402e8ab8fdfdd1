//! Checks linearizability by searching, for each key, for an order of requests that explains its
//! history.

use std::collections::{BTreeMap, BTreeSet, HashMap};
use std::ops::Range;

use bytes::Bytes;
use linearizability::{Call as Times, Object};
use model::operation::StoreVerb;

use super::Violation;
use super::describe::describe;
use super::model::{Effect, step};
use crate::history::{Action, History, Key, Op, OpId, Outcome, Reply, Seen, Write};

/// Most steps for one key. Operations with unknown outcomes multiply the number of possible orders,
/// so a search may remain undecided.
const STEPS: u64 = 200_000;

/// The result of a search.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(crate) enum Verdict {
    /// An order was found for every key.
    Linearizable,
    /// The steps were not enough for this many keys.
    Undecided(usize),
}

/// Checks every key of `history`. A get of several keys counts as one get for each; the witness
/// checks that they are one snapshot.
#[cfg(test)]
pub(crate) fn check(history: &History) -> Result<Verdict, Violation> {
    check_rounds(history, &[])
}

/// Keys whose items expire, are flushed later, or are changed by transactions. No order of the
/// requests for one key explains that, so only the witness checks them.
fn left_out(history: &History) -> BTreeSet<Key> {
    let keys = keys(&history.ops);
    let mut left_out = BTreeSet::new();
    for op in &history.ops {
        if let Action::Transaction(transaction) = &op.action {
            left_out.extend(keys.iter().filter(|key| transaction.may_change(**key)));
        }
        let Action::Write { key, write } = &op.action else { continue };
        let ends = match write {
            Write::Touch { .. }
            | Write::Invalidate
            | Write::Refresh { .. }
            | Write::Flush { later: true } => true,
            Write::Store { exptime, .. } => *exptime != 0,
            Write::Delete
            | Write::Arithmetic { .. }
            | Write::DeletePrefix
            | Write::Flush { later: false } => false,
        };
        if ends {
            left_out.extend(keys.iter().filter(|other| write.concerns(*key, **other)));
        }
    }
    left_out
}

/// All keys in memcached's requests.
fn keys(ops: &[Op]) -> BTreeSet<Key> {
    let named = |op: &Op| match &op.action {
        Action::Write { key, .. } => vec![*key],
        Action::Get { keys, .. } => keys.clone(),
        Action::Transaction(_) => Vec::new(),
    };
    ops.iter().flat_map(named).collect()
}

/// Checks every key of a `history` with several rounds. Between two rounds, one of the `reads`
/// reads every key, while nothing else happens. So each round is searched alone, from the values of
/// one read to those of the next.
pub(crate) fn check_rounds(history: &History, reads: &[OpId]) -> Result<Verdict, Violation> {
    let left_out = left_out(history);
    let mut undecided = 0;
    let mut begin = 0;
    let mut initial: BTreeMap<Key, Bytes> = BTreeMap::new();
    let ends = reads.iter().map(|read| *read as usize + 1).chain([history.ops.len()]);
    for end in ends {
        let mut calls = by_key(history, begin..end);
        calls.retain(|key, _| !left_out.contains(key));
        for (key, calls) in calls {
            undecided += usize::from(!search(history, key, &calls, initial.get(&key))?);
        }
        if let Some(Op {
            action: Action::Get { keys, .. }, outcome: Outcome::Values(seen), ..
        }) = end.checked_sub(1).and_then(|last| history.ops.get(last))
        {
            let held =
                |(key, seen): (&Key, &Option<Seen>)| Some((*key, seen.as_ref()?.value.clone()));
            initial = keys.iter().zip(seen).filter_map(held).collect();
        }
        begin = end;
    }
    Ok(if undecided == 0 { Verdict::Linearizable } else { Verdict::Undecided(undecided) })
}

/// Searches for an order of the `calls` on one key. Returns false if it is undecided.
fn search(
    history: &History,
    key: Key,
    calls: &[Call<'_>],
    initial: Option<&Bytes>,
) -> Result<bool, Violation> {
    let times: Vec<_> = calls.iter().map(|call| call.times).collect();
    let mut register =
        Register { calls, values: vec![Bytes::new()], numbers: HashMap::new(), initial: 0 };
    register.initial = initial.map_or(0, |value| register.number(value.clone()));
    match linearizability::search(&times, &mut register, STEPS) {
        linearizability::Verdict::Linearizable => Ok(true),
        linearizability::Verdict::Undecided { .. } => Ok(false),
        linearizability::Verdict::Impossible { stuck } => {
            let op = calls[stuck].op;
            let what = describe(op, &history.ops[op as usize]);
            let count = calls.len();
            let what = format!("no order of the {count} operations on k{key}, up to {what}");
            Err(Violation::new("not linearizable", what))
        }
    }
}

/// An operation on one key.
struct Call<'a> {
    op: OpId,
    times: Times,
    kind: Kind<'a>,
}

enum Kind<'a> {
    Read(Option<&'a Bytes>),
    Write { write: &'a Write, reply: Option<&'a Reply> },
}

fn by_key(history: &History, range: Range<usize>) -> BTreeMap<Key, Vec<Call<'_>>> {
    let named = keys(&history.ops[range.clone()]);
    let mut calls: BTreeMap<Key, Vec<Call<'_>>> = BTreeMap::new();
    let mut last_of_batch: BTreeMap<(Key, u64), usize> = BTreeMap::new();
    for (number, op) in range.clone().zip(&history.ops[range]) {
        let mut add = |key: Key, kind| {
            let calls = calls.entry(key).or_default();
            let after = match history.reported_unknown.contains(&(number as OpId)) {
                true => last_of_batch.get(&(key, op.batch)).copied(),
                false => last_of_batch.insert((key, op.batch), calls.len()),
            };
            let times = Times { call: op.call, ret: op.ret, after };
            calls.push(Call { op: number as OpId, times, kind });
        };
        match (&op.action, &op.outcome) {
            (_, Outcome::NotExecuted) | (Action::Get { .. }, Outcome::Unknown) => {}
            (Action::Get { keys, .. }, Outcome::Values(values)) => {
                for (key, seen) in keys.iter().zip(values) {
                    add(*key, Kind::Read(seen.as_ref().map(|seen| &seen.value)));
                }
            }
            (Action::Get { .. }, Outcome::Replied(_) | Outcome::Returned(_))
            | (Action::Transaction(_), _) => {}
            (Action::Write { key, write }, outcome) => {
                let reply = match outcome {
                    Outcome::Replied(reply) => Some(reply),
                    _ => None,
                };
                for other in named.iter().filter(|other| write.concerns(*key, **other)) {
                    add(*other, Kind::Write { write, reply });
                }
            }
        }
    }
    calls
}

/// The value of a key, as a number; 0 for none.
type State = u32;

/// A key with its calls.
struct Register<'a> {
    calls: &'a [Call<'a>],
    values: Vec<Bytes>,
    numbers: HashMap<Bytes, State>,
    /// The value at the beginning.
    initial: State,
}

impl Register<'_> {
    fn number(&mut self, value: Bytes) -> State {
        let values = &mut self.values;
        *self.numbers.entry(value).or_insert_with_key(|value| {
            values.push(value.clone());
            values.len() as State - 1
        })
    }
}

impl Object for Register<'_> {
    type State = State;

    fn initial(&self) -> State {
        self.initial
    }

    fn step(&mut self, call: usize, state: &State) -> Option<State> {
        let call = &self.calls[call];
        let value = self.values[*state as usize].clone();
        let value = (*state != 0).then_some(&value);
        match &call.kind {
            Kind::Read(seen) => (*seen == value).then_some(*state),
            Kind::Write { write, reply } => {
                let outcomes = possible(value, call.op, write);
                let (_, effect) =
                    outcomes.into_iter().find(|(r, _)| reply.is_none_or(|told| told == r))?;
                Some(match effect {
                    Effect::Nothing | Effect::Expire => *state,
                    Effect::Remove => 0,
                    Effect::Put { value, .. } => self.number(value),
                })
            }
        }
    }
}

/// The possible replies and effects of a write. The witness checks cas tokens; here a token stands
/// for the value that was read with it. A value may return with another token, so the refusal of a
/// token proves nothing.
fn possible(value: Option<&Bytes>, op: OpId, write: &Write) -> Vec<(Reply, Effect)> {
    let old = value.map(|value| (value, 0));
    let Write::Store { verb: StoreVerb::Cas(_), expected, .. } = write else {
        return vec![step(old, op, write, false)];
    };
    let same = value.is_some() && value == expected.as_ref();
    let is_number = value.is_some_and(|value| value.iter().all(u8::is_ascii_digit));
    let mut outcomes = vec![step(old, op, write, same)];
    if same && is_number {
        outcomes.push(step(old, op, write, false));
    }
    outcomes
}

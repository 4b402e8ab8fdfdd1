//! A reference implementation of the list, set, sorted set and stream commands on plain vectors.

use std::ops::Range;

use bytes::Bytes;
use model::item::ItemType;

use crate::oracle::stored::Element;
use crate::transactions::{FIELD, Span, Value, Verb, word};

/// Runs a command on the elements under its first key and under its second one. A key without
/// an item has none. Returns the reply, or `None` for an error.
pub(super) fn execute(verb: &Verb, [all, other]: &mut [Vec<Element>; 2]) -> Option<Value> {
    let before = all.len();
    let unnamed = |element: &Bytes| (Bytes::new(), element.clone());
    Some(match verb {
        Verb::Len(ItemType::Stream) => count(before.saturating_sub(1)),
        Verb::Len(_) => count(before),
        Verb::Push { is_left, elements } => {
            for element in elements {
                all.insert(if *is_left { 0 } else { all.len() }, unnamed(element));
            }
            count(all.len())
        }
        Verb::Pop { .. } | Verb::Move(_) if all.is_empty() => Value::Nil,
        Verb::Pop { is_left, count } => {
            let pop = |_| all.remove(if *is_left { 0 } else { all.len() - 1 }).1;
            bulks((0..before.min(*count)).map(pop))
        }
        Verb::Trim(span) => {
            *all = all[ranks(*span, before)].to_vec();
            Value::Ok
        }
        Verb::SetAt(rank, element) => {
            *all.get_mut(usize::try_from(from_front(*rank, before)).ok()?)? = unnamed(element);
            Value::Ok
        }
        Verb::Move(_) => {
            other.push(all.remove(0));
            Value::Bulk(other.last()?.1.clone())
        }
        Verb::Range(span) => bulks(all[ranks(*span, before)].iter().map(|(_, it)| it.clone())),
        Verb::Add(members) => {
            members.iter().for_each(|member| set(all, member, Bytes::new()));
            count(all.len() - before)
        }
        Verb::Remove(members) | Verb::Unscore(members) => {
            all.retain(|(member, _)| !members.contains(member));
            count(before - all.len())
        }
        Verb::Unite(_) => {
            all.iter().for_each(|(member, _)| set(other, member, Bytes::new()));
            count(other.len())
        }
        Verb::Members => bulks(all.iter().map(|(member, _)| member.clone())),
        Verb::Score(members) => {
            members.iter().for_each(|(member, score)| set(all, member, word(score)));
            sort_by_score(all);
            count(all.len() - before)
        }
        Verb::Raise(member, by) => {
            let old = all.iter().find(|(other, _)| other == member);
            let score = word(&(old.map_or(0, |(_, score)| number(score)) + by));
            set(all, member, score.clone());
            sort_by_score(all);
            Value::Bulk(score)
        }
        Verb::RemoveRanks(span) => count(all.drain(ranks(*span, before)).count()),
        Verb::Ranks(span) => bulks(all[ranks(*span, before)].iter().map(|(it, _)| it.clone())),
        Verb::Record(value, most) => {
            let last = word(&(all.first().map_or(0, |(_, last)| number(last)) + 1));
            set(all, &Bytes::new(), last.clone());
            all.push((last.clone(), value.clone()));
            all.drain(1..all.len().saturating_sub(*most).max(1));
            id(&last)
        }
        Verb::Erase(number) => count(all.extract_if(.., |(it, _)| *it == word(number)).count()),
        Verb::Newest(most) => {
            let entry = |(number, value): &Element| {
                Value::Array(vec![id(number), bulks([FIELD.into(), value.clone()])])
            };
            Value::Array(all.iter().skip(1).rev().take(*most).map(entry).collect())
        }
    })
}

/// Gives a name this value. A new one comes last.
pub(super) fn set(all: &mut Vec<Element>, name: &Bytes, value: Bytes) {
    match all.iter_mut().find(|(other, _)| other == name) {
        Some((_, old)) => *old = value,
        None => all.push((name.clone(), value)),
    }
}

fn sort_by_score(all: &mut [Element]) {
    all.sort_by_cached_key(|(member, score)| (number(score), member.clone()));
}

fn from_front(rank: i64, len: usize) -> i64 {
    if rank < 0 { rank + len as i64 } else { rank }
}

fn ranks([first, last]: Span, len: usize) -> Range<usize> {
    let within = |rank: i64| rank.clamp(0, len as i64) as usize;
    let start = within(from_front(first, len));
    start..within(from_front(last, len) + 1).max(start)
}

fn number(text: &[u8]) -> i64 {
    String::from_utf8_lossy(text).parse().expect("the model has written it")
}

fn id(sequence_number: &[u8]) -> Value {
    Value::Bulk([b"0-", sequence_number].concat().into())
}

fn count(count: usize) -> Value {
    Value::Integer(count as i64)
}

fn bulks(all: impl IntoIterator<Item = Bytes>) -> Value {
    Value::Array(all.into_iter().map(Value::Bulk).collect())
}

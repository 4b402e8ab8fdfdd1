//! The commands for lists, sets, sorted sets and streams that the simulated clients send.

use bytes::Bytes;
use model::item::ItemType;

use crate::history::{Key, key_name};

/// The only field of the entries of streams.
pub(crate) const FIELD: &str = "f";

/// The first and the last of some ranks. Negative ones count from the end.
pub(crate) type Span = [i64; 2];

/// A command without its first key. The ids of streams are `0-1`, `0-2`, and so on.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(crate) enum Verb {
    Len(ItemType),
    Push {
        is_left: bool,
        elements: Vec<Bytes>,
    },
    Pop {
        is_left: bool,
        count: usize,
    },
    Trim(Span),
    SetAt(i64, Bytes),
    /// Moves the first element to the end of another list.
    Move(Key),
    Range(Span),
    Add(Vec<Bytes>),
    Remove(Vec<Bytes>),
    /// Replaces another set by the union of both.
    Unite(Key),
    Members,
    Score(Vec<(Bytes, i64)>),
    Raise(Bytes, i64),
    Unscore(Vec<Bytes>),
    RemoveRanks(Span),
    Ranks(Span),
    /// Adds an entry to a stream, and trims that to so many entries.
    Record(Bytes, usize),
    Erase(u64),
    Newest(usize),
}

impl Verb {
    /// The type of its keys.
    pub(crate) fn item_type(&self) -> ItemType {
        use Verb as V;
        match self {
            V::Len(item_type) => *item_type,
            V::Push { .. } | V::Pop { .. } | V::Trim(_) => ItemType::List,
            V::SetAt(..) | V::Move(_) | V::Range(_) => ItemType::List,
            V::Add(_) | V::Remove(_) | V::Unite(_) | V::Members => ItemType::Set,
            V::Score(_) | V::Raise(..) | V::Unscore(_) => ItemType::SortedSet,
            V::RemoveRanks(_) | V::Ranks(_) => ItemType::SortedSet,
            V::Record(..) | V::Erase(_) | V::Newest(_) => ItemType::Stream,
        }
    }

    pub(crate) fn second_key(&self) -> Option<Key> {
        if let Verb::Move(key) | Verb::Unite(key) = self { Some(*key) } else { None }
    }

    pub(crate) fn only_reads(&self) -> bool {
        use Verb as V;
        matches!(self, V::Len(_) | V::Range(_) | V::Members | V::Ranks(_) | V::Newest(_))
    }

    /// Its name, then its arguments.
    pub(super) fn words(&self, key: Key) -> Vec<Bytes> {
        let words = |span: &Span| span.iter().map(word).collect();
        let (name, arguments) = match self {
            Verb::Len(ItemType::String) => ("STRLEN", vec![]),
            Verb::Len(ItemType::Hash) => ("HLEN", vec![]),
            Verb::Len(ItemType::List) => ("LLEN", vec![]),
            Verb::Len(ItemType::Set) => ("SCARD", vec![]),
            Verb::Len(ItemType::SortedSet) => ("ZCARD", vec![]),
            Verb::Len(ItemType::Stream) => ("XLEN", vec![]),
            Verb::Push { is_left: true, elements } => ("LPUSH", elements.clone()),
            Verb::Push { is_left: false, elements } => ("RPUSH", elements.clone()),
            Verb::Pop { is_left: true, count } => ("LPOP", vec![word(count)]),
            Verb::Pop { is_left: false, count } => ("RPOP", vec![word(count)]),
            Verb::Trim(span) => ("LTRIM", words(span)),
            Verb::SetAt(rank, element) => ("LSET", vec![word(rank), element.clone()]),
            Verb::Move(to) => ("LMOVE", vec![key_name(*to), word(&"LEFT"), word(&"RIGHT")]),
            Verb::Range(span) => ("LRANGE", words(span)),
            Verb::Add(members) => ("SADD", members.clone()),
            Verb::Remove(members) => ("SREM", members.clone()),
            Verb::Unite(to) => {
                return vec![word(&"SUNIONSTORE"), key_name(*to), key_name(key), key_name(*to)];
            }
            Verb::Members => ("SMEMBERS", vec![]),
            Verb::Score(members) => {
                ("ZADD", members.iter().flat_map(|(it, score)| [word(score), it.clone()]).collect())
            }
            Verb::Raise(member, by) => ("ZINCRBY", vec![word(by), member.clone()]),
            Verb::Unscore(members) => ("ZREM", members.clone()),
            Verb::RemoveRanks(span) => ("ZREMRANGEBYRANK", words(span)),
            Verb::Ranks(span) => ("ZRANGE", words(span)),
            Verb::Record(value, most) => {
                let head = [word(&"MAXLEN"), word(most), word(&"0-*"), word(&FIELD)];
                ("XADD", head.into_iter().chain([value.clone()]).collect())
            }
            Verb::Erase(number) => ("XDEL", vec![format!("0-{number}").into()]),
            Verb::Newest(count) => {
                ("XREVRANGE", vec![word(&"+"), word(&"-"), word(&"COUNT"), word(count)])
            }
        };
        [word(&name), key_name(key)].into_iter().chain(arguments).collect()
    }
}

pub(crate) fn word(text: &impl ToString) -> Bytes {
    text.to_string().into()
}

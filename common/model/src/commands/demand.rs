//! What a blocking command waits for, and how much of that there is.

use std::time::Duration;

use bytes::Bytes;
use collections::types::{List, SortedSet, Stream, StreamId};

use super::draft::Draft;

/// A connection has no Unix time, and checks timeouts as of the year 2109. A server then refuses
/// those that overflow.
pub(super) const FAR_FUTURE_MS: i64 = 1 << 42;

/// A consumer that was last seen this long ago runs its `XREADGROUP` before it waits. Otherwise its
/// `idle` would grow, and others would take it for dead.
const SEEN_FOR_MS: u64 = 100;

/// What a blocking command waits for.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Demand {
    /// Its keys, each with what it wants there. One of them is enough.
    pub wants: Vec<(Bytes, Want)>,
    /// The most elements that it takes.
    pub count: usize,
    /// How long it waits; [`Duration::MAX`] is no limit.
    pub timeout: Duration,
    /// The consumer of an `XREADGROUP`.
    pub consumer: Option<Bytes>,
}

/// What is wanted of one key. Waiters with the same want compete, unless they only read.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub enum Want {
    /// Elements of a list.
    List,
    /// Members of a sorted set.
    SortedSet,
    /// Entries of a stream that are new to the group with this name.
    Group(Bytes),
    /// To read the entries of a stream above this id. `None` is `$`.
    Above(Option<StreamId>),
    /// To read the last entry of a stream, whichever that is: `+`.
    Last,
}

impl Demand {
    /// The demand of a pop. A timeout of 0 is no limit.
    pub(super) fn new(keys: &[Bytes], want: &Want, count: usize, timeout_ms: u64) -> Demand {
        let wants = keys.iter().map(|key| (key.clone(), want.clone())).collect();
        let timeout =
            if timeout_ms == 0 { Duration::MAX } else { Duration::from_millis(timeout_ms) };
        Demand { wants, count, timeout, consumer: None }
    }

    /// Whether the command must run even without elements: it would fail, create its consumer, or
    /// note that this is alive.
    pub fn must_run(&self, draft: &mut Draft<'_>) -> bool {
        let now_ms = draft.now_ms().cast_unsigned();
        self.wants.iter().any(|(key, want)| match (want, &self.consumer) {
            (Want::Group(name), Some(consumer)) => {
                let stream = draft.open::<Stream>(key).ok();
                let consumer = stream.and_then(|it| it.consumer(&it.group(name)?, consumer));
                consumer
                    .is_none_or(|it| now_ms.saturating_sub(draft.seen_ms(key, &it)) >= SEEN_FOR_MS)
            }
            _ => want.elements(draft, key).is_none(),
        })
    }

    /// Lets each `$` stand for the last id of its stream. Returns all ids of an `XREAD`.
    pub fn resolve_ids(&mut self, draft: &mut Draft<'_>) -> Vec<Bytes> {
        let resolve = |(key, want): &mut (Bytes, Want)| {
            let Want::Above(id) = want else { return (*want == Want::Last).then(|| "+".into()) };
            let last = || draft.open::<Stream>(key).map_or(StreamId::MIN, |it| it.last_id());
            Some(id.get_or_insert_with(last).to_string().into())
        };
        self.wants.iter_mut().filter_map(resolve).collect()
    }
}

impl Want {
    /// Whether the command takes what it gets, so that no other waiter gets that.
    pub fn takes(&self) -> bool {
        !matches!(self, Want::Above(_) | Want::Last)
    }

    /// The number of elements for waiters. As in Redis, they wait on if the key has another type. But
    /// if a group is gone, there is an error for each of its consumers.
    pub fn supply(&self, draft: &mut Draft<'_>, key: &Bytes) -> usize {
        let without_any = if matches!(self, Want::Group(_)) { usize::MAX } else { 0 };
        self.elements(draft, key).unwrap_or(without_any)
    }

    /// `None` if the command would fail.
    fn elements(&self, draft: &mut Draft<'_>, key: &Bytes) -> Option<usize> {
        let above = |stream: &Stream, id: StreamId| {
            id.next().map_or(0, |next| stream.len() - stream.count_below(next))
        };
        Some(match self {
            Want::List => draft.open::<List>(key).ok()?.len(),
            Want::SortedSet => draft.open::<SortedSet>(key).ok()?.len(),
            Want::Above(id) => above(&*draft.open(key).ok()?, id.unwrap_or(StreamId::MAX)),
            Want::Last => draft.open::<Stream>(key).ok()?.len().min(1),
            Want::Group(name) => {
                let stream = draft.open::<Stream>(key).ok()?;
                above(&stream, stream.group(name)?.last_id)
            }
        })
    }
}

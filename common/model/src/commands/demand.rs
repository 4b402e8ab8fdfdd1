//! Describes what a blocking command such as `BLPOP` or `XREADGROUP` waits for, and counts the
//! elements available to it.
//!
//! A *waiter* is a client that is blocked in such a command. The counts are read from a [`Draft`],
//! a transaction's view of the data.

use std::time::Duration;

use bytes::Bytes;
use collections::types::{List, SortedSet, Stream, StreamId};

use super::draft::Draft;

/// Connection handlers do not know the Unix time, so they validate timeouts against this time in
/// the year 2109. The server later rejects timeouts that actually overflow.
pub(super) const FAR_FUTURE_MS: i64 = 1 << 42;

/// If a consumer was last seen at least this long ago, its `XREADGROUP` runs once before waiting.
/// Otherwise the consumer's `idle` time would keep growing, and other clients would consider it
/// dead.
const SEEN_REFRESH_INTERVAL_MS: u64 = 100;

/// What a blocking command waits for.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Demand {
    /// The command's keys and what it waits for at each. The command can proceed as soon as any key
    /// is ready.
    pub wants: Vec<(Bytes, Want)>,
    /// The maximum number of elements that the command consumes. For a command without keys,
    /// the number of replicas that it waits for.
    pub count: usize,
    /// How long the command waits. [`Duration::MAX`] means no timeout.
    pub timeout: Duration,
    /// The consumer name, if the command is `XREADGROUP`.
    pub consumer: Option<Bytes>,
}

/// What a blocking command waits for at one key. Blocked clients with the same `Want` compete for
/// the available elements, except for the variants that read without consuming.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub enum Want {
    /// Elements of a list.
    List,
    /// Members of a sorted set.
    SortedSet,
    /// Stream entries not yet delivered to the consumer group with this name.
    Group(Bytes),
    /// Like [`Want::Group`], but also the group's pending entries that have been idle for at least
    /// this many milliseconds.
    GroupOrIdle(Bytes, u64),
    /// Stream entries with a greater ID, which are read but not consumed. `None` stands for `$`.
    Above(Option<StreamId>),
    /// The last entry of a stream, whatever its ID, as requested with `+`. The entry is not
    /// consumed.
    Last,
}

impl Demand {
    /// Creates the demand of a blocking pop. A timeout of 0 means no timeout.
    pub(super) fn new(keys: &[Bytes], want: &Want, count: usize, timeout_ms: u64) -> Demand {
        let wants = keys.iter().map(|key| (key.clone(), want.clone())).collect();
        Demand { wants, ..Demand::without_keys(count, timeout_ms) }
    }

    /// Creates the demand of a command that waits for `count` replicas instead of elements.
    pub(super) fn without_keys(count: usize, timeout_ms: u64) -> Demand {
        let timeout =
            if timeout_ms == 0 { Duration::MAX } else { Duration::from_millis(timeout_ms) };
        Demand { wants: Vec::new(), count, timeout, consumer: None }
    }

    /// Returns whether the command must run even if no elements are available, because it would
    /// fail, create its consumer, or update the consumer's last-seen time.
    pub fn must_run(&self, draft: &mut Draft<'_>) -> bool {
        let now_ms = draft.now_ms().cast_unsigned();
        self.wants.iter().any(|(key, want)| match (want, &self.consumer) {
            (Want::Group(name) | Want::GroupOrIdle(name, _), Some(consumer)) => {
                let stream = draft.open::<Stream>(key).ok();
                let consumer = stream.and_then(|it| it.consumer(&it.group(name)?, consumer));
                consumer.is_none_or(|it| {
                    now_ms.saturating_sub(draft.seen_ms(key, &it)) >= SEEN_REFRESH_INTERVAL_MS
                })
            }
            _ => want.elements(draft, key).is_none(),
        })
    }

    /// Resolves each `$` to the last ID of its stream, and returns all ID arguments of the `XREAD`.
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
    /// Returns whether the command consumes the elements, making them unavailable to other waiters.
    pub fn consumes(&self) -> bool {
        !matches!(self, Want::Above(_) | Want::Last)
    }

    /// Returns the number of elements available to waiters.
    ///
    /// As in Redis, waiters keep waiting if the key has the wrong type. If a consumer group no
    /// longer exists, the supply is unlimited so that every waiting consumer wakes up and receives
    /// an error.
    pub fn available_count(&self, draft: &mut Draft<'_>, key: &Bytes) -> usize {
        let has_group = matches!(self, Want::Group(_) | Want::GroupOrIdle(..));
        self.elements(draft, key).unwrap_or(if has_group { usize::MAX } else { 0 })
    }

    /// Returns the time after which another element becomes available without any write, because a
    /// pending entry has been idle for long enough.
    pub fn next_available_in(&self, draft: &mut Draft<'_>, key: &Bytes) -> Option<Duration> {
        let Want::GroupOrIdle(name, min_idle_ms) = self else { return None };
        let now_ms = draft.now_ms().cast_unsigned();
        let stream = draft.open::<Stream>(key).ok()?;
        let idle_since_ms = now_ms.checked_sub(*min_idle_ms)?;
        let next_ms = stream.first_delivery_after(&stream.group(name)?, idle_since_ms)?;
        Some(Duration::from_millis(next_ms - idle_since_ms))
    }

    /// Returns the number of available elements, or `None` if the command would fail.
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
            Want::GroupOrIdle(name, min_idle_ms) => {
                let stream = draft.open::<Stream>(key).ok()?;
                let group = stream.group(name)?;
                // Without a delivery index, any pending entry may be idle. The command that is
                // woken for it builds the index.
                let idle = match draft.now_ms().cast_unsigned().checked_sub(*min_idle_ms) {
                    _ if !group.is_indexed() => stream.pending_count(&group, None),
                    Some(until_ms) => stream.delivered_until(&group, until_ms).len(),
                    None => 0,
                };
                above(&stream, group.last_id) + idle
            }
        })
    }
}

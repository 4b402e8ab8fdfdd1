//! Finds the longest queues in constant memory, without scanning all items. A *queue* is any list,
//! stream or sorted set.
//!
//! Each type has a small table of *candidates*, and a larger table for the keys that match
//! `public-queues`, so that other keys never displace those. When a queue is stored, it replaces
//! the lightest candidate in its bucket if it is heavier (see `Weight`). Twice a second, a *round*
//! measures all candidates.
//!
//! A displaced queue can become one of the longest without being written, because other queues
//! shrink. Whenever a queue has been displaced, a slow *walk* over the items therefore offers all
//! queues again.
//!
//! None of this state is replicated.

use std::cmp::Reverse;

use bytes::Bytes;
use collections::types::{CollectionType, List, SortedSet, Stream};
use collections::{Collection, Entries};
use model::commands::glob;
use model::item::{Db, ItemType};
use model::transaction::{Backlog, QueueMeasurement};
use xxhash_rust::xxh3::xxh3_64_with_seed;

use crate::keystore::items::{ItemRef, Keyspace, SUBTABLES};

const TYPES: [ItemType; 3] = [ItemType::List, ItemType::Stream, ItemType::SortedSet];

/// The number of public queues of each type that are reported, however short they are.
const REPORTED_PUBLIC: usize = 100;

const BUCKETS_PER_TABLE: usize = 16;
const BUCKETS: usize = 2 * TYPES.len() * BUCKETS_PER_TABLE;
const CANDIDATES_PER_BUCKET: usize = 8;

/// The bucket capacity for public queues. If [`REPORTED_PUBLIC`] keys are hashed into one table,
/// the probability that a bucket overflows is less than one in ten million.
const PUBLIC_CANDIDATES_PER_BUCKET: usize = 26;

const MEASURE_EVERY_MS: u64 = 500;

/// The number of items and consumer groups after which a step of the walk or of a round ends.
const WORK_PER_STEP: usize = 512;

#[derive(Default)]
pub(crate) struct LongestQueues {
    /// The value of the `public-queues` setting.
    pattern: String,
    /// The buckets of all tables. Empty until the first queue is stored.
    buckets: Vec<Vec<Candidate>>,
    /// The number of subtables that the walk must still visit before it has offered every displaced
    /// queue again.
    subtables_to_walk: usize,
    next_subtable: usize,
    /// The number of buckets that the current round has yet to measure. `found` holds its results
    /// so far.
    buckets_to_measure: usize,
    found: Vec<QueueMeasurement>,
    round_began_ms: u64,
    /// The result of the last round.
    pub(crate) measured: Vec<QueueMeasurement>,
}

struct Candidate {
    hash: u64,
    weight: Weight,
    marks: Vec<ProgressMark>,
}

/// The ordering of candidates. A stream whose consumer groups lag outweighs a longer stream.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
struct Weight {
    backlog: u64,
    /// The queue's length. For a stream that has not been measured yet, this is an overestimate,
    /// because it also counts the entries that store the stream's consumer groups.
    length: usize,
}

impl Weight {
    fn of(queue: &QueueMeasurement) -> Weight {
        let backlog = if queue.item_type == ItemType::Stream { queue.backlog.waiting } else { 0 };
        Weight { backlog, length: queue.length }
    }
}

impl LongestQueues {
    /// Offers a stored item as a candidate, if it is a queue.
    #[inline(always)]
    pub(crate) fn stored(&mut self, item_type: ItemType, hash: u64, item: ItemRef<'_>) {
        if matches!(item_type, ItemType::List | ItemType::Stream | ItemType::SortedSet) {
            self.stored_queue(hash, item);
        }
    }

    #[inline(never)]
    fn stored_queue(&mut self, hash: u64, item: ItemRef<'_>) {
        let Some(place) = self.bucket_index(hash, item) else { return };
        let per_element = if item.item_type() == ItemType::SortedSet { 2 } else { 1 };
        let tree_length = item.tree().map(|tree| tree.len() / per_element);
        // Check for an existing candidate first, to avoid counting the packed entries of a busy
        // queue on every write.
        if let Some(known) = self.bucket(place).iter_mut().find(|it| it.hash == hash) {
            known.weight.length = tree_length.unwrap_or(known.weight.length);
            return;
        }
        let length = tree_length.unwrap_or_else(|| Entries(item.view().value).count());
        self.offer(
            place,
            Candidate { hash, weight: Weight { backlog: 0, length }, marks: Vec::new() },
        );
    }

    /// Merges in the candidates from a disjoint set of items. `survey` must not have been called on
    /// either side.
    pub(crate) fn merge(&mut self, other: LongestQueues) {
        self.subtables_to_walk = self.subtables_to_walk.max(other.subtables_to_walk);
        for (place, bucket) in other.buckets.into_iter().enumerate() {
            bucket.into_iter().for_each(|it| self.offer(place, it));
        }
    }

    fn is_public(&self, key: &[u8]) -> bool {
        !self.pattern.is_empty() && glob::matches(self.pattern.as_bytes(), key)
    }

    /// Returns the index of a queue's bucket. The buckets of public queues are in the upper half.
    fn bucket_index(&self, hash: u64, item: ItemRef<'_>) -> Option<usize> {
        let type_index = TYPES.iter().position(|it| *it == item.item_type())?;
        let table = usize::from(self.is_public(item.key())) * TYPES.len() + type_index;
        // Use hash bits that also depend on the database.
        let place = table * BUCKETS_PER_TABLE + (hash >> 47) as usize % BUCKETS_PER_TABLE;
        (!item.database().is_internal()).then_some(place)
    }

    fn bucket(&mut self, place: usize) -> &mut Vec<Candidate> {
        if self.buckets.is_empty() {
            self.buckets.resize_with(BUCKETS, Vec::new);
        }
        &mut self.buckets[place]
    }

    /// Adds or updates a candidate in the bucket `place`. A full bucket keeps its heaviest
    /// candidates, and restarts the walk so that the displaced queue is offered again later.
    fn offer(&mut self, place: usize, new: Candidate) {
        let is_public = place >= BUCKETS / 2;
        let capacity = if is_public { PUBLIC_CANDIDATES_PER_BUCKET } else { CANDIDATES_PER_BUCKET };
        let bucket = self.bucket(place);
        if let Some(known) = bucket.iter_mut().find(|it| it.hash == new.hash) {
            known.weight = new.weight;
        } else if bucket.len() < capacity {
            bucket.push(new);
        } else {
            let lightest = bucket.iter_mut().min_by_key(|it| it.weight);
            if let Some(lightest) = lightest.filter(|it| it.weight < new.weight) {
                *lightest = new;
            }
            self.subtables_to_walk = SUBTABLES;
        }
    }

    /// Performs one step of the walk and one step of the current round.
    pub(crate) fn survey(&mut self, keyspace: &Keyspace, pattern: &str) {
        if pattern != self.pattern {
            self.change_pattern(keyspace, pattern);
        }
        self.walk_for_candidates(keyspace);
        let is_due = keyspace.now_ms().abs_diff(self.round_began_ms) >= MEASURE_EVERY_MS;
        if is_due && self.buckets_to_measure == 0 {
            self.round_began_ms = keyspace.now_ms();
            self.buckets_to_measure = self.buckets.len();
        }
        let mut work = 0;
        while self.buckets_to_measure > 0 && work < WORK_PER_STEP {
            self.buckets_to_measure -= 1;
            work += self.measure_bucket(keyspace, self.buckets_to_measure);
            if self.buckets_to_measure == 0 {
                self.finish_round();
            }
        }
    }

    /// Moves the candidates to the tables that the new pattern assigns them to. Any other queue is
    /// found by the walk that is already in progress.
    fn change_pattern(&mut self, keyspace: &Keyspace, pattern: &str) {
        pattern.clone_into(&mut self.pattern);
        self.buckets_to_measure = 0;
        self.found.clear();
        let all: Vec<_> = self.buckets.iter_mut().flat_map(std::mem::take).collect();
        for candidate in all {
            let item = keyspace.table.get_by_hash(candidate.hash);
            if let Some(place) = item.and_then(|item| self.bucket_index(candidate.hash, item)) {
                self.offer(place, candidate);
            }
        }
    }

    /// Continues the walk over the table for one step, offering each visible queue as a candidate.
    fn walk_for_candidates(&mut self, keyspace: &Keyspace) {
        let mut work = 0;
        while self.subtables_to_walk > 0 && work < WORK_PER_STEP {
            let (passed, items) = keyspace.table.next_items(self.next_subtable);
            self.next_subtable = (self.next_subtable + passed) % SUBTABLES;
            self.subtables_to_walk = self.subtables_to_walk.saturating_sub(passed);
            work += 1;
            for item in items {
                work += 1;
                if !TYPES.contains(&item.item_type()) || !keyspace.is_visible(item) {
                    continue;
                }
                let hash = keyspace.table.hash_of(item);
                if item.item_type() != ItemType::Stream {
                    self.stored_queue(hash, item);
                } else if let Some(place) = self.bucket_index(hash, item) {
                    let queue = measure(keyspace.table.db_of(item), item, &mut Vec::new(), 0);
                    work += queue.backlog.groups as usize;
                    let weight = Weight::of(&queue);
                    self.offer(place, Candidate { hash, weight, marks: Vec::new() });
                }
            }
        }
    }

    /// Measures the candidates in a bucket and drops those that no longer exist. Returns the amount
    /// of work done.
    fn measure_bucket(&mut self, keyspace: &Keyspace, place: usize) -> usize {
        let item_type = TYPES[place / BUCKETS_PER_TABLE % TYPES.len()];
        let mut work = 0;
        self.buckets[place].retain_mut(|candidate| {
            let item = keyspace.table.get_by_hash(candidate.hash);
            let item = item.filter(|it| it.item_type() == item_type && keyspace.is_visible(*it));
            let item = item.filter(|it| !keyspace.is_foreign(keyspace.table.db_of(*it), it.key()));
            let Some(item) = item else { return false };
            let queue = measure(
                keyspace.table.db_of(item),
                item,
                &mut candidate.marks,
                keyspace.now_stamp().unix_ms(),
            );
            candidate.weight = Weight::of(&queue);
            work += 1 + queue.backlog.groups as usize;
            self.found.push(queue);
            true
        });
        work
    }

    /// Publishes the round's results: for each type, the longest queues, the heaviest queues and
    /// the heaviest public queues.
    fn finish_round(&mut self) {
        let mut found = std::mem::take(&mut self.found);
        found.sort_by(|a, b| (b.length, a.db, &a.key).cmp(&(a.length, b.db, &b.key)));
        self.measured.clear();
        for item_type in TYPES {
            let queues: Vec<_> = found.iter().filter(|it| it.item_type == item_type).collect();
            let mut heaviest = Vec::from_iter(0..queues.len());
            heaviest.sort_by_key(|rank| Reverse(Weight::of(queues[*rank])));
            let public = heaviest.iter().filter(|rank| self.is_public(&queues[**rank].key));
            let mut ranks = Vec::from_iter(0..queues.len().min(QueueMeasurement::RANKS));
            ranks.extend(
                heaviest.iter().take(QueueMeasurement::RANKS).chain(public.take(REPORTED_PUBLIC)),
            );
            ranks.sort_unstable();
            ranks.dedup();
            self.measured.extend(ranks.into_iter().map(|rank| queues[rank].clone()));
        }
    }
}

// Measuring queues. Comparing two measurements shows whether a consumer has taken anything from the
// queue in between ("drained" it), so a pop needs no bookkeeping.
//
// - In a list, every element is waiting. The list was drained if it is shorter or if both ends have
//   changed, because pushes change only one end.
// - In a sorted set, every member is waiting. If the scores are times, only the members that are
//   due count. The set was drained if it is smaller or if its first member has changed.
// - In a consumer group, the unread entries and the pending entries are waiting. The group was
//   drained if it has fewer pending entries or has read further.

/// The maximum number of consumer groups measured per stream.
const MAX_GROUPS: usize = 100;

/// The number of bytes compared at each end of an element. Group names are also truncated to this
/// length.
const COMPARED_BYTES: usize = 200;

/// One millisecond in each unit that scores may use: seconds, milliseconds, microseconds, BullMQ's
/// unit and nanoseconds.
const TIME_SCALES: [f64; 5] = [1e-3, 1.0, 1e3, 4096.0, 1e6];

/// Records how far the consumers of a list, sorted set or consumer group had progressed while work
/// was waiting. If the next measurement finds the same position, the consumers have stalled.
#[derive(Clone, Copy, Default)]
struct ProgressMark {
    /// The fingerprint of the group's name.
    group: u64,
    /// A count that only consumers can decrease.
    count: usize,
    /// The fingerprints of the queue's ends. Only consumers change both.
    ends: [u64; 2],
    /// When the consumers were first seen at this position, in Unix milliseconds.
    since_ms: u64,
}

/// Measures a queue. `marks` holds the marks of the previous measurement, and is replaced with the
/// new ones.
fn measure(
    db: Db,
    item: ItemRef<'_>,
    marks: &mut Vec<ProgressMark>,
    now_ms: u64,
) -> QueueMeasurement {
    let old = std::mem::take(marks);

    // Records a new mark, and returns for how many seconds the consumers have been at its position.
    let mut undrained_secs = |new: ProgressMark| {
        let is_stalled = |old: &&ProgressMark| {
            let keeps_an_end = old.ends[0] == new.ends[0] || old.ends[1] == new.ends[1];
            old.group == new.group && old.count <= new.count && keeps_an_end
        };
        let since_ms = old.iter().find(is_stalled).map_or(now_ms, |old| old.since_ms.min(now_ms));
        marks.push(ProgressMark { since_ms, ..new });
        (now_ms - since_ms) / 1000
    };
    let entries = Collection::from_item(item.view().value, item.tree());
    let (length, backlog) = match item.item_type() {
        ItemType::Stream => measure_stream(&Stream::of(entries), &mut undrained_secs),
        ItemType::SortedSet => {
            measure_sorted_set(&SortedSet::of(entries), now_ms, &mut undrained_secs)
        }
        _ => measure_list(&List::of(entries), &mut undrained_secs),
    };
    let key = Bytes::copy_from_slice(item.key());
    // The cast is safe because the internal databases have no queues.
    QueueMeasurement { item_type: item.item_type(), db: db as u8, key, length, backlog }
}

fn measure_list(list: &List, undrained_secs: impl FnOnce(ProgressMark) -> u64) -> (usize, Backlog) {
    let count = list.len();
    let end = |rank| fingerprint(list.at(rank).unwrap_or_default());
    let ends = [end(0), end(count.saturating_sub(1))];
    let undrained_secs = undrained_secs(ProgressMark { count, ends, ..ProgressMark::default() });
    (count, Backlog { waiting: count as u64, undrained_secs, ..Backlog::default() })
}

fn measure_sorted_set(
    set: &SortedSet,
    now_ms: u64,
    undrained_secs: impl FnOnce(ProgressMark) -> u64,
) -> (usize, Backlog) {
    let count = set.len();
    let (first, score) = set.at(0).unwrap_or_default();

    // Treat the scores as times if the lowest is within a factor of two of the current time in one
    // of the known units.
    let mut times = TIME_SCALES.iter().map(|scale| now_ms as f64 * scale);
    let now = times.find(|now| (now / 2.0..now * 2.0).contains(&score));
    let waiting = now.map_or(count, |now| set.count_below_score(now, true)) as u64;
    let mark = ProgressMark {
        count,
        ends: [fingerprint(first) ^ score.to_bits(); 2],
        ..ProgressMark::default()
    };
    let undrained_secs = if waiting == 0 { 0 } else { undrained_secs(mark) };
    (count, Backlog { waiting, undrained_secs, ..Backlog::default() })
}

/// Measures a stream by its slowest group, which is the one that has been stalled longest or, on a
/// tie, lags the most.
fn measure_stream(
    stream: &Stream,
    mut undrained_secs: impl FnMut(ProgressMark) -> u64,
) -> (usize, Backlog) {
    let groups = stream.groups().len() as u64;
    let per_group = stream.groups().take(MAX_GROUPS).map(|(name, group)| {
        let lag = group.last_id.next().map_or(0, |next| stream.len() - stream.count_below(next));
        let count = stream.pending_count(&group, None);
        let place = group.last_id.ms ^ group.last_id.sequence.reverse_bits();
        let mark = ProgressMark { group: fingerprint(name), count, ends: [place; 2], since_ms: 0 };
        let waiting = (lag + count) as u64;
        (if waiting == 0 { 0 } else { undrained_secs(mark) }, waiting, count as u64, name)
    });
    let slowest = per_group.max().map(|(undrained_secs, waiting, pending, name)| {
        let group = Some(String::from_utf8_lossy(&name[..name.len().min(COMPARED_BYTES)]).into());
        Backlog { waiting, undrained_secs, groups, pending, group }
    });
    (stream.len(), slowest.unwrap_or_default())
}

fn fingerprint(bytes: &[u8]) -> u64 {
    let compared = bytes.len().min(COMPARED_BYTES);
    let start = xxh3_64_with_seed(&bytes[..compared], bytes.len() as u64);
    xxh3_64_with_seed(&bytes[bytes.len() - compared..], start)
}

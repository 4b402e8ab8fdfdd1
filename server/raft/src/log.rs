//! The Raft core's view of the log: the index at which each term begins in the log on disk, and an
//! in-memory cache of the newest entries.

use alloc::collections::VecDeque;
use alloc::vec::Vec;

use crate::interface::config::RestoredState;
use crate::interface::output::{DurableMark, Persist};
use crate::interface::types::{Body, Entry, HardState, Index, Payload, Position, Term};

/// The size added to each entry's payload size, so that empty entries also count against limits.
const ENTRY_OVERHEAD_BYTES: usize = 32;

/// The maximum size of the cache for entries that no peer currently needs. They let a new leader
/// catch up its peers without reading from disk. Keeping more would only evict other data from the
/// CPU cache.
const IDLE_CACHE_BYTES: u64 = 512 * 1024;

/// The cache's capacity is never shrunk below what this many entries need.
const MIN_CACHE_ENTRIES: usize = 1024;

/// A cached entry. `end` is the cumulative size of all entries up to and including this one, so the
/// size of any range takes one subtraction.
#[derive(Clone, Debug)]
struct Cached<P> {
    entry: Entry<P>,
    end: u64,
}

/// A batch that has been handed to the driver but is not durable yet.
#[derive(Clone, Debug)]
struct Batch {
    mark: DurableMark,
    /// The first index that the batch writes. Entries of earlier batches are replaced from this
    /// index on.
    first: Index,
    /// Whether a snapshot has replaced the log since the batch was created.
    is_obsolete: bool,
}

/// Tracks the terms, the durability and the newest entries of the replicated log.
#[derive(Clone, Debug)]
pub(crate) struct Log<P> {
    /// The position just before the oldest entry that is still available.
    base: Position,
    /// The first index and the term of each run of same-term entries after `base`.
    spans: Vec<(Index, Term)>,
    last: Position,
    /// The newest entries, up to `last`. This includes every entry that is not yet both applied and
    /// durable.
    cache: VecDeque<Cached<P>>,
    /// The cumulative size (`Cached::end`) of the entries that precede the cache.
    cache_begin: u64,
    cache_limit: u64,
    /// The last index that was handed to the driver to be written.
    persisted: Index,
    /// The index up to which the log on disk is known to be durable and to match this log.
    durable: Index,
    batches: VecDeque<Batch>,
}

/// Returns the size that an entry counts against windows and limits.
pub(crate) fn entry_bytes<P: Payload>(entry: &Entry<P>) -> usize {
    ENTRY_OVERHEAD_BYTES
        + match &entry.body {
            Body::Noop => 0,
            Body::Command(payload) => payload.size(),
            Body::Membership(membership) => membership
                .members
                .values()
                .map(|member| ENTRY_OVERHEAD_BYTES + member.info.len())
                .sum(),
        }
}

impl<P: Payload> Log<P> {
    /// Builds the log from the state found on disk. The log in `restored` must connect to its
    /// snapshot (see [`RestoredState::discard_unconnected`]).
    pub(crate) fn restore(restored: &mut RestoredState<P>, cache_limit: usize) -> Self {
        let snapshot = Position { index: restored.snapshot.index, term: restored.snapshot.term };
        // The disk does not record the term of the entry before the first one. Unless the snapshot
        // supplies that term, the first entry becomes the base, and cannot be sent to peers.
        let base = match restored.spans.first() {
            Some(&(1, _)) => Position::default(),
            Some(&(index, term)) if index <= snapshot.index => Position { index, term },
            _ => snapshot,
        };

        // Rebuild the runs between the base and the snapshot. `append` adds the later ones below.
        let mut spans: Vec<(Index, Term)> = Vec::new();
        for &(index, term) in &restored.spans {
            if index > snapshot.index {
                break;
            }
            if index <= base.index + 1 {
                spans.clear();
            }
            spans.push((index.max(base.index + 1), term));
        }
        spans.retain(|&(index, _)| index <= snapshot.index);
        let mut log = Log {
            base,
            spans,
            last: snapshot,
            cache: VecDeque::with_capacity(restored.entries.len()),
            cache_begin: 0,
            cache_limit: cache_limit as u64,
            persisted: 0,
            durable: 0,
            batches: VecDeque::new(),
        };
        for entry in restored.entries.drain(..) {
            log.append(entry);
        }
        log.persisted = log.last.index;
        log.durable = log.last.index;
        log
    }

    pub(crate) fn base(&self) -> Position {
        self.base
    }

    pub(crate) fn last(&self) -> Position {
        self.last
    }

    pub(crate) fn persisted(&self) -> Index {
        self.persisted
    }

    pub(crate) fn durable(&self) -> Index {
        self.durable
    }

    /// Returns the index of the oldest entry in memory.
    pub(crate) fn cache_first(&self) -> Index {
        self.last.index + 1 - self.cache.len() as u64
    }

    /// Returns the term of the entry at `index`, or `None` if `index` is outside the log.
    pub(crate) fn term_at(&self, index: Index) -> Option<Term> {
        if index == self.last.index {
            return Some(self.last.term);
        }
        if index > self.last.index || index < self.base.index {
            return None;
        }
        if index == self.base.index {
            return Some(self.base.term);
        }
        let span = self.spans.partition_point(|&(first, _)| first <= index);
        span.checked_sub(1).map(|span| self.spans[span].1)
    }

    /// Appends an entry after the last one.
    pub(crate) fn append(&mut self, entry: Entry<P>) {
        assert_eq!(entry.index, self.last.index + 1, "the log has no gaps");
        assert!(entry.term >= self.last.term, "terms never go back along the log");
        if self.spans.last().is_none_or(|&(_, term)| term != entry.term) {
            self.spans.push((entry.index, entry.term));
        }
        self.last = Position { index: entry.index, term: entry.term };
        let end = self.end() + entry_bytes(&entry) as u64;
        self.cache.push_back(Cached { entry, end });
    }

    /// Removes all entries from `from` on. They must not be applied yet.
    pub(crate) fn truncate(&mut self, from: Index) {
        assert!(from > self.base.index && from >= self.cache_first());
        let keep = from.saturating_sub(self.cache_first());
        let before = Position { index: from - 1, term: self.term_at(from - 1).unwrap_or(0) };
        self.cache.truncate(usize::try_from(keep).unwrap_or(usize::MAX));
        while self.spans.last().is_some_and(|&(first, _)| first >= from) {
            self.spans.pop();
        }
        self.last = before;
        self.persisted = self.persisted.min(before.index);
        self.durable = self.durable.min(before.index);
    }

    /// Replaces the whole log by a durable snapshot that ends at `position`.
    pub(crate) fn reset(&mut self, position: Position) {
        self.cache_begin = self.end();
        self.cache.clear();
        self.spans.clear();
        self.base = position;
        self.last = position;
        self.persisted = position.index;
        self.durable = position.index;
        for batch in &mut self.batches {
            batch.is_obsolete = true;
        }
    }

    /// Records that the log on disk now begins at `first`, which must be within the log.
    pub(crate) fn compact(&mut self, first: Index) {
        let Some(term) = self.term_at(first - 1) else { return };
        self.base = Position { index: first - 1, term };

        // Drop the runs before the one that contains `first`, and make that run start at `first`.
        let keep_from = self.spans.partition_point(|&(begin, _)| begin <= first);
        if keep_from > 0 {
            self.spans.drain(..keep_from - 1);
            self.spans[0].0 = first;
        }
        self.spans.retain(|&(begin, _)| begin <= self.last.index);
        let gone = self.cache.iter().take_while(|cached| cached.entry.index < first).count();
        self.drop_oldest(gone);
    }

    /// Returns the highest index up to `index` whose term is at most `term`. Later entries cannot
    /// match a log that has `term` at `index` (paper, end of section 5.3).
    pub(crate) fn last_possible_match(&self, index: Index, term: Term) -> Index {
        if index <= self.base.index {
            return index;
        }
        let mut end = self.last.index;
        for &(first, span_term) in self.spans.iter().rev() {
            if span_term <= term && first <= index {
                return end.min(index);
            }
            end = first - 1;
        }
        if self.base.term <= term { self.base.index } else { self.base.index.saturating_sub(1) }
    }

    /// Returns the total size of the entries `from ..= last`. Entries that are not in memory count
    /// as 0.
    pub(crate) fn bytes_from(&self, from: Index) -> usize {
        let skipped = from.saturating_sub(self.cache_first());
        let begin = match usize::try_from(skipped).ok().and_then(|skipped| skipped.checked_sub(1)) {
            None => self.cache_begin,
            Some(before) => self.cache.get(before).map_or_else(|| self.end(), |cached| cached.end),
        };
        (self.end() - begin) as usize
    }

    /// Returns the entries starting at `from` that fit in `max_bytes`, but at least one, and their
    /// total size. Returns no entries if `from` is not in memory.
    pub(crate) fn entries(&self, from: Index, max_bytes: usize) -> (Vec<Entry<P>>, usize) {
        let Some(skip) = from.checked_sub(self.cache_first()).map(|skip| skip as usize) else {
            return (Vec::new(), 0);
        };
        if skip >= self.cache.len() {
            return (Vec::new(), 0);
        }
        let begin = if skip == 0 { self.cache_begin } else { self.cache[skip - 1].end };
        let limit = begin.saturating_add(max_bytes as u64);
        // All entries usually fit, in which case the binary search is skipped.
        let end = if self.end() <= limit {
            self.cache.len()
        } else {
            self.cache.partition_point(|cached| cached.end <= limit).max(skip + 1)
        };
        let entries = self.cache.range(skip..end).map(|cached| cached.entry.clone()).collect();
        (entries, (self.cache[end - 1].end - begin) as usize)
    }

    /// Appends the entries `from ..= to` to `out`. They must be in memory.
    pub(crate) fn copy(&self, from: Index, to: Index, out: &mut Vec<Entry<P>>) {
        if from > to {
            return;
        }
        let skip = (from - self.cache_first()) as usize;
        let count = (to + 1 - from) as usize;
        out.extend(self.cache.range(skip..skip + count).map(|cached| cached.entry.clone()));
    }

    /// Returns whether any entries have not been handed to the driver to be written.
    pub(crate) fn has_unpersisted(&self) -> bool {
        self.persisted < self.last.index
    }

    /// Returns all entries that have not been handed to the driver yet as one batch, and tracks the
    /// batch until it is synced.
    pub(crate) fn take_batch(&mut self, hard: HardState, hard_changed: bool) -> Persist<P> {
        let first = self.persisted + 1;
        let mut entries = Vec::with_capacity((self.last.index - self.persisted) as usize);
        self.copy(first, self.last.index, &mut entries);
        self.persisted = self.last.index;
        let mark = DurableMark { hard_state: hard, index: self.last.index, term: self.last.term };
        self.batches.push_back(Batch { mark, first, is_obsolete: false });
        Persist { hard_state: hard_changed.then_some(hard), entries, commit: 0, mark }
    }

    /// Records that the disk is durable up to `mark`. Returns `false` if no batch in flight has
    /// this mark.
    ///
    /// A mark identifies its batch uniquely. Between two batches, either the term or vote changes,
    /// or the log grows. The log is truncated at most once per term, so it cannot return to an
    /// earlier mark.
    ///
    /// If a later batch in flight overwrites some of this batch's entries, those entries do not
    /// count as durable yet. This holds even if their replacements have the same index and term.
    pub(crate) fn synced(&mut self, mark: &DurableMark) -> bool {
        let Some(at) = self.batches.iter().position(|batch| batch.mark == *mark) else {
            return false;
        };
        let void = self.batches[at].is_obsolete;
        self.batches.drain(..=at);
        if !void {
            let replaced =
                self.batches.iter().filter(|batch| !batch.is_obsolete).map(|batch| batch.first);
            let intact = replaced.map(|first| first - 1).min().unwrap_or(Index::MAX);
            self.durable = self.durable.max(mark.index.min(self.persisted).min(intact));
        }
        true
    }

    /// Evicts the oldest entries while the cache exceeds its limit. Entries that are not durable or
    /// come after `applied` are never evicted. No peer needs the entries up to `supplied`, so the
    /// lower `IDLE_CACHE_BYTES` limit applies to them.
    pub(crate) fn trim_cache(&mut self, applied: Index, supplied: Index) {
        let evictable = applied.min(self.durable);
        let end = self.end();
        let mut begin = self.cache_begin;
        let is_surplus = |cached: &&Cached<P>| {
            let index = cached.entry.index;
            let limit =
                self.cache_limit.min(if index > supplied { u64::MAX } else { IDLE_CACHE_BYTES });
            // The difference is the size of this entry and all later ones.
            end - core::mem::replace(&mut begin, cached.end) > limit && index <= evictable
        };
        let surplus = self.cache.iter().take_while(is_surplus).count();
        self.drop_oldest(surplus);
    }

    /// Returns the entry at `index`, if it is in memory.
    pub(crate) fn cached(&self, index: Index) -> Option<&Entry<P>> {
        let at = usize::try_from(index.checked_sub(self.cache_first())?).ok()?;
        self.cache.get(at).map(|cached| &cached.entry)
    }

    /// Returns the last entry, if it is in memory.
    pub(crate) fn newest(&self) -> Option<&Entry<P>> {
        self.cache.back().map(|cached| &cached.entry)
    }

    /// Returns the newest command in memory. All unapplied entries are in memory.
    pub(crate) fn newest_command(&self) -> Option<&P> {
        self.cache.iter().rev().find_map(|cached| match &cached.entry.body {
            Body::Command(payload) => Some(payload),
            Body::Noop | Body::Membership(_) => None,
        })
    }

    /// Returns the commands in memory after `index`, oldest first.
    pub(crate) fn commands_after(&self, index: Index) -> impl Iterator<Item = &P> {
        let first = self.cache.partition_point(|cached| cached.entry.index <= index);
        self.cache.range(first..).filter_map(|cached| match &cached.entry.body {
            Body::Command(payload) => Some(payload),
            Body::Noop | Body::Membership(_) => None,
        })
    }

    /// Evicts the oldest `count` entries, and releases any excess capacity left over from a burst.
    fn drop_oldest(&mut self, count: usize) {
        if let Some(last) = self.cache.drain(..count).next_back() {
            self.cache_begin = last.end;
        }
        let needed = self.cache.len().max(MIN_CACHE_ENTRIES);
        if self.cache.capacity() > 4 * needed {
            self.cache.shrink_to(2 * needed);
        }
    }

    /// Returns the cumulative size (`Cached::end`) of all entries up to the last one.
    fn end(&self) -> u64 {
        self.cache.back().map_or(self.cache_begin, |cached| cached.end)
    }

    /// Checks the log's internal consistency. Used by the `invariants` module.
    #[cfg(any(test, feature = "invariants"))]
    pub(crate) fn check(&self) -> Result<(), &'static str> {
        let ascending = |pair: &[(Index, Term)]| pair[0].0 < pair[1].0 && pair[0].1 < pair[1].1;
        if !self.spans.windows(2).all(ascending) {
            return Err("the terms of the log do not ascend");
        }
        if self.spans.first().is_some_and(|&(first, _)| first != self.base.index + 1) {
            return Err("the first run does not begin behind the base");
        }
        if self.spans.last().map_or(self.base.term, |&(_, term)| term) != self.last.term {
            return Err("the last run is not of the last term");
        }
        if self.cache_first() <= self.base.index {
            return Err("the cache holds entries from before the base");
        }
        if self.cache.front().is_some_and(|cached| cached.entry.index != self.cache_first())
            || self.cache.back().is_some_and(|cached| cached.entry.index != self.last.index)
        {
            return Err("the cache is not the end of the log");
        }
        if self.durable > self.persisted || self.persisted > self.last.index {
            return Err("more is durable than was written");
        }
        if self.cache_first() > self.durable + 1 {
            return Err("an entry left the cache before it was durable");
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use alloc::vec::Vec;

    use proptest::prelude::*;

    use super::{Log, Position};
    use crate::interface::config::RestoredState;
    use crate::interface::output::Persist;
    use crate::interface::types::{
        Body, Entry, HardState, Index, Membership, Payload, SnapshotMeta, Term,
    };

    #[derive(Clone, PartialEq, Eq, Debug)]
    struct Sized(usize);

    impl Payload for Sized {
        fn size(&self) -> usize {
            self.0
        }
    }

    #[derive(Clone, Copy, Debug)]
    enum Step {
        Append {
            new_term: bool,
            size: usize,
        },
        /// Truncates the log, keeping this percentage of the unapplied entries.
        Truncate(u64),
        Apply(u64),
        Write,
        Sync,
        Compact(u64),
        Trim,
    }

    fn step() -> impl Strategy<Value = Step> {
        prop_oneof![
            8 => (prop::bool::weighted(0.3), 0_usize..50)
                .prop_map(|(new_term, size)| Step::Append { new_term, size }),
            1 => (0_u64..100).prop_map(Step::Truncate),
            2 => (0_u64..100).prop_map(Step::Apply),
            3 => Just(Step::Write),
            2 => Just(Step::Sync),
            1 => (0_u64..100).prop_map(Step::Compact),
            1 => Just(Step::Trim),
        ]
    }

    /// A `Log` together with a simple reference model of its expected contents.
    struct Twin {
        log: Log<Sized>,
        all: Vec<Entry<Sized>>,
        disk: Vec<Entry<Sized>>,
        writing: Vec<Persist<Sized>>,
        term: Term,
        applied: Index,
    }

    impl Twin {
        fn new() -> Self {
            let meta = SnapshotMeta { index: 0, term: 0, membership: Membership::default() };
            let mut restored = RestoredState {
                hard_state: HardState::default(),
                snapshot: meta,
                spans: Vec::new(),
                memberships: Vec::new(),
                entries: Vec::new(),
                commit: 0,
                floor: None,
            };
            Twin {
                log: Log::restore(&mut restored, 300),
                all: Vec::new(),
                disk: Vec::new(),
                writing: Vec::new(),
                term: 1,
                applied: 0,
            }
        }

        fn share(&self, from: Index, percent: u64) -> Index {
            from + (self.log.last().index - from) * percent / 100
        }

        fn take(&mut self, step: Step) {
            match step {
                Step::Append { new_term, size } => {
                    self.term += u64::from(new_term);
                    let index = self.log.last().index + 1;
                    let entry = Entry { index, term: self.term, body: Body::Command(Sized(size)) };
                    self.all.push(entry.clone());
                    self.log.append(entry);
                }
                Step::Truncate(percent) => {
                    let from = self.share(self.applied, percent) + 1;
                    if from <= self.log.last().index {
                        // Only a leader of a later term truncates.
                        self.term += 1;
                        self.log.truncate(from);
                        self.all.truncate(from as usize - 1);
                    }
                }
                Step::Apply(percent) => self.applied = self.share(self.applied, percent),
                Step::Write => {
                    if self.log.has_unpersisted() {
                        let hard = HardState { term: self.term, vote: None };
                        self.writing.push(self.log.take_batch(hard, false));
                    }
                }
                Step::Sync => {
                    if !self.writing.is_empty() {
                        let batch = self.writing.remove(0);
                        if let Some(first) = batch.entries.first() {
                            self.disk.truncate(first.index as usize - 1);
                        }
                        self.disk.extend(batch.entries);
                        assert!(self.log.synced(&batch.mark));
                    }
                }
                Step::Compact(percent) => {
                    let base = self.log.base().index;
                    let limit = self.applied.min(self.log.durable());
                    let first = base + (limit.saturating_sub(base)) * percent / 100 + 1;
                    if first > base + 1 {
                        self.log.compact(first);
                    }
                }
                Step::Trim => self.log.trim_cache(self.applied, 0),
            }
        }

        fn compare(&self) {
            assert_eq!(self.log.check(), Ok(()));
            let at = |index: Index| index.checked_sub(1).and_then(|i| self.all.get(i as usize));
            let term = |index| if index == 0 { Some(0) } else { at(index).map(|entry| entry.term) };
            let base = self.log.base().index;
            let last = self.all.len() as Index;
            assert_eq!(self.log.last(), Position { index: last, term: term(last).unwrap() });
            for index in 0..last + 2 {
                let expected = if index < base { None } else { term(index) };
                assert_eq!(self.log.term_at(index), expected, "term at {index}");
            }
            for index in self.log.cache_first()..=last {
                for limit in [0, 40, 100, 1000] {
                    let (entries, bytes) = self.log.entries(index, limit);
                    assert_eq!(entries, self.all[index as usize - 1..][..entries.len()]);
                    let sizes = entries.iter().map(super::entry_bytes);
                    assert_eq!(bytes, sizes.clone().sum::<usize>());
                    assert!(entries.len() == 1 || bytes <= limit);
                    let next = self.all.get(index as usize - 1 + entries.len());
                    assert!(next.is_none_or(|next| bytes + super::entry_bytes(next) > limit));
                }
                let rest = self.all[index as usize - 1..].iter().map(super::entry_bytes);
                assert_eq!(self.log.bytes_from(index), rest.sum::<usize>());
                for limit in 0..=self.term {
                    let found = self.log.last_possible_match(index, limit);
                    let fits = |i: &Index| term(*i).is_some_and(|term| term <= limit);
                    let expected = (base..=index).rev().find(fits);
                    assert_eq!(found, expected.unwrap_or(base.saturating_sub(1)));
                }
            }
            let same = self.all.iter().zip(&self.disk).take_while(|(a, b)| a == b).count();
            assert!(self.log.durable() <= same as Index, "not everything is on the disk");
            if self.writing.is_empty() && !self.log.has_unpersisted() {
                assert_eq!(self.log.durable(), last);
            }
        }
    }

    proptest! {
        #![proptest_config(ProptestConfig::with_cases(150))]
        #[test]
        fn log_matches_a_vec_model(steps in prop::collection::vec(step(), 0..60)) {
            let mut twin = Twin::new();
            for step in steps {
                twin.take(step);
                twin.compare();
            }
        }
    }
}

//! Collects the candidates for one choice of eviction victims. `Eviction::choose_victims` ranks
//! them and evicts some of the lowest.
//!
//! The search normally skips a random seven eighths of the items. If it examined every item in
//! turn, it would reach each new key after a fixed number of writes, and could evict it then. A key
//! that is first read later than that would always miss. Skipping gives some of these keys more
//! time.
//!
//! Nothing is skipped if there are few items, if a large part of them must be evicted, or if the
//! previous search found no candidate. Only a search that skips nothing can show that nothing is
//! left to evict.

use std::collections::BTreeSet;

use model::settings::EvictionOrder;

use super::Eviction;
use super::rank::{key_deadline_ms, rank};
use crate::keystore::dataset::Dataset;
use crate::keystore::items::{Due, ItemRef, SUBTABLES, hash};

/// The maximum number of items that a search examines. That takes about a millisecond.
const MAX_EXAMINED: usize = 16 * 1024;

/// The minimum number of candidates in a sample. A few large items can account for all the wanted
/// memory, but say little about which ranks are low.
const MIN_CANDIDATES: usize = 64;

/// A search skips nothing if the policy applies to fewer items than this.
const MIN_ITEMS_TO_SKIP: u64 = 256;

/// A search skips nothing if it must free more than `1 / MIN_PARTS_TO_SKIP` of the evictable
/// memory. A search that skips examines only an eighth of the items, and only about a quarter of
/// that sample can become victims, which might not free enough.
const MIN_PARTS_TO_SKIP: u64 = 64;

/// On average, a search skips this many items for each one that it examines.
const SKIPPED_PER_EXAMINED: usize = 7;

/// A search of the table examines about this many items between two skips.
const RUN_ITEMS: u64 = 4;

/// The limit on the average skip in the deadline index. Skipping this many deadlines takes about as
/// long as examining an item.
const MAX_SKIPPED_DEADLINES: u64 = 4096;

/// If fewer than one in this many items has a deadline, a `volatile` policy searches the index of
/// deadlines instead of the table.
const RARE_DEADLINE_RATIO: u64 = 8;

/// A pseudo-random generator that is deterministic, as the simulator requires.
#[derive(Clone, Copy, Default)]
pub(super) struct Random(u64);

impl Random {
    fn draw(&mut self) -> u64 {
        self.0 = self.0.wrapping_add(1);
        hash::chained(&self.0.to_le_bytes(), 0)
    }

    /// Returns a random number in `0..end`.
    pub(super) fn below(&mut self, end: usize) -> usize {
        ((u128::from(self.draw()) * end as u128) >> u64::BITS) as usize
    }
}

/// The state that one search passes on to the next.
#[derive(Clone, Copy, Default)]
pub(super) struct Cursor {
    subtable: usize,
    due: Due,
    /// The position in the index of the evictable databases.
    hash: u64,
    /// The average memory of the previous search's candidates, or `None` if it found none.
    average_bytes: Option<u64>,
    pub(super) random: Random,
}

/// An item that may be evicted.
pub(super) struct Candidate<'a> {
    /// The rank, then the index of the entry that stored the item, then its cas token, which orders
    /// the writes within an entry.
    pub(super) sort_key: (u64, u64, u64),
    pub(super) hash: u64,
    pub(super) bytes: u64,
    pub(super) item: ItemRef<'a>,
}

/// The result of a search.
#[derive(Default)]
pub(super) struct Sample<'a> {
    pub(super) candidates: Vec<Candidate<'a>>,
    /// The number of examined items, including those that are not candidates.
    pub(super) examined: usize,
    /// Whether the search examined every item that the policy covers.
    pub(super) is_exhaustive: bool,
    /// Whether the search reached the end of the table or the index without skipping.
    pub(super) has_wrapped: bool,
    pub(super) cursor: Cursor,
}

/// Collects candidates until their memory reaches `wanted_bytes`, with the aim of freeing
/// `needed_bytes`. `protected_key` is never a candidate.
pub(super) fn collect<'a>(
    data: &'a Dataset,
    eviction: &Eviction,
    order: EvictionOrder,
    needed_bytes: u64,
    wanted_bytes: u64,
    protected_key: &[u8],
) -> Sample<'a> {
    let sample = Sample { cursor: eviction.cursor, ..Sample::default() };
    let mut search =
        Search { data, eviction, order, protected_key, wanted_bytes, bytes: 0, sample };
    let covered = eviction.evictable_items(data);

    // `average_bytes` is `Some` only if the search may skip items. The `skim_` methods skip, and
    // the `scan_` methods do not.
    let average_bytes = eviction.cursor.average_bytes.filter(|bytes| {
        covered >= MIN_ITEMS_TO_SKIP
            && covered.saturating_mul(*bytes) / MIN_PARTS_TO_SKIP >= needed_bytes
    });
    let sums = &data.keyspace.sums;
    let deadlines: u64 = sums.in_use().map(|db| sums.size(db).expiring).sum();
    let uses_deadlines = eviction.limits.policy.is_volatile()
        && deadlines.saturating_mul(RARE_DEADLINE_RATIO) < data.keyspace.len();
    let subset = data.keyspace.table.subset();
    let subset = subset.filter(|hashes| !uses_deadlines || (hashes.len() as u64) < deadlines);
    match (subset, uses_deadlines, average_bytes) {
        (Some(hashes), ..) => search.walk_subset(hashes, average_bytes.is_some()),
        (None, false, None) => search.scan_table(),
        (None, false, Some(_)) => search.skim_table(),
        (None, true, None) => search.scan_deadlines(),
        (None, true, Some(average_bytes)) => search.skim_deadlines(deadlines, average_bytes),
    }
    let Search { mut sample, bytes, .. } = search;
    sample.cursor.average_bytes = bytes.checked_div(sample.candidates.len() as u64);
    sample
}

struct Search<'a, 'b> {
    data: &'a Dataset,
    eviction: &'b Eviction,
    order: EvictionOrder,
    protected_key: &'b [u8],
    wanted_bytes: u64,
    /// The total memory of the candidates found so far.
    bytes: u64,
    sample: Sample<'a>,
}

impl<'a> Search<'a, '_> {
    fn is_complete(&self) -> bool {
        (self.bytes >= self.wanted_bytes && self.sample.candidates.len() >= MIN_CANDIDATES)
            || self.sample.examined >= MAX_EXAMINED.min(self.data.budget.slots / 2)
    }

    /// Examines every item in consecutive subtables, starting at the cursor.
    fn scan_table(&mut self) {
        let mut passed = 0;
        while passed < SUBTABLES && !self.is_complete() {
            let first = self.sample.cursor.subtable;
            let (subtables, items) = self.data.keyspace.table.next_items(first);
            passed += subtables;
            if passed <= SUBTABLES {
                items.for_each(|item| self.examine(item));
                self.sample.cursor.subtable = (first + subtables) % SUBTABLES;
                self.sample.has_wrapped |= self.sample.cursor.subtable == 0;
            }
        }
        self.sample.is_exhaustive = passed >= SUBTABLES;
    }

    /// Examines short runs of subtables with random gaps between them, for at most one round.
    fn skim_table(&mut self) {
        let keyspace = &self.data.keyspace;
        let run_subtables = (RUN_ITEMS * SUBTABLES as u64).div_ceil(keyspace.len().max(1)) as usize;
        let mut position = self.sample.cursor.subtable;
        let round_end = position + SUBTABLES;
        while position < round_end && !self.is_complete() {
            let run_end = round_end.min(position + run_subtables);
            while position < run_end {
                let (subtables, items) = keyspace.table.next_items(position % SUBTABLES);
                position += subtables;
                if position <= run_end {
                    items.for_each(|item| self.examine(item));
                }
            }
            let max_gap = 2 * SKIPPED_PER_EXAMINED * run_subtables;
            position = run_end + self.sample.cursor.random.below(max_gap + 1);
        }
        self.sample.cursor.subtable = position % SUBTABLES;
    }

    /// Examines every item in deadline order, starting at the cursor.
    fn scan_deadlines(&mut self) {
        let deadlines = &self.data.indexes.deadlines;
        let first = Due::first_after(self.data.keyspace.clock_ms());
        let start = self.sample.cursor.due.max(first);
        let earlier = deadlines.starting_at(first).take_while(|due| *due < start);
        for due in deadlines.starting_at(start).chain(earlier) {
            self.sample.has_wrapped |= due < start;
            if self.eviction.chosen.contains_key(&due.hash) {
                continue;
            }
            if self.is_complete() {
                self.sample.cursor.due = due;
                return;
            }
            self.examine_due(due);
        }
        self.sample.is_exhaustive = true;
    }

    /// Examines single items from all over the index of deadlines, for at most one round. Neighbors
    /// in the index were usually stored at the same time, so they would not be a fair sample.
    fn skim_deadlines(&mut self, deadline_count: u64, average_bytes: u64) {
        let wanted_items = (self.wanted_bytes / average_bytes.max(1)).max(MIN_CANDIDATES as u64);
        let stride = (deadline_count / wanted_items).min(MAX_SKIPPED_DEADLINES) as usize;
        let max_gap = 2 * stride.max(SKIPPED_PER_EXAMINED);
        let first = Due::first_after(self.data.keyspace.clock_ms());
        let start = self.sample.cursor.due.max(first);

        // Go from the cursor to the end of the index, then wrap around and stop at the cursor.
        for (mut position, end) in [(start, None), (first, Some(start))] {
            // After the first step, `position` is the item that was just examined.
            let mut min_step = 0;
            while !self.is_complete() {
                let step = min_step + self.sample.cursor.random.below(max_gap + 1);
                let next = self.data.indexes.deadlines.nth_from(position, step);
                let Some(due) = next.filter(|due| end.is_none_or(|end| *due < end)) else { break };
                self.examine_due(due);
                self.sample.cursor.due = due;
                position = due;
                min_step = 1;
            }
        }
    }

    /// Examines the items in the index of the evictable databases, for at most one round. The order
    /// of their hashes is as good as random.
    fn walk_subset(&mut self, hashes: &BTreeSet<u64>, skips: bool) {
        let start = self.sample.cursor.hash;
        let mut round = hashes.range(start..).chain(hashes.range(..start));
        let max_gap = if skips { 2 * SKIPPED_PER_EXAMINED } else { 0 };
        while let Some(&hash) = round.nth(self.sample.cursor.random.below(max_gap + 1)) {
            self.sample.has_wrapped |= !skips && hash < start;
            if self.is_complete() {
                self.sample.cursor.hash = hash;
                return;
            }
            if let Some(item) = self.data.keyspace.table.get_by_hash(hash) {
                self.examine(item);
            }
        }
        self.sample.is_exhaustive = !skips;
    }

    fn examine_due(&mut self, due: Due) {
        if let Some(item) = due.item_in(&self.data.keyspace.table) {
            self.examine(item);
        }
    }

    /// Counts `item` as examined, and adds it to the candidates if it may be evicted.
    fn examine(&mut self, item: ItemRef<'a>) {
        let keyspace = &self.data.keyspace;
        self.sample.examined += 1;
        if self.eviction.limits.policy.is_volatile() && key_deadline_ms(item) == 0 {
            return;
        }
        let db = keyspace.table.db_of(item);
        if !self.eviction.limits.databases.contains(db) {
            return;
        }
        let hash = keyspace.table.hash_of(item);
        let is_candidate = keyspace.is_visible(item)
            && (db, item.key()) != (0, self.protected_key)
            && item.view_in(db).is_evictable()
            && !keyspace.is_foreign(db, item.key())
            && !self.eviction.chosen.contains_key(&hash);
        if is_candidate {
            let rank = rank(self.order, item, keyspace.now_ms(), self.sample.cursor.random.draw());
            let sort_key = (rank, item.index(), item.view().cas);
            let bytes = item.memory_bytes();
            self.sample.candidates.push(Candidate { sort_key, hash, bytes, item });
            self.bytes += bytes;
        }
    }
}

//! Running totals (*sums*) of the live items, per database and per *step* (the half second in which
//! an item expires). With these sums, expiring or flushing any number of items takes a single
//! subtraction (see `expiry`).
//!
//! If deadlines are spread over weeks, each item has a step to itself, and the step's sums would
//! take more memory than the item. Sums are therefore kept only for the earliest steps. The
//! *frontier* is the position in deadline order where they end. As time passes, the frontier
//! advances, and the items that it passes are added to the sums of their steps.
//!
//! **Invariants.**
//!
//! - The steps' sums count exactly the live items whose [`Due`] is before the frontier.
//! - Steps that have ended are expired before any item is added. Adding an item may exceed the
//!   limit on steps and drop the latest ones, which must not happen to a step that has ended.

use std::collections::BTreeMap;

use model::item::{EXPIRY_STEP_MS, step_of};
use model::transaction::Size;

use super::databases::{DatabaseId, PerDatabase};
use super::due::Due;
use super::item_ref::ItemRef;

/// The maximum number of steps with sums. They take about a megabyte and cover more than two hours.
const MAX_STEPS: usize = 16 * 1024;

/// Totals over a set of items.
#[derive(Clone, Copy, PartialEq, Eq, Default, Debug)]
pub struct Sum {
    /// The number of items.
    pub items: u64,
    /// The items' memory, as [`Keystore::memory_bytes`](crate::keystore::Keystore::memory_bytes)
    /// counts it.
    pub memory_bytes: u64,
    /// The wrapping sum of the items' hashes.
    pub contents: u64,
}

impl Sum {
    #[inline(always)]
    pub(crate) fn of(item: ItemRef<'_>) -> Self {
        Sum { items: 1, memory_bytes: item.memory_bytes(), contents: item.content_hash() }
    }

    /// Returns `memory_bytes`, or 0 if memory corruption has made it wrap below zero.
    pub(crate) fn clamped_memory_bytes(self) -> u64 {
        self.memory_bytes.cast_signed().max(0).cast_unsigned()
    }

    #[inline]
    pub(crate) fn add(&mut self, other: Sum) {
        self.items = self.items.wrapping_add(other.items);
        self.memory_bytes = self.memory_bytes.wrapping_add(other.memory_bytes);
        self.contents = self.contents.wrapping_add(other.contents);
    }

    /// Subtracts with wraparound. If memory corruption has changed an item, the sums become wrong,
    /// which the replicas notice when they compare digests.
    #[inline]
    pub(crate) fn subtract(&mut self, other: Sum) {
        self.items = self.items.wrapping_sub(other.items);
        self.memory_bytes = self.memory_bytes.wrapping_sub(other.memory_bytes);
        self.contents = self.contents.wrapping_sub(other.contents);
    }
}

/// The sums for each database and each step. The deadline 0 stands for items that never expire.
#[derive(Clone, Debug)]
pub(crate) struct Sums {
    databases: PerDatabase<DatabaseSums>,
    steps: BTreeMap<(u64, DatabaseId), Sum>,
    pub(crate) max_steps: usize,
    /// Items that are due at or after this point are not counted in `steps`. `None` if `steps`
    /// counts all expiring items.
    frontier: Option<Due>,
    /// The earliest step that has sums. If there is none, the step that contains the frontier.
    first_ms: Option<u64>,
}

#[derive(Clone, Copy, Default, Debug)]
struct DatabaseSums {
    all: Sum,
    /// The number of items that have a deadline.
    expiring: u64,
    /// The sum of the expiring items' steps, in milliseconds.
    step_total: u128,
}

impl DatabaseSums {
    #[inline]
    fn add(&mut self, step_ms: u64, sum: Sum) {
        self.all.add(sum);
        if step_ms != 0 {
            self.expiring += sum.items;
            self.step_total += u128::from(step_ms) * u128::from(sum.items);
        }
    }

    #[inline]
    fn subtract(&mut self, step_ms: u64, sum: Sum) {
        self.all.subtract(sum);
        if step_ms != 0 {
            self.expiring = self.expiring.saturating_sub(sum.items);
            let total = u128::from(step_ms) * u128::from(sum.items);
            self.step_total = self.step_total.saturating_sub(total);
        }
    }
}

impl Default for Sums {
    fn default() -> Self {
        let (databases, steps, frontier, first_ms) = Default::default();
        Sums { databases, steps, max_steps: MAX_STEPS, frontier, first_ms }
    }
}

impl Sums {
    #[inline]
    pub(crate) fn add(&mut self, db: DatabaseId, due: Due, sum: Sum) {
        self.databases.entry(db).add(step_of(due.ms), sum);
        if due.ms != 0 && self.is_before_frontier(due) {
            self.add_to_step(db, due, sum);
            self.trim();
        }
    }

    #[inline]
    pub(crate) fn subtract(&mut self, db: DatabaseId, due: Due, sum: Sum) {
        let step_ms = step_of(due.ms);
        self.databases.entry(db).subtract(step_ms, sum);
        if step_ms != 0
            && self.is_before_frontier(due)
            && let Some(step) = self.steps.get_mut(&(step_ms, db))
        {
            step.subtract(sum);
            if step.items == 0 {
                self.steps.remove(&(step_ms, db));
                self.update_first_ms();
            }
        }
    }

    #[inline]
    fn is_before_frontier(&self, due: Due) -> bool {
        self.frontier.is_none_or(|frontier| due < frontier)
    }

    /// Adds an item to its step's sums, but not to its database's. Call it when the frontier is
    /// about to pass the item.
    #[inline]
    pub(crate) fn add_to_step(&mut self, db: DatabaseId, due: Due, sum: Sum) {
        let step_ms = step_of(due.ms);
        self.steps.entry((step_ms, db)).or_default().add(sum);
        self.first_ms = Some(self.first_ms.map_or(step_ms, |first_ms| first_ms.min(step_ms)));
    }

    /// Returns the frontier if it must advance before the clock can reach `clock_ms`.
    #[inline]
    pub(crate) fn frontier_before(&self, clock_ms: u64) -> Option<Due> {
        self.frontier.filter(|frontier| step_of(frontier.ms) <= clock_ms)
    }

    /// Returns the frontier if it may advance because fewer than half of the allowed steps are in
    /// use.
    #[inline]
    pub(crate) fn advanceable_frontier(&self) -> Option<Due> {
        self.frontier.filter(|_| self.steps.len() < self.max_steps.div_ceil(2))
    }

    /// Sets the frontier once all items before it have been [added](Sums::add_to_step). `None`
    /// means that all expiring items have been added.
    pub(crate) fn advance_frontier(&mut self, frontier: Option<Due>) {
        self.frontier = frontier;
        self.update_first_ms();
    }

    /// Drops the last steps if there are too many.
    #[inline]
    fn trim(&mut self) {
        while self.steps.len() > self.max_steps
            && let Some((&(step_ms, _), _)) = self.steps.last_key_value()
        {
            self.retreat_to(step_ms);
        }
    }

    /// Moves the frontier back to the beginning of a step.
    #[cold]
    fn retreat_to(&mut self, step_ms: u64) {
        while let Some(last) = self.steps.last_entry().filter(|last| last.key().0 >= step_ms) {
            last.remove();
        }
        self.advance_frontier(Some(Due::first_after(
            (step_ms - 1) / EXPIRY_STEP_MS * EXPIRY_STEP_MS,
        )));
    }

    /// Returns a copy that supports only [size](Sums::size) queries.
    pub(crate) fn sizes_only(&self) -> Sums {
        Sums { databases: self.databases.clone(), ..Sums::default() }
    }

    /// Merges in the sums of a disjoint set of items.
    pub(crate) fn merge(&mut self, other: &Sums) {
        for (db, more) in other.databases.iter() {
            let DatabaseSums { all, expiring, step_total } = self.databases.entry(db);
            all.add(more.all);
            *expiring += more.expiring;
            *step_total += more.step_total;
        }
        other.steps.iter().for_each(|(step, sum)| self.steps.entry(*step).or_default().add(*sum));
        if let Some(frontier) = self.frontier.into_iter().chain(other.frontier).min() {
            self.retreat_to(step_of(frontier.ms));
        }
        self.trim();
        self.update_first_ms();
    }

    fn update_first_ms(&mut self) {
        let first_ms = self.steps.first_key_value().map(|((step_ms, _), _)| *step_ms);
        self.first_ms = first_ms.or(self.frontier.map(|frontier| step_of(frontier.ms)));
    }

    /// Subtracts and returns the earliest step and its sum, if that step has ended by `clock_ms`.
    /// The frontier must be [beyond](Sums::frontier_before) that time.
    #[inline]
    pub(crate) fn expire(&mut self, clock_ms: u64) -> Option<((u64, DatabaseId), Sum)> {
        self.first_ms.filter(|step_ms| *step_ms <= clock_ms)?;
        let ((step_ms, db), sum) = self.steps.pop_first()?;
        self.databases.entry(db).subtract(step_ms, sum);
        self.update_first_ms();
        Some(((step_ms, db), sum))
    }

    /// Reverses [`Sums::expire`].
    pub(crate) fn restore_step(&mut self, (step_ms, db): (u64, DatabaseId), sum: Sum) {
        self.databases.entry(db).add(step_ms, sum);
        self.steps.insert((step_ms, db), sum);
        self.update_first_ms();
    }

    /// Resets the sums of a database and returns their previous total.
    pub(crate) fn clear(&mut self, db: DatabaseId) -> Sum {
        let DatabaseSums { all, expiring, .. } = std::mem::take(self.databases.entry(db));
        if expiring > 0 {
            self.steps.retain(|(_, of), _| *of != db);
            self.update_first_ms();
        }
        all
    }

    /// Returns the earliest time at which an expiry can change the sums, or `None` if no item
    /// expires.
    #[inline]
    pub(crate) fn first_step_ms(&self) -> Option<u64> {
        self.first_ms
    }

    /// Returns the mean expiry step of a database's expiring items, or `None` if it has none.
    pub(crate) fn mean_step_ms(&self, db: DatabaseId) -> Option<u64> {
        let sums = self.databases.get(db)?;
        Some(sums.step_total.checked_div(sums.expiring.into())? as u64)
    }

    /// Iterates over the non-internal databases that have items.
    pub(crate) fn in_use(&self) -> impl Iterator<Item = DatabaseId> {
        let used = self.databases.iter().filter(|(db, it)| it.all.items > 0 && !db.is_internal());
        used.map(|(db, _)| db)
    }

    #[inline]
    pub(crate) fn size(&self, db: DatabaseId) -> Size {
        self.databases.get(db).map_or_else(Size::default, |it| Size {
            items: it.all.items,
            expiring: it.expiring,
            bytes: it.all.memory_bytes,
        })
    }
}

//! The sums over live items: of each database, and of those that expire in each step. With them, any
//! number of items expires or is flushed at once (see `expiry`).

use std::collections::BTreeMap;

use model::operation::ALL_DATABASES;
use model::transaction::Size;

use super::budget::Garbage;
use super::databases::DatabaseId;
use super::item::Item;

/// The sums over some items.
#[derive(Clone, Copy, PartialEq, Eq, Default, Debug)]
pub struct Sum {
    /// The number of items.
    pub items: u64,
    /// Their memory, as [`Keystore::memory_bytes`](crate::keystore::Keystore::memory_bytes) counts it.
    pub memory_bytes: u64,
    /// The wrapping sum of their hashes.
    pub contents: u64,
}

impl Sum {
    #[inline(always)]
    pub(crate) fn of(item: &Item) -> Self {
        Sum { items: 1, memory_bytes: item.memory_bytes(), contents: item.contents() }
    }

    #[inline]
    pub(crate) fn add(&mut self, other: Sum) {
        self.items = self.items.wrapping_add(other.items);
        self.memory_bytes = self.memory_bytes.wrapping_add(other.memory_bytes);
        self.contents = self.contents.wrapping_add(other.contents);
    }

    /// The subtraction wraps around. If a memory error has changed an item, the sums become wrong,
    /// and the replicas notice that when they compare their digests.
    #[inline]
    pub(crate) fn subtract(&mut self, other: Sum) {
        self.items = self.items.wrapping_sub(other.items);
        self.memory_bytes = self.memory_bytes.wrapping_sub(other.memory_bytes);
        self.contents = self.contents.wrapping_sub(other.contents);
    }
}

/// See the top of this file. Step 0 stands for items that never expire.
#[derive(Clone, Default, Debug)]
pub(crate) struct Sums {
    /// For each database: all items, and the number of those that expire.
    databases: [(Sum, u64); ALL_DATABASES],
    /// For each database: the items that expire, by their step.
    steps: [BTreeMap<u64, Sum>; ALL_DATABASES],
    /// For each database: the sum of the steps of its items, in milliseconds.
    step_totals: [u128; ALL_DATABASES],
    /// The first of all steps, and its database.
    first: Option<(u64, DatabaseId)>,
}

impl Sums {
    #[inline]
    pub(crate) fn add(&mut self, db: DatabaseId, step_ms: u64, sum: Sum) {
        let (all, expiring) = &mut self.databases[db.index()];
        all.add(sum);
        if step_ms != 0 {
            *expiring += sum.items;
            self.step_totals[db.index()] += u128::from(step_ms) * u128::from(sum.items);
            self.steps[db.index()].entry(step_ms).or_default().add(sum);
            if self.first.is_none_or(|(first_ms, _)| step_ms < first_ms) {
                self.first = Some((step_ms, db));
            }
        }
    }

    #[inline]
    pub(crate) fn subtract(&mut self, db: DatabaseId, step_ms: u64, sum: Sum) {
        let (all, expiring) = &mut self.databases[db.index()];
        all.subtract(sum);
        if step_ms != 0
            && let Some(step) = self.steps[db.index()].get_mut(&step_ms)
        {
            *expiring = expiring.saturating_sub(sum.items);
            let total = &mut self.step_totals[db.index()];
            *total = total.saturating_sub(u128::from(step_ms) * u128::from(sum.items));
            step.subtract(sum);
            if step.items == 0 {
                self.steps[db.index()].remove(&step_ms);
                if self.first == Some((step_ms, db)) {
                    self.find_first();
                }
            }
        }
    }

    /// A copy that knows only the [sizes](Sums::size).
    pub(crate) fn sizes_only(&self) -> Sums {
        Sums { databases: self.databases, ..Sums::default() }
    }

    /// Adds the sums of other items.
    pub(crate) fn merge(&mut self, other: Sums) {
        for ((all, expiring), (sum, more)) in self.databases.iter_mut().zip(other.databases) {
            all.add(sum);
            *expiring += more;
        }
        self.step_totals.iter_mut().zip(other.step_totals).for_each(|(total, more)| *total += more);
        for (steps, more) in self.steps.iter_mut().zip(other.steps) {
            more.into_iter().for_each(|(at, sum)| steps.entry(at).or_default().add(sum));
        }
        self.find_first();
    }

    fn find_first(&mut self) {
        let databases = self.steps.iter().zip((0..).map(DatabaseId));
        self.first = databases.filter_map(|(steps, db)| Some((*steps.keys().next()?, db))).min();
    }

    /// Takes out the items of the next step, if that has ended by `clock_ms`.
    #[inline]
    pub(crate) fn expire(&mut self, clock_ms: u64) -> Option<Sum> {
        let (step_ms, db) = self.first.filter(|(step_ms, _)| *step_ms <= clock_ms)?;
        let sum = *self.steps[db.index()].get(&step_ms)?;
        self.subtract(db, step_ms, sum);
        Some(sum)
    }

    /// Takes out all items of a database.
    pub(crate) fn clear(&mut self, db: DatabaseId, garbage: &mut Garbage) -> Sum {
        garbage.add(std::mem::take(&mut self.steps[db.index()]).into_iter(), 1);
        self.find_first();
        self.step_totals[db.index()] = 0;
        std::mem::take(&mut self.databases[db.index()]).0
    }

    #[inline]
    pub(crate) fn first_step_ms(&self) -> Option<u64> {
        self.first.map(|(step_ms, _)| step_ms)
    }

    pub(crate) fn mean_step_ms(&self, db: DatabaseId) -> u64 {
        let db = db.index();
        self.step_totals[db].checked_div(self.databases[db].1.into()).map_or(0, |mean| mean as u64)
    }

    pub(crate) fn size(&self, db: DatabaseId) -> Size {
        let (Sum { items, memory_bytes: bytes, .. }, expiring) = self.databases[db.index()];
        Size { items, expiring, bytes }
    }
}

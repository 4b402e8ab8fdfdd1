//! The sums over live items: of each database, and of those that expire in each step. With them, any
//! number of items expires or is flushed at once (see `expiry`).

use std::collections::BTreeMap;

use model::transaction::Size;

use super::budget::Garbage;
use super::databases::{DatabaseId, PerDatabase};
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
    databases: PerDatabase<DatabaseSums>,
    /// The first of all steps, and its database.
    first: Option<(u64, DatabaseId)>,
}

#[derive(Clone, Default, Debug)]
struct DatabaseSums {
    all: Sum,
    /// The number of the items that expire.
    expiring: u64,
    /// Those items by their step.
    steps: BTreeMap<u64, Sum>,
    /// The sum of their steps, in milliseconds.
    step_total: u128,
}

impl Sums {
    #[inline]
    pub(crate) fn add(&mut self, db: DatabaseId, step_ms: u64, sum: Sum) {
        let DatabaseSums { all, expiring, steps, step_total } = self.databases.entry(db);
        all.add(sum);
        if step_ms != 0 {
            *expiring += sum.items;
            *step_total += u128::from(step_ms) * u128::from(sum.items);
            steps.entry(step_ms).or_default().add(sum);
            if self.first.is_none_or(|(first_ms, _)| step_ms < first_ms) {
                self.first = Some((step_ms, db));
            }
        }
    }

    #[inline]
    pub(crate) fn subtract(&mut self, db: DatabaseId, step_ms: u64, sum: Sum) {
        let DatabaseSums { all, expiring, steps, step_total } = self.databases.entry(db);
        all.subtract(sum);
        if step_ms != 0
            && let Some(step) = steps.get_mut(&step_ms)
        {
            *expiring = expiring.saturating_sub(sum.items);
            *step_total = step_total.saturating_sub(u128::from(step_ms) * u128::from(sum.items));
            step.subtract(sum);
            if step.items == 0 {
                steps.remove(&step_ms);
                if self.first == Some((step_ms, db)) {
                    self.find_first();
                }
            }
        }
    }

    /// A copy that knows only the [sizes](Sums::size).
    pub(crate) fn sizes_only(&self) -> Sums {
        let mut copy = Sums::default();
        for (db, &DatabaseSums { all, expiring, .. }) in self.databases.iter() {
            *copy.databases.entry(db) = DatabaseSums { all, expiring, ..DatabaseSums::default() };
        }
        copy
    }

    /// Adds the sums of other items.
    pub(crate) fn merge(&mut self, other: &Sums) {
        for (db, more) in other.databases.iter() {
            let DatabaseSums { all, expiring, steps, step_total } = self.databases.entry(db);
            all.add(more.all);
            *expiring += more.expiring;
            *step_total += more.step_total;
            more.steps.iter().for_each(|(at, sum)| steps.entry(*at).or_default().add(*sum));
        }
        self.find_first();
    }

    fn find_first(&mut self) {
        let databases = self.databases.iter();
        self.first = databases.filter_map(|(db, it)| Some((*it.steps.keys().next()?, db))).min();
    }

    /// Takes out the items of the next step, if that has ended by `clock_ms`.
    #[inline]
    pub(crate) fn expire(&mut self, clock_ms: u64) -> Option<Sum> {
        let (step_ms, db) = self.first.filter(|(step_ms, _)| *step_ms <= clock_ms)?;
        let sum = *self.databases.get(db)?.steps.get(&step_ms)?;
        self.subtract(db, step_ms, sum);
        Some(sum)
    }

    /// Takes out all items of a database.
    pub(crate) fn clear(&mut self, db: DatabaseId, garbage: &mut Garbage) -> Sum {
        let DatabaseSums { all, steps, .. } = std::mem::take(self.databases.entry(db));
        garbage.add(steps.into_iter(), 1);
        self.find_first();
        all
    }

    #[inline]
    pub(crate) fn first_step_ms(&self) -> Option<u64> {
        self.first.map(|(step_ms, _)| step_ms)
    }

    /// `None` if no item of the database expires.
    pub(crate) fn mean_step_ms(&self, db: DatabaseId) -> Option<u64> {
        let sums = self.databases.get(db)?;
        Some(sums.step_total.checked_div(sums.expiring.into())? as u64)
    }

    /// The clients' databases that have items.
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

//! The replicated clock and counters, and the rules that decide whether an item is alive.
//!
//! The replicated clock never goes back. Deadlines and sessions count on it. It shows Unix time,
//! plus an offset if an operator has reset the cluster's time: so a reset changes no item.

use model::operation::{ALL_DATABASES, Stamp};
use model::response::Missing;
use model::version::OLDEST;

use super::databases::DatabaseId;
use super::item::Item;
use super::sums::Sum;
use super::tombstones::Tombstones;

/// The replicated state besides the items and the sessions.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Position {
    /// Index of the last entry applied.
    pub applied: u64,
    /// The last cas token.
    pub cas_counter: u64,
    /// The replicated clock and the last flush.
    pub alive: Alive,
    /// The replicated clock minus Unix time.
    pub offset_ms: u64,
    /// The newest format of any entry so far.
    pub version: u32,
    /// The time of a later flush on the replicated clock; 0 for none.
    pub flush_at_ms: u64,
    /// A hash of the entries of format 3 whose writes were skipped: see `machine/apply.rs`.
    pub skips: u64,
    /// The sums of the live items.
    pub sum: Sum,
}

/// The first format in which locks outlast flushes and deletes of a prefix.
const LOCKS_STAY_SINCE: u32 = 2;

impl Default for Position {
    fn default() -> Self {
        let (applied, cas_counter, alive, offset_ms, flush_at_ms, skips, sum) = Default::default();
        let version = OLDEST;
        Position { applied, cas_counter, alive, offset_ms, version, flush_at_ms, skips, sum }
    }
}

impl Position {
    /// The time and the format of the last entry.
    #[inline]
    pub fn stamp(&self) -> Stamp {
        let Position { alive, offset_ms, version, .. } = *self;
        Stamp { clock_ms: alive.clock_ms, offset_ms, version }
    }

    /// The time of a delayed flush, if one is pending.
    #[inline]
    pub(crate) fn delayed_flush_ms(&self) -> Option<u64> {
        Some(self.flush_at_ms).filter(|at_ms| *at_ms != 0)
    }

    pub(crate) fn keeps_locks(&self) -> bool {
        self.version >= LOCKS_STAY_SINCE
    }

    /// `first` is the id of database 0.
    pub(crate) fn hide_until(&mut self, until_ms: u64, first: DatabaseId) {
        let flushed = (1..=until_ms).contains(&self.flush_at_ms).then_some(first);
        let keeps_locks = self.keeps_locks();
        self.alive.hidden = Hidden { until_ms, flushed, keeps_locks };
    }
}

/// The state that decides whether an item is alive.
#[derive(Clone, Copy, PartialEq, Eq, Default, Debug)]
pub struct Alive {
    /// The replicated clock: the highest time of any entry so far.
    pub clock_ms: u64,
    /// For the id of each database: items that were stored before this index are flushed.
    pub flushed: [u64; ALL_DATABASES],
    /// This is not replicated, and ends with the next entry.
    pub hidden: Hidden,
}

/// What reads do not see, although no entry has removed it yet.
#[derive(Clone, Copy, PartialEq, Eq, Default, Debug)]
pub struct Hidden {
    /// The items that expire up to this time.
    until_ms: u64,
    /// The database for which a later flush is due by then.
    flushed: Option<DatabaseId>,
    keeps_locks: bool,
}

impl Alive {
    /// Whether the item counts in the sums.
    #[inline(always)]
    pub(crate) fn holds(&self, item: &Item) -> bool {
        let step_ms = item.step_ms();
        !self.is_flushed(item) && (step_ms == 0 || step_ms > self.clock_ms)
    }

    #[inline(always)]
    fn is_flushed(&self, item: &Item) -> bool {
        item.index() < self.flushed[item.database().index()]
    }

    /// Whether the item must stay in the table, and belongs in a checkpoint.
    #[inline]
    pub(crate) fn keeps(&self, item: &Item, tombstones: &Tombstones) -> bool {
        self.holds(item) && !tombstones.hide(item)
    }

    /// Whether clients can see the item.
    #[inline]
    pub(crate) fn shows(&self, item: &Item, tombstones: &Tombstones) -> bool {
        self.keeps(item, tombstones) && !self.has_expired(item)
    }

    #[inline]
    fn has_expired(&self, item: &Item) -> bool {
        let Hidden { flushed, keeps_locks, .. } = self.hidden;
        (flushed.is_some_and(|id| id == item.database()) && !(keeps_locks && item.view().is_lock()))
            || (1..=self.passed_ms()).contains(&item.deadline_ms())
    }

    /// For clients, the deadlines up to this one have passed.
    #[inline]
    pub(crate) fn passed_ms(&self) -> u64 {
        self.clock_ms.max(self.hidden.until_ms)
    }

    /// Why clients cannot see an item that is still in the table.
    pub(crate) fn why_gone(&self, item: &Item) -> Missing {
        if self.is_flushed(item) {
            Missing::Flushed
        } else if self.has_expired(item) {
            Missing::Expired
        } else {
            // It was deleted by its prefix.
            Missing::Absent
        }
    }
}

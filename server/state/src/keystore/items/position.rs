//! The replicated clock and counters, and the rules that decide whether an item is alive.
//!
//! The replicated clock never goes backward, and both deadlines and sessions are measured on it. It
//! shows Unix time plus an offset, which is nonzero if an operator has reset the cluster's time. A
//! reset therefore does not have to modify any item.

use std::collections::BTreeMap;
use std::ops::Bound::{Included, Unbounded};

use model::item::Stamp;
use model::response::MissReason;
use model::version::FIRST_FORMAT;

use super::databases::{DatabaseId, PerDatabase};
use super::item_ref::ItemRef;
use super::sums::Sum;
use crate::semantics::Semantics;

/// The replicated state other than the items and the sessions.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Position {
    /// The index of the last entry that this state includes. On a leader, that entry may not be
    /// committed yet (see [`Keystore::applied`](crate::keystore::Keystore::applied)).
    pub applied: u64,
    /// The last cas token issued.
    pub cas_counter: u64,
    /// The replicated clock and the last flush of each database.
    pub alive: ItemLiveness,
    /// The replicated clock minus Unix time.
    pub offset_ms: u64,
    /// The highest format version of any entry applied so far.
    pub version: u32,
    /// The time of a pending delayed flush on the replicated clock, or 0 if there is none.
    pub flush_at_ms: u64,
    /// A hash of the log indexes of all writes that were skipped as duplicates or for lack of a
    /// session, from format 3 on. See `machine/apply.rs`.
    pub skips: u64,
    /// The number of client writes that have changed a key or a setting, counted from format 7 on.
    pub writes: u64,
    /// The totals of the live items: their count, memory and content hash.
    pub sum: Sum,
}

impl Default for Position {
    fn default() -> Self {
        let (applied, cas_counter, alive, offset_ms, flush_at_ms, skips, sum) = Default::default();
        let version = FIRST_FORMAT;
        Position {
            applied,
            cas_counter,
            alive,
            offset_ms,
            version,
            flush_at_ms,
            skips,
            writes: 0,
            sum,
        }
    }
}

impl Position {
    /// Counts a client's write if `has_changed` is set and the format counts writes.
    #[inline]
    pub(crate) fn count_write(&mut self, has_changed: bool) {
        let counts = has_changed && self.semantics().counts_writes;
        self.writes = self.writes.wrapping_add(u64::from(counts));
    }

    /// Returns the rules of the highest format applied so far.
    #[inline(always)]
    pub fn semantics(&self) -> Semantics {
        Semantics::of(self.version)
    }

    /// Returns the time and format version as of the last entry.
    #[inline]
    pub fn stamp(&self) -> Stamp {
        let Position { ref alive, offset_ms, version, .. } = *self;
        Stamp { clock_ms: alive.clock_ms, offset_ms, version }
    }

    /// Returns the time of the pending delayed flush, if there is one.
    #[inline]
    pub fn delayed_flush_ms(&self) -> Option<u64> {
        Some(self.flush_at_ms).filter(|at_ms| *at_ms != 0)
    }

    /// Returns whether locks survive flushes and prefix deletes in the current format version.
    pub(crate) fn keeps_locks(&self) -> bool {
        self.semantics().locks_survive_flush
    }

    /// Hides the items that expire or are flushed by `until_ms` from reads. `first` is the id of
    /// database 0.
    pub(crate) fn hide_until(&mut self, until_ms: u64, first: DatabaseId) {
        let flushed = (1..=until_ms).contains(&self.flush_at_ms).then_some(first);
        let keeps_locks = self.keeps_locks();
        self.alive.hidden = HiddenItems { until_ms, flushed, keeps_locks };
    }
}

/// The state that decides whether an item is alive.
#[derive(Clone, PartialEq, Eq, Default, Debug)]
pub struct ItemLiveness {
    /// The replicated clock, which is the highest time of any entry so far.
    pub clock_ms: u64,
    /// The index of each database's last flush, by database id. Items stored before that index are
    /// flushed.
    pub flushed: PerDatabase<u64>,
    /// The items that are additionally hidden from reads. This is not replicated, and is reset by
    /// the next entry.
    pub hidden: HiddenItems,
}

/// Describes items that reads must not see although no entry has removed them yet.
#[derive(Clone, Copy, PartialEq, Eq, Default, Debug)]
pub struct HiddenItems {
    /// Items that expire up to this time are hidden.
    until_ms: u64,
    /// The database whose delayed flush is due by `until_ms`, if any.
    flushed: Option<DatabaseId>,
    keeps_locks: bool,
}

impl ItemLiveness {
    /// Returns whether the item is counted in the sums, the running totals of the live items. It is
    /// counted until it is flushed or the half-second step in which it expires has ended.
    #[inline(always)]
    pub(crate) fn is_counted(&self, item: ItemRef<'_>) -> bool {
        let step_ms = item.step_ms();
        !self.is_flushed(item) && (step_ms == 0 || step_ms > self.clock_ms)
    }

    #[inline(always)]
    fn is_flushed(&self, item: ItemRef<'_>) -> bool {
        self.flushed.get(item.database()).is_some_and(|index| item.index() < *index)
    }

    /// Returns whether the item must stay in the table and belongs in a checkpoint.
    #[inline]
    pub(crate) fn is_retained(&self, item: ItemRef<'_>, tombstones: &Tombstones) -> bool {
        self.is_counted(item) && !tombstones.covers(item)
    }

    /// Returns whether clients can see the item.
    #[inline]
    pub(crate) fn is_visible(&self, item: ItemRef<'_>, tombstones: &Tombstones) -> bool {
        self.is_retained(item, tombstones) && !self.has_expired(item)
    }

    #[inline]
    fn has_expired(&self, item: ItemRef<'_>) -> bool {
        let HiddenItems { flushed, keeps_locks, .. } = self.hidden;
        (flushed.is_some_and(|id| id == item.database()) && !(keeps_locks && item.view().is_lock()))
            || (1..=self.passed_ms()).contains(&item.deadline_ms())
    }

    /// Returns the time up to which deadlines have passed from the clients' point of view.
    #[inline]
    pub(crate) fn passed_ms(&self) -> u64 {
        self.clock_ms.max(self.hidden.until_ms)
    }

    /// Returns the reason why clients cannot see an item that is still in the table.
    pub(crate) fn miss_reason(&self, item: ItemRef<'_>) -> MissReason {
        if self.is_flushed(item) {
            MissReason::Flushed
        } else if self.has_expired(item) {
            MissReason::Expired
        } else {
            // The item was removed by a prefix delete.
            MissReason::Absent
        }
    }
}

// Tombstones, which mark deleted prefixes whose items may still be in the table.
//
// `mx user/7/` may delete a million items. Applying it only records a *tombstone*, which holds the
// prefix and the entry's index. From then on, an item is hidden if its key starts with the prefix
// and it was stored by an earlier entry. The delete is thus atomic for clients, and items stored
// later are unaffected.
//
// `Keystore::sweep` removes the hidden items in small steps, and the tombstone is dropped once the
// sweep has covered the entire table. Until then, the hidden items remain in the keystore's sums,
// because their number is unknown.
//
// Each replica sweeps at its own pace, so tombstones are not part of the replicated state.
// Checkpoints contain neither tombstones nor hidden items.

/// The tombstones of each database. Prefixes can only be deleted in database 0, but a swap may
/// later give that database another number.
#[derive(Clone, Default, Debug)]
pub(crate) struct Tombstones(BTreeMap<DatabaseId, BTreeMap<Box<[u8]>, Tombstone>>);

#[derive(Clone, Copy, Debug)]
struct Tombstone {
    /// The index of the deleting entry. Items stored by earlier entries are deleted.
    index: u64,
    /// The number of subtables that had been swept when the tombstone was recorded.
    swept: usize,
}

impl Tombstones {
    pub(crate) fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    #[cfg(test)]
    pub(crate) fn len(&self) -> usize {
        self.0.values().map(BTreeMap::len).sum()
    }

    /// Records that the entry at `index` has deleted `prefix`. This replaces an older tombstone for
    /// the same prefix.
    pub(crate) fn add(&mut self, database: DatabaseId, prefix: &[u8], index: u64, swept: usize) {
        self.0.entry(database).or_default().insert(prefix.into(), Tombstone { index, swept });
    }

    /// Removes the tombstones for which the sweep has since covered all `subtables` subtables.
    pub(crate) fn prune_swept(&mut self, swept: usize, subtables: usize) {
        self.0.retain(|_, prefixes| {
            prefixes.retain(|_, tombstone| swept < tombstone.swept + subtables);
            !prefixes.is_empty()
        });
    }

    /// Removes the tombstones of a database.
    pub(crate) fn clear(&mut self, database: DatabaseId) {
        self.0.remove(&database);
    }

    /// Returns whether a tombstone marks `item` as deleted.
    #[inline]
    pub(crate) fn covers(&self, item: ItemRef<'_>) -> bool {
        !self.0.is_empty() && self.search(item.database(), item.key(), item.index())
    }

    /// Returns whether a tombstone newer than the log index `index` covers `key`.
    ///
    /// The search finds the tombstones that are prefixes of `key` without examining all others. It
    /// starts with the greatest tombstone that does not sort after the key. Every matching
    /// tombstone must also be a prefix of that one, because a prefix sorts directly before all
    /// strings that start with it. If the tombstone does not match, the search shortens the key to
    /// the bytes that they have in common, and repeats. For example, if the key is `user/71` and
    /// the search finds `user/70`, it continues with `user/7`.
    fn search(&self, database: DatabaseId, key: &[u8], index: u64) -> bool {
        let Some(prefixes) = self.0.get(&database) else { return false };
        let mut key = key;
        while let Some((prefix, tombstone)) =
            prefixes.range::<[u8], _>((Unbounded, Included(key))).next_back()
        {
            let common = prefix.iter().zip(key).take_while(|(one, other)| one == other).count();
            if common < prefix.len() {
                key = &key[..common];
            } else if index < tombstone.index {
                return true;
            } else {
                key = &key[..common.saturating_sub(1)];
            }
        }
        false
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_prefix_of_a_key_is_found() {
        let mut tombstones = Tombstones::default();
        for (index, prefix) in (10..).zip(["b", "user/", "user/7/", "user/70", "v", "user/7/x"]) {
            tombstones.add(DatabaseId(0), prefix.as_bytes(), index, 0);
        }
        for (key, newest) in [
            ("a", 0),
            ("b", 10),
            ("bb", 10),
            ("use", 0),
            ("user/", 11),
            ("user/6", 11),
            ("user/7/", 12),
            ("user/7/a", 12),
            ("user/7/xy", 15),
            ("user/7/z", 12),
            ("user/701", 13),
            ("user/71", 11),
            ("v", 14),
            ("w", 0),
        ] {
            let hides = |index| tombstones.search(DatabaseId(0), key.as_bytes(), index);
            assert!(!hides(newest), "{key}");
            assert_eq!(hides(newest.saturating_sub(1)), newest > 0, "{key}");
        }
    }
}

//! Expiry and flushes.
//!
//! An item expires when the replicated clock reaches its deadline, or by a flush. All replicas see
//! that at the same entry, whatever their own clocks say. Nothing is done to the item at that
//! moment:
//!
//! - For each step of half a second, the keystore knows the sums of the items that expire in it
//!   (number, memory, hash of the contents). So any number of items can expire at once. Sums for
//!   each millisecond would take more memory than small items do.
//! - Clients stop seeing an item at its deadline. It counts in the sums, and is in checkpoints, until
//!   the end of its step.
//! - Each item has the index of the entry that stored it. If that is lower than the index of the
//!   last flush of its database, the item is flushed.
//! - Only the history has work for each item that expires (see `history/expiries.rs`).
//! - Expired and flushed items stay in the table until another item takes their place, or until
//!   [`Keystore::sweep`] removes them. Clients cannot see them, so each server may do that at its
//!   own time.
//!
//! Items that were deleted by their prefix are hidden by
//! [`Tombstones`](crate::keystore::items::tombstones::Tombstones), and count in the sums until they are swept.

use std::sync::Arc;

use model::operation::{ALL_DATABASES, EXPIRY_STEP_MS, EventKind, SCRIPTS_DB, Stamp, step_of};
use model::response::Missing;
use model::version::COLLECTIONS;

use crate::keystore::dataset::digest::Digest;
use crate::keystore::dataset::rules::{Changing, Place};
use crate::keystore::dataset::write::keep;
use crate::keystore::items::item::Item;
use crate::keystore::items::sums::{Sum, Sums};
use crate::keystore::items::table::{SHARDS, Swept};
use crate::keystore::items::tombstones::Tombstones;
use crate::keystore::{Keystore, Share};

/// Hashing this many bytes takes about as long as examining an item.
pub(crate) const BYTES_PER_SLOT: usize = 1024;

/// The state that decides whether an item is alive.
#[derive(Clone, Copy, PartialEq, Eq, Default, Debug)]
pub struct Alive {
    /// The replicated clock: the highest time of any entry so far.
    pub clock_ms: u64,
    /// For each database: items that were stored before this index are flushed.
    pub flushed: [u64; ALL_DATABASES],
    /// This is not replicated, and ends with the next entry.
    pub hidden: Hidden,
}

/// What reads do not see, although no entry has removed it: see [`Keystore::hide_until`].
#[derive(Clone, Copy, PartialEq, Eq, Default, Debug)]
pub struct Hidden {
    /// The items that expire up to this time.
    until_ms: u64,
    /// Whether a later flush is due by then.
    is_flushed: bool,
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
        item.index() < self.flushed[usize::from(item.db())]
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
        let Hidden { is_flushed, keeps_locks, .. } = self.hidden;
        (is_flushed && item.db() == 0 && !(keeps_locks && item.view().is_lock()))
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

/// Expired and flushed items whose memory was freed, or taken by a new item with the same key.
#[derive(Clone, Copy, PartialEq, Eq, Default, Debug)]
pub struct Reclaimed {
    /// Number of items.
    pub items: u64,
    /// Number of those that the sweep has freed, and that were never read on this server.
    pub unread: u64,
}

/// The sums of the live items, and the number of expired items that are still in the table.
#[derive(Clone, Default, Debug)]
pub(crate) struct Expiry {
    pub(crate) sums: Sums,
    dead: u64,
    /// See [`Keystore::expired`].
    expired: u64,
    /// Number of shards swept so far, over all rounds.
    pub(crate) swept: usize,
    reclaimed: Reclaimed,
}

impl Expiry {
    /// Restored items are all alive.
    pub(crate) fn restored(sums: Sums) -> Self {
        Expiry { sums, ..Expiry::default() }
    }
}

impl Keystore {
    /// Adds an item to the sums. It may already have expired.
    #[inline(always)]
    pub(crate) fn born(&mut self, db: u8, deadline_ms: u64, sum: Sum) {
        let step_ms = step_of(deadline_ms);
        if (1..=self.position.alive.clock_ms).contains(&step_ms) {
            self.expiry.dead += 1;
            return;
        }
        self.position.sum.add(sum);
        self.expiry.sums.add(db, step_ms, sum);
    }

    /// Subtracts an item that has left the table or was changed.
    #[inline(always)]
    pub(crate) fn gone(&mut self, was_alive: bool, db: u8, deadline_ms: u64, sum: Sum) {
        if !was_alive {
            self.expiry.dead = self.expiry.dead.saturating_sub(1);
            self.expiry.reclaimed.items += 1;
            return;
        }
        self.position.sum.subtract(sum);
        self.expiry.sums.subtract(db, step_of(deadline_ms), sum);
    }

    /// Takes the time and the format of an entry.
    #[inline]
    pub(crate) fn take_stamp(&mut self, stamp: Stamp) {
        self.position.version = self.position.version.max(stamp.version);
        self.history.defers_hashes = self.position.version >= COLLECTIONS;
        self.position.offset_ms = stamp.offset_ms;
        self.discount_pause(stamp);
        self.advance_clock(stamp.clock_ms);
    }

    /// Advances the clock. Items whose deadline has come expire.
    pub fn advance_clock(&mut self, clock_ms: u64) {
        if clock_ms <= self.position.alive.clock_ms {
            return;
        }
        if self.deadlines.next_ms().is_some_and(|next_ms| next_ms <= clock_ms) {
            self.record_expiries(clock_ms);
        }
        // The sweep may have removed all that was due.
        self.prepared = None;
        self.deadlines.skip_to(clock_ms);
        self.position.alive.clock_ms = clock_ms;
        if (1..=clock_ms).contains(&self.position.flush_at_ms) {
            self.flush(0);
        }
        while let Some(sum) = self.expiry.sums.expire(clock_ms) {
            self.position.sum.subtract(sum);
            self.expiry.dead = self.expiry.dead.saturating_add(sum.items);
            self.expiry.expired += sum.items;
        }
    }

    /// Flushes all items of a database but locks.
    pub(crate) fn flush(&mut self, db: u8) {
        self.history.removed(EventKind::Flush, db, b"");
        let mut locks = Vec::new();
        if db == 0 {
            locks = self.keep_locks(b"");
            (self.position.flush_at_ms, self.tombstones) = (0, Arc::default());
        } else if db == SCRIPTS_DB {
            self.script_cache.clear(&mut self.garbage);
        }
        self.position.alive.flushed[usize::from(db)] = self.position.applied;
        let sum = self.expiry.sums.clear(db, &mut self.garbage);
        self.position.sum.subtract(sum);
        let gone = sum.items.saturating_sub(locks.len() as u64);
        self.expiry.dead = self.expiry.dead.saturating_add(gone);
        locks.into_iter().for_each(|(deadline_ms, sum)| self.born(0, deadline_ms, sum));
    }

    /// Deletes all items of database 0 whose keys begin with `prefix`, but no locks.
    pub(crate) fn delete_prefix(&mut self, prefix: &[u8]) {
        self.history.removed(EventKind::DeletePrefix, 0, prefix);
        self.keep_locks(prefix);
        let (index, swept) = (self.position.applied, self.expiry.swept);
        Arc::make_mut(&mut self.tombstones).add(prefix, index, swept);
        // So a tombstone is removed after at most two rounds, and there are never more than 65,536.
        let cost = self.sweep_shard();
        self.budget.extend(cost);
    }

    /// Moves the deadlines of all items and fields by `by_ms`, and a later flush as well. Use it
    /// only where no other replica exists.
    pub fn postpone(&mut self, by_ms: u64) {
        // Format 1 has only whole steps.
        let by_ms = by_ms.next_multiple_of(EXPIRY_STEP_MS);
        let hasher = self.table.hasher();
        let groups = self.table.occupied_groups().flat_map(|(_, group)| group.items(hasher));
        let mortal =
            groups.filter(|item| item.deadline_ms() != 0 || item.field_deadlines().is_some());
        let keys: Vec<(u8, Box<[u8]>)> =
            mortal.map(|item| (item.db(), item.key().into())).collect();
        for (db, key) in keys {
            let hash = self.table.hash_in(db, &key);
            let place = Place { db, key: &key, hash };
            self.postpone_fields(place, by_ms);
            if let Some(item) = self.find(hash, &key).filter(|item| item.deadline_ms != 0) {
                self.mark(place, item.deadline_ms.saturating_add(by_ms), None);
            }
        }
        if self.position.flush_at_ms != 0 {
            self.position.flush_at_ms = self.position.flush_at_ms.saturating_add(by_ms);
        }
    }

    /// When the sums change next: at the end of a step, or at a later flush.
    pub fn next_deadline_ms(&self) -> Option<u64> {
        let flush = Some(self.position.flush_at_ms).filter(|at| *at != 0);
        flush.into_iter().chain(self.expiry.sums.first_step_ms()).min()
    }

    /// Whether any item or field has a deadline, or a later flush is due.
    #[inline]
    pub fn has_deadlines(&self) -> bool {
        self.next_deadline_ms().is_some() || self.first_field_deadline_ms().is_some()
    }

    /// Whether any item or field may expire after the replicated clock, and up to `until_ms`.
    #[inline]
    pub fn may_expire_by(&self, until_ms: u64) -> bool {
        let soonest_ms = |step_ms: u64| step_ms.saturating_sub(EXPIRY_STEP_MS);
        until_ms > self.clock_ms()
            && (self.next_deadline_ms().is_some_and(|step_ms| soonest_ms(step_ms) < until_ms)
                || self.first_field_deadline_ms().is_some_and(|first_ms| first_ms <= until_ms))
    }

    /// When the item under `key` expires or is flushed, if it is alive by the replicated clock.
    pub fn end_of(&self, db: u8, key: &[u8]) -> Option<u64> {
        let alive = &self.position.alive;
        let item = self.table.get(self.table.hash_in(db, key), key)?;
        let stays = db != 0 || (self.keeps_locks() && item.view().is_lock());
        let ends = [item.deadline_ms(), if stays { 0 } else { self.position.flush_at_ms }];
        let end_ms = ends.into_iter().filter(|end_ms| *end_ms != 0).min();
        end_ms.filter(|end_ms| *end_ms > alive.clock_ms && alive.keeps(item, &self.tombstones))
    }

    /// Hides from reads what expires up to `until_ms`, until the next entry is applied. It is for a
    /// leader whose log cannot take that time.
    pub fn hide_until(&mut self, until_ms: u64) {
        let is_flushed = (1..=until_ms).contains(&self.position.flush_at_ms);
        let keeps_locks = self.keeps_locks();
        self.position.alive.hidden = Hidden { until_ms, is_flushed, keeps_locks };
    }

    /// Frees the memory of removed items, if there are any. It takes about as long as examining
    /// this many `slots` of the table, or as the turn has left.
    pub fn sweep(&mut self, slots: usize) {
        // The budget decides, because a step also counts the versions of hashes that it keeps.
        let end = self.slots_left(Share::Background).saturating_sub(slots);
        // A later part of a series may still hold the tree of an item that the series has flushed.
        while self.slots_left(Share::Background) > end
            && self.is_to_be_swept()
            && !self.is_half_applied()
        {
            self.budget.spend(1);
            let cost = self.garbage.free().unwrap_or_else(|| self.sweep_shard());
            self.budget.extend(cost.saturating_sub(1));
        }
    }

    /// Sweeps until the keystore is [settled](Keystore::is_settled). Use it where the time does not
    /// matter.
    pub fn settle(&mut self) {
        while !self.is_settled() {
            self.sweep_shard();
        }
    }

    /// Sweeps the next shard. Returns the cost in slots.
    fn sweep_shard(&mut self) -> usize {
        let (alive, tombstones) = (&self.position.alive, &self.tombstones);
        let is_gone = |item: &Item| !alive.keeps(item, tombstones);
        let Swept { shards, looked, gone } = self.table.sweep(self.expiry.swept, is_gone);
        let mut cost = looked.max(1);
        for item in gone {
            cost += 1 + item.encoded_bytes() / BYTES_PER_SLOT;
            let why = self.position.alive.why_gone(&item);
            let was_read = item.use_at(self.now_ms(), false).0;
            self.expiry.reclaimed.unread += u64::from(why != Missing::Absent && !was_read);
            let hash = self.table.hash_in(item.db(), item.key());
            self.miss_reasons.note(hash, why);
            self.leave(hash, &item);
        }
        self.expiry.swept += shards;
        if self.expiry.swept.is_multiple_of(SHARDS) && !self.tombstones.is_empty() {
            Arc::make_mut(&mut self.tombstones).forget(self.expiry.swept, SHARDS);
        }
        cost
    }

    /// Updates the sums for an item that has left the table.
    pub(crate) fn leave(&mut self, hash: u64, item: &Item) {
        self.removals.note(hash, item.index());
        keep(&self.kept, item);
        self.garbage.add_tree_of(item);
        if self.history.needs(item) {
            self.budget.extend(self.history.keep_version(item, None, 0) / BYTES_PER_SLOT);
        }
        self.locks.left(item);
        if item.db() == SCRIPTS_DB {
            self.script_cache.left(item);
        }
        self.deadlines.change(hash, item.deadline_ms(), 0);
        self.expiring_fields.left(hash, item);
        if let Some(digest) = &mut self.digest {
            digest.leaves(item, Sum::of(item));
        }
        match self.position.alive.holds(item) {
            true => self.gone(true, item.db(), item.deadline_ms(), Sum::of(item)),
            false => self.gone(false, 0, 0, Sum::default()),
        }
    }

    /// Whether removed items may still be in the table.
    pub fn is_to_be_swept(&self) -> bool {
        self.expiry.dead > 0 || !self.garbage.is_empty() || self.is_sweep_awaited()
    }

    /// Whether more than memory depends on the sweep: the sums, or a digest.
    pub fn is_sweep_awaited(&self) -> bool {
        let digest_waits = |digest: &Digest| digest.waits(self.expiry.swept);
        !self.is_settled() || self.digest.as_ref().is_some_and(digest_waits)
    }

    /// Whether the sums are exactly those of the visible items. They are not while items with a
    /// deleted prefix are not swept yet.
    pub fn is_settled(&self) -> bool {
        self.tombstones.is_empty()
    }

    /// How many items have reached their deadline since this keystore was made or restored.
    pub fn expired(&self) -> u64 {
        self.expiry.expired
    }

    /// The mean deadline of the items that expire in a database, up to a step late. 0 without any.
    pub fn mean_deadline_ms(&self, db: usize) -> u64 {
        self.expiry.sums.mean_step_ms(db)
    }

    /// What was reclaimed since the last call.
    pub fn take_reclaimed(&mut self) -> Reclaimed {
        std::mem::take(&mut self.expiry.reclaimed)
    }

    /// Number of expired items that are still in the table.
    pub fn dead(&self) -> u64 {
        self.expiry.dead
    }
}

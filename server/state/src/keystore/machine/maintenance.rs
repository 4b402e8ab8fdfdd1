//! The local work that each server does between entries: enforcing limits, eviction, sweeping, and
//! maintaining the key index.
//!
//! The *sweep* is a background pass over the table that frees expired, flushed and prefix-deleted
//! items. Each turn of the server's loop has a budget for such work. It is measured in *slots*,
//! where one slot is the time needed to examine one slot of the table (see `items/budget.rs`).

use std::io;

use bytes::Bytes;
use model::item::Db;

use super::Keystore;
use crate::keystore::dataset::saved_usages::{self, SavedUsages};
use crate::keystore::dataset::{Dataset, KeystoreLimits, Reclaimed, Sweeper, Victims};
use crate::keystore::feeds::HistoryPolicy;
use crate::keystore::items::{Budget, SUBTABLES, Work, WorkShare};

/// Moving an item takes about as long as examining this many slots.
const SLOTS_PER_MOVE: usize = 2;

/// The maximum number of slots merged per step in a partition that was written while frozen.
const MAX_MERGED_PER_STEP: usize = 64;

impl Keystore {
    /// Returns this server's limits.
    pub fn limits(&self) -> KeystoreLimits {
        self.eviction.limits
    }

    /// Sets the limits of this server.
    pub fn set_limits(&mut self, limits: KeystoreLimits) {
        self.eviction.set_limits(limits);
        self.data.indexes.removals.scale_to_memory_limit(limits.memory_bytes);
    }

    /// Returns whether eviction depends on the usage of items, which a restart would lose.
    pub fn evicts_by_usage(&self) -> bool {
        self.limits().memory_bytes.is_some() && self.limits().policy.needs_usage()
    }

    /// Writes when and how often the items were used, for a later [`Keystore::restore_usages`].
    ///
    /// # Errors
    /// Fails if writing to `out` fails.
    pub fn save_usages(&self, out: &mut impl io::Write) -> io::Result<()> {
        saved_usages::save(&self.data.keyspace, out)
    }

    /// Loads the usages that this server saved when it stopped. The sweep assigns them to the items
    /// later. Returns `false` if they do not belong to this keystore.
    pub fn restore_usages(&mut self, saved: Bytes) -> bool {
        let decoded = SavedUsages::decode(saved, &self.data.keyspace);
        decoded.map(|usages| self.eviction.saved_usages = usages).is_some()
    }

    /// Keeps values out of the history until somebody asks for them. Call this before any entry is
    /// applied to a new or loaded keystore.
    pub fn set_history_policy(&mut self, policy: HistoryPolicy) {
        self.data.feeds.history.adopt_policy(policy, &self.data.keyspace.position);
        self.data.apply_settings();
    }

    /// Drops old Pub/Sub messages that no client port needs. `elapsed_ms` is the time since the
    /// last call during which the ports were able to fetch messages.
    pub fn age_messages(&mut self, elapsed_ms: u64) {
        if !self.is_half_applied() && !self.is_preparing() {
            self.data.feeds.ring.age(elapsed_ms);
            self.data.drop_delivered_messages();
        }
    }

    /// Checks whether the table has partitions to merge. Writes to a partition are kept separately
    /// while a frozen snapshot shares it. Once it is no longer shared, the sweep merges those
    /// writes into it and frees the overwritten items. Call this several times a second.
    pub fn check_for_mergeable_partitions(&mut self) {
        self.data.sweeper.is_merging = self.data.keyspace.table.mergeable().is_some();
    }

    /// Sets the size limit of the history that applies if the cluster has no such setting.
    pub fn set_default_history_limit(&mut self, bytes: u64) {
        self.data.feeds.history.local_limit_bytes = bytes;
        self.data.apply_settings();
    }

    /// Limits the work in each turn of the server's loop to `slots`, but at least 4. The unit is
    /// the time needed to examine one slot of the table. A new keystore has an unlimited budget.
    pub fn limit_work(&mut self, slots: usize) {
        self.data.budget = Budget { slots: slots.max(4), work: Work::default() };
    }

    /// Spends the entire work budget of the current turn.
    #[cfg(feature = "simulation")]
    pub fn use_up_turn(&mut self) {
        self.data.budget.work.spent = self.data.budget.slots;
    }

    /// Returns the number of slots that the current turn has left for a kind of work.
    #[inline]
    pub fn slots_left(&self, share: WorkShare) -> usize {
        self.data.budget.remaining(share)
    }

    /// Resets the budget and returns the work done since the last call.
    #[inline]
    pub fn end_turn(&mut self) -> Work {
        std::mem::take(&mut self.data.budget.work)
    }

    /// Returns whether the next entry expires so many items that [`Keystore::prepare`] is taking
    /// several turns.
    #[inline]
    pub fn is_preparing(&self) -> bool {
        self.data.feeds.prepared.is_some()
    }

    /// Notes this server's estimate of the cluster's time.
    pub fn set_estimated_time(&mut self, time_ms: u64) {
        self.data.keyspace.estimated_time_ms = time_ms;
        self.data.feeds.ring.tick(time_ms);
    }

    /// Hides the items that expire by `until_ms` from reads, until the next entry is applied. A
    /// leader uses this when it cannot append an entry that advances the clock to that time.
    pub fn hide_until(&mut self, until_ms: u64) {
        let keyspace = &mut self.data.keyspace;
        keyspace.position.hide_until(until_ms, keyspace.table.databases.id(0));
    }

    /// Advances the clock, which expires the items whose deadline has been reached.
    pub fn advance_clock(&mut self, clock_ms: u64) {
        self.data.advance_clock(clock_ms);
    }

    /// Postpones the deadlines of all items and fields, and any scheduled flush, by `by_ms`. Use it
    /// only where no other replica exists.
    pub fn postpone_deadlines(&mut self, by_ms: u64) {
        self.data.postpone_deadlines(by_ms);
    }

    /// Returns the databases and keys of the hashes with fields that expire by `until_ms`, earliest
    /// first. Examines up to `max_hashes` hashes, and drops the dead ones from the index.
    pub fn hashes_to_prune(&mut self, until_ms: u64, max_hashes: usize) -> Vec<(Db, Bytes)> {
        let applied_ms = self.data.undo.applied().map_or(self.clock_ms(), |it| it.clock_ms);
        let Dataset { keyspace, indexes, .. } = &mut self.data;
        indexes.expiring_fields.keys_due_by(keyspace, (applied_ms, until_ms), max_hashes)
    }

    /// Returns the number of bytes by which the items would exceed the memory limit after growing
    /// by `change` bytes.
    #[inline]
    pub fn excess_after(&self, change: i64) -> u64 {
        self.eviction.excess_after(&self.data.keyspace, change)
    }

    /// Chooses items to evict in order to free all or part of `missing_bytes`. `protected_key` is
    /// the key being written, which is never chosen.
    ///
    /// Returns `None` if this server does not evict, if the turn's budget is spent, or if this step
    /// found no item (see [`Keystore::may_find_victims`]).
    pub fn choose_victims(&mut self, missing_bytes: u64, protected_key: &[u8]) -> Option<Victims> {
        self.eviction.choose_victims(&mut self.data, missing_bytes, protected_key)
    }

    /// Returns whether another call to `choose_victims` might find an item to evict.
    pub fn may_find_victims(&self) -> bool {
        self.eviction.may_find_victims(&self.data)
    }

    /// Returns whether eviction can be expected to make space for any write, so that full memory is
    /// no reason for concern.
    pub fn can_always_evict(&self) -> bool {
        self.eviction.can_always_evict(&self.data.keyspace)
    }

    /// Returns the memory of the databases from which nothing is evicted. This includes deleted
    /// items unless the keystore [is settled](Keystore::is_settled).
    pub fn protected_bytes(&self) -> u64 {
        self.eviction.protected_bytes(&self.data.keyspace)
    }

    /// Returns the number of items that have been chosen for eviction but not yet removed.
    pub fn chosen_victims(&self) -> usize {
        self.eviction.chosen.len()
    }

    /// Forgets which items were chosen for eviction. Call this when the entries that evict them may
    /// have been lost.
    pub fn forget_victims(&mut self) {
        self.eviction.forget_victims();
        self.data.indexes.script_cache.is_evicting = false;
    }

    /// Returns the memory of the scripts that can be evicted.
    pub fn cached_script_bytes(&self) -> u64 {
        self.data.indexes.script_cache.bytes
    }

    /// Returns whether [`Keystore::choose_scripts_to_evict`] should be called.
    #[inline]
    pub fn has_too_many_scripts(&self) -> bool {
        self.data.indexes.script_cache.needs_eviction()
    }

    /// Chooses the least recently used scripts for eviction, until the rest fit into the cache.
    pub fn choose_scripts_to_evict(&mut self) -> Victims {
        let mut keys = Vec::new();
        let bytes = self.data.indexes.script_cache.choose_victims(&mut keys);
        Victims { up_to: self.executed(), keys, bytes }
    }

    /// Frees the memory of removed items, if there are any. Works for about as long as examining
    /// `slots` slots of the table takes, or until the turn's budget is spent.
    pub fn sweep(&mut self, slots: usize) {
        // Measure the work by the remaining budget instead of adding up the costs that the steps
        // return. A step that keeps an old version of a hash for the event history charges the
        // budget directly.
        let end = self.data.budget.remaining(WorkShare::Background).saturating_sub(slots);
        // Do not sweep while a transaction that spans several entries is half applied. A later part
        // may still need the tree of an item that an earlier part has flushed.
        while self.data.budget.remaining(WorkShare::Background) > end
            && self.needs_sweep()
            && !self.is_half_applied()
        {
            self.data.budget.spend(1);
            let cost = self.housekeeping_step().unwrap_or_else(|| self.sweep_and_defragment());
            self.data.budget.extend(cost.saturating_sub(1));
        }
    }

    /// Performs one step of the work that does not need a pass over the table. Returns the step's
    /// cost, or `None` if there is no such work.
    fn housekeeping_step(&mut self) -> Option<usize> {
        let data = &mut self.data;
        if let Some(cost) = data.sweeper.garbage.free() {
            return Some(cost);
        }
        if self.eviction.saved_usages.is_due(&data.keyspace) {
            return Some(self.eviction.saved_usages.restore_some(&data.keyspace));
        }
        if let Some(frontier) = data.keyspace.sums.advanceable_frontier() {
            return Some(data.advance_frontier(frontier));
        }
        data.sweeper.is_merging.then(|| {
            let merged = data.keyspace.table.merge(MAX_MERGED_PER_STEP, &mut data.sweeper.garbage);
            data.sweeper.is_merging = merged.is_some();
            SLOTS_PER_MOVE * merged.unwrap_or(0)
        })
    }

    /// Sweeps the next subtable, and also defragments the subtables passed if a round of
    /// defragmentation is in progress. Returns the cost in slots.
    fn sweep_and_defragment(&mut self) -> usize {
        let is_defragmenting = self.is_defragmenting();
        let first = self.data.sweeper.swept_subtables;
        let cost = self.data.sweep_subtable();
        let passed = (first..self.data.sweeper.swept_subtables).take_while(|_| is_defragmenting);
        let defragment = |subtable| {
            self.data.keyspace.table.defragment(subtable % SUBTABLES, &mut self.data.sweeper.moves)
        };
        cost + SLOTS_PER_MOVE * passed.map(defragment).sum::<usize>()
    }

    /// Makes the next round of the sweep reallocate all items. The allocator packs the new
    /// allocations into one page after another, so pages that deletes have left mostly empty can be
    /// freed.
    pub fn defragment(&mut self) {
        self.data.sweeper.defragments_until = self.data.sweeper.swept_subtables + SUBTABLES;
    }

    /// Returns whether a round of defragmentation is in progress.
    pub fn is_defragmenting(&self) -> bool {
        self.data.sweeper.swept_subtables < self.data.sweeper.defragments_until
    }

    /// Returns the number of items that defragmentation has moved, and the number that it could not
    /// move.
    pub fn defragment_counts(&self) -> [u64; 2] {
        self.data.sweeper.moves
    }

    /// Returns the number of expired and flushed items that are waiting for the sweep.
    pub fn unswept_items(&self) -> u64 {
        self.data.sweeper.dead_items
    }

    /// Sweeps until the keystore is [settled](Keystore::is_settled). It ignores the budget, so use
    /// it only where latency does not matter.
    pub fn settle(&mut self) {
        while !self.is_settled() {
            self.data.sweep_subtable();
        }
    }

    /// Returns whether the sweep has work to do, such as removed items that may still be in the
    /// table.
    pub fn needs_sweep(&self) -> bool {
        self.data.sweeper.dead_items > 0
            || !self.data.sweeper.garbage.is_empty()
            || self.is_sweep_urgent()
            || self.is_defragmenting()
            || self.data.sweeper.is_merging
            || self.data.keyspace.sums.advanceable_frontier().is_some()
            || self.eviction.saved_usages.is_due(&self.data.keyspace)
    }

    /// Returns whether the sums or a digest are waiting for the sweep. If not, the sweep is not
    /// urgent.
    pub fn is_sweep_urgent(&self) -> bool {
        let Sweeper { digest, swept_subtables, .. } = &self.data.sweeper;
        !self.is_settled()
            || digest.as_ref().is_some_and(|digest| digest.is_pending(*swept_subtables))
    }

    /// Returns whether the keystore's totals (item count, memory and content hash) cover exactly
    /// the visible items. After a prefix delete, this is false until the sweep has removed the
    /// deleted items.
    pub fn is_settled(&self) -> bool {
        self.data.keyspace.tombstones.is_empty()
    }

    /// Returns the number of items that have reached their deadline since this keystore was created
    /// or restored.
    pub fn expired(&self) -> u64 {
        self.data.sweeper.expired
    }

    /// Returns and resets the counts of reclaimed items.
    pub fn take_reclaimed(&mut self) -> Reclaimed {
        std::mem::take(&mut self.data.sweeper.reclaimed)
    }

    /// Keeps [`Keystore::longest_queues`] up to date. Call this several times a second.
    pub fn survey_longest(&mut self) {
        if !self.is_half_applied() {
            let public = self.data.settings.entry(model::settings::PUBLIC_QUEUES);
            let pattern = public.map_or("", |entry| &entry.value);
            self.data.indexes.longest.survey(&self.data.keyspace, pattern);
        }
    }

    /// Requests an index of the keys that start with `prefix`, in addition to those already
    /// indexed. [`Keystore::work_on_index`] builds it. `prefix` must be in the form that
    /// `index_key` returns.
    pub fn index_keys(&mut self, prefix: &[u8]) {
        self.data.indexes.keys.extend_to(prefix);
    }

    /// Returns whether the keys that start with `prefix` can be listed from the index, without a
    /// scan. `prefix` must be in the form that `index_key` returns.
    pub fn is_indexed(&self, prefix: &[u8]) -> bool {
        self.data.indexes.keys.covers(prefix)
    }

    /// Returns the prefix of the key index in the form of `index_key`, even while the index is
    /// being built. Returns `None` if there is no index.
    pub fn index_prefix(&self) -> Option<&[u8]> {
        self.data.indexes.keys.prefix()
    }

    /// Discards the index of keys. [`Keystore::work_on_index`] frees its memory.
    pub fn discard_index(&mut self) {
        self.data.indexes.keys.discard();
    }

    /// Frees discarded indexes and builds the current one, for about as long as examining `slots`
    /// slots of the table takes. Returns whether more work remains.
    pub fn work_on_index(&mut self, slots: usize) -> bool {
        let mut left = slots.min(self.data.budget.remaining(WorkShare::Background));
        let keys = &mut self.data.indexes.keys;
        while left > 0 {
            let Some(cost) = keys.free().or_else(|| keys.build(&self.data.keyspace)) else {
                return false;
            };
            self.data.budget.spend(cost);
            left = left.saturating_sub(cost);
        }
        true
    }
}

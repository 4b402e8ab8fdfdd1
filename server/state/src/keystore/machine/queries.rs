//! Read-only queries on the keystore.

use std::sync::Arc;
use std::sync::atomic::Ordering;

use bytes::Bytes;
use collections::Tree;
use model::commands::LIBRARIES;
use model::commands::draft::Features;
use model::item::{CHANNELS_DB, DATABASES};
use model::item::{Db, EXPIRY_STEP_MS, Event, EventId, ItemView, Stamp};
use model::request::poll::{EventsPoll, TooOld};
use model::response::{ItemSource, ItemWithUsage, MissReason};
use model::settings::{ClusterSettings, KeyspaceEvents};
use model::transaction::{QueueMeasurement, Size};

use super::Keystore;
use crate::command::{Action, Command};
use crate::keystore::dataset::to_found;
use crate::keystore::feeds::{Excerpt, History, Ring};
use crate::keystore::items::{ItemRef, Position};
use crate::keystore::sessions::Sessions;

impl Keystore {
    /// Returns the item under `key` if memcached clients can see it.
    #[inline]
    pub fn get(&self, key: &[u8]) -> Option<ItemView<'_>> {
        self.get_in(0, key).filter(ItemView::is_plain)
    }

    /// Returns the live item under `key` in database `db`, whatever its type.
    #[inline]
    pub fn get_in(&self, db: Db, key: &[u8]) -> Option<ItemView<'_>> {
        self.data.keyspace.get(db, key).map(|item| item.view_in(db))
    }

    /// Returns the number of client items. Expired items are counted for up to half a second
    /// longer, and items under a deleted prefix until they are swept (see
    /// [`Keystore::is_settled`]).
    pub fn len(&self) -> u64 {
        self.data.keyspace.len()
    }

    /// Returns whether there are no client items.
    pub fn is_empty(&self) -> bool {
        self.len() == 0
    }

    /// Returns the size of a database. Items are counted as in [`Keystore::len`].
    pub fn size(&self, db: Db) -> Size {
        self.data.keyspace.size(db)
    }

    /// Returns the memory of all items: their keys and values, plus an overhead per item. The
    /// result is the same on all replicas that are [settled](Keystore::is_settled).
    pub fn memory_bytes(&self) -> u64 {
        self.data.keyspace.position.sum.clamped_memory_bytes()
    }

    /// Returns the total size of the items that were replaced or removed while a frozen keystore or
    /// a reply shared them.
    pub fn replaced_bytes(&self) -> u64 {
        self.data.sweeper.retained_bytes.load(Ordering::Relaxed)
    }

    /// Returns the index, the clock and the counters that a checkpoint records.
    pub fn position(&self) -> &Position {
        &self.data.keyspace.position
    }

    /// Returns the last cas token issued, or 0 if there has been none.
    pub fn cas_counter(&self) -> u64 {
        self.data.keyspace.position.cas_counter
    }

    /// Returns the features that a Redis server must support in order to hold this data.
    pub fn features(&self) -> Features {
        let keyspace = &self.data.keyspace;
        let in_use = keyspace.sums.in_use().map(|id| keyspace.table.databases.number(id));
        Features {
            last_database: in_use
                .filter(|db| *db < DATABASES && self.size(*db).items > 0)
                .max()
                .unwrap_or(0),
            has_field_expiry: self.first_field_deadline_ms().is_some(),
            has_functions: self.get_in(CHANNELS_DB, &LIBRARIES).is_some(),
        }
    }

    /// Returns whether any item may be marked as stale.
    pub fn may_be_stale(&self) -> bool {
        self.data.indexes.may_be_stale
    }

    /// Returns the session table, which is used to recognize retried writes.
    pub fn sessions(&self) -> &Sessions {
        &self.sessions
    }

    /// Returns the settings as of the last applied entry.
    pub fn settings(&self) -> &Arc<ClusterSettings> {
        &self.data.settings
    }

    /// Returns the keyspace notifications enabled by the applied settings.
    #[inline]
    pub fn keyspace_events(&self) -> KeyspaceEvents {
        self.data.feeds.keyspace_events
    }

    /// Returns the time and format version as of the last entry.
    #[inline]
    pub fn stamp(&self) -> Stamp {
        self.data.keyspace.position.stamp()
    }

    /// Returns the replicated clock. A new leader starts at this time or later.
    pub fn clock_ms(&self) -> u64 {
        self.data.keyspace.clock_ms()
    }

    /// Returns an estimate of the replicated clock that advances even while nothing is written. It
    /// is only used for replies that contain times, and has no effect on items.
    pub fn now_ms(&self) -> u64 {
        self.data.keyspace.now_ms()
    }

    /// Returns [`Keystore::now_ms`] as a stamp, which includes its offset from Unix time.
    #[inline]
    pub fn now_stamp(&self) -> Stamp {
        self.data.keyspace.now_stamp()
    }

    /// Returns the buffer of recent Pub/Sub messages.
    #[inline]
    pub fn ring(&self) -> &Ring {
        &self.data.feeds.ring
    }

    /// Returns the history of recent events.
    #[inline]
    pub fn history(&self) -> &History {
        &self.data.feeds.history
    }

    /// Returns the position in the history at the end of the last applied entry.
    pub fn history_end(&self) -> EventId {
        debug_assert!(!self.is_begun, "the entry may have more events");
        EventId::end_of(self.data.feeds.history.revision_of(self.applied()))
    }

    /// Returns the first events after `position` that match `poll`.
    ///
    /// # Errors
    /// Fails if the history no longer has all events after `position`.
    pub fn excerpt(&self, poll: &EventsPoll, position: EventId) -> Result<Excerpt, TooOld> {
        self.history().excerpt(&self.data.keyspace.table, poll, position, self.history_end())
    }

    /// Appends an event from the history to `out` in the form that watchers receive. Returns the
    /// work done in bytes, or `None` if the event's value is no longer available.
    pub fn encode_event(&self, event: Event<'_>, out: &mut Vec<u8>) -> Option<usize> {
        self.history().encode_event(&self.data.keyspace.table, event, out)
    }

    /// Returns the time of the next expiry or delayed flush, if watches or subscribers can observe
    /// it.
    #[inline]
    pub fn next_expiry_ms(&self) -> Option<u64> {
        let flush_ms = self.data.keyspace.position.delayed_flush_ms();
        let next_ms = self.data.indexes.deadlines.next_ms().into_iter().chain(flush_ms).min();
        next_ms.filter(|_| self.data.feeds.has_expiry_events())
    }

    /// Like [`Keystore::next_expiry_ms`], but includes the expiries that only uncommitted entries
    /// have reached or prevented.
    pub fn next_uncommitted_expiry_ms(&self) -> Option<u64> {
        let applied_ms = self.data.undo.applied().and_then(|applied| applied.next_expiry_ms);
        let applied_ms = applied_ms.filter(|_| self.data.feeds.has_expiry_events());
        applied_ms.into_iter().chain(self.next_expiry_ms()).min()
    }

    /// Returns the next time at which the sums change, which is the end of an expiry step or a
    /// delayed flush.
    pub fn next_deadline_ms(&self) -> Option<u64> {
        let flush = self.data.keyspace.position.delayed_flush_ms();
        flush.into_iter().chain(self.data.keyspace.sums.first_step_ms()).min()
    }

    /// Returns whether any item or field has a deadline, or a delayed flush is pending.
    #[inline]
    pub fn has_deadlines(&self) -> bool {
        self.next_deadline_ms().is_some() || self.first_field_deadline_ms().is_some()
    }

    /// Returns whether any item or field may expire after the replicated clock and no later than
    /// `until_ms`.
    #[inline]
    pub fn may_expire_by(&self, until_ms: u64) -> bool {
        let soonest_ms = |step_ms: u64| step_ms.saturating_sub(EXPIRY_STEP_MS);
        until_ms > self.clock_ms()
            && (self.next_deadline_ms().is_some_and(|step_ms| soonest_ms(step_ms) < until_ms)
                || self.first_field_deadline_ms().is_some_and(|first_ms| first_ms <= until_ms))
    }

    /// Returns whether nothing would expire or be flushed if the clock advanced to `clock_ms`.
    pub fn nothing_expires_by(&self, clock_ms: u64) -> bool {
        let ends = [
            self.data.indexes.deadlines.next_ms(),
            self.data.keyspace.position.delayed_flush_ms(),
            self.first_field_deadline_ms(),
        ];
        clock_ms <= self.clock_ms() || ends.into_iter().flatten().all(|at| at > clock_ms)
    }

    /// Returns when the item under `key` will expire or be flushed, if it is alive according to the
    /// replicated clock.
    pub fn expires_at_ms(&self, db: Db, key: &[u8]) -> Option<u64> {
        self.data.keyspace.expires_at_ms(db, key)
    }

    /// Returns the earliest deadline of any field that has not been removed yet. The deadline may
    /// already have passed.
    #[inline]
    pub fn first_field_deadline_ms(&self) -> Option<u64> {
        self.data.indexes.expiring_fields.first_ms()
    }

    /// Returns the earliest field deadline of the hash under `key` that is later than both the
    /// replicated clock and `after_ms`.
    pub fn next_field_deadline_ms(&self, db: Db, key: &[u8], after_ms: u64) -> Option<u64> {
        self.first_field_deadline_ms()?;
        let item = self.data.keyspace.table.get_in(db, key)?;
        let deadlines = item.field_deadlines().filter(|_| self.data.keyspace.is_alive(item))?;
        deadlines.first_after(after_ms.max(self.clock_ms()))
    }

    /// Yields the mean deadline of each database that has expiring items. The result may be up to
    /// one expiry step late.
    pub fn mean_deadlines_ms(&self) -> impl Iterator<Item = (Db, u64)> {
        let sums = &self.data.keyspace.sums;
        let databases = &self.data.keyspace.table.databases;
        sums.in_use().filter_map(|id| Some((databases.number(id), sums.mean_step_ms(id)?)))
    }

    /// Returns the longest queues, and the queues that match the `public-queues` setting. Lists
    /// come first, then streams, then sorted sets, each in order of descending length.
    pub fn longest_queues(&self) -> &[QueueMeasurement] {
        &self.data.indexes.longest.measured
    }

    /// Returns the hash of `key` in database 0.
    #[inline]
    pub fn hash(&self, key: &[u8]) -> u64 {
        self.data.keyspace.table.hash(key)
    }

    /// Returns the hash of the first key that `command` changes, or an arbitrary number if there is
    /// none. The hash is valid until a [swap](Command::swaps_databases) is applied.
    #[inline]
    pub fn first_key_hash(&self, command: &Command<'_>) -> u64 {
        if let Action::Write(operation) | Action::Format0(operation) = &command.action {
            operation.key().map_or(0, |key| self.hash(key))
        } else if let Action::Effects(effects) = &command.action {
            effects.first_key().map_or(0, |(db, key)| self.data.keyspace.table.hash_in(db, key))
        } else {
            0
        }
    }

    /// Prefetches the items with these hashes into the CPU cache. Pass at most `PREFETCH_KEYS`
    /// hashes.
    pub fn prefetch_hashes(&self, hashes: &[u64]) {
        self.data.keyspace.table.prefetch_hashes(hashes);
    }

    /// Prefetches tree nodes into the CPU cache for each command whose first change is to a large
    /// tree. Each command is paired with [its hash](Keystore::first_key_hash). The prefetch ignores
    /// that earlier commands shift the positions of elements, because that rarely moves an element
    /// into another leaf.
    pub fn prefetch_trees<'a>(&self, commands: impl Iterator<Item = (&'a Command<'a>, u64)>) {
        let changes = commands
            .filter_map(|(command, hash)| self.data.keyspace.table.cold_change(command, hash));
        Tree::prefetch(changes.flat_map(|(tree, splices)| splices.map(move |it| (tree, it))));
    }
}

impl ItemSource for Keystore {
    #[inline]
    fn lookup(&self, key: &[u8], reads: bool) -> Result<ItemWithUsage<'_>, MissReason> {
        self.data.lookup(key, reads)
    }

    fn share(&self, key: &[u8]) -> Bytes {
        self.data.share(key)
    }

    fn prefetch<'k>(&self, keys: impl Iterator<Item = &'k [u8]>) {
        self.data.prefetch(keys);
    }
}

/// A view of the keystore for building the reply to the last write. It includes the items that this
/// write stored even if they expired immediately, so that `gat -1 key` returns the item, as in
/// memcached.
pub struct PostWriteView<'a>(pub &'a Keystore);

impl PostWriteView<'_> {
    fn lookup_plain(&self, key: &[u8]) -> Result<ItemRef<'_>, MissReason> {
        self.0.data.lookup_plain(key, |item| item.index() == self.0.executed())
    }
}

impl ItemSource for PostWriteView<'_> {
    fn lookup(&self, key: &[u8], reads: bool) -> Result<ItemWithUsage<'_>, MissReason> {
        self.lookup_plain(key).map(|item| to_found(item, self.0.now_stamp(), reads))
    }

    fn share(&self, key: &[u8]) -> Bytes {
        self.lookup_plain(key).map_or(Bytes::new(), ItemRef::share_value)
    }
}

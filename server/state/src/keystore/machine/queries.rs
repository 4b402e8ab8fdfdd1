//! What a server asks its keystore. Nothing here changes the state.

use std::sync::Arc;
use std::sync::atomic::Ordering;

use bytes::Bytes;
use collections::Tree;
use model::commands::LIBRARIES;
use model::commands::draft::Features;
use model::operation::{CHANNELS_DB, DATABASES};
use model::operation::{Db, EXPIRY_STEP_MS, Event, EventFormat, EventId, ItemView, Stamp};
use model::request::poll::{EventsPoll, TooOld};
use model::response::{Found, Items, Missing};
use model::settings::{ClusterSettings, KeyspaceEvents};
use model::transaction::{Measured, Size};

use super::Keystore;
use crate::command::{Action, Command};
use crate::keystore::dataset::found;
use crate::keystore::feeds::{Excerpt, History, Ring};
use crate::keystore::items::{ItemRef, Position};
use crate::keystore::sessions::Sessions;

impl Keystore {
    /// The item under `key`, if memcached's clients can see it.
    #[inline]
    pub fn get(&self, key: &[u8]) -> Option<ItemView<'_>> {
        self.get_in(0, key).filter(ItemView::is_plain)
    }

    /// The item of any type under `key` in a database, if it is alive.
    #[inline]
    pub fn get_in(&self, db: Db, key: &[u8]) -> Option<ItemView<'_>> {
        self.data.keyspace.get(db, key).map(|item| item.view_in(db))
    }

    /// Number of the clients' items. Expired ones count for up to half a second more, and those
    /// with a deleted prefix until they are swept: see [`Keystore::is_settled`].
    pub fn len(&self) -> u64 {
        self.data.keyspace.len()
    }

    /// Whether there are no items.
    pub fn is_empty(&self) -> bool {
        self.len() == 0
    }

    /// The size of a database. Items count as in [`Keystore::len`].
    pub fn size(&self, db: Db) -> Size {
        self.data.keyspace.size(db)
    }

    /// The memory of all items: keys, values and an overhead each. It is equal on all
    /// replicas that are [settled](Keystore::is_settled).
    pub fn memory_bytes(&self) -> u64 {
        // After a memory error, the sum may have wrapped around below zero.
        self.data.keyspace.position.sum.memory_bytes.cast_signed().max(0).cast_unsigned()
    }

    /// Bytes of items that were replaced or removed while a frozen keystore or a reply shared them.
    pub fn replaced_bytes(&self) -> u64 {
        self.data.sweeper.kept.load(Ordering::Relaxed)
    }

    /// The index, the clock and the counters that a checkpoint records.
    pub fn position(&self) -> &Position {
        &self.data.keyspace.position
    }

    /// Index of the last entry applied.
    pub fn applied(&self) -> u64 {
        self.data.keyspace.position.applied
    }

    /// The last cas token; 0 if there was none.
    pub fn cas_counter(&self) -> u64 {
        self.data.keyspace.position.cas_counter
    }

    /// What the data need of a Redis.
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

    /// Whether there may be a stale item.
    pub fn may_be_stale(&self) -> bool {
        self.data.indexes.may_be_stale
    }

    /// The sessions of forwarded writes.
    pub fn sessions(&self) -> &Sessions {
        &self.sessions
    }

    /// The settings as of the last applied entry.
    pub fn settings(&self) -> &Arc<ClusterSettings> {
        &self.data.settings
    }

    /// The keyspace notifications that the applied settings ask for.
    #[inline]
    pub fn keyspace_events(&self) -> KeyspaceEvents {
        self.data.feeds.keyspace_events
    }

    /// The time and the format of the last entry.
    #[inline]
    pub fn stamp(&self) -> Stamp {
        self.data.keyspace.position.stamp()
    }

    /// The replicated clock. A new leader starts at this time or later.
    pub fn clock_ms(&self) -> u64 {
        self.data.keyspace.clock_ms()
    }

    /// The approximate time on the replicated clock, even while nothing is written. It is only for
    /// answers that contain times, and has no effect on items.
    pub fn now_ms(&self) -> u64 {
        self.data.keyspace.now_ms()
    }

    /// [`Keystore::now_ms`], with its offset from Unix time.
    #[inline]
    pub fn present(&self) -> Stamp {
        self.data.keyspace.present()
    }

    /// The newest messages.
    #[inline]
    pub fn ring(&self) -> &Ring {
        &self.data.feeds.ring
    }

    /// The newest events.
    #[inline]
    pub fn history(&self) -> &History {
        &self.data.feeds.history
    }

    /// The position after the last entry that is applied.
    pub fn history_end(&self) -> EventId {
        debug_assert!(!self.is_begun, "the entry may have more events");
        EventId::end_of(self.data.feeds.history.revision_of(self.applied()))
    }

    /// The first events after `position` that a poll wants.
    ///
    /// # Errors
    /// The history no longer has all events after that position.
    pub fn excerpt(&self, poll: &EventsPoll, position: EventId) -> Result<Excerpt, TooOld> {
        self.history().excerpt(&self.data.keyspace.table, poll, position, self.history_end())
    }

    /// Appends an event of the history as watchers get it. Returns the work as bytes, or `None` if its
    /// fields are no longer known.
    pub fn encode_event(&self, event: Event<'_>, out: &mut Vec<u8>) -> Option<usize> {
        self.history().encode_event(&self.data.keyspace.table, event, EventFormat::V5, out)
    }

    /// When the replicated clock causes its next event, if watches or subscribers can see that.
    #[inline]
    pub fn next_expiry_ms(&self) -> Option<u64> {
        let flush_ms = self.data.keyspace.position.delayed_flush_ms();
        let next_ms = self.data.indexes.deadlines.next_ms().into_iter().chain(flush_ms).min();
        next_ms.filter(|_| self.data.feeds.has_expiry_events())
    }

    /// When the sums change next: at the end of a step, or at a later flush.
    pub fn next_deadline_ms(&self) -> Option<u64> {
        let flush = self.data.keyspace.position.delayed_flush_ms();
        flush.into_iter().chain(self.data.keyspace.sums.first_step_ms()).min()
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

    /// Whether an entry with this time would find all items and fields as they are.
    pub fn stays_until(&self, clock_ms: u64) -> bool {
        let ends = [
            self.data.indexes.deadlines.next_ms(),
            self.data.keyspace.position.delayed_flush_ms(),
            self.first_field_deadline_ms(),
        ];
        clock_ms <= self.clock_ms() || ends.into_iter().flatten().all(|at| at > clock_ms)
    }

    /// When the item under `key` expires or is flushed, if it is alive by the replicated clock.
    pub fn end_of(&self, db: Db, key: &[u8]) -> Option<u64> {
        self.data.keyspace.end_of(db, key)
    }

    /// The first deadline of any field that is not removed yet. It may have passed.
    #[inline]
    pub fn first_field_deadline_ms(&self) -> Option<u64> {
        self.data.indexes.expiring_fields.first_ms()
    }

    /// When the next field of the hash under `key` expires, after the replicated clock and after
    /// `after_ms`.
    pub fn next_field_end(&self, db: Db, key: &[u8], after_ms: u64) -> Option<u64> {
        self.first_field_deadline_ms()?;
        let item = self.data.keyspace.table.get_in(db, key)?;
        let deadlines = item.field_deadlines().filter(|_| self.data.keyspace.is_alive(item))?;
        deadlines.first_after(after_ms.max(self.clock_ms()))
    }

    /// For each database with items that expire: their mean deadline, up to a step late.
    pub fn mean_deadlines_ms(&self) -> impl Iterator<Item = (Db, u64)> {
        let sums = &self.data.keyspace.sums;
        let databases = &self.data.keyspace.table.databases;
        sums.in_use().filter_map(|id| Some((databases.number(id), sums.mean_step_ms(id)?)))
    }

    /// The long and the public lists, streams and sorted sets: in this order, each by falling length.
    pub fn longest(&self) -> &[Measured] {
        &self.data.indexes.longest.measured
    }

    /// The hash of a key.
    #[inline]
    pub fn hash(&self, key: &[u8]) -> u64 {
        self.data.keyspace.table.hash(key)
    }

    /// The hash of the key whose item a command changes first. Any number if there is no such key.
    /// It is valid until a [swap](Command::swaps) is applied.
    #[inline]
    pub fn hash_of(&self, command: &Command<'_>) -> u64 {
        if let Action::Write(operation) | Action::Format0(operation) = &command.action {
            operation.key().map_or(0, |key| self.hash(key))
        } else if let Action::Effects(effects) = &command.action {
            effects.first_key().map_or(0, |(db, key)| self.data.keyspace.table.hash_in(db, key))
        } else {
            0
        }
    }

    /// Makes the next accesses to items with these hashes faster; `PREFETCH_KEYS` at most.
    pub fn prefetch_hashes(&self, hashes: &[u64]) {
        self.data.keyspace.table.prefetch_hashes(hashes);
    }

    /// Makes these commands faster if they begin with a change of a large tree. Each comes with
    /// [its hash](Keystore::hash_of). The earlier ones move the ranks, but seldom to another leaf.
    pub fn prefetch_trees<'a>(&self, commands: impl Iterator<Item = (&'a Command<'a>, u64)>) {
        let changes = commands
            .filter_map(|(command, hash)| self.data.keyspace.table.cold_change(command, hash));
        Tree::prefetch(changes.flat_map(|(tree, splices)| splices.map(move |it| (tree, it.at))));
    }
}

impl Items for Keystore {
    #[inline]
    fn look(&self, key: &[u8], reads: bool) -> Result<Found<'_>, Missing> {
        self.data.look(key, reads)
    }

    fn share(&self, key: &[u8]) -> Bytes {
        self.data.share(key)
    }

    fn prefetch<'k>(&self, keys: impl Iterator<Item = &'k [u8]>) {
        self.data.prefetch(keys);
    }
}

/// The keystore for the answer to the last write. As in memcached, `gat -1 key` still returns the
/// item, although it expires at once.
pub struct AsWritten<'a>(pub &'a Keystore);

impl AsWritten<'_> {
    fn seen(&self, key: &[u8]) -> Result<ItemRef<'_>, Missing> {
        self.0.data.seen(key, |item| item.index() == self.0.applied())
    }
}

impl Items for AsWritten<'_> {
    fn look(&self, key: &[u8], reads: bool) -> Result<Found<'_>, Missing> {
        self.seen(key).map(|item| found(item, self.0.present(), reads))
    }

    fn share(&self, key: &[u8]) -> Bytes {
        self.seen(key).map_or(Bytes::new(), ItemRef::share_value)
    }
}

//! The lookahead, which predicts what the entries that a leader has proposed will do to its
//! keystore.
//!
//! For example, suppose that 50 clients send `INCR hits` at once. The leader cannot wait for each
//! entry to commit before running the next command, but it must not change its keystore before the
//! commit. The lookahead therefore holds the items as they will be:
//!
//! ```text
//! keystore, applied 6    hits = 41
//! log                    7: hits = 42    8: hits = 43
//! lookahead, through 8   hits = 43       the next INCR sees this
//! ```
//!
//! **Invariant.** The keystore combined with its lookahead shows the same items as the keystore
//! will after applying the same entries. The exception is a write that the keystore unexpectedly
//! skips, and that case is detected. Each transaction carries a [`Lookahead::guard`], the hash of
//! the writes that were expected to be skipped, and the keystore rejects the transaction if its own
//! hash differs (see `machine/apply.rs`).
//!
//! The lookahead interprets log entries with the same `rules` as the keystore, and only when a
//! transaction needs them.
//!
//! The lookahead's version of a large collection initially shares all leaves with the keystore's,
//! and each side copies the leaves that it changes. For a key that is written constantly, the
//! lookahead's version would grow into a full second copy, so the lookahead is rebuilt
//! periodically. A key with only one unapplied change needs no separate version, because that
//! change is [`Deferred`].

use std::ops::Range;
use std::sync::OnceLock;

use bytes::Bytes;
use collections::{DetachedNodes, Splices, Tree};
use hashbrown::HashTable;
use model::item::{Db, EventKind, ItemView, Stamp};
use model::limits::ITEM_OVERHEAD_BYTES;
use model::operation::{NewValue, any_packed_keys};
use model::settings::{ClusterSettings, KeyspaceEvents};
use model::transaction::Swap;

use crate::command::{Action, Command, RequestId, decode_settings_change};
use crate::keystore::dataset::Dataset;
use crate::keystore::dataset::rules::{EditContext, WriteTarget, splice_work_bytes};
use crate::keystore::items::{
    DatabaseId, HashedKey, Item, ItemFields, ItemRef, KeyHasher, PerDatabase, Scratch, Table,
    Usage, subtable_of,
};
use crate::keystore::machine::Keystore;
use crate::keystore::machine::apply::extend_skips_hash;
use crate::keystore::sessions::WriteStatus;

/// Controls how often the lookahead drops the changes that the keystore has already applied. It
/// does so once its size exceeds twice the size that remained last time, plus this many bytes.
const MIN_GROWTH_BYTES: u64 = 16 * 1024;

/// The lookahead is rebuilt once its copied leaves exceed twice their size after the last rebuild,
/// plus this many bytes.
const MIN_COPIED_BYTES: u64 = 4 * 1024 * 1024;

/// The effects of the entries that the leader has proposed, but not applied yet.
#[derive(Default)]
pub struct Lookahead {
    /// The index of the last entry that the lookahead includes.
    through: u64,
    clock_ms: u64,
    flush_at_ms: u64,
    pub(crate) cas_counter: u64,
    /// The expected hash of all skipped writes, not their number. See [`Lookahead::guard`].
    skips: u64,
    /// The last change of each key, per database. Databases are identified by number (via
    /// `DatabaseId::initial_for`), regardless of their current id.
    changed: PerDatabase<Unapplied<LastChange>>,
    bulk_deletes: Vec<BulkDelete>,
    /// The cluster settings and the keyspace notifications that they enable, if an entry changes
    /// the settings.
    pub(crate) settings: Option<(ClusterSettings, KeyspaceEvents)>,
    /// The log indexes of the included writes, by session and sequence number.
    ids: Unapplied<WriteId>,
    /// The approximate memory of `changed`, `bulk_deletes` and `ids`. `pruned_bytes` is its value
    /// after applied changes were last dropped.
    bytes: u64,
    pruned_bytes: u64,
    /// The memory of the tree leaves that the lookahead has copied or added. `first_copied_bytes`
    /// is its value after the last rebuild.
    copied_bytes: u64,
    first_copied_bytes: Option<u64>,
    /// The keystore's applied index at the last call of `follow`.
    followed: u64,
    scratch: Scratch,
}

/// A flush or a prefix delete.
struct BulkDelete {
    index: u64,
    db: Db,
    prefix: Box<[u8]>,
}

impl Lookahead {
    /// Returns the index of the last entry that the lookahead includes.
    pub fn through(&self) -> u64 {
        self.through
    }

    /// Returns the guard to attach to effects that are computed from this lookahead. The guard is
    /// the expected hash of all skipped writes, and the effects are applied only if it turns out to
    /// be correct.
    pub fn guard(&self) -> u64 {
        self.skips
    }

    /// Returns the approximate memory of the lookahead, in bytes.
    pub fn bytes(&self) -> u64 {
        self.bytes + self.copied_bytes
    }

    /// Forgets all entries. Call this when they may have been lost or were not applied as
    /// predicted.
    pub fn clear(&mut self) {
        if self.through > 0 {
            *self = Lookahead::default();
        }
    }

    /// Prepares for the entries after [`Lookahead::through`] and drops the changes that `keystore`
    /// has applied. Changes are dropped only occasionally, unless the lookahead exceeds
    /// `max_bytes`.
    pub fn follow(&mut self, keystore: &Keystore, max_bytes: u64) {
        let applied = keystore.applied();
        let first_bytes = *self.first_copied_bytes.get_or_insert(self.copied_bytes);
        let needs_rebuild = self.copied_bytes > 2 * first_bytes + MIN_COPIED_BYTES
            || (self.copied_bytes > 0 && self.bytes() > max_bytes);
        // Rebuild only after an entry has been applied, because the prediction must not change
        // within a batch.
        if needs_rebuild && self.followed != applied {
            self.clear();
        }
        self.followed = applied;

        // Once the keystore has applied every included entry, restart from its counters.
        let is_all_applied = self.through <= applied;
        if is_all_applied {
            let position = &keystore.data.keyspace.position;
            (self.through, self.clock_ms) = (applied, position.alive.clock_ms);
            self.flush_at_ms = position.flush_at_ms;
            self.copied_bytes = 0;
            self.settings = None;
            (self.cas_counter, self.skips) = (position.cas_counter, position.skips);
        }

        // Drop the applied changes, but usually only after the lookahead has doubled in size, so
        // that the cost of pruning is amortized.
        let limit = if is_all_applied {
            0
        } else {
            max_bytes.min(2 * self.pruned_bytes + MIN_GROWTH_BYTES)
        };
        if self.bytes > limit {
            self.bulk_deletes.retain(|wipe| wipe.index > applied);
            self.ids.prune(applied);
            self.bytes = (self.bulk_deletes.len() + self.ids.len()) as u64 * ITEM_OVERHEAD_BYTES;
            for changed in self.changed.values_mut() {
                changed.prune(applied);
                self.bytes += changed.values().map(LastChange::bytes).sum::<u64>();
            }
            self.pruned_bytes = self.bytes;
        }
    }

    /// Adds the next log entry. `command` is `None` if the entry has no command. The command must
    /// have format 3 or later, and must not swap databases.
    ///
    /// The command must not be the last entry of a *series* either. A series is a run of entries
    /// that carry the effects of one large transaction, and the lookahead ignores the effects in
    /// its earlier entries ([`Action::Part`]).
    pub fn push(&mut self, keystore: &Keystore, command: Option<&Command<'_>>) {
        self.through += 1;
        let Some(command) = command else { return };
        if self.is_flush_due(command.clock_ms) {
            self.record_bulk_delete(0, b"");
        }
        self.clock_ms = self.clock_ms.max(command.clock_ms);
        self.push_bundled(keystore, command);
    }

    /// Adds another [transaction](Command::unbundle) of the last entry.
    pub fn push_bundled(&mut self, keystore: &Keystore, command: &Command<'_>) {
        match &command.action {
            Action::Bundle(_) => command.unbundle().for_each(|it| self.push_bundled(keystore, &it)),
            Action::Write(_) | Action::Format0(_) | Action::Effects(_)
                if self.is_skipped(keystore, command) =>
            {
                self.skips = extend_skips_hash(self.skips, self.through, command);
            }
            Action::Write(operation) | Action::Format0(operation) => {
                self.record_write_id(keystore, command);
                let stamp = Stamp { clock_ms: self.clock_ms, ..command.stamp() };
                LookaheadWriter { lookahead: self, keystore }.apply_operation(operation, stamp, 0);
            }
            Action::Effects(effects) if effects.guard.is_none_or(|guard| guard == self.skips) => {
                self.record_write_id(keystore, command);
                effects.flushed().for_each(|db| self.record_bulk_delete(db, b""));
                let mut context = EditContext::after(self.cas_counter);
                let mut ahead = LookaheadWriter { lookahead: self, keystore };
                effects.iter().for_each(|effect| ahead.edit(effect, 0, &mut context));
            }
            Action::Evict { up_to, keys } => {
                for (db, key) in any_packed_keys(keys) {
                    let is_old = |item| keystore.data.keyspace.table.changed_at(db, item) <= *up_to;
                    if self.current(keystore, db, key).is_some_and(is_old) {
                        self.set(keystore, db, LastChange::Removed(key.into()));
                    }
                }
            }
            Action::Configure { change } => {
                if let Ok(change) = decode_settings_change(change) {
                    self.configure(keystore, |settings, index| settings.apply(index, change));
                }
            }
            Action::Effects(_)
            | Action::Part(_)
            | Action::Check { .. }
            | Action::Clock
            | Action::Resign { .. }
            | Action::Verdict { .. } => {}
        }
    }

    #[inline]
    pub(crate) fn changes_in(&self, db: Db) -> Option<&Unapplied<LastChange>> {
        self.changed.get(DatabaseId::initial_for(db))
    }

    #[inline]
    pub(crate) fn last_change(&self, db: Db, key: &[u8]) -> Option<&Row<LastChange>> {
        self.changes_in(db)?.get(key)
    }

    pub(crate) fn changed_databases(&self) -> impl Iterator<Item = Db> {
        self.changed.iter().filter(|(_, it)| it.len() > 0).map(|(id, _)| id.initial_number())
    }

    /// Returns the item that an entry with the time `clock_ms` would find.
    pub(crate) fn get<'a>(
        &'a self,
        keystore: &'a Keystore,
        (db, key): (Db, &[u8]),
        clock_ms: u64,
    ) -> Option<ItemRef<'a>> {
        let keyspace = &keystore.data.keyspace;
        let item = match self.last_change(db, key) {
            Some(changed) => changed.value.item(&keyspace.table)?,
            None => keyspace.table.get_in(db, key).filter(|item| keyspace.is_retained(*item))?,
        };

        // The item may still be removed by its deadline, by a delayed flush that becomes due, or by
        // a later flush or prefix delete. Locks survive all but their deadline.
        let wipes = |wipe: &BulkDelete| {
            let is_covered =
                item.index() < wipe.index && wipe.db == db && key.starts_with(&wipe.prefix);
            is_covered && !item.view_in(db).is_lock()
        };
        let is_gone = (1..=clock_ms.max(self.clock_ms)).contains(&item.deadline_ms())
            || (db == 0 && self.is_flush_due(clock_ms) && !item.view().is_lock())
            || self.bulk_deletes.iter().any(wipes);
        (!is_gone).then_some(item)
    }

    /// Returns whether the keystore's current items in `db` will have been flushed by `clock_ms`.
    pub(crate) fn is_flushed_by(&self, keystore: &Keystore, db: Db, clock_ms: u64) -> bool {
        let flushes =
            |it: &BulkDelete| it.index > keystore.applied() && it.db == db && it.prefix.is_empty();
        (db == 0 && self.is_flush_due(clock_ms)) || self.bulk_deletes.iter().any(flushes)
    }

    fn current<'a>(&'a self, keystore: &'a Keystore, db: Db, key: &[u8]) -> Option<ItemRef<'a>> {
        self.get(keystore, (db, key), self.clock_ms)
    }

    /// Builds the *head* of an item stored by the lookahead's last entry: the fields of `item`,
    /// plus the id of its database and the index of that entry.
    #[inline(always)]
    fn head<'a>(&self, keystore: &Keystore, item: ItemView<'a>) -> ItemFields<'a> {
        let database = keystore.data.keyspace.table.databases.id(item.db);
        ItemFields { item, database, index: self.through }
    }

    fn is_flush_due(&self, clock_ms: u64) -> bool {
        (1..=clock_ms).contains(&self.flush_at_ms)
    }

    /// Predicts whether the keystore will skip the write, as a duplicate or for lack of a session.
    fn is_skipped(&self, keystore: &Keystore, command: &Command<'_>) -> bool {
        command.id.is_some_and(|id| {
            self.ids.get(WriteId::from(id).key()).is_some()
                || keystore.look_up_write(id, command.stamp()) != WriteStatus::New
        })
    }

    #[cold]
    fn configure(&mut self, keystore: &Keystore, change: impl FnOnce(&mut ClusterSettings, u64)) {
        let applied = || (ClusterSettings::clone(keystore.settings()), keystore.keyspace_events());
        let (settings, events) = self.settings.get_or_insert_with(applied);
        change(settings, self.through);
        *events = settings.keyspace_events();
    }

    fn record_write_id(&mut self, keystore: &Keystore, command: &Command<'_>) {
        if let Some(id) = command.id {
            self.ids.insert(keystore.data.keyspace.table.hasher(), self.through, id.into());
            self.bytes += ITEM_OVERHEAD_BYTES;
        }
    }

    fn record_bulk_delete(&mut self, db: Db, prefix: &[u8]) {
        self.bulk_deletes.push(BulkDelete { index: self.through, db, prefix: prefix.into() });
        self.bytes += ITEM_OVERHEAD_BYTES;
        if db == 0 && prefix.is_empty() {
            self.flush_at_ms = 0;
        }
    }

    fn set(&mut self, keystore: &Keystore, db: Db, new: LastChange) {
        self.bytes += new.bytes();
        let hasher = keystore.data.keyspace.table.hasher();
        let old = self.changed.entry(DatabaseId::initial_for(db)).insert(hasher, self.through, new);
        self.bytes -= old.map_or(0, |old| old.bytes());
    }
}

/// The lookahead as the target of an entry's writes. It finds items by key, and needs no hashes.
struct LookaheadWriter<'a> {
    lookahead: &'a mut Lookahead,
    keystore: &'a Keystore,
}

impl WriteTarget for LookaheadWriter<'_> {
    fn dataset(&self) -> &Dataset {
        &self.keystore.data
    }

    fn last_token(&mut self) -> &mut u64 {
        &mut self.lookahead.cas_counter
    }

    fn item(&self, at: HashedKey<'_>) -> Option<ItemRef<'_>> {
        self.lookahead.current(self.keystore, at.db, at.key)
    }

    fn last_stored(&self, HashedKey { db, key, .. }: HashedKey<'_>) -> Option<ItemRef<'_>> {
        let changed = self.lookahead.last_change(db, key);
        let table = &self.dataset().keyspace.table;
        changed.map_or_else(|| table.get_in(db, key), |it| it.value.item(table))
    }

    fn store(&mut self, _: Option<EventKind>, hash: u64, item: ItemView<'_>, value: NewValue<'_>) {
        let ItemView { db, key, .. } = item;
        let needs_old = matches!(value, NewValue::Appended(_) | NewValue::Prepended(_));
        let old = needs_old
            .then(|| self.item(HashedKey { db, key, hash }).map(ItemRef::to_item))
            .flatten();
        let head = self.lookahead.head(self.keystore, item);
        let usage = Usage::UNKNOWN.after_use(self.lookahead.clock_ms, false);
        let old = old.as_ref().map(Item::borrowed);
        let new = self.lookahead.scratch.build_replacement(old, (&head, usage), value).into_item();
        self.lookahead.set(self.keystore, db, LastChange::Stored(new));
    }

    fn delete(&mut self, at: HashedKey<'_>) {
        self.lookahead.set(self.keystore, at.db, LastChange::Removed(at.key.into()));
    }

    fn remove_all(&mut self, prefix: Option<&[u8]>) {
        self.lookahead.record_bulk_delete(0, prefix.unwrap_or_default());
    }

    fn flush_at(&mut self, at_ms: u64) {
        self.lookahead.flush_at_ms = at_ms;
    }

    fn swap(&mut self, _: Swap<'_>) {
        unreachable!("a swap of databases must not be pushed to the lookahead");
    }

    /// Defers the splices if they are the item's last in their entry, which is when they have an
    /// event.
    fn try_splice(
        &mut self,
        event: Option<EventKind>,
        _: u64,
        item: ItemView<'_>,
        (splices, _): (Splices<'_>, Option<&Bytes>),
    ) -> bool {
        let ItemView { db, key, .. } = item;
        let LookaheadWriter { lookahead, keystore } = self;
        let earlier = lookahead.last_change(db, key);
        let is_busy = earlier.is_some_and(|earlier| earlier.index > keystore.applied());
        if event.is_none() || is_busy || splices.0.len() > Deferred::MAX_BYTES {
            return false;
        }
        let Some(base) = keystore.data.keyspace.table.get_in(db, key) else { return false };
        let head = lookahead.head(keystore, item);
        let deferred = Deferred::new(&mut lookahead.scratch, &head, base.view().cas, splices);
        lookahead.set(keystore, db, LastChange::Deferred(Box::new(deferred)));
        true
    }

    fn take_tree(&mut self, at: HashedKey<'_>, _: Splices<'_>) -> Option<Tree> {
        match self.lookahead.changed.entry(DatabaseId::initial_for(at.db)).get_mut(at.key) {
            Some(LastChange::Stored(item)) => item.take_tree(),
            Some(LastChange::Deferred(deferred)) => {
                self.lookahead.copied_bytes += deferred.result_bytes;
                deferred.take_tree(&self.keystore.data.keyspace.table)
            }
            Some(LastChange::Removed(_)) => None,
            None => self.item(at)?.tree().cloned(),
        }
    }

    fn set_setting(&mut self, name: &[u8], value: &[u8]) {
        self.lookahead.configure(self.keystore, |it, index| it.set_by_client(index, name, value));
    }

    fn dispose(&mut self, remains: DetachedNodes, splices: Splices<'_>) {
        self.lookahead.copied_bytes += (remains.retained_bytes + splices.0.len()) as u64;
    }

    fn record_copy(&mut self, bytes: usize) {
        self.lookahead.copied_bytes += bytes as u64;
    }
}

// The lookahead's tables, which hold the items changed by unapplied entries and the ids of their
// writes.
//
// Clients choose both keys and session ids, so both are hashed with the keystore's secret seed.

/// A table never shrinks below the capacity for this many rows.
const MIN_ROW_CAPACITY: usize = 1024;

/// A hash table of the rows written by unapplied entries.
pub(crate) struct Unapplied<T> {
    rows: HashTable<Row<T>>,
    hasher: KeyHasher,
    /// The distinct hashes of the rows, sorted by scan position. The first scan builds this list,
    /// and inserting a new row discards it.
    scan_order: OnceLock<Box<[u64]>>,
}

pub(crate) struct Row<T> {
    hash: u64,
    /// The index of the log entry that wrote this row.
    pub(crate) index: u64,
    pub(crate) value: T,
}

pub(crate) trait Keyed {
    fn key(&self) -> &[u8];
}

/// The last change of a key.
pub(crate) enum LastChange {
    Stored(Item),
    Deferred(Box<Deferred>),
    Removed(Box<[u8]>),
}

/// The session and the sequence number of a write.
pub(crate) struct WriteId([u8; 16]);

impl<T> Default for Unapplied<T> {
    fn default() -> Self {
        Unapplied {
            rows: HashTable::new(),
            hasher: KeyHasher::with_seed(0),
            scan_order: OnceLock::new(),
        }
    }
}

impl<T: Keyed> Unapplied<T> {
    pub(crate) fn len(&self) -> usize {
        self.rows.len()
    }

    pub(crate) fn values(&self) -> impl Iterator<Item = &T> {
        self.rows.iter().map(|row| &row.value)
    }

    #[inline]
    pub(crate) fn get(&self, key: &[u8]) -> Option<&Row<T>> {
        self.rows.find(self.hasher.hash(key), |row| row.value.key() == key)
    }

    /// Returns the keys whose [subtables](subtable_of) are in `range`, and the number of rows that
    /// had to be sorted to find them.
    pub(super) fn keys_at(&self, range: Range<usize>) -> (impl Iterator<Item = &[u8]>, usize) {
        let mut sorted = 0;
        let hashes = self.scan_order.get_or_init(|| {
            let mut hashes = Vec::from_iter(self.rows.iter().map(|row| row.hash));
            sorted = hashes.len();
            hashes.sort_unstable_by_key(|hash| (subtable_of(*hash), *hash));
            hashes.dedup();
            hashes.into()
        });
        let first_from = |position| hashes.partition_point(|hash| subtable_of(*hash) < position);
        let rows = hashes[first_from(range.start)..first_from(range.end)]
            .iter()
            .flat_map(|hash| self.rows.iter_hash(*hash).filter(move |row| row.hash == *hash));
        (rows.map(|row| row.value.key()), sorted)
    }

    pub(super) fn get_mut(&mut self, key: &[u8]) -> Option<&mut T> {
        Some(&mut self.rows.find_mut(self.hasher.hash(key), |row| row.value.key() == key)?.value)
    }

    /// Inserts a row, and returns the value that it replaces. An empty table adopts `hasher`.
    #[inline]
    pub(super) fn insert(&mut self, hasher: KeyHasher, index: u64, value: T) -> Option<T> {
        if self.rows.is_empty() {
            self.hasher = hasher;
        }
        let new = Row { hash: self.hasher.hash(value.key()), index, value };
        if let Some(old) = self.rows.find_mut(new.hash, |old| old.value.key() == new.value.key()) {
            return Some(std::mem::replace(old, new).value);
        }
        self.scan_order.take();
        self.rows.insert_unique(new.hash, new, |row| row.hash);
        None
    }

    /// Drops the rows of the entries up to `applied`.
    pub(super) fn prune(&mut self, applied: u64) {
        if !self.rows.is_empty() {
            self.scan_order.take();
            self.rows.retain(|row| row.index > applied);
            self.rows.shrink_to(MIN_ROW_CAPACITY + 4 * self.rows.len(), |row| row.hash);
        }
    }
}

impl LastChange {
    /// Returns the item after this change, or `None` if it was removed. `table` is the keystore's
    /// table.
    #[inline]
    pub(super) fn item<'a>(&'a self, table: &'a Table) -> Option<ItemRef<'a>> {
        match self {
            LastChange::Stored(item) => Some(item.borrowed()),
            LastChange::Deferred(deferred) => deferred.item(table),
            LastChange::Removed(_) => None,
        }
    }

    pub(super) fn bytes(&self) -> u64 {
        match self {
            LastChange::Stored(item) => item.borrowed().head_bytes(),
            LastChange::Deferred(deferred) => deferred.bytes(),
            LastChange::Removed(_) => ITEM_OVERHEAD_BYTES,
        }
    }
}

impl Keyed for LastChange {
    #[inline]
    fn key(&self) -> &[u8] {
        match self {
            LastChange::Stored(item) => item.borrowed().key(),
            LastChange::Deferred(deferred) => deferred.key(),
            LastChange::Removed(key) => key,
        }
    }
}

impl From<RequestId> for WriteId {
    fn from(id: RequestId) -> Self {
        WriteId((u128::from(id.session) << 64 | u128::from(id.sequence)).to_le_bytes())
    }
}

impl Keyed for WriteId {
    #[inline]
    fn key(&self) -> &[u8] {
        &self.0
    }
}

/// A change to a tree that the lookahead has recorded but not yet computed. The change consists of
/// *splices*, each of which replaces a run of consecutive entries in the tree with other entries.
///
/// The lookahead shares trees with the keystore, so each splice would copy a path of the tree. That
/// work is wasted unless a transaction reads the key before the entry is applied, so it is
/// postponed until such a read. If there is no such read, the leader computes the change only once,
/// when it applies the entry to its keystore, just like a follower.
///
/// **Invariant.** No earlier unapplied entry changes the key. The keystore therefore holds either
/// the item that the splices apply to or their result, and the cas token shows which.
///
/// No data flows from here into the keystore, so a wrong prediction or a lost entry cannot corrupt
/// the keystore.
pub(crate) struct Deferred {
    /// The new item's fields, with the splices stored in place of its value.
    change: Item,
    /// The cas token of the item that the splices apply to.
    base_token: u64,
    /// An estimate of the memory that the result does not share with the keystore.
    pub(super) result_bytes: u64,
    result: OnceLock<Item>,
}

impl Deferred {
    /// The maximum size of splices that are deferred. Storing larger ones costs as much as applying
    /// them.
    pub(super) const MAX_BYTES: usize = 8 * 1024;

    pub(super) fn new(
        scratch: &mut Scratch,
        head: &ItemFields<'_>,
        base_token: u64,
        splices: Splices<'_>,
    ) -> Self {
        Deferred {
            change: Item::build(scratch, &head.with_value(splices.0)),
            base_token,
            result_bytes: splice_work_bytes(splices) as u64,
            result: OnceLock::new(),
        }
    }

    #[inline(never)]
    pub(super) fn key(&self) -> &[u8] {
        self.change.borrowed().key()
    }

    /// Returns the memory of this change, including the result that a read would compute.
    #[inline(never)]
    pub(super) fn bytes(&self) -> u64 {
        self.change.borrowed().head_bytes() + self.result_bytes
    }

    /// Returns the item after the change, computing it if necessary. `table` is the keystore's
    /// table.
    #[inline(never)]
    pub(super) fn item<'a>(&'a self, table: &'a Table) -> Option<ItemRef<'a>> {
        let stored = table.get(table.hash_of(self.change.borrowed()), self.key())?;
        if stored.view().cas != self.base_token {
            return Some(stored);
        }
        Some(self.result.get_or_init(|| self.applied_to(stored)).borrowed())
    }

    /// Returns the tree after the change and drops the cached result, so that the caller can change
    /// the tree in place.
    pub(super) fn take_tree(&mut self, table: &Table) -> Option<Tree> {
        let tree = self.item(table)?.tree().cloned();
        self.result.take();
        tree
    }

    fn applied_to(&self, base: ItemRef<'_>) -> Item {
        let change = self.change.borrowed().view();
        let mut tree = base.tree().cloned().unwrap_or_default();
        Splices(change.value).for_each(|splice| tree.apply(splice, &mut DetachedNodes::default()));
        let item = ItemView { value: &tree.totals().encode(), tree: Some(&tree), ..change };
        let head =
            ItemFields { item, database: base.database(), index: self.change.borrowed().index() };
        Item::build(&mut Scratch::default(), &head)
    }
}

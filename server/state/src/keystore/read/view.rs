//! The view through which a transaction reads the keystore.
//!
//! On a leader, the keystore may include uncommitted entries. Every method of [`Source`] therefore
//! notes which of them its result depends on (see [`Keystore::take_dependency`]), unless it reads
//! only state that such entries cannot change, like the settings.
//!
//! The leader also uses the view to prepare the transaction's log entry: to encode its reply, to
//! estimate how much memory it adds, and to split effects that are too large for one entry.

use std::collections::BTreeSet;
use std::sync::atomic::Ordering;

use bytes::Bytes;
use collections::Totals;
use collections::types::Chunks;
use model::commands::draft::LastSeenTimes;
use model::commands::{POSITION_BITS, SPREAD_CURSOR};
use model::item::{DATABASES, Db, FIRST_HIGH_DB, ItemType, ItemView, SCRIPTS_DB, Stamp};
use model::limits::{ITEM_OVERHEAD_BYTES, item_bytes};
use model::settings::{ClusterSettings, KeyspaceEvents};
use model::transaction::{
    BYTES_PER_ITEM, Edit, Effect, Effects, HistorySummary, QueueMeasurement, Reply, RunOutput,
    ServerInfo, Size, Source, Spliced, StoredItem, Swap,
};

use crate::command::{Fragment, Piece};
use crate::keystore::dataset::rules::splice_work_bytes;
use crate::keystore::items::{ItemRef, Keyspace, SUBTABLES, hash, subtable_of};
use crate::keystore::machine::Keystore;
use crate::keystore::sessions::ReferringReply;

/// The maximum number of bits in a cursor, chosen so that a JavaScript number can hold it.
const CURSOR_BITS: u32 = 53;

// The cursor of a spread database has room for the number of a subtable.
const _: () = assert!(SUBTABLES <= 1 << POSITION_BITS);

/// Limits the work of applying one part of a large transaction. A part ends once its estimated
/// work, in bytes, reaches this multiple of the target part size.
const WORK_PER_BYTE: usize = 4;

/// A single change is split into fragments if it is larger than this many times the target part
/// size.
const MAX_PARTS_PER_CHANGE: usize = 5;

/// The state that a transaction reads.
pub struct View<'a> {
    /// The state after the last executed entry.
    pub keystore: &'a Keystore,
    /// The current time.
    pub now: Stamp,
    /// Whether the transaction may become the next entry, with `now` as its stamp. It then sees no
    /// item that expires by that time. For a read, `now` has no effect on which items are visible.
    pub is_next_entry: bool,
    /// A callback that collects facts about the server if a command needs them.
    pub facts: &'a dyn Fn() -> ServerInfo,
}

impl View<'_> {
    /// Appends the reply of a transaction that ran on this view. The encoded reply may refer to an
    /// item instead of repeating its value.
    #[inline(never)]
    pub fn encode_reply(&self, done: &RunOutput, out: &mut Vec<u8>) {
        let effects = done.effects(None, &[]);
        let may_refer =
            done.reply.bytes() > ReferringReply::MIN_STRING_BYTES && effects.flushes.is_empty();
        if may_refer
            && let Some((db @ ..DATABASES, key)) = effects.first_key()
            && let Some(item) = self.item(db, key).filter(|it| it.item_type() == ItemType::String)
        {
            return ReferringReply::encode(&done.reply, item, None, out);
        }
        done.reply.encode(out);
    }

    /// Appends the reply of a `GET` on this view as a reference to its item.
    #[inline(never)]
    pub fn encode_read(&self, reply: &Reply, (db, key): (u8, &[u8]), out: &mut Vec<u8>) {
        match self.item(db.into(), key) {
            Some(item) => ReferringReply::encode(reply, item, Some(db), out),
            None => reply.encode(out),
        }
    }

    /// Returns the number of bytes by which `effects` would grow the client items. The result is
    /// negative if they would shrink.
    pub fn growth_by(&self, effects: &Effects<'_>) -> i64 {
        let flushed = effects.flushed().filter(|db| *db < DATABASES);
        let mut old: u64 = flushed.map(|db| self.size(db).bytes).sum();
        let mut new = 0;
        let swap = effects.swap().unwrap_or(Swap::NONE);
        for Effect { db, key, edit } in effects.iter().filter(|effect| effect.db < DATABASES) {
            let origin = swap.origin(db);
            let item = || self.item(origin, key).filter(|_| !effects.flushes.contains(origin));
            new += match edit {
                Edit::Hold
                | Edit::Publish(..)
                | Edit::Configure(_)
                | Edit::Swap(_)
                | Edit::Splice(Spliced { is_last: false, .. }) => continue,
                Edit::Deadline(ms) => {
                    let Some(item) = item().filter(|it| it.tree().is_none()) else { continue };
                    item_bytes(key.len() + item.view().value.len(), ms != 0)
                }
                Edit::Splice(Spliced {
                    item_type: ItemType::String,
                    tree_bytes,
                    deadline_ms,
                    ..
                }) => item_bytes(key.len() + Chunks::string_bytes(tree_bytes), deadline_ms != 0),
                Edit::Splice(Spliced { tree_bytes: bytes, .. }) => {
                    let of_tree = Totals { bytes, ..Totals::default() }.memory_bytes();
                    ITEM_OVERHEAD_BYTES + (key.len() + Totals::BYTES) as u64 + of_tree
                }
                Edit::Remove => 0,
                Edit::Put(put) => item_bytes(key.len() + put.value_bytes(), put.deadline_ms != 0),
            };
            old += item().map_or(0, ItemRef::memory_bytes);
        }
        new.cast_signed() - old.cast_signed()
    }

    /// Splits `effects` into pieces of about `part_bytes` bytes, each of which is quick to apply.
    pub fn split_effects<'a>(&self, effects: &Effects<'a>, part_bytes: usize) -> Vec<Piece<'a>> {
        let mut parts = Vec::new();
        let mut last = *effects;
        let swap = effects.swap().unwrap_or(Swap::NONE);
        let mut bytes = 0;
        let mut work_bytes = 0;

        // `last` holds everything that is not in a part yet. The part being built consists of the
        // first `bytes` bytes of its changes. A very large change gets fragments of its own.
        for (effect, length) in effects.iter_with_sizes() {
            let is_large = length > MAX_PARTS_PER_CHANGE * part_bytes;
            let is_full = bytes >= part_bytes || work_bytes >= WORK_PER_BYTE * part_bytes;
            if is_full || (is_large && bytes > 0) {
                let changes = &last.changes[..bytes];
                parts.push(Piece::Effects(Effects { changes, ..Effects::default() }));
                last.changes = &last.changes[bytes..];
                (bytes, work_bytes) = (0, 0);
            }
            if is_large {
                parts.extend(
                    Fragment::split(&last.changes[..length], part_bytes).map(Piece::Fragment),
                );
                last.changes = &last.changes[length..];
            } else {
                bytes += length;
                work_bytes += self.work_bytes(Effect { db: swap.origin(effect.db), ..effect });
            }
        }

        // Split a long reply too. The last part keeps its end, the guard and the flushes.
        while last.reply.len() > part_bytes {
            let reply = &last.reply[..part_bytes];
            parts.push(Piece::Effects(Effects { reply, ..Effects::default() }));
            last.reply = &last.reply[part_bytes..];
        }
        parts.push(Piece::Effects(last));
        parts
    }

    /// Estimates the work of applying a change, in bytes. Even a short change can be expensive,
    /// because both the old and the new item are hashed.
    fn work_bytes(&self, Effect { db, key, edit }: Effect<'_>) -> usize {
        let old_bytes = self.item(db, key).map_or(0, |it| key.len() + it.view().value.len());
        let new_bytes = match edit {
            Edit::Remove | Edit::Configure(_) | Edit::Swap(_) => 0,
            Edit::Splice(spliced) => spliced.splices.map(splice_work_bytes).sum(),
            Edit::Deadline(_) | Edit::Hold => old_bytes,
            Edit::Put(put) => put.value_bytes(),
            Edit::Publish(_, payload) => payload.len(),
        };
        BYTES_PER_ITEM + old_bytes / 8 + new_bytes
    }

    #[inline]
    fn keyspace(&self) -> &Keyspace {
        &self.keystore.data.keyspace
    }

    #[inline]
    fn item(&self, db: Db, key: &[u8]) -> Option<ItemRef<'_>> {
        let data = &self.keystore.data;
        let hash = data.keyspace.table.hash_in(db, key);
        // A write waits for all earlier entries anyway.
        let found = match self.is_next_entry {
            true => data.keyspace.table.get(hash, key),
            false => data.look_up_for_read(hash, key),
        };
        found.filter(|item| self.is_visible(db, *item))
    }

    #[inline]
    fn is_visible(&self, db: Db, item: ItemRef<'_>) -> bool {
        if !self.is_next_entry {
            return self.keyspace().is_visible(item);
        }
        let now_ms = self.now.clock_ms.max(self.keyspace().clock_ms());
        self.keyspace().is_retained(item)
            && !(1..=now_ms).contains(&item.deadline_ms())
            && (!self.is_flush_due(db) || item.view().is_lock())
    }

    /// Returns whether the next entry triggers a delayed flush of `db`, which only locks survive.
    #[inline]
    fn is_flush_due(&self, db: Db) -> bool {
        let flush_at_ms = self.keyspace().position.flush_at_ms;
        db == 0 && self.is_next_entry && (1..=self.now.clock_ms).contains(&flush_at_ms)
    }

    /// Returns the scan cursor of the first subtable. The cursors of the other subtables follow it.
    ///
    /// The order of a scan depends on the table's hash seed, so a cursor from a table with another
    /// seed is meaningless here. The cursors are therefore derived from the seed, which makes a
    /// foreign cursor recognizable. The hashed text includes a version for the same reason, because
    /// another release may scan in a different order.
    fn first_cursor(&self) -> u64 {
        let name = hash::chained(b"cursor 2", self.keyspace().table.hasher().seed());
        (name >> (u64::BITS - CURSOR_BITS)) & !(SUBTABLES as u64 - 1) & !SPREAD_CURSOR
    }

    #[inline(always)]
    fn to_stored(&self, db: Db, item: ItemRef<'_>) -> StoredItem {
        let ItemView { item_type, flags, deadline_ms, cas, tree, .. } = item.view();
        let value = if tree.is_some() { Bytes::new() } else { item.share_value() };
        let revision = self.keyspace().table.changed_at(db, item);
        StoredItem { item_type, value, tree: tree.cloned(), flags, deadline_ms, cas, revision }
    }

    /// Like [`Source::was_stored_after`], but only for the database that currently has the number
    /// `db`.
    fn may_have_stored_after(&self, db: Db, key: &[u8], revision: u64) -> bool {
        let hash = self.keyspace().table.hash_in(db, key);
        self.keystore.data.look_up_for_read(hash, key).is_some_and(|item| item.index() > revision)
            || self.keystore.data.indexes.removals.may_have_stored_after(hash, revision)
    }
}

impl Source for View<'_> {
    fn now(&self) -> Stamp {
        self.now
    }

    fn passed_ms(&self) -> u64 {
        match self.is_next_entry {
            true => self.now.clock_ms,
            false => self.keyspace().position.alive.passed_ms(),
        }
    }

    fn revision(&self) -> u64 {
        // If the last entry has only begun, this is a read that precedes that entry's write in its
        // batch. The read does not see the write, so report the previous entry.
        let last = self.keystore.executed() - u64::from(self.keystore.is_begun);
        // A read reports no later entry than it has to wait for anyway.
        let seen = self.keystore.applied().max(self.keystore.data.undo.dependency());
        if self.is_next_entry { last } else { last.min(seen) }
    }

    fn cas_counter(&self) -> u64 {
        self.keystore.depend_on_all();
        self.keystore.cas_counter()
    }

    fn random(&self) -> u64 {
        let numbers =
            [self.keystore.random_draws.fetch_add(1, Ordering::Relaxed), self.now.clock_ms];
        let seed = self.keyspace().table.hasher().seed();
        hash::chained(numbers.map(u64::to_le_bytes).as_flattened(), seed)
    }

    fn get(&self, db: Db, key: &[u8]) -> Option<StoredItem> {
        self.item(db, key).map(|item| self.to_stored(db, item))
    }

    fn contains(&self, db: Db, key: &[u8]) -> bool {
        self.item(db, key).is_some()
    }

    fn read(&self, db: Db, key: &[u8]) -> Option<StoredItem> {
        let item = self.item(db, key)?;
        item.usage.use_at(self.now.clock_ms, true);
        if db == SCRIPTS_DB {
            self.keystore.data.indexes.script_cache.touch(key, self.keystore.executed() + 1);
        }
        Some(self.to_stored(db, item))
    }

    fn was_stored_after(&self, db: Db, key: &[u8], revision: u64) -> bool {
        let databases = &self.keyspace().table.databases;
        if databases.swapped_at(db) <= revision {
            return self.may_have_stored_after(db, key, revision);
        }
        // The database was swapped since `revision`. Any of the swapped databases may have had the
        // number `db` in the meantime, so check all of them.
        let mut swapped = databases.swapped_after(revision).map(Db::from);
        swapped
            .any(|db| self.item(db, key).is_some() || self.may_have_stored_after(db, key, revision))
    }

    fn locks(&self) -> BTreeSet<Bytes> {
        self.keystore.depend_on_all();
        let first = self.keyspace().table.databases.id(0);
        let keys = self.keystore.data.indexes.locks.with_prefix(first, b"");
        let is_lock = |key: &&[u8]| self.item(0, key).is_some_and(|item| item.view().is_lock());
        keys.filter(is_lock).map(Bytes::copy_from_slice).collect()
    }

    fn size(&self, db: Db) -> Size {
        self.keystore.depend_on_all();
        if !self.is_flush_due(db) {
            return self.keystore.size(db);
        }
        let locks = self.locks();
        let bytes = locks.iter().filter_map(|key| self.item(0, key)).map(ItemRef::memory_bytes);
        Size { items: locks.len() as u64, expiring: locks.len() as u64, bytes: bytes.sum() }
    }

    fn high_databases(&self) -> Vec<Db> {
        self.keystore.depend_on_all();
        let Keyspace { sums, table, .. } = self.keyspace();
        let used = sums.in_use().map(|id| table.databases.number(id));
        used.filter(|db| (FIRST_HIGH_DB.into()..DATABASES).contains(db)).collect()
    }

    fn scan(&self, db: Db, cursor: u64, visit: &mut dyn FnMut(&[u8], ItemType)) -> (u64, usize) {
        self.keystore.depend_on_all();
        let first = self.first_cursor();
        let at =
            cursor.checked_sub(first).filter(|at| *at < SUBTABLES as u64).unwrap_or(0) as usize;
        let table = &self.keyspace().table;
        let database = table.databases.id(db);
        let (passed, items) = table.next_items_of(database, at);
        let is_last = at + passed == SUBTABLES;
        let mut examined = 0;
        items.for_each(|item| {
            examined += 1;
            if item.database() == database && self.is_visible(db, item) {
                visit(item.key(), item.item_type());
            }
        });
        (if is_last { 0 } else { first + (at + passed) as u64 }, examined)
    }

    fn scan_start(&self, cursor: u64) -> u64 {
        let first = self.first_cursor();
        if (first..first + SUBTABLES as u64).contains(&cursor) { cursor } else { first }
    }

    fn cursor_of(&self, key: &[u8]) -> u64 {
        self.first_cursor() + subtable_of(self.keyspace().table.hasher().hash(key)) as u64
    }

    fn random_cursor(&self) -> u64 {
        self.first_cursor() + self.random() % SUBTABLES as u64
    }

    fn idle_s(&self, db: Db, key: &[u8]) -> u64 {
        self.item(db, key).map_or(0, |item| item.usage.use_at(self.now.clock_ms, false).1)
    }

    fn last_seen_times(&self) -> Option<&LastSeenTimes> {
        Some(&self.keystore.data.indexes.sightings)
    }

    fn hashes_with_deadlines(&self, db: Db) -> u64 {
        self.keystore.depend_on_all();
        let data = &self.keystore.data;
        data.indexes.expiring_fields.count(data.keyspace.table.databases.id(db))
    }

    fn facts(&self) -> ServerInfo {
        self.keystore.depend_on_all();
        (self.facts)()
    }

    fn settings(&self) -> Option<&ClusterSettings> {
        Some(&self.keystore.data.settings)
    }

    fn keyspace_events(&self) -> KeyspaceEvents {
        self.keystore.keyspace_events()
    }

    fn longest_queues(&self) -> &[QueueMeasurement] {
        self.keystore.depend_on_all();
        self.keystore.longest_queues()
    }

    fn history_bytes(&self) -> usize {
        self.keystore.data.feeds.history.bytes() as usize
    }

    fn history(&self, db: u8, prefix: &[u8]) -> HistorySummary {
        self.keystore.history().summary(&self.keyspace().table, db, prefix)
    }
}

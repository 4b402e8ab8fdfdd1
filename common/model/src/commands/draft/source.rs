//! What a transaction reads: the items, and facts about the cluster.

use std::cell::Cell;
use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};
use std::hash::{BuildHasher, BuildHasherDefault, DefaultHasher};
use std::sync::atomic::Ordering::Relaxed;
use std::sync::atomic::{AtomicBool, AtomicU64};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use bytes::Bytes;
use collections::Tree;
use collections::types::{FieldDeadlines, StringView};

use super::interpreter::KillSwitch;
use super::sightings::Sightings;
use crate::limits::MAX_PREFIX_BYTES;
use crate::operation::{DATABASES, Db, EventId, FIRST_HIGH_DB, ItemType, Stamp};
use crate::settings::{ClusterSettings, EvictionPolicy, KeyspaceEvents};

/// An item of the keystore.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Stored {
    /// The type, which says how to interpret the value.
    pub item_type: ItemType,
    /// The bytes of a string, or the packed entries of a collection. With a `tree`, the tree's
    /// totals.
    pub value: Bytes,
    /// The entries of a large collection, or the chunks of a string.
    pub tree: Option<Box<Tree>>,
    /// The flags of memcached's clients.
    pub flags: u32,
    /// When the item expires, on the replicated clock; 0 for never.
    pub deadline_ms: u64,
    /// The item's cas token.
    pub cas: u64,
    /// The index of the last entry that changed the item or swapped its database.
    pub revision: u64,
}

impl Stored {
    /// The bytes of an item that is a string.
    pub fn string(&self) -> StringView<'_> {
        StringView::of_item(&self.value, self.tree.as_deref())
    }

    /// The expiry times of the fields, if the item is a hash that has any.
    #[inline]
    pub fn field_deadlines(&self) -> Option<FieldDeadlines<'_>> {
        FieldDeadlines::of(self.tree.as_deref().filter(|_| self.item_type == ItemType::Hash)?)
    }
}

/// The state that a transaction runs against. It does not change meanwhile.
pub trait Source {
    /// The time at which the transaction runs.
    fn now(&self) -> Stamp;

    /// Expiry times up to this one have passed. For a read, [`Source::now`] may be later, but it is
    /// only one server's estimate, which must not decide what a client sees.
    fn passed_ms(&self) -> u64 {
        self.now().clock_ms
    }

    /// The index of the last entry that this state includes.
    fn revision(&self) -> u64;

    /// The last cas token.
    fn cas_counter(&self) -> u64;

    /// A random number that clients cannot predict. Each call returns a new one.
    fn random(&self) -> u64;

    /// The item under `key`.
    fn get(&self, db: Db, key: &[u8]) -> Option<Stored>;

    /// Like [`Source::get`], and the item counts as used, so it is evicted later.
    fn read(&self, db: Db, key: &[u8]) -> Option<Stored> {
        self.get(db, key)
    }

    /// Whether a key without an item may have had one that was stored after `revision`.
    fn was_stored_after(&self, db: Db, key: &[u8], revision: u64) -> bool;

    /// The keys of the [locks](crate::operation::ItemView::is_lock).
    fn locks(&self) -> BTreeSet<Bytes> {
        BTreeSet::new()
    }

    /// The size of a database.
    fn size(&self, db: Db) -> Size;

    /// The [high](FIRST_HIGH_DB) databases that may have items.
    fn high_databases(&self) -> Vec<Db> {
        (FIRST_HIGH_DB.into()..DATABASES).filter(|db| self.size(*db).items > 0).collect()
    }

    /// The number of keys changed by entries that are not applied yet. [`Source::size`] examines
    /// each of these keys.
    fn unapplied_keys(&self, _db: Db) -> usize {
        0
    }

    /// Visits the keys in one small part of a database. Returns the cursor of the next part and the
    /// number of items examined. Cursor 0 starts the scan, and is returned after the last part. A
    /// cursor from another server restarts the scan.
    fn scan(&self, db: Db, cursor: u64, visit: &mut dyn FnMut(&[u8], ItemType)) -> (u64, usize);

    /// The cursor at which [`Source::scan`] starts if it is given `cursor`. The two differ for 0,
    /// and for a cursor from another server.
    fn start_of(&self, cursor: u64) -> u64;

    /// The position of `key` in a scan of any database, whether or not the key exists. A part has
    /// the keys from its [start](Source::start_of) up to the cursor of the next part.
    fn cursor_of(&self, key: &[u8]) -> u64;

    /// The cursor of a random part, for [`Source::scan`].
    fn random_cursor(&self) -> u64 {
        0
    }

    /// The seconds since the item under `key` was last used on this server.
    fn idle_s(&self, _db: Db, _key: &[u8]) -> u64 {
        0
    }

    /// What this server remembers of the consumers of streams.
    fn sightings(&self) -> Option<&Sightings> {
        None
    }

    /// How many hashes of a database have a field that expires. Flushed hashes count until they are
    /// swept.
    fn hashes_with_deadlines(&self, _db: Db) -> u64 {
        0
    }

    /// The facts that `INFO` and similar commands report.
    fn facts(&self) -> Facts;

    /// The cluster's settings in this state.
    fn settings(&self) -> Option<&ClusterSettings> {
        None
    }

    /// [`ClusterSettings::keyspace_events`], without a lookup in the settings.
    fn keyspace_events(&self) -> KeyspaceEvents {
        KeyspaceEvents::default()
    }

    /// The longest queues, and those whose keys an operator has made public, as this server last
    /// measured them.
    fn longest(&self) -> &[Measured] {
        &[]
    }

    /// The size of the history of events, in bytes.
    fn history_bytes(&self) -> usize {
        0
    }

    /// Summarizes the history's events for a prefix. This examines all events.
    fn history(&self, _db: u8, _prefix: &[u8]) -> HistorySummary {
        HistorySummary::default()
    }
}

/// Whether a transaction has read the time, or the revision, of its position in the log.
#[derive(Default)]
pub(crate) struct Learned {
    pub(crate) time: bool,
    pub(crate) revision: Cell<bool>,
}

/// A queue as last measured: see [`Source::longest`].
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Measured {
    /// A list, a stream or a sorted set.
    pub item_type: ItemType,
    /// The queue's database.
    pub db: u8,
    /// The queue's key.
    pub key: Bytes,
    /// The number of elements in the queue.
    pub length: usize,
    /// The work that waits in the queue.
    pub backlog: Backlog,
}

impl Measured {
    /// This many of the longest queues of each type are reported, whatever their keys.
    pub const RANKS: usize = 10;
}

/// The work that waits in a queue. For a stream, this is the backlog of its slowest group.
#[derive(Clone, PartialEq, Eq, Default, Debug, serde::Serialize, serde::Deserialize)]
pub struct Backlog {
    /// The elements of a list, the due members of a sorted set, or a group's lag and pending
    /// entries.
    pub waiting: u64,
    /// For how many seconds work has waited while nothing was taken.
    pub undrained_secs: u64,
    /// The number of a stream's groups.
    pub groups: u64,
    /// The entries that the slowest group has read, but not acknowledged.
    pub pending: u64,
    /// The name of the slowest group. It is as secret as the key.
    pub group: Option<String>,
}

/// What the history holds for one prefix: see [`Source::history`].
#[derive(Clone, PartialEq, Eq, Default, Debug)]
pub struct HistorySummary {
    /// The oldest position after which the history has all events.
    pub oldest: EventId,
    /// No event is after this position.
    pub newest: EventId,
    /// The number of events in the whole history.
    pub examined: usize,
    /// The number of the events of the prefix.
    pub events: usize,
    /// The first event of the prefix, encoded. Empty if there is none.
    pub first: Bytes,
    /// The last event of the prefix, encoded. Empty if there is none.
    pub last: Bytes,
}

/// The size of a database. Expired items count for up to half a second more.
#[derive(Clone, Copy, PartialEq, Eq, Default, Debug)]
pub struct Size {
    /// The number of items.
    pub items: u64,
    /// The number of items that have a TTL.
    pub expiring: u64,
    /// The memory of all items, in bytes.
    pub bytes: u64,
}

/// Facts about the server that runs a transaction, and about its cluster.
#[derive(Clone, Default, Debug)]
#[allow(missing_docs, reason = "the names say it")]
pub struct Facts {
    pub server_name: String,
    pub cluster: String,
    pub pid: u32,
    pub port: u16,
    pub uptime_s: u64,
    pub voters: usize,
    pub connections: u64,
    pub waiters: u64,
    pub memory_bytes: u64,
    pub peak_memory_bytes: u64,
    pub resident_bytes: u64,
    /// The memory of the machine, or the limit of the container.
    pub usable_bytes: u64,
    /// The memory limit; 0 for none.
    pub memory_limit_bytes: u64,
    pub policy: EvictionPolicy,
    /// The memory of the scripts that may be evicted.
    pub cached_script_bytes: u64,
    /// The totals in the section Stats of `INFO`, with their names.
    pub totals: Vec<(&'static str, u64)>,
    /// The totals of `INFO` at the last `CONFIG RESETSTAT`.
    pub baseline: Baseline,
    /// The mean expiry time of each database that has items with a TTL.
    pub mean_deadlines_ms: BTreeMap<Db, u64>,
    pub has_server_without_high_databases: bool,
    pub is_log_failing: bool,
    pub is_checkpoint_failing: bool,
    pub is_checkpointing: bool,
    pub log_bytes: u64,
    pub saves: Saves,
    /// The Unix time of the last checkpoint, or else of the start.
    pub saved_at_s: u64,
    pub hot_keys: HotKeys,
    /// The kill switch of the script that holds up the writes, if there is one.
    pub running_script: Option<KillSwitch>,
    pub upkeep: Upkeep,
}

/// What a server does in the background, and the memory that it needs beside its items.
#[derive(Clone, Default, Debug)]
#[allow(missing_docs, reason = "the names say it")]
pub struct Upkeep {
    pub ticks_per_second: u64,
    pub interpreter_bytes: u64,
    pub client_buffer_bytes: u64,
    /// The expired and flushed items whose memory is not freed yet.
    pub dead_items: u64,
    pub reclaimed_items: u64,
    /// For how long defragmentation has been running, if it is.
    pub defragmenting_ms: Option<u64>,
    /// `MEMORY PURGE` sets this flag, and the server clears it when it begins to defragment.
    pub wants_purge: Arc<AtomicBool>,
    pub over_limit_ms: u64,
    /// The number of items that the server loaded at its start.
    pub loaded_items: u64,
    /// The number of writes that the server has applied since its start.
    pub changes: u64,
    pub checkpoints: u64,
    pub checkpoint_bytes: u64,
    pub checkpoint_took_ms: u64,
    /// For how long a checkpoint has been under way, if one is.
    pub checkpointing_ms: Option<u64>,
}

/// The values of named totals at their last reset. Clones share them.
#[derive(Clone, Default, Debug)]
pub struct Baseline(Arc<Mutex<Vec<(&'static str, u64)>>>);

impl Baseline {
    /// From now on, these totals count from 0.
    pub fn reset(&self, totals: Vec<(&'static str, u64)>) {
        *self.0.lock().unwrap_or_else(PoisonError::into_inner) = totals;
    }

    /// Subtracts from each of `numbers` the value that the total of that name had at the last
    /// reset.
    pub fn since<'a>(&self, mut numbers: Vec<(&'a str, u64)>) -> Vec<(&'a str, u64)> {
        let at_reset = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        for (name, number) in &mut numbers {
            let then =
                at_reset.iter().find(|(total, _)| total == name).map_or(0, |(_, then)| *then);
            *number = number.saturating_sub(then);
        }
        numbers
    }
}

/// Numbers a server's checkpoints, so that a client can ask for the next one and wait for it.
/// Clones share the numbers, because a command may run on another thread.
#[derive(Clone, Default, Debug)]
pub struct Saves(Arc<Numbers>);

/// The state behind `Saves`. The fields from `wanted` to `written` each hold the number of the
/// newest checkpoint of that kind.
#[derive(Default, Debug)]
struct Numbers {
    wanted: AtomicU64,
    awaited: AtomicU64,
    /// The number of the last checkpoint that was requested for a save.
    save: AtomicU64,
    /// The number of the last checkpoint whose state is in the RDB file.
    dumped: AtomicU64,
    rewrite: AtomicU64,
    begun: AtomicU64,
    ended: AtomicU64,
    written: AtomicU64,
    /// The count of saves that transactions have scheduled, and that have no number yet.
    scheduled: AtomicU64,
    dump: Mutex<Option<DumpStatus>>,
    is_memory_only: AtomicBool,
    /// The server's count of changes at the checkpoint that began last, and at the last save.
    begun_changes: AtomicU64,
    saved_changes: AtomicU64,
    /// The count of all saves.
    saves: AtomicU64,
}

/// The status of the RDB file that a server in place of Redis writes with its checkpoints.
#[derive(Clone, Default, Debug)]
pub struct DumpStatus {
    /// Redis's `dir`.
    pub dir: String,
    /// Redis's `dbfilename`.
    pub name: String,
    /// The Unix time at which the file was last written, or else the time of the server's start.
    pub saved_at_s: u64,
    /// Why the last attempt to write the file has failed.
    pub error: Option<String>,
    /// Whether `dir` has Redis files that the store has neither loaded nor written.
    pub has_foreign_files: bool,
    /// The number of writes that this server has executed.
    pub writes: u64,
    /// Whether another server leads, and so gets the saves.
    pub follows: bool,
    /// The value of `save`, if a client has set one.
    pub save: Option<String>,
    /// The value of `appendonly`, if a client has set one.
    pub appendonly: Option<bool>,
    /// The features that a Redis needs to load the data.
    pub features: Features,
    /// Whether the Redis that this store replaced would be unable to load the data.
    pub has_no_way_back: bool,
}

/// Features of the data that not every Redis can load.
#[derive(Clone, Copy, Default, Debug)]
pub struct Features {
    /// The highest database with a key.
    pub last_database: Db,
    /// Whether a field of a hash expires.
    pub has_field_expiry: bool,
    /// Whether there is a library of functions.
    pub has_functions: bool,
}

impl Saves {
    /// Notes that the server has no files, and so writes no checkpoint.
    pub fn set_memory_only(&self) {
        self.0.is_memory_only.store(true, Relaxed);
    }

    /// Whether the server has no files.
    pub fn is_memory_only(&self) -> bool {
        self.0.is_memory_only.load(Relaxed)
    }

    /// Asks for a checkpoint of the present state or a later one, and returns its number.
    pub fn request(&self) -> u64 {
        let number = self.0.begun.load(Relaxed) + 1;
        self.0.wanted.fetch_max(number, Relaxed);
        number
    }

    /// Requests a save: a checkpoint, and before it the RDB file if the server keeps one. Returns
    /// the checkpoint's number.
    pub fn request_save(&self) -> u64 {
        let number = self.request();
        self.0.save.fetch_max(number, Relaxed);
        number
    }

    /// Schedules a save from within a transaction. The server requests the save once it has applied
    /// the transaction's effects, and then calls [`Saves::end_scheduled`].
    pub fn schedule(&self) {
        self.0.scheduled.fetch_add(1, Relaxed);
    }

    /// The count of scheduled saves that the server has not requested yet.
    #[inline]
    pub fn scheduled(&self) -> u64 {
        self.0.scheduled.load(Relaxed)
    }

    /// Records that one requested save covers `count` scheduled ones.
    pub fn end_scheduled(&self, count: u64) {
        self.0.scheduled.fetch_sub(count, Relaxed);
    }

    /// Whether a save was requested since the last checkpoint began.
    pub fn has_queued_save(&self) -> bool {
        self.0.save.load(Relaxed) > self.0.begun.load(Relaxed)
    }

    /// Records that a client waits for checkpoint `number`, so it is written at full speed.
    pub fn note_awaited(&self, number: u64) {
        self.0.awaited.fetch_max(number, Relaxed);
    }

    /// Whether a client waits for a checkpoint.
    pub fn is_awaited(&self) -> bool {
        self.outcome(self.0.awaited.load(Relaxed)).is_none()
    }

    /// Asks for a checkpoint after which the files are as small as they can be.
    pub fn request_rewrite(&self) {
        self.0.rewrite.fetch_max(self.request(), Relaxed);
    }

    /// Handles `CONFIG SET appendonly yes`. As in Redis, INFO shows a rewrite until the files are
    /// ready.
    pub fn turn_aof_on(&self) {
        if self.dump().as_mut().is_some_and(|it| it.appendonly.replace(true) != Some(true)) {
            self.request();
        }
    }

    /// Whether a checkpoint from `request_rewrite` has not ended yet.
    pub fn is_rewriting(&self) -> bool {
        self.outcome(self.0.rewrite.load(Relaxed)).is_none()
    }

    /// The state of the RDB file, if there is one.
    pub fn dump(&self) -> MutexGuard<'_, Option<DumpStatus>> {
        self.0.dump.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Whether the server keeps an RDB file whose status satisfies `holds`.
    pub fn is_dump(&self, holds: fn(&DumpStatus) -> bool) -> bool {
        self.dump().as_ref().is_some_and(holds)
    }

    /// Why the last save has not written the RDB file.
    pub fn dump_error(&self) -> Option<String> {
        self.dump().as_ref()?.error.clone()
    }

    /// Whether a checkpoint that was asked for has not ended yet.
    pub fn is_pending(&self) -> bool {
        self.outcome(self.0.wanted.load(Relaxed)).is_none()
    }

    /// Whether checkpoint `number` or a later one is on the disk. `None` until it has ended.
    pub fn outcome(&self, number: u64) -> Option<bool> {
        (self.0.ended.load(Relaxed) >= number).then(|| self.0.written.load(Relaxed) >= number)
    }

    /// The number of saves. With an RDB file, only the checkpoints that have written it count.
    pub fn count(&self) -> u64 {
        self.0.saves.load(Relaxed)
    }

    /// The server's count of changes at the last save.
    pub fn saved_changes(&self) -> u64 {
        self.0.saved_changes.load(Relaxed)
    }

    /// How many checkpoints have failed since the last one that was written.
    pub fn failures(&self) -> u64 {
        self.0.ended.load(Relaxed).saturating_sub(self.0.written.load(Relaxed))
    }

    /// Records that the server has frozen its state for a checkpoint. `changes` is its count of
    /// changes in the state that is saved.
    pub fn begin(&self, changes: u64) {
        self.0.begun_changes.store(changes, Relaxed);
        self.0.begun.fetch_add(1, Relaxed);
    }

    /// Records that the checkpoint that began last has ended.
    pub fn end(&self, is_written: bool) {
        let number = self.0.begun.load(Relaxed);
        if is_written {
            self.0.written.store(number, Relaxed);
            if self.dump().is_none() {
                self.count_save();
            }
        }
        self.0.ended.store(number, Relaxed);
    }

    /// Records that the RDB file has the state of the checkpoint that began last. That completes a
    /// save.
    pub fn end_dump(&self) {
        self.count_save();
        self.0.dumped.store(self.0.begun.load(Relaxed), Relaxed);
    }

    /// Whether the save with this number has succeeded. `None` until it has ended.
    pub fn outcome_of_save(&self, number: u64) -> Option<bool> {
        (self.0.dumped.load(Relaxed) >= number).then_some(true).or_else(|| self.outcome(number))
    }

    /// Whether a save has yet to end.
    pub fn is_saving(&self) -> bool {
        self.scheduled() > 0 || self.outcome_of_save(self.0.save.load(Relaxed)).is_none()
    }

    fn count_save(&self) {
        self.0.saves.fetch_add(1, Relaxed);
        self.0.saved_changes.store(self.0.begun_changes.load(Relaxed), Relaxed);
    }
}

// Hot keys: the keys that a server's requests name most often. The table has a fixed size: a new
// key replaces the coldest one of its bucket.

const BUCKETS: usize = 64;
const KEYS_PER_BUCKET: usize = 4;

/// A key that is used often.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct HotKey {
    /// The key's database.
    pub db: u8,
    /// The key's name.
    pub key: Bytes,
    /// The number of requests that have named the key, in about the last minute.
    pub uses: u64,
}

/// The use counts of one server's hottest keys. A clone is cheap.
#[derive(Clone, Default, Debug)]
pub struct HotKeys {
    /// Empty until the first sample.
    slots: Option<Arc<Vec<Slot>>>,
}

#[derive(Clone, Default, Debug)]
struct Slot {
    db: u8,
    key: Vec<u8>,
    uses: f64,
}

impl HotKeys {
    /// The uses of a key in about the last minute. 0 unless it is among the hottest.
    pub fn uses(&self, db: u8, key: &[u8]) -> u64 {
        let bucket = self.slots().chunks(KEYS_PER_BUCKET).nth(bucket_of(db, key));
        let slot = bucket.into_iter().flatten().find(|slot| slot.db == db && slot.key == key);
        slot.map_or(0, |slot| slot.uses.round() as u64)
    }

    /// Up to `most` keys, the hottest first.
    pub fn hottest(&self, most: usize) -> Vec<HotKey> {
        let counted = self.slots().iter().map(|slot| (slot.uses.round() as u64, slot));
        let mut used: Vec<_> = counted.filter(|(uses, _)| *uses > 0).collect();
        used.sort_by_key(|(uses, _)| Reverse(*uses));
        let hottest = used.into_iter().take(most);
        hottest.map(|(uses, it)| HotKey { db: it.db, key: it.key.clone().into(), uses }).collect()
    }

    fn slots(&self) -> &[Slot] {
        self.slots.as_deref().map_or(&[], Vec::as_slice)
    }

    /// Multiplies all counts by `left`.
    pub(crate) fn fade(&mut self, left: f64) {
        if let Some(slots) = &mut self.slots {
            Arc::make_mut(slots).iter_mut().for_each(|slot| slot.uses *= left);
        }
    }

    /// Counts a sample of `key` that stands for `uses` requests.
    pub(crate) fn add(&mut self, db: u8, key: &[u8], uses: f64) {
        let empty = || Arc::new(vec![Slot::default(); BUCKETS * KEYS_PER_BUCKET]);
        let slots = Arc::make_mut(self.slots.get_or_insert_with(empty));
        let bucket = &mut slots[bucket_of(db, key) * KEYS_PER_BUCKET..][..KEYS_PER_BUCKET];
        if let Some(slot) = bucket.iter_mut().find(|slot| slot.db == db && slot.key == key) {
            slot.uses += uses;
        } else if key.len() <= MAX_PREFIX_BYTES
            && let Some(coldest) = bucket.iter_mut().min_by(|a, b| a.uses.total_cmp(&b.uses))
        {
            // A first sample may be chance, so it counts as only one use.
            coldest.uses = 1.0;
            coldest.db = db;
            key.clone_into(&mut coldest.key);
        }
    }
}

fn bucket_of(db: u8, key: &[u8]) -> usize {
    BuildHasherDefault::<DefaultHasher>::new().hash_one((db, key)) as usize % BUCKETS
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_checkpoint_that_began_earlier_does_not_count() {
        let saves = Saves::default();
        saves.begin(1);
        assert!(!saves.is_pending());
        let number = saves.request();
        saves.end(true);
        assert!(saves.is_pending());
        for is_written in [false, true] {
            saves.begin(2);
            saves.end(is_written);
            assert_eq!((saves.outcome(number), saves.is_pending()), (Some(is_written), false));
            let figures = [saves.count(), saves.saved_changes(), saves.failures()];
            assert_eq!(figures, if is_written { [2, 2, 0] } else { [1, 1, 1] });
        }
    }
}

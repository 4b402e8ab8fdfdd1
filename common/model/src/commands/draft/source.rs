//! The state that a transaction reads: the stored items, and facts about the server and its
//! cluster.
//!
//! [`Source`] is the read-only interface to that state. The rest of this file defines the values
//! that it returns, which mostly feed `INFO`: server statistics ([`ServerInfo`]), the progress of
//! checkpoints and RDB saves ([`Saves`]), and the most frequently used keys ([`HotKeys`]).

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
use super::last_seen::LastSeenTimes;
use crate::item::{DATABASES, Db, EventId, FIRST_HIGH_DB, ItemType, Stamp};
use crate::limits::MAX_PREFIX_BYTES;
use crate::settings::{ClusterSettings, EvictDatabases, EvictionPolicy, KeyspaceEvents};

/// An item as stored in the keystore.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct StoredItem {
    /// The item's type, which determines how the value is interpreted.
    pub item_type: ItemType,
    /// The bytes of a string, or the packed entries of a collection. Unused if `tree` is set.
    pub value: Bytes,
    /// The entries of a large collection, or the chunks of a string.
    pub tree: Option<Tree>,
    /// The opaque flags that memcached clients store with the item.
    pub flags: u32,
    /// When the item expires, on the replicated clock; 0 for never.
    pub deadline_ms: u64,
    /// The item's CAS token.
    pub cas: u64,
    /// The index of the last entry that changed the item or swapped its database.
    pub revision: u64,
}

impl StoredItem {
    /// Returns the contents of a string item.
    pub fn string(&self) -> StringView<'_> {
        StringView::from_item(&self.value, self.tree.as_ref())
    }

    /// Returns the field deadlines if the item is a hash with expiring fields.
    #[inline]
    pub fn field_deadlines(&self) -> Option<FieldDeadlines<'_>> {
        FieldDeadlines::of(self.tree.as_ref().filter(|_| self.item_type == ItemType::Hash)?)
    }
}

/// The state that a transaction runs against. It does not change while the transaction runs.
pub trait Source {
    /// Returns the time at which the transaction runs.
    fn now(&self) -> Stamp;

    /// Returns the time that decides expiry: a deadline up to this time has passed.
    ///
    /// During a read, [`Source::now`] may be later than this. That later time is only this server's
    /// estimate, so it must not decide whether a client still sees an item.
    fn passed_ms(&self) -> u64 {
        self.now().clock_ms
    }

    /// Returns the index of a log entry as of which everything that was read so far is current. For
    /// a write, that is the last entry before its own.
    fn revision(&self) -> u64;

    /// Returns the most recently issued CAS token.
    fn cas_counter(&self) -> u64;

    /// Returns a new random number that clients cannot predict.
    fn random(&self) -> u64;

    /// Returns the item at `key`.
    fn get(&self, db: Db, key: &[u8]) -> Option<StoredItem>;

    /// Returns whether [`Source::get`] would find an item.
    fn contains(&self, db: Db, key: &[u8]) -> bool {
        self.get(db, key).is_some()
    }

    /// Like [`Source::get`], but also marks the item as used, which delays its eviction.
    fn read(&self, db: Db, key: &[u8]) -> Option<StoredItem> {
        self.get(db, key)
    }

    /// Returns whether a key that does not exist now may have been stored, and removed again, after
    /// `revision`.
    fn was_stored_after(&self, db: Db, key: &[u8], revision: u64) -> bool;

    /// Returns the keys of all [locks](crate::item::ItemView::is_lock).
    fn locks(&self) -> BTreeSet<Bytes> {
        BTreeSet::new()
    }

    /// Returns the size of a database.
    fn size(&self, db: Db) -> Size;

    /// Returns the [high](FIRST_HIGH_DB) databases that may contain items.
    fn high_databases(&self) -> Vec<Db> {
        (FIRST_HIGH_DB.into()..DATABASES).filter(|db| self.size(*db).items > 0).collect()
    }

    /// Visits the keys in one small part of a database. Returns the cursor of the next part and the
    /// number of items examined. Cursor 0 starts the scan, and is returned after the last part. A
    /// cursor from another server restarts the scan.
    fn scan(&self, db: Db, cursor: u64, visit: &mut dyn FnMut(&[u8], ItemType)) -> (u64, usize);

    /// Returns the position at which [`Source::scan`] starts when given `cursor`. The result
    /// differs from `cursor` for 0 and for a cursor from another server.
    fn scan_start(&self, cursor: u64) -> u64;

    /// Returns the position of `key` in a scan of any database, whether or not the key exists. A
    /// part of a scan covers the keys from its [start](Source::scan_start) up to the cursor of the
    /// next part.
    fn cursor_of(&self, key: &[u8]) -> u64;

    /// Returns the cursor of a random part, for use with [`Source::scan`].
    fn random_cursor(&self) -> u64 {
        0
    }

    /// Returns the number of seconds since the item at `key` was last used on this server.
    fn idle_s(&self, _db: Db, _key: &[u8]) -> u64 {
        0
    }

    /// Returns this server's in-memory last-seen times of stream consumers.
    fn last_seen_times(&self) -> Option<&LastSeenTimes> {
        None
    }

    /// Returns the number of hashes in a database that have an expiring field. Flushed hashes are
    /// counted until they are swept.
    fn hashes_with_deadlines(&self, _db: Db) -> u64 {
        0
    }

    /// Returns the facts that `INFO` and similar commands report.
    fn facts(&self) -> ServerInfo;

    /// Returns the cluster settings in this state.
    fn settings(&self) -> Option<&ClusterSettings> {
        None
    }

    /// Returns the same as [`ClusterSettings::keyspace_events`], but avoids a lookup in the
    /// settings.
    fn keyspace_events(&self) -> KeyspaceEvents {
        KeyspaceEvents::default()
    }

    /// Returns this server's latest measurements of the longest queues, and of the queues whose
    /// keys an operator has made public.
    fn longest_queues(&self) -> &[QueueMeasurement] {
        &[]
    }

    /// Returns the size of the change history in bytes.
    fn history_bytes(&self) -> usize {
        0
    }

    /// Summarizes the history's events for a prefix. This examines all events.
    fn history(&self, _db: u8, _prefix: &[u8]) -> HistorySummary {
        HistorySummary::default()
    }
}

/// Records whether a transaction has observed its timestamp or its revision, which both depend on
/// its position in the log.
#[derive(Default)]
pub(crate) struct Observed {
    pub(crate) time: bool,
    pub(crate) revision: Cell<bool>,
}

/// The latest measurement of a queue. See [`Source::longest_queues`].
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct QueueMeasurement {
    /// The queue's type: a list, a stream or a sorted set.
    pub item_type: ItemType,
    /// The queue's database.
    pub db: u8,
    /// The queue's key.
    pub key: Bytes,
    /// The number of elements in the queue.
    pub length: usize,
    /// The unprocessed work in the queue.
    pub backlog: Backlog,
}

impl QueueMeasurement {
    /// The number of longest queues of each type that are reported, regardless of their keys.
    pub const RANKS: usize = 10;
}

/// The unprocessed work in a queue. For a stream, this is the backlog of its slowest consumer
/// group.
#[derive(Clone, PartialEq, Eq, Default, Debug, serde::Serialize, serde::Deserialize)]
pub struct Backlog {
    /// The number of elements in a list, of due members in a sorted set, or of a group's unread and
    /// pending entries.
    pub waiting: u64,
    /// The number of seconds for which work has been waiting without any being consumed.
    pub undrained_secs: u64,
    /// The number of consumer groups, if the queue is a stream.
    pub groups: u64,
    /// The number of entries that the slowest group has read but not acknowledged.
    pub pending: u64,
    /// The name of the slowest group. It must be treated as confidential whenever the key is.
    pub group: Option<String>,
}

/// A summary of the change history for one key prefix. See [`Source::history`].
#[derive(Clone, PartialEq, Eq, Default, Debug)]
pub struct HistorySummary {
    /// The oldest position after which the history is complete.
    pub oldest: EventId,
    /// The end of the history. No event comes after this position.
    pub newest: EventId,
    /// The number of events in the whole history.
    pub examined: usize,
    /// The number of events that match the prefix.
    pub events: usize,
    /// The first matching event, encoded, or empty if there is none.
    pub first: Bytes,
    /// The last matching event, encoded, or empty if there is none.
    pub last: Bytes,
}

/// The size of a database. Items may still be counted for up to half a second after they expire.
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
pub struct ServerInfo {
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
    /// The machine's memory, or the container's memory limit.
    pub usable_bytes: u64,
    /// The memory limit; 0 for none.
    pub memory_limit_bytes: u64,
    pub policy: EvictionPolicy,
    pub evict_databases: EvictDatabases,
    /// The maximum size of the data for which a majority of the voters has disk space. `None` while
    /// the data is far below that limit.
    pub disk_limit_bytes: Option<u64>,
    /// The highest log index that all standbys have replicated. Only a leader with standbys has
    /// one.
    pub standbys_index: Option<u64>,
    /// For each follower, the highest log index that it has synced. Only the leader has these.
    pub follower_indexes: Vec<u64>,
    /// Whether a memcached `flush_all` with a delay has yet to take effect.
    pub has_delayed_flush: bool,
    /// The memory used by cached scripts, which may be evicted.
    pub cached_script_bytes: u64,
    /// The named counters in the Stats section of `INFO`.
    pub totals: Vec<(&'static str, u64)>,
    /// The values of the counters at the last `CONFIG RESETSTAT`.
    pub baseline: Baseline,
    /// The mean expiry time of each database that has items with a TTL.
    pub mean_deadlines_ms: BTreeMap<Db, u64>,
    pub is_log_failing: bool,
    pub is_checkpoint_failing: bool,
    pub is_checkpointing: bool,
    pub log_bytes: u64,
    pub saves: Saves,
    /// The Unix time of the last checkpoint, or of the server's start if there has been none.
    pub saved_at_s: u64,
    pub hot_keys: HotKeys,
    /// The kill switch of the script that is currently blocking writes, if any.
    pub running_script: Option<KillSwitch>,
    pub maintenance: MaintenanceStats,
}

/// Statistics about a server's background work and its memory overhead.
#[derive(Clone, Default, Debug)]
#[allow(missing_docs, reason = "the names say it")]
pub struct MaintenanceStats {
    pub ticks_per_second: u64,
    pub interpreter_bytes: u64,
    pub client_buffer_bytes: u64,
    /// The memory that a leader needs to undo the entries that are not committed yet.
    pub undo_bytes: u64,
    /// The number of expired and flushed items whose memory has not been freed yet.
    pub dead_items: u64,
    pub reclaimed_items: u64,
    /// How long defragmentation has been running, or `None` if it is not running.
    pub defragmenting_ms: Option<u64>,
    /// `MEMORY PURGE` sets this flag, and the server clears it when it begins to defragment.
    pub wants_purge: Arc<AtomicBool>,
    /// How long memory use has currently been above the limit, or 0 if it is not.
    pub over_limit_ms: u64,
    /// The number of items that the server loaded at startup.
    pub loaded_items: u64,
    /// The number of writes that the server has applied since startup.
    pub changes: u64,
    pub checkpoints: u64,
    pub checkpoint_bytes: u64,
    pub checkpoint_duration_ms: u64,
    /// How long the current checkpoint has been running, or `None` if there is none.
    pub checkpointing_ms: Option<u64>,
}

/// The values of named counters at their last reset. Clones share the same values.
#[derive(Clone, Default, Debug)]
pub struct Baseline(Arc<Mutex<Vec<(&'static str, u64)>>>);

impl Baseline {
    /// Records the current values of the counters, so that they count from 0 again.
    pub fn reset(&self, totals: Vec<(&'static str, u64)>) {
        *self.0.lock().unwrap_or_else(PoisonError::into_inner) = totals;
    }

    /// Subtracts from each counter in `counters` its value at the last reset.
    pub fn since<'a>(&self, mut counters: Vec<(&'a str, u64)>) -> Vec<(&'a str, u64)> {
        let at_reset = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        for (name, number) in &mut counters {
            let baseline = at_reset
                .iter()
                .find(|(total, _)| total == name)
                .map_or(0, |(_, baseline)| *baseline);
            *number = number.saturating_sub(baseline);
        }
        counters
    }
}

/// Tracks a server's checkpoints by sequence number, so that a client can request the next
/// checkpoint and wait for it. Clones share the same state, because a command may run on another
/// thread.
#[derive(Clone, Default, Debug)]
pub struct Saves(Arc<SavesState>);

/// The work that a command can [schedule](Saves::schedule).
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum SaveKind {
    /// `BGSAVE`; see [`Saves::request_save`].
    Snapshot,
    /// `BGREWRITEAOF`; see [`Saves::request_rewrite`].
    Rewrite,
}

/// The state behind `Saves`. Checkpoints are numbered consecutively. Each field from `requested` to
/// `written` holds the number of the newest checkpoint that its name applies to. For example,
/// `begun` is the newest checkpoint that has started.
#[derive(Default, Debug)]
struct SavesState {
    requested: AtomicU64,
    /// The number of the last checkpoint that a client is or was waiting for.
    awaited: AtomicU64,
    /// The number of the last checkpoint that was requested for a save.
    save: AtomicU64,
    /// The number of the last checkpoint whose state is in the RDB file.
    dumped: AtomicU64,
    /// The number of the last checkpoint that was requested by `Saves::request_rewrite`.
    rewrite: AtomicU64,
    begun: AtomicU64,
    /// The number of the last checkpoint that has finished, successfully or not.
    ended: AtomicU64,
    /// The number of the last checkpoint that has succeeded.
    written: AtomicU64,
    /// For each `SaveKind`, the number of commands that have scheduled it but that have no
    /// checkpoint number yet.
    scheduled: [AtomicU64; 2],
    dump: Mutex<Option<DumpStatus>>,
    is_memory_only: AtomicBool,
    /// The server's change counter at the start of the latest checkpoint. `saved_changes` is its
    /// value at the last save.
    begun_changes: AtomicU64,
    saved_changes: AtomicU64,
    /// The total number of saves.
    saves: AtomicU64,
}

/// The status of the RDB file that a server writes with its checkpoints when it runs as a
/// replacement for Redis.
#[derive(Clone, Default, Debug)]
pub struct DumpStatus {
    /// Redis's `dir`.
    pub dir: String,
    /// Redis's `dbfilename`.
    pub name: String,
    /// The Unix time at which the file was last written, or the server's start time if it has not
    /// been written.
    pub saved_at_s: u64,
    /// The error from the last attempt to write the file, if that attempt failed.
    pub error: Option<String>,
    /// Whether the last `BGREWRITEAOF` has failed to write an AOF.
    pub has_rewrite_failed: bool,
    /// Whether the host's directives enable `appendonly`.
    pub starts_with_aof: bool,
    /// Whether `dir` has Redis files that the store has neither loaded nor written.
    pub has_foreign_files: bool,
    /// The number of writes that this server has executed.
    pub writes: u64,
    /// Whether another server is the leader, and therefore receives the save requests.
    pub is_follower: bool,
    /// The value of `save`, if a client has set one.
    pub save: Option<String>,
    /// The value of `appendonly`, if a client has set one.
    pub appendonly: Option<bool>,
    /// The features that a Redis server must support to load the data.
    pub features: Features,
    /// Whether the Redis that this store replaced would be unable to load the data.
    pub is_unloadable_by_old_redis: bool,
}

impl DumpStatus {
    /// Returns whether a Redis that replaces this server would load the AOF. While the server runs,
    /// that AOF is therefore only a *guard*, which has no data and keeps Redis from starting.
    pub fn needs_aof_guard(&self) -> bool {
        self.starts_with_aof || self.appendonly == Some(true)
    }
}

/// Features of the data that not every Redis can load.
#[derive(Clone, Copy, Default, Debug)]
pub struct Features {
    /// The highest-numbered database that contains a key.
    pub last_database: Db,
    /// Whether any hash has an expiring field.
    pub has_field_expiry: bool,
    /// Whether any function library exists.
    pub has_functions: bool,
}

impl Saves {
    /// Records that the server has no files and therefore writes no checkpoints.
    pub fn set_memory_only(&self) {
        self.0.is_memory_only.store(true, Relaxed);
    }

    /// Returns whether the server runs without files.
    pub fn is_memory_only(&self) -> bool {
        self.0.is_memory_only.load(Relaxed)
    }

    /// Requests a checkpoint of the current or a later state, and returns its number.
    pub fn request(&self) -> u64 {
        let number = self.0.begun.load(Relaxed) + 1;
        self.0.requested.fetch_max(number, Relaxed);
        number
    }

    /// Requests a save, which writes the RDB file if the server keeps one, followed by a
    /// checkpoint. Returns the checkpoint's number.
    pub fn request_save(&self) -> u64 {
        let number = self.request();
        self.0.save.fetch_max(number, Relaxed);
        number
    }

    /// Schedules a save or a rewrite from within a transaction. The server requests it once it has
    /// applied the transaction's effects, and then calls [`Saves::end_scheduled`].
    pub fn schedule(&self, kind: SaveKind) {
        self.0.scheduled[kind as usize].fetch_add(1, Relaxed);
    }

    /// Returns how often `kind` was scheduled without the server having requested it yet.
    #[inline]
    pub fn scheduled(&self, kind: SaveKind) -> u64 {
        self.0.scheduled[kind as usize].load(Relaxed)
    }

    /// Records that one request covers `count` scheduled ones.
    pub fn end_scheduled(&self, kind: SaveKind, count: u64) {
        self.0.scheduled[kind as usize].fetch_sub(count, Relaxed);
    }

    /// Returns whether a save has been requested since the last checkpoint began.
    pub fn has_queued_save(&self) -> bool {
        self.0.save.load(Relaxed) > self.0.begun.load(Relaxed)
    }

    /// Records that a client is waiting for checkpoint `number`, so that it is written at full
    /// speed.
    pub fn mark_awaited(&self, number: u64) {
        self.0.awaited.fetch_max(number, Relaxed);
    }

    /// Returns whether a client is waiting for a checkpoint.
    pub fn is_awaited(&self) -> bool {
        self.outcome(self.0.awaited.load(Relaxed)).is_none()
    }

    /// Requests a checkpoint that leaves the files as small as possible. A server that keeps Redis's
    /// files first writes the checkpoint's state as an AOF.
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

    /// Returns whether a checkpoint requested by `request_rewrite` has yet to finish.
    pub fn is_rewriting(&self) -> bool {
        self.outcome(self.0.rewrite.load(Relaxed)).is_none()
    }

    /// Returns whether the checkpoint that has started is the one that `request_rewrite` requested.
    pub fn has_begun_rewrite(&self) -> bool {
        self.is_rewriting() && self.0.rewrite.load(Relaxed) <= self.0.begun.load(Relaxed)
    }

    /// Locks and returns the status of the RDB file, which is `None` if the server keeps none.
    pub fn dump(&self) -> MutexGuard<'_, Option<DumpStatus>> {
        self.0.dump.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Returns whether the server keeps an RDB file whose status satisfies `predicate`.
    pub fn dump_matches(&self, predicate: fn(&DumpStatus) -> bool) -> bool {
        self.dump().as_ref().is_some_and(predicate)
    }

    /// Returns the error if the last save failed to write the RDB file.
    pub fn dump_error(&self) -> Option<String> {
        self.dump().as_ref()?.error.clone()
    }

    /// Returns whether a requested checkpoint has yet to finish.
    pub fn is_pending(&self) -> bool {
        self.outcome(self.0.requested.load(Relaxed)).is_none()
    }

    /// Returns whether checkpoint `number` or a later one was written to disk, or `None` if it has
    /// not finished yet.
    pub fn outcome(&self, number: u64) -> Option<bool> {
        (self.0.ended.load(Relaxed) >= number).then(|| self.0.written.load(Relaxed) >= number)
    }

    /// Returns the number of saves. If the server keeps an RDB file, only checkpoints that wrote
    /// that file are counted.
    pub fn count(&self) -> u64 {
        self.0.saves.load(Relaxed)
    }

    /// Returns the server's change counter at the last save.
    pub fn saved_changes(&self) -> u64 {
        self.0.saved_changes.load(Relaxed)
    }

    /// Returns the number of checkpoints that have failed since the last successful one.
    pub fn failures(&self) -> u64 {
        self.0.ended.load(Relaxed).saturating_sub(self.0.written.load(Relaxed))
    }

    /// Records that the server has frozen its state for a checkpoint. `changes` is the change
    /// counter of the frozen state.
    pub fn begin(&self, changes: u64) {
        self.0.begun_changes.store(changes, Relaxed);
        self.0.begun.fetch_add(1, Relaxed);
    }

    /// Records that the most recently started checkpoint has finished.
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

    /// Records that the RDB file now holds the state of the most recently started checkpoint, which
    /// completes a save.
    pub fn end_dump(&self) {
        self.count_save();
        self.0.dumped.store(self.0.begun.load(Relaxed), Relaxed);
    }

    /// Returns whether save `number` succeeded, or `None` if it has not finished yet.
    pub fn outcome_of_save(&self, number: u64) -> Option<bool> {
        (self.0.dumped.load(Relaxed) >= number).then_some(true).or_else(|| self.outcome(number))
    }

    /// Returns whether a scheduled or requested save has yet to finish.
    pub fn is_saving(&self) -> bool {
        self.scheduled(SaveKind::Snapshot) > 0
            || self.outcome_of_save(self.0.save.load(Relaxed)).is_none()
    }

    fn count_save(&self) {
        self.0.saves.fetch_add(1, Relaxed);
        self.0.saved_changes.store(self.0.begun_changes.load(Relaxed), Relaxed);
    }
}

// Hot keys are the keys that requests to this server access most often. They are counted in a
// fixed-size table, where a new key replaces the least used key in its bucket.

const BUCKETS: usize = 64;
const KEYS_PER_BUCKET: usize = 4;

/// A frequently accessed key.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct HotKey {
    /// The key's database.
    pub db: u8,
    /// The key's name.
    pub key: Bytes,
    /// The estimated number of requests for the key in roughly the last minute.
    pub uses: u64,
}

/// The access counts of a server's most frequently used keys. Cheap to clone.
#[derive(Clone, Default, Debug)]
pub struct HotKeys {
    /// `None` until the first sample.
    slots: Option<Arc<Vec<Slot>>>,
}

#[derive(Clone, Default, Debug)]
struct Slot {
    db: u8,
    key: Vec<u8>,
    uses: f64,
}

impl HotKeys {
    /// Returns the number of accesses to a key in roughly the last minute, or 0 if it is not among
    /// the hottest keys.
    pub fn uses(&self, db: u8, key: &[u8]) -> u64 {
        let bucket = self.slots().chunks(KEYS_PER_BUCKET).nth(bucket_of(db, key));
        let slot = bucket.into_iter().flatten().find(|slot| slot.db == db && slot.key == key);
        slot.map_or(0, |slot| slot.uses.round() as u64)
    }

    /// Returns up to `limit` keys, hottest first.
    pub fn hottest(&self, limit: usize) -> Vec<HotKey> {
        let counted = self.slots().iter().map(|slot| (slot.uses.round() as u64, slot));
        let mut used: Vec<_> = counted.filter(|(uses, _)| *uses > 0).collect();
        used.sort_by_key(|(uses, _)| Reverse(*uses));
        let hottest = used.into_iter().take(limit);
        hottest.map(|(uses, it)| HotKey { db: it.db, key: it.key.clone().into(), uses }).collect()
    }

    fn slots(&self) -> &[Slot] {
        self.slots.as_deref().map_or(&[], Vec::as_slice)
    }

    /// Multiplies all counts by `factor`.
    pub(crate) fn decay(&mut self, factor: f64) {
        if let Some(slots) = &mut self.slots {
            Arc::make_mut(slots).iter_mut().for_each(|slot| slot.uses *= factor);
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
            // A key's first sample may be a coincidence, so count it as a single access.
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
    fn request_is_not_satisfied_by_checkpoint_already_running() {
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

//! The dataset: the items, together with the indexes and feeds that must be updated when items
//! change. Sessions are handled elsewhere.
//!
//! The *feeds* are the event history for watches and the message ring for subscribers. The *sweep*
//! is a background pass over the table, one subtable at a time, that frees expired and flushed
//! items.

pub(super) mod digest;
pub(super) mod eviction;
mod expiry;
pub(super) mod export;
pub(super) mod rules;
pub(super) mod saved_usages;
pub(super) mod series;
mod store;
pub(super) mod undo;
mod unreported;
mod write;

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use bytes::Bytes;
use model::commands::{PORTS, SILENT_PORT};
use model::item::{CHANNELS_DB, EXPIRY_STEP_MS, Stamp};
use model::response::{ItemSource, ItemWithUsage, MissReason, PREFETCH_KEYS};
use model::settings::ClusterSettings;

use crate::command::decode_settings_change;
use crate::keystore::feeds::Feeds;
use crate::keystore::indexes::Indexes;
use crate::keystore::items::{Budget, Garbage, ItemRef, Keyspace, Scratch};
use crate::semantics::Semantics;
use digest::Digest;
use export::Export;
use undo::UndoLog;
use unreported::UnreportedExpiries;

pub use digest::encode_settings;
pub use eviction::{Evicted, KeystoreLimits, Victims};

pub(crate) struct Dataset {
    pub(crate) keyspace: Keyspace,
    pub(crate) indexes: Indexes,
    pub(crate) feeds: Feeds,
    pub(crate) sweeper: Sweeper,
    pub(crate) budget: Budget,
    /// The cluster's settings. They are replicated, but never affect what an entry does to the
    /// items.
    pub(crate) settings: Arc<ClusterSettings>,
    /// The items that this server, as the leader, is copying to another shard.
    pub(crate) export: Option<Box<Export>>,
    pub(crate) undo: UndoLog,
    /// The number of writes and evictions that this server has executed.
    pub(crate) changes: u64,
    unreported: UnreportedExpiries,
    scratch: Scratch,
}

impl Dataset {
    pub(crate) fn new(keyspace: Keyspace, indexes: Indexes) -> Self {
        Dataset {
            feeds: Feeds::after(keyspace.position.applied),
            keyspace,
            indexes,
            sweeper: Sweeper::default(),
            budget: Budget::default(),
            settings: Arc::default(),
            export: None,
            undo: UndoLog::default(),
            changes: 0,
            unreported: UnreportedExpiries::default(),
            scratch: Scratch::default(),
        }
    }

    /// Returns a copy with everything that a transaction can read. The items are shared.
    pub(crate) fn fork(&self) -> Self {
        let Keyspace { table, position, tombstones, sums, .. } = &self.keyspace;
        let keyspace = Keyspace::new(table.clone(), position.clone(), sums.sizes_only());
        let mut fork = Dataset::new(keyspace, Indexes::default());
        fork.keyspace.tombstones = Arc::clone(tombstones);
        fork.indexes.locks = self.indexes.locks.clone();
        fork.indexes.removals = self.indexes.removals.clone();
        fork.indexes.sightings = self.indexes.sightings.clone();
        fork.feeds.history = self.feeds.history.clone();
        fork.feeds.keyspace_events = self.feeds.keyspace_events;
        fork.settings = Arc::clone(&self.settings);
        fork
    }

    /// Applies the current entry's change of settings, which was validated when the entry was
    /// decoded.
    pub(crate) fn configure(&mut self, change: &[u8]) {
        if let Ok(change) = decode_settings_change(change) {
            Arc::make_mut(&mut self.settings).apply(self.keyspace.position.applied, change);
            self.apply_settings();
        }
    }

    /// Updates the state that is derived from the settings.
    pub(crate) fn apply_settings(&mut self) {
        self.feeds.keyspace_events = self.settings.keyspace_events();
        self.feeds.prepared = None;
        let layout = self.settings.recorded_layout().filter(|it| it.may_have_foreign_items());
        self.keyspace.layout = layout.cloned();
        self.unreported.follow(self.keyspace.layout.as_deref());
        self.indexes.expiring_fields.restore_foreign(&self.keyspace);
        let garbage = &mut self.sweeper.garbage;
        self.feeds.history.configure(&self.settings, &self.keyspace.position, garbage);
    }

    /// Drops the Pub/Sub messages that no client port needs any more. Does nothing while the
    /// registry of ports has an uncommitted change, because a rewind could bring a port back.
    pub(crate) fn drop_delivered_messages(&mut self) {
        let is_uncommitted = |key: &[u8]| {
            let hash = self.keyspace.table.hash_in(CHANNELS_DB, key);
            self.undo.has_changed(hash, self.keyspace.table.get(hash, key))
        };
        if !is_uncommitted(&PORTS) && !is_uncommitted(&SILENT_PORT) {
            self.feeds.ring.drop_unneeded(&self.keyspace);
        }
    }
}

// Lookups for replies to clients.

impl Dataset {
    /// Returns the item under `key` in the table, whether or not it is alive. Notes which
    /// uncommitted entry the result depends on, if any.
    #[inline(always)]
    pub(crate) fn look_up_for_read(&self, hash: u64, key: &[u8]) -> Option<ItemRef<'_>> {
        let Keyspace { table, position, .. } = &self.keyspace;
        let found = table.get(hash, key);
        self.undo.note_lookup(hash, found, (position.applied, position.alive.clock_ms));
        found
    }

    /// Looks up the plain item (one that memcached clients can use) under `key`. Returns the item
    /// if it is visible, or if the predicate `also` returns `true` for it. Otherwise returns the
    /// reason for the miss.
    #[inline]
    pub(crate) fn lookup_plain(
        &self,
        key: &[u8],
        also: impl Fn(ItemRef<'_>) -> bool,
    ) -> Result<ItemRef<'_>, MissReason> {
        let hash = self.keyspace.table.hash(key);
        let Some(item) = self.look_up_for_read(hash, key).filter(|item| item.is_plain()) else {
            return Err(self.indexes.miss_reasons.reason_for(hash));
        };
        let is_visible = self.keyspace.is_visible(item) || also(item);
        if is_visible { Ok(item) } else { Err(self.keyspace.position.alive.miss_reason(item)) }
    }
}

impl ItemSource for Dataset {
    fn lookup(&self, key: &[u8], reads: bool) -> Result<ItemWithUsage<'_>, MissReason> {
        Ok(to_found(self.lookup_plain(key, |_| false)?, self.keyspace.now_stamp(), reads))
    }

    fn share(&self, key: &[u8]) -> Bytes {
        self.lookup_plain(key, |_| false).map_or(Bytes::new(), ItemRef::share_value)
    }

    fn prefetch<'k>(&self, keys: impl Iterator<Item = &'k [u8]>) {
        let table = &self.keyspace.table;
        let mut hashes = [0; PREFETCH_KEYS];
        let count = hashes.iter_mut().zip(keys).map(|(hash, key)| *hash = table.hash(key)).count();
        table.prefetch_hashes(&hashes[..count]);
    }
}

/// Builds the reply data for `item` at the time `present`, with its deadline in Unix time. `reads`
/// says whether the lookup counts as a read of the item.
#[inline]
pub(crate) fn to_found(item: ItemRef<'_>, present: Stamp, reads: bool) -> ItemWithUsage<'_> {
    let (was_read, idle_s) = item.usage.use_at(present.clock_ms, reads);
    let mut item = item.view();
    let mut ttl_s = None;
    if item.deadline_ms != 0 {
        // The deadline was rounded up when it was set. Subtract that margin first, and then round
        // the TTL up to whole seconds.
        let added_ms =
            if Semantics::of(present.version).exact_deadlines { 1 } else { EXPIRY_STEP_MS };
        let left_ms = item.deadline_ms.saturating_sub(present.clock_ms);
        ttl_s = Some(left_ms.saturating_sub(added_ms).div_ceil(1000));
        item.deadline_ms = present.deadline_in_unix_ms(item.deadline_ms);
    }
    ItemWithUsage { item, was_read, idle_s, ttl_s }
}

/// Counts of expired and flushed items that have been freed or overwritten by a new item with the
/// same key.
#[derive(Clone, Copy, PartialEq, Eq, Default, Debug)]
pub struct Reclaimed {
    /// The number of reclaimed items.
    pub items: u64,
    /// The number of items that the sweep freed and that were never read on this server.
    pub unread: u64,
}

/// The progress and counters of the background sweep. None of this is replicated.
#[derive(Default)]
pub(crate) struct Sweeper {
    /// The number of expired and flushed items that are still in the table.
    pub(crate) dead_items: u64,
    /// The number of items that have reached their deadline.
    pub(crate) expired: u64,
    /// The number of subtables swept so far, across all rounds.
    pub(crate) swept_subtables: usize,
    /// The sweep defragments items until `swept_subtables` reaches this value.
    pub(crate) defragments_until: usize,
    /// The number of items that defragmentation has moved, and the number that it could not move.
    pub(crate) moves: [u64; 2],
    pub(crate) reclaimed: Reclaimed,
    pub(crate) garbage: Garbage,
    /// Whether the sweep may have partitions to merge. A partition of the table that is written
    /// while a snapshot shares it keeps those writes separately, and they are merged in once it is
    /// no longer shared.
    pub(crate) is_merging: bool,
    /// The total bytes of items that were still shared when the table dropped them.
    pub(crate) retained_bytes: Arc<AtomicU64>,
    /// A requested digest, which may have to wait for the sweep.
    pub(crate) digest: Option<Digest>,
}

impl Sweeper {
    /// Accounts for the memory of an item that the table drops while something else shares it.
    #[inline]
    pub(crate) fn count_retained(&mut self, item: ItemRef<'_>) {
        let bytes = item.encoded_bytes() + item.detached_value().map_or(0, <[u8]>::len);
        self.retained_bytes.fetch_add(bytes as u64, Ordering::Relaxed);
    }
}

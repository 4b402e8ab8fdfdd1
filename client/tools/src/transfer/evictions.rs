//! Detects whether a store has evicted keys that were just copied into it.
//!
//! The store's eviction counter is not enough: a cache may have evicted only older items, and a new
//! leader restarts the count. The copied keys are therefore recorded, and looked up at the end if
//! the store may have evicted anything.

use std::sync::{Arc, Mutex};

use base::os::sync::locked;
use client_core::api::cluster::Cluster;
use client_core::connection::protocol::Listed;
use client_core::error::Error;

use super::batch::Batch;
use super::fetch::get_valid;
use super::record::{ExtendedItem, keys_exist, now};
use super::shards::may_reach_several;
use super::spool::{Spool, spool_failed};

/// The tolerance for expiry times, in seconds.
const EXPIRY_TOLERANCE_S: u64 = 2;

/// The length of the prefix that precedes each recorded key. The first byte says whether the item
/// is *plain*, which means a string in database 0 that meta commands can read. The second byte is
/// the item's database.
const PREFIX_BYTES: usize = 2;

/// The prefix of a plain item's key.
const PLAIN: [u8; PREFIX_BYTES] = [1, 0];

/// Tracks the items copied into a store. Clones share the same state.
#[derive(Clone, Default, Debug)]
pub(crate) struct EvictionTracker(Option<Arc<Mutex<TrackerState>>>);

#[derive(Debug)]
struct TrackerState {
    evictions_before: u64,
    /// The copied keys, or `None` if they could not be recorded.
    keys: Option<Spool>,
    /// The size of the largest item.
    largest: u64,
}

/// A store's memory statistics.
#[derive(Clone, Copy, Debug)]
pub(crate) struct MemoryStats {
    pub(crate) evictions: u64,
    bytes: u64,
    limit: u64,
}

impl MemoryStats {
    pub(crate) async fn of(store: &Cluster) -> Result<Self, Error> {
        let stats = store.stats("").await?;
        let number = |wanted: &str| {
            let found = stats.iter().find(|(name, _)| name == wanted);
            found.and_then(|(_, number)| number.parse().ok()).unwrap_or(0)
        };
        let bytes = number("bytes");
        let limit = number("limit_maxbytes");
        Ok(MemoryStats { evictions: number("evictions"), bytes, limit })
    }

    /// Returns the number of free bytes, if the store has a memory limit.
    pub(super) fn free_bytes(self) -> Option<u64> {
        (self.limit > 0).then(|| self.limit.saturating_sub(self.bytes))
    }

    /// Returns whether the store is so full that it may have evicted items to make space for one of
    /// size `bytes`. That is assumed if adding such an item would leave at most a sixteenth of the
    /// memory limit free.
    fn is_full(self, bytes: u64) -> bool {
        self.limit > 0 && self.bytes + bytes + self.limit / 16 >= self.limit
    }
}

impl EvictionTracker {
    /// Starts tracking, if the store reports that eviction is enabled.
    pub(crate) async fn watch(store: &Cluster) -> Result<Self, Error> {
        let settings = match store.stats("settings").await {
            Err(error) if error.is_refusal() => Vec::new(),
            settings => settings?,
        };
        if !settings.iter().any(|(name, value)| name == "evictions" && value == "on") {
            return Ok(EvictionTracker(None));
        }
        let evictions_before = MemoryStats::of(store).await?.evictions;
        let watched = TrackerState { evictions_before, keys: Some(Spool::new()), largest: 0 };
        Ok(EvictionTracker(Some(Arc::new(Mutex::new(watched)))))
    }

    /// Records that a plain item has been stored.
    pub(super) fn record_plain(&self, key: &[u8], bytes: usize, expires: Option<u64>) {
        self.record(PLAIN, key, bytes, expires);
    }

    /// Records that an item of any type or database has been stored.
    pub(super) fn record_extended(&self, item: &ExtendedItem) {
        self.record([0, item.db], &item.key, item.bytes(), item.end_ms().map(|ms| ms / 1000));
    }

    fn record(&self, prefix: [u8; PREFIX_BYTES], key: &[u8], bytes: usize, expires: Option<u64>) {
        let Some(watched) = &self.0 else { return };
        let mut watched = locked(watched);
        watched.largest = watched.largest.max(bytes as u64);
        let listed = Listed { key: [&prefix, key].concat(), bytes, expires };
        // Failing to record the keys is no reason to abort the copy.
        watched.keys.take_if(|keys| keys.push(&listed).is_err());
    }

    /// Returns how many of the copied items the store has evicted. If their keys could not be
    /// recorded, all of the store's evictions are counted.
    pub(crate) async fn evicted(self, store: &Cluster) -> Result<u64, Error> {
        let Some(watched) = self.0 else { return Ok(0) };
        let (before, keys, largest) = {
            let mut watched = locked(&watched);
            (watched.evictions_before, watched.keys.take(), watched.largest)
        };
        let memory = MemoryStats::of(store).await?;
        // The statistics say nothing about other shards.
        if memory.evictions == before
            && !memory.is_full(largest)
            && !may_reach_several(store).await?
        {
            return Ok(0);
        }
        let Some(keys) = keys else { return Ok(memory.evictions.saturating_sub(before)) };
        let mut keys = keys.read().map_err(spool_failed)?;
        let mut batch = Batch::new();
        let mut evicted = 0;
        while let Some(listed) = keys.next().map_err(spool_failed)? {
            let bytes = listed.bytes;
            if let Some(full) = batch.push(listed, bytes) {
                evicted += count_missing(store, full).await?;
            }
        }
        Ok(evicted + count_missing(store, batch.take()).await?)
    }
}

/// Returns how many of these items are missing even though they have not expired.
async fn count_missing(store: &Cluster, keys: Vec<Listed>) -> Result<u64, Error> {
    let (mut plain, others): (Vec<_>, Vec<_>) =
        keys.into_iter().partition(|it| it.key.starts_with(&PLAIN));
    for listed in &mut plain {
        listed.key.drain(..PREFIX_BYTES);
    }
    let mut found: Vec<_> = get_valid(store, &plain).await?.iter().map(Option::is_some).collect();
    let with_databases: Vec<_> =
        others.iter().map(|it| (it.key[1], &it.key[PREFIX_BYTES..])).collect();
    found.extend(keys_exist(store, &with_databases).await?);
    let expired_up_to = now() + EXPIRY_TOLERANCE_S;
    let missing = plain.iter().chain(&others).zip(found).filter(|(_, is_found)| !is_found);
    let early = missing.filter(|(listed, _)| listed.expires.is_none_or(|at| at > expired_up_to));
    Ok(early.count() as u64)
}

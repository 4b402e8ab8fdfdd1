//! Reads items from a store and writes them into another one, for `client dump`, `client load` and
//! `store migrate`.
//!
//! ```text
//! dump      read  -> lines
//! load               lines -> write
//! migrate   read  ----------> write
//! ```
//!
//! [`read()`] and [`write()`] exchange batches over a channel. So the slower side sets the pace,
//! and few items are in memory. The stores may be any memcached from 1.6 on.
//!
//! The items are not a snapshot: each one is as it was when it was read. Those that clients have
//! invalidated count as absent.

mod evictions;
pub mod lines;
mod listing;
mod metadump;
mod mirror;
mod progress;
mod spool;
mod write;

use std::sync::Arc;

use common::os::time::unix_ms;
use tokio::sync::{Mutex, mpsc};
use tokio::task::JoinSet;

use crate::api::cluster::Cluster;
use crate::api::meta::{self, Item, MetaDelete, MetaGet};
use crate::connection::Value;
use crate::connection::protocol::Listed;
use crate::error::Error;
use listing::Listing;

pub(crate) use evictions::{Copied, MemoryStats};
pub(crate) use mirror::mirror;
pub use progress::Progress;
pub(crate) use progress::bar;
pub use write::{Refused, Written, write, write_and_check};

/// Number of parallel connections.
const LANES: usize = 4;

/// Most batches that wait in a channel.
const WAITING: usize = 4;

/// A batch ends after this many items or bytes.
const BATCH_ITEMS: usize = 1024;
const BATCH_BYTES: usize = 1024 * 1024;

/// The assumed size of an item of which only the key is known.
const UNKNOWN_BYTES: usize = 16 * 1024;

/// An item outside of a store.
#[derive(Clone, PartialEq, Eq, Default, Debug)]
pub struct Entry {
    /// Its key, any bytes.
    pub key: Vec<u8>,
    /// Its value.
    pub value: Vec<u8>,
    /// Flags, which mean nothing to the store.
    pub flags: u32,
    /// Expiry in seconds since 1970; `None` for never.
    pub expires: Option<u64>,
    /// The line in its file; 0 if it is not from a file.
    pub line: u64,
}

impl From<&Value> for Entry {
    /// The expiry is unknown.
    fn from(found: &Value) -> Self {
        let Value { key, flags, value, .. } = found.clone();
        Entry { key, value, flags, expires: None, line: 0 }
    }
}

/// The items to read.
#[derive(Clone, Debug)]
pub enum Which {
    /// All items that the server lists.
    Listed {
        /// The prefix of their keys.
        prefix: Vec<u8>,
    },
    /// The items with these keys.
    Keys(Vec<Vec<u8>>),
}

/// The sender of batches.
pub type Batches = mpsc::Sender<Vec<Entry>>;

/// A channel between [`read()`] and [`write()`], or between one of them and a file.
pub fn channel() -> (Batches, mpsc::Receiver<Vec<Entry>>) {
    mpsc::channel(WAITING)
}

/// The current time in seconds since 1970.
pub fn now() -> u64 {
    unix_ms() / 1000
}

/// The number of items, if the server reports it.
///
/// # Errors
/// The store cannot be reached.
pub async fn count(cluster: &Cluster) -> Result<Option<u64>, Error> {
    let stats = cluster.stats("").await?;
    let items = stats.iter().find(|(name, _)| name == "curr_items");
    Ok(items.and_then(|(_, number)| number.parse().ok()))
}

/// Collects items for a batch.
#[derive(Debug)]
pub(crate) struct Batch<T> {
    items: Vec<T>,
    bytes: usize,
}

impl<T> Batch<T> {
    pub(crate) fn new() -> Self {
        Batch { items: Vec::new(), bytes: 0 }
    }

    /// Adds an item. Returns the batch if it is full.
    pub(crate) fn push(&mut self, item: T, bytes: usize) -> Option<Vec<T>> {
        self.items.push(item);
        self.bytes += bytes;
        (self.items.len() >= BATCH_ITEMS || self.bytes >= BATCH_BYTES).then(|| self.take())
    }

    /// Returns the remaining items.
    pub(crate) fn take(&mut self) -> Vec<T> {
        self.bytes = 0;
        std::mem::take(&mut self.items)
    }
}

/// Reads items and sends them to `out`, until all are read or the receiver is gone. Returns those
/// that cannot be read, as refused ones.
///
/// # Errors
/// The store cannot be reached, or does not list its keys. The items sent before are valid.
pub async fn read(from: &Cluster, which: Which, out: Batches) -> Result<Written, Error> {
    let (keys, batches) = mpsc::channel(WAITING);
    let batches = Arc::new(Mutex::new(batches));
    let mut tasks = JoinSet::new();
    let cluster = from.clone();
    tasks.spawn(async move { list(&cluster, which, keys).await });
    for _ in 0..LANES {
        let (cluster, batches, out) = (from.clone(), batches.clone(), out.clone());
        tasks.spawn(async move {
            loop {
                let Some(keys) = batches.lock().await.recv().await else { break };
                let items = fetch(&cluster, keys).await?;
                if out.send(items).await.is_err() {
                    break;
                }
            }
            Ok(Written::default())
        });
    }
    // Only the tasks keep the channels open. So the listing ends when nobody takes its keys.
    drop((out, batches));
    let mut unread = Written::default();
    while let Some(ended) = tasks.join_next().await {
        match ended.expect("these tasks do not panic, and nobody cancels them") {
            Ok(written) => unread.add(written),
            Err(error) => {
                // The runtime may not run again. Then `out` would stay open for ever.
                tasks.shutdown().await;
                return Err(error);
            }
        }
    }
    Ok(unread)
}

/// Sends the items to read. Returns those whose keys no meta command can carry, as refused ones.
async fn list(
    cluster: &Cluster,
    which: Which,
    out: mpsc::Sender<Vec<Listed>>,
) -> Result<Written, Error> {
    let (mut batch, mut unread) = (Batch::new(), Written::default());
    match which {
        Which::Keys(keys) => {
            for key in keys {
                if let Err(error) = meta::check_any_key(&key) {
                    unread.refuse(&Entry { key, ..Entry::default() }, error);
                    continue;
                }
                if let Some(full) = batch.push(Listed { key, ..Listed::default() }, UNKNOWN_BYTES)
                    && out.send(full).await.is_err()
                {
                    // The receiver reports the reason.
                    return Ok(unread);
                }
            }
        }
        Which::Listed { prefix } => {
            let mut listing = Listing::new(cluster, &prefix);
            while let Some(item) = listing.next().await? {
                if let Err(error) = meta::check_any_key(&item.key) {
                    unread.refuse(&Entry { key: item.key, ..Entry::default() }, error);
                    continue;
                }
                let bytes = item.bytes;
                if let Some(full) = batch.push(item, bytes)
                    && out.send(full).await.is_err()
                {
                    return Ok(unread);
                }
            }
        }
    }
    let _ = out.send(batch.take()).await;
    Ok(unread)
}

/// Reads the items with these keys. `None`: it no longer exists, or has no valid value.
///
/// An invalidated item tells its first reader to make a new value, and no other one. Only a client
/// can do that, so this reader gives the order back.
async fn get_valid(cluster: &Cluster, keys: &[Listed]) -> Result<Vec<Option<Item>>, Error> {
    let limit = cluster.options().max_value_bytes;
    let calls = keys.iter().map(|listed| MetaGet::default().call(&listed.key, limit));
    let answers = cluster.run_each(calls.collect::<Result<_, _>>()?).await?;
    let found: Vec<_> = answers.into_iter().map(|answer| answer.and_then(meta::item)).collect();
    let mut orders = Vec::new();
    for (listed, item) in keys.iter().zip(&found) {
        // A memcached without tokens (`-C`) reports 0. There, this could invalidate a new value.
        if let Ok(Some(Item { wins: true, cas: cas @ 1.., .. })) = item {
            let (compare, invalidate) = (Some(*cas), Some(None));
            let back = MetaDelete { compare, invalidate, ..MetaDelete::default() };
            orders.push(back.call(&listed.key)?);
        }
    }
    if !orders.is_empty() {
        for answer in cluster.run_each(orders).await? {
            answer?;
        }
    }
    found.into_iter().map(|item| item.map(|item| item.filter(is_valid))).collect()
}

/// Whether clients may use the value. It may be invalidated, or the empty place of a value that one
/// of them is still making.
fn is_valid(item: &Item) -> bool {
    let is_place = item.is_claimed && item.value.is_empty();
    !item.is_stale && !is_place
}

/// Reads the items with these keys that still exist.
async fn fetch(cluster: &Cluster, keys: Vec<Listed>) -> Result<Vec<Entry>, Error> {
    let found = get_valid(cluster, &keys).await?;
    let now = now();
    let mut entries = Vec::with_capacity(keys.len());
    for (listed, item) in keys.into_iter().zip(found) {
        let Some(item) = item else { continue };
        // Computed from the seconds left, the expiry would vary with each read. So the listed one
        // counts, unless the item got another expiry meanwhile.
        let expires = item.ttl.map(|ttl| now + ttl.as_secs());
        let listed_at =
            listed.expires.filter(|at| expires.is_some_and(|now| now.abs_diff(*at) <= 2));
        let expires = listed_at.or(expires);
        let (key, flags, value) = (listed.key, item.flags, item.value);
        entries.push(Entry { key, value, flags, expires, line: 0 });
    }
    Ok(entries)
}

#[cfg(test)]
mod tests;

//! Reads items from a store. One task lists the keys while several others fetch the items.

use std::sync::Arc;

use client_core::api::cluster::Cluster;
use client_core::api::meta;
use client_core::connection::protocol::Listed;
use client_core::error::Error;
use model::limits::MAX_ITEM_BYTES;
use tokio::sync::{Mutex, mpsc};
use tokio::task::JoinSet;

use super::batch::{Batch, Batches, CHANNEL_CAPACITY, LANES};
use super::fetch::fetch;
use super::listing::Listing;
use super::parts::is_staging;
use super::record::{Entry, Record};
use super::scan::{read_extended, read_shard};
use super::support::has_transactions;
use super::written::Written;

/// The size assumed for an item when only its key is known.
const UNKNOWN_BYTES: usize = 16 * 1024;

/// Selects the items to read.
#[derive(Clone, Debug)]
pub enum Which {
    /// All items that the server lists.
    Listed {
        /// Only keys that begin with this prefix are read.
        prefix: Vec<u8>,
    },
    /// The items with these keys.
    Keys(Vec<Vec<u8>>),
}

/// How to handle items that a meta command cannot carry.
#[derive(Clone, Copy, PartialEq, Eq)]
enum UnsupportedItems {
    Refuse,
    /// Skip them, because they are read with transactions instead.
    Skip,
}

/// Returns the number of items in the store, if the server reports it. A shard counts only its own.
///
/// # Errors
/// Fails if the store cannot be reached.
pub async fn count(cluster: &Cluster) -> Result<Option<u64>, Error> {
    let stats = cluster.stats("").await?;
    let items = stats.iter().find(|(name, _)| name == "curr_items");
    Ok(items.and_then(|(_, number)| number.parse().ok()))
}

/// Reads items and sends them to `out` until all have been read or the receiver is dropped. Items
/// that cannot be read are reported as refused in the result.
///
/// # Errors
/// Fails if the store cannot be reached or does not support listing its keys. Items sent before the
/// error are valid.
pub async fn read(from: &Cluster, which: Which, out: Batches) -> Result<Written, Error> {
    Ok(read_plain(from, which, UnsupportedItems::Refuse, out).await?.0)
}

/// Like [`read()`], but reads the items of all types and databases whose keys begin with `prefix`.
pub(crate) async fn read_records(
    from: &Cluster,
    prefix: &[u8],
    out: mpsc::Sender<Vec<Record>>,
) -> Result<Written, Error> {
    if from.is_pinned() {
        return read_shard(from, prefix, out).await;
    }
    let which = Which::Listed { prefix: prefix.to_vec() };
    if !has_transactions(from).await? {
        return Ok(read_plain(from, which, UnsupportedItems::Refuse, out).await?.0);
    }
    let (_, large) = read_plain(from, which, UnsupportedItems::Skip, out.clone()).await?;
    read_extended(from, prefix, large, out).await
}

/// Reads the plain items, which are the strings in database 0 that meta commands can read.
///
/// Returns two values. The first reports the keys that cannot be used in a meta command as refused.
/// The second lists the keys of the items that were skipped because they are too large.
async fn read_plain<T: From<Entry> + Send + 'static>(
    from: &Cluster,
    which: Which,
    odd_keys: UnsupportedItems,
    out: mpsc::Sender<Vec<T>>,
) -> Result<(Written, Vec<Vec<u8>>), Error> {
    let (keys, batches) = mpsc::channel::<Vec<Listed>>(CHANNEL_CAPACITY);
    let batches = Arc::new(Mutex::new(batches));
    let mut tasks = JoinSet::new();

    // One task lists the keys, and `LANES` tasks take turns fetching batches of them.
    let cluster = from.clone();
    tasks.spawn(async move { Ok((list(&cluster, which, keys).await?, Vec::new())) });
    for _ in 0..LANES {
        let cluster = from.clone();
        let batches = batches.clone();
        let out = out.clone();
        tasks.spawn(async move {
            let mut large = Vec::new();
            loop {
                let Some(mut keys) = batches.lock().await.recv().await else { break };
                if odd_keys == UnsupportedItems::Skip {
                    keys.retain(|it| !is_staging(&it.key));
                    large.extend(
                        keys.extract_if(.., |it| it.bytes > MAX_ITEM_BYTES).map(|it| it.key),
                    );
                }
                let items = fetch(&cluster, keys).await?;
                if out.send(items.into_iter().map(T::from).collect()).await.is_err() {
                    break;
                }
            }
            Ok((Written::default(), large))
        });
    }
    // Drop this function's channel handles, so that only the tasks hold any. The listing then stops
    // once no task is left to receive its keys.
    drop((out, batches));
    let mut unread = Written::default();
    let mut large = Vec::new();
    while let Some(ended) = tasks.join_next().await {
        match ended.expect("a listing or fetching task panicked or was cancelled") {
            Ok((written, keys)) => {
                unread.add(written);
                large.extend(keys);
            }
            Err(error) => {
                // Stop the tasks now. The runtime may never run again, in which case they would
                // keep `out` open forever.
                tasks.shutdown().await;
                return Err(error);
            }
        }
    }
    Ok((unread, large))
}

/// Sends the keys of the selected items to `out`. Keys that a meta command cannot carry are
/// reported as refused in the result.
pub(super) async fn list(
    cluster: &Cluster,
    which: Which,
    out: mpsc::Sender<Vec<Listed>>,
) -> Result<Written, Error> {
    let mut batch = Batch::new();
    let mut unread = Written::default();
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
                    // The receiver has failed and reports the reason itself.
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

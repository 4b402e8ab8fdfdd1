//! Reads the items to transfer by key, using memcached's meta commands.
//!
//! A client can *invalidate* an item, which marks it as stale until one reader recomputes it. Such
//! items are not copied, and reading them here does not keep real clients from recomputing them.

use client_core::api::cluster::Cluster;
use client_core::api::meta::{self, Item, MetaDelete, MetaGet};
use client_core::connection::protocol::Listed;
use client_core::error::Error;

use super::record::{Entry, now};

/// Reads the items with these keys. An entry is `None` if the item no longer exists or has no valid
/// value.
///
/// The server tells only the first reader of an invalidated item to recompute its value. This
/// function cannot recompute anything. If it happens to be that first reader, it invalidates the
/// item again, so that the next real client is told instead.
pub(super) async fn get_valid(
    cluster: &Cluster,
    keys: &[Listed],
) -> Result<Vec<Option<Item>>, Error> {
    let limit = cluster.options().max_value_bytes;
    let calls = keys.iter().map(|listed| MetaGet::default().call(&listed.key, limit));
    let answers = cluster.run_each(calls.collect::<Result<_, _>>()?).await?;
    let found: Vec<_> = answers.into_iter().map(|answer| answer.and_then(meta::item)).collect();
    let mut invalidations = Vec::new();
    for (listed, item) in keys.iter().zip(&found) {
        // A memcached server without cas tokens (`-C`) reports 0. Skip that case, because the
        // request could invalidate a newer value.
        if let Ok(Some(Item { wins: true, cas: cas @ 1.., .. })) = item {
            let compare = Some(*cas);
            let invalidate = Some(None);
            let reinvalidate = MetaDelete { compare, invalidate, ..MetaDelete::default() };
            invalidations.push(reinvalidate.call(&listed.key)?);
        }
    }
    if !invalidations.is_empty() {
        for answer in cluster.run_each(invalidations).await? {
            answer?;
        }
    }
    found.into_iter().map(|item| item.map(|item| item.filter(is_valid))).collect()
}

/// Returns whether clients may use the item's value. They may not if it has been invalidated or is
/// the empty placeholder for a value that a client is still computing.
fn is_valid(item: &Item) -> bool {
    let is_placeholder = item.is_claimed && item.value.is_empty();
    !item.is_stale && !is_placeholder
}

/// Reads the listed items, skipping any that no longer exist.
pub(super) async fn fetch(cluster: &Cluster, keys: Vec<Listed>) -> Result<Vec<Entry>, Error> {
    let found = get_valid(cluster, &keys).await?;
    let now = now();
    let mut entries = Vec::with_capacity(keys.len());
    for (listed, item) in keys.into_iter().zip(found) {
        let Some(item) = item else { continue };
        // An expiry time computed from the remaining seconds would vary between reads, so prefer
        // the listed time unless the item's expiry has changed since the listing.
        let expires = item.ttl.map(|ttl| now + ttl.as_secs());
        let listed_at =
            listed.expires.filter(|at| expires.is_some_and(|now| now.abs_diff(*at) <= 2));
        let expires = listed_at.or(expires);
        let key = listed.key;
        let flags = item.flags;
        let value = item.value;
        entries.push(Entry { key, value, flags, expires, line: 0 });
    }
    Ok(entries)
}

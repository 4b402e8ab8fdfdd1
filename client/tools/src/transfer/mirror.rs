//! Makes items in one store match those in another, including deletions.
//!
//! A [migration](crate::migration) uses this for each round of copying from memcached to the
//! cluster.

use client_core::api::cluster::Cluster;
use client_core::api::meta::{self, MetaDelete, MetaSet};
use client_core::connection::protocol::Listed;
use client_core::error::Error;
use model::operation::StoreVerb;
use tokio::sync::mpsc;

use super::batch::CHANNEL_CAPACITY;
use super::evictions::EvictionTracker;
use super::fetch::get_valid;
use super::read::{Which, list};
use super::record::{Entry, now};
use super::written::Written;

/// Copies the selected items from `from` to `to`, including their values, flags, expiry times and
/// cas tokens.
///
/// An item is deleted from `to` if `from` does not have it. It is also deleted if `to` refuses the
/// new value, because clients notice a missing item but not an outdated one. An item counts as
/// refused if its key cannot be used in a meta command. `progress` is called with the number of
/// newly completed items.
///
/// # Errors
/// Fails if a store cannot be reached or the outcome of a write is unknown.
pub(crate) async fn mirror(
    from: &Cluster,
    to: &Cluster,
    which: Which,
    copied: &EvictionTracker,
    mut progress: impl FnMut(u64),
) -> Result<Written, Error> {
    let (keys, mut batches) = mpsc::channel::<Vec<Listed>>(CHANNEL_CAPACITY);
    // This future owns `batches`, so the listing stops if writing fails.
    let writing = async move {
        let mut written = Written::default();
        while let Some(batch) = batches.recv().await {
            let before = written.all();
            mirror_batch(from, to, &batch, copied, &mut written).await?;
            progress(written.all() - before);
        }
        Ok::<_, Error>(written)
    };
    let (listed, written) = tokio::join!(list(from, which, keys), writing);
    let mut written = written?;
    written.add(listed?);
    Ok(written)
}

/// Copies or deletes the items with these keys, and then deletes any whose write was refused.
async fn mirror_batch(
    from: &Cluster,
    to: &Cluster,
    keys: &[Listed],
    copied: &EvictionTracker,
    written: &mut Written,
) -> Result<(), Error> {
    if keys.is_empty() {
        return Ok(());
    }

    // Build one write per key: a set if the source has the item, and a delete otherwise.
    let found = get_valid(from, keys).await?;
    let now = now();
    let mut writes = Vec::with_capacity(keys.len());
    for (listed, item) in keys.iter().zip(&found) {
        writes.push(match item {
            Some(item) => {
                let exptime = item.ttl.map_or(0, |ttl| (now + ttl.as_secs()).cast_signed());
                // A memcached server without cas tokens (`-C`) reports 0.
                let cas = Some(item.cas).filter(|token| *token != 0);
                let how = MetaSet { flags: item.flags, exptime, cas, ..MetaSet::default() };
                how.call(StoreVerb::Set, &listed.key, &item.value)?
            }
            None => MetaDelete::default().call(&listed.key)?,
        });
    }

    // Send the writes. A refused write may leave an old value in `to`, which must be deleted.
    let mut outdated = Vec::new();
    for ((listed, item), answer) in keys.iter().zip(found).zip(to.run_each(writes).await?) {
        match answer.and_then(meta::outcome) {
            Ok(_) => {
                written.stored += 1;
                if let Some(item) = item {
                    let expires = item.ttl.map(|ttl| now + ttl.as_secs());
                    copied.record_plain(&listed.key, item.value.len(), expires);
                }
            }
            Err(error) if error.is_refusal() => {
                outdated.push(MetaDelete::default().call(&listed.key)?);
                written.refuse(&Entry { key: listed.key.clone(), ..Entry::default() }, error);
            }
            Err(error) => return Err(error),
        }
    }
    if !outdated.is_empty() {
        for answer in to.run_each(outdated).await? {
            answer?;
        }
    }
    Ok(())
}

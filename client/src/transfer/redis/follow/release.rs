//! Lets the items of the cluster expire again.

use model::commands::RELEASE_EXPIRIES;
use model::operation::ItemType;

use crate::api::cluster::Cluster;
use crate::api::transaction::Reply;
use crate::error::Error;
use crate::transfer::keys::Keys;
use crate::transfer::redis::info::count_in;
use crate::transfer::redis::target::databases;

/// Releases the held expiries. Without `of_fields`, it skips the databases in which no key has one.
pub(super) async fn release(
    cluster: &Cluster,
    only: Option<u8>,
    of_fields: bool,
) -> Result<(), Error> {
    let Reply::Bytes(info) = cluster.command(["info", "keyspace"]).await? else {
        return Err(Error::ListingBroken { cause: "the reply to INFO is no text".into() });
    };
    let info = String::from_utf8_lossy(&info);
    for db in databases(only) {
        match info.lines().find_map(|line| line.strip_prefix(&format!("db{db}:"))) {
            Some(counts) if count_in(counts, "expires") > 0 => {
                sweep(cluster, db, None).await?;
            }
            Some(_) if of_fields => sweep(cluster, db, Some(ItemType::Hash)).await?,
            _ => {}
        }
    }
    Ok(())
}

/// Lists each page while it releases the one before.
async fn sweep(cluster: &Cluster, db: u8, item_type: Option<ItemType>) -> Result<(), Error> {
    let mut all = Keys::new(cluster, db);
    all.item_type = item_type;
    let mut page = all.next().await?;
    while let Some(keys) = page {
        page = tokio::try_join!(all.next(), release_keys(cluster, db, &keys))?.0;
    }
    Ok(())
}

/// Takes fewer keys at once if they are too much for a transaction.
async fn release_keys(cluster: &Cluster, db: u8, keys: &[Vec<u8>]) -> Result<(), Error> {
    let mut parts = vec![keys];
    while let Some(part @ [_, ..]) = parts.pop() {
        let words = [RELEASE_EXPIRIES.as_bytes()].into_iter().chain(part.iter().map(Vec::as_slice));
        match cluster.command_in_database(db, words).await.map_err(Error::from) {
            Ok(_) => {}
            Err(error) if part.len() == 1 || !error.is_refusal() => return Err(error),
            Err(_) => parts.extend(part.chunks(part.len().div_ceil(2))),
        }
    }
    Ok(())
}

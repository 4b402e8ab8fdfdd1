//! Finds out whether a store is sharded.
//!
//! A transfer needs no routing of its own, because a load balancer forwards its requests. But
//! statistics cover only one shard, and one transaction cannot combine arbitrary keys.

use client_core::api::cluster::Cluster;
use client_core::api::transaction::{Reply, TransactionError};
use client_core::error::Error;
use model::commands::GET_LAYOUT;
use model::shards::{Layout, Stage};

/// Returns the cluster's layout, or `None` if it is not a shard. This needs all permissions.
pub(crate) async fn read_layout(cluster: &Cluster) -> Result<Option<Layout>, TransactionError> {
    parse_layout(&cluster.command([GET_LAYOUT]).await?)
}

/// Parses the reply to [`GET_LAYOUT`].
pub(super) fn parse_layout(reply: &Reply) -> Result<Option<Layout>, TransactionError> {
    let Reply::Array(parts) = reply else { return Err(TransactionError::misfit()) };
    let Some(Reply::Bytes(json)) = parts.first() else { return Err(TransactionError::misfit()) };
    if json.is_empty() {
        return Ok(None);
    }
    let layout: Layout =
        String::from_utf8_lossy(json).parse().map_err(|_| TransactionError::misfit())?;
    Ok(Some(layout).filter(|layout| layout.stage != Stage::Proposed))
}

/// Returns whether the requests of `store` may reach several shards. That must be assumed if the user
/// may not read the layout.
pub(super) async fn may_reach_several(store: &Cluster) -> Result<bool, Error> {
    if store.is_pinned() {
        return Ok(false);
    }
    match read_layout(store).await {
        Ok(layout) => Ok(layout.is_some()),
        Err(TransactionError::Unsupported | TransactionError::NotUpgraded) => Ok(false),
        Err(TransactionError::Store(error)) if !error.is_refusal() => Err(error),
        Err(_) => Ok(true),
    }
}

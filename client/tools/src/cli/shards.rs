//! Implements `--shard`, and detects shards that do not forward requests yet.
//!
//! `client` otherwise treats a sharded deployment like one cluster, because a load balancer forwards
//! each request to the shards that it concerns. With `--shard`, it connects to that shard's load
//! balancers, and accesses all items with [pinned](Cluster::pinned) transactions.

use std::net::SocketAddr;

use client_core::api::cluster::Cluster;
use client_core::api::transaction::TransactionError;
use model::shards::ShardId;

use super::exit::{NOT_UPGRADED, Stop, refusal};
use crate::transfer::read_layout;

/// Part of the error with which such a shard refuses `SELECT 1`, in either release.
const ONLY_DATABASE_0: &str = "only database 0";

/// Returns the client addresses of shard `id` of the deployment that `cluster` belongs to.
pub(super) async fn hosts_of(cluster: &Cluster, id: ShardId) -> Result<Vec<SocketAddr>, Stop> {
    let layout = match read_layout(cluster).await {
        Ok(Some(layout)) => layout,
        Ok(None) | Err(TransactionError::Unsupported | TransactionError::NotUpgraded) => {
            return Err(Stop::Usage("this cluster is not sharded: leave out --shard".into()));
        }
        Err(TransactionError::Store(error)) if !error.is_refusal() => return Err(error.into()),
        Err(error) => {
            return Err(refusal(format!(
                "only a user with all permissions can list the shards ({error}): log in as such a \
                 user, or leave out --shard"
            )));
        }
    };
    let Some(member) = layout.current_members().find(|member| member.id == id) else {
        let ids = Vec::from_iter(layout.current_members().map(|it| it.id.to_string())).join(", ");
        return Err(Stop::Usage(format!("there is no shard {id}; the shards are {ids}")));
    };
    Ok(member.hosts.iter().map(|host| host.client).collect())
}

/// Fails if `cluster` is a shard that does not forward requests, and so would list only its own
/// keys. `prefix` begins keys that the user may read. No special permissions are needed.
pub(super) async fn require_forwarding(cluster: &Cluster, prefix: &[u8]) -> Result<(), Stop> {
    match cluster.command(["select", "1"]).await {
        Ok(_) | Err(TransactionError::Unsupported | TransactionError::NotUpgraded) => Ok(()),
        Err(TransactionError::Failed(why)) if why.contains(ONLY_DATABASE_0) => {
            Err(refusal(NOT_UPGRADED))
        }
        Err(TransactionError::Failed(why)) if why.starts_with("CLUSTERDOWN") => Err(refusal(why)),
        Err(TransactionError::Store(error)) if !error.is_refusal() => Err(error.into()),
        // The user may not run `SELECT`, but such a shard also refuses a memcached read.
        Err(_) => match cluster.get(&[[prefix, b"?"].concat()]).await {
            Err(error) if error.is_from_old_shard() => Err(error.into()),
            _ => Ok(()),
        },
    }
}

//! Lets `client` work with a sharded deployment.
//!
//! A request for particular keys follows the shards' `MOVED` redirections (see
//! [`Database`](super::database::Database)). A command that covers all keys, such as `list`, asks
//! each shard in turn, using [`Shards`].

use std::net::{IpAddr, SocketAddr};

use client_core::api::cluster::Cluster;
use client_core::api::transaction::{Reply, TransactionError};
use client_core::error::Error;
use model::commands::GET_LAYOUT;
use model::shards::{Layout, SLOTS, ShardId, Slots, Stage, slot_of};

use super::exit::{Stop, refusal};

/// Part of the error with which a shard refuses `SELECT 1`.
const ONLY_DATABASE_0: &str = "a sharded deployment has only database 0";

/// The clusters that a command for all keys has to visit.
pub(super) struct Shards(Vec<Shard>);

/// One cluster of [`Shards`].
pub(super) struct Shard {
    pub(super) cluster: Cluster,
    /// Whether the cluster is a shard, and so refuses memcached commands.
    pub(super) is_shard: bool,
    /// The shard's number, and the slots that it served when the command began. `None` if the
    /// command visits only this cluster.
    part: Option<(ShardId, Slots)>,
}

impl Shards {
    /// Finds all shards of the deployment that `cluster` belongs to. The result has only `cluster`
    /// itself if that is not a shard, or if `is_single` is set. `prefix` begins keys that the user
    /// may read.
    ///
    /// # Errors
    /// Fails unless each slot is served, because the command would otherwise miss keys.
    pub(super) async fn find(
        cluster: &Cluster,
        is_single: bool,
        prefix: &[u8],
    ) -> Result<Shards, Stop> {
        let is_shard = is_shard(cluster, prefix).await?;
        if is_single || !is_shard {
            return Ok(Shards(vec![Shard { cluster: cluster.clone(), is_shard, part: None }]));
        }
        let known = read_layout(cluster).await?;
        let mut all = Vec::new();
        for member in known.current_members() {
            let cluster = match member.id == known.own {
                true => cluster.clone(),
                false => connect(cluster, member.hosts.iter().map(|it| it.client).collect()),
            };
            let slots = served_slots(&cluster, member.id).await?;
            all.push(Shard { cluster, is_shard, part: Some((member.id, slots)) });
        }
        let parts = all.iter().filter_map(|shard| shard.part.as_ref());
        let served = parts.fold(Slots::default(), |served, (_, slots)| &served | slots);
        match usize::from(SLOTS) - served.count() {
            0 => Ok(Shards(all)),
            count => Err(refusal(format!(
                "no shard serves {count} of the slots, so this command would miss keys: see `store \
                 status`, and repeat the command, or choose one shard with --shard"
            ))),
        }
    }

    /// Returns the only cluster of a store that cannot be sharded, such as a memcached server.
    pub(super) fn unsharded(cluster: &Cluster) -> Shards {
        Shards(vec![Shard { cluster: cluster.clone(), is_shard: false, part: None }])
    }

    pub(super) fn iter(&self) -> std::slice::Iter<'_, Shard> {
        self.0.iter()
    }

    /// Returns the position of the shard that serves `key`.
    pub(super) fn position_of(&self, key: &[u8]) -> usize {
        let slot = slot_of(key);
        let serves = |shard: &Shard| shard.part.as_ref().is_some_and(|it| it.1.contains(slot));
        self.iter().position(serves).unwrap_or(0)
    }

    /// Fails if slots have moved since [`Shards::find`]. The command may then have visited a slot's
    /// new owner before the move, and its old owner afterward.
    pub(super) async fn check_unchanged(&self) -> Result<(), Stop> {
        for shard in self.iter() {
            if let Some((id, slots)) = &shard.part
                && served_slots(&shard.cluster, *id).await? != *slots
            {
                return Err(refusal(
                    "slots have moved between the shards, so this command may have missed keys: \
                     repeat it",
                ));
            }
        }
        Ok(())
    }
}

/// Returns the client addresses of shard `id` of the deployment that `cluster` belongs to.
pub(super) async fn hosts_of(cluster: &Cluster, id: ShardId) -> Result<Vec<SocketAddr>, Stop> {
    if !is_shard(cluster, b"").await? {
        return Err(Stop::Usage("this cluster is not sharded: leave out --shard".into()));
    }
    let layout = read_layout(cluster).await?;
    let Some(member) = layout.current_members().find(|member| member.id == id) else {
        let ids = Vec::from_iter(layout.current_members().map(|it| it.id.to_string())).join(", ");
        return Err(Stop::Usage(format!("there is no shard {id}; the shards are {ids}")));
    };
    Ok(member.hosts.iter().map(|host| host.client).collect())
}

/// Returns a client for the load balancers `lbs` of another shard, with the login, TLS settings and
/// timeout of `like`.
pub(super) fn connect(like: &Cluster, lbs: Vec<SocketAddr>) -> Cluster {
    let mut options = like.options().clone();
    options.access.unix_socket = None;
    Cluster::new(lbs, options)
}

/// Returns the address in an error such as `MOVED 12182 10.0.0.1:5012`. An IPv6 address has no
/// brackets there.
pub(super) fn redirection(error: &str) -> Option<SocketAddr> {
    let (_, address) = error.strip_prefix("MOVED ")?.split_once(' ')?;
    let (ip, port) = address.rsplit_once(':')?;
    Some(SocketAddr::new(ip.parse::<IpAddr>().ok()?, port.parse().ok()?))
}

/// Returns whether `cluster` is a shard, using only requests that need no special permissions.
async fn is_shard(cluster: &Cluster, prefix: &[u8]) -> Result<bool, Error> {
    match cluster.command(["select", "1"]).await {
        Ok(_) | Err(TransactionError::Unsupported | TransactionError::NotUpgraded) => Ok(false),
        Err(TransactionError::Failed(why)) if why.contains(ONLY_DATABASE_0) => Ok(true),
        Err(TransactionError::Failed(why)) if why.starts_with("CLUSTERDOWN") => Ok(true),
        Err(TransactionError::Store(error)) if !error.is_refusal() => Err(error),
        // The user may not run `SELECT`, but only a shard refuses a memcached read in this way.
        Err(_) => {
            let read = cluster.get(&[[prefix, b"?"].concat()]).await;
            Ok(read.is_err_and(|error| error.is_from_shard()))
        }
    }
}

async fn read_layout(cluster: &Cluster) -> Result<Layout, Stop> {
    let parse = |reply| {
        let Reply::Array(parts) = reply else { return None };
        let Reply::Bytes(json) = parts.first()? else { return None };
        str::from_utf8(json).ok()?.parse().ok()
    };
    match cluster.command([GET_LAYOUT]).await {
        Ok(reply) => Ok(parse(reply).ok_or_else(TransactionError::misfit)?),
        Err(TransactionError::Store(error)) if !error.is_refusal() => Err(error.into()),
        Err(error) => Err(refusal(format!(
            "this cluster is a shard, and only a user with all permissions can list the other \
             shards ({error}): log in as such a user, or use a Redis Cluster client"
        ))),
    }
}

/// Returns the slots that `cluster` serves as shard `id`.
async fn served_slots(cluster: &Cluster, id: ShardId) -> Result<Slots, Stop> {
    let layout = read_layout(cluster).await?;
    let serves = layout.own == id && layout.stage == Stage::Active;
    Ok(if serves { layout.held_slots() } else { Slots::default() })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn redirection_parses_addresses_of_both_families() {
        assert_eq!(redirection("MOVED 7 10.0.0.1:5012"), "10.0.0.1:5012".parse().ok());
        assert_eq!(redirection("MOVED 7 fd00::1:5012"), "[fd00::1]:5012".parse().ok());
        assert_eq!(redirection("ERR MOVED 7 10.0.0.1:5012"), None);
    }
}

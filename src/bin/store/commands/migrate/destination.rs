//! The clusters that `store migrate` copies into: a single one, or each shard of a deployment.

use client::Options;
use cluster::shards::ShardState;
use host::operator::{Cluster, access};
use host::output::{CommandResult, Failure};
use model::shards::{ShardId, SlotRange};

use super::DEADLINE;
use crate::command_line::MigrateArgs;

/// One cluster to copy into.
pub(super) struct Destination {
    pub(super) client: client::Cluster,
    /// The shard's number and the hash slots that it owns, or `None` if the cluster is not a shard.
    pub(super) shard: Option<(ShardId, Vec<SlotRange>)>,
}

impl Destination {
    /// Returns the slots whose keys belong here, or `None` if all keys do.
    pub(super) fn slots(&self) -> Option<&[SlotRange]> {
        self.shard.as_ref().map(|(_, slots)| &slots[..])
    }
}

/// Returns the cluster that the command names, or all shards of its deployment.
pub(super) fn all(args: &MigrateArgs) -> CommandResult<Vec<Destination>> {
    let cluster = Cluster::find(&args.cluster)?;
    if !cluster.is_from_data_dir()
        && access::url()?.and_then(|url| url.db).is_some_and(|db| db != 0)
    {
        return Err(Failure::usage(
            "each key keeps its database: leave the /N out of the cluster's URL",
        ));
    }
    let lbs = cluster.clients().map_err(Failure::unreachable)?;
    let options = Options { deadline: DEADLINE, access: access::access(), ..Options::default() };

    // A user with restricted permissions may be unable to read the status, so treat a failure as an
    // unsharded cluster. If the cluster is in fact a shard, it rejects the keys of other shards,
    // and the copy fails instead of misplacing them.
    let shards = cluster.status().map_or_default(|status| status.shards);
    if shards.is_empty() {
        return Ok(vec![Destination { client: client::Cluster::new(lbs, options), shard: None }]);
    }
    // Accept a shard without a leader, because the client retries until its deadline and an
    // election may finish by then.
    let destinations = shards.into_iter().map(|shard| match shard.state {
        ShardState::Serving | ShardState::NoLeader => Ok(Destination {
            client: client::Cluster::new(shard.hosts, options.clone()).for_bulk_transfer(),
            shard: Some((shard.id, shard.slots)),
        }),
        state => Err(Failure::unreachable(format!(
            "shard {} is not serving ({}), so nothing was copied: see `store status`",
            shard.id,
            state.name()
        ))),
    });
    destinations.collect()
}

/// Returns a client for each of the `destinations`.
pub(super) fn clients(destinations: &[Destination]) -> Vec<client::Cluster> {
    destinations.iter().map(|destination| destination.client.clone()).collect()
}

/// Returns a client for the destination, which must not be a sharded deployment.
pub(super) fn unsharded(args: &MigrateArgs) -> CommandResult<client::Cluster> {
    let only = all(args)?.pop().filter(|destination| destination.shard.is_none());
    only.map(|destination| destination.client).ok_or_else(|| {
        Failure::usage(
            "shards serve no memcached clients, so they can be filled only from Redis or from a \
             file: copy the memcached into a cluster without shards",
        )
    })
}

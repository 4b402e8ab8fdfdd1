//! The clusters that `store migrate` copies into: a single one, or each shard of a deployment.

use client::Options;
use cluster::shards::{ShardState, ShardStatus};
use host::operator::{Cluster, access};
use host::output::{CommandResult, Failure};
use model::shards::{ShardId, SlotRange, Slots};

use super::DEADLINE;
use crate::command_line::MigrateArgs;

/// One cluster to copy into.
pub(super) struct Destination {
    pub(super) client: client::Cluster,
    /// The shard's number and the slots of the keys that it owns in all databases, or `None` if the
    /// cluster is not a shard.
    pub(super) shard: Option<(ShardId, Slots)>,
}

impl Destination {
    /// Returns the slots whose keys belong here, or `None` if all keys do.
    pub(super) fn slots(&self) -> Option<&Slots> {
        self.shard.as_ref().map(|(_, slots)| slots)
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
    // unsharded cluster. If the cluster is in fact a shard, the copy is refused if the user can
    // read its layout. Otherwise the shard forwards the keys of the others.
    let shards = cluster.status().map_or_default(|status| status.shards);
    if shards.is_empty() {
        return Ok(vec![Destination { client: client::Cluster::new(lbs, options), shard: None }]);
    }
    let is_upgraded = shards.iter().any(|shard| !shard.databases.is_empty());
    // Accept a shard without a leader, because the client retries until its deadline and an
    // election may finish by then.
    let destinations = shards.into_iter().map(|shard| match shard.state {
        ShardState::Serving | ShardState::NoLeader => Ok(Destination {
            shard: Some((shard.id, slots_of(&shard, is_upgraded))),
            client: client::Cluster::new(shard.hosts, options.clone()),
        }),
        state => Err(Failure::unreachable(format!(
            "shard {} is not serving ({}), so nothing was copied: see `store status`",
            shard.id,
            state.name()
        ))),
    });
    let destinations = destinations.collect::<CommandResult<Vec<_>>>()?;

    // The shards report their slots at different times, so a moving slot may be in no report.
    let missing = destinations
        .iter()
        .filter_map(Destination::slots)
        .fold(Slots::all(), |rest, own| &rest - own);
    if !missing.is_empty() {
        return Err(Failure::unreachable(format!(
            "no shard reports {}, so nothing was copied: try again once `store status` shows no \
             move",
            missing.describe()
        )));
    }
    Ok(destinations)
}

/// Returns the slots of the keys that are copied into `shard`.
///
/// Unless the deployment `is_upgraded` from release 1.1.0, no shard owns the databases from 1 on. One
/// shard gets them nevertheless, so that the copy reports their keys as impossible to store.
fn slots_of(shard: &ShardStatus, is_upgraded: bool) -> Slots {
    let hashed = Slots::from_iter(shard.slots.iter().copied());
    if !is_upgraded && hashed.contains(0) {
        return &hashed | &Slots::from_iter([SlotRange::DATABASES]);
    }
    let databases = shard.databases.iter().flat_map(|range| range.first..=range.last);
    databases.fold(hashed, |all, db| &all | &Slots::of_database(db))
}

/// Returns a client for each of the `destinations`.
pub(super) fn clients(destinations: &[Destination]) -> Vec<client::Cluster> {
    destinations.iter().map(|destination| destination.client.clone()).collect()
}

//! `store migrate` from a running Redis server or Redis Cluster.
//!
//! By default, the keys are copied once. With `--follow`, the command instead keeps replicating the
//! source's writes until the operator switches over. `--check` predicts the result of either mode
//! without changing anything.

use client::Access;
use client_tools::transfer::Progress;
use client_tools::transfer::redis::{Copier, ExtraKeys, Follower, Origin, Source, Url};
use host::operator::query::block_on;
use host::output::{CommandResult, Failure};

use super::destination::{self, Destination};
use super::outcome::{failure_to_open, show_forecast};
use super::{copy, follow, progress_callback};
use crate::command_line::MigrateArgs;

pub(super) fn run(args: &MigrateArgs, url: &Url, access: Access) -> CommandResult {
    if let Some(why) = option_conflict(args, url) {
        return Err(Failure::usage(why));
    }
    let to = destination::all(args)?;
    block_on(async {
        match (args.follow, args.check) {
            (false, _) => copy_once(args, url, access, &to).await,
            (true, false) => follow::run(args, url, access, &to).await,
            (true, true) => check_following(args, url, access, &to).await,
        }
    })?
}

/// Opens the Redis at `url`, or the whole Redis Cluster that it belongs to.
async fn open(args: &MigrateArgs, url: &Url, access: Access) -> CommandResult<Source> {
    let opened = Source::open(url, access).await;
    let source = opened.map_err(|error| failure_to_open(url, error.into()))?;
    // `--shard` refers to the source: it restricts the copy to the named node of a Redis Cluster.
    if args.shard {
        return Ok(source);
    }
    let advice = if args.follow { "" } else { ". To copy only this node, add --shard" };
    source.with_all_primaries().await.map_err(|error| {
        Failure::refused(format!(
            "cannot copy the whole Redis Cluster of {url}: {error}; nothing was copied{advice}"
        ))
    })
}

async fn copy_once(
    args: &MigrateArgs,
    url: &Url,
    access: Access,
    destinations: &[Destination],
) -> CommandResult {
    let source = open(args, url, access).await?;
    let keys = source.keys();
    let name = format!("the Redis at {url}");
    copy::run(args, Origin::Redis(source.into()), &name, keys, destinations).await
}

/// Predicts the result of `--follow`.
async fn check_following(
    args: &MigrateArgs,
    url: &Url,
    access: Access,
    destinations: &[Destination],
) -> CommandResult {
    // Following needs an empty cluster, so what an earlier copy has left needs no closer look.
    let mut options = copy::options(args);
    (options.overwrite, options.extra_keys) = (true, ExtraKeys::Ignore);
    let source = open(args, url, access.clone()).await?;
    let progress = Progress::new("check", source.keys());
    let shards = destinations.iter().map(|to| (&to.client, to.slots()));
    let copier = Copier::for_shards(Origin::Redis(source.into()), shards, options);
    let forecasts = copier.check(progress_callback(&progress)).await;
    progress.finish();
    let mut forecasts = forecasts.map_err(|error| failure_to_open(url, error))?;
    let clients = destination::clients(destinations);
    let checked = Follower::check_for_shards(url, access, &clients, &mut forecasts).await;
    checked.map_err(|error| failure_to_open(url, error))?;
    copy::show_each(destinations, &forecasts, show_forecast)
}

/// Returns an error message if the options cannot be used with this Redis source.
fn option_conflict(args: &MigrateArgs, url: &Url) -> Option<&'static str> {
    let has_authorities = args.from_tls_ca.is_some();
    let conflicts = [
        (args.serve.is_some(), "--serve moves only the clients of a memcached: leave it out"),
        (args.keys_from.is_some(), "--keys-from is only for a memcached: a Redis lists its keys"),
        (
            url.has_login() && args.from_login.is_some(),
            "both --from and --from-login have a login: leave one out",
        ),
        (has_authorities && !url.is_tls(), "--from-tls-ca is for TLS: write rediss://"),
    ];
    conflicts.into_iter().find_map(|(applies, why)| applies.then_some(why))
}

//! `store migrate` from a running Redis server or Redis Cluster.
//!
//! By default, the keys are copied once. Each primary of the source is copied separately into each
//! shard of the destination with which it has hash slots in common. With `--follow`, the command
//! instead keeps replicating the source's writes until the operator switches over, which requires
//! an unsharded destination. `--check` predicts the result of either mode without changing
//! anything.

use client::Access;
use client::transfer::Progress;
use client::transfer::redis::{CopyError, Follower, Forecast, Primary, Source, Url, primaries};
use host::operator::query::block_on;
use host::output::{CommandResult, Failure, say};
use model::shards::SlotRange;

use super::destination::{self, Destination};
use super::outcome::{
    PARTIAL_COPY_NOTE, copy_failure, failure_to_open, report_outcome, show_forecast,
};
use super::{follow, progress_callback};
use crate::command_line::MigrateArgs;

pub(super) fn run(args: &MigrateArgs, url: &Url, access: Access) -> CommandResult {
    if let Some(why) = option_conflict(args, url) {
        return Err(Failure::usage(why));
    }
    if !args.follow {
        return block_on(copy_all(args, url, &access, &destination::all(args)?))?;
    }
    let to = Destination { client: destination::unsharded(args)?, shard: None };
    if !args.check {
        return block_on(follow::run(args, url, access, &to.client))?;
    }
    let forecast = block_on(async {
        let mut forecast = check(Source::open(url, access.clone()).await?, &to).await?;
        Follower::check(url, access, &to.client, &mut forecast).await.map(|()| forecast)
    })?;
    show_forecast(&forecast.map_err(|error| failure_to_open(url, error))?)
}

/// Copies or checks the Redis at `url`, or the whole Redis Cluster that it belongs to.
async fn copy_all(
    args: &MigrateArgs,
    url: &Url,
    access: &Access,
    destinations: &[Destination],
) -> CommandResult {
    let open = async |url: &Url| {
        let source = Source::open(url, access.clone()).await;
        source.map_err(|error| failure_to_open(url, error.into()))
    };
    let first = open(url).await?;
    // `--shard` refers to the source: it restricts the copy to the named node of a Redis Cluster.
    let is_whole_cluster = first.is_cluster_node() && !args.shard;
    if let ([to], false) = (destinations, is_whole_cluster) {
        return copy(args, url, first, to).await;
    }
    // A copy consumes its `Source`, so each pair of a primary and a destination opens its own.
    drop(first);
    let find_primaries = async || match is_whole_cluster {
        true => primaries(url, access).await,
        false => Ok(vec![Primary::standalone(url.clone())]),
    };
    let sources = find_primaries().await.map_err(|error| {
        Failure::refused(format!(
            "cannot copy the whole Redis Cluster of {url}: {error}; nothing was copied. To copy \
             only this node, add --shard"
        ))
    })?;

    let mut failures = Vec::new();
    for to in destinations {
        // A shard without slots still needs the function libraries, which every primary has.
        let overlapping = Vec::from_iter(sources.iter().filter(|from| overlaps(from, to)));
        for from in if overlapping.is_empty() { vec![&sources[0]] } else { overlapping } {
            let shard = to.shard.as_ref().map(|(id, _)| format!(" to shard {id}"));
            say!("From {}{}:", from.url, shard.unwrap_or_default());
            let copied = async { copy(args, &from.url, open(&from.url).await?, to).await };
            failures.extend(copied.await.err());
        }
    }
    // A key that moved between primaries during the copy may have been missed on both, so check
    // that the primaries and their slots are still the same.
    if failures.is_empty() && find_primaries().await.ok().as_ref() != Some(&sources) {
        return Err(Failure::refused(
            "the Redis Cluster has moved slots or changed a primary during the copy, so keys may \
             be missing: repeat this command",
        ));
    }
    Failure::combine(failures)
}

/// Returns whether the primary `from` owns any slot whose keys belong in `to`.
fn overlaps(from: &Primary, to: &Destination) -> bool {
    let touches = |a: &SlotRange, b: &SlotRange| a.first <= b.last && b.first <= a.last;
    to.slots().is_none_or(|slots| slots.iter().any(|a| from.slots.iter().any(|b| touches(a, b))))
}

/// Copies the keys of one server that belong to `to`, or with `--check` predicts the result.
async fn copy(args: &MigrateArgs, url: &Url, source: Source, to: &Destination) -> CommandResult {
    let source = source.with_slots(to.slots());
    if args.check {
        return show_forecast(&check(source, to).await.map_err(|it| failure_to_open(url, it))?);
    }
    // A shard receives only some of the source's keys, so its progress bar has no known total.
    let progress = Progress::new("migrate", source.keys().filter(|_| to.shard.is_none()));
    let source = source.with_extra_keys(args.extra_keys.unwrap_or_default());
    let copied = source.copy(&to.client, args.keep, progress_callback(&progress)).await;
    progress.finish();
    report_outcome(&copied.map_err(|error| copy_failure(url, error, PARTIAL_COPY_NOTE))?)
}

/// Reads the source's items and predicts the result of copying them to `to`, without writing any.
async fn check(source: Source, to: &Destination) -> Result<Forecast, CopyError> {
    let progress = Progress::new("check", source.keys().filter(|_| to.shard.is_none()));
    let forecast = source.check(&to.client, progress_callback(&progress)).await;
    progress.finish();
    forecast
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

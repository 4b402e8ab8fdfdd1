//! `store migrate` from a running Redis server.

use client::transfer::Progress;
use client::transfer::redis::{CopyError, Follower, Forecast, Source, Url};
use client::{Access, Cluster};
use host::operator::query::block_on;
use host::output::{CommandResult, Failure};

use super::outcome::{
    PARTIAL_COPY_NOTE, copy_failure, failure_to_open, report_outcome, show_forecast,
};
use super::{destination_client, follow, progress_callback};
use crate::command_line::MigrateArgs;

pub(super) fn run(args: &MigrateArgs, url: &Url, access: Access) -> CommandResult {
    if let Some(why) = option_conflict(args, url) {
        return Err(Failure::usage(why));
    }
    let to = destination_client(args)?;
    if args.check {
        let forecast = block_on(check(args, url, access, &to))?;
        show_forecast(&forecast.map_err(|error| failure_to_open(url, error))?)
    } else if args.follow {
        block_on(follow::run(args, url, access, &to))?
    } else {
        block_on(copy(args, url, access, &to))?
    }
}

async fn copy(args: &MigrateArgs, url: &Url, access: Access, to: &Cluster) -> CommandResult {
    let source = Source::open(url, access).await;
    let source = source.map_err(|error| failure_to_open(url, error.into()))?;
    let partial = partial_source_error(args, url, &source);
    let progress = Progress::new("migrate", source.keys());
    let source = source.with_extra_keys(args.extra_keys.unwrap_or_default());
    let copied = source.copy(to, args.keep, progress_callback(&progress)).await;
    progress.finish();
    report_outcome(&copied.map_err(|error| copy_failure(url, error, PARTIAL_COPY_NOTE))?)?;
    partial.map_or(Ok(()), |why| Err(Failure::refused(why)))
}

/// Predicts the result of the migration for `--check`, without copying anything.
async fn check(
    args: &MigrateArgs,
    url: &Url,
    access: Access,
    to: &Cluster,
) -> Result<Forecast, CopyError> {
    let source = Source::open(url, access.clone()).await?;
    let partial = partial_source_error(args, url, &source);
    let progress = Progress::new("check", source.keys());
    let forecast = source.check(to, progress_callback(&progress)).await;
    progress.finish();
    let mut forecast = forecast?;
    match args.follow {
        true => Follower::check(url, access, to, &mut forecast).await?,
        false => forecast.problems.extend(partial),
    }
    Ok(forecast)
}

/// Returns an error message if the source is a node of a Redis Cluster, which has only some of the
/// keys, and `--shard` was not given.
fn partial_source_error(args: &MigrateArgs, url: &Url, source: &Source) -> Option<String> {
    (source.is_cluster_node() && !args.shard).then(|| {
        format!(
            "{url} is a node of a Redis Cluster, and has only a part of the keys: run this command \
             for each primary, with --shard"
        )
    })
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

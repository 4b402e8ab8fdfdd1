//! Runs a one-time copy or its check, from any kind of source into one or more destinations.

use client_tools::transfer::Progress;
use client_tools::transfer::redis::{Copier, CopyError, CopyOptions, Origin};
use host::output::{CommandResult, Failure, say};

use super::destination::Destination;
use super::outcome::{PARTIAL_COPY_NOTE, failure_of, report_outcome, show_forecast};
use super::progress_callback;
use crate::command_line::MigrateArgs;

const NOTHING_COPIED: &str = "nothing was copied";

/// Copies `from`, or with `--check` predicts the result. `name` describes the source in messages,
/// and `keys` is its number of keys, if known.
pub(super) async fn run(
    args: &MigrateArgs,
    from: Origin,
    name: &str,
    keys: Option<u64>,
    destinations: &[Destination],
) -> CommandResult {
    let shards = destinations.iter().map(|to| (&to.client, to.slots()));
    let copier = Copier::for_shards(from, shards, options(args));
    let progress = Progress::new(if args.check { "check" } else { "migrate" }, keys);
    if args.check {
        let forecasts = copier.check(progress_callback(&progress)).await;
        progress.finish();
        let forecasts = forecasts.map_err(|error| failure_of(name, error, NOTHING_COPIED))?;
        return show_each(destinations, &forecasts, show_forecast);
    }
    let reports = copier.copy(progress_callback(&progress)).await;
    progress.finish();
    let reports = reports.map_err(|error| match error {
        CopyError::ClientChanges(_) => failure_of(name, error, NOTHING_COPIED),
        error => failure_of(name, error, PARTIAL_COPY_NOTE),
    })?;
    show_each(destinations, &reports, report_outcome)
}

pub(super) fn options(args: &MigrateArgs) -> CopyOptions {
    let mut options = CopyOptions::default();
    options.keep = args.keep;
    options.overwrite = args.overwrite;
    options.skip_unsupported = args.skip_unsupported;
    options.extra_keys = args.extra_keys.unwrap_or_default();
    options
}

/// Prints the result for each destination, and fails if any of them is a failure.
pub(super) fn show_each<T>(
    destinations: &[Destination],
    results: &[T],
    show: impl Fn(&T) -> CommandResult,
) -> CommandResult {
    let mut failures = Vec::new();
    for (to, result) in destinations.iter().zip(results) {
        to.shard.iter().for_each(|(id, _)| say!("Shard {id}:"));
        failures.extend(show(result).err());
    }
    // A flaw of the source applies to every shard.
    failures.dedup_by_key(|failure| failure.to_string());
    Failure::combine(failures)
}

//! Reports the outcome of copying or checking a Redis source.

use std::fmt::Display;

use client::is_about_access;
use client::transaction::TransactionError;
use client_tools::transfer::redis::{CopyError, Forecast, Report, SourceError, Url};
use host::output::{CommandResult, Failure, say};

use super::{exit_result, show_refused};

pub(super) const PARTIAL_COPY_NOTE: &str = "the keys copied before that stay in the cluster";

pub(super) fn show_report(report: &Report) {
    show_refused(&report.written);
    say!("{}.", report.written);
    if report.libraries > 0 {
        say!("{} libraries of functions loaded.", report.libraries);
    }
    for line in report.left.lines() {
        say!("Left: {line}.");
    }
    for line in &report.omitted {
        say!("Left out of the snapshot: {line}.");
    }
    for line in &report.skipped {
        say!("Left out: {line}.");
    }
    for line in &report.extra {
        say!("{line}.");
    }
}

/// Prints a report, and fails unless the copy is complete.
pub(super) fn report_outcome(report: &Report) -> CommandResult {
    show_report(report);
    let not_copied = report.written.refused + report.left.all();
    if report.left.has_unsupported() && report.evicted == 0 {
        return Err(Failure::refused(format!(
            "{not_copied} items were not copied; to do without those that the store cannot \
             represent, add --skip-unsupported"
        )));
    }
    exit_result(not_copied, report.evicted)?;
    report.flaw.as_ref().map_or(Ok(()), |flaw| Err(Failure::refused(flaw)))
}

/// Prints the prediction of `--check`, and fails if it lists any problems.
pub(super) fn show_forecast(forecast: &Forecast) -> CommandResult {
    let mebibytes = forecast.bytes.div_ceil(1024 * 1024);
    say!("{} items would take about {mebibytes} MiB at each server.", forecast.items);
    for note in &forecast.notes {
        say!("Note: {note}.");
    }
    for problem in &forecast.problems {
        say!("Problem: {problem}.");
    }
    if let count @ 1.. = forecast.problems.len() {
        return Err(Failure::refused(format!("{count} problems were found; nothing was copied")));
    }
    say!("No problem was found. Nothing was copied.");
    Ok(())
}

/// Converts a copy error into a command failure. `then` describes the state that the error has left
/// behind.
pub(super) fn copy_failure(source: &impl Display, error: CopyError, then: &str) -> Failure {
    failure_of(&format!("the Redis at {source}"), error, then)
}

/// Like [`copy_failure`], but for any kind of source, which `name` describes.
pub(super) fn failure_of(name: &str, error: CopyError, then: &str) -> Failure {
    match error {
        CopyError::Source(error) => {
            Failure::unreachable(format!("cannot read {name}: {error}; {then}"))
        }
        CopyError::Store(TransactionError::Store(error)) if !error.is_refusal() => {
            Failure::unreachable(format!("{error}; {then}"))
        }
        refusal => Failure::refused(format!("{refusal}; {then}")),
    }
}

/// Converts an error that occurred before the first write into a command failure.
pub(super) fn failure_to_open(url: &Url, error: CopyError) -> Failure {
    match error {
        CopyError::Source(error) => source_open_failure(url, &error),
        error => copy_failure(url, error, "nothing was copied"),
    }
}

fn source_open_failure(url: &Url, error: &SourceError) -> Failure {
    let advice = match error {
        SourceError::Connection(why) if is_about_access(why) => "",
        SourceError::Connection(_) if url.is_tls() => "; check that it runs there with TLS",
        SourceError::Connection(_) => {
            "; check that it runs there. If it demands TLS, write rediss://"
        }
        SourceError::NoLogin => {
            "; --from-login names a file with a line `name:password` or `:password`"
        }
        _ => "",
    };
    // The library's messages name the options of `client`, so translate them to those of `store
    // migrate`.
    let error = error.to_string().replace(" --tls-", " --from-tls-");
    Failure::unreachable(format!("cannot read the Redis at {url}: {error}{advice}"))
}

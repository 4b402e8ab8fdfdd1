//! `store migrate --follow`: replicates from a live Redis, and guides the operator through
//! switching its clients to the cluster.

use std::time::{Duration, Instant};

use anyhow::Context;
use client::Access;
use client_tools::transfer::Progress;
use client_tools::transfer::redis::{self, Comparison, CopyError, Event, Follower, Lag, Url};
use host::output::{CommandResult, complain, say};
use host::process::state;
use nix::sys::signal::Signal::{SIGHUP, SIGINT, SIGQUIT, SIGTERM, SIGUSR2};
use tokio::signal::unix::{Signal, SignalKind, signal};
use tokio::sync::mpsc::{UnboundedReceiver, unbounded_channel};
use tokio::time::sleep;

use super::destination::{self, Destination};
use super::outcome::{copy_failure, failure_to_open, show_report};
use super::progress_callback;
use super::serve::listen_for_enter;
use crate::command_line::MigrateArgs;

const LAG_POLL_INTERVAL: Duration = Duration::from_millis(500);
const LAG_REPORT_INTERVAL: Duration = Duration::from_secs(5);

/// Replicates from the Redis at `url`, or from the whole Redis Cluster that it belongs to, until the
/// operator switches, which they request with Enter or SIGUSR1. Succeeds only if a final comparison
/// finds both sides equal.
pub(super) async fn run(
    args: &MigrateArgs,
    url: &Url,
    source: Access,
    to: &[Destination],
) -> CommandResult {
    let prepared = Follower::prepare_for_shards(url, source, &destination::clients(to)).await;
    let (mut follower, mut events) = prepared.map_err(|error| failure_to_open(url, error))?;
    args.renames().for_each(|[command, name]| follower.rename_command(command, name));
    follower.skip_unsupported(args.skip_unsupported);

    // Forward all signals that stop the command to one channel.
    let listen = |kind| signal(kind).context("cannot listen to signals");
    let (sender, mut stop_signals) = unbounded_channel();
    // Leave SIGHUP ignored under `nohup`, so that the command survives the loss of its terminal.
    for stop_signal in [SIGINT, SIGTERM, SIGHUP, SIGQUIT, SIGUSR2]
        .into_iter()
        .filter(|stop_signal| *stop_signal != SIGHUP || !state::is_signal_ignored(SIGHUP))
    {
        let mut signals = listen(SignalKind::from_raw(stop_signal as i32))?;
        let sender = sender.clone();
        tokio::spawn(async move {
            while signals.recv().await.is_some() && sender.send(stop_signal).is_ok() {}
        });
    }
    let switch = listen(SignalKind::user_defined1())?;
    let keys = follower.keys();
    match &follower.primaries()[..] {
        [only] => say!("Copying {keys} keys from {only}, as its replica."),
        all => say!(
            "Copying {keys} keys from the Redis Cluster of {url}, as a replica of its {} primaries.",
            all.len()
        ),
    }
    let progress = Progress::new("migrate", Some(follower.keys()));
    follower.start(progress_callback(&progress));
    let stopped = || Err(CopyError::Unfit("stopped before the switch".to_owned()));
    let outcome = tokio::select! {
        biased;
        () = show_events(&mut events, &progress) => stopped(),
        outcome = guide_switch(&mut follower, switch, args.compare_for) => outcome,
        Some(stop_signal) = stop_signals.recv() => Err(CopyError::Unfit(format!("stopped by {stop_signal} before the switch"))),
    };
    progress.finish();
    if outcome.is_ok() {
        follower.skipped().iter().for_each(|line| say!("Left out: {line}."));
    }
    let Err(error) = outcome.and_then(|comparison| report_comparison(&comparison)) else {
        return Ok(());
    };

    // The migration failed or was stopped. Re-enable expiry for the copied keys, unless the
    // operator interrupts that with Ctrl-C.
    let is_released = tokio::select! {
        released = follower.abandon() => released.is_ok(),
        () = async { while stop_signals.recv().await.is_some_and(|stop_signal| stop_signal != SIGINT) {} } => false,
    };
    let expiry_note = if is_released {
        ""
    } else {
        ", and its keys do not expire until `store migrate --repair`"
    };
    let what = if to.len() > 1 { "all shards" } else { "the cluster" };
    let advice = format!(
        "do not switch: the cluster has no accurate copy{expiry_note}. Empty {what} before you \
         try again"
    );
    Err(copy_failure(url, error, &advice))
}

/// Runs `store migrate --repair`, which re-enables expiry after a killed `--follow` run.
pub(super) async fn repair(destinations: &[Destination]) -> CommandResult {
    let repaired = redis::repair_shards(&destination::clients(destinations)).await;
    repaired
        .map_err(|error| copy_failure(&"", error, "expiry may still be disabled for some keys"))?;
    say!(
        "All keys expire at their times. A migration that ended before the switch may be \
         missing writes."
    );
    Ok(())
}

async fn show_events(events: &mut UnboundedReceiver<Event>, progress: &Progress) {
    while let Some(event) = events.recv().await {
        match event {
            Event::Copied(report) => {
                progress.finish();
                show_report(&report);
            }
            Event::LinkLost(why) => say!("The link to the Redis is broken: {why}. Trying again."),
            Event::Resumed => say!("The link is back, and no write is missing."),
            Event::Restarted => say!(
                "The Redis no longer has the missed writes, so its keys are copied again. \
                     A larger repl-backlog-size avoids that."
            ),
            Event::FailedOver(to) => say!("The Redis Cluster has failed over. Following {to}."),
            _ => {}
        }
    }
}

/// Shows the replication lag until the operator requests the switch and the Redis receives no more
/// writes. Returns the comparison of both sides.
async fn guide_switch(
    follower: &mut Follower,
    mut switch: Signal,
    time_limit: Option<Duration>,
) -> Result<Comparison, CopyError> {
    let mut enter = listen_for_enter();
    let mut lines = LagReporter { is_in_step: false, last_shown: Instant::now() };
    loop {
        tokio::select! {
            shown = lines.show_next(follower) => {
                shown?;
                continue;
            }
            Some(()) = enter.recv() => {}
            _ = switch.recv() => {}
        }
        say!("Comparing both sides.");
        match follower.switch(time_limit).await? {
            Some(comparison) => return Ok(comparison),
            None => say!("Clients still write to the Redis. Stop them, then press Enter again."),
        }
    }
}

/// Prints the replication lag periodically, and whenever the copy catches up or falls behind.
struct LagReporter {
    is_in_step: bool,
    last_shown: Instant,
}

impl LagReporter {
    async fn show_next(&mut self, follower: &mut Follower) -> Result<(), CopyError> {
        let lag = follower.lag().await?;
        let is_in_step = matches!(lag, Some(Lag::InStep(_)));
        let has_changed = std::mem::replace(&mut self.is_in_step, is_in_step) != is_in_step;
        if has_changed || self.last_shown.elapsed() >= LAG_REPORT_INTERVAL {
            self.last_shown = Instant::now();
            match lag {
                Some(Lag::InStep(time)) if has_changed => say!(
                    "In step, {} ms behind. To switch, stop the programs that write to the Redis, \
                     then press Enter (or: kill -USR1 {}).",
                    time.as_millis(),
                    std::process::id()
                ),
                Some(Lag::InStep(time)) => say!("Lag: {} ms.", time.as_millis()),
                Some(Lag::Bytes(bytes)) => {
                    say!("Lag: {} KiB of writes. Do not switch yet.", bytes.div_ceil(1024));
                }
                Some(_) => {}
                None => say!("Lag: unknown, because the Redis does not answer. Do not switch yet."),
            }
        }
        if lag != Some(Lag::Snapshot) {
            sleep(LAG_POLL_INTERVAL).await;
        }
        Ok(())
    }
}

/// Prints the result of the final comparison, and fails if the two sides differ.
fn report_comparison(comparison: &Comparison) -> Result<(), CopyError> {
    let Comparison { items, differences, .. } = comparison;
    if *differences > 0 {
        for example in &comparison.examples {
            complain!("store: {example}");
        }
        return Err(CopyError::Unfit(format!(
            "the comparison has found {differences} differences"
        )));
    }
    match comparison.is_sample {
        true => say!(
            "Both sides have the same number of keys, and the {items} compared items are equal."
        ),
        false => say!("Both sides have the same {items} items."),
    }
    say!("Switch now: start the programs with the address of a load balancer.");
    Ok(())
}

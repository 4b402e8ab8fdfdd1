//! `store migrate --serve`: proxies memcached's clients, and guides the operator through switching
//! them to the cluster.

use std::collections::BTreeSet;
use std::convert::Infallible;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use client::Access;
use client_tools::migration::Migration;
use host::operator::query::block_on;
use host::operator::{Cluster, access};
use host::output::{CommandResult, Failure, complain, say};
use host::process::{open_files, signals};
use tokio::net::TcpListener;
use tokio::sync::mpsc;
use tokio::time::{sleep, timeout};

use super::show_refused;
use crate::command_line::{Memcached, MigrateArgs};

/// The pause between two copy passes.
const COPY_INTERVAL: Duration = Duration::from_millis(200);

/// After the switch, the cluster stores a record that the clients have switched. This is the
/// interval between checks that the record still exists.
const SWITCH_RECORD_INTERVAL: Duration = Duration::from_secs(1);

/// Runs the proxy at the address `at` until the operator stops it.
pub(super) fn run(
    args: &MigrateArgs,
    from: &Memcached,
    source: Access,
    at: SocketAddr,
) -> CommandResult {
    let lbs = Cluster::find(&args.cluster)?.clients().map_err(Failure::unreachable)?;
    let stop = signals::listen()?;
    open_files::raise_limit().map_err(Failure::usage)?;
    let lb = lbs[0];
    block_on(async {
        let from = from.addresses.clone();
        let is_by_tls = source.is_by_tls();
        let migration = Migration::with_source_access(from, source, lbs, access::access()).await;
        let migration = Arc::new(migration.map_err(Failure::refused)?);
        let listener = TcpListener::bind(at).await;
        let listener =
            listener.map_err(|error| Failure::usage(format!("cannot listen at {at}: {error}")))?;
        if is_by_tls {
            say!("Warning: clients of {at} use no TLS, although the memcached does.");
        }
        tokio::spawn(Arc::clone(&migration).serve(listener));
        let ended = tokio::select! {
            () = stop.cancelled() => Ok(()),
            Err(failure) = guide_switch(&migration, at, lb) => Err(failure),
        };
        migration.stop().await;
        ended
    })?
}

/// Guides the operator through the switch, and then keeps running until it is cancelled.
async fn guide_switch(
    migration: &Migration,
    at: SocketAddr,
    lb: SocketAddr,
) -> CommandResult<Infallible> {
    if !migration.is_over().await {
        say!("Clients of {at} use the memcached for now.");
        let refused = copy(migration).await;
        let except = match (refused, count_evicted(migration).await) {
            (0, 0) => String::new(),
            (refused, 0) => format!(", except {refused} that the cluster refuses"),
            (0, evicted) => format!(", but the cluster is full, and has evicted {evicted} of them"),
            (refused, evicted) => format!(
                ", except {refused} that the cluster refuses and {evicted} that it has evicted"
            ),
        };
        say!(
            "All items are copied{except}. Give all your clients the address {at}, then press Enter."
        );
        copy_until_switched(migration).await?;
    }
    say!(
        "Clients of {at} use the cluster. Now give them the address of a load balancer, such as \
         {lb}, then end this command with Ctrl-C."
    );
    loop {
        // Ignore errors. If the cluster is unreachable, the next iteration tries again.
        let _ = migration.remember().await;
        sleep(SWITCH_RECORD_INTERVAL).await;
    }
}

/// Keeps copying until the operator has switched the clients.
async fn copy_until_switched(migration: &Migration) -> CommandResult {
    let mut enter = listen_for_enter();
    let mut reported_clients = BTreeSet::new();
    let mut reported_evictions = false;
    loop {
        match timeout(COPY_INTERVAL, enter.recv()).await {
            Err(_) => {
                copy(migration).await;
            }
            Ok(None) => {
                return Err(Failure::usage(
                    "nobody can press Enter here: run this command in a terminal",
                ));
            }
            Ok(Some(())) => {
                // The operator pressed Enter. Before switching, warn once about each way to lose
                // data: clients that bypass the proxy, and items that the cluster has evicted.
                let direct_clients = migration.others().await.unwrap_or_else(|error| {
                    complain!("store: cannot see who else uses the memcached: {error}");
                    BTreeSet::new()
                });
                if !direct_clients.is_subset(&reported_clients) {
                    let hosts: Vec<_> = direct_clients.iter().map(ToString::to_string).collect();
                    say!(
                        "Some clients still use the memcached itself, and what they write \
                             would be lost: {}. Press Enter again to switch anyway.",
                        hosts.join(", ")
                    );
                    reported_clients = direct_clients;
                    continue;
                }
                if !reported_evictions && let evicted @ 1.. = count_evicted(migration).await {
                    say!(
                        "The cluster has evicted {evicted} items, which would be lost: its \
                             memory limit (-m) is too low. Press Enter again to switch anyway."
                    );
                    reported_evictions = true;
                    continue;
                }
                match migration.switch(show_refused).await {
                    Ok(Some(waited)) => {
                        say!("Switched: clients have waited for {} ms.", waited.as_millis());
                        return Ok(());
                    }
                    Ok(None) => complain!(
                        "store: clients still use the memcached: they write faster than \
                             their items can be copied. Press Enter again when the load is \
                             lower."
                    ),
                    Err(error) => complain!("store: clients still use the memcached: {error}"),
                }
            }
        }
    }
}

/// Copies new items, retrying until it succeeds, and returns the number of rejected items. Errors
/// do not end the command, because clients depend on this process.
async fn copy(migration: &Migration) -> u64 {
    loop {
        match migration.copy().await {
            Ok(written) => {
                show_refused(&written);
                return written.refused;
            }
            Err(error) => complain!("store: trying again: {error}"),
        }
    }
}

/// Returns how many of the copied items the cluster has evicted, retrying until the query succeeds.
async fn count_evicted(migration: &Migration) -> u64 {
    loop {
        match migration.evicted().await {
            Ok(evicted) => return evicted,
            Err(error) => complain!("store: trying again: {error}"),
        }
        sleep(SWITCH_RECORD_INTERVAL).await;
    }
}

/// Returns a channel that receives a message each time the operator presses Enter. The channel
/// closes at the end of standard input.
pub(super) fn listen_for_enter() -> mpsc::Receiver<()> {
    let (pressed, enter) = mpsc::channel(1);
    // Use a plain thread, because the runtime's shutdown would wait for a task that is blocked on
    // the next line.
    std::thread::spawn(move || {
        let mut lines = std::io::stdin().lines();
        while let Some(Ok(_)) = lines.next() {
            if pressed.blocking_send(()).is_err() {
                return;
            }
        }
    });
    enter
}

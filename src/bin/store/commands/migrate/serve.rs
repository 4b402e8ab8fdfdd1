//! `store migrate --serve`: the conversation with the operator who moves the clients.

use std::collections::BTreeSet;
use std::convert::Infallible;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use client::Access;
use client::migration::Migration;
use host::operator::query::wait_for;
use host::operator::{Cluster, access};
use host::output::{CommandResult, Failure, complain, say};
use host::process::{open_files, signals};
use tokio::net::TcpListener;
use tokio::sync::mpsc;
use tokio::time::{sleep, timeout};

use super::show_refused;
use crate::command_line::{Memcached, MigrateArgs};

/// The pause between two copyings.
const COPY_EVERY: Duration = Duration::from_millis(200);

/// The time between two looks whether the cluster still knows that clients have moved.
const REMEMBER_EVERY: Duration = Duration::from_secs(1);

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
    wait_for(async {
        let (from, is_by_tls) = (from.addresses.clone(), source.is_by_tls());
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
            Err(failure) = guide(&migration, at, lb) => Err(failure),
        };
        migration.stop().await;
        ended
    })?
}

/// Guides the operator to the switch and beyond.
async fn guide(migration: &Migration, at: SocketAddr, lb: SocketAddr) -> CommandResult<Infallible> {
    if !migration.is_over().await {
        say!("Clients of {at} use the memcached for now.");
        let refused = copy(migration).await;
        let except = match (refused, evicted(migration).await) {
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
        until_switched(migration).await?;
    }
    say!(
        "Clients of {at} use the cluster. Now give them the address of a load balancer, such as \
         {lb}, then end this command with Ctrl-C."
    );
    loop {
        // If the cluster cannot be reached, the next time will do.
        let _ = migration.remember().await;
        sleep(REMEMBER_EVERY).await;
    }
}

/// Keeps copying until the operator has clients switched.
async fn until_switched(migration: &Migration) -> CommandResult {
    let (mut enter, mut known) = (listen_for_enter(), BTreeSet::new());
    let mut knows_of_evictions = false;
    loop {
        match timeout(COPY_EVERY, enter.recv()).await {
            Err(_) => {
                copy(migration).await;
            }
            Ok(None) => {
                return Err(Failure::usage(
                    "nobody can press Enter here: start this at a terminal",
                ));
            }
            Ok(Some(())) => {
                let others = migration.others().await.unwrap_or_else(|error| {
                    complain!("store: cannot see who else uses the memcached: {error}");
                    BTreeSet::new()
                });
                if !others.is_subset(&known) {
                    let hosts: Vec<_> = others.iter().map(ToString::to_string).collect();
                    say!(
                        "Some clients still use the memcached itself, and what they write would be \
                         lost: {}. Press Enter again to switch all the same.",
                        hosts.join(", ")
                    );
                    known = others;
                    continue;
                }
                if !knows_of_evictions && let evicted @ 1.. = evicted(migration).await {
                    say!(
                        "The cluster has evicted {evicted} items, which would be lost: its memory \
                         limit (-m) is too low. Press Enter again to switch all the same."
                    );
                    knows_of_evictions = true;
                    continue;
                }
                match migration.switch(show_refused).await {
                    Ok(Some(waited)) => {
                        say!("Switched: clients have waited for {} ms.", waited.as_millis());
                        return Ok(());
                    }
                    Ok(None) => complain!(
                        "store: clients still use the memcached: they write faster than their \
                         items can be copied. Press Enter again when there is less to do."
                    ),
                    Err(error) => complain!("store: clients still use the memcached: {error}"),
                }
            }
        }
    }
}

/// Copies what is new, again and again until that succeeds. Clients depend on this process, so it
/// does not end for an error. Returns the number of refused items.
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

/// How many of the copied items the cluster has evicted. It asks until it knows.
async fn evicted(migration: &Migration) -> u64 {
    loop {
        match migration.evicted().await {
            Ok(evicted) => return evicted,
            Err(error) => complain!("store: trying again: {error}"),
        }
        sleep(REMEMBER_EVERY).await;
    }
}

/// Receives something each time that the operator presses Enter. The channel closes if standard
/// input ends.
pub(super) fn listen_for_enter() -> mpsc::Receiver<()> {
    let (pressed, enter) = mpsc::channel(1);
    // Not a task of the runtime, which would wait for the next line before it ends.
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

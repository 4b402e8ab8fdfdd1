//! Accepting links from peers that dial.

use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use base::auth::unauthenticated::{PendingAuth, UnauthenticatedTasks};
use cluster::control::Hello;
use quinn::{ConnectionError, Incoming};
use tokio::sync::mpsc;

use super::handshake::{self, Setback};
use super::link::{CODE_VERSION, Link, describe};
use super::shared::Shared;
use super::tls;

/// Most links that are ready but not yet taken by the caller.
pub(crate) const BACKLOG: usize = 64;

/// Most handshakes at the same time. If there is another one, the oldest ends, so handshakes that
/// stall keep nobody out. While half as many are under way, a peer must first show that it receives
/// packets at its source address.
pub(crate) const MAX_HANDSHAKES: usize = 64;

/// Most connections at the same time, of all kinds.
const MAX_CONNECTIONS: usize = 1024;

/// The time from the first packet until the caller has taken the link.
pub(crate) const HANDSHAKE_TIMEOUT: Duration = Duration::from_millis(1000);

/// Accepts links until the endpoint is closed. Each handshake has its own task, so a peer that
/// stops halfway delays no other.
pub(crate) async fn run(shared: Arc<Shared>, links: mpsc::Sender<(Link, Hello)>) {
    let mut handshakes = UnauthenticatedTasks::default();
    while let Some(incoming) = shared.quinn.accept().await {
        if shared.quinn.open_connections() >= MAX_CONNECTIONS {
            shared.refusals.warn(incoming.remote_address(), "too many connections");
            incoming.refuse();
            continue;
        }
        let under_way = handshakes.count();
        if under_way >= MAX_HANDSHAKES / 2 && !incoming.remote_address_validated() {
            if let Err(error) = incoming.retry() {
                error.into_incoming().ignore();
            }
            continue;
        }
        if under_way >= MAX_HANDSHAKES {
            handshakes.end_oldest();
        }
        let (shared, links) = (shared.clone(), links.clone());
        handshakes.add(|pending_auth| {
            tokio::spawn(take(pending_auth, shared, incoming, links)).abort_handle()
        });
    }
}

/// Performs the handshake with a peer, and gives the link to the caller.
async fn take(
    _pending_auth: PendingAuth,
    shared: Arc<Shared>,
    incoming: Incoming,
    links: mpsc::Sender<(Link, Hello)>,
) {
    let remote = incoming.remote_address();
    let done = async {
        if let Some(link) = answer(&shared, incoming).await {
            // Fails only if the endpoint is gone, and the link with it.
            let _ = links.send(link).await;
        }
    };
    if tokio::time::timeout(HANDSHAKE_TIMEOUT, done).await.is_err() {
        tracing::debug!(%remote, "a peer did not finish its handshake in time");
    }
}

async fn answer(shared: &Shared, incoming: Incoming) -> Option<(Link, Hello)> {
    let remote = incoming.remote_address();
    let connection = match incoming.await {
        Ok(connection) => connection,
        Err(error) => {
            refused(shared, remote, &error);
            return None;
        }
    };
    match handshake::exchange(connection, shared).await {
        Ok(link) => {
            shared.close_if_revoked(&link.0);
            Some(link)
        }
        Err(Setback::Refused(reason)) => {
            shared.refusals.warn(remote, &reason);
            None
        }
        // The peer noticed first that the versions differ.
        Err(Setback::Lost(ConnectionError::ApplicationClosed(close)))
            if close.error_code == CODE_VERSION =>
        {
            shared.refusals.warn(remote, &String::from_utf8_lossy(&close.reason));
            None
        }
        Err(Setback::Lost(error)) => {
            tracing::debug!(%remote, reason = describe(&error), "a peer left before its hello");
            None
        }
    }
}

fn refused(shared: &Shared, remote: SocketAddr, error: &ConnectionError) {
    if let Some(why) = tls::certificate_refusal(error) {
        return shared.refusals.warn(remote, why);
    }
    match error {
        error if tls::is_key_refusal(error) => {
            let why = format!(
                "it has a different cluster.key (ours has fingerprint {})",
                shared.identity().fingerprint
            );
            shared.refusals.warn(remote, &why);
        }
        error if tls::alert(error).is_some() => {
            shared
                .refusals
                .warn(remote, &format!("it does not prove that it has our key: {error}"));
        }
        // A dialling peer drops its other attempts once one has succeeded.
        other => tracing::debug!(%remote, reason = describe(other), "a handshake came to nothing"),
    }
}

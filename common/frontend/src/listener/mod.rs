//! Accepts clients and spawns a task for each.

mod entry;
mod sentinel;
mod sockets;

use std::future::poll_fn;
use std::io;
use std::os::fd::AsRawFd;
use std::pin::Pin;
use std::sync::Arc;
use std::time::{Duration, Instant};

use base::auth::unauthenticated::UnauthenticatedTasks;
use base::os::sync::locked;
use base::os::{handover, reload};
use protocol::memcached::TOO_MANY_CONNECTIONS;
use protocol::resp;
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::{TcpListener, TcpStream};
use tokio::task::JoinSet;
use tokio::time::timeout;
use tokio_util::sync::CancellationToken;

use crate::access::Access;
use crate::batch::{Batch, Service};
use crate::config::{DRAIN_TIMEOUT, LATE_REPLY_TIMEOUT, PortConfig};
use crate::introspection::Counters;
use crate::polls::{run_hub, save_unsent_acks, send_acks, unsent_acks};
use crate::task::{LargeRequests, NewClient, Reader, Workers};
use entry::serve_connection;
use sockets::ListeningSockets;

pub use sentinel::serve_sentinel;

/// How long the service has to return its outstanding batches after a shutdown.
const BATCH_RETURN_TIMEOUT: Duration = Duration::from_secs(1);

/// How long a stopping port has to report to the cluster that its subscribers are gone, and to
/// acknowledge or requeue its last pops.
const FINAL_REPORT_TIMEOUT: Duration = Duration::from_millis(200);

/// A client must complete its TLS handshake and log in within this time, if the port requires it.
const LOGIN_TIMEOUT: Duration = Duration::from_secs(10);

/// The pause after a failed accept. The most likely cause is running out of file descriptors, and
/// without a pause the loop would spin until some are freed.
const ACCEPT_PAUSE: Duration = Duration::from_millis(50);

/// The minimum interval between warnings about failed accepts.
const ACCEPT_WARNING_INTERVAL: Duration = Duration::from_secs(60);

/// Accepts connections and serves them.
#[derive(Debug)]
pub struct Listener;

impl Listener {
    /// Serves the clients of `listener` until `shutdown` is cancelled. The port then stops
    /// accepting and reading, waits up to a second for the service to return outstanding batches,
    /// and closes all connections. If the port [drains](PortConfig::drains), draining happens
    /// first.
    ///
    /// Connections run as tasks on the runtime that polls this future, or on worker threads. That
    /// runtime must have IO and time enabled. Dropping the future closes everything immediately.
    pub fn serve(
        listener: TcpListener,
        config: PortConfig,
        service: Arc<dyn Service>,
        shutdown: CancellationToken,
    ) -> Pin<Box<dyn Future<Output = ()> + Send>> {
        let service =
            if config.max_pause.is_some() { service } else { Arc::new(StrictDeadline(service)) };
        config.dir.iter().for_each(|dir| config.acks.inherit(unsent_acks(dir)));
        // Boxing the future means that it is compiled once here, not in every calling crate.
        Box::pin(Listener::accept(listener, config, service, shutdown))
    }

    async fn accept(
        listener: TcpListener,
        mut config: PortConfig,
        service: Arc<dyn Service>,
        shutdown: CancellationToken,
    ) {
        config.publish_limits();
        config.counters.tcp_port.set(listener.local_addr().map_or(0, |at| at.port().into()));
        config.counters.listeners.get_or_init(|| sockets::describe(&listener, &config));
        let mut sockets = ListeningSockets::take(listener, &mut config);
        let is_reachable = sockets.are_reachable();
        let mut changes = config.access.changes();
        publish_rules(&config, is_reachable);
        let large = Arc::new(LargeRequests::new(config.max_buffer_bytes));
        let closed = CancellationToken::new();
        // Only a draining port hands connections over to the next process. This process may also
        // have another port, which must not take them.
        let mut inherited =
            if config.drains { NewClient::inherited(&config.channels) } else { Vec::new() };
        let own_requests = spawn_own_requests(&config, &service, &closed);
        let mut workers = Workers::start(config.threads, service);
        let mut connections = JoinSet::new();
        let mut over_limit = OverLimit::default();
        let mut unauthenticated = UnauthenticatedTasks::default();
        let mut warned = None;
        if config.drains && handover::has_inherited() {
            // Wait for the settings, so that clients that waited through a restart are not rejected
            // just because the settings have not arrived yet.
            let confirmed = tokio::time::timeout(config.answer_within, config.access.confirmed());
            shutdown.run_until_cancelled(confirmed).await;
        }
        let mut reader = Reader::of_listeners(sockets.descriptors());
        let rereading = reload_access_files(Arc::clone(&config.access));
        tokio::pin!(rereading);
        loop {
            tokio::select! {
                // Check for shutdown first, so that a flood of connections cannot delay it.
                biased;
                () = shutdown.cancelled() => break,
                Some(_) = connections.join_next() => {}
                () = &mut rereading => {}
                _ = changes.changed() => publish_rules(&config, is_reachable),
                () = unauthenticated.abort_next_timed_out(LOGIN_TIMEOUT) => {}
                accepted = next_client(&mut inherited, &mut reader, &mut sockets) => match accepted {
                    Ok((socket, client)) => {
                        let is_full = connections.len() >= config.connection_limit();
                        // At the limit, evict the oldest unauthenticated client, but only if the
                        // port requires TLS or a login. On other ports, a client counts as
                        // unauthenticated only because its task has not started yet.
                        if is_full && !(config.access.is_guarded() && unauthenticated.abort_oldest()) {
                            over_limit.add(socket, &config.counters);
                            continue;
                        }
                        let config = config.clone();
                        let large = large.clone();
                        let shutdown = shutdown.child_token();
                        let reader = reader.accepted(socket.as_raw_fd());
                        unauthenticated.add(|pending_auth| {
                            workers.spawn(&mut connections, socket, move |socket, service| {
                                let client = (socket, client, reader);
                                serve_connection(client, pending_auth, config, large, service, shutdown)
                            })
                        });
                    }
                    Err(error) => back_off_after_accept_error(&error, &mut warned).await,
                },
            }
        }

        // Stop accepting, hand on the inherited clients that were never served, and wait for the
        // open connections to end.
        drop(reader);
        let unlinking = sockets.close();
        inherited.into_iter().for_each(|(socket, arrival)| arrival.hand_over(socket));
        let drained = async { while connections.join_next().await.is_some() {} };
        tokio::select! {
            biased;
            () = drained => {}
            () = closing_time(&config) => {
                tracing::warn!("closed connections whose requests were not answered in time");
                connections.shutdown().await;
            }
        }

        // Let the port's own tasks send their last requests, and save the acks that remain unsent
        // for the next process.
        closed.cancel();
        let _ = tokio::time::timeout(FINAL_REPORT_TIMEOUT, own_requests.join_all()).await;
        let unsent = config.acks.unsent();
        let saving = config
            .dir
            .clone()
            .map(|dir| tokio::task::spawn_blocking(move || save_unsent_acks(&dir, &unsent)));
        for work in [unlinking, saving].into_iter().flatten() {
            let _ = work.await;
        }
    }
}

/// Completes when a port that has stopped accepting must close its remaining connections.
async fn closing_time(config: &PortConfig) {
    const POLL_INTERVAL: Duration = Duration::from_millis(50);
    if config.drains {
        tokio::time::sleep(DRAIN_TIMEOUT).await;
        let answered = async {
            while handover::has_successor() && Arc::weak_count(&config.awaited_replies) > 0 {
                tokio::time::sleep(POLL_INTERVAL).await;
            }
        };
        let _ = timeout(LATE_REPLY_TIMEOUT.saturating_sub(DRAIN_TIMEOUT), answered).await;
    }
    tokio::time::sleep(BATCH_RETURN_TIMEOUT).await;
}

/// Wraps the service of a port with `--answer-within`, so that the limit applies even when the
/// cluster is only waiting for a slow disk.
struct StrictDeadline(Arc<dyn Service>);

impl Service for StrictDeadline {
    fn call(&self, mut batch: Box<Batch>) {
        batch.waits_for_disk = false;
        self.0.call(batch);
    }
}

/// Spawns the tasks that send the port's own requests: the Pub/Sub hub, the tracker and the ack
/// sender. After `closed` is cancelled, they finish their work and exit.
fn spawn_own_requests(
    config: &PortConfig,
    service: &Arc<dyn Service>,
    closed: &CancellationToken,
) -> JoinSet<()> {
    let PortConfig { acks, channels, answer_within, .. } = config;
    let mut tasks = JoinSet::new();
    let services = (service.clone(), config.other_shards.clone());
    tasks.spawn(run_hub(channels.clone(), services.clone(), *answer_within, closed.clone()));
    tasks.spawn(config.tracker.clone().run(services, *answer_within, closed.clone()));
    tasks.spawn(send_acks(acks.clone(), service.clone(), *answer_within, closed.clone()));
    tasks
}

/// Returns the next client. Connections inherited from the previous process come before new ones.
async fn next_client(
    inherited: &mut Vec<(TcpStream, NewClient)>,
    reader: &mut Reader,
    sockets: &mut ListeningSockets,
) -> io::Result<(TcpStream, NewClient)> {
    if let Some(client) = inherited.pop() {
        return Ok(client);
    }
    let accepted = reader.run_reading(true, poll_fn(|cx| sockets.poll_accept(cx))).await;
    let (socket, client) = accepted.inspect_err(|_| reader.release())?;
    Ok((socket, NewClient::new(client)))
}

/// Updates the counters to reflect the current access rules. `is_reachable` is true if other hosts
/// can reach the port.
fn publish_rules(config: &PortConfig, is_reachable: bool) {
    let is_open = is_reachable && config.access.is_open();
    if is_open && !config.counters.open_to_all() {
        tracing::warn!(
            "unless the cluster has users, anyone who reaches the client port can read and write \
             everything: add one by `store user add NAME`, set --auth-file, or use a firewall"
        );
    }
    config.counters.open_to_all.set(is_open.into());
    config.counters.needs_login.set(config.access.is_restricted().into());
    config.counters.is_in_protected_mode.set(config.access.is_in_protected_mode().into());
    config.publish_limits();
    config.counters.max_value_bytes.set(config.item_size() as u64);
    *locked(&config.counters.closed_because) = config.access.closed_reason();
}

/// Reloads the access files whenever they change. Never returns.
async fn reload_access_files(access: Arc<Access>) {
    if !access.has_files() {
        return std::future::pending().await;
    }
    let read = move || {
        if access.reload()? {
            tracing::info!("users or certificates have changed");
        }
        Ok(())
    };
    reload::run_periodically(read, "users and certificates stay as they were").await;
}

/// Waits briefly after a failed accept, and logs a rate-limited warning.
async fn back_off_after_accept_error(error: &io::Error, warned: &mut Option<Instant>) {
    if warned.is_none_or(|at| at.elapsed() >= ACCEPT_WARNING_INTERVAL) {
        *warned = Some(Instant::now());
        tracing::warn!(
            %error,
            "could not accept a client connection; trying again. If the process is out of \
                 file descriptors, raise the limit (ulimit -n) or lower the number of \
                 connections"
        );
    }
    tokio::time::sleep(ACCEPT_PAUSE).await;
}

// Connections above the limit.
//
// An ordinary client receives a "too many connections" error and is disconnected. However, a server
// detects the death of its leader's process through a connection to this port, and that must work
// even when clients have used up the limit. Such a server responds to the error line with
// `WATCHING` and may stay connected.

/// The error line, without its line ending, for a connection above the limit that does not start
/// with a RESP command.
pub const OVER_LIMIT: &str = TOO_MANY_CONNECTIONS;

/// The response to `OVER_LIMIT` from a server that connected only to detect when this process
/// exits.
pub const WATCHING: &[u8] = b"watching\r\n";

/// The maximum number of open connections above the limit. They count against the file descriptors
/// that a node reserves for its own use.
const MAX_OVER_LIMIT_CONNECTIONS: usize = 32;

/// How long to wait for the first byte, which shows whether the client speaks RESP. Client
/// libraries send a command immediately.
const FIRST_BYTE_TIMEOUT: Duration = Duration::from_millis(50);

/// How long to wait for a connection above the limit to send a server's `WATCHING` response or, if
/// it is a Redis client, to close.
const OVER_LIMIT_READ_TIMEOUT: Duration = Duration::from_millis(250);

/// The connections above the limit that are still open.
#[derive(Default)]
struct OverLimit(JoinSet<()>);

impl OverLimit {
    /// Sends the "too many connections" error, and closes the connection unless it comes from a
    /// watching server.
    fn add(&mut self, socket: TcpStream, counters: &Arc<Counters>) {
        counters.rejected_connections.add(1);
        while self.0.try_join_next().is_some() {}
        if self.0.len() < MAX_OVER_LIMIT_CONNECTIONS {
            self.0.spawn(reject_connection(socket));
        } else {
            try_write_line(&socket, OVER_LIMIT);
        }
    }
}

async fn reject_connection(mut socket: TcpStream) {
    let mut first = [0];
    let _ = timeout(FIRST_BYTE_TIMEOUT, socket.peek(&mut first)).await;
    if first != [resp::ARRAY] {
        try_write_line(&socket, OVER_LIMIT);
        return keep_if_watching(socket).await;
    }
    try_write_line(&socket, resp::TOO_MANY_CONNECTIONS);
    // Closing a socket with unread data resets the connection, and the client could miss the error.
    let _ = socket.shutdown().await;
    let _ = timeout(OVER_LIMIT_READ_TIMEOUT, tokio::io::copy(&mut socket, &mut tokio::io::sink()))
        .await;
}

/// Writes `line` without waiting. A new socket's buffer always has space for it, and an error only
/// means that the client has already left.
fn try_write_line(socket: &TcpStream, line: &str) {
    let _ = socket.try_write([line, "\r\n"].concat().as_bytes());
}

async fn keep_if_watching(mut socket: TcpStream) {
    let mut answer = [0; WATCHING.len()];
    let read = timeout(OVER_LIMIT_READ_TIMEOUT, socket.read(&mut answer)).await;
    if matches!(read, Ok(Ok(_))) && answer == WATCHING {
        // The server sends nothing more, so this read completes when it disconnects.
        let _ = socket.read(&mut answer).await;
    }
}

//! The TCP side that faces clients.
//!
//! Each connection is a loop:
//!
//! 1. Read.
//! 2. Parse all complete requests, up to a bound, into one [`Batch`].
//! 3. Give the batch to the [`Service`], and wait until it returns with the replies.
//! 4. Write all replies at once.
//!
//! So each batch takes one read, one hand-over and one write. If the client does not take its
//! replies, the connection reads on all the same. [`connection`] decides all that without IO, and
//! `task.rs` runs it on a socket.
//!
//! The requests and the reply buffer travel with the batch and return with it. Both are used again,
//! so a busy connection does not allocate. The thread that finishes a batch also writes its replies
//! to the socket (see `reply_side.rs`). The connection's task sleeps on until the client's next
//! bytes. With several threads, the task of a connection on a worker does that (`workers.rs`).
//!
//! # Memory of a connection
//!
//! | connection | memory |
//! | --- | --- |
//! | idle | at most [`KEEP_BYTES`] each for input and output, usually a few KiB |
//! | busy | one incomplete request, or the bytes read of a pipeline; and the replies of one batch |
//! | not reading | also up to [`MAX_PIPELINE_BYTES`] of further requests and replies |
//!
//! An incomplete request may be a `get` line of
//! [`MAX_GET_LINE_BYTES`](model::limits::MAX_GET_LINE_BYTES), or a line and the largest value, or a
//! transaction. The commands of a `MULTI` count as an incomplete request until `EXEC`. Large
//! values in replies take no memory on a server, which shares them with its keystore
//! ([`Replies`](crate::protocol::Replies)). Batches that were forwarded are answered in parts ([`Batch::leave`]).
//!
//! # Greedy clients
//!
//! Nobody may hold up the others:
//!
//! - A connection writes at most 256 KiB before it is the others' turn (`reply_side.rs`).
//! - Large requests wait for their turn in the sockets, and large answers in memory (`large_requests.rs`).
//! - Some clients do not read their replies, or send half a request. While all of these together
//!   take more memory than [`PortOptions::max_buffer_bytes`], those are cut off that have taken
//!   longer than a second (`connection/flow.rs`).
//! - Some clients never log in, or never complete their TLS handshake. They have ten seconds. If all
//!   places are taken, the oldest of them gives way to the next client (`common/src/auth/unauthenticated.rs`).
//!   Until the login, only short lines are read.

mod access;
mod batch;
pub mod channels;
mod client_address;
pub mod connection;
mod counters;
mod entry;
mod large_requests;
mod moved;
mod over_limit;
mod poller;
mod proxy;
mod reply_side;
mod request_side;
mod responder;
mod sentinel;
mod slow_log;
pub mod stats;
mod task;
mod tools;
mod unix_socket;
pub mod usage;
mod waiter;
mod watch;
mod workers;

#[cfg(test)]
mod tests;

use std::io;
use std::pin::Pin;
use std::sync::Arc;
use std::time::{Duration, Instant};

use model::limits::{
    DEFAULT_MAX_BUFFER_BYTES, DEFAULT_MAX_CONNECTIONS, DEFAULT_MAX_VALUE_BYTES,
    MAX_FORWARDED_REPLY_BYTES, MAX_KEY_BYTES, MAX_PIPELINE_BYTES, REQUEST_DEADLINE,
};
use tokio::net::{TcpListener, TcpStream};
use tokio::task::JoinSet;
use tokio_util::sync::CancellationToken;

use crate::auth::cluster_key::ClusterKey;
use crate::auth::unauthenticated::UnauthenticatedTasks;
use crate::os::sync::locked;
use crate::os::{handover, reload};
use channels::Channels;
use channels::runner::Runner;
use entry::serve_one;
use large_requests::LargeRequests;
use moved::Arrival;
use over_limit::OverLimit;
use workers::Workers;

pub use access::{Access, AccessError, AccessFiles, PasswordCheck, TlsFiles, copy_of_users};
pub use batch::{Batch, Finish, Finished, Rest, Returning, return_channel};
pub use client_address::ClientAddress;
pub use counters::Counters;
pub use over_limit::{OVER_LIMIT, WATCHING};
pub use poller::Call;
pub use proxy::{Proxies, ProxyPlace};
pub use responder::Responder;
pub use sentinel::serve_sentinel;
pub use slow_log::{Sender, SlowLog, Wait, Waits};
pub use unix_socket::{UnixSocket, UnixSocketFile};
pub use waiter::{Waiter, WaiterStep};

/// The initial size of buffers.
const INITIAL_BYTES: usize = 4 * 1024;
/// A buffer that has grown above this size is not kept once it is empty.
pub const KEEP_BYTES: usize = 64 * 1024;

/// The connections of a port that [drains](PortConfig::drains) may begin batches for this long.
pub const DRAIN_WITHIN: Duration = Duration::from_secs(2);

/// After a shutdown, the service has this long to return the batches that it still has.
const RETURN_WITHIN: Duration = Duration::from_secs(1);

/// A client must complete its TLS handshake and log in within this time, if the port requires it.
const ENTER_WITHIN: Duration = Duration::from_secs(10);

/// Clients that may connect at once and wait until they are accepted. The system may have a bound
/// of its own (`net.core.somaxconn`).
const BACKLOG: i32 = 4096;

/// The pause after a failed accept. The most likely reason is a lack of file descriptors, and
/// without a pause the loop would spin until some are free.
const ACCEPT_PAUSE: Duration = Duration::from_millis(50);

/// The interval for repeating the warning while accepting fails.
const ACCEPT_WARNING: Duration = Duration::from_secs(60);

/// Answers the requests of clients: a server's driver, or a load balancer's router.
pub trait Service: Send + Sync + 'static {
    /// Takes over a batch. This is called on the connection's task, so it must not block. The batch
    /// may be finished at once, or later on any thread.
    fn call(&self, batch: Batch);
}

/// The options of a client port.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct PortOptions {
    /// The threads that serve connections, with the caller's. 0: it follows the cores.
    pub threads: usize,
    /// Most connections. Further clients are told so, and closed.
    pub max_connections: usize,
    /// A connection is closed after this time without bytes from the client; `None` for never.
    pub idle_timeout: Option<Duration>,
    /// Most memory for unread replies and half-sent requests of all clients, in bytes.
    pub max_buffer_bytes: u64,
    /// The time limit for an answer. If there is none by then, the client gets an error.
    pub answer_within: Duration,
    /// Requests that take longer are logged; `None` for none.
    pub log_slow: Option<Duration>,
    /// Clients may end this process by `shutdown`.
    pub allow_shutdown: bool,
    /// The files that decide about access.
    pub access: AccessFiles,
    /// The Unix socket at which clients are served, too.
    pub unix_socket: Option<UnixSocketFile>,
    /// The proxies that may name their clients by the PROXY protocol.
    pub proxies: Vec<ProxyPlace>,
}

impl Default for PortOptions {
    fn default() -> Self {
        PortOptions {
            threads: 1,
            max_connections: DEFAULT_MAX_CONNECTIONS,
            idle_timeout: None,
            max_buffer_bytes: DEFAULT_MAX_BUFFER_BYTES,
            answer_within: REQUEST_DEADLINE,
            log_slow: None,
            allow_shutdown: false,
            access: AccessFiles::default(),
            unix_socket: None,
            proxies: Vec::new(),
        }
    }
}

/// The configuration of a port.
#[derive(Clone, Debug)]
pub struct PortConfig {
    /// The threads that serve connections, with the caller's.
    pub threads: usize,
    /// Most connections. Further clients are told so, and closed.
    pub max_connections: usize,
    /// The longest value in bytes, unless the cluster has a limit. Longer ones are refused, and their
    /// data skipped.
    pub max_value_bytes: usize,
    /// Who gets in, and what they may do.
    pub access: Arc<Access>,
    /// A connection is closed after this time without bytes from the client; `None` for never.
    pub idle_timeout: Option<Duration>,
    /// Most memory for unread replies and half-sent requests of all clients, in bytes.
    pub max_buffer_bytes: u64,
    /// The time limit for an answer. If there is none by then, the client gets an error.
    pub answer_within: Duration,
    /// Requests that take longer are logged; `None` for none.
    pub log_slow: Option<Duration>,
    /// Clients may end this process by `shutdown`.
    pub allow_shutdown: bool,
    /// The Unix socket at which clients are served, too.
    pub unix_socket: Option<Arc<UnixSocket>>,
    /// The proxies that may name their clients.
    pub proxies: Arc<Proxies>,
    /// Most bytes of waiting requests and unread replies of one client.
    pub max_pipeline_bytes: usize,
    /// The counters. Keep a clone to show them.
    pub counters: Arc<Counters>,
    /// The hub of its subscribers.
    pub channels: Channels,
    /// At a shutdown, each connection goes on until it is idle, or moves to the next process. The
    /// service must work for [`DRAIN_WITHIN`] more.
    pub drains: bool,
}

impl PortConfig {
    /// Makes the configuration from `options`. Clients with `key` also get in. A Unix socket is bound
    /// now, which needs a runtime.
    ///
    /// # Errors
    /// The file that cannot be read or understood.
    pub fn new(
        options: &PortOptions,
        key: &ClusterKey,
        max_value_bytes: usize,
    ) -> Result<Self, AccessError> {
        let access = Access::load(options.access.clone(), key)?;
        let unix_socket = options.unix_socket.as_ref().map(UnixSocketFile::bind).transpose()?;
        Ok(PortConfig {
            unix_socket: unix_socket.map(Arc::new),
            max_value_bytes,
            ..PortConfig::of(options, access)
        })
    }

    fn of(options: &PortOptions, access: Access) -> Self {
        PortConfig {
            threads: workers::threads_for(options.threads),
            unix_socket: None,
            proxies: Arc::new(Proxies::new(options.proxies.clone())),
            max_connections: options.max_connections,
            idle_timeout: options.idle_timeout,
            max_buffer_bytes: options.max_buffer_bytes,
            answer_within: options.answer_within,
            log_slow: options.log_slow,
            allow_shutdown: options.allow_shutdown,
            access: Arc::new(access),
            max_value_bytes: DEFAULT_MAX_VALUE_BYTES,
            max_pipeline_bytes: MAX_PIPELINE_BYTES,
            counters: Arc::default(),
            channels: Channels::default(),
            drains: false,
        }
    }

    /// Makes the counters show its limits.
    fn publish_limits(&self) {
        let counters = &self.counters;
        counters.slow().set(self.log_slow);
        *locked(&counters.access) = Arc::downgrade(&self.access);
        counters.max_connections.set(self.max_connections as u64);
        counters.threads.set(self.threads as u64);
        counters.max_buffer_bytes.set(self.max_buffer_bytes);
        counters.idle_timeout_s.set(self.idle_timeout.map_or(0, |idle| idle.as_secs()));
        counters.allows_shutdown.set(self.allow_shutdown.into());
    }

    /// The longest value that is accepted now.
    #[inline]
    fn value_limit(&self) -> usize {
        self.access.max_value_bytes().unwrap_or(self.max_value_bytes)
    }

    /// So many items fit into an answer between servers, with their keys and the rest of their lines.
    fn items_in_an_answer(&self) -> usize {
        (MAX_FORWARDED_REPLY_BYTES / (self.value_limit() + 2 * MAX_KEY_BYTES)).max(1)
    }
}

impl Default for PortConfig {
    fn default() -> Self {
        PortConfig::of(&PortOptions::default(), Access::default())
    }
}

/// Accepts connections and serves them.
#[derive(Debug)]
pub struct Listener;

impl Listener {
    /// Serves the clients of `listener` until `shutdown` is cancelled. Then it accepts and reads no
    /// more, waits up to a second for batches that the service still has, and closes all
    /// connections. If it [drains](PortConfig::drains), that comes first.
    ///
    /// Connections are tasks of the runtime that runs this future, or of workers. That runtime must
    /// have IO and time enabled. Dropping the future closes everything at once.
    pub fn serve(
        listener: TcpListener,
        config: PortConfig,
        service: Arc<dyn Service>,
        shutdown: CancellationToken,
    ) -> Pin<Box<dyn Future<Output = ()> + Send>> {
        // Boxed, it is compiled once, and not in each crate that calls it.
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
        let is_reachable = listener.local_addr().is_ok_and(|at| !at.ip().is_loopback());
        let mut changes = config.access.changes();
        publish_rules(&config, is_reachable);
        // If this fails, the backlog stays shorter, and clients beyond it retry.
        let _ = socket2::SockRef::from(&listener).listen(BACKLOG);
        let listening = handover::listening(&listener);
        let unix = config.unix_socket.take();
        let large = Arc::new(LargeRequests::new(config.max_buffer_bytes));
        let hub = Runner::start(config.channels.clone(), service.clone(), config.answer_within);
        let workers = Workers::start(config.threads);
        let (mut connections, mut over_limit) = (JoinSet::new(), OverLimit::default());
        let mut unauthenticated = UnauthenticatedTasks::default();
        let mut warned = None;
        if config.drains && handover::has_inherited() {
            // Clients that have waited through a restart are not refused for a lack of settings.
            let confirmed = tokio::time::timeout(config.answer_within, config.access.confirmed());
            shutdown.run_until_cancelled(confirmed).await;
        }
        let mut inherited = Arrival::inherited();
        let rereading = reread(Arc::clone(&config.access));
        tokio::pin!(rereading);
        loop {
            tokio::select! {
                // The shutdown comes first, so a flood of connections cannot delay it.
                biased;
                () = shutdown.cancelled() => break,
                Some(_) = connections.join_next() => {}
                () = &mut rereading => {}
                _ = changes.changed() => publish_rules(&config, is_reachable),
                () = unauthenticated.end_late(ENTER_WITHIN) => {}
                accepted = next_client(&mut inherited, &listener, unix.as_deref()) => match accepted {
                    Ok((socket, client)) => {
                        let is_full = connections.len() >= config.max_connections;
                        // Where everybody gets in, a client whose task has not begun yet may stay.
                        if is_full && !(config.access.is_guarded() && unauthenticated.end_oldest()) {
                            over_limit.add(socket, &config.counters);
                            continue;
                        }
                        let (config, large) = (config.clone(), large.clone());
                        let (service, shutdown) = (service.clone(), shutdown.child_token());
                        unauthenticated.add(|pending_auth| {
                            workers.spawn(&mut connections, socket, move |socket| {
                                let client = (socket, client);
                                serve_one(client, pending_auth, config, large, service, shutdown)
                            })
                        });
                    }
                    Err(error) => pause(&error, &mut warned).await,
                },
            }
        }
        drop((listener, listening, unix));
        inherited.into_iter().for_each(|(socket, arrival)| arrival.pass_on(socket));
        let within = RETURN_WITHIN + if config.drains { DRAIN_WITHIN } else { Duration::ZERO };
        let drained = async { while connections.join_next().await.is_some() {} };
        if tokio::time::timeout(within, drained).await.is_err() {
            tracing::warn!("closed connections whose requests were not answered in time");
        }
        hub.stop().await;
    }
}

/// The next client: one of the process before this one, or else a new one.
async fn next_client(
    inherited: &mut Vec<(TcpStream, Arrival)>,
    tcp: &TcpListener,
    unix: Option<&UnixSocket>,
) -> io::Result<(TcpStream, Arrival)> {
    if let Some(client) = inherited.pop() {
        return Ok(client);
    }
    let (socket, client) = unix_socket::accept(tcp, unix).await?;
    Ok((socket, Arrival::new(client)))
}

/// Makes the counters show the rules in force. `is_reachable`: other hosts can reach the port.
fn publish_rules(config: &PortConfig, is_reachable: bool) {
    let is_open = is_reachable && config.access.is_open();
    if is_open && !config.counters.open_to_all() {
        tracing::warn!(
            "unless the cluster has users, anyone who reaches the client port can read and write \
             everything: add one by `store user add NAME`, set --auth-file, or use a firewall"
        );
    }
    config.counters.open_to_all.set(is_open.into());
    config.counters.needs_login.set(config.access.needs_login().into());
    config.counters.max_value_bytes.set(config.value_limit() as u64);
    *locked(&config.counters.closed_because) = config.access.closed();
}

/// Reloads the files that decide about access when they change. Never returns.
async fn reread(access: Arc<Access>) {
    if !access.has_files() {
        return std::future::pending().await;
    }
    let read = move || {
        if access.reload()? {
            tracing::info!("users or certificates have changed");
        }
        Ok(())
    };
    reload::regularly(read, "users and certificates stay as they were").await;
}

async fn pause(error: &io::Error, warned: &mut Option<Instant>) {
    if warned.is_none_or(|at| at.elapsed() >= ACCEPT_WARNING) {
        *warned = Some(Instant::now());
        tracing::warn!(
            %error,
            "could not accept a client connection; trying again. If files are the problem, \
             raise the limit (ulimit -n) or lower the number of connections"
        );
    }
    tokio::time::sleep(ACCEPT_PAUSE).await;
}

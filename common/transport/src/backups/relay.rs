//! Implements `SYNC` by fetching an RDB file as an operator's command would, and relaying it to the
//! client.
//!
//! Each transfer runs on its own thread, which opens a link to a server. The server sends a
//! point-in-time view of its data, and the thread passes it to the client's connection through a
//! small bounded channel.
//!
//! Once the first byte has been sent, no other server can take over, because its file would reflect
//! a different point in time. If the transfer fails after that, the reply is truncated, which
//! clients treat as a failure.

use std::io::{self, Write};
use std::net::{Ipv4Addr, Ipv6Addr, SocketAddr};
use std::sync::Arc;
use std::time::{Duration, Instant};

use base::auth::cluster_key::ClusterKey;
use bytes::Bytes;
use protocol::{RdbFraming, RdbRequest};
use serde::de::IgnoredAny;
use tokio::sync::Semaphore;
use tokio::sync::mpsc::{Receiver, Sender, channel};

use super::fetch::{FetchError, FetchProgress, fetch};
use super::link::FetchKind;
use crate::endpoint::Endpoint;

/// The maximum number of files that a node relays at once. For each transfer, a server must keep a
/// point-in-time view of its data.
const MAX_TRANSFERS: usize = 4;

/// The maximum number of pieces buffered for a connection.
const MAX_BUFFERED_CHUNKS: usize = 4;

/// How long to keep retrying while no server is reachable.
const RETRY_TIMEOUT: Duration = Duration::from_secs(10);
/// The delay after all servers have been tried, before they are tried again.
const RETRY_INTERVAL: Duration = Duration::from_millis(200);

type Servers = dyn Fn() -> Vec<SocketAddr> + Send + Sync;

/// Relays RDB files from servers to a node's clients.
pub struct RdbRelay {
    endpoint: Endpoint,
    servers: Arc<Servers>,
    permits: Arc<Semaphore>,
}

impl RdbRelay {
    /// Creates a relay that authenticates with the key of `endpoint` and fetches from the first of
    /// `servers` that responds.
    pub fn new(
        endpoint: Endpoint,
        servers: impl Fn() -> Vec<SocketAddr> + Send + Sync + 'static,
    ) -> Self {
        let permits = Arc::new(Semaphore::new(MAX_TRANSFERS));
        RdbRelay { endpoint, servers: Arc::new(servers), permits }
    }

    /// Creates a relay that fetches from the server that owns `endpoint`. It uses the socket's
    /// local address, because the server may be unable to reach its own advertised address.
    ///
    /// # Errors
    /// Fails if the socket's local address cannot be determined.
    pub fn for_local_server(endpoint: Endpoint) -> io::Result<Self> {
        let mut own = endpoint.local_addr()?;
        match &mut own {
            SocketAddr::V4(own) if own.ip().is_unspecified() => own.set_ip(Ipv4Addr::LOCALHOST),
            SocketAddr::V6(own) if own.ip().is_unspecified() => own.set_ip(Ipv6Addr::LOCALHOST),
            _ => {}
        }
        Ok(RdbRelay::new(endpoint, move || vec![own]))
    }

    /// Spawns the thread for one transfer. Fails if too many transfers are already running.
    fn start(&self, request: RdbRequest, to: Sender<Bytes>) -> Result<(), String> {
        let permit = Arc::clone(&self.permits).try_acquire_owned().map_err(|_| {
            format!("this node is sending {MAX_TRANSFERS} others: wait, or end one by CLIENT KILL")
        })?;
        let mark = if request.framing == RdbFraming::Mark { Some(random_mark()?) } else { None };
        let wanted =
            if request.has_only_functions { FetchKind::Functions } else { FetchKind::Rdb(None) };
        let key = self.endpoint.key();
        let servers = Arc::clone(&self.servers);
        let thread = std::thread::Builder::new().name("rdb".to_owned()).spawn(move || {
            let _permit = permit;
            if let Err(why) = relay(&*servers, &key, wanted, mark.as_deref(), &to) {
                refuse(&to, &why);
            }
        });
        thread.map(drop).map_err(|error| format!("cannot start a thread: {error}"))
    }

    /// Returns the reply as a stream of pieces that form either a framed file or an error. Does not
    /// block.
    pub fn reply(&self, request: RdbRequest) -> Receiver<Bytes> {
        let (to, pieces) = channel(MAX_BUFFERED_CHUNKS);
        if let Err(why) = self.start(request, to.clone()) {
            refuse(&to, &why);
        }
        pieces
    }
}

/// Returns a forty-digit marker for the end of the file. It is random, so that nobody can store a
/// value that contains it and thereby end the transfer early.
fn random_mark() -> Result<String, &'static str> {
    let random = ring::rand::generate(&ring::rand::SystemRandom::new());
    let random = random.map_err(|_| "the system gives no random numbers")?;
    Ok(format!("{:040}", u128::from_le_bytes(random.expose())))
}

fn refuse(to: &Sender<Bytes>, why: &str) {
    let why = why.replace(char::is_control, " ");
    // This is the first piece, so sending fails only if the client has disconnected.
    let _ = to.try_send(format!("-ERR no RDB file: {why}\r\n").into());
}

/// Relays the file from the first server that provides one.
///
/// # Errors
/// Returns the reason if nothing was sent to the client.
fn relay(
    servers: &Servers,
    key: &ClusterKey,
    wanted: FetchKind,
    mark: Option<&str>,
    to: &Sender<Bytes>,
) -> Result<(), String> {
    let until = Instant::now() + RETRY_TIMEOUT;
    let mut why = "no server is live: see `store status`".to_owned();
    let mut is_refused = false;
    // After a refusal, finish the round but start no other, and keep the refusal as the reason.
    while !is_refused && !to.is_closed() && Instant::now() < until {
        for server in servers() {
            let Err(error) = relay_from(server, key, wanted, mark, to) else { return Ok(()) };
            if !is_refused {
                why = error.to_string();
                is_refused = matches!(error, FetchError::Refused { .. });
            }
        }
        std::thread::sleep(RETRY_INTERVAL);
    }
    Err(why)
}

/// Relays the file from `server`. A failure after the transfer has started is only logged.
///
/// # Errors
/// Fails if nothing was sent to the client, so that another server can be tried.
fn relay_from(
    server: SocketAddr,
    key: &ClusterKey,
    wanted: FetchKind,
    mark: Option<&str>,
    to: &Sender<Bytes>,
) -> Result<(), FetchError> {
    // Sending fails only if the client has disconnected.
    let send = |text: String| drop(to.blocking_send(text.into()));
    let mut has_begun = false;
    let begin = |so_far: &FetchProgress<IgnoredAny>| {
        if let Some(rdb) = so_far.rdb.as_ref().filter(|_| !has_begun) {
            has_begun = true;
            tracing::info!(%server, rdb.keys, rdb.bytes, rdb.readers, "an RDB file begins");
            send(mark.map_or_else(|| format!("${}\r\n", rdb.bytes), |it| format!("$EOF:{it}\r\n")));
        }
    };
    match fetch(server, key, wanted, &mut ChannelWriter(to), begin) {
        Ok(_) => mark.into_iter().map(str::to_owned).for_each(send),
        Err(error) if has_begun => tracing::warn!(%error, "an RDB file has ended early"),
        Err(error) => return Err(error),
    }
    Ok(())
}

/// A writer that sends pieces to the connection, blocking while its channel is full.
struct ChannelWriter<'a>(&'a Sender<Bytes>);

impl Write for ChannelWriter<'_> {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        let sent = self.0.blocking_send(Bytes::copy_from_slice(bytes));
        sent.map(|()| bytes.len()).map_err(|_| io::Error::other("the connection is closed"))
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

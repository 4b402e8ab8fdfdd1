//! The proxy that clients connect to while they are migrated from memcached to the cluster.
//!
//! Each client gets its own connection to the *upstream* store, which is the memcached server
//! before the switch and the cluster after it. The proxy parses requests to learn which keys they
//! write. It finds the end of their replies by appending a [`Sentinel`] request.

use std::io;
use std::sync::Arc;
use std::time::Duration;

use base::os::time::unix_ms;
use bytes::BytesMut;
use client_core::connection::access::Stream;
use model::request::Request;
use model::response::Refusal;
use protocol::Parsed;
use protocol::memcached::{Parser, parse_refusal_line};
use tokio::io::{AsyncRead, AsyncReadExt, AsyncWriteExt, ReadHalf};
use tokio::net::{TcpListener, TcpStream};
use tokio::time::{sleep, timeout};

use super::dirty_keys::DirtyKeys;
use super::sentinel::Sentinel;
use super::{Migration, Upstream, login};

/// A store that sends nothing for this long is considered unresponsive. Load balancers reply within
/// 10 s, or within 15 s when listing keys.
const STORE_READ_TIMEOUT: Duration = Duration::from_secs(20);

/// A client must accept some of its replies within this time, because it would otherwise hold up
/// the switch.
const CLIENT_WRITE_TIMEOUT: Duration = Duration::from_secs(5);

/// The maximum length of a cluster's error line.
const MAX_ERROR_LINE_BYTES: usize = 64;

/// The buffer capacity to reserve for one read from the store.
const READ_BYTES: usize = 16 * 1024;

/// The pause after a failed accept, which is most likely caused by running out of file descriptors.
const ACCEPT_PAUSE: Duration = Duration::from_millis(50);

impl Migration {
    /// Accepts and serves clients on `listener`. This never returns.
    pub async fn serve(self: Arc<Self>, listener: TcpListener) {
        loop {
            match listener.accept().await {
                Ok((client, _)) => {
                    let migration = Arc::clone(&self);
                    // The error is dropped, because the client sees its connection close.
                    tokio::spawn(async move { serve(&migration, client).await });
                }
                Err(_) => sleep(ACCEPT_PAUSE).await,
            }
        }
    }
}

/// Serves a client until it disconnects, or until the store closes its connection instead of
/// replying.
async fn serve(migration: &Migration, mut client: TcpStream) -> io::Result<()> {
    client.set_nodelay(true)?;
    let mut received = BytesMut::new();
    let login = match migration.asks_for_login {
        true => Some(authenticate(migration, &mut client, &mut received).await?),
        false => None,
    };
    let mut requests = Requests::new(received);
    let mut end = None;
    let mut connected: Option<(Upstream, Stream)> = None;
    loop {
        let next = tokio::select! {
            next = requests.next(&mut client) => next?,
            // The next request opens a new connection to the store.
            () = closed(connected.as_mut()) => {
                connected = None;
                continue;
            }
        };
        let Some((mut bytes, changed)) = next else { return Ok(()) };
        let end = end.get_or_insert_with(|| Sentinel::new(bytes[0]));
        bytes.extend_from_slice(&end.request);

        // The upstream cannot change while this guard is held.
        let upstream = migration.upstream.read().await;
        let mut store = match connected.take() {
            Some((at, store)) if at == *upstream => store,
            _ => migration.backend(*upstream)?.connect(login.as_deref()).await?,
        };
        let answered = exchange(&mut store, &mut client, &bytes, &end.reply).await;
        if answered.is_err() {
            shutdown_and_drain(&mut store).await;
        }

        // Record the written keys even after an error, because the writes may have executed.
        if *upstream == Upstream::Memcached {
            super::locked(&migration.changed).merge(changed);
        }
        answered?;
        connected = Some((*upstream, store));
    }
}

/// Forwards the client's login attempts until the store accepts one, and returns that login.
async fn authenticate(
    migration: &Migration,
    client: &mut TcpStream,
    received: &mut BytesMut,
) -> io::Result<BytesMut> {
    loop {
        let login = login::next(client, received).await?;
        let upstream = *migration.upstream.read().await;
        let mut store = migration.backend(upstream)?.connect(None).await?;
        let reply = login::ask(&mut store, &login).await?;
        client.write_all(&reply).await?;
        if login::is_accepted(&reply) {
            return Ok(login);
        }
    }
}

/// Completes when the store closes the connection between requests.
async fn closed(connected: Option<&mut (Upstream, Stream)>) {
    match connected {
        // The store sends nothing between requests, so any result, including an error, means that
        // the connection has ended.
        Some((_, store)) => drop(store.read(&mut [0]).await),
        None => std::future::pending().await,
    }
}

/// Sends requests to the store and forwards the replies to the client until the sentinel reply
/// `end` arrives. Both happen concurrently, because a store that cannot send its replies stops
/// reading requests.
async fn exchange(
    store: &mut Stream,
    client: &mut TcpStream,
    requests: &[u8],
    end: &[u8],
) -> io::Result<()> {
    let (mut replies, mut out) = tokio::io::split(store);
    let sending = async {
        out.write_all(requests).await?;
        // The TLS layer buffers whatever the socket did not accept immediately.
        out.flush().await
    };
    tokio::try_join!(sending, forward_replies(&mut replies, client, end))?;
    Ok(())
}

/// Forwards the store's replies to the client, up to but excluding the sentinel reply.
async fn forward_replies(
    store: &mut ReadHalf<&mut Stream>,
    client: &mut TcpStream,
    end: &[u8],
) -> io::Result<()> {
    let mut replies = BytesMut::with_capacity(READ_BYTES);
    loop {
        let is_closed = timeout(STORE_READ_TIMEOUT, store.read_buf(&mut replies)).await?? == 0;
        let is_end = replies.ends_with(end);
        if !is_end && ends_with_failure(&replies) {
            return Err(io::ErrorKind::ConnectionAborted.into());
        }
        // Hold back the last bytes, which may be the beginning of `end` or of an error line.
        let kept = if is_end { end.len() } else { end.len().max(MAX_ERROR_LINE_BYTES) };
        let kept = if is_closed { 0 } else { kept.min(replies.len()) };
        let ready = replies.split_to(replies.len() - kept);
        for part in ready.chunks(READ_BYTES) {
            timeout(CLIENT_WRITE_TIMEOUT, client.write_all(part)).await??;
        }
        match (is_end, is_closed) {
            (true, _) => return Ok(()),
            (false, true) => return Err(io::ErrorKind::UnexpectedEof.into()),
            (false, false) => replies.reserve(READ_BYTES),
        }
    }
}

/// Returns whether the last reply shows that the cluster currently cannot execute anything.
///
/// In that case, the sentinel request got the same error, so its normal reply will never arrive.
/// The proxy then closes the client's connection instead of forwarding the error. A client might
/// mistake the error for a missing item, but it always notices a closed connection.
fn ends_with_failure(replies: &[u8]) -> bool {
    let Some(replies) = replies.strip_suffix(b"\r\n") else { return false };
    let line = replies.rsplit(|byte| *byte == b'\n').next().unwrap_or_default();
    parse_refusal_line(line).is_some_and(|why| why == Refusal::OutcomeUnknown || why.is_retryable())
}

/// After an interrupted exchange, waits until the store closes its side, which means that it will
/// execute no more of this connection's requests.
async fn shutdown_and_drain(store: &mut Stream) {
    let mut rest = [0; 4096];
    if store.shutdown().await.is_ok() {
        while matches!(store.read(&mut rest).await, Ok(1..)) {}
    }
}

// Splits a client's input into complete requests to forward, and records the items that they
// change.

/// The buffer capacity to reserve for one read from the client.
const REQUEST_READ_BYTES: usize = 16 * 1024;

/// Splits a client's byte stream at request boundaries.
#[derive(Debug)]
pub(super) struct Requests {
    parser: Parser,
    /// The suffix of `received` that the parser has not consumed yet.
    unparsed: BytesMut,
    received: BytesMut,
    changed: DirtyKeys,
}

impl Requests {
    /// Creates a splitter that starts with the bytes already `received` from the client.
    pub(super) fn new(received: BytesMut) -> Self {
        // Set no size limit, because the store enforces its own.
        let parser = Parser::new(usize::MAX);
        Requests { parser, unparsed: received.clone(), received, changed: DirtyKeys::default() }
    }

    /// Waits for one or more complete requests. Returns `None` if the client disconnects.
    ///
    /// # Errors
    /// Fails if the connection breaks or the end of a request cannot be determined.
    pub(super) async fn next(
        &mut self,
        client: &mut (impl AsyncRead + Unpin),
    ) -> io::Result<Option<(BytesMut, DirtyKeys)>> {
        loop {
            self.parse()?;
            let complete = self.received.len() - self.unparsed.len();
            if complete > 0 && self.parser.is_between_requests() {
                let requests = self.received.split_to(complete);
                return Ok(Some((requests, std::mem::take(&mut self.changed))));
            }
            let before = self.received.len();
            self.received.reserve(REQUEST_READ_BYTES);
            if client.read_buf(&mut self.received).await? == 0 {
                return Ok(None);
            }
            self.unparsed.extend_from_slice(&self.received[before..]);
        }
    }

    fn parse(&mut self) -> io::Result<()> {
        loop {
            match self.parser.next(&mut self.unparsed) {
                Parsed::Request(Request::Write { operation, .. }) => {
                    self.changed.record_write(&operation, unix_ms());
                }
                Parsed::Broken | Parsed::Request(Request::Answered { close: true, .. }) => {
                    return Err(io::ErrorKind::InvalidData.into());
                }
                Parsed::Request(_) | Parsed::Login(_) | Parsed::Shutdown { .. } => {}
                Parsed::Incomplete => break,
            }
        }
        // Discard the parser's framing details, which are only needed to write replies.
        drop(self.parser.take_heads());
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn ends_with_failure_detects_unavailable_cluster() {
        for (replies, fails) in [
            ("SERVER_ERROR no leader, not executed\r\n", true),
            ("END\r\nSERVER_ERROR timeout, outcome unknown\r\n", true),
            ("SERVER_ERROR no leader, not executed\r\nMN\r\n", false),
            ("SERVER_ERROR no leader, not exec", false),
            ("SERVER_ERROR object too large for cache\r\n", false),
            ("", false),
        ] {
            assert_eq!(ends_with_failure(replies.as_bytes()), fails, "{replies}");
        }
    }

    /// Returns the chunks in which the requests are forwarded, each with the keys that it changes.
    async fn cut(reads: &[&'static [u8]]) -> Vec<(Vec<u8>, Vec<String>)> {
        let (mut client, mut server) = tokio::io::duplex(1024);
        let mut requests = Requests::new(BytesMut::new());
        let mut pieces = Vec::new();
        for read in reads {
            tokio::io::AsyncWriteExt::write_all(&mut client, read).await.unwrap();
            let next = requests.next(&mut server);
            // With an in-memory stream, any available data can be read immediately.
            let Ok(next) = tokio::time::timeout(std::time::Duration::ZERO, next).await else {
                continue;
            };
            let (bytes, changed) = next.unwrap().unwrap();
            let mut keys: Vec<_> =
                changed.keys().map(|key| String::from_utf8(key.clone()).unwrap()).collect();
            keys.sort_unstable();
            pieces.push((bytes.to_vec(), keys));
        }
        pieces
    }

    #[tokio::test(start_paused = true)]
    async fn input_is_split_at_request_boundaries() {
        let pieces =
            cut(&[b"get a\r\nincr b 1\r\nset c 0 0 5\r\nhe", b"llo\r\ntouch d 5 nore", b"ply\r\n"])
                .await;
        let keys = |keys: &[&str]| keys.iter().map(ToString::to_string).collect::<Vec<_>>();
        assert_eq!(
            pieces,
            [
                (b"get a\r\nincr b 1\r\n".to_vec(), keys(&["b"])),
                (b"set c 0 0 5\r\nhello\r\n".to_vec(), keys(&["c"])),
                (b"touch d 5 noreply\r\n".to_vec(), keys(&["d"])),
            ]
        );
    }
}

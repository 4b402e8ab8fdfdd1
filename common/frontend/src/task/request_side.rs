//! The read half of a client's socket, which the connection's task owns.
//!
//! [`RequestSide`] decrypts TLS and adapts the size of its reads to the traffic. Before a close, it
//! can *linger*: read and discard input, so that a TCP reset does not destroy the last replies.

use std::future::poll_fn;
use std::io;
use std::pin::pin;
use std::sync::Arc;
use std::task::{Context, Poll, ready};
use std::time::Duration;

use bytes::BytesMut;
use protocol::Protocol;
use tokio::io::AsyncReadExt;
use tokio::net::TcpStream;
use tokio::net::tcp::OwnedReadHalf;

use crate::access::{LINGER, TlsSession};
use crate::config::{INITIAL_BYTES, SMALL_BUFFER_BYTES};
use crate::connection::spare;
use crate::introspection::Counters;

/// How long to wait for more input after an initial empty line. Redis ignores an empty line but
/// memcached replies to it, so a client that sends nothing more is assumed to be waiting for
/// memcached's reply.
const NEXT_LINE_TIMEOUT: Duration = Duration::from_millis(250);

/// When a port stops, lingering ends early if the client sends nothing for this long.
pub(crate) const LINGER_IDLE_TIMEOUT: Duration = Duration::from_millis(250);

/// Reads and decrypts what a client sends.
pub(crate) struct RequestSide {
    socket: OwnedReadHalf,
    tls: Option<Tls>,
    /// The capacity to reserve for the next read. It grows while reads fill it, so bulk data takes
    /// few reads.
    read_bytes: usize,
    counters: Arc<Counters>,
}

/// The TLS state for reading.
struct Tls {
    session: Arc<TlsSession>,
    /// Bytes from the socket that are not yet decrypted.
    sealed: BytesMut,
    /// Whether the client has sent `close_notify`. The socket itself may never report EOF.
    has_ended: bool,
}

impl RequestSide {
    pub(crate) fn new(
        socket: OwnedReadHalf,
        session: Option<Arc<TlsSession>>,
        counters: Arc<Counters>,
    ) -> Self {
        let tls = session.map(|session| Tls {
            has_ended: session.has_ended(),
            session,
            sealed: BytesMut::new(),
        });
        RequestSide { socket, tls, read_bytes: INITIAL_BYTES, counters }
    }

    pub(super) fn has_tls(&self) -> bool {
        self.tls.is_some()
    }

    pub(crate) fn into_socket(self) -> OwnedReadHalf {
        self.socket
    }

    /// Reads until `input` reveals the protocol. Returns `None` if the connection ends first.
    pub(crate) async fn detect_protocol(
        &mut self,
        input: &mut BytesMut,
        is_trusted: bool,
    ) -> Option<Protocol> {
        if is_trusted && self.tls.is_none() {
            poll_fn(|cx| Poll::Ready(self.read_more(cx, input))).await;
        }
        loop {
            if let Some(protocol) = Protocol::of_client(input) {
                return Some(protocol);
            }
            let is_empty_line = input.contains(&b'\n') && input.trim_ascii().is_empty();
            let read = poll_fn(|cx| self.poll_read(cx, input, false, false));
            if is_empty_line {
                if !matches!(tokio::time::timeout(NEXT_LINE_TIMEOUT, read).await, Ok(Ok(1..))) {
                    return Some(Protocol::Memcached);
                }
            } else if let Ok(0) | Err(_) = read.await {
                return None;
            }
        }
    }

    /// Shortens TCP keepalive so that a vanished client host is detected within 50 seconds. Until
    /// then, the client's blocking pop stays active and may take an element that nobody receives.
    pub(crate) fn shorten_keepalive(&self) {
        let probes = socket2::TcpKeepalive::new()
            .with_time(Duration::from_secs(20))
            .with_interval(Duration::from_secs(5))
            .with_retries(6);
        // This fails for a Unix socket, which needs no keepalive.
        let _ = socket2::SockRef::from(self.socket.as_ref()).set_tcp_keepalive(&probes);
    }

    /// Returns `Ready` once there is something to read or the client has disconnected.
    #[inline]
    pub(super) fn poll_ready(&self, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        if self.tls.as_ref().is_some_and(|tls| tls.has_ended) {
            return Poll::Ready(Ok(()));
        }
        self.socket.as_ref().poll_read_ready(cx)
    }

    /// Appends the available bytes to `input`. Returns 0 at end of input. If `is_sized` is true,
    /// the caller has already sized `input`, so it grows only when it is full. Reads become large
    /// only if `is_trusted` is true.
    ///
    /// Empty buffers are freed while there is nothing to read, so an idle connection holds none.
    #[inline]
    pub(crate) fn poll_read(
        &mut self,
        cx: &mut Context<'_>,
        input: &mut BytesMut,
        is_sized: bool,
        is_trusted: bool,
    ) -> Poll<io::Result<usize>> {
        let read = match self.poll_ready(cx) {
            Poll::Ready(_) => self.poll_available(cx, input, is_sized, is_trusted),
            Poll::Pending => Poll::Pending,
        };
        if read.is_pending() {
            let sealed = self.tls.as_mut().map(|tls| &mut tls.sealed);
            let buffers = sealed.into_iter().chain((!is_sized).then_some(input));
            buffers.for_each(spare::release);
        }
        read
    }

    #[inline]
    fn poll_available(
        &mut self,
        cx: &mut Context<'_>,
        input: &mut BytesMut,
        is_sized: bool,
        is_trusted: bool,
    ) -> Poll<io::Result<usize>> {
        if input.capacity() - input.len() < if is_sized { 1 } else { self.read_bytes / 2 } {
            spare::reserve(input, self.read_bytes);
        }
        let space = input.capacity() - input.len();
        let mut bytes = ready!(self.poll_once(cx, input))?;
        self.counters.bytes_read.add(bytes as u64);
        self.counters.socket_reads.add(1);

        // Adapt the size of the next read to how much this one returned.
        if !is_trusted {
            // The buffer of an unauthenticated client does not grow.
        } else if self.tls.is_some() {
            self.read_bytes =
                if 2 * bytes >= self.read_bytes { SMALL_BUFFER_BYTES } else { INITIAL_BYTES };
        } else if bytes == space {
            self.read_bytes = (self.read_bytes * 2).min(SMALL_BUFFER_BYTES);
            bytes += self.read_more(cx, input);
        } else if bytes < self.read_bytes / 4 {
            self.read_bytes = (self.read_bytes / 2).max(INITIAL_BYTES);
        }
        Poll::Ready(Ok(bytes))
    }

    #[inline]
    fn poll_once(&mut self, cx: &mut Context<'_>, input: &mut BytesMut) -> Poll<io::Result<usize>> {
        let Some(Tls { session, sealed, has_ended }) = &mut self.tls else {
            // `read_buf` keeps no state between polls, so a new future can be created each time.
            return pin!(self.socket.read_buf(input)).poll(cx);
        };
        while !*has_ended {
            spare::reserve(sealed, self.read_bytes);
            if ready!(pin!(self.socket.read_buf(sealed)).poll(cx))? == 0 {
                break;
            }
            let bytes = session.decrypt(sealed, input)?;
            *has_ended = session.has_ended();
            // The socket may have held only part of a TLS record, in which case keep reading.
            if bytes > 0 {
                return Poll::Ready(Ok(bytes));
            }
        }
        Poll::Ready(Ok(0))
    }

    /// Keeps reading, up to a limit, after a read has filled the buffer. Bytes that arrived
    /// together should be read together, because the handler takes the time of the read as their
    /// arrival time. Bytes left in the socket during an outage would seem to have arrived after it.
    fn read_more(&mut self, cx: &mut Context<'_>, input: &mut BytesMut) -> usize {
        let mut more = 0;
        while input.len() == input.capacity() && input.len() < SMALL_BUFFER_BYTES {
            input.reserve(self.read_bytes.min(SMALL_BUFFER_BYTES - input.len()));
            // The next read reports the EOF or error.
            let Poll::Ready(Ok(bytes @ 1..)) = self.poll_once(cx, input) else { break };
            more += bytes;
            self.read_bytes = (self.read_bytes * 2).min(SMALL_BUFFER_BYTES);
        }
        self.counters.bytes_read.add(more as u64);
        more
    }

    /// Shuts down the write side and discards whatever the client still sends, waiting up to
    /// `pause` for each read. Closing with unread data would reset the connection, and the reply
    /// could be lost.
    pub(crate) async fn linger(&mut self, pause: Duration) {
        let socket: &TcpStream = self.socket.as_ref();
        if socket2::SockRef::from(socket).shutdown(std::net::Shutdown::Write).is_err() {
            return;
        }
        let mut discarded = BytesMut::with_capacity(SMALL_BUFFER_BYTES);
        let drain = async {
            while let Ok(Ok(bytes @ 1..)) =
                tokio::time::timeout(pause, self.socket.read_buf(&mut discarded)).await
            {
                self.counters.bytes_read.add(bytes as u64);
                discarded.clear();
            }
        };
        // The connection closes now, whether the client closed it or the timeout expired.
        let _ = tokio::time::timeout(LINGER, drain).await;
    }
}

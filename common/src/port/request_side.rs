//! What a connection reads from its client.

use std::future::poll_fn;
use std::io;
use std::pin::{Pin, pin};
use std::sync::Arc;
use std::task::{Context, Poll, ready};
use std::time::{Duration, Instant};

use bytes::BytesMut;
use tokio::io::AsyncReadExt;
use tokio::net::TcpStream;
use tokio::net::tcp::OwnedReadHalf;
use tokio_util::sync::{CancellationToken, WaitForCancellationFuture};

use super::access::TlsSession;
use super::counters::Counters;
use super::large_requests::{LargeRequests, Place};
use super::slow_clients::Slow;
use super::{INITIAL_BYTES, KEEP_BYTES, PortConfig};
use crate::protocol::memcached::Memcached;
use crate::protocol::{Codec, Protocol};

/// A connection that was closed for an error goes on reading for this time. So its client sees the
/// reply instead of a reset.
pub(super) const LINGER: Duration = Duration::from_secs(1);

/// The client's half of the socket, and what was read but not yet parsed.
pub(super) struct RequestSide {
    socket: OwnedReadHalf,
    tls: Option<Tls>,
    /// The bytes for the codec.
    pub(super) input: BytesMut,
    /// The room for the next read. It grows while reads fill it, so bulk data take few reads, and
    /// an idle connection takes little memory.
    read_bytes: usize,
    /// When the input was read. Set only once the input makes a second batch.
    pub(super) read_at: Option<Instant>,
    /// When half a request had taken so much memory: see [`RequestSide::since_progress`].
    half_sent: Option<(Instant, usize)>,
    large: Arc<LargeRequests>,
    /// The place of a large request, from its first bytes to its answer.
    place: Option<Place>,
    idle_timeout: Option<Duration>,
    counters: Arc<Counters>,
}

/// The TLS state for reading.
struct Tls {
    session: Arc<TlsSession>,
    /// Bytes from the socket that are not yet decrypted.
    sealed: BytesMut,
    /// The client has said that it will send no more. Its socket may never show that.
    has_ended: bool,
}

impl RequestSide {
    /// The side of a client that has sent `input` already.
    pub(super) fn new(
        socket: OwnedReadHalf,
        session: Option<Arc<TlsSession>>,
        input: BytesMut,
        config: &PortConfig,
        large: Arc<LargeRequests>,
    ) -> Self {
        RequestSide {
            socket,
            tls: session.map(|session| Tls {
                has_ended: session.has_ended(),
                session,
                sealed: BytesMut::new(),
            }),
            input,
            read_bytes: INITIAL_BYTES,
            read_at: None,
            half_sent: None,
            large,
            place: None,
            idle_timeout: config.idle_timeout,
            counters: Arc::clone(&config.counters),
        }
    }

    /// Reads until the first bytes tell the protocol. `None` if the connection ends before.
    pub(super) async fn protocol(&mut self, ends: &CancellationToken) -> Option<Protocol> {
        loop {
            if let Some(protocol) = Protocol::of_client(&self.input) {
                return Some(protocol);
            }
            // Any codec that awaits a login reads little.
            match self.read(&Memcached::before_login(), pin!(ends.cancelled())).await {
                Ok(0) | Err(_) => return None,
                Ok(bytes) => self.counters.read(bytes),
            }
        }
    }

    /// Whether there is something to read, or the client has left.
    pub(super) fn poll_ready(&self, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        if self.tls.as_ref().is_some_and(|tls| tls.has_ended) {
            return Poll::Ready(Ok(()));
        }
        self.socket.as_ref().poll_read_ready(cx)
    }

    /// How long the current batch has waited since its bytes were read; zero for the first batch of
    /// a read. `has_more` says that another batch follows. A read that makes only one batch never
    /// needs the clock.
    pub(super) fn waited(&mut self, has_more: bool) -> Duration {
        let waited = self.read_at.map_or(Duration::ZERO, |read_at| read_at.elapsed());
        if has_more && self.read_at.is_none() {
            // Since the read, only parsing has taken time.
            self.read_at = Some(Instant::now());
        }
        waited
    }

    /// The requests so far are answered. Returns the place that they had. What is left of the input
    /// belongs to the next request, and its time begins now. The time of a long `MULTI` goes on.
    pub(super) fn answered(&mut self, codec: &impl Codec) -> Option<Place> {
        if codec.held_bytes() <= INITIAL_BYTES {
            self.half_sent = None;
        }
        self.place.take()
    }

    /// Reads the available bytes, of which `codec` knows how many are missing. It first waits for
    /// room if these are many. Returns 0 if the client has left or was idle for too long, or the
    /// port is shut down.
    ///
    /// # Errors
    /// Also if the client has sent half a request, and is too slow while memory is short.
    pub(super) async fn read(
        &mut self,
        codec: &impl Codec,
        mut shutdown: Pin<&mut WaitForCancellationFuture<'_>>,
    ) -> io::Result<usize> {
        let missing = codec.missing_bytes(&self.input);
        if missing > KEEP_BYTES && self.place.is_none() {
            self.place = tokio::select! {
                biased;
                () = shutdown.as_mut() => return Ok(0),
                place = self.large.to_read(self.input.len() + missing) => place,
            };
        }
        // A place counts before anything of the value has arrived.
        let (has_place, held) = (self.place.is_some(), self.input.len() + codec.held_bytes());
        if held <= INITIAL_BYTES && !has_place {
            return self.read_unless_idle(codec, shutdown).await;
        }
        let since = self.since_progress(held);
        let (counters, large) = (Arc::clone(&self.counters), Arc::clone(&self.large));
        let is_short = || counters.is_short() || (has_place && large.are_waiting());
        let slow = Slow::new(&counters, since);
        slow.wait(|| held, is_short, self.read_unless_idle(codec, shutdown)).await?
    }

    /// Reads while a request waits, to notice that its client leaves. Returns true then, and if the
    /// port is shut down. Returns false once much input waits behind that request.
    pub(super) async fn read_on(
        &mut self,
        codec: &impl Codec,
        mut shutdown: Pin<&mut WaitForCancellationFuture<'_>>,
    ) -> bool {
        while self.input.len() < KEEP_BYTES {
            match self.read_some(codec, shutdown.as_mut()).await {
                Ok(0) | Err(_) => return true,
                Ok(bytes) => self.counters.read(bytes),
            }
        }
        false
    }

    /// When the client had last sent another [`KEEP_BYTES`] of a request. The time for all of
    /// it also depends on how busy this process is.
    fn since_progress(&mut self, bytes: usize) -> Instant {
        match self.half_sent {
            Some((since, before)) if bytes < before + KEEP_BYTES => since,
            _ => self.half_sent.insert((Instant::now(), bytes)).0,
        }
    }

    async fn read_unless_idle(
        &mut self,
        codec: &impl Codec,
        shutdown: Pin<&mut WaitForCancellationFuture<'_>>,
    ) -> io::Result<usize> {
        match self.idle_timeout {
            None => self.read_some(codec, shutdown).await,
            Some(idle) => {
                tokio::time::timeout(idle, self.read_some(codec, shutdown)).await.unwrap_or(Ok(0))
            }
        }
    }

    async fn read_some(
        &mut self,
        codec: &impl Codec,
        mut shutdown: Pin<&mut WaitForCancellationFuture<'_>>,
    ) -> io::Result<usize> {
        // Only a part of a request can be left, and it counts as arriving with its rest.
        self.read_at = None;
        let spare = self.input.capacity() - self.input.len();
        if codec.missing_bytes(&self.input) == 0 && spare < self.read_bytes / 2 {
            self.input.reserve(self.read_bytes);
        }
        let spare = self.input.capacity() - self.input.len();
        let mut bytes = poll_fn(|cx: &mut Context<'_>| {
            // The shutdown comes first. Otherwise a client that always sends more could delay it.
            if shutdown.as_mut().poll(cx).is_ready() {
                return Poll::Ready(Ok(0));
            }
            let Some(Tls { session, sealed, has_ended }) = &mut self.tls else {
                // Each poll starts a new read, which keeps no state in between.
                return pin!(self.socket.read_buf(&mut self.input)).poll(cx);
            };
            while !*has_ended {
                sealed.reserve(self.read_bytes);
                if ready!(pin!(self.socket.read_buf(sealed)).poll(cx))? == 0 {
                    break;
                }
                let bytes = session.open(sealed, &mut self.input)?;
                *has_ended = session.has_ended();
                // The socket may have had only a part of a record.
                if bytes > 0 {
                    return Poll::Ready(Ok(bytes));
                }
            }
            Poll::Ready(Ok(0))
        })
        .await?;
        if codec.awaits_login() {
            // Anybody can be this client, so it gets no more memory.
        } else if self.tls.is_some() {
            self.read_bytes = if bytes >= self.read_bytes { KEEP_BYTES } else { INITIAL_BYTES };
        } else if bytes == spare {
            self.read_bytes = (self.read_bytes * 2).min(KEEP_BYTES);
            bytes += self.read_more(codec);
        } else if bytes < self.read_bytes / 4 {
            self.read_bytes = (self.read_bytes / 2).max(INITIAL_BYTES);
        }
        Ok(bytes)
    }

    /// Reads on if the first bytes, which were read to admit the client, have filled the input.
    pub(super) fn complete_first_read(&mut self, codec: &impl Codec) {
        if self.tls.is_none() && !codec.awaits_login() {
            let bytes = self.read_more(codec);
            self.counters.read(bytes);
        }
    }

    /// Reads on if there was more than there was room for. Bytes that came together are read
    /// together, within bounds. If some stayed in the socket while batches wait for a leader, they
    /// would look like later ones.
    fn read_more(&mut self, codec: &impl Codec) -> usize {
        let mut more = 0;
        while codec.missing_bytes(&self.input) == 0
            && self.input.len() == self.input.capacity()
            && self.input.len() < KEEP_BYTES
        {
            self.input.reserve(self.read_bytes.min(KEEP_BYTES - self.input.len()));
            // The next read finds an end or an error again.
            match self.socket.try_read_buf(&mut self.input) {
                Ok(bytes) if bytes > 0 => more += bytes,
                _ => break,
            }
            self.read_bytes = (self.read_bytes * 2).min(KEEP_BYTES);
        }
        more
    }

    /// Announces the end and discards what the client still sends. Closing with unread bytes would
    /// reset the connection, and the reply could be lost.
    pub(super) async fn linger(&mut self) {
        let socket: &TcpStream = self.socket.as_ref();
        if socket2::SockRef::from(socket).shutdown(std::net::Shutdown::Write).is_err() {
            return;
        }
        let drain = async {
            loop {
                self.input.clear();
                self.input.reserve(KEEP_BYTES);
                match self.socket.read_buf(&mut self.input).await {
                    Ok(0) | Err(_) => return,
                    Ok(bytes) => self.counters.read(bytes),
                }
            }
        };
        // Either the client has closed, or the time is up. The connection closes now.
        let _ = tokio::time::timeout(LINGER, drain).await;
    }
}

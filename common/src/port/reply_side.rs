//! The meeting point of a connection and its batch.

use std::io::{self, IoSlice};
use std::marker::PhantomData;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::task::{Context, Poll, Waker};
use std::time::{Duration, Instant};

use bytes::{Buf, BytesMut};
use model::limits::SMALL_BYTES;
use model::request::Request;
use tokio::net::tcp::OwnedWriteHalf;

use super::access::TlsSession;
use super::batch::{Finish, Finished};
use super::counters::Counters;
use super::large_requests::LargeRequests;
use super::request_side::LINGER;
use super::slow_clients::Slow;
use super::slow_log::Sender;
use super::{ClientAddress, INITIAL_BYTES, KEEP_BYTES};
use crate::protocol::{Codec, Replies};

/// The most that is written to one client before it is the others' turn. It takes a fraction of a
/// millisecond.
pub(super) const QUANTUM_BYTES: usize = 256 * 1024;

/// The most pieces in one write.
const PIECES: usize = 32;

/// How a quantum of writing has ended.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Quantum {
    /// Everything is written.
    Done,
    /// There is more, but others come first.
    Over,
    /// The socket takes no more for now.
    Full,
}

/// The half of a connection that its batches know. There is one for each connection, used again for
/// each batch.
///
/// A finished batch writes its replies to the socket at once. Usually the connection's task need
/// not run for that. It sleeps until its client sends something, and then finds the buffers here.
/// So a request costs one turn of the task, not two.
///
/// Two writers never meet. The service has at most one batch of a connection, and the task writes
/// only while the service has none.
pub(super) struct ReplySide<C> {
    socket: OwnedWriteHalf,
    client: ClientAddress,
    /// Encrypts the replies, if the port speaks TLS.
    tls: Option<Tls>,
    counters: Arc<Counters>,
    slot: Mutex<Slot>,
    codec: PhantomData<C>,
}

struct Tls {
    session: Arc<TlsSession>,
    /// Encrypted bytes that the socket has not taken yet.
    sealed: Mutex<BytesMut>,
}

#[derive(Default)]
struct Slot {
    back: Option<Finished>,
    /// Whether the task sleeps and has not seen `back`.
    asleep: bool,
    /// Whether the task waits for the batch itself, and not only for more bytes.
    wanted: bool,
    waker: Option<Waker>,
    /// The number of requests in the current batch, and when the service was given it.
    began: Option<(usize, Instant)>,
}

impl<C> ReplySide<C> {
    pub(super) fn new(
        socket: OwnedWriteHalf,
        client: ClientAddress,
        tls: Option<Arc<TlsSession>>,
        counters: Arc<Counters>,
    ) -> Self {
        let tls = tls.map(|session| Tls { session, sealed: Mutex::default() });
        ReplySide { socket, client, tls, counters, slot: Mutex::default(), codec: PhantomData }
    }

    /// Where the client is.
    pub(super) fn client(&self) -> ClientAddress {
        self.client
    }

    /// Tells a TLS client that the connection ends on purpose. If it does not read for a while, or
    /// has got only a part of a reply, it only sees the end.
    pub(super) async fn say_goodbye(&self) {
        let Some(tls) = self.tls.as_ref().filter(|_| self.sealed_bytes() == 0) else { return };
        let goodbye = tls.session.goodbye();
        let mut left = &goodbye[..];
        let write = async {
            while !left.is_empty() {
                match self.socket.try_write(left) {
                    Ok(bytes) => left.advance(bytes),
                    Err(error) if error.kind() == io::ErrorKind::WouldBlock => {
                        self.socket.writable().await?;
                    }
                    Err(error) => return Err(error),
                }
            }
            Ok(())
        };
        let _ = tokio::time::timeout(LINGER, write).await;
    }

    /// Starts timing a batch that the service is given now.
    pub(super) fn begins(&self, requests: usize, now: Instant) {
        self.slot().began = Some((requests, now));
    }

    /// Returns the batch once it is back, with the replies that could not be written yet.
    ///
    /// If `wanted` is true, the batch wakes the task when it returns. Otherwise, it wakes the task
    /// only if there is something left to do.
    pub(super) fn poll_back(&self, cx: &Context<'_>, wanted: bool) -> Poll<Finished> {
        let mut slot = self.slot();
        if let Some(finished) = slot.back.take() {
            slot.asleep = false;
            return Poll::Ready(finished);
        }
        slot.asleep = true;
        slot.wanted = wanted;
        // A task's waker is always the same, so this usually avoids counting a reference.
        if !slot.waker.as_ref().is_some_and(|waker| waker.will_wake(cx.waker())) {
            slot.waker = Some(cx.waker().clone());
        }
        Poll::Pending
    }

    /// Writes the rest, as fast as the client reads, and in turn with other `large` replies.
    /// `replaced` is the number of [`Counters::replaced_bytes`] before the replies were made.
    ///
    /// # Errors
    /// The client is gone, or too slow while memory is short.
    pub(super) async fn write_all(
        &self,
        out: &mut Replies,
        replaced: u64,
        large: &LargeRequests,
    ) -> io::Result<()> {
        // Usually nothing is left. Then the clock is not needed either.
        if out.is_empty() && self.sealed_bytes() == 0 {
            return Ok(());
        }
        let (since, bytes) = (Instant::now(), out.len());
        loop {
            // For a small rest, the client's next request must not wait for a turn.
            let place = match out.len() + self.sealed_bytes() {
                0..=SMALL_BYTES => None,
                _ => large.to_write().await,
            };
            match self.write_quantum(out)? {
                Quantum::Done => {
                    let took = since.elapsed();
                    if self.counters.slow().is_slow(took) {
                        self.counters.slow().reader(self.client(), bytes, took);
                    }
                    return Ok(());
                }
                Quantum::Over => tokio::task::yield_now().await,
                Quantum::Full => {
                    // It may have written almost all the bytes of a quantum.
                    tokio::task::yield_now().await;
                    drop(place);
                    let counters = &self.counters;
                    let held = || {
                        out.held_bytes(counters.replaced_bytes().wrapping_sub(replaced) as usize)
                            + self.sealed_bytes()
                    };
                    let slow = Slow::new(counters, since);
                    slow.wait(held, || counters.is_short(), self.socket.writable()).await??;
                }
            }
        }
    }

    /// Encrypted bytes that the socket has not taken yet.
    fn sealed_bytes(&self) -> usize {
        let sealed = self.tls.as_ref().map(|tls| &tls.sealed);
        sealed.map_or(0, |sealed| sealed.lock().unwrap_or_else(PoisonError::into_inner).len())
    }

    /// Writes as much as the socket accepts, and no more than the bytes of one quantum.
    fn write_quantum(&self, out: &mut Replies) -> io::Result<Quantum> {
        let mut left = QUANTUM_BYTES;
        while left > 0 {
            let written = match &self.tls {
                None if out.is_empty() => return Ok(Quantum::Done),
                None => self.write_plain(out, left),
                Some(tls) => {
                    let mut sealed = tls.sealed.lock().unwrap_or_else(PoisonError::into_inner);
                    if sealed.is_empty() {
                        *sealed = tls.session.seal(out, left)?;
                    }
                    if sealed.is_empty() {
                        return Ok(Quantum::Done);
                    }
                    let written = self.socket.try_write(&sealed);
                    written.inspect(|bytes| sealed.advance(*bytes))
                }
            };
            match written {
                Ok(0) => return Err(io::ErrorKind::WriteZero.into()),
                Ok(bytes) => {
                    self.counters.written(bytes);
                    left = left.saturating_sub(bytes);
                }
                Err(error) if error.kind() == io::ErrorKind::WouldBlock => {
                    return Ok(Quantum::Full);
                }
                Err(error) if error.kind() == io::ErrorKind::Interrupted => {}
                Err(error) => return Err(error),
            }
        }
        Ok(Quantum::Over)
    }

    fn write_plain(&self, out: &mut Replies, most: usize) -> io::Result<usize> {
        let mut pieces = [IoSlice::new(b""); PIECES];
        let written = match out.pieces(most, &mut pieces) {
            1 => self.socket.try_write(&pieces[0]),
            count => self.socket.try_write_vectored(&pieces[..count]),
        };
        written.inspect(|bytes| out.advance(*bytes))
    }

    fn log_slow(&self, finished: &Finished, took: Duration) {
        let client = Sender::Client(self.client());
        self.counters.slow().batch(client, &finished.requests, &finished.waits, took);
    }

    fn slot(&self) -> MutexGuard<'_, Slot> {
        // No panic within a critical section can leave the slot half changed.
        self.slot.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl<C: Codec> Finish for ReplySide<C> {
    fn finish(&self, mut finished: Finished) {
        // A service answers one page of a dump at a time. The next one is asked for once the client
        // has read this one, so no dump takes more memory than a page.
        if let [Request::List(list)] = &finished.requests[..]
            && list.is_dump()
            && finished.complete
        {
            finished.rest.requests.extend(C::next_page(list, &mut finished.out).map(Request::List));
        }
        self.counters.failed(C::count_refusals(&finished.out));
        let quantum = match finished.complete {
            // The task writes large replies, because it can wait for its turn.
            true if finished.out.len() > QUANTUM_BYTES => Ok(Quantum::Over),
            true => self.write_quantum(&mut finished.out),
            false => Ok(Quantum::Done),
        };
        finished.complete &= quantum.is_ok();
        if finished.out.is_empty() && finished.out.text.capacity() > KEEP_BYTES {
            finished.out = BytesMut::with_capacity(INITIAL_BYTES).into();
        }
        let is_written = matches!(quantum, Ok(Quantum::Done));
        let left = !finished.complete || !is_written || !finished.rest.requests.is_empty();
        let unanswered = finished.rest.requests.len();
        let mut slot = self.slot();
        if let Some((requests, began)) = slot.began.take() {
            let took = began.elapsed();
            self.counters.answered(requests.saturating_sub(unanswered), took);
            if self.counters.slow().is_slow(took) {
                self.log_slow(&finished, took);
            }
        }
        // The requests are slices of the read buffer, which can only be used again without them.
        finished.requests.clear();
        slot.back = Some(finished);
        if slot.asleep && (slot.wanted || left) {
            slot.asleep = false;
            if let Some(waker) = &slot.waker {
                waker.wake_by_ref();
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use std::pin::pin;

    use tokio::net::{TcpListener, TcpStream};

    use super::*;

    #[tokio::test]
    async fn only_large_replies_wait_for_their_turn() {
        let listener = TcpListener::bind(("127.0.0.1", 0)).await.unwrap();
        let socket = TcpStream::connect(listener.local_addr().unwrap()).await.unwrap();
        socket.writable().await.unwrap();
        let client = socket.peer_addr().unwrap().into();
        let side = ReplySide::<crate::protocol::memcached::Memcached>::new(
            socket.into_split().1,
            client,
            None,
            Arc::default(),
        );
        let (large, mut cx) = (LargeRequests::new(1), Context::from_waker(Waker::noop()));
        let mut others = Vec::new();
        while let Poll::Ready(place) = pin!(large.to_write()).poll(&mut cx) {
            others.push(place);
        }
        for (bytes, is_written) in [(0, true), (SMALL_BYTES, true), (SMALL_BYTES + 1, false)] {
            let mut out = Replies::from(BytesMut::zeroed(bytes));
            let written = pin!(side.write_all(&mut out, 0, &large)).poll(&mut cx);
            assert_eq!(matches!(written, Poll::Ready(Ok(()))), is_written, "{bytes} bytes");
        }
    }
}

//! Keeps a `PUBLISH` from overtaking a `SUBSCRIBE` that arrived earlier on another connection but
//! is still unread in its socket. Reads of keys that are named like channels are held back in the
//! same way.
//!
//! Before such a request is sent, its connection performs a *sweep*. The sweep *marks* all
//! connections that may have unread input, and the request waits until they have released their
//! marks.

use std::collections::{BTreeMap, BTreeSet};
use std::future::poll_fn;
use std::os::fd::RawFd;
use std::pin::pin;
use std::sync::atomic::{AtomicU8, Ordering};
use std::sync::{Arc, Mutex};
use std::task::{Context, Poll, Waker, ready};
use std::time::Duration;

use base::os::sync::locked;
use mio::unix::SourceFd;
use mio::{Events, Interest, Token};
use tokio::sync::oneshot;

use super::LazyFuture;
use crate::handler::{Handler, RedisHandler};

/// One connection's role in the [sweeps](self) of its port.
pub(super) struct PublishOrder {
    pub(super) reader: Reader,
    others: LazyFuture<()>,
    /// Whether the next batch has already waited for the other connections.
    has_waited: bool,
}

impl PublishOrder {
    pub(super) fn new(reader: Reader) -> Self {
        PublishOrder { reader, others: LazyFuture(None), has_waited: false }
    }

    /// Returns whether the next batch must [wait](PublishOrder::await_others) first.
    #[inline]
    pub(super) fn must_wait(&self, handler: &Handler) -> bool {
        !self.has_waited && handler.redis().is_some_and(RedisHandler::follows_unread)
    }

    /// Waits until the other connections have read their pending input. This takes long only if a
    /// thread is stuck, in which case it gives up after the request time limit.
    #[inline(never)]
    pub(super) fn await_others(&mut self, cx: &mut Context<'_>, handler: &mut Handler) -> Poll<()> {
        if self.others.0.is_some() {
            ready!(self.others.resume(cx));
        } else if let Some(done) = self.reader.await_others() {
            let done = tokio::time::timeout(handler.connection().config.answer_within, done);
            ready!(self.others.poll(cx, || async { drop(done.await) }));
        }
        self.has_waited = true;
        handler.redis_mut().into_iter().for_each(RedisHandler::handle_others_read);
        Poll::Ready(())
    }

    /// Resets the state after the batch has been sent.
    #[inline]
    pub(super) fn handle_sent(&mut self) {
        self.others.0 = None;
        self.has_waited = false;
    }

    /// Returns whether other connections may be waiting for this one.
    #[inline]
    pub(super) fn is_awaited(&self) -> bool {
        self.reader.is_marked()
    }

    /// Releases the connections that are waiting for this one, unless it `will_read` and its socket
    /// has data.
    pub(super) fn release(&mut self, will_read: bool) {
        if will_read { self.reader.release_if_idle() } else { self.reader.release() }
    }
}

// Makes a publishing batch wait until the port has read everything that arrived before it.
//
// A `SUBSCRIBE` may still be in its socket, or even in the accept queue, when another thread reads
// a `PUBLISH` that was sent after it. The publisher therefore performs a *sweep*: it asks the
// kernel which sockets have new bytes, and *marks* their readers as well as those that are
// currently reading. A reader releases its mark once its subscriptions are registered as pending
// (`polls/channels/pending.rs`).
//
// **Invariants.**
//
// - A reader sets its `READING` flag before it reads, and a sweep asks the kernel before it checks
//   those flags. Any bytes are therefore found in one of the two places.
// - A reader holds a mark only while it is about to read, and never while it waits for its client.
// - The cost of a sweep is proportional to the activity since the previous one. Without sweeps, a
//   reader takes no lock.

/// The state flags of a reader. `READING`: it may have read bytes that it has not decoded.
/// `ACTIVE`: it is in the table's active set. `MARKED`: the table holds a mark for it.
const READING: u8 = 1;
const ACTIVE: u8 = 2;
const MARKED: u8 = 4;

const EVENTS_PER_CALL: usize = 256;

/// The sweeps whose marks have not all been released, by number. Each has a list of waiting
/// publishers, which continue once that sweep and all earlier ones have finished.
type OpenSweeps = Arc<Mutex<BTreeMap<u64, Vec<oneshot::Sender<()>>>>>;

/// A sweep in progress. Each mark is an `Arc` of this, so it is dropped when the last mark is
/// released.
struct Sweep {
    number: u64,
    open: OpenSweeps,
}

impl Drop for Sweep {
    fn drop(&mut self) {
        let mut open = locked(&self.open);
        let waiting = open.remove(&self.number).unwrap_or_default();
        // If an earlier sweep is still open, the publishers now wait for that one. Otherwise,
        // dropping their senders wakes them.
        if let Some((_, earlier)) = open.range_mut(..self.number).next_back() {
            earlier.extend(waiting);
        }
    }
}

/// The table's record of one [`Reader`].
struct Entry {
    state: Arc<AtomicU8>,
    waker: Waker,
    /// The oldest mark that the reader has not taken yet.
    mark: Option<Arc<Sweep>>,
}

/// The readers of a port.
#[derive(Default)]
struct Table {
    /// The poller for the readers' sockets, or `None` if the OS refused to create one.
    kernel: Option<(mio::Poll, Events)>,
    readers: BTreeMap<Token, Entry>,
    /// The readers that have started reading since the last sweep.
    active: BTreeSet<Token>,
    /// The last number assigned to a reader or a sweep.
    last_id: u64,
    open: OpenSweeps,
}

impl Table {
    /// Marks every reader other than `own` that may have undecoded bytes. Returns whether `own` has
    /// new bytes.
    fn sweep(&mut self, own: Token) -> bool {
        // Collect the readers whose sockets have received new bytes.
        let mut found = Vec::new();
        while let Some((poll, events)) = &mut self.kernel
            && poll.poll(events, Some(Duration::ZERO)).is_ok()
        {
            found.extend(events.iter().map(mio::event::Event::token));
            if events.iter().count() < EVENTS_PER_CALL {
                break;
            }
        }

        // Add the readers that are reading now, and remove all but `own` from the active set.
        self.active.retain(|token| {
            let Some(other) = self.readers.get(token).filter(|_| *token != own) else {
                return true;
            };
            if other.state.fetch_and(!ACTIVE, Ordering::SeqCst) & READING != 0 {
                found.push(*token);
            }
            false
        });

        // Mark and wake each of them. A reader that has not taken its previous mark needs no new
        // one, because publishers also wait for all earlier sweeps.
        let mut sweep = None;
        for token in found.iter().filter(|token| **token != own) {
            let Some(other) = self.readers.get_mut(token).filter(|it| it.mark.is_none()) else {
                continue;
            };
            other.mark = Some(Arc::clone(sweep.get_or_insert_with(|| {
                self.last_id += 1;
                locked(&self.open).insert(self.last_id, Vec::new());
                Arc::new(Sweep { number: self.last_id, open: Arc::clone(&self.open) })
            })));
            other.state.fetch_or(MARKED, Ordering::SeqCst);
            other.waker.wake_by_ref();
        }
        found.contains(&own)
    }
}

/// A task that reads a connection or accepts new ones, as seen by sweeps. Its sockets must stay
/// open while it is in use.
pub(crate) struct Reader {
    table: Arc<Mutex<Table>>,
    token: Token,
    sockets: Vec<RawFd>,
    state: Arc<AtomicU8>,
    mark: Option<Arc<Sweep>>,
}

impl Reader {
    /// Creates the first reader of a port, for the task that accepts on `sockets`.
    pub(crate) fn of_listeners(sockets: Vec<RawFd>) -> Self {
        let poll = mio::Poll::new().inspect_err(|error| {
            tracing::warn!(%error, "a PUBLISH may overtake a SUBSCRIBE that was not answered yet");
        });
        let kernel = poll.ok().map(|poll| (poll, Events::with_capacity(EVENTS_PER_CALL)));
        Reader::new(&Arc::new(Mutex::new(Table { kernel, ..Table::default() })), sockets, None)
    }

    /// Creates the reader for a connection that this reader has just accepted. It inherits this
    /// reader's mark.
    pub(crate) fn accepted(&self, socket: RawFd) -> Self {
        Reader::new(&self.table, vec![socket], Some(self))
    }

    fn new(shared: &Arc<Mutex<Table>>, sockets: Vec<RawFd>, parent: Option<&Reader>) -> Self {
        let mut table = locked(shared);
        table.last_id += 1;
        let token = Token(table.last_id as usize);
        let state = Arc::new(AtomicU8::new(READING | ACTIVE));
        let entry = Entry { state: Arc::clone(&state), waker: Waker::noop().clone(), mark: None };
        table.readers.insert(token, entry);
        table.active.insert(token);
        for ((poll, _), socket) in table.kernel.iter().cycle().zip(&sockets) {
            // If registration fails, sweeps find this reader only while it is reading.
            let _ = poll.registry().register(&mut SourceFd(socket), token, Interest::READABLE);
        }
        let mark = parent.and_then(|it| it.mark.clone().or(table.readers[&it.token].mark.clone()));
        Reader { table: Arc::clone(shared), token, sockets, state, mark }
    }

    /// Sets the waker that is woken when this reader is marked.
    pub(super) fn set_waker(&self, waker: &Waker) {
        if let Some(entry) = locked(&self.table).readers.get_mut(&self.token) {
            entry.waker.clone_from(waker);
        }
    }

    /// Announces that the task may be about to read.
    #[inline]
    pub(super) fn begin_reading(&mut self) {
        if self.state.fetch_or(READING | ACTIVE, Ordering::SeqCst) & (ACTIVE | MARKED) != ACTIVE {
            self.activate();
        }
    }

    /// Adds this reader to the table's active set, and takes any mark that a sweep has left for it.
    #[cold]
    fn activate(&mut self) {
        let mut table = locked(&self.table);
        table.active.insert(self.token);
        self.state.store(READING | ACTIVE, Ordering::SeqCst);
        let new = table.readers.get_mut(&self.token).and_then(|entry| entry.mark.take());
        self.mark = self.mark.take().or(new);
    }

    /// Announces that the task has decoded everything it read and is going to sleep.
    #[inline]
    pub(super) fn end_reading(&self) {
        self.state.fetch_and(!READING, Ordering::SeqCst);
    }

    /// Returns whether publishers may be waiting for this reader.
    #[inline]
    pub(super) fn is_marked(&self) -> bool {
        self.mark.is_some()
    }

    /// Releases the publishers that are waiting for this reader.
    pub(crate) fn release(&mut self) {
        self.mark = None;
    }

    /// Releases the waiting publishers unless this reader's socket has data. The runtime may not
    /// know of that data yet, but will wake the task soon.
    fn release_if_idle(&mut self) {
        let mut table = locked(&self.table);
        for ((poll, _), socket) in table.kernel.iter().cycle().zip(&self.sockets) {
            // Re-registering makes the kernel report the socket again if it is readable.
            let _ =
                poll.registry().reregister(&mut SourceFd(socket), self.token, Interest::READABLE);
        }
        if !table.sweep(self.token) {
            self.mark = None;
        }
    }

    /// Runs `future`, which does the reading on this reader's sockets, for example for a handshake.
    /// If `reads_at_once` is true, publishers wait until it has read the available data. Otherwise
    /// they are released as soon as it returns `Pending`.
    pub(crate) async fn run_reading<T>(
        &mut self,
        reads_at_once: bool,
        future: impl Future<Output = T>,
    ) -> T {
        let mut future = pin!(future);
        poll_fn(|cx| {
            self.set_waker(cx.waker());
            self.begin_reading();
            let result = future.as_mut().poll(cx);
            if result.is_pending() {
                match reads_at_once && self.is_marked() {
                    true => self.release_if_idle(),
                    false => self.release(),
                }
                self.end_reading();
            }
            result
        })
        .await
    }

    /// Performs a sweep. Returns a receiver that completes once the other readers have decoded
    /// everything that has arrived so far, or `None` if there is nothing to wait for.
    pub(super) fn await_others(&mut self) -> Option<oneshot::Receiver<()>> {
        self.release();
        let mut table = locked(&self.table);
        table.sweep(self.token);
        let mut open = locked(&table.open);
        let mut last = open.last_entry()?;
        let (sender, receiver) = oneshot::channel();
        last.get_mut().push(sender);
        Some(receiver)
    }
}

impl Drop for Reader {
    fn drop(&mut self) {
        let mut table = locked(&self.table);
        table.readers.remove(&self.token);
        table.active.remove(&self.token);
    }
}

#[cfg(test)]
mod tests {
    use std::io::{Read, Write};
    use std::os::fd::AsRawFd;
    use std::os::unix::net::UnixStream;

    use tokio::sync::oneshot::error::TryRecvError;

    use super::*;

    fn waits(receiver: &mut oneshot::Receiver<()>) -> bool {
        receiver.try_recv() == Err(TryRecvError::Empty)
    }

    #[test]
    fn a_sweep_finds_bytes_in_a_socket_and_in_a_reader_that_has_just_read_them() {
        let mut publisher = Reader::of_listeners(Vec::new());
        let (mut client, mut socket) = UnixStream::pair().unwrap();
        let mut reader = publisher.accepted(socket.as_raw_fd());
        reader.end_reading();
        publisher.end_reading();
        assert!(publisher.await_others().is_none());

        client.write_all(b"x").unwrap();
        let mut both = [(); 2].map(|()| publisher.await_others().unwrap());
        reader.begin_reading();
        reader.release_if_idle();
        assert!(both.iter_mut().all(waits));
        socket.read_exact(&mut [0]).unwrap();
        let mut later = publisher.await_others().unwrap();
        reader.release_if_idle();
        assert!(!both.iter_mut().any(waits) && waits(&mut later));
        drop(reader);
        assert!(!waits(&mut later));
    }

    #[test]
    fn a_new_connection_takes_over_the_mark_of_its_listener() {
        let mut listener = Reader::of_listeners(Vec::new());
        let (first, second) = UnixStream::pair().unwrap();
        let mut receiver = listener.accepted(first.as_raw_fd()).await_others().unwrap();
        let mut new = listener.accepted(second.as_raw_fd());
        listener.begin_reading();
        listener.release();
        assert!(waits(&mut receiver));
        new.release();
        assert!(!waits(&mut receiver));
    }
}

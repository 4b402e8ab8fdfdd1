//! The UDP socket underneath QUIC. It replaces quinn's own in order to save memory and system
//! calls. The table counts the system calls needed to answer one packet:
//!
//! | Step | quinn's socket | This socket |
//! | --- | --- | --- |
//! | Wait for the packet and read it | 2 | 2 |
//! | Read again and find nothing | 1 | 0, because the first read shows that the socket is empty |
//! | Send the reply | 1 | 1 |
//! | Wake up because the socket is writable | 1 | 0, unless the socket was full |

use std::future::Future;
use std::io::{self, IoSliceMut};
use std::net::{SocketAddr, UdpSocket};
use std::os::fd::{AsFd, OwnedFd};
use std::pin::Pin;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, PoisonError, RwLock, RwLockReadGuard};
use std::task::{Context, Poll, ready};
use std::time::Duration;

use quinn::udp::{BATCH_SIZE, RecvMeta, Transmit, UdpSocketState};
use quinn::{AsyncUdpSocket, UdpPoller};
use tokio::io::Interest;
use tokio::io::unix::AsyncFd;

use super::datagrams::Receivers;
use super::settings::MAX_PAYLOAD_BYTES;

/// The most that the kernel coalesces from one sender into a single read (GRO), which is the
/// maximum size of a UDP datagram. quinn would instead reserve space for 64 maximum-size packets,
/// which takes 11 MiB more per process.
const MAX_COALESCED_BYTES: usize = u16::MAX as usize;

/// The delay before retrying a send if the runtime cannot watch a full socket for writability.
const RETRY_AFTER: Duration = Duration::from_millis(1);

/// A UDP socket that is registered with the runtime only for readability.
#[derive(Debug)]
pub(crate) struct Socket {
    /// The socket, or `None` once it is closed.
    readable: RwLock<Option<AsyncFd<OwnedFd>>>,
    state: UdpSocketState,
    address: SocketAddr,
    /// Whether a send has failed with `WouldBlock` and its sender has not started waiting yet.
    is_full: AtomicBool,
    pub(crate) receivers: Arc<Receivers>,
}

impl Socket {
    /// Takes ownership of a bound socket. Must be called within a tokio runtime.
    pub(crate) fn new(socket: UdpSocket) -> io::Result<Self> {
        Ok(Socket {
            // This also makes the socket non-blocking.
            state: UdpSocketState::new((&socket).into())?,
            address: socket.local_addr()?,
            readable: RwLock::new(Some(register_fd(socket.into(), Interest::READABLE)?)),
            is_full: AtomicBool::new(false),
            receivers: Arc::default(),
        })
    }

    /// Releases the address, even if links still refer to this socket. All later packets are
    /// dropped.
    pub(crate) fn close(&self) {
        *self.readable.write().unwrap_or_else(PoisonError::into_inner) = None;
    }

    fn readable(&self) -> RwLockReadGuard<'_, Option<AsyncFd<OwnedFd>>> {
        self.readable.read().unwrap_or_else(PoisonError::into_inner)
    }

    /// Delivers the non-QUIC datagrams in `buffer`. QUIC sees the buffer only if it also contains
    /// other packets.
    fn take_datagrams(&self, buffer: &[u8], meta: &mut RecvMeta) {
        let packets = buffer[..meta.len].chunks(meta.stride.max(1));
        if packets.filter(|packet| !self.receivers.deliver(packet)).count() == 0 {
            meta.len = 0;
        }
    }
}

impl AsyncUdpSocket for Socket {
    fn create_io_poller(self: Arc<Self>) -> Pin<Box<dyn UdpPoller>> {
        Box::pin(Sender { socket: self, writable: None })
    }

    fn try_send(&self, transmit: &Transmit<'_>) -> io::Result<()> {
        let Some(socket) = &*self.readable() else { return Ok(()) };
        self.state.send(socket.into(), transmit).inspect_err(|error| {
            if error.kind() == io::ErrorKind::WouldBlock {
                self.is_full.store(true, Ordering::Relaxed);
            }
        })
    }

    fn poll_recv(
        &self,
        cx: &mut Context<'_>,
        buffers: &mut [IoSliceMut<'_>],
        meta: &mut [RecvMeta],
    ) -> Poll<io::Result<usize>> {
        loop {
            let open = self.readable();
            let Some(socket) = &*open else { return Poll::Pending };
            let mut readiness = ready!(socket.poll_read_ready(cx))?;
            match self.state.recv(socket.into(), buffers, meta) {
                Ok(count) => {
                    // A read that leaves a buffer unused has drained the socket. The next packet
                    // wakes this task again.
                    if count < buffers.len().min(BATCH_SIZE) {
                        readiness.clear_ready();
                    }
                    // Release the lock, because a receiver may reply immediately.
                    drop(open);
                    for (buffer, meta) in buffers.iter().zip(meta).take(count) {
                        self.take_datagrams(buffer, meta);
                    }
                    return Poll::Ready(Ok(count));
                }
                Err(error) if error.kind() == io::ErrorKind::WouldBlock => readiness.clear_ready(),
                // Ignore the error, which concerns only one packet. quinn would close all links
                // because of it.
                Err(error) => tracing::trace!(%error, "a packet cannot be read"),
            }
        }
    }

    fn local_addr(&self) -> io::Result<SocketAddr> {
        Ok(self.address)
    }

    fn may_fragment(&self) -> bool {
        self.state.may_fragment()
    }

    fn max_transmit_segments(&self) -> usize {
        self.state.max_gso_segments()
    }

    fn max_receive_segments(&self) -> usize {
        self.state.gro_segments().min(MAX_COALESCED_BYTES.div_ceil(MAX_PAYLOAD_BYTES.into()))
    }
}

/// Tells one link when it may send.
struct Sender {
    socket: Arc<Socket>,
    /// Completes when the full socket becomes writable again.
    writable: Option<Pin<Box<dyn Future<Output = ()> + Send + Sync>>>,
}

impl UdpPoller for Sender {
    fn poll_writable(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        // A link polls right after its send has failed with `WouldBlock`.
        if self.writable.is_none() && self.socket.is_full.swap(false, Ordering::Relaxed) {
            let copy = self.socket.readable().as_ref().map(|it| it.as_fd().try_clone_to_owned());
            if let Some(copy) = copy {
                self.writable = Some(Box::pin(until_writable(copy)));
            }
        }
        if let Some(writable) = &mut self.writable {
            ready!(writable.as_mut().poll(cx));
            self.writable = None;
        }
        Poll::Ready(Ok(()))
    }
}

impl std::fmt::Debug for Sender {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Sender").field("waits", &self.writable.is_some()).finish_non_exhaustive()
    }
}

/// Waits until a socket is writable. `copy` is a duplicate of its descriptor, because the runtime
/// can register each descriptor only once. A process that has run out of descriptors sleeps briefly
/// instead.
async fn until_writable(copy: io::Result<OwnedFd>) {
    match copy.and_then(|copy| register_fd(copy, Interest::WRITABLE)) {
        Ok(copy) if copy.writable().await.is_ok() => {}
        _ => tokio::time::sleep(RETRY_AFTER).await,
    }
}

fn register_fd(socket: OwnedFd, interest: Interest) -> io::Result<AsyncFd<OwnedFd>> {
    // tokio warns against descriptors that are closed or replaced while registered, which cannot
    // happen to an owned descriptor that is only borrowed. The replacement API is `unsafe`, which
    // this project forbids.
    #[allow(deprecated)]
    AsyncFd::with_interest(socket, interest)
}

#[cfg(test)]
mod tests {
    use std::future::poll_fn;
    use std::os::unix::net::UnixDatagram;

    use super::*;

    fn bound() -> Arc<Socket> {
        Arc::new(Socket::new(UdpSocket::bind("127.0.0.1:0").unwrap()).unwrap())
    }

    fn packet<'a>(to: &Socket, contents: &'a [u8]) -> Transmit<'a> {
        Transmit { destination: to.address, ecn: None, contents, segment_size: None, src_ip: None }
    }

    /// Reads once, into buffers of the size that quinn allocates.
    async fn read(socket: &Socket) -> Vec<u8> {
        let each = socket.max_receive_segments() * usize::from(MAX_PAYLOAD_BYTES);
        let mut memory = vec![0; each * BATCH_SIZE];
        let mut buffers: Vec<_> = memory.chunks_mut(each).map(IoSliceMut::new).collect();
        let mut meta = [RecvMeta::default(); BATCH_SIZE];
        let count = poll_fn(|cx| socket.poll_recv(cx, &mut buffers, &mut meta)).await.unwrap();
        let filled = buffers.iter().zip(&meta).take(count);
        filled.flat_map(|(buffer, meta)| buffer[..meta.len].to_vec()).collect()
    }

    async fn expect(socket: &Socket, sent: &[u8]) {
        let mut received = Vec::new();
        while received.len() < sent.len() {
            let more = tokio::time::timeout(Duration::from_secs(30), read(socket)).await;
            received.extend(more.expect("no packet stays in the socket"));
        }
        assert!(received == sent);
    }

    #[tokio::test]
    async fn all_packets_are_read_whether_they_fill_the_buffers_or_not() {
        let from = bound();
        let to = bound();
        for count in [1, BATCH_SIZE - 1, BATCH_SIZE, BATCH_SIZE + 1, 2 * BATCH_SIZE, 1] {
            let sent: Vec<u8> = (0..count as u8).collect();
            sent.chunks(1).for_each(|byte| from.try_send(&packet(&to, byte)).unwrap());
            expect(&to, &sent).await;
        }
    }

    #[tokio::test]
    async fn coalesced_packets_are_not_truncated() {
        let from = bound();
        let to = bound();
        let size = 1300;
        let count = from.max_transmit_segments().min(65_507 / size);
        let sent: Vec<u8> = (0..count * size).map(|at| (at / size) as u8).collect();
        let segment_size = (count > 1).then_some(size);
        from.try_send(&Transmit { segment_size, ..packet(&to, &sent) }).unwrap();
        expect(&to, &sent).await;
    }

    /// A loopback UDP socket never fills up, so a Unix socket stands in for a full one.
    #[tokio::test]
    async fn a_link_waits_while_the_socket_is_full_and_only_then() {
        let (ours, peer) = UnixDatagram::pair().unwrap();
        ours.set_nonblocking(true).unwrap();
        let sent =
            std::iter::repeat_with(|| ours.send(&[0; 1200])).take_while(Result::is_ok).count();
        let readable = RwLock::new(Some(register_fd(ours.into(), Interest::READABLE).unwrap()));
        let socket = Arc::new(Socket { readable, ..Arc::into_inner(bound()).unwrap() });
        let mut link = Arc::clone(&socket).create_io_poller();
        let mut may_send = async || poll_fn(|cx| link.as_mut().poll_writable(cx)).await.unwrap();
        may_send().await;

        socket.is_full.store(true, Ordering::Relaxed);
        assert!(tokio::time::timeout(10 * RETRY_AFTER, may_send()).await.is_err());
        (0..sent).for_each(|_| assert_eq!(peer.recv(&mut [0; 1200]).unwrap(), 1200));
        may_send().await;
    }

    #[tokio::test(start_paused = true)]
    async fn without_a_free_descriptor_a_link_tries_again_after_a_pause() {
        let began = tokio::time::Instant::now();
        until_writable(Err(io::Error::other("too many open files"))).await;
        assert!(began.elapsed() >= RETRY_AFTER);
    }
}

//! A link: an authenticated QUIC connection to one peer, which carries frames in [`Lane`]s (one
//! stream for each class of traffic).
//!
//! Sending only appends to the lane's queue, which the link's writer task passes to QUIC. A second
//! task reads all lanes and delivers their frames to a [`Receive`]. The exception is
//! [`Link::send_unreliably`], which may bypass both tasks by sending a datagram.

use std::fmt;
use std::future::poll_fn;
use std::net::SocketAddr;
use std::sync::atomic::{AtomicU8, Ordering};
use std::sync::{Arc, Mutex, OnceLock, Weak};
use std::task::{Context, Poll, Waker};
use std::time::Duration;

use base::os::sync::locked;
use bytes::{Buf, BytesMut};
use model::limits::MAX_FRAME_BYTES;
use quinn::{Connection, ConnectionError, RecvStream, SendStream, VarInt};

use super::datagrams::{self, Cipher};
use super::error::SendError;
use super::lanes::{LANES, Lane, Outgoing};
use super::read::{self, LaneError, Receive};
use super::settings::LINK_IDLE_TIMEOUT;
use super::socket::Socket;

/// The code for a normal close. Close codes are meant for the peer's program, and the reason text
/// for people.
pub(crate) const CODE_CLOSED: VarInt = VarInt::from_u32(0);
/// The peers have no protocol version in common.
pub(crate) const CODE_VERSION: VarInt = VarInt::from_u32(1);
/// The peer violated the protocol.
pub(crate) const CODE_PROTOCOL_VIOLATION: VarInt = VarInt::from_u32(2);
/// Another handshake of the same dial attempt completed first.
pub(crate) const CODE_SUPERSEDED: VarInt = VarInt::from_u32(3);
/// The peer is not allowed to participate under the identity that it claims.
pub(crate) const CODE_REJECTED: VarInt = VarInt::from_u32(4);

/// The maximum frame size for [`Link::send_unreliably`].
pub const MAX_DATAGRAM_BYTES: usize = 1024;

/// Measurements of a link's network path, counted since the link was established.
#[derive(Clone, Copy, Default, Debug)]
pub struct PathStats {
    /// The smoothed round trip time.
    pub round_trip: Duration,
    /// The minimum round trip time so far.
    pub best_round_trip: Duration,
    /// The number of packets sent.
    pub sent: u64,
    /// The number of packets lost.
    pub lost: u64,
}

/// The UDP datagrams of a link, including acknowledgements and keep-alive packets.
#[derive(Clone, Copy, Default, Debug)]
pub struct Traffic {
    /// The number sent to the peer.
    pub sent: u64,
    /// The number received from the peer.
    pub received: u64,
}

/// An authenticated connection to a peer. It is cheap to clone.
///
/// A started link stays open until either side closes it. A link that was never started is closed
/// when its last clone is dropped.
#[derive(Clone)]
pub struct Link(Arc<Handle>);

struct Handle(Arc<Inner>);

impl Drop for Handle {
    fn drop(&mut self) {
        self.0.close(CODE_CLOSED, "dropped");
    }
}

/// The state that the link's own tasks share with its handles.
pub(crate) struct Inner {
    connection: Connection,
    remote: SocketAddr,
    /// Weak, because a handle of a closed link must not keep the port bound.
    socket: Weak<Socket>,
    /// The datagram sender, created once with the link. It is dropped when the link closes, or if
    /// the peer does not accept datagrams.
    datagrams: Mutex<Option<datagrams::Sender>>,
    lanes: [Mutex<Outgoing>; LANES],
    /// Wakes the writer task. Set when that task first runs.
    writer: OnceLock<Waker>,
    /// The peer's control stream, held from the end of its hello until the link is started.
    control: Mutex<Option<RecvStream>>,
    /// A bit set of the lanes that the peer has opened.
    opened: AtomicU8,
    /// The reason why this side closed the link.
    reason: OnceLock<String>,
}

impl Link {
    /// Creates the link and sends the hello. Must be called within a tokio runtime.
    pub(crate) fn new(
        connection: Connection,
        socket: Weak<Socket>,
        streams: [SendStream; LANES],
        hello: &[u8],
    ) -> Self {
        let mut lanes = Lane::ALL.into_iter();
        let lanes = streams.map(|stream| {
            Mutex::new(Outgoing::new(lanes.next().expect("as many lanes as streams"), stream))
        });
        let inner = Arc::new(Inner {
            remote: connection.remote_address(),
            datagrams: Mutex::new(datagrams::Sender::new(&connection, socket.clone())),
            connection,
            socket,
            lanes,
            writer: OnceLock::new(),
            control: Mutex::new(None),
            opened: AtomicU8::new(1 << Lane::Control.index()),
            reason: OnceLock::new(),
        });
        let link = Self(Arc::new(Handle(inner.clone())));
        // A new link accepts any frame. If the link is already closed, the reader will detect it.
        let _ = link.send(Lane::Control, hello);
        tokio::spawn(write_task(inner));
        link
    }

    /// Starts delivering frames to `receive`, including any that arrived earlier. Only the first
    /// call has an effect. Must be called within a tokio runtime.
    pub fn start(&self, receive: Arc<dyn Receive>) {
        let Some(control) = locked(&self.0.0.control).take() else {
            return;
        };
        tokio::spawn(read_task(self.clone(), control, receive));
    }

    /// Queues a frame. Never blocks.
    ///
    /// # Errors
    /// Returns a [`SendError`] if the frame cannot be queued, in which case no part of it is sent.
    pub fn send(&self, lane: Lane, frame: &[u8]) -> Result<(), SendError> {
        self.send_with(lane, |out| out.extend_from_slice(frame))
    }

    /// Queues a frame that is encoded directly into the lane's buffer. Never blocks. `encode` must
    /// only append, because the buffer may already contain other frames.
    ///
    /// The frame is sent when the link's writer task next runs, together with all other frames
    /// queued by then.
    ///
    /// # Errors
    /// Returns a [`SendError`] if the frame cannot be queued, in which case no part of it is sent.
    pub fn send_with(
        &self,
        lane: Lane,
        encode: impl FnOnce(&mut BytesMut),
    ) -> Result<(), SendError> {
        let was_idle = locked(&self.0.0.lanes[lane.index()]).append(encode)?;
        self.wake_writer_if_idle(was_idle);
        Ok(())
    }

    /// Queues a frame without copying its large chunks, provided that [`Buf::copy_to_bytes`] shares
    /// them. Never blocks.
    ///
    /// # Errors
    /// Returns a [`SendError`] if the frame cannot be queued, in which case no part of it is sent.
    pub fn send_shared(&self, lane: Lane, frame: impl Buf) -> Result<(), SendError> {
        let was_idle = locked(&self.0.0.lanes[lane.index()]).append_shared(frame)?;
        self.wake_writer_if_idle(was_idle);
        Ok(())
    }

    /// Like [`Link::send_shared`], but the frame may exceed [`MAX_FRAME_BYTES`].
    ///
    /// `lane` is used only for a frame within that limit. A longer frame is sent in pieces on
    /// [`Lane::Snapshot`], so it has lower priority than all other traffic. The peer reassembles
    /// the pieces and delivers the result as a frame of [`Lane::Request`].
    ///
    /// # Errors
    /// Returns a [`SendError`] if the frame cannot be queued, in which case no part of it is sent.
    pub fn send_long(&self, lane: Lane, frame: impl Buf + Send + 'static) -> Result<(), SendError> {
        if frame.remaining() <= MAX_FRAME_BYTES {
            return self.send_shared(lane, frame);
        }
        locked(&self.0.0.lanes[Lane::Snapshot.index()]).push_long(Box::new(frame))?;
        self.wake_writer_if_idle(true);
        Ok(())
    }

    /// Sends a frame of at most [`MAX_DATAGRAM_BYTES`] that may be lost or overtake other frames.
    /// Never blocks.
    ///
    /// When such frames follow each other closely, they are sent as datagrams, which is much faster
    /// than `lane`, and they arrive as frames of [`Lane::Urgent`]. The caller must use replies or a
    /// timer to limit how many it sends.
    ///
    /// # Errors
    /// Returns a [`SendError`] if the frame cannot be queued, in which case no part of it is sent.
    pub fn send_unreliably(
        &self,
        lane: Lane,
        encode: impl Fn(&mut BytesMut),
    ) -> Result<(), SendError> {
        let Inner { connection, datagrams, .. } = self.inner();
        if locked(datagrams).as_mut().is_some_and(|sender| sender.send(connection, &encode)) {
            return Ok(());
        }
        self.send_with(lane, encode)
    }

    fn wake_writer_if_idle(&self, was_idle: bool) {
        // If the queue was not empty, the writer is already awake or QUIC will wake it. If the
        // writer has not run yet, it checks all lanes when it does.
        if was_idle && let Some(writer) = self.0.0.writer.get() {
            writer.wake_by_ref();
        }
    }

    /// Returns the peer's address.
    #[must_use]
    pub fn remote(&self) -> SocketAddr {
        self.0.0.remote
    }

    /// Closes the link immediately. Frames that are queued or in flight may be lost. Both sides
    /// receive `reason` in [`Receive::closed`].
    pub fn close(&self, reason: &str) {
        self.0.0.close(CODE_CLOSED, reason);
    }

    /// Closes the link and rejects the peer permanently. The peer must shut down with `reason` (see
    /// [`Link::is_rejected`]).
    pub fn reject_peer(&self, reason: &str) {
        self.0.0.close(CODE_REJECTED, reason);
    }

    /// Returns whether the peer closed the link with [`Link::reject_peer`].
    #[must_use]
    pub fn is_rejected(&self) -> bool {
        let reason = self.0.0.connection.close_reason();
        matches!(reason, Some(ConnectionError::ApplicationClosed(close))
            if close.error_code == CODE_REJECTED)
    }

    /// Waits until the link is closed, and returns the reason.
    pub async fn closed(&self) -> String {
        let inner = &*self.0.0;
        let error = inner.connection.closed().await;
        inner.close_reason(&error)
    }

    /// Returns whether the link is closed.
    #[must_use]
    pub fn is_closed(&self) -> bool {
        self.0.0.connection.close_reason().is_some()
    }

    /// Returns the number of bytes sent on this link, including QUIC's overhead and excluding bytes
    /// known to be lost.
    #[must_use]
    pub fn bytes_sent(&self) -> u64 {
        let stats = self.0.0.connection.stats();
        stats.udp_tx.bytes.saturating_sub(stats.path.lost_bytes)
    }

    /// Returns how many UDP datagrams have been sent and received on this link.
    #[must_use]
    pub fn traffic(&self) -> Traffic {
        let stats = self.0.0.connection.stats();
        Traffic { sent: stats.udp_tx.datagrams, received: stats.udp_rx.datagrams }
    }

    /// Returns the measurements of the network path to the peer.
    #[must_use]
    pub fn path(&self) -> PathStats {
        let path = self.0.0.connection.stats().path;
        PathStats {
            round_trip: path.rtt,
            best_round_trip: path.min_rtt,
            sent: path.sent_packets,
            lost: path.lost_packets,
        }
    }

    pub(crate) fn inner(&self) -> &Inner {
        &self.0.0
    }
}

impl fmt::Debug for Link {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "Link({}, {})", self.remote(), if self.is_closed() { "closed" } else { "open" })
    }
}

impl Inner {
    pub(crate) fn connection(&self) -> &Connection {
        &self.connection
    }

    /// Stores the peer's control stream for [`Link::start`].
    pub(crate) fn keep_control(&self, stream: RecvStream) {
        *locked(&self.control) = Some(stream);
    }

    /// Records that the peer has opened a stream for `lane`, and returns whether it is the first.
    fn mark_opened(&self, lane: Lane) -> bool {
        let bit = 1 << lane.index();
        self.opened.fetch_or(bit, Ordering::Relaxed) & bit == 0
    }

    /// Closes the connection. As in QUIC, only the first close has an effect.
    pub(crate) fn close(&self, code: VarInt, reason: &str) {
        if self.connection.close_reason().is_none() {
            let reason = self.reason.get_or_init(|| reason.to_owned());
            self.connection.close(code, reason.as_bytes());
            self.stop_sending();
        }
    }

    fn stop_sending(&self) {
        locked(&self.datagrams).take();
        for lane in &self.lanes {
            locked(lane).close();
        }
    }

    fn close_reason(&self, error: &ConnectionError) -> String {
        match error {
            ConnectionError::LocallyClosed => {
                self.reason.get().cloned().unwrap_or_else(|| "this process ends".to_owned())
            }
            other => describe_close(other),
        }
    }

    /// Writes the waiting frames of all lanes, most urgent first.
    fn flush(&self, cx: &mut Context<'_>) {
        use Lane::{Bulk, Control, Large, Request, Snapshot, Urgent};
        for lane in [Urgent, Control, Request, Large, Bulk, Snapshot] {
            locked(&self.lanes[lane.index()]).flush(cx);
        }
    }
}

impl datagrams::Owner for Inner {
    fn sender(&self) -> &Mutex<Option<datagrams::Sender>> {
        &self.datagrams
    }

    fn end(&self, reason: &str) {
        self.close(CODE_CLOSED, reason);
    }
}

/// Returns a human-readable reason for the end of a link.
pub(crate) fn describe_close(error: &ConnectionError) -> String {
    match error {
        ConnectionError::ApplicationClosed(close) => {
            String::from_utf8_lossy(&close.reason).into_owned()
        }
        ConnectionError::TimedOut => {
            format!("nothing heard for {} ms or more", LINK_IDLE_TIMEOUT.as_millis())
        }
        // A reset does not say why it was sent. A restart is the usual cause. A reset also results
        // if one side closed the link but could not send its close packet, because its congestion
        // window was full.
        ConnectionError::Reset => "the peer no longer knows the link: it was restarted".to_owned(),
        other => other.to_string(),
    }
}

/// The writer task, which passes the lanes' queues to QUIC.
///
/// The alternative would be to write directly in `send`. Measurements show that this task is just
/// as fast for a single frame, because QUIC's own task must run in both cases. When several frames
/// are queued together, this task combines them into one write, which uses 10% less CPU time.
async fn write_task(inner: Arc<Inner>) {
    let closed = inner.connection.clone();
    let mut closed = std::pin::pin!(closed.closed());
    poll_fn(|cx| {
        // The waker stays the same for the lifetime of the task.
        inner.writer.get_or_init(|| cx.waker().clone());
        if closed.as_mut().poll(cx).is_ready() {
            return Poll::Ready(());
        }
        inner.flush(cx);
        Poll::Pending
    })
    .await;
    inner.stop_sending();
}

/// The task that delivers incoming frames. One task reads all lanes, so `closed` is called after
/// the last frame of each.
async fn read_task(link: Link, mut control: RecvStream, receive: Arc<dyn Receive>) {
    let inner = link.inner();
    let checked = |end: Result<(), LaneError>| {
        if let Err(LaneError::ProtocolViolation(reason)) = end {
            tracing::warn!(remote = %inner.remote, reason, "link closed: the peer violated the protocol");
            inner.close(CODE_PROTOCOL_VIOLATION, &reason);
        }
    };

    // Register for the peer's datagrams for as long as the lanes are being read.
    let receivers = inner.socket.upgrade().map(|socket| Arc::clone(&socket.receivers));
    let cipher = Cipher::derive(&inner.connection, !inner.connection.side());
    let receiving = receivers
        .as_ref()
        .zip(cipher)
        .map(|(all, it)| all.add(it, link.0.0.clone(), receive.clone()));

    // The control lane is already open. The other five are read as the peer opens them.
    tokio::join!(
        async { checked(read::frames(Lane::Control, &mut control, &*receive).await) },
        async { checked(next_lane(inner, &*receive).await) },
        async { checked(next_lane(inner, &*receive).await) },
        async { checked(next_lane(inner, &*receive).await) },
        async { checked(next_lane(inner, &*receive).await) },
        async { checked(next_lane(inner, &*receive).await) },
    );
    drop(receiving);
    receive.closed(link.closed().await);
}

/// Accepts the next lane that the peer opens, and delivers its frames.
async fn next_lane(inner: &Inner, receive: &dyn Receive) -> Result<(), LaneError> {
    let Ok(mut stream) = inner.connection().accept_uni().await else {
        return Err(LaneError::Lost);
    };
    let lane = read::lane(&mut stream).await?;
    if !inner.mark_opened(lane) {
        return Err(LaneError::ProtocolViolation(format!("a second stream for lane {lane:?}")));
    }
    read::frames(lane, &mut stream, receive).await
}

//! The six lanes of a link, and their send queues. A *link* is a QUIC connection between two nodes,
//! and a *lane* is its stream for one class of traffic.

use std::collections::VecDeque;
use std::pin::{Pin, pin};
use std::task::{Context, Poll};

use bytes::{Buf, BufMut as _, Bytes, BytesMut};
use model::limits::{MAX_FRAME_BYTES, MAX_LANE_QUEUE_BYTES, MIN_SHARED_VALUE_BYTES};
use quinn::{SendStream, WriteError};

use super::error::SendError;
use super::long_frames;

/// The number of lanes.
pub(crate) const LANES: usize = 6;

/// The traffic class of a frame. Each lane is a separate QUIC stream in each direction, so urgent
/// frames never queue behind large ones.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Lane {
    /// The hello, and the JSON messages between servers and load balancers.
    Control,
    /// Votes, heartbeats, acknowledgements and read indexes.
    Urgent,
    /// Log entries.
    Bulk,
    /// Forwarded client requests and their replies.
    Request,
    /// Large replies, interleaved packet by packet with [`Lane::Request`]. A load balancer also
    /// uses this lane for reads that may be sent as lossy datagrams.
    Large,
    /// Snapshot chunks and pieces of long frames. All other lanes take priority.
    Snapshot,
}

impl Lane {
    /// All lanes, in the order in which their streams are opened. `Control` comes first, because it
    /// carries the hello.
    pub const ALL: [Self; LANES] =
        [Self::Control, Self::Urgent, Self::Bulk, Self::Request, Self::Large, Self::Snapshot];

    /// Returns the lane's position in [`Lane::ALL`].
    pub(crate) fn index(self) -> usize {
        self as usize
    }

    /// Returns the byte that starts the lane's stream.
    pub(crate) fn tag(self) -> u8 {
        match self {
            Self::Control => b'C',
            Self::Urgent => b'U',
            Self::Bulk => b'B',
            Self::Request => b'R',
            Self::Large => b'L',
            Self::Snapshot => b'S',
        }
    }

    /// Returns the lane whose stream starts with `tag`.
    pub(crate) fn from_tag(tag: u8) -> Option<Self> {
        Self::ALL.into_iter().find(|lane| lane.tag() == tag)
    }

    /// Returns the lane's priority. If several lanes have data, the highest value is sent first.
    pub(crate) fn priority(self) -> i32 {
        match self {
            Self::Urgent => 3,
            Self::Control => 2,
            Self::Request | Self::Large => 1,
            Self::Bulk => 0,
            Self::Snapshot => -1,
        }
    }
}

/// The size of a frame's header, which holds the frame's length.
pub(crate) const HEADER_BYTES: usize = 4;

/// A queue that has grown beyond this size frees its memory once it is empty.
const MAX_RETAINED_BYTES: usize = 256 * 1024;

/// Replaces `MAX_RETAINED_BYTES` while frames are large, because allocating memory from the OS
/// takes longer than filling it.
const MAX_RETAINED_LARGE_BYTES: usize = 8 * 1024 * 1024;

/// The send queue of one lane's stream. It holds the frames queued since the writer last ran and,
/// if the peer is slow, those that QUIC has not accepted yet.
#[derive(Debug)]
pub(crate) struct Outgoing {
    stream: SendStream,
    /// The front of the queue, if it contains shared buffers. `part_bytes` is their total size.
    parts: VecDeque<Bytes>,
    part_bytes: usize,
    /// The rest of the queue, after `parts`.
    queue: BytesMut,
    long: long_frames::Queue,
    closed: bool,
}

impl Outgoing {
    pub(crate) fn new(lane: Lane, stream: SendStream) -> Self {
        // This fails only for a finished stream, and this one is new.
        let _ = stream.set_priority(lane.priority());
        let queue = BytesMut::from(&[lane.tag()][..]);
        Self {
            stream,
            parts: VecDeque::new(),
            part_bytes: 0,
            queue,
            long: long_frames::Queue::default(),
            closed: false,
        }
    }

    fn len(&self) -> usize {
        self.part_bytes + self.queue.len()
    }

    /// Appends a frame. Returns whether the queue was empty before, in which case the caller must
    /// wake the writer.
    pub(crate) fn append(&mut self, encode: impl FnOnce(&mut BytesMut)) -> Result<bool, SendError> {
        if self.closed {
            return Err(SendError::Closed);
        }
        let start = self.queue.len();
        if self.len() >= MAX_LANE_QUEUE_BYTES {
            return Err(SendError::Full);
        }

        // The length is only known after encoding, so reserve the header and fill it in at the end.
        self.queue.extend_from_slice(&[0; HEADER_BYTES]);
        let body = start + HEADER_BYTES;
        encode(&mut self.queue);
        assert!(self.queue.len() >= body, "an encoder may only append");
        let bytes = self.queue.len() - body;
        if bytes > MAX_FRAME_BYTES {
            self.queue.truncate(start);
            return Err(SendError::TooLong { bytes });
        }
        // An empty queue accepts any frame, because this limit exceeds the maximum frame size.
        if self.len() > MAX_LANE_QUEUE_BYTES {
            self.queue.truncate(start);
            return Err(SendError::Full);
        }
        let length = u32::try_from(bytes).expect("MAX_FRAME_BYTES fits in a u32");
        self.queue[start..body].copy_from_slice(&length.to_le_bytes());
        Ok(start == 0 && self.parts.is_empty())
    }

    /// Like [`Outgoing::append`], but shares the large chunks of `frame` instead of copying them.
    pub(crate) fn append_shared(&mut self, mut frame: impl Buf) -> Result<bool, SendError> {
        let before = self.len();
        let bytes = frame.remaining();
        if self.closed {
            return Err(SendError::Closed);
        } else if bytes > MAX_FRAME_BYTES {
            return Err(SendError::TooLong { bytes });
        } else if before + HEADER_BYTES + bytes > MAX_LANE_QUEUE_BYTES {
            return Err(SendError::Full);
        }
        self.queue.put_u32_le(u32::try_from(bytes).expect("MAX_FRAME_BYTES fits in a u32"));
        while let length @ 1.. = frame.chunk().len() {
            let is_shared = length >= MIN_SHARED_VALUE_BYTES;
            // Split off a long queue, because a single buffer would be copied every time it grows.
            if is_shared || self.queue.len() >= MAX_RETAINED_BYTES {
                let copied = self.queue.split().freeze();
                self.add_part(copied);
            }
            match is_shared {
                true => self.add_part(frame.copy_to_bytes(length)),
                false => self.queue.put((&mut frame).take(length)),
            }
        }
        Ok(before == 0)
    }

    /// Queues a long frame, which is sent in pieces. The caller must wake the writer.
    pub(crate) fn push_long(&mut self, frame: Box<dyn Buf + Send>) -> Result<(), SendError> {
        if self.closed { Err(SendError::Closed) } else { self.long.push(frame) }
    }

    fn add_part(&mut self, part: Bytes) {
        if !part.is_empty() {
            self.part_bytes += part.len();
            self.parts.push_back(part);
        }
    }

    /// Writes as much as QUIC accepts. If data remains, QUIC wakes `cx` once it accepts more. A
    /// write error means that the link is closed, which also ends the writer task.
    pub(crate) fn flush(&mut self, cx: &mut Context<'_>) {
        self.write(cx);
        if !self.long.is_empty() && self.len() == 0 {
            self.long.write_next_piece(&mut self.queue);
            // Yield between pieces so that other tasks can run.
            cx.waker().wake_by_ref();
        }
    }

    /// Writes `parts` and then `queue` to the stream, and frees an oversized buffer afterwards.
    #[inline]
    fn write(&mut self, cx: &mut Context<'_>) {
        while !self.parts.is_empty() {
            let written = pin!(self.stream.write_chunks(self.parts.as_mut_slices().0)).poll(cx);
            match written {
                Poll::Pending => return,
                Poll::Ready(Ok(taken)) => {
                    self.parts.drain(..taken.chunks);
                    self.part_bytes -= taken.bytes;
                }
                Poll::Ready(Err(error)) => return self.fail(&error),
            }
        }
        let kept = match self.queue.len() {
            0 => return,
            1..MAX_RETAINED_BYTES => MAX_RETAINED_BYTES,
            _ => MAX_RETAINED_LARGE_BYTES,
        };
        while !self.queue.is_empty() {
            match Pin::new(&mut self.stream).poll_write(cx, &self.queue) {
                Poll::Pending => return,
                Poll::Ready(Ok(taken)) if taken == self.queue.len() => self.queue.clear(),
                Poll::Ready(Ok(taken)) => self.queue.advance(taken),
                Poll::Ready(Err(error)) => return self.fail(&error),
            }
        }
        if self.queue.capacity() > kept {
            self.queue = BytesMut::new();
        }
    }

    fn fail(&mut self, error: &WriteError) {
        // Between peers of the same version, only `ConnectionLost` occurs. A stopped stream is
        // treated like a lost link.
        if !matches!(error, WriteError::ConnectionLost(_)) {
            tracing::debug!(%error, "a lane was stopped by the peer");
        }
        self.close();
    }

    /// Rejects all further frames and drops the queued ones.
    pub(crate) fn close(&mut self) {
        self.closed = true;
        (self.parts, self.part_bytes, self.queue, self.long) = Default::default();
    }
}

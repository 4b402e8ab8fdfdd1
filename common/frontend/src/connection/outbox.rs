//! The queue of output that has not been written to a client's socket yet.
//!
//! The queue may contain *fences*. A fence is a placeholder for cache invalidations that are not
//! known yet, and holds back all output after it.

use std::collections::VecDeque;
use std::time::Duration;

use bytes::{Buf, BufMut, BytesMut};
use protocol::Replies;

use crate::config::{INITIAL_BYTES, QUANTUM_BYTES, SMALL_BUFFER_BYTES};
use crate::polls::Unacked;
use crate::polls::channels::Mail;
use crate::polls::tracking::Fence;

/// Messages of at least this size are shared. Shorter ones are copied.
const MIN_SHARED_BYTES: usize = 1024;

/// The time allowed for a round trip to the client. See [`Outbox::probe`].
const PROBE_TIMEOUT: Duration = Duration::from_millis(100);

/// The result of one round of writing.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum WriteProgress {
    /// All of the given replies were written.
    All,
    /// Some output remains, but the connection must yield to other clients.
    Part,
    /// The socket's buffer is full.
    Blocked,
}

/// A queue of complete replies. It is independent of requests, so unsolicited messages can be
/// inserted between two batches.
#[derive(Default)]
pub(crate) struct Outbox {
    chunks: VecDeque<Chunk>,
    total: Size,
    /// The size of the most recently added replies.
    newest_bytes: usize,
    /// Whether the last write found the socket full.
    pub(crate) is_blocked: bool,
    /// When the first chunk reached the front of the queue.
    pub(crate) since: Duration,
    /// When the socket last accepted data.
    pub(crate) written_at: Duration,
    probe: Probe,
    /// The number of chunks that are fences.
    fences: usize,
    /// The number of fences that precede the last reply.
    pub(crate) fences_before_reply: usize,
    /// The number of chunks that have the only copy of popped elements.
    only_copies: usize,
}

/// The progress of [`Outbox::probe`].
#[derive(Clone, Copy, Default)]
enum Probe {
    #[default]
    Unsent,
    /// The first byte of the reply is queued as a chunk of its own.
    Queued,
    /// The first byte has been written, and the rest is held back until this time.
    WaitsUntil(Duration),
    Over,
}

#[derive(Default)]
struct Chunk {
    replies: Replies,
    size: Size,
    /// The total size of the values that the keystore had replaced before these replies were
    /// produced. See `Outbox::held_bytes`.
    replaced: u64,
    /// The blocking pop whose reply ends this chunk. Nothing is appended after that reply, so the
    /// client cannot have received it until the entire chunk is written.
    unacked: Option<Unacked>,
    /// Set if this chunk is a placeholder for invalidations. Nothing after it is written until they
    /// are known.
    fence: Option<Fence>,
    /// Whether these replies contain popped elements that cannot be requeued.
    has_only_copy: bool,
}

impl Chunk {
    /// Returns whether more output may be appended, given a size limit of `below_bytes`.
    fn can_append(&self, below_bytes: usize) -> bool {
        self.size.replies < below_bytes && self.unacked.is_none() && self.fence.is_none()
    }
}

/// Sizes in bytes. A chunk counts in full until all of it has been written.
#[derive(Clone, Copy, Default)]
struct Size {
    replies: usize,
    /// The memory used, excluding values that are shared with the keystore.
    own: usize,
    /// The size of the requests that these replies answer.
    requests: usize,
}

impl Size {
    fn add(&mut self, other: Size) {
        self.replies += other.replies;
        self.own += other.own;
        self.requests += other.requests;
    }
}

impl Outbox {
    #[inline]
    pub(crate) fn is_empty(&self) -> bool {
        self.chunks.is_empty()
    }

    /// Appends `replies`, which answer `requests` bytes of requests.
    pub(crate) fn push(&mut self, now: Duration, replies: Replies, requests: usize, replaced: u64) {
        if self.is_empty() {
            self.since = now;
            self.written_at = now;
        }
        let size = Size { replies: replies.len(), own: replies.own_bytes(), requests };
        self.total.add(size);
        self.newest_bytes = size.replies;
        // Merge short replies into the last chunk, so that each does not pin an entire buffer.
        let is_joined = self.chunks.len() > 1 && size.replies < INITIAL_BYTES;
        match self.chunks.back_mut().filter(|last| is_joined && last.can_append(SMALL_BUFFER_BYTES))
        {
            Some(last) => {
                last.replies.text.put(replies);
                last.size.add(size);
            }
            None => self.chunks.push_back(Chunk { replies, size, replaced, ..Chunk::default() }),
        }
    }

    /// Tests whether a client that has ended its input is still connected, by sending the first
    /// byte of a pop's reply on its own. If the client has closed its socket, its OS rejects that
    /// byte, the next write fails, and the element is requeued. Returns the time until which the
    /// rest of the reply is held back.
    #[cold]
    pub(crate) fn probe(&mut self, now: Duration) -> Option<Duration> {
        let pop = self.chunks.front_mut().filter(|first| first.unacked.is_some())?;
        self.probe = match self.probe {
            Probe::Unsent if pop.replies.len() > 1 => {
                let replies = BytesMut::from(&[pop.replies.get_u8()][..]).into();
                let ahead = Chunk { replies, replaced: pop.replaced, ..Chunk::default() };
                self.chunks.push_front(ahead);
                Probe::Queued
            }
            Probe::Queued => Probe::WaitsUntil(now + PROBE_TIMEOUT),
            Probe::WaitsUntil(until) if now < until => self.probe,
            Probe::Unsent | Probe::WaitsUntil(_) | Probe::Over => Probe::Over,
        };
        if let Probe::WaitsUntil(until) = self.probe { Some(until) } else { None }
    }

    /// Appends a fence, which holds back all output added after it.
    pub(crate) fn push_fence(&mut self, now: Duration, fence: Fence, replaced: u64) {
        if self.is_empty() {
            self.since = now;
            self.written_at = now;
        }
        self.fences += 1;
        self.chunks.push_back(Chunk { fence: Some(fence), replaced, ..Chunk::default() });
    }

    #[inline]
    pub(crate) fn fences(&self) -> usize {
        self.fences
    }

    /// Returns the index and value of the first fence.
    pub(crate) fn first_fence(&self) -> Option<(usize, Fence)> {
        let fences = self.chunks.iter().enumerate().filter_map(|(at, it)| Some((at, it.fence?)));
        fences.rev().nth(self.fences.checked_sub(1)?)
    }

    /// Replaces the fence at index `at` with its invalidations.
    pub(crate) fn open_fence(&mut self, at: usize, invalidations: BytesMut) {
        self.fences -= 1;
        self.fences_before_reply = self.fences_before_reply.saturating_sub(1);
        let bytes = invalidations.len();
        if bytes == 0 {
            self.chunks.remove(at);
            return;
        }
        let chunk = &mut self.chunks[at];
        chunk.fence = None;
        chunk.replies = invalidations.into();
        chunk.size = Size { replies: bytes, own: bytes, requests: bytes };
        self.total.add(chunk.size);
    }

    /// Marks the last reply as that of a blocking pop, to be acknowledged once it is written.
    pub(crate) fn ack_when_written(&mut self, unacked: Unacked) {
        if let Some(last) = self.chunks.back_mut() {
            last.unacked = Some(unacked);
        }
    }

    /// Marks the last replies as containing popped elements that cannot be requeued.
    pub(crate) fn mark_only_copy(&mut self) {
        if let Some(last) = self.chunks.back_mut().filter(|last| !last.has_only_copy) {
            last.has_only_copy = true;
            self.only_copies += 1;
        }
    }

    /// Returns whether dropping the queued replies would lose popped elements.
    pub(crate) fn has_only_copy(&self) -> bool {
        self.only_copies > 0
    }

    /// Appends messages to the last chunk, so that one write sends many.
    ///
    /// A connection stops running requests while its queued replies are much larger than the
    /// requests that caused them. Each message therefore also counts as a request of the same size.
    /// Otherwise a flood of messages could keep the client's `UNSUBSCRIBE` from running.
    pub(crate) fn push_mail(&mut self, now: Duration, mail: Mail, replaced: u64) {
        for piece in mail.pieces {
            if self.chunks.back().is_none_or(|last| !last.can_append(QUANTUM_BYTES)) {
                self.push(now, Replies::default(), 0, replaced);
            }
            let Some(last) = self.chunks.back_mut() else { continue };
            let bytes = piece.len();
            let before = last.replies.own_bytes();
            match bytes < MIN_SHARED_BYTES {
                true => last.replies.text.put_slice(&piece),
                false => last.replies.share(piece),
            }
            let size =
                Size { replies: bytes, own: last.replies.own_bytes() - before, requests: bytes };
            last.size.add(size);
            self.total.add(size);
        }
        if let Some(last) = self.chunks.back_mut() {
            last.size.own += mail.share_bytes;
            self.total.own += mail.share_bytes;
        }
    }

    pub(crate) fn chunks(&self) -> usize {
        self.chunks.len()
    }

    /// Returns the total size of the queued replies.
    pub(crate) fn bytes(&self) -> usize {
        self.total.replies
    }

    /// Returns the size of the queued replies, minus the part of the first chunk that has already
    /// been written.
    pub(crate) fn unsent_bytes(&self) -> usize {
        let Some(first) = self.chunks.front() else { return 0 };
        self.total.replies - first.size.replies + first.replies.len()
    }

    /// Returns the next replies to write, unless a fence or a probe is holding them back.
    #[inline]
    pub(crate) fn first(&mut self) -> Option<&mut Replies> {
        let first = self.chunks.front_mut()?;
        let waits = first.fence.is_some() || matches!(self.probe, Probe::WaitsUntil(_));
        (!waits).then_some(&mut first.replies)
    }

    /// Records one round of writing. If that completed the first chunk, returns the chunk's size
    /// and how long it was at the front of the queue.
    pub(crate) fn written(
        &mut self,
        now: Duration,
        how: WriteProgress,
    ) -> Option<(usize, Duration)> {
        self.is_blocked = how == WriteProgress::Blocked;
        self.written_at = now;
        if how != WriteProgress::All {
            return None;
        }
        let Chunk { size, unacked, has_only_copy, .. } = self.chunks.pop_front()?;
        self.only_copies -= usize::from(has_only_copy);
        if self.chunks.is_empty() {
            self.chunks = VecDeque::new();
        }
        if let Some(unacked) = unacked {
            unacked.ack();
        }
        self.total.replies -= size.replies;
        self.total.own -= size.own;
        self.total.requests -= size.requests;
        Some((size.replies, now - std::mem::replace(&mut self.since, now)))
    }

    /// Returns by how many bytes the queued replies exceed their requests.
    pub(crate) fn growth(&self) -> usize {
        self.total.replies.saturating_sub(self.total.requests)
    }

    /// Returns the queued size excluding the newest replies, which are bounded by the limits on a
    /// single reply.
    pub(crate) fn earlier_bytes(&self) -> usize {
        self.total.replies.saturating_sub(self.newest_bytes)
    }

    /// Returns an upper bound on the memory held. A value that is shared with the keystore uses no
    /// extra memory until the keystore replaces it. `replaced` is the keystore's running total of
    /// replaced bytes. Shared values count only up to the growth of that total since the oldest
    /// queued reply was produced.
    pub(crate) fn held_bytes(&self, replaced: u64) -> usize {
        let Some(first) = self.chunks.front() else { return 0 };
        let dropped = replaced.wrapping_sub(first.replaced) as usize;
        self.total.own + dropped.min(self.total.replies.saturating_sub(self.total.own))
    }
}

//! The bytes for a client that its socket has not taken yet.

use std::collections::VecDeque;
use std::time::Duration;

use bytes::{Buf, BufMut, BytesMut};
use protocol::Replies;

use crate::config::{INITIAL_BYTES, KEEP_BYTES, QUANTUM_BYTES};
use crate::polls::Unacked;
use crate::polls::channels::Mail;
use crate::polls::tracking::Fence;

/// Shorter pieces of mail are copied.
const SHARED_FROM: usize = 1024;

/// The time for a round trip to the client: see [`Outbox::probe`].
const PROBE_FOR: Duration = Duration::from_millis(100);

/// How a turn of writing has ended.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Written {
    /// All of the given replies have left.
    All,
    /// There is more, but other clients come first.
    Part,
    /// The socket takes no more for now.
    Blocked,
}

/// A queue of whole replies. It knows nothing of requests, so a message that no request has asked
/// for can be added between two batches.
#[derive(Default)]
pub(crate) struct Outbox {
    chunks: VecDeque<Chunk>,
    total: Size,
    /// The length of the replies that were added last.
    newest_bytes: usize,
    /// The socket has refused the last bytes.
    pub(crate) is_blocked: bool,
    /// Since when the first chunk is the first.
    pub(crate) since: Duration,
    /// When the socket last took something.
    pub(crate) written_at: Duration,
    probe: Probe,
    /// The number of chunks that are fences.
    fences: usize,
    /// So many of these hold back the last reply.
    pub(crate) fences_before_reply: usize,
    /// The number of chunks that have the only copy of popped elements.
    only_copies: usize,
}

/// How far [`Outbox::probe`] has come.
#[derive(Clone, Copy, Default)]
enum Probe {
    #[default]
    Unsent,
    Queued,
    WaitsUntil(Duration),
    Over,
}

#[derive(Default)]
struct Chunk {
    replies: Replies,
    size: Size,
    /// The node's count of replaced bytes before these replies were made.
    replaced: u64,
    /// The pop whose reply is the last of these. Nothing is added behind that, so its client cannot
    /// have it before the whole chunk has left.
    unacked: Option<Unacked>,
    /// Set if this is only a place for invalidations. Nothing behind it leaves before they are known.
    fence: Option<Fence>,
    /// Whether these replies have popped elements that cannot be requeued.
    has_only_copy: bool,
}

impl Chunk {
    fn takes_more(&self, below_bytes: usize) -> bool {
        self.size.replies < below_bytes && self.unacked.is_none() && self.fence.is_none()
    }
}

/// Sizes in bytes. A chunk counts in full until all of it has left.
#[derive(Clone, Copy, Default)]
struct Size {
    replies: usize,
    /// The memory without the values that the keystore holds anyway.
    own: usize,
    /// The requests that these replies answer.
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

    /// Adds the replies to so many bytes of `requests`.
    pub(crate) fn push(&mut self, now: Duration, replies: Replies, requests: usize, replaced: u64) {
        if self.is_empty() {
            self.since = now;
            self.written_at = now;
        }
        let size = Size { replies: replies.len(), own: replies.own_bytes(), requests };
        self.total.add(size);
        self.newest_bytes = size.replies;
        // Otherwise each short reply would keep a whole buffer.
        let is_joined = self.chunks.len() > 1 && size.replies < INITIAL_BYTES;
        match self.chunks.back_mut().filter(|last| is_joined && last.takes_more(KEEP_BYTES)) {
            Some(last) => {
                last.replies.text.put(replies);
                last.size.add(size);
            }
            None => self.chunks.push_back(Chunk { replies, size, replaced, ..Chunk::default() }),
        }
    }

    /// For a client that has ended its input, and so may have closed: sends one byte ahead of the reply to
    /// a pop. If it has closed, its system refuses that byte, the next write fails, and the element goes
    /// back. Returns the time until which the rest waits.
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
            Probe::Queued => Probe::WaitsUntil(now + PROBE_FOR),
            Probe::WaitsUntil(until) if now < until => self.probe,
            Probe::Unsent | Probe::WaitsUntil(_) | Probe::Over => Probe::Over,
        };
        if let Probe::WaitsUntil(until) = self.probe { Some(until) } else { None }
    }

    /// Holds back all that is added from now on.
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

    /// The first fence, with its position.
    pub(crate) fn first_fence(&self) -> Option<(usize, Fence)> {
        let fences = self.chunks.iter().enumerate().filter_map(|(at, it)| Some((at, it.fence?)));
        fences.rev().nth(self.fences.checked_sub(1)?)
    }

    /// Replaces the fence at this position by its invalidations.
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

    /// Notes that the last reply is that of a pop.
    pub(crate) fn ack_when_written(&mut self, unacked: Unacked) {
        if let Some(last) = self.chunks.back_mut() {
            last.unacked = Some(unacked);
        }
    }

    /// Notes that the last replies have popped elements that cannot be requeued.
    pub(crate) fn mark_only_copy(&mut self) {
        if let Some(last) = self.chunks.back_mut().filter(|last| !last.has_only_copy) {
            last.has_only_copy = true;
            self.only_copies += 1;
        }
    }

    /// Whether dropping the replies would lose popped elements.
    pub(crate) fn has_only_copy(&self) -> bool {
        self.only_copies > 0
    }

    /// Adds messages. They join the last chunk, so that one write takes many. They count as their own
    /// requests, because no flood of them may keep a client from unsubscribing.
    pub(crate) fn push_mail(&mut self, now: Duration, mail: Mail, replaced: u64) {
        for piece in mail.pieces {
            if self.chunks.back().is_none_or(|last| !last.takes_more(QUANTUM_BYTES)) {
                self.push(now, Replies::default(), 0, replaced);
            }
            let Some(last) = self.chunks.back_mut() else { continue };
            let bytes = piece.len();
            let before = last.replies.own_bytes();
            match bytes < SHARED_FROM {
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

    /// The length of all replies.
    pub(crate) fn bytes(&self) -> usize {
        self.total.replies
    }

    /// The length of all replies, without the part of the first chunk that the socket has taken.
    pub(crate) fn unsent_bytes(&self) -> usize {
        let Some(first) = self.chunks.front() else { return 0 };
        self.total.replies - first.size.replies + first.replies.len()
    }

    #[inline]
    pub(crate) fn first(&mut self) -> Option<&mut Replies> {
        let first = self.chunks.front_mut()?;
        let waits = first.fence.is_some() || matches!(self.probe, Probe::WaitsUntil(_));
        (!waits).then_some(&mut first.replies)
    }

    /// Notes a turn of writing. Returns the length of the first chunk and its time, once it has left.
    pub(crate) fn written(&mut self, now: Duration, how: Written) -> Option<(usize, Duration)> {
        self.is_blocked = how == Written::Blocked;
        self.written_at = now;
        if how != Written::All {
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

    /// By how many bytes the replies are longer than their requests.
    pub(crate) fn growth(&self) -> usize {
        self.total.replies.saturating_sub(self.total.requests)
    }

    /// The length without the newest replies, which the limits for one reply bound.
    pub(crate) fn earlier_bytes(&self) -> usize {
        self.total.replies.saturating_sub(self.newest_bytes)
    }

    /// An upper bound for the memory. Values count once the keystore may have `replaced` them.
    pub(crate) fn held_bytes(&self, replaced: u64) -> usize {
        let Some(first) = self.chunks.front() else { return 0 };
        let dropped = replaced.wrapping_sub(first.replaced) as usize;
        self.total.own + dropped.min(self.total.replies.saturating_sub(self.total.own))
    }
}

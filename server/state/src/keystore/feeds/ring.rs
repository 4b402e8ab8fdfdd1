//! The ring: the newest messages of all channels, which the ports follow.
//!
//! **Invariant.** It has every message after `oldest`, under the same id on all servers, or an omission
//! in its place (`burst.rs`). Checkpoints include it. So a port can go on at any new leader, also at
//! one that has just started.

use std::collections::VecDeque;

use bytes::Bytes;
use model::limits::{LARGE_MESSAGES_BYTES, MAX_ITEM_BYTES, MESSAGE_RING_BYTES};
use model::operation::{Audience, EventId, Message, Messages};

use super::burst::{Burst, Verdict};
use crate::keystore::items::Keyspace;

/// A chunk is complete with so many bytes. A read searches one chunk for its position.
const CHUNK_BYTES: usize = 8 * 1024;

/// The ring keeps its room for large messages until none has come for so long.
const LARGE_ROOM_MS: u64 = 60_000;

/// See the top of this file. A clone shares the complete chunks.
#[derive(Clone, Default, Debug)]
pub struct Ring {
    /// Encoded messages, with the id of the last one.
    chunks: VecDeque<(EventId, Bytes)>,
    chunk_bytes: usize,
    /// The messages behind the chunks.
    tail: Vec<u8>,
    oldest: EventId,
    newest: EventId,
    burst: Burst,
    /// Where the last message begins in the tail, if it is an omission that names no topic.
    omission_at: Option<usize>,
    /// The further room that large messages have made.
    large_bytes: usize,
    /// The time of the first [tick](Ring::tick) after the last of them.
    large_at_ms: Option<u64>,
}

impl Ring {
    /// An empty ring that will have all messages after this position.
    pub fn after(oldest: EventId) -> Ring {
        Ring { oldest, newest: oldest, ..Ring::default() }
    }

    /// The position after which it has all messages.
    pub fn oldest(&self) -> EventId {
        self.oldest
    }

    /// No message is after this position.
    #[inline]
    pub fn newest(&self) -> EventId {
        self.newest
    }

    /// All encoded messages, in pieces.
    pub fn pieces(&self) -> impl Iterator<Item = &[u8]> {
        self.pieces_from(0)
    }

    /// Appends one of the [pieces](Ring::pieces) of a checkpoint. Returns whether it is valid.
    pub fn restore(&mut self, piece: &[u8]) -> bool {
        let mut messages = Messages(piece);
        while let Some(message) = messages.next_if(|message| message.id > self.newest) {
            self.push(message);
        }
        messages.0.is_empty()
    }

    /// The next messages after a position, until they have `enough_bytes`. `None` if some are gone.
    pub fn read(&self, after: EventId, enough_bytes: usize) -> Option<Bytes> {
        if after < self.oldest {
            return None;
        }
        let first = self.chunks.partition_point(|(last, _)| *last <= after);
        let mut encoded = Vec::new();
        for piece in self.pieces_from(first) {
            let mut messages = Messages(piece);
            while messages.next_if(|message| message.id <= after).is_some() {}
            // A long chunk is shared, and so comes alone.
            if piece.len() > enough_bytes.max(CHUNK_BYTES) {
                if encoded.is_empty() {
                    return Some(self.chunks[first].1.slice_ref(messages.0));
                }
                break;
            }
            encoded.extend_from_slice(messages.0);
            if encoded.len() >= enough_bytes {
                break;
            }
        }
        Some(encoded.into())
    }

    fn pieces_from(&self, first: usize) -> impl Iterator<Item = &[u8]> {
        let chunks = self.chunks.range(first..).map(|(_, chunk)| &chunk[..]);
        chunks.chain(Some(&self.tail[..]).filter(|tail| !tail.is_empty()))
    }

    /// Adds a message of the entry at `index`.
    #[inline(never)]
    pub(crate) fn add(
        &mut self,
        (keyspace, index): (&Keyspace, u64),
        audience: Audience,
        channel: &[u8],
        payload: &[u8],
    ) {
        let message = Message { id: self.next_id(index), audience, channel, payload };
        if self.admits(keyspace, message) {
            self.push(message);
        }
    }

    /// Like [`Ring::add`], for a payload that is the end of `buffer`, from `at` on. It is not copied:
    /// the head of its message overwrites the bytes before it.
    pub(crate) fn add_in_place(
        &mut self,
        keyspace: &Keyspace,
        audience: Audience,
        channel: &[u8],
        (mut buffer, at): (Vec<u8>, usize),
    ) {
        let id = self.next_id(keyspace.position.applied);
        let message = Message { id, audience, channel, payload: &buffer[at..] };
        if self.admits(keyspace, message) {
            let mut head = Vec::new();
            message.encode_head(&mut head);
            buffer[at - head.len()..at].copy_from_slice(&head);
            self.end_chunk();
            self.newest = id;
            self.push_chunk(Bytes::from(buffer).slice(at - head.len()..));
        }
    }

    /// Gives up the room for large messages once all ports have had their time to fetch them.
    pub(crate) fn tick(&mut self, now_ms: u64) {
        if self.large_bytes > 0 && now_ms > *self.large_at_ms.get_or_insert(now_ms) + LARGE_ROOM_MS
        {
            self.large_bytes = 0;
            self.trim();
        }
    }

    /// Whether a message is to be kept. If not, it adds the omission.
    fn admits(&mut self, keyspace: &Keyspace, message: Message<'_>) -> bool {
        let omission = Message { audience: Audience::Port, channel: b"", payload: b"", ..message };
        match self.burst.judge(keyspace, &message) {
            Verdict::Keep => return true,
            Verdict::Replace(payload) => self.push(Message { payload: &payload, ..omission }),
            // Consecutive omissions become one, under the last id.
            Verdict::Omit => {
                let at = self.omission_at.unwrap_or(self.tail.len());
                self.tail.truncate(at);
                self.push(omission);
                self.omission_at = (!self.tail.is_empty()).then_some(at);
            }
        }
        false
    }

    fn next_id(&self, index: u64) -> EventId {
        let number = if self.newest.revision == index { self.newest.number + 1 } else { 0 };
        EventId { revision: index, number }
    }

    fn push(&mut self, message: Message<'_>) {
        self.omission_at = None;
        message.encode(&mut self.tail);
        self.newest = message.id;
        if self.tail.len() >= CHUNK_BYTES {
            self.end_chunk();
        }
    }

    fn end_chunk(&mut self) {
        self.omission_at = None;
        let chunk = std::mem::take(&mut self.tail).into_boxed_slice();
        if !chunk.is_empty() {
            self.push_chunk(chunk.into());
        }
    }

    /// Adds a chunk that ends with the newest message.
    fn push_chunk(&mut self, chunk: Bytes) {
        if chunk.len() > MAX_ITEM_BYTES {
            self.large_bytes = (self.large_bytes + chunk.len()).min(LARGE_MESSAGES_BYTES);
            self.large_at_ms = None;
        }
        self.chunk_bytes += chunk.len();
        self.chunks.push_back((self.newest, chunk));
        self.trim();
    }

    fn trim(&mut self) {
        while self.chunk_bytes > MESSAGE_RING_BYTES + self.large_bytes
            && let Some((last, chunk)) = self.chunks.pop_front()
        {
            self.chunk_bytes -= chunk.len();
            self.oldest = last;
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn publish(ring: &mut Ring, index: u64, payload: &[u8]) {
        let id = ring.next_id(index);
        ring.push(Message { id, audience: Audience::Channel, channel: b"news", payload });
    }

    fn ids_after(ring: &Ring, after: EventId) -> Option<Vec<EventId>> {
        Some(Messages(&ring.read(after, usize::MAX)?).map(|message| message.id).collect())
    }

    #[test]
    fn a_read_goes_on_after_any_message_also_in_a_restored_ring() {
        let mut ring = Ring::default();
        (0..100).for_each(|n| publish(&mut ring, 1 + n / 7, &[0; 500]));
        let mut restored = Ring::after(ring.oldest());
        assert!(ring.pieces().all(|piece| restored.restore(piece)));
        assert!(!restored.restore(ring.pieces().next().unwrap()), "ids only rise");
        let all = ids_after(&ring, EventId::default()).unwrap();
        assert_eq!(all.len(), 100);
        for (position, id) in all.iter().enumerate() {
            assert_eq!(ids_after(&restored, *id).unwrap(), all[position + 1..]);
        }
    }

    #[test]
    fn a_full_ring_refuses_a_place_whose_next_message_is_gone() {
        let mut ring = Ring::default();
        let payload = vec![0; MESSAGE_RING_BYTES / 4];
        (1..=5).for_each(|index| publish(&mut ring, index, &payload));
        ring.tick(1);
        assert_eq!(ids_after(&ring, EventId::default()).unwrap().len(), 5, "large ones make room");
        ring.tick(2 + LARGE_ROOM_MS);
        assert_eq!(ids_after(&ring, EventId::end_of(1)), None);
        assert_eq!(ids_after(&ring, EventId { revision: 2, number: 0 }).unwrap().len(), 3);
    }
}

//! The ring buffer with the most recent Pub/Sub messages of all channels. Each *port* (a node's
//! listener for clients) polls it on behalf of its subscribers.
//!
//! **Invariant.** The ring holds every message after `oldest`, with the same id on all servers, or
//! an omission marker in its place. Checkpoints include the ring, so a port can resume at any new
//! leader, even one that has just started.
//!
//! The messages of an entry that a leader has executed are *staged* until that entry is committed.
//!
//! The ring always keeps [`MIN_RETAINED_BYTES`] of messages. Beyond that, it keeps only what a port
//! may still fetch, according to the replicated registry of subscriptions:
//!
//! - If no port is registered, it keeps nothing more.
//! - If all registered ports are polling, it keeps the last minute of messages, except those that
//!   every port has reported as delivered. Only time with a leader counts toward that minute.
//! - If a port with subscribers has stopped polling, it keeps everything that fits.

use std::collections::{BTreeMap, VecDeque};

use bytes::Bytes;
use collections::packing::take_bytes;
use collections::types::{CollectionType, Hash};
use model::commands::draft::may_receive;
use model::commands::{PORTS, SILENT_PORT, delivered_index, glob, subscriptions_key};
use model::item::{CHANNELS_DB, EventId};
use model::limits::{
    LARGE_MESSAGES_BYTES, MAX_ENTRY_MESSAGE_BYTES, MAX_ITEM_BYTES, MESSAGE_RING_BYTES,
};
use model::message::{Audience, Message, Messages, Omission, TopicKind};

use crate::keystore::items::Keyspace;

/// The size at which a chunk is completed. A read scans one chunk to find its position.
const CHUNK_BYTES: usize = 8 * 1024;

/// How long the ring keeps its extra capacity after the last large message.
const EXTRA_CAPACITY_MS: u64 = 60_000;

/// The number of bytes that the ring keeps regardless of their age.
const MIN_RETAINED_BYTES: usize = 1024 * 1024;

/// How long a polling port has to fetch a message. Redis disconnects a subscriber that lags for the
/// same time.
const FETCH_TIMEOUT_MS: u64 = 60_000;

/// A completed, immutable run of encoded messages.
#[derive(Clone, Debug)]
struct Chunk {
    messages: Bytes,
    last: EventId,
    /// The [age](Ring::age) of the ring when the chunk was completed.
    ended_ms: u64,
}

/// A bounded buffer of the most recent Pub/Sub messages. A clone shares the completed chunks.
#[derive(Clone, Default, Debug)]
pub struct Ring {
    chunks: VecDeque<Chunk>,
    chunk_bytes: usize,
    /// The total time for which this server has had a leader.
    age_ms: u64,
    /// The messages after the completed chunks.
    tail: Vec<u8>,
    oldest: EventId,
    newest: EventId,
    burst: Burst,
    /// The offset in `tail` of the last message, if that is an omission that names no topic.
    omission_at: Option<usize>,
    /// The extra capacity granted because of large messages.
    extra_capacity_bytes: usize,
    /// The time of the first [tick](Ring::tick) after the last large message.
    large_at_ms: Option<u64>,
    /// Whether the current entry is uncommitted.
    pub(super) is_staging: bool,
    /// The encoded messages of uncommitted entries, and the id of the last one.
    staged: Vec<u8>,
    newest_staged: EventId,
}

impl Ring {
    /// Returns the total size of the messages.
    pub fn bytes(&self) -> u64 {
        (self.chunk_bytes + self.tail.len()) as u64
    }

    /// Creates an empty ring that starts after `oldest`.
    pub fn after(oldest: EventId) -> Ring {
        Ring { oldest, newest: oldest, ..Ring::default() }
    }

    /// Returns the position after which the ring has all messages.
    pub fn oldest(&self) -> EventId {
        self.oldest
    }

    /// Returns a position after which there are no messages.
    #[inline]
    pub fn newest(&self) -> EventId {
        self.newest
    }

    /// Iterates over all encoded messages, in pieces.
    pub fn pieces(&self) -> impl Iterator<Item = &[u8]> {
        self.pieces_from(0)
    }

    /// Appends one of the [pieces](Ring::pieces) stored in a checkpoint. Returns whether the piece
    /// is valid.
    pub fn restore(&mut self, piece: &[u8]) -> bool {
        let mut messages = Messages(piece);
        while let Some(message) = messages.next_if(|message| message.id > self.newest) {
            self.push(message);
        }
        messages.0.is_empty()
    }

    /// Returns the encoded messages after `after`, stopping once they reach `enough_bytes`. Returns
    /// `None` if some of them have already been dropped.
    pub fn read(&self, after: EventId, enough_bytes: usize) -> Option<Bytes> {
        if after < self.oldest {
            return None;
        }
        let first = self.chunks.partition_point(|chunk| chunk.last <= after);
        let mut encoded = Vec::new();
        for piece in self.pieces_from(first) {
            let mut messages = Messages(piece);
            while messages.next_if(|message| message.id <= after).is_some() {}
            // A large chunk is returned by itself, so that it can be shared instead of copied.
            if piece.len() > enough_bytes.max(CHUNK_BYTES) {
                if encoded.is_empty() {
                    return Some(self.chunks[first].messages.slice_ref(messages.0));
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
        let chunks = self.chunks.range(first..).map(|chunk| &chunk.messages[..]);
        chunks.chain(Some(&self.tail[..]).filter(|tail| !tail.is_empty()))
    }

    /// Adds a message published by the entry at `index`.
    #[inline(never)]
    pub(crate) fn add(
        &mut self,
        (keyspace, index): (&Keyspace, u64),
        audience: Audience,
        channel: &[u8],
        payload: &[u8],
    ) {
        let message = Message { id: self.next_id(index), audience, channel, payload };
        if self.admit_or_omit(keyspace, message) {
            self.push_or_stage(message);
        }
        if is_registration(&message) && !self.is_staging {
            self.drop_unneeded(keyspace);
        }
    }

    /// Adds the staged messages of the entries up to `index`, which are committed. Returns whether
    /// [`Ring::drop_unneeded`] should be called.
    pub(crate) fn publish(&mut self, index: u64) -> bool {
        if self.staged.is_empty() {
            return false;
        }
        let mut staged = std::mem::take(&mut self.staged);
        let mut messages = Messages(&staged);
        let mut has_registration = false;
        while let Some(message) = messages.next_if(|message| message.id.revision <= index) {
            has_registration |= is_registration(&message);
            self.push_or_merge(message);
        }
        staged.drain(..staged.len() - messages.0.len());
        staged.shrink_to(MIN_RETAINED_BYTES.max(2 * staged.len()));
        self.staged = staged;
        has_registration
    }

    pub(super) fn staged_bytes(&self) -> usize {
        self.staged.len()
    }

    /// Drops the staged messages, and stops staging.
    pub(super) fn discard_staged(&mut self) {
        (self.staged, self.newest_staged, self.is_staging) = Default::default();
        // The entries may be executed again, and their messages must not count twice.
        self.burst = Burst::default();
    }

    /// Like [`Ring::add`], but without copying the payload, which is `buffer[at..]`. The message
    /// header overwrites the bytes just before the payload.
    pub(crate) fn add_in_place(
        &mut self,
        keyspace: &Keyspace,
        audience: Audience,
        channel: &[u8],
        (mut buffer, at): (Vec<u8>, usize),
    ) {
        let id = self.next_id(keyspace.position.applied);
        let message = Message { id, audience, channel, payload: &buffer[at..] };
        if self.admit_or_omit(keyspace, message) {
            let mut head = Vec::new();
            message.encode_head(&mut head);
            buffer[at - head.len()..at].copy_from_slice(&head);
            self.end_chunk();
            self.newest = id;
            self.push_chunk(Bytes::from(buffer).slice(at - head.len()..));
        }
    }

    /// Releases the extra capacity for large messages once all ports have had time to fetch them.
    pub(crate) fn tick(&mut self, now_ms: u64) {
        if self.extra_capacity_bytes > 0
            && now_ms > *self.large_at_ms.get_or_insert(now_ms) + EXTRA_CAPACITY_MS
        {
            self.extra_capacity_bytes = 0;
            self.trim();
        }
    }

    /// Returns whether `message` should be kept. If not, adds an omission marker in its place.
    fn admit_or_omit(&mut self, keyspace: &Keyspace, message: Message<'_>) -> bool {
        let omission = Message { audience: Audience::Port, channel: b"", payload: b"", ..message };
        match self.burst.decide(keyspace, &message) {
            BurstDecision::Keep => return true,
            BurstDecision::Replace(payload) => {
                self.push_or_stage(Message { payload: &payload, ..omission });
            }
            BurstDecision::Omit => self.push_or_stage(omission),
        }
        false
    }

    /// Returns the id for the next message published by the entry at `index`.
    fn next_id(&self, index: u64) -> EventId {
        let newest = self.newest.max(self.newest_staged);
        let number = if newest.revision == index { newest.number + 1 } else { 0 };
        EventId { revision: index, number }
    }

    fn push_or_stage(&mut self, message: Message<'_>) {
        if self.is_staging {
            message.encode(&mut self.staged);
            self.newest_staged = message.id;
        } else {
            self.push_or_merge(message);
        }
    }

    /// Adds a message. Consecutive omissions that name no topic are merged into one that has the
    /// last id.
    fn push_or_merge(&mut self, message: Message<'_>) {
        let Message { audience, channel, payload, .. } = message;
        if audience != Audience::Port || !channel.is_empty() || !payload.is_empty() {
            return self.push(message);
        }
        let at = self.omission_at.unwrap_or(self.tail.len());
        self.tail.truncate(at);
        self.push(message);
        self.omission_at = (!self.tail.is_empty()).then_some(at);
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
            self.extra_capacity_bytes =
                (self.extra_capacity_bytes + chunk.len()).min(LARGE_MESSAGES_BYTES);
            self.large_at_ms = None;
        }
        self.chunk_bytes += chunk.len();
        self.chunks.push_back(Chunk { messages: chunk, last: self.newest, ended_ms: self.age_ms });
        self.trim();
    }

    fn trim(&mut self) {
        self.drop_oldest(MESSAGE_RING_BYTES + self.extra_capacity_bytes, |_| true);
    }

    /// Drops the oldest chunks while they satisfy `may_drop`, until at most `max_bytes` remain.
    fn drop_oldest(&mut self, max_bytes: usize, may_drop: impl Fn(&Chunk) -> bool) {
        while self.chunk_bytes > max_bytes
            && self.chunks.front().is_some_and(&may_drop)
            && let Some(chunk) = self.chunks.pop_front()
        {
            self.chunk_bytes -= chunk.messages.len();
            self.oldest = chunk.last;
        }
    }

    /// Advances the ring's age by a period in which ports could fetch messages.
    pub(crate) fn age(&mut self, elapsed_ms: u64) {
        self.age_ms += elapsed_ms;
    }

    /// Drops the oldest messages if every port has delivered them or has had enough time to fetch
    /// them.
    pub(crate) fn drop_unneeded(&mut self, keyspace: &Keyspace) {
        // `SILENT_PORT` exists if a port has stopped polling.
        if self.chunk_bytes <= MIN_RETAINED_BYTES
            || !keyspace.position.semantics().records_silent_ports
            || keyspace.get(CHANNELS_DB, &SILENT_PORT).is_some()
        {
            return;
        }
        let ports = keyspace.get(CHANNELS_DB, &PORTS).map(|it| Hash::of(it.view().collection()));
        let indexes = ports.iter().flat_map(Hash::fields).map(|(_, value)| delivered_index(value));
        let delivered = indexes.map(Option::unwrap_or_default).min().unwrap_or(u64::MAX);
        let age_ms = self.age_ms;
        self.drop_oldest(MIN_RETAINED_BYTES, |chunk| {
            chunk.last.revision <= delivered || chunk.ended_ms + FETCH_TIMEOUT_MS <= age_ms
        });
    }
}

/// Returns whether `message` may be the marker of a port's registration. If that registration has
/// reported messages as delivered, they can be dropped.
fn is_registration(message: &Message<'_>) -> bool {
    message.audience == Audience::Port && !message.channel.is_empty()
}

// Burst control, which keeps a flood of messages from pushing the messages of other channels out of
// the ring.
//
// - In each second, the first `UNFILTERED_BYTES_PER_SECOND` of messages are kept.
// - Further messages in that second are kept only if the registry has a subscriber for them.
// - Once the messages of a single log entry exceed `MAX_ENTRY_MESSAGE_BYTES`, only
//   `MAX_BURST_BYTES_PER_TOPIC` more are kept for each subscribed channel or pattern.
//
// **Invariant.** If a port may want an omitted message, it reads an `Omission` marker before it
// passes that message's id. Omitted messages still consume their ids, so servers need not agree on
// what they omit.

/// The number of bytes per second up to which messages are kept without consulting the subscription
/// registry.
const UNFILTERED_BYTES_PER_SECOND: usize = 4 * 1024 * 1024;

const MAX_BURST_BYTES_PER_TOPIC: usize = 64 * 1024;

/// The approximate encoding overhead of a message.
const MESSAGE_OVERHEAD_BYTES: usize = 12;

/// The limit on the work of matching a message against patterns, expressed as bytes copied. A
/// message that would exceed it is simply kept.
const MAX_MATCH_WORK_BYTES: usize = 256 * 1024;

/// A subscribed channel or pattern, identified by its kind and its field in the registry.
type Topic = (TopicKind, Vec<u8>);

/// What the ring does with a message.
pub(super) enum BurstDecision {
    Keep,
    /// Omit the message without naming any topic. Either nobody subscribes to it, or an earlier
    /// marker has already reported an omission to its subscribers.
    Omit,
    /// Omit the message, and add an omission marker with this payload in its place.
    Replace(Vec<u8>),
}

/// Tracks the volume of recent messages, per second and per entry.
#[derive(Clone, Default, Debug)]
pub(super) struct Burst {
    second: u64,
    second_bytes: usize,
    index: u64,
    /// The number of bytes that the ring has kept from the entry at `index`.
    entry_bytes: usize,
    /// The bytes counted for each topic since the current entry exceeded `MAX_ENTRY_MESSAGE_BYTES`.
    /// The value is `None` once an omission has been reported for the topic, after which its
    /// messages from this entry are no longer needed.
    topics: BTreeMap<Topic, Option<usize>>,
}

impl Burst {
    /// Counts `message` toward the limits per second and per entry, and decides whether the ring
    /// keeps it.
    pub(super) fn decide(&mut self, keyspace: &Keyspace, message: &Message<'_>) -> BurstDecision {
        if self.index != message.id.revision {
            self.index = message.id.revision;
            self.entry_bytes = 0;
            self.topics.clear();
        }
        if self.second != keyspace.clock_ms() / 1000 {
            self.second = keyspace.clock_ms() / 1000;
            self.second_bytes = 0;
        }
        // Count at most `MAX_ITEM_BYTES` of the payload. The ring gets extra capacity for a larger
        // message, so that message does not push out others.
        let bytes = MESSAGE_OVERHEAD_BYTES
            + message.channel.len()
            + message.payload.len().min(MAX_ITEM_BYTES);
        self.second_bytes += bytes;
        let is_within_limits = self.second_bytes <= UNFILTERED_BYTES_PER_SECOND
            && self.entry_bytes + bytes <= MAX_ENTRY_MESSAGE_BYTES;
        let may_omit =
            message.audience != Audience::Port && keyspace.position.semantics().omits_bursts;
        let topics =
            (!is_within_limits && may_omit).then(|| topics_of(keyspace, message)).flatten();
        let decision =
            topics.map_or(BurstDecision::Keep, |topics| self.decide_over_limit(topics, bytes));
        if let BurstDecision::Keep = decision {
            self.entry_bytes += bytes;
        }
        decision
    }

    /// Decides on a message of `bytes` bytes that exceeds one of the limits, given the subscribed
    /// topics that match it.
    #[cold]
    fn decide_over_limit(&mut self, mut topics: Vec<Topic>, bytes: usize) -> BurstDecision {
        topics.retain(|topic| self.topics.get(topic) != Some(&None));
        if topics.is_empty() {
            return BurstDecision::Omit;
        }
        if self.entry_bytes + bytes <= MAX_ENTRY_MESSAGE_BYTES {
            return BurstDecision::Keep;
        }

        // The entry is over its limit. Keep the message only if one of its topics is still within
        // its own allowance. Otherwise report the omission, once per topic.
        let mut is_wanted = false;
        for topic in &topics {
            let topic_bytes = self.topics.entry(topic.clone()).or_default().get_or_insert(0);
            *topic_bytes += bytes;
            is_wanted |= *topic_bytes <= MAX_BURST_BYTES_PER_TOPIC;
        }
        if is_wanted {
            return BurstDecision::Keep;
        }
        let payload = Omission::flooded(&topics);
        self.topics.extend(topics.into_iter().map(|topic| (topic, None)));
        BurstDecision::Replace(payload)
    }
}

/// Returns the subscribed topics that match `message`, or `None` if finding them would take too
/// long.
fn topics_of(keyspace: &Keyspace, message: &Message<'_>) -> Option<Vec<Topic>> {
    let Message { audience, channel, payload, .. } = *message;
    let hash =
        |key: &[u8]| keyspace.get(CHANNELS_DB, key).map(|it| Hash::of(it.view().collection()));
    let exact_kind =
        if audience == Audience::Shard { TopicKind::Shard } else { TopicKind::Channel };
    let mut topics = Vec::new();
    let mut work_bytes = 0;
    let ports = hash(&PORTS);
    for (port, _) in ports.iter().flat_map(Hash::fields) {
        if hash(&subscriptions_key(port, exact_kind)).is_some_and(|it| it.get(channel).is_some()) {
            topics.push((exact_kind, channel.to_vec()));
        }
        let patterns = hash(&subscriptions_key(port, TopicKind::Pattern))
            .filter(|_| audience == Audience::Channel);
        for (field, _) in patterns.iter().flat_map(Hash::fields) {
            let mut pattern = field;
            let prefix = take_bytes(&mut pattern).unwrap_or_default();
            work_bytes += 64;
            if work_bytes + pattern.len() * channel.len() > MAX_MATCH_WORK_BYTES {
                return None;
            }
            if glob::matches_channel(pattern, channel, &mut work_bytes)
                && may_receive(prefix, channel, payload)
            {
                topics.push((TopicKind::Pattern, field.to_vec()));
            }
        }
    }
    topics.sort_unstable();
    topics.dedup();
    Some(topics)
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
    fn restored_ring_resumes_reads_after_any_message() {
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
    fn read_fails_once_the_next_message_was_dropped() {
        let mut ring = Ring::default();
        let payload = vec![0; MESSAGE_RING_BYTES / 4];
        (1..=5).for_each(|index| publish(&mut ring, index, &payload));
        ring.tick(1);
        assert_eq!(ids_after(&ring, EventId::default()).unwrap().len(), 5, "large ones make room");
        ring.tick(2 + EXTRA_CAPACITY_MS);
        assert_eq!(ids_after(&ring, EventId::end_of(1)), None);
        assert_eq!(ids_after(&ring, EventId { revision: 2, number: 0 }).unwrap().len(), 3);
    }
}

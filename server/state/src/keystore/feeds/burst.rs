//! Keeps a burst of messages from pushing those of other channels out of the ring.
//!
//! | messages | the ring keeps |
//! | --- | --- |
//! | the first [`CALM_BYTES`] of a second | all |
//! | further ones | those that have a subscriber in the registry |
//! | those of one entry beyond [`MAX_ENTRY_MESSAGE_BYTES`] | [`TOPIC_BYTES`] for each subscribed topic |
//!
//! **Invariant.** A port that may want an omitted message finds an [`Omission`] before it has passed
//! that message's id. Omitted messages use up their ids, so servers need not agree on what they omit.

use std::collections::BTreeMap;

use collections::packing::take_bytes;
use collections::types::{Hash, Type};
use model::commands::draft::may_hear;
use model::commands::{PORTS, glob, subscriptions_key};
use model::limits::{MAX_ENTRY_MESSAGE_BYTES, MAX_ITEM_BYTES};
use model::operation::{Audience, CHANNELS_DB, Message, Omission, TopicKind};
use model::version::OMISSIONS;

use crate::keystore::items::Keyspace;

/// Up to this rate, applying a message needs no look at the registry.
const CALM_BYTES: usize = 4 * 1024 * 1024;

const TOPIC_BYTES: usize = 64 * 1024;

/// About what the encoding adds to a message.
const HEAD_BYTES: usize = 12;

/// A message is kept if matching it against the patterns would take longer than copying so many bytes.
const MATCHING_BYTES: usize = 256 * 1024;

/// A kind and a field of the registry.
type Topic = (TopicKind, Vec<u8>);

/// What the ring does with a message.
pub(super) enum Verdict {
    Keep,
    /// No further subscriber misses something if it is omitted.
    Omit,
    /// It is omitted. This is the payload of the omission that takes its place.
    Replace(Vec<u8>),
}

/// The amounts of the latest messages.
#[derive(Clone, Default, Debug)]
pub(super) struct Burst {
    second: u64,
    second_bytes: usize,
    index: u64,
    /// What the ring has kept of that entry.
    entry_bytes: usize,
    /// What each topic has got beyond the bound of that entry. `None` once it is flooded.
    topics: BTreeMap<Topic, Option<usize>>,
}

impl Burst {
    pub(super) fn judge(&mut self, keyspace: &Keyspace, message: &Message<'_>) -> Verdict {
        if self.index != message.id.revision {
            self.index = message.id.revision;
            self.entry_bytes = 0;
            self.topics.clear();
        }
        if self.second != keyspace.clock_ms() / 1000 {
            self.second = keyspace.clock_ms() / 1000;
            self.second_bytes = 0;
        }
        // A longer one makes its own room in the ring.
        let bytes = HEAD_BYTES + message.channel.len() + message.payload.len().min(MAX_ITEM_BYTES);
        self.second_bytes += bytes;
        let is_calm =
            self.second_bytes <= CALM_BYTES && self.entry_bytes + bytes <= MAX_ENTRY_MESSAGE_BYTES;
        let may_omit = message.audience != Audience::Port && keyspace.position.version >= OMISSIONS;
        let topics = (!is_calm && may_omit).then(|| topics_of(keyspace, message)).flatten();
        let verdict = topics.map_or(Verdict::Keep, |topics| self.judge_for(topics, bytes));
        if let Verdict::Keep = verdict {
            self.entry_bytes += bytes;
        }
        verdict
    }

    #[cold]
    fn judge_for(&mut self, mut topics: Vec<Topic>, bytes: usize) -> Verdict {
        topics.retain(|topic| self.topics.get(topic) != Some(&None));
        if topics.is_empty() {
            return Verdict::Omit;
        }
        if self.entry_bytes + bytes <= MAX_ENTRY_MESSAGE_BYTES {
            return Verdict::Keep;
        }
        let mut is_wanted = false;
        for topic in &topics {
            let got = self.topics.entry(topic.clone()).or_default().get_or_insert(0);
            *got += bytes;
            is_wanted |= *got <= TOPIC_BYTES;
        }
        if is_wanted {
            return Verdict::Keep;
        }
        let payload = Omission::flooded(&topics);
        self.topics.extend(topics.into_iter().map(|topic| (topic, None)));
        Verdict::Replace(payload)
    }
}

/// The subscribed topics that get a message. `None` if it takes too long to find them.
fn topics_of(keyspace: &Keyspace, message: &Message<'_>) -> Option<Vec<Topic>> {
    let Message { audience, channel, payload, .. } = *message;
    let hash =
        |key: &[u8]| keyspace.get(CHANNELS_DB, key).map(|it| Hash::of(it.view().collection()));
    let named = if audience == Audience::Shard { TopicKind::Shard } else { TopicKind::Channel };
    let mut topics = Vec::new();
    let mut work_bytes = 0;
    let ports = hash(&PORTS);
    for (port, _) in ports.iter().flat_map(Hash::fields) {
        if hash(&subscriptions_key(port, named)).is_some_and(|it| it.get(channel).is_some()) {
            topics.push((named, channel.to_vec()));
        }
        let patterns = hash(&subscriptions_key(port, TopicKind::Pattern))
            .filter(|_| audience == Audience::Channel);
        for (field, _) in patterns.iter().flat_map(Hash::fields) {
            let mut pattern = field;
            let prefix = take_bytes(&mut pattern).unwrap_or_default();
            work_bytes += 64;
            if work_bytes + pattern.len() * channel.len() > MATCHING_BYTES {
                return None;
            }
            if glob::matches_channel(pattern, channel, &mut work_bytes)
                && may_hear(prefix, channel, payload)
            {
                topics.push((TopicKind::Pattern, field.to_vec()));
            }
        }
    }
    topics.sort_unstable();
    topics.dedup();
    Some(topics)
}

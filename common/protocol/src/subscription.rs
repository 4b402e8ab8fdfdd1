//! Types through which a codec tells its port about a client's Pub/Sub subscriptions.

use std::collections::BTreeMap;

use bytes::{Bytes, BytesMut};
use model::limits::SUBSCRIPTION_OVERHEAD_BYTES;
use model::message::TopicKind;

/// A channel or a pattern.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub struct Topic {
    /// The kind of topic.
    pub kind: TopicKind,
    /// The channel name or the pattern.
    pub name: Bytes,
}

impl Topic {
    /// Returns the number of bytes that a subscription to this topic counts toward the limits.
    pub fn bytes(&self) -> usize {
        SUBSCRIPTION_OVERHEAD_BYTES + self.name.len()
    }
}

/// A change to a client's subscriptions. It takes effect atomically at one point in the sequence of
/// messages.
#[derive(Clone, Default, Debug)]
pub struct Change {
    /// The affected topics, each with whether the client is subscribed after the change.
    pub topics: BTreeMap<Topic, bool>,
    /// Whether the client speaks RESP3 after the change.
    pub is_resp3: bool,
    /// The key prefix of the user who requested the change.
    pub prefix: Bytes,
    /// The encoded replies, which the client receives at the point where the change takes effect.
    pub replies: BytesMut,
    /// The number of commands that `replies` answers.
    pub commands: usize,
}

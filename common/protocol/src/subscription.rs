//! What a codec tells its port about the subscriptions of a client.

use std::collections::BTreeMap;

use bytes::{Bytes, BytesMut};
use model::limits::SUBSCRIPTION_OVERHEAD_BYTES;
use model::operation::TopicKind;

/// A channel or a pattern.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub struct Topic {
    /// Which of these it is.
    pub kind: TopicKind,
    /// Its name.
    pub name: Bytes,
}

impl Topic {
    /// What a subscription to it counts towards the limits.
    pub fn bytes(&self) -> usize {
        SUBSCRIPTION_OVERHEAD_BYTES + self.name.len()
    }
}

/// A change of a client's subscriptions. It takes effect at one place among all messages.
#[derive(Clone, Default, Debug)]
pub struct Change {
    /// Whether the client is subscribed to each of these topics afterwards.
    pub topics: BTreeMap<Topic, bool>,
    /// Whether it speaks RESP3 afterwards.
    pub is_resp3: bool,
    /// The prefix of the user who has asked for it.
    pub prefix: Bytes,
    /// The encoded replies, which the client gets at that place.
    pub replies: BytesMut,
    /// The number of commands that these answer.
    pub commands: usize,
}

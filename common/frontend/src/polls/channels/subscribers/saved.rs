//! The state with which a subscriber is handed over to the node's next process.
//!
//! The new process's hub takes over the name under which the port is registered. The cluster
//! therefore never stops counting the subscriber, and keeps storing its messages. The new hub
//! starts at the earliest position of all inherited subscribers, and gives each only the messages
//! after its own position.

use bytes::Bytes;
use model::item::EventId;
use model::message::TopicKind;
use protocol::Topic;
use serde::{Deserialize, Serialize};

use super::{FeedId, OWN_FEED};

/// The saved state of a subscriber, which the next process reads as JSON.
#[derive(Serialize, Deserialize, Debug)]
#[serde(deny_unknown_fields)]
pub struct SavedSubscriber {
    pub(in crate::polls::channels) port: Vec<u8>,
    /// The sequence number of the port's last registration.
    pub(in crate::polls::channels) number: u64,
    /// Identifies the cluster to whose ring `after` refers, or `None` if no reply has named it yet.
    /// If the next process gets messages from a different cluster, it dismisses the subscribers.
    pub(in crate::polls::channels) cluster: Option<Vec<u8>>,
    /// Whether the cluster's registry may be missing some of the port's subscriptions.
    pub(in crate::polls::channels) is_unlisted: bool,
    /// The position up to which the subscriber has received its messages.
    pub(in crate::polls::channels) after: (u64, u32),
    /// The subscriber's positions in the messages of other shards.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub(in crate::polls::channels) other_shards: Vec<SavedPosition>,
    pub(in crate::polls::channels) prefix: Vec<u8>,
    pub(in crate::polls::channels) is_resp3: bool,
    /// The subscribed names, indexed by `TopicKind`.
    pub(in crate::polls::channels) names: [Vec<Vec<u8>>; 3],
}

impl SavedSubscriber {
    /// Returns the subscriber's topics.
    pub fn topics(&self) -> impl Iterator<Item = Topic> {
        TopicKind::ALL.into_iter().zip(&self.names).flat_map(|(kind, names)| {
            names.iter().map(move |name| Topic { kind, name: Bytes::copy_from_slice(name) })
        })
    }

    /// Returns the user's prefix, which filters the subscriber's messages.
    pub fn prefix(&self) -> Bytes {
        Bytes::copy_from_slice(&self.prefix)
    }

    /// Returns the subscriber's position in each feed.
    pub(in crate::polls::channels) fn positions(&self) -> Vec<SavedPosition> {
        let SavedSubscriber { is_unlisted, after, .. } = *self;
        let own =
            SavedPosition { feed: OWN_FEED, cluster: self.cluster.clone(), is_unlisted, after };
        [&[own], &self.other_shards[..]].concat()
    }
}

/// A saved subscriber's position in one feed. `cluster`, `is_unlisted` and `after` mean the same as
/// in [`SavedSubscriber`], but refer to the cluster that `feed` reads.
#[derive(Clone, Serialize, Deserialize, Debug)]
#[serde(deny_unknown_fields)]
pub(in crate::polls::channels) struct SavedPosition {
    pub(in crate::polls::channels) feed: FeedId,
    pub(in crate::polls::channels) cluster: Option<Vec<u8>>,
    pub(in crate::polls::channels) is_unlisted: bool,
    pub(in crate::polls::channels) after: (u64, u32),
}

impl SavedPosition {
    pub(in crate::polls::channels) fn after(&self) -> EventId {
        EventId { revision: self.after.0, number: self.after.1 }
    }
}

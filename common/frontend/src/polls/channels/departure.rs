//! A subscriber on its way to the next process of its node.
//!
//! That process's hub takes over the name of the port. So the cluster counts the subscriber all the
//! time, and the ring keeps its messages. The hub begins at the earliest place of all who arrive, and
//! gives each only the messages after its own.

use bytes::Bytes;
use model::operation::{EventId, TopicKind};
use protocol::Topic;
use serde::{Deserialize, Serialize};

/// The next process reads this as JSON.
#[derive(Serialize, Deserialize, Debug)]
#[serde(deny_unknown_fields)]
pub struct Departure {
    pub(super) port: Vec<u8>,
    /// The number of that port's last registration.
    pub(super) number: u64,
    pub(super) cluster: Option<Vec<u8>>,
    /// Whether the registry may lack subscriptions of the port.
    pub(super) is_unlisted: bool,
    /// The place up to which it has its messages.
    pub(super) after: (u64, u32),
    pub(super) prefix: Vec<u8>,
    pub(super) is_resp3: bool,
    /// The names of each kind.
    pub(super) names: [Vec<Vec<u8>>; 3],
}

impl Departure {
    /// Its subscriptions.
    pub fn topics(&self) -> impl Iterator<Item = Topic> {
        TopicKind::ALL.into_iter().zip(&self.names).flat_map(|(kind, names)| {
            names.iter().map(move |name| Topic { kind, name: Bytes::copy_from_slice(name) })
        })
    }

    /// The prefix by which its messages are chosen.
    pub fn prefix(&self) -> Bytes {
        Bytes::copy_from_slice(&self.prefix)
    }

    pub(super) fn after(&self) -> EventId {
        EventId { revision: self.after.0, number: self.after.1 }
    }
}

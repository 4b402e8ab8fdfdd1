//! The requests that a client port sends to the leader on behalf of its Pub/Sub subscribers.
//!
//! A *client port* is a node's listener for clients. It *registers* its subscriber counts with the
//! cluster, and polls the leader for messages. Each registration publishes a *marker* message,
//! which shows where in the message stream the registration takes effect:
//!
//! ```text
//! the port sends                            the leader
//! registration 7: "news" has 2 subscribers  logs an entry that publishes marker 7
//! a poll for the messages after 41-0        returns a message, marker 7, and another message
//! ```
//!
//! In this example, a new subscriber receives only the message after the marker. It is also
//! included in the subscriber count that is returned to that message's publisher. Polls show the
//! leader that a port is alive, so idle subscribers cause no writes.
//!
//! A port that receives many messages also uses registrations to report how far it has
//! [delivered](Registration::delivered) them, so that the servers can free them early.

use std::time::Duration;

use bytes::Bytes;

use crate::commands::DELIVERED;
use crate::message::TopicKind;
use crate::transaction::Transaction;

/// The time without a poll from a port after which the leader stops counting the port's
/// subscribers. Each new leader measures this time from the beginning.
pub const LEASE: Duration = Duration::from_secs(5);

/// The prefix of the name under which a port registers with a shard other than its own. For such a
/// port, the leader filters out the messages that do not [cross
/// shards](crate::message::Message::reaches_other_shards), except for markers.
pub const OTHER_SHARD_PORT: &[u8] = b"shard-";

/// Reports a port's subscriber counts to the cluster. A registration can safely be repeated.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Registration {
    /// The port's name, which is never reused by another port.
    pub port: Bytes,
    /// A sequence number, which must be higher than that of the port's earlier registrations.
    pub number: u64,
    /// Whether this registration replaces all earlier ones instead of updating them.
    pub replaces: bool,
    /// The new subscriber counts, each with the kind and [registry field](TopicKind::field) of its
    /// topic.
    pub counts: Vec<(TopicKind, Bytes, usize)>,
    /// A log index up to which the port no longer needs messages. Neither this process nor a
    /// successor that takes over its subscribers will poll for them again. A registration with
    /// `None` withdraws any index reported earlier.
    pub delivered: Option<u64>,
}

impl Registration {
    /// Builds the transaction for this registration. Its reply is a log index that precedes the
    /// marker, or nil if the port has been dropped.
    pub fn transaction(&self) -> Transaction {
        let mut args = vec![
            "channels.register".into(),
            self.port.clone(),
            self.number.to_string().into(),
            if self.replaces { "all" } else { "changes" }.into(),
        ];
        for (kind, field, count) in &self.counts {
            args.extend([kind.name().into(), field.clone(), count.to_string().into()]);
        }
        if let Some(index) = self.delivered {
            args.extend([DELIVERED.into(), Bytes::new(), index.to_string().into()]);
        }
        transaction(&args)
    }
}

/// Builds the transaction that drops `port` if its registry entry still equals `value`.
pub fn drop_port_transaction(port: &[u8], value: &[u8]) -> Transaction {
    transaction(&[b"channels.drop", port, value])
}

/// Builds the transaction for one internal command in database 0.
pub(super) fn transaction(args: &[impl AsRef<[u8]>]) -> Transaction {
    super::watch::transaction(0, &Vec::from_iter(args.iter().map(AsRef::as_ref)))
        .expect("an internal command is well-formed and within the transaction limits")
}

//! What a port asks the leader on behalf of its subscribers.
//!
//! ```text
//! Registration 7: news has 2 subscribers here  ->  an entry, with the receipt 7 as its message
//! Poll: after 41-0                             ->  a message, the receipt 7, another message
//! ```
//!
//! The new subscriber gets the second message, and its publisher has counted it. Polls also show the
//! leader that a port is alive, so idle subscribers cause no writes.

use std::time::Duration;

use bytes::{Bytes, BytesMut};

use crate::limits::DEFAULT_MAX_VALUE_BYTES;
use crate::operation::{EventId, Messages, TopicKind};
use crate::transaction::{Reply, ReplyForm, Transaction, put_single};

pub(super) const POLL: &str = "channels.poll";

/// The leader keeps a poll for this long if there is no message.
pub const POLL_WAIT: Duration = Duration::from_secs(1);

/// The subscribers of a port stop counting if one leader has had no poll from it for this long.
pub const LEASE: Duration = Duration::from_secs(5);

/// The reply to a [`Poll`] if the messages after its place are no longer all there.
pub const MISSED: Reply = Reply::fixed_error("TOOOLD the messages after this place are gone");

/// Tells the cluster how many subscribers a port has. It may be repeated.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Registration {
    /// The port's name, which no other port has ever had.
    pub port: Bytes,
    /// It is higher than that of the port's earlier registrations.
    pub number: u64,
    /// Whether it replaces those.
    pub replaces: bool,
    /// The new counts, each with its [field](TopicKind::field).
    pub counts: Vec<(TopicKind, Bytes, usize)>,
}

impl Registration {
    /// The transaction. Its reply is an index before the receipt, or nil if the port was dropped.
    pub fn transaction(&self) -> Transaction {
        let mut words = vec![
            "channels.register".into(),
            self.port.clone(),
            self.number.to_string().into(),
            if self.replaces { "all" } else { "changes" }.into(),
        ];
        for (kind, field, count) in &self.counts {
            words.extend([kind.name().into(), field.clone(), count.to_string().into()]);
        }
        transaction(&words)
    }
}

/// The transaction that drops a port which still has this value in the registry.
pub fn dropping(port: &[u8], value: &[u8]) -> Transaction {
    transaction(&[b"channels.drop", port, value])
}

/// Asks for the messages of all channels after a place, as soon as there are any.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Poll {
    /// The port that asks.
    pub port: Bytes,
    /// The place.
    pub after: EventId,
}

impl Poll {
    /// The poll that a transaction asks for, if it is one.
    #[inline]
    pub fn of(transaction: &Transaction) -> Option<Poll> {
        let mut words = transaction.watch(POLL)?.skip(1);
        let port = transaction.body().slice_ref(words.next()?);
        let after = EventId::parse(words.next()?)?;
        // A port of an earlier release lets anybody send this command.
        transaction.scope.prefix.is_empty().then_some(Poll { port, after })
    }

    /// The transaction that asks for it.
    pub fn transaction(&self) -> Transaction {
        transaction(&[POLL.as_bytes(), &self.port[..], self.after.to_string().as_bytes()])
    }
}

/// The answer to a [`Poll`].
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Polled {
    /// The next [`Messages`].
    pub encoded: Bytes,
    /// The id of the cluster. The places of two clusters have nothing to do with each other.
    pub cluster: Bytes,
}

impl Polled {
    /// The answer as a reply.
    pub fn into_reply(self) -> Reply {
        Reply::Array(vec![Reply::Bulk(self.encoded), Reply::Bulk(self.cluster)])
    }

    /// Reads a reply. `None` if it is an error, or malformed.
    pub fn of(reply: &Reply) -> Option<Polled> {
        let Reply::Array(parts) = reply else { return None };
        let [Reply::Bulk(encoded), Reply::Bulk(cluster), ..] = &parts[..] else { return None };
        let polled = Polled { encoded: encoded.clone(), cluster: cluster.clone() };
        Messages(encoded).are_whole().then_some(polled)
    }
}

fn transaction(words: &[impl AsRef<[u8]>]) -> Transaction {
    let mut body = BytesMut::new();
    put_single(0, words.iter().map(AsRef::as_ref), &mut body);
    Transaction::new(body.freeze(), ReplyForm::Packed, DEFAULT_MAX_VALUE_BYTES)
        .expect("it is small and well-formed")
}

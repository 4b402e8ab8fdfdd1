//! Pub/Sub messages, in the encoding that servers store and client ports receive.
//!
//! ```text
//! message  index:number number:number audience:u8 channel:bytes payload:bytes
//! ```
//!
//! A *client port* is a node's listener for clients. It polls the leader for messages, and passes
//! them on to its own subscribers. Each server keeps the newest messages in a buffer, the *message
//! ring*. [`request::channels`](crate::request::channels) explains how ports register their
//! subscribers.

use bytes::BufMut;
use collections::packing::{put_bytes, put_number, take_bytes, take_number, take_u8};

use crate::item::EventId;

/// The recipients of a message.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Audience {
    /// The subscribers of the message's channel, and of patterns that match the channel.
    Channel,
    /// The subscribers of the message's shard channel.
    Shard,
    /// The client port named by the message's channel.
    ///
    /// Such a message is a *marker*. Its payload is the number of a registration that takes effect
    /// at this position, or empty if the leader has dropped the port. If the channel is empty, the
    /// message is instead an [`Omission`] addressed to all ports.
    Port,
}

impl Audience {
    /// Returns the audience with the given on-disk code.
    pub fn of_code(code: u8) -> Option<Self> {
        [Audience::Channel, Audience::Shard, Audience::Port].get(usize::from(code)).copied()
    }

    /// Returns the name under which `store log` shows messages for this audience.
    pub fn verb(self) -> &'static str {
        match self {
            Audience::Channel => "publish",
            Audience::Shard => "spublish",
            // Released versions of `store log` call a marker a receipt, so keep that name.
            Audience::Port => "receipt",
        }
    }
}

/// The kind of topic that a subscription refers to.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub enum TopicKind {
    /// A channel used with `PUBLISH`.
    Channel,
    /// A pattern that matches channels used with `PUBLISH`.
    Pattern,
    /// A shard channel used with `SPUBLISH`.
    Shard,
}

impl TopicKind {
    /// All kinds of topics, indexed by their codes.
    pub const ALL: [TopicKind; 3] = [TopicKind::Channel, TopicKind::Pattern, TopicKind::Shard];

    /// Returns the name of this kind in the subscription registry.
    pub fn name(self) -> &'static str {
        match self {
            TopicKind::Channel => "channels",
            TopicKind::Pattern => "patterns",
            TopicKind::Shard => "shards",
        }
    }

    /// Returns the registry field for a subscription to `name` by a user restricted to `prefix`.
    /// What a pattern matches depends on the user's prefix, so a pattern's field starts with that
    /// prefix.
    pub fn field(self, prefix: &[u8], name: &[u8]) -> Vec<u8> {
        let mut field = Vec::new();
        if self == TopicKind::Pattern {
            put_bytes(prefix, &mut field);
        }
        field.put_slice(name);
        field
    }
}

/// A published message.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Message<'a> {
    /// The index of the log entry that published the message, and the message's number within that
    /// entry.
    pub id: EventId,
    /// The recipients of the message.
    pub audience: Audience,
    /// The channel name, or the port name if the audience is `Audience::Port`.
    pub channel: &'a [u8],
    /// The message body.
    pub payload: &'a [u8],
}

/// A placeholder for messages that the message ring dropped during a burst.
///
/// No registered port had subscribers for the dropped messages, except on the topics that the
/// omission lists. Those topics received too many messages to keep.
///
/// ```text
/// payload  (kind:u8 field:bytes)*
/// ```
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Omission<'a>(&'a [u8]);

impl<'a> Omission<'a> {
    /// Builds the payload of an omission that lists `topics`, which are identified by their
    /// [registry fields](TopicKind::field).
    pub fn flooded(topics: &[(TopicKind, Vec<u8>)]) -> Vec<u8> {
        let mut payload = Vec::new();
        for (kind, field) in topics {
            payload.put_u8(*kind as u8);
            put_bytes(field, &mut payload);
        }
        payload
    }

    /// Returns the topics whose subscribers have missed messages.
    pub fn topics(self) -> impl Iterator<Item = (TopicKind, &'a [u8])> {
        let mut rest = self.0;
        std::iter::from_fn(move || {
            let kind = TopicKind::ALL.get(usize::from(take_u8(&mut rest)?))?;
            Some((*kind, take_bytes(&mut rest)?))
        })
    }
}

impl<'a> Message<'a> {
    /// Returns this message as an omission, or `None` if it is not one.
    pub fn omission(&self) -> Option<Omission<'a>> {
        (self.audience == Audience::Port && self.channel.is_empty())
            .then_some(Omission(self.payload))
    }

    /// Returns whether subscribers on other shards receive this message. In a deployment that
    /// `serves_cluster_clients`, shard channels and the keyspace notifications of database 0 stay
    /// within their shard, as in a Redis Cluster.
    pub fn reaches_other_shards(&self, serves_cluster_clients: bool) -> bool {
        let starts_with = |start: &[u8]| self.channel.starts_with(start);
        match self.audience {
            Audience::Port => false,
            Audience::Channel | Audience::Shard if !serves_cluster_clients => true,
            Audience::Channel => !starts_with(b"__keyspace@0__") && !starts_with(b"__keyevent@0__"),
            Audience::Shard => false,
        }
    }

    /// Returns whether this is a keyspace notification that a Redis replica would not send. Only a
    /// master expires and evicts keys, and its replicas see that as an ordinary deletion.
    pub fn is_sent_only_by_masters(&self) -> bool {
        let event = match self.channel {
            _ if self.audience != Audience::Channel => return false,
            channel if channel.starts_with(b"__keyspace@0__:") => self.payload,
            channel => channel.strip_prefix(b"__keyevent@0__:").unwrap_or_default(),
        };
        matches!(event, b"expired" | b"hexpired" | b"evicted")
    }

    /// Appends the encoded message to `out`.
    pub fn encode(&self, out: &mut impl BufMut) {
        self.encode_head(out);
        out.put_slice(self.payload);
    }

    /// Appends the encoded message up to, but not including, the payload bytes.
    #[inline]
    pub fn encode_head(&self, out: &mut impl BufMut) {
        put_number(self.id.revision, out);
        put_number(self.id.number.into(), out);
        out.put_u8(self.audience as u8);
        put_bytes(self.channel, out);
        put_number(self.payload.len() as u64, out);
    }
}

/// An iterator over encoded messages.
#[derive(Clone, Copy, Debug)]
pub struct Messages<'a>(pub &'a [u8]);

impl<'a> Messages<'a> {
    /// Returns whether the bytes consist entirely of valid messages.
    pub fn are_whole(mut self) -> bool {
        self.by_ref().for_each(drop);
        self.0.is_empty()
    }

    /// Consumes and returns the next message if it satisfies `is_wanted`.
    pub fn next_if(&mut self, is_wanted: impl FnOnce(&Message<'a>) -> bool) -> Option<Message<'a>> {
        let mut rest = *self;
        rest.next().filter(is_wanted).inspect(|_| *self = rest)
    }
}

impl<'a> Iterator for Messages<'a> {
    type Item = Message<'a>;

    fn next(&mut self) -> Option<Message<'a>> {
        let mut rest = self.0;
        let revision = take_number(&mut rest)?;
        let message = Message {
            id: EventId { revision, number: take_number(&mut rest)?.try_into().ok()? },
            audience: Audience::of_code(take_u8(&mut rest)?)?,
            channel: take_bytes(&mut rest)?,
            payload: take_bytes(&mut rest)?,
        };
        self.0 = rest;
        Some(message)
    }
}

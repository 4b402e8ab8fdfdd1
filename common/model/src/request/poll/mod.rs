//! Long polls, which are reads that wait at a server until there is something new or they time out.
//!
//! - `Events` is sent for a [watch](super::watch), and waits for a change to a key with one of the
//!   watched prefixes. Any server can answer it.
//! - `Keys` is sent for a [blocking command](super::waiter), whose connection is called a *waiter*.
//!   It waits until one of the command's keys has an element and it is this waiter's turn. The
//!   leader answers it.
//! - `Messages` is sent by a client port that has [subscribers](super::channels), and waits for a
//!   message on any channel. The leader answers it.
//! - `Changes` is sent by a client port whose clients cache keys, and waits for a change to any
//!   key. The leader answers it.
//!
//! A [`Poll`] changes no data and carries the position from which to resume, so it can safely be
//! lost, repeated or sent to another server. `codec.rs` defines its encoding between nodes,
//! `commands.rs` its encoding as an internal command, and `answers.rs` the encoding of its
//! [`PollReply`].

mod answers;
mod codec;
mod commands;
#[cfg(test)]
mod tests;

use std::time::Duration;

use bytes::Bytes;
use collections::packing::{put_bytes, put_number, take_bytes, take_number, take_u8};

use super::waiter::{BlockingCommand, replace_ids};
use crate::commands::draft::check_keys;
use crate::commands::{Demand, Spec};
use crate::item::{Event, EventId, Events};
use crate::limits::{MAX_POLL_WAIT, MAX_WATCHED_BYTES, MAX_WATCHED_PREFIXES};
use crate::settings::ClusterSettings;
use crate::transaction::Reply;

/// How long the leader holds a client port's poll if there is nothing new.
const PORT_POLL_WAIT: Duration = Duration::from_secs(1);

/// A long poll.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum Poll {
    /// The poll of a watch.
    Events(EventsPoll),
    /// The poll of a blocking command.
    Keys(KeysPoll),
    /// The poll of a client port that has subscribers.
    Messages(MessagesPoll),
    /// The poll of a client port whose clients track keys.
    Changes(ChangesPoll),
}

impl Poll {
    /// Returns whether only the leader can answer this poll.
    pub fn needs_leader(&self) -> bool {
        !matches!(self, Poll::Events(_))
    }

    /// Returns the waiter's stage, or `None` if this is not the poll of a blocking command.
    pub fn waiter_stage(&self) -> Option<WaiterStage> {
        let Poll::Keys(poll) = self else { return None };
        Some(match poll.ticket {
            _ if poll.args.is_empty() => WaiterStage::Leaves,
            None => WaiterStage::Joins,
            Some(_) => WaiterStage::Waits,
        })
    }

    /// Returns the approximate length of the encoded poll.
    pub fn bytes(&self) -> usize {
        let list = match self {
            Poll::Events(poll) => &poll.prefixes[..],
            Poll::Keys(poll) => &poll.args[..],
            Poll::Messages(poll) => std::slice::from_ref(&poll.port),
            Poll::Changes(_) => &[],
        };
        32 + list.iter().map(|bytes| 4 + bytes.len()).sum::<usize>()
    }

    /// Returns how long a server may hold the poll before answering.
    pub fn wait(&self) -> Duration {
        match self {
            Poll::Events(poll) => poll.wait,
            Poll::Keys(poll) => poll.wait,
            Poll::Messages(_) | Poll::Changes(_) => PORT_POLL_WAIT,
        }
    }
}

/// A server's answer to a [`Poll`].
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum PollReply {
    /// The next events of a watch, which may be none.
    Events(EventsReply),
    /// The history no longer contains all the events that the watch needs.
    TooOld(TooOld),
    /// Tells a waiter whether its turn has come.
    Keys(KeysReply),
    /// The waiter has left its queues.
    Left,
    /// The next Pub/Sub messages, which may be none.
    Messages(MessagesReply),
    /// The message ring no longer contains all the messages that the port needs.
    Missed,
    /// The next changed keys, which may be none.
    Changes(ChangesReply),
}

/// The kind of a [`Poll`], which determines how its answer is decoded.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum PollKind {
    /// [`Poll::Events`].
    Events,
    /// [`Poll::Keys`].
    Keys,
    /// [`Poll::Messages`].
    Messages,
    /// [`Poll::Changes`].
    Changes,
}

/// A poll for the events of keys with certain prefixes.
#[derive(Clone, PartialEq, Eq, Default, Debug)]
pub struct EventsPoll {
    /// The database to watch.
    pub db: u8,
    /// The key prefixes to watch. If there are none, the server answers immediately with a position
    /// that covers the newest revision.
    pub prefixes: Vec<Bytes>,
    /// Only events after this position are returned. The position may be in the future.
    pub after: EventId,
    /// A soft limit on the number of events, or 0 for no limit. Once the answer has this many
    /// events, it takes only the remaining events of the same transaction.
    pub count: u32,
    /// How long the server may wait for an event, up to [`MAX_POLL_WAIT`]. The server may answer
    /// earlier.
    pub wait: Duration,
}

impl EventsPoll {
    /// Returns the poll unchanged if it is within the limits on prefixes.
    ///
    /// # Errors
    /// Returns an error reply if there are too many prefixes or their total size is too large.
    pub fn within_limits(self) -> Result<Self, Reply> {
        let limit = if self.prefixes.len() > MAX_WATCHED_PREFIXES {
            format!("{MAX_WATCHED_PREFIXES} prefixes")
        } else if self.prefixes.iter().map(Bytes::len).sum::<usize>() > MAX_WATCHED_BYTES {
            format!("{MAX_WATCHED_BYTES} bytes of prefixes")
        } else {
            return Ok(self);
        };
        Err(Reply::error(format!("ERR a watch has at most {limit}")))
    }

    /// Returns whether `event` affects any of the watched prefixes.
    #[inline]
    pub fn matches(&self, event: Event<'_>) -> bool {
        self.prefixes.iter().any(|prefix| event.for_prefix(self.db, prefix).is_some())
    }
}

/// The answer to an [`EventsPoll`].
#[derive(Clone, PartialEq, Eq, Default, Debug)]
pub struct EventsReply {
    /// The encoded events. Use [`EventsReply::events`] to iterate over them.
    pub encoded: Bytes,
    /// The position up to which the answer contains all matching events. The next poll starts here.
    ///
    /// This position lies in the middle of a revision only after an expiry, before the first
    /// matching event of a long transaction, or if a single revision does not fit in one reply.
    pub through: EventId,
    /// Whether the answer covers all writes that were acknowledged before the poll was sent.
    pub is_current: bool,
    /// Positions before this one are in the oldest quarter of a full history, and will soon be too
    /// old to resume from.
    pub at_risk_before: EventId,
    /// The cluster's ID. Revisions of different clusters are not comparable.
    pub cluster: Bytes,
    /// Whether the cluster is a shard. If an earlier answer came from another cluster, the watched
    /// database may then have moved.
    pub is_shard: bool,
}

impl EventsReply {
    /// Returns the events in order. Use [`Event::for_prefix`] to get a watcher's view of each.
    pub fn events(&self) -> Events<'_> {
        Events(&self.encoded)
    }
}

/// Reports that the history no longer contains all events after the position of an [`EventsPoll`].
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct TooOld {
    /// The oldest position after which the history is complete.
    pub oldest: EventId,
}

/// A poll that waits until it is a blocking command's turn at one of its keys.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct KeysPoll {
    /// The waiter's position in the queues, or `None` in its first poll.
    pub ticket: Option<QueueTicket>,
    /// How long the leader may hold the poll before answering.
    pub wait: Duration,
    /// For a first poll, how long the leader may keep holding it after sending a
    /// [receipt](super::waiter).
    pub hold: Duration,
    /// The delivery tag of the pop that will follow, or 0 if there is none.
    pub tag: u64,
    /// The database of the awaited keys.
    pub db: u8,
    /// The blocking command and its arguments. Empty if the waiter is leaving the queues.
    pub args: Vec<Bytes>,
}

impl KeysPoll {
    /// Creates a poll that waits up to `time` for the turn of `command`.
    pub fn waiting(command: &BlockingCommand, ticket: Option<QueueTicket>, time: Duration) -> Self {
        let time = Duration::from_millis(time.min(MAX_POLL_WAIT).as_micros().div_ceil(1000) as u64);

        // A first poll gets its receipt at once, and may then be held for `time`. A later poll
        // simply waits for that long.
        let wait = if ticket.is_some() { time } else { Duration::ZERO };
        let db = command.transaction.parts().db;
        KeysPoll { ticket, wait, hold: time - wait, tag: 0, db, args: command.args.clone() }
    }

    /// Creates a poll that gives up `ticket`.
    pub fn leaving(command: &BlockingCommand, ticket: QueueTicket) -> Self {
        KeysPoll { args: Vec::new(), ..KeysPoll::waiting(command, Some(ticket), Duration::ZERO) }
    }

    /// Converts a first poll into the poll to send if it has to be repeated after `receipt` has
    /// arrived. The new poll carries the ticket and the resolved IDs from the receipt. Returns
    /// `None` if this is not a first poll.
    pub fn after_receipt(&self, receipt: &KeysReply) -> Option<Self> {
        self.ticket.is_none().then(|| {
            let mut args = self.args.clone();
            replace_ids(&mut args, &receipt.ids);
            KeysPoll {
                ticket: Some(receipt.ticket),
                wait: self.hold,
                hold: Duration::ZERO,
                args,
                ..*self
            }
        })
    }

    /// Returns whether the command would fail because the cluster with `settings` does not serve its
    /// keys together. These include the destination of a move, for which it does not wait.
    pub fn is_misrouted(&self, settings: &ClusterSettings) -> bool {
        let args = self.args.iter().map(|word| &word[..]);
        let keys = Spec::of(args.clone()).map(|spec| spec.keys_of(args));
        check_keys(settings, self.db.into(), keys.into_iter().flatten()).is_err()
    }

    /// Returns what the command waits for, or `None` if the waiter is leaving.
    pub fn demand(&self) -> Option<Demand> {
        Spec::of(self.args.iter().map(|word| &word[..]))?.demand(&self.args)
    }
}

/// What a [`KeysPoll`] does to the queues of its keys.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum WaiterStage {
    /// The first poll, which obtains a ticket. It reads the keys, so it needs a read index.
    Joins,
    /// A later poll, which waits with the ticket.
    Waits,
    /// A poll that gives up the ticket. It must not overtake the waiter's pop, or the leader would
    /// offer the element to the next waiter.
    Leaves,
}

/// A waiter's position in all of its queues. The lowest ticket is served first. Tickets are unique,
/// and remain valid under later leaders.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Default, Debug)]
pub struct QueueTicket {
    /// The term of the leader that issued the ticket.
    pub term: u64,
    /// The ticket's sequence number at that leader, starting at 1. On a shard, the number is
    /// [tagged](crate::shards::Layout::index_tag).
    pub number: u64,
}

/// The answer to a [`KeysPoll`]. The same type serves as the *receipt*, which is the early reply
/// that gives a first poll its ticket.
#[derive(Clone, PartialEq, Eq, Default, Debug)]
pub struct KeysReply {
    /// The ticket to use in the waiter's later polls.
    pub ticket: QueueTicket,
    /// Whether the waiter should run its command now.
    pub is_ready: bool,
    /// Whether a linearizable read found nothing for the waiter. Only a first poll performs that
    /// read.
    pub was_empty: bool,
    /// After the first poll of an `XREAD`, the command's IDs with each `$` resolved to an actual
    /// ID.
    pub ids: Vec<Bytes>,
    /// Whether the leader recognizes the waiter's pop by its delivery tag, so that the ticket need
    /// not be given up separately.
    pub knows_pop: bool,
}

/// A poll for the messages of all channels after a position. It is answered as soon as there are
/// any.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct MessagesPoll {
    /// The name of the polling port.
    pub port: Bytes,
    /// The position of the last message that the port has received.
    pub after: EventId,
}

/// The answer to a [`MessagesPoll`].
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct MessagesReply {
    /// The next [`Messages`](crate::message::Messages).
    pub encoded: Bytes,
    /// The cluster's ID. Positions in different clusters are not comparable.
    pub cluster: Bytes,
}

// The poll with which a client port follows all changed keys in order to invalidate its clients'
// caches. Its positions are log indexes, so they can be compared with the index in a transaction's
// `Footprint`.
//
// ```text
// change  index:number is_prefix:u8 key:bytes
// ```

/// A poll for the keys that changed after a position. It is answered as soon as there are any.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct ChangesPoll {
    /// The position to resume from, or `None` to request only the newest position.
    pub after: Option<EventId>,
}

/// The answer to a [`ChangesPoll`].
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct ChangesReply {
    /// The next [`ChangedKey`] keys.
    pub encoded: Bytes,
    /// The position at which the next poll starts.
    pub through: EventId,
    /// Identifies the log. Positions in different logs are not comparable.
    pub log: Bytes,
    /// The newest position, after which there are no changes.
    pub newest: EventId,
}

/// A key that has changed, in any database.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct ChangedKey<'a> {
    /// The index of the log entry that changed the key.
    pub index: u64,
    /// The changed key or prefix.
    pub key: &'a [u8],
    /// Whether `key` is a prefix, so that any key that starts with it may have changed.
    pub is_prefix: bool,
}

impl<'a> ChangedKey<'a> {
    /// Creates a change that covers all keys. It represents a flush, or changes up to entry `index`
    /// that are no longer known.
    pub fn everything(index: u64) -> Self {
        ChangedKey { index, key: b"", is_prefix: true }
    }

    /// Appends the encoded change to `out`.
    pub fn encode(&self, out: &mut Vec<u8>) {
        put_number(self.index, out);
        out.push(self.is_prefix.into());
        put_bytes(self.key, out);
    }

    /// Decodes a change from the front of `encoded`.
    pub fn decode(encoded: &mut &'a [u8]) -> Option<Self> {
        let index = take_number(encoded)?;
        let is_prefix = take_u8(encoded)? != 0;
        Some(ChangedKey { index, key: take_bytes(encoded)?, is_prefix })
    }
}

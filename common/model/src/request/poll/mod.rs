//! Long polls: reads that wait at a server until it has something new, or their time is up.
//!
//! | [`Poll`] | sent for | waits for | answered by |
//! | --- | --- | --- | --- |
//! | `Events` | a [watch](super::watch) | a change under some prefixes | any server |
//! | `Keys` | a [blocking command](super::waiter) | its turn at a key that has an element | the leader |
//! | `Messages` | a port's [subscribers](super::channels) | a message on any channel | the leader |
//! | `Changes` | a port's clients with caches | a change of any key | the leader |
//!
//! A poll changes no data, and says itself where to resume. So it can be lost, repeated, or sent to
//! another server. `codec.rs` has its form between nodes, `released.rs` that of earlier releases, and
//! `answers.rs` that of its [`Answer`].

mod answers;
mod codec;
mod released;
#[cfg(test)]
mod tests;

use std::time::Duration;

use bytes::Bytes;
use collections::packing::{put_bytes, put_number, take_bytes, take_number, take_u8};

use super::waiter::{Blocking, replace_ids};
use crate::commands::{Demand, Spec};
use crate::limits::{MAX_POLL_WAIT, MAX_WATCHED_BYTES, MAX_WATCHED_PREFIXES};
use crate::operation::{Event, EventFormat, EventId, Events, FIRST_HIGH_DB};
use crate::transaction::Reply;
use crate::version::{HIGH_DATABASES, TRANSACTIONS};

/// The leader keeps the poll of a port for this long if there is nothing new.
const PORT_WAIT: Duration = Duration::from_secs(1);

/// A long poll.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum Poll {
    /// The poll of a watch.
    Events(EventsPoll),
    /// The poll of a blocking command.
    Keys(KeysPoll),
    /// The poll of a port that has subscribers.
    Messages(MessagesPoll),
    /// The poll of a port whose clients track keys.
    Changes(ChangesPoll),
}

impl Poll {
    /// Whether only the leader answers it.
    pub fn needs_leader(&self) -> bool {
        !matches!(self, Poll::Events(_))
    }

    /// The oldest version whose servers can read it.
    pub fn least_version(&self) -> u32 {
        match self {
            Poll::Events(EventsPoll { db: FIRST_HIGH_DB.., .. })
            | Poll::Keys(KeysPoll { db: FIRST_HIGH_DB.., .. }) => HIGH_DATABASES,
            Poll::Events(_) | Poll::Keys(_) | Poll::Messages(_) | Poll::Changes(_) => TRANSACTIONS,
        }
    }

    /// Its stage, if it is the poll of a waiter.
    pub fn waiter_stage(&self) -> Option<WaiterStage> {
        let Poll::Keys(poll) = self else { return None };
        Some(match poll.ticket {
            _ if poll.words.is_empty() => WaiterStage::Leaves,
            None => WaiterStage::Joins,
            Some(_) => WaiterStage::Waits,
        })
    }

    /// About the length of its binary form.
    pub fn bytes(&self) -> usize {
        let list = match self {
            Poll::Events(poll) => &poll.prefixes[..],
            Poll::Keys(poll) => &poll.words[..],
            Poll::Messages(poll) => std::slice::from_ref(&poll.port),
            Poll::Changes(_) => &[],
        };
        32 + list.iter().map(|bytes| 4 + bytes.len()).sum::<usize>()
    }

    /// How long a server may keep it.
    pub fn wait(&self) -> Duration {
        match self {
            Poll::Events(poll) => poll.wait,
            Poll::Keys(poll) => poll.wait,
            Poll::Messages(_) | Poll::Changes(_) => PORT_WAIT,
        }
    }
}

/// A server's answer to a [`Poll`].
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum Answer {
    /// The next events of a watch, if there are any.
    Events(EventsAnswer),
    /// The history no longer has all events that the watch needs.
    TooOld(TooOld),
    /// Whether it is the waiter's turn.
    Keys(KeysAnswer),
    /// The waiter has left its queues.
    Left,
    /// The next messages, if there are any.
    Messages(MessagesAnswer),
    /// The ring no longer has all messages that the port needs.
    Missed,
    /// The next changed keys, if there are any.
    Changes(ChangesAnswer),
}

/// The variant of a [`Poll`]. It says how to read the answer.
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

/// Asks for the events of some prefixes.
#[derive(Clone, PartialEq, Eq, Default, Debug)]
pub struct EventsPoll {
    /// The database.
    pub db: u8,
    /// The prefixes. Without any, the answer comes at once, and is through the newest revision.
    pub prefixes: Vec<Bytes>,
    /// Only later events are wanted. This place may be in the future.
    pub after: EventId,
    /// The answer ends with the transaction in which it reaches so many events; 0 for no limit.
    pub count: u32,
    /// How long the server may wait for an event, up to
    /// [`MAX_POLL_WAIT`]. It may answer earlier.
    pub wait: Duration,
    /// The events that the watcher can read.
    pub format: EventFormat,
}

impl EventsPoll {
    /// The same poll.
    ///
    /// # Errors
    /// The reply if it has too many prefixes, or too long ones.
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

    /// Whether an event concerns one of its prefixes.
    #[inline]
    pub fn matches(&self, event: Event<'_>) -> bool {
        self.prefixes.iter().any(|prefix| event.for_prefix(self.db, prefix).is_some())
    }
}

/// The answer to an [`EventsPoll`].
#[derive(Clone, PartialEq, Eq, Default, Debug)]
pub struct EventsAnswer {
    /// The encoded events: see [`EventsAnswer::events`].
    pub encoded: Bytes,
    /// The bookmark: the answer has all wanted events up to this place. The next poll begins there.
    ///
    /// It is inside of a revision only after an expiry, before the first wanted event of a long
    /// transaction, or if one revision exceeds a whole reply.
    pub through: EventId,
    /// Whether that includes all writes that were acknowledged before the poll was sent.
    pub is_current: bool,
    /// Places before this one are in the oldest quarter of a full history: too old soon.
    pub at_risk_before: EventId,
    /// The id of the cluster. The revisions of two clusters have nothing to do with each other.
    pub cluster: Bytes,
}

impl EventsAnswer {
    /// The events in their order. [`Event::for_prefix`] gives a watcher's view of each.
    pub fn events(&self) -> Events<'_> {
        Events(&self.encoded)
    }
}

/// The history no longer has all events after the place of an [`EventsPoll`].
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct TooOld {
    /// The oldest place after which it has them all.
    pub oldest: EventId,
}

/// Asks for a waiter's turn at one of its keys.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct KeysPoll {
    /// `None` in its first poll.
    pub ticket: Option<QueueTicket>,
    /// How long the leader may keep it.
    pub wait: Duration,
    /// For a first poll: how long the leader may keep it after a [receipt](super::waiter).
    pub stay: Duration,
    /// The delivery tag of the pop that will follow. 0 for none.
    pub tag: u64,
    /// The database.
    pub db: u8,
    /// Those of its blocking command. Empty if the waiter leaves.
    pub words: Vec<Bytes>,
}

impl KeysPoll {
    /// Asks for the turn of `command`, and waits for up to `time`.
    pub fn waiting(command: &Blocking, ticket: Option<QueueTicket>, time: Duration) -> Self {
        let time = Duration::from_millis(time.min(MAX_POLL_WAIT).as_micros().div_ceil(1000) as u64);
        let wait = if ticket.is_some() { time } else { Duration::ZERO };
        let db = command.transaction.parts().db;
        KeysPoll { ticket, wait, stay: time - wait, tag: 0, db, words: command.words.clone() }
    }

    /// Gives up a ticket.
    pub fn leaving(command: &Blocking, ticket: QueueTicket) -> Self {
        KeysPoll { words: Vec::new(), ..KeysPoll::waiting(command, Some(ticket), Duration::ZERO) }
    }

    /// The poll that repeats this one after its receipt. `None` if this is no first poll.
    pub fn after_receipt(&self, receipt: &KeysAnswer) -> Option<Self> {
        self.ticket.is_none().then(|| {
            let mut words = self.words.clone();
            replace_ids(&mut words, &receipt.ids);
            KeysPoll {
                ticket: Some(receipt.ticket),
                wait: self.stay,
                stay: Duration::ZERO,
                words,
                ..*self
            }
        })
    }

    /// What its command waits for. `None` if the waiter leaves.
    pub fn demand(&self) -> Option<Demand> {
        Spec::of(self.words.iter().map(|word| &word[..]))?.demand(&self.words)
    }
}

/// What a [`KeysPoll`] does to the queues of its keys.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum WaiterStage {
    /// The first poll gets a ticket. It reads the keys, so it needs a read index.
    Joins,
    /// A later poll waits with that ticket.
    Waits,
    /// This one gives the ticket up. It must not overtake the waiter's pop, or the leader would
    /// offer the element to the next waiter.
    Leaves,
}

/// A waiter's place in all queues: the lowest one is served first. It is unique, and stays valid
/// under later leaders.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Default, Debug)]
pub struct QueueTicket {
    /// The term of the leader that has issued it.
    pub term: u64,
    /// Its number at that leader, from 1 on.
    pub number: u64,
}

/// The answer to a [`KeysPoll`], or its receipt.
#[derive(Clone, PartialEq, Eq, Default, Debug)]
pub struct KeysAnswer {
    /// The ticket for its next polls.
    pub ticket: QueueTicket,
    /// Whether it is to run its command now.
    pub is_ready: bool,
    /// Whether a linearizable read has found nothing for it. Only a first poll makes that read.
    pub was_empty: bool,
    /// After the first poll of an `XREAD`: its ids, with a number in place of each `$`.
    pub ids: Vec<Bytes>,
    /// Whether the leader knows the waiter's pop by its tag, so that the ticket need not leave.
    pub knows_pop: bool,
}

/// Asks for the messages of all channels after a place, as soon as there are any.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct MessagesPoll {
    /// The port that asks.
    pub port: Bytes,
    /// The newest format of that port.
    pub origin: u32,
    /// The last message that it has.
    pub after: EventId,
}

/// The answer to a [`MessagesPoll`].
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct MessagesAnswer {
    /// The next [`Messages`](crate::operation::Messages).
    pub encoded: Bytes,
    /// The id of the cluster. The places of two clusters have nothing to do with each other.
    pub cluster: Bytes,
}

// The poll by which a port follows all changed keys, for the caches of its clients. Its places count
// entries of the log, as footprints do.
//
// ```text
// change  index:number is_prefix:u8 key:bytes
// ```

/// Asks for the keys that have changed after a place, as soon as there are any.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct ChangesPoll {
    /// `None` asks only for the newest place.
    pub after: Option<EventId>,
}

/// The answer to a [`ChangesPoll`].
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct ChangesAnswer {
    /// The next [`Changed`] keys.
    pub encoded: Bytes,
    /// The next poll begins at this place.
    pub through: EventId,
    /// The name of the log. The places of two logs have nothing to do with each other.
    pub log: Bytes,
    /// No change is after this place. A leader of format 5 does not tell.
    pub newest: Option<EventId>,
}

/// A key that has changed, in any database.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Changed<'a> {
    /// The entry that has changed it.
    pub index: u64,
    /// The key.
    pub key: &'a [u8],
    /// Whether any key that begins so may have changed.
    pub is_prefix: bool,
}

impl<'a> Changed<'a> {
    /// A flush, or changes up to this entry that are no longer known.
    pub fn everything(index: u64) -> Self {
        Changed { index, key: b"", is_prefix: true }
    }

    /// Appends the binary form.
    pub fn encode(&self, out: &mut Vec<u8>) {
        put_number(self.index, out);
        out.push(self.is_prefix.into());
        put_bytes(self.key, out);
    }

    /// Takes one from the front of `encoded`.
    pub fn take(encoded: &mut &'a [u8]) -> Option<Self> {
        let index = take_number(encoded)?;
        let is_prefix = take_u8(encoded)? != 0;
        Some(Changed { index, key: take_bytes(encoded)?, is_prefix })
    }
}

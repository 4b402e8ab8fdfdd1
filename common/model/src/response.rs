//! The answers to requests, before a protocol words them.
//!
//! A request is answered by a sequence of responses, so no answer is collected in memory first:
//!
//! | request | responses |
//! | --- | --- |
//! | a get of several keys, or a touch that returns items | `Item` or `Miss` for each key, then `End` |
//! | a get of one item with its data (`MetaGet`) | `Item` or `Miss` |
//! | another write | `Written` |
//! | a transaction | `Replied`, or `Item` for a Redis client's `GET` of a plain item |
//! | a listing | `Listed` for each key, then `PageEnd` |
//! | any request that fails | `Refused` alone |

use std::fmt::Display;
use std::net::SocketAddr;

use bytes::Bytes;

use crate::operation::{ItemView, Outcome};
use crate::transaction::Reply;

/// The answer to a request, or a part of it.
#[derive(Clone, Copy)]
pub enum Response<'a> {
    /// The item under a requested key.
    Item(Hit<'a>),
    /// A requested key has no item.
    Miss,
    /// All requested keys are answered.
    End,
    /// A write was applied, now or earlier.
    Written {
        /// What it did.
        outcome: Outcome,
        /// The token of the item that it has stored now, if any.
        cas: Option<u64>,
        /// The item after the write, if the request [needs](crate::request::Confirm::needs_item) it.
        item: Option<Hit<'a>>,
    },
    /// A transaction has run, now or earlier.
    Replied(&'a Reply),
    /// An item on the page of a listing.
    Listed {
        /// The item.
        found: &'a Found<'a>,
        /// The Unix time of the page, in milliseconds.
        now_ms: u64,
    },
    /// The end of a page, with the key after which the next one begins, if there is one.
    PageEnd(Option<&'a [u8]>),
    /// The statistics that were asked for.
    Statistics(&'a Statistics),
    /// The counters of the statistics begin at 0 again.
    CountersReset,
    /// The servers that a client should use, the best first.
    Servers(&'a [SocketAddr]),
    /// All voters, for clients that spread their keys over them.
    Voters {
        /// Higher after each change of the voters.
        version: u64,
        /// Their addresses for clients.
        servers: &'a [SocketAddr],
    },
    /// The request was carried out. For one of [`Kind::Local`](crate::request::Kind::Local), the
    /// protocol knows the answer.
    Done,
    /// This node does not know what is asked for.
    Unsupported,
    /// The words after a topic of statistics are wrong.
    BadArguments,
    /// The request was not executed, or nobody knows.
    Refused(Refusal),
}

/// An item in a response.
#[derive(Clone, Copy)]
pub struct Hit<'a> {
    /// The item.
    pub found: &'a Found<'a>,
    /// Returns its value without a copy. That does not change when the item changes.
    pub share: &'a dyn Fn() -> Bytes,
}

/// Names with their values, in the order in which they are shown.
#[derive(Clone, PartialEq, Eq, Default, Debug)]
pub struct Statistics(Vec<(String, String)>);

impl Statistics {
    /// Adds a value. Its name is one word.
    pub fn put(&mut self, name: &str, value: impl Display) {
        self.0.push((name.to_owned(), value.to_string()));
    }

    /// The names with their values.
    pub fn iter(&self) -> impl Iterator<Item = (&str, &str)> {
        self.0.iter().map(|(name, value)| (&**name, &**value))
    }
}

/// An item, and what this server knows about its use.
#[derive(Clone, Copy, Debug)]
pub struct Found<'a> {
    /// The item.
    pub item: ItemView<'a>,
    /// Whether a client has read it on this server.
    pub was_read: bool,
    /// Seconds since it was last stored or read on this server.
    pub idle_s: u64,
    /// Seconds until it expires. `None` for never.
    pub ttl_s: Option<u64>,
}

/// Why there is no item under a key.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Missing {
    /// It was never stored, or it was deleted or evicted.
    Absent,
    /// It has expired.
    Expired,
    /// It was flushed.
    Flushed,
}

/// How many items a request has read, and how many of them were missing.
#[derive(Clone, Copy, PartialEq, Eq, Default, Debug)]
pub struct Lookups {
    /// The requested items.
    pub keys: u64,
    /// Those that were found.
    pub hits: u64,
    /// Those that had expired.
    pub expired: u64,
    /// Those that were flushed.
    pub flushed: u64,
}

impl Lookups {
    /// Counts the result of a lookup, and returns the item.
    #[inline]
    pub fn note<'a>(&mut self, found: Result<Found<'a>, Missing>) -> Option<Found<'a>> {
        self.keys += 1;
        match &found {
            Ok(_) => self.hits += 1,
            Err(Missing::Absent) => {}
            Err(Missing::Expired) => self.expired += 1,
            Err(Missing::Flushed) => self.flushed += 1,
        }
        found.ok()
    }
}

/// A source of items.
pub trait Items {
    /// The item under `key`. `reads` says whether a client reads it.
    ///
    /// # Errors
    /// There is no such item.
    fn look(&self, key: &[u8], reads: bool) -> Result<Found<'_>, Missing>;

    /// The [value](ItemView::value) under `key`, without a copy. It does not change when the item changes.
    fn share(&self, key: &[u8]) -> Bytes;

    /// Hears which keys will be looked up next, [`PREFETCH_KEYS`] at most. That may make it faster.
    fn prefetch<'k>(&self, _keys: impl Iterator<Item = &'k [u8]>) {}
}

/// So many keys are prefetched together.
pub const PREFETCH_KEYS: usize = 32;

/// Keys that will be looked up in this order. It [prefetches](Items::prefetch) them in time.
pub struct Prefetcher<I> {
    keys: I,
    looked_up: usize,
}

impl<'k, I: Iterator<Item = &'k [u8]>> Prefetcher<I> {
    /// Begins before the first key.
    pub fn new(keys: I) -> Self {
        Prefetcher { keys, looked_up: 0 }
    }

    /// Call this before each lookup.
    #[inline]
    pub fn step(&mut self, items: &impl Items) {
        if self.looked_up.is_multiple_of(PREFETCH_KEYS) {
            items.prefetch(self.keys.by_ref().take(PREFETCH_KEYS));
        }
        self.looked_up += 1;
    }
}

/// The reason why a request has no usual answer.
///
/// | refusal | may have been executed | send it again |
/// | --- | --- | --- |
/// | `NoLeader`, `ShuttingDown`, `DiskFull`, `NotLogged`, `DataDiffer` | no | to another server |
/// | `Busy` | no | to the same server |
/// | `SessionUnknown` | no | in another session |
/// | `TooManySessions` | no | without a session |
/// | `OutcomeUnknown` | yes | with the same ids |
/// | `SessionOver` | yes | no: it could take effect twice |
/// | `TooLarge`, `OutOfMemory`, `ReplyTooLarge`, `NotUpgraded` | as the answer says | no: the answer would be the same |
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Refusal {
    /// No leader has answered in time.
    NoLeader,
    /// The node stops.
    ShuttingDown,
    /// The leader's disk is full.
    DiskFull,
    /// The leader cannot write its log for another reason.
    NotLogged,
    /// The server's data differ from those of the others.
    DataDiffer,
    /// Too many requests are waiting.
    Busy,
    /// The write's session is not open.
    SessionUnknown,
    /// The write would open a session, and there is no room for another one.
    TooManySessions,
    /// The write may or may not have taken effect.
    OutcomeUnknown,
    /// The write's session is not open, but an earlier sending of the write may have taken effect.
    SessionOver,
    /// The value is over the limit.
    TooLarge,
    /// The server has no memory left for the item.
    OutOfMemory,
    /// The requested values do not fit into one answer.
    ReplyTooLarge,
    /// A server of the cluster has a program without transactions.
    NotUpgraded,
}

impl Refusal {
    /// Whether the request was not executed, for a reason that a working leader ends. A leader that
    /// cannot write its log needs an operator.
    pub fn is_outage(self) -> bool {
        self.can_be_repeated() && !matches!(self, Refusal::DiskFull | Refusal::NotLogged)
    }

    /// Whether the request was certainly not executed, and may succeed if it is sent again.
    pub fn can_be_repeated(self) -> bool {
        match self {
            Refusal::NoLeader
            | Refusal::ShuttingDown
            | Refusal::DiskFull
            | Refusal::NotLogged
            | Refusal::DataDiffer
            | Refusal::Busy
            | Refusal::SessionUnknown
            | Refusal::TooManySessions => true,
            Refusal::OutcomeUnknown
            | Refusal::SessionOver
            | Refusal::TooLarge
            | Refusal::OutOfMemory
            | Refusal::ReplyTooLarge
            | Refusal::NotUpgraded => false,
        }
    }
}

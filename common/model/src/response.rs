//! Protocol-independent responses to requests.
//!
//! A request is answered with a sequence of responses, so the complete reply never has to be
//! collected in memory:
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

use crate::item::ItemView;
use crate::operation::Outcome;
use crate::transaction::Reply;

/// The reply to a request, or a part of that reply.
#[derive(Clone, Copy)]
pub enum Response<'a> {
    /// The item stored under a requested key.
    Item(Hit<'a>),
    /// A requested key does not exist.
    Miss,
    /// All requested keys have been answered.
    End,
    /// A write was applied, either now or by an earlier attempt.
    Written {
        /// The outcome of the write.
        outcome: Outcome,
        /// The CAS token of the item that the write has just stored, if any.
        cas: Option<u64>,
        /// The item after the write, if the request [needs](crate::request::AckFormat::needs_item)
        /// it.
        item: Option<Hit<'a>>,
    },
    /// A transaction ran, either now or in an earlier attempt.
    Replied(&'a Reply),
    /// An item on a page of a listing.
    Listed {
        /// The listed item and its usage data.
        found: &'a ItemWithUsage<'a>,
        /// The time at which the page was read, in Unix milliseconds.
        now_ms: u64,
    },
    /// The end of a page, with the key after which the next page starts if there is one.
    PageEnd(Option<&'a [u8]>),
    /// The requested statistics.
    Statistics(&'a Statistics),
    /// The statistics counters were reset to 0.
    CountersReset,
    /// The servers that a client should use, in order of preference.
    Servers(&'a [SocketAddr]),
    /// All voters, for clients that distribute their keys across servers.
    Voters {
        /// A number that increases whenever the set of voters changes.
        version: u64,
        /// The voters' client addresses.
        servers: &'a [SocketAddr],
    },
    /// The request was carried out. For a
    /// [`RequestKind::Local`](crate::request::RequestKind::Local) request, the protocol supplies
    /// the reply.
    Done,
    /// This node does not support the request.
    Unsupported,
    /// The arguments after a `stats` topic are invalid.
    BadArguments,
    /// The request was not executed, or its outcome is unknown.
    Refused(Refusal),
}

/// An item in a response.
#[derive(Clone, Copy)]
pub struct Hit<'a> {
    /// The item and its usage data.
    pub found: &'a ItemWithUsage<'a>,
    /// Returns the item's value without copying it. The returned bytes are unaffected by later
    /// changes to the item.
    pub share: &'a dyn Fn() -> Bytes,
}

/// Named statistics, in display order.
#[derive(Clone, PartialEq, Eq, Default, Debug)]
pub struct Statistics(Vec<(String, String)>);

impl Statistics {
    /// Adds a statistic. `name` must be a single word.
    pub fn put(&mut self, name: &str, value: impl Display) {
        self.0.push((name.to_owned(), value.to_string()));
    }

    /// Returns an iterator over the names and values.
    pub fn iter(&self) -> impl Iterator<Item = (&str, &str)> {
        self.0.iter().map(|(name, value)| (&**name, &**value))
    }
}

/// An item together with this server's usage data for it.
#[derive(Clone, Copy, Debug)]
pub struct ItemWithUsage<'a> {
    /// The stored item.
    pub item: ItemView<'a>,
    /// Whether a client has read the item on this server.
    pub was_read: bool,
    /// The number of seconds since the item was last stored or read on this server.
    pub idle_s: u64,
    /// The number of seconds until the item expires, or `None` if it never does.
    pub ttl_s: Option<u64>,
}

/// The reason why a key has no item.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum MissReason {
    /// The item was never stored, or was deleted or evicted.
    Absent,
    /// The item has expired.
    Expired,
    /// The item was removed by a flush.
    Flushed,
}

/// Counts the keys that a request has looked up, by result.
#[derive(Clone, Copy, PartialEq, Eq, Default, Debug)]
pub struct Lookups {
    /// The number of keys looked up.
    pub keys: u64,
    /// The number of keys that were found.
    pub hits: u64,
    /// The number of keys whose items had expired.
    pub expired: u64,
    /// The number of keys whose items had been flushed.
    pub flushed: u64,
}

impl Lookups {
    /// Counts the result of a lookup, and returns the item if it was found.
    #[inline]
    pub fn record<'a>(
        &mut self,
        found: Result<ItemWithUsage<'a>, MissReason>,
    ) -> Option<ItemWithUsage<'a>> {
        self.keys += 1;
        match &found {
            Ok(_) => self.hits += 1,
            Err(MissReason::Absent) => {}
            Err(MissReason::Expired) => self.expired += 1,
            Err(MissReason::Flushed) => self.flushed += 1,
        }
        found.ok()
    }
}

/// A source of items.
pub trait ItemSource {
    /// Looks up the item at `key`. `counts_as_read` indicates whether the lookup counts as a read
    /// by a client.
    ///
    /// # Errors
    /// Returns the reason why there is no item.
    fn lookup(&self, key: &[u8], counts_as_read: bool) -> Result<ItemWithUsage<'_>, MissReason>;

    /// Returns the [value](ItemView::value) at `key` without copying it. The returned bytes are
    /// unaffected by later changes to the item.
    fn share(&self, key: &[u8]) -> Bytes;

    /// Hints that `keys`, at most [`PREFETCH_KEYS`] of them, will be looked up next, which may
    /// speed up those lookups.
    fn prefetch<'k>(&self, _keys: impl Iterator<Item = &'k [u8]>) {}
}

/// The number of keys that are prefetched together.
pub const PREFETCH_KEYS: usize = 32;

/// [Prefetches](ItemSource::prefetch) a sequence of keys in groups, ahead of looking them up in
/// order.
pub struct Prefetcher<I> {
    keys: I,
    looked_up: usize,
}

impl<'k, I: Iterator<Item = &'k [u8]>> Prefetcher<I> {
    /// Creates a prefetcher positioned before the first key.
    pub fn new(keys: I) -> Self {
        Prefetcher { keys, looked_up: 0 }
    }

    /// Prefetches the next group of keys if needed. Call this before each lookup.
    #[inline]
    pub fn step(&mut self, items: &impl ItemSource) {
        if self.looked_up.is_multiple_of(PREFETCH_KEYS) {
            items.prefetch(self.keys.by_ref().take(PREFETCH_KEYS));
        }
        self.looked_up += 1;
    }
}

/// The reason why a request did not get a normal reply.
///
/// | refusal | may have been executed | retry |
/// | --- | --- | --- |
/// | `NoLeader`, `ShuttingDown`, `DiskFull`, `NotLogged`, `DataDiffer` | no | on another server |
/// | `Busy` | no | on the same server |
/// | `SessionUnknown` | no | in another session |
/// | `TooManySessions` | no | without a session |
/// | `OutcomeUnknown` | yes | with the same IDs |
/// | `SessionOver` | yes | no, because it could take effect twice |
/// | `OtherShard` | no | at a load balancer |
/// | `NotServing`, `Moving`, `Sharded` | no | no, until the shard has changed |
/// | `TooLarge`, `OutOfMemory`, `ReplyTooLarge`, `NotUpgraded` | see the reply | no, same result |
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Refusal {
    /// No leader replied in time.
    NoLeader,
    /// The node is shutting down.
    ShuttingDown,
    /// The leader's disk is full.
    DiskFull,
    /// The leader cannot write its log for a reason other than a full disk.
    NotLogged,
    /// The server's data differs from that of the other servers.
    DataDiffer,
    /// Too many requests are waiting.
    Busy,
    /// The write's session is not open.
    SessionUnknown,
    /// The write would open a session, but the session limit has been reached.
    TooManySessions,
    /// The write may or may not have taken effect.
    OutcomeUnknown,
    /// The write's session is not open, and an earlier attempt may have taken effect.
    SessionOver,
    /// The value exceeds the size limit.
    TooLarge,
    /// The server has no memory left for the item.
    OutOfMemory,
    /// The requested values do not fit in one reply.
    ReplyTooLarge,
    /// A server in the cluster runs a release that does not support transactions.
    NotUpgraded,
    /// The cluster is a [shard](crate::shards) that supports neither memcached commands nor watches,
    /// because its deployment is not completely upgraded.
    Sharded,
    /// The request has reached a server's own port, and the server's shard does not serve its keys.
    OtherShard,
    /// The shard serves no keys, or lacks those of the request, until an operator has acted.
    NotServing,
    /// The write would delete many keys, some of which are moving between shards.
    Moving,
}

impl Refusal {
    /// Returns whether the request was not executed for a reason that goes away once a working
    /// leader is available. This excludes a leader that cannot write its log, which needs an
    /// operator.
    pub fn is_outage(self) -> bool {
        self.is_retryable() && !matches!(self, Refusal::DiskFull | Refusal::NotLogged)
    }

    /// Returns whether the request was definitely not executed and may succeed if retried.
    pub fn is_retryable(self) -> bool {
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
            | Refusal::NotUpgraded
            | Refusal::Sharded
            | Refusal::OtherShard
            | Refusal::NotServing
            | Refusal::Moving => false,
        }
    }
}

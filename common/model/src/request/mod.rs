//! Client requests, independent of the protocol in which they arrived.
//!
//! A request describes what to do and the form in which the client wants the reply ([`ItemFormat`],
//! [`AckFormat`], [`ListFormat`] or flags). Only a protocol's codec interprets the form.
//!
//! A *batch* is a group of consecutive requests from one connection. A *forwarder* is a load
//! balancer, a follower or the client library when it sends a batch to a server. Its *session*
//! numbers its writes, so that servers can recognize retries.

pub mod channels;
pub mod hot_keys;
mod permissions;
pub mod poll;
pub mod replicas;
pub mod settlements;
mod shards;
pub mod spreading;
pub mod waiter;
pub mod watch;

use std::fmt;

use bytes::{Bytes, BytesMut};

use crate::limits::MAX_LINE_BYTES;
use crate::operation::{Fetch, Operation, Refresh, Touch, pack_key, packed_keys};
use crate::transaction::{ReplyEncoding, Transaction};
use poll::Poll;

/// A client request. Keys and values are slices of the received bytes.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum Request {
    /// `get` and `gets`.
    Get {
        /// The keys to read.
        keys: Keys,
        /// How the items are formatted in the reply.
        form: ItemFormat,
    },
    /// `mg` without flags that write, and `me`.
    MetaGet {
        /// The key to read.
        key: Bytes,
        /// The flags that select the data to return, exactly as in the request.
        flags: Bytes,
        /// Whether the command is `me`, which returns everything known about the item.
        debug: bool,
        /// Whether the client may be told to recompute a stale item, which requires a write.
        claims: bool,
        /// Whether the read leaves the item's usage data for eviction untouched.
        peeks: bool,
    },
    /// `ml`, `lru_crawler metadump` and `mgdump`. A listing is always alone in its batch.
    List(List),
    /// A change to the replicated state.
    Write {
        /// The operation to apply.
        operation: Operation<Bytes>,
        /// The form of the reply.
        confirm: AckFormat,
    },
    /// A list of conditions and commands, which may read and write several keys.
    Transaction(Transaction),
    /// A read that waits at a server. A poll is always alone in its batch.
    Poll(Box<Poll>),
    /// A request that the connection handler has already answered with these bytes, such as a
    /// command that `MULTI` has queued. Unlike in [`Request::Answered`], the reply may be built at
    /// run time, and there are no flags to suppress it or to close the connection.
    Replied(Bytes),
    /// `version`.
    Version,
    /// `stats [what]`.
    Stats {
        /// The arguments after `stats`, which may be empty.
        what: Bytes,
    },
    /// `verbosity N`, and the binary protocol's `Noop`.
    Verbosity {
        /// The log level for the node that the client is connected to. It is not forwarded.
        level: Option<u8>,
        /// Whether the client wants no reply.
        noreply: bool,
    },
    /// `get-servers` and `config get cluster`: lists the servers, the leader first.
    Discover {
        /// Whether the reply uses ElastiCache's format.
        elasticache: bool,
    },
    /// `quit`, which closes the connection.
    Quit,
    /// A request with a constant reply that is known without executing it: an invalid request, one
    /// that the client is not permitted to make, a login, or `mn`. For a reply that is built at run
    /// time, see [`Request::Replied`].
    Answered {
        /// The reply, already formatted for the protocol that parsed the request.
        reply: &'static str,
        /// Whether the reply is suppressed. After `noreply`, memcached suppresses some errors too.
        silent: bool,
        /// Whether to close the connection after the reply.
        close: bool,
    },
}

/// The keys of a get, in request order. There is always at least one.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum Keys {
    /// One key, the usual case.
    One(Bytes),
    /// Several keys, [packed](pack_key).
    Many(Bytes),
}

impl Keys {
    /// Iterates over the keys.
    #[inline]
    pub fn iter(&self) -> impl Iterator<Item = &[u8]> {
        let (one, many) = match self {
            Keys::One(key) => (Some(&key[..]), &[][..]),
            Keys::Many(packed) => (None, &packed[..]),
        };
        one.into_iter().chain(packed_keys(many))
    }

    /// Splits off the last `count` keys. At least one key must remain.
    #[must_use]
    fn split_off_last(&mut self, count: usize) -> Self {
        let Keys::Many(packed) = self else { return Keys::Many(Bytes::new()) };
        let last = split_off_last(packed, count);
        *self = Keys::packed(std::mem::take(packed));
        Keys::packed(last)
    }

    /// Wraps keys that were packed by [`pack_key`].
    pub fn packed(packed: Bytes) -> Self {
        match packed.first() {
            Some(length) if usize::from(*length) + 1 == packed.len() => {
                Keys::One(packed.slice(1..))
            }
            _ => Keys::Many(packed),
        }
    }
}

/// Splits off the last `count` keys from `packed`.
fn split_off_last(packed: &mut Bytes, count: usize) -> Bytes {
    let kept_keys = packed_keys(packed).count().saturating_sub(count);
    let at = packed_keys(packed).take(kept_keys).map(|key| 1 + key.len()).sum();
    packed.split_off(at)
}

impl<B: AsRef<[u8]>> FromIterator<B> for Keys {
    fn from_iter<I: IntoIterator<Item = B>>(keys: I) -> Self {
        let mut packed = BytesMut::new();
        keys.into_iter().for_each(|key| pack_key(key.as_ref(), &mut packed));
        Keys::packed(packed.freeze())
    }
}

/// How items are formatted in the reply to a get.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum ItemFormat {
    /// Text lines, for `get`.
    Lines,
    /// Text lines with CAS tokens, for `gets`.
    LinesWithCas,
    /// Typed values for a frame of the binary protocol, whose requests have one key.
    Typed,
}

/// The form of the reply to a write.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum AckFormat {
    /// No reply, as requested with `noreply`.
    Nothing,
    /// The outcome of the write.
    Outcome,
    /// Typed values for a frame of the binary protocol: the outcome, and the new CAS token if there
    /// is one. A touch returns the item.
    Typed,
    /// [`Refusal::TooLarge`](crate::response::Refusal::TooLarge). The write deletes the old value
    /// so that clients do not mistake it for the new one.
    TooLarge,
    /// The reply to a meta command with these flags.
    Meta(Bytes),
}

impl AckFormat {
    /// Returns the reply form for a text command, which is `Nothing` if `noreply` is set.
    pub fn from_noreply(noreply: bool) -> Self {
        if noreply { AckFormat::Nothing } else { AckFormat::Outcome }
    }

    /// Returns whether the reply may include data about the item after the write.
    #[inline]
    pub fn needs_item(&self) -> bool {
        matches!(self, AckFormat::Meta(_))
    }
}

/// What a node needs in order to answer a request. Code that distinguishes between requests must
/// use either this type or a `match` without a wildcard.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum RequestKind {
    /// The request needs a log entry.
    Write,
    /// The request needs the current items.
    Read,
    /// The request needs the receiving node's knowledge of the cluster or of itself.
    Cluster,
    /// The request needs nothing, so every node gives the same reply.
    Local,
}

impl From<Poll> for Request {
    fn from(poll: Poll) -> Self {
        Request::Poll(Box::new(poll))
    }
}

impl From<Transaction> for Request {
    fn from(transaction: Transaction) -> Self {
        Request::Transaction(transaction)
    }
}

impl Request {
    /// Creates a [`Request::Answered`] that leaves the connection open.
    pub fn answered(reply: &'static str, silent: bool) -> Self {
        Request::Answered { reply, silent, close: false }
    }

    /// Returns what a node needs in order to answer the request.
    #[inline]
    pub fn kind(&self) -> RequestKind {
        match self {
            Request::Write { .. } => RequestKind::Write,
            Request::Transaction(transaction) if transaction.needs().entry => RequestKind::Write,
            Request::Transaction(_) | Request::Poll(_) => RequestKind::Read,
            Request::Get { .. } | Request::MetaGet { .. } | Request::List(_) => RequestKind::Read,
            Request::Stats { .. } | Request::Discover { .. } => RequestKind::Cluster,
            Request::Version
            | Request::Verbosity { .. }
            | Request::Quit
            | Request::Replied(_)
            | Request::Answered { .. } => RequestKind::Local,
        }
    }

    /// Returns whether the request must go through the log.
    #[inline]
    pub fn is_write(&self) -> bool {
        self.kind() == RequestKind::Write
    }

    /// Returns the transaction, or `None` for any other request.
    #[inline]
    pub fn transaction(&self) -> Option<&Transaction> {
        if let Request::Transaction(transaction) = self { Some(transaction) } else { None }
    }

    /// Returns the poll, or `None` for any other request.
    #[inline]
    pub fn poll(&self) -> Option<&Poll> {
        if let Request::Poll(poll) = self { Some(poll) } else { None }
    }

    /// Returns whether the request may take long to answer. Such a request is alone in its batch,
    /// and is answered in parts.
    #[inline]
    pub fn is_long(&self) -> bool {
        match self {
            Request::List(_) | Request::Poll(_) => true,
            Request::Get { keys: Keys::Many(packed), .. } => packed.len() > MAX_LINE_BYTES,
            Request::Write { .. } => self.touched_items() > 1,
            // A `Packed` transaction arrives over memcached's protocol, so it could otherwise share
            // a batch with plain writes. It is kept alone because either all writes in a batch must
            // be transactions, or none. The other cases are `KEYS`, which examines all items, a
            // save, which must include only the earlier commands of its pipeline, a read that is
            // served outside the command table, and a blocking command.
            Request::Transaction(transaction) => {
                transaction.form == ReplyEncoding::Packed
                    || (transaction.needs().any_key
                        && (transaction.lists_keys() || transaction.save_mode().is_some()))
                    || transaction.is_standalone()
                    || transaction.may_block()
            }
            Request::Get { keys: Keys::One(_), .. }
            | Request::MetaGet { .. }
            | Request::Version
            | Request::Stats { .. }
            | Request::Verbosity { .. }
            | Request::Discover { .. }
            | Request::Quit
            | Request::Replied(_)
            | Request::Answered { .. } => false,
        }
    }

    /// Returns the keys that a `get`, `mg` or `me` reads.
    #[inline]
    pub fn keys_to_read(&self) -> impl Iterator<Item = &[u8]> {
        let (many, one) = match self {
            Request::Get { keys, .. } => (Some(keys), None),
            Request::MetaGet { key, .. } => (None, Some(&key[..])),
            Request::Transaction(_)
            | Request::Poll(_)
            | Request::List(_)
            | Request::Write { .. }
            | Request::Version
            | Request::Stats { .. }
            | Request::Verbosity { .. }
            | Request::Discover { .. }
            | Request::Quit
            | Request::Replied(_)
            | Request::Answered { .. } => (None, None),
        };
        many.into_iter().flat_map(|keys| keys.iter()).chain(one)
    }

    /// Returns the number of items that a `gat` or `gats` requests, or 0 for other requests.
    #[inline]
    pub fn touched_items(&self) -> usize {
        if let Request::Write { operation: Operation::Touch(touch), .. } = self
            && touch.fetch != Fetch::Outcome
        {
            return touch.keys().count();
        }
        0
    }

    /// Splits off a request for the last `count` keys of a `get` or `gat`. At least one key must
    /// remain. Returns `None` for other requests.
    #[must_use]
    pub fn split_off_last(&mut self, count: usize) -> Option<Request> {
        if let Request::Get { keys, form } = self {
            return Some(Request::Get { keys: keys.split_off_last(count), form: *form });
        }
        let Request::Write { operation: Operation::Touch(touch), confirm } = self else {
            return None;
        };
        let keys = split_off_last(&mut touch.keys, count);
        let operation = Operation::Touch(Touch { keys, ..*touch });
        Some(Request::Write { operation, confirm: confirm.clone() })
    }

    /// Converts an `mg` that may claim a stale item into a write.
    pub fn claim(&mut self) {
        if let Request::MetaGet { key, flags, claims: true, .. } = self {
            let operation = Operation::Refresh(Refresh::of(std::mem::take(key)));
            *self = Request::Write { operation, confirm: AckFormat::Meta(std::mem::take(flags)) };
        }
    }

    /// Returns whether the client wants no reply.
    #[inline]
    pub fn noreply(&self) -> bool {
        match self {
            Request::Write { confirm, .. } => *confirm == AckFormat::Nothing,
            Request::Verbosity { noreply, .. } => *noreply,
            Request::Answered { silent, .. } => *silent,
            Request::Get { .. }
            | Request::MetaGet { .. }
            | Request::List(_)
            | Request::Version
            | Request::Stats { .. }
            | Request::Discover { .. }
            | Request::Poll(_)
            | Request::Transaction(_)
            | Request::Replied(_)
            | Request::Quit => false,
        }
    }
}

/// The requests at the end of a batch that are deferred until later.
#[derive(Clone, Copy, PartialEq, Eq, Default, Debug)]
pub struct DeferredCount {
    /// The number of deferred requests.
    pub requests: usize,
    /// If the first deferred request is a `get`, the number of its keys that remain. 0 means all of
    /// them.
    pub keys: usize,
}

/// The IDs of a batch's writes, by which retries are recognized.
#[derive(Clone, Copy, PartialEq, Eq, Default, Debug)]
pub struct WriteIds {
    /// The forwarder's session, or 0 if it has none.
    pub session: u64,
    /// The sequence number of the batch's first request. Without a session, it is random and serves
    /// only to identify the batch in log messages.
    pub first_sequence: u64,
    /// All requests with lower sequence numbers have been answered to their clients, so their
    /// replies no longer need to be kept.
    pub done_below: u64,
    /// Whether an earlier attempt may have taken effect.
    pub is_retry: bool,
}

impl WriteIds {
    /// Returns the ID of the batch in log messages, or `None` if no other node knows about the
    /// batch.
    pub fn trace(&self) -> Option<TraceId> {
        let trace = TraceId { session: self.session, first_sequence: self.first_sequence };
        (trace != TraceId::default()).then_some(trace)
    }
}

/// Identifies a batch of requests in the log messages of every node that it passes through.
/// Formatted as 32 hexadecimal digits.
#[derive(Clone, Copy, PartialEq, Eq, Default, Debug)]
pub struct TraceId {
    session: u64,
    first_sequence: u64,
}

impl fmt::Display for TraceId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{:016x}{:016x}", self.session, self.first_sequence)
    }
}

/// A request for a page of items.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct List {
    /// The prefix of the keys to list, which may be empty.
    pub prefix: Bytes,
    /// Only keys after this one are listed. If empty, the listing starts at the beginning.
    pub after: Bytes,
    /// The maximum number of keys on the page.
    pub count: u32,
    /// Whether the page may be incomplete, or even empty, although more keys follow. This keeps
    /// each page quick regardless of the number of items.
    pub may_end_early: bool,
    /// The form of the reply.
    pub form: ListFormat,
}

/// The form of a listing.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum ListFormat {
    /// `ml` with these flags: one page.
    Keys(Bytes),
    /// `lru_crawler metadump`: all pages.
    Metadump,
    /// `lru_crawler mgdump`: all pages.
    Mgdump,
    /// `stats cachedump`: one page, with no indication of whether more follow.
    Cachedump,
}

impl List {
    /// Returns whether the client asked for all pages.
    pub fn is_dump(&self) -> bool {
        matches!(self.form, ListFormat::Metadump | ListFormat::Mgdump)
    }
}

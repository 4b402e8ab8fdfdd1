//! The requests of clients, whichever protocol they came in.
//!
//! A request says what is to be done, and in which form its client wants the answer ([`Form`],
//! [`Confirm`], [`ListForm`], flags). Only a protocol's codec reads the form.

pub mod channels;
pub mod hot_keys;
pub mod poll;
mod rights;
pub mod settlements;
pub mod waiter;
pub mod watch;

use std::fmt;

use bytes::{Bytes, BytesMut};

use crate::limits::MAX_LINE_BYTES;
use crate::operation::{Fetch, Operation, Refresh, Touch, pack_key, packed_keys};
use crate::transaction::{ReplyForm, Transaction};
use crate::version::ERROR_CAUSES;
use poll::Poll;

/// One request of a client. Keys and values are slices of the received bytes.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum Request {
    /// `get` and `gets`.
    Get {
        /// The keys.
        keys: Keys,
        /// The form of the items in the answer.
        form: Form,
    },
    /// `mg` without flags that write, and `me`.
    MetaGet {
        /// The key.
        key: Bytes,
        /// The flags that ask for data, as in the request.
        flags: Bytes,
        /// Whether it is `me`, which returns everything known about the item.
        debug: bool,
        /// Whether the client may be told to make a new value of a stale item. That is a write.
        claims: bool,
        /// Whether the read does not count as a use of the item.
        peeks: bool,
    },
    /// `ml`, `lru_crawler metadump` and `mgdump`. It has a batch of its own.
    List(List),
    /// A change of the replicated state.
    Write {
        /// The change.
        operation: Operation<Bytes>,
        /// The form of the answer.
        confirm: Confirm,
    },
    /// Conditions and commands, which may read and write several keys.
    Transaction(Transaction),
    /// A read that waits at a server. It has a batch of its own.
    Poll(Box<Poll>),
    /// A request that its connection has answered itself, with these bytes.
    Replied(Bytes),
    /// `version`.
    Version,
    /// `stats [what]`.
    Stats {
        /// The words after `stats`; may be empty.
        what: Bytes,
    },
    /// `verbosity N`, and the binary protocol's `Noop`.
    Verbosity {
        /// How much the node that the client has asked should log. It is not forwarded.
        level: Option<u8>,
        /// Whether the client wants no reply.
        noreply: bool,
    },
    /// `get-servers` and `config get cluster`: lists the servers, the leader first.
    Discover {
        /// Whether the answer has the form of ElastiCache.
        elasticache: bool,
    },
    /// `quit`: close the connection.
    Quit,
    /// A request whose answer is known before anybody executes it: an invalid one, one that its
    /// client may not make, a login, or `mn`.
    Answered {
        /// The reply, in the words of the protocol that has read the request.
        reply: &'static str,
        /// Whether the client gets no answer. memcached does not answer all errors after `noreply`.
        silent: bool,
        /// Whether to close the connection after the reply.
        close: bool,
    },
}

/// The keys of a get in the order of the request, at least one.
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

    /// Splits off the last `count` keys. At least one key must stay.
    #[must_use]
    fn split_off_last(&mut self, count: usize) -> Self {
        let Keys::Many(packed) = self else { return Keys::Many(Bytes::new()) };
        let last = split_off_last(packed, count);
        *self = Keys::packed(std::mem::take(packed));
        Keys::packed(last)
    }

    /// Takes keys that [`pack_key`] has packed.
    pub fn packed(packed: Bytes) -> Self {
        match packed.first() {
            Some(length) if usize::from(*length) + 1 == packed.len() => {
                Keys::One(packed.slice(1..))
            }
            _ => Keys::Many(packed),
        }
    }
}

/// Splits off the last `count` of packed keys.
fn split_off_last(packed: &mut Bytes, count: usize) -> Bytes {
    let stay = packed_keys(packed).count().saturating_sub(count);
    let at = packed_keys(packed).take(stay).map(|key| 1 + key.len()).sum();
    packed.split_off(at)
}

impl<B: AsRef<[u8]>> FromIterator<B> for Keys {
    fn from_iter<I: IntoIterator<Item = B>>(keys: I) -> Self {
        let mut packed = BytesMut::new();
        keys.into_iter().for_each(|key| pack_key(key.as_ref(), &mut packed));
        Keys::packed(packed.freeze())
    }
}

/// The form of the items in the answer to a get.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Form {
    /// Lines, for `get`.
    Lines,
    /// Lines with cas tokens, for `gets`.
    LinesWithCas,
    /// Typed values for a frame of the binary protocol, whose requests have one key.
    Typed,
}

/// The form of the answer to a write.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum Confirm {
    /// No answer: `noreply`.
    Nothing,
    /// The outcome.
    Outcome,
    /// Typed values for a frame of the binary protocol: the outcome, and the new cas token if there
    /// is one. A touch returns the item.
    Typed,
    /// [`Refusal::TooLarge`](crate::response::Refusal::TooLarge). The write deletes the old
    /// value, so that clients do not take that for the new one.
    TooLarge,
    /// The answer to a meta command with these flags.
    Meta(Bytes),
}

impl Confirm {
    /// The form for a text command.
    pub fn unless(noreply: bool) -> Self {
        if noreply { Confirm::Nothing } else { Confirm::Outcome }
    }

    /// Whether the answer may tell about the item as it is after the write.
    #[inline]
    pub fn needs_item(&self) -> bool {
        matches!(self, Confirm::Meta(_))
    }
}

/// What is needed to answer a request. All code that treats requests differently uses this, or a
/// match without a wildcard.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Kind {
    /// A log entry.
    Write,
    /// The current items.
    Read,
    /// What the receiver knows about the cluster or itself.
    Cluster,
    /// Nothing: every node gives the same answer.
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
    /// A request with this answer: see [`Request::Answered`].
    pub fn answered(reply: &'static str, silent: bool) -> Self {
        Request::Answered { reply, silent, close: false }
    }

    /// What the request needs.
    #[inline]
    pub fn kind(&self) -> Kind {
        match self {
            Request::Write { .. } => Kind::Write,
            Request::Transaction(transaction) if transaction.needs().entry => Kind::Write,
            Request::Transaction(_) | Request::Poll(_) => Kind::Read,
            Request::Get { .. } | Request::MetaGet { .. } | Request::List(_) => Kind::Read,
            Request::Stats { .. } | Request::Discover { .. } => Kind::Cluster,
            Request::Version
            | Request::Verbosity { .. }
            | Request::Quit
            | Request::Replied(_)
            | Request::Answered { .. } => Kind::Local,
        }
    }

    /// Whether it must go through the log.
    #[inline]
    pub fn is_write(&self) -> bool {
        self.kind() == Kind::Write
    }

    /// The transaction, if it is one.
    #[inline]
    pub fn transaction(&self) -> Option<&Transaction> {
        if let Request::Transaction(transaction) = self { Some(transaction) } else { None }
    }

    /// The poll, if it is one.
    #[inline]
    pub fn poll(&self) -> Option<&Poll> {
        if let Request::Poll(poll) = self { Some(poll) } else { None }
    }

    /// The oldest version whose servers can read it.
    #[inline]
    pub fn least_version(&self) -> u32 {
        match self.transaction() {
            Some(transaction) => transaction.least_version(),
            None => self.poll().map_or(0, Poll::least_version),
        }
    }

    /// Whether it is a Redis client's, and all nodes on its way take the causes of errors as types.
    #[inline]
    pub fn wants_causes(&self) -> bool {
        self.transaction()
            .is_some_and(|it| it.form != ReplyForm::Packed && it.origin() >= ERROR_CAUSES)
    }

    /// Whether it may take long to answer. It then has a batch of its own, which is answered in
    /// parts.
    #[inline]
    pub fn is_long(&self) -> bool {
        match self {
            Request::List(_) | Request::Poll(_) => true,
            Request::Get { keys: Keys::Many(packed), .. } => packed.len() > MAX_LINE_BYTES,
            Request::Write { .. } => self.touched_items() > 1,
            // The writes of a batch are all transactions, or none is.
            Request::Transaction(transaction) => {
                transaction.form == ReplyForm::Packed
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

    /// The keys that a `get`, `mg` or `me` reads, and the [likely](Transaction::likely_key) one of a
    /// transaction.
    #[inline]
    pub fn keys_to_read(&self) -> impl Iterator<Item = &[u8]> {
        let (many, one) = match self {
            Request::Get { keys, .. } => (Some(keys), None),
            Request::MetaGet { key, .. } => (None, Some(&key[..])),
            Request::Transaction(transaction) => (None, transaction.likely_key()),
            Request::Poll(_)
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

    /// The number of items that a `gat` or `gats` returns. 0 for other requests.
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
    /// stay. `None` for other requests.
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

    /// Turns an `mg` that can win a stale item into a write.
    pub fn claim(&mut self) {
        if let Request::MetaGet { key, flags, claims: true, .. } = self {
            let operation = Operation::Refresh(Refresh::of(std::mem::take(key)));
            *self = Request::Write { operation, confirm: Confirm::Meta(std::mem::take(flags)) };
        }
    }

    /// Whether the client wants no answer.
    #[inline]
    pub fn noreply(&self) -> bool {
        match self {
            Request::Write { confirm, .. } => *confirm == Confirm::Nothing,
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

/// The requests at the end of a batch that are left for later.
#[derive(Clone, Copy, PartialEq, Eq, Default, Debug)]
pub struct Left {
    /// The number of these requests.
    pub requests: usize,
    /// How many keys are left of the first of them, if it is a `get`. 0 for all.
    pub keys: usize,
}

/// The ids of a batch's writes.
#[derive(Clone, Copy, PartialEq, Eq, Default, Debug)]
pub struct WriteIds {
    /// The forwarder's session; 0 for none.
    pub session: u64,
    /// The sequence of the batch's first request. Without a session, it is random and only names
    /// the batch in logs.
    pub first_sequence: u64,
    /// All requests with lower sequences were answered to their clients, so their replies need not
    /// be kept any longer.
    pub done_below: u64,
    /// Whether an earlier sending may have taken effect.
    pub again: bool,
}

impl WriteIds {
    /// The name of the batch in logs. `None`: no other node knows the batch.
    pub fn trace(&self) -> Option<TraceId> {
        let trace = TraceId { session: self.session, first_sequence: self.first_sequence };
        (trace != TraceId::default()).then_some(trace)
    }
}

/// Names a batch of requests in the logs of all nodes that it passes. Written as 32 hexadecimal
/// digits.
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

/// A page of items.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct List {
    /// The prefix of the keys; may be empty.
    pub prefix: Bytes,
    /// List only keys after this one. Empty for all.
    pub after: Bytes,
    /// Most keys on the page.
    pub count: u32,
    /// Whether the page may end before it is full although there are more keys, even without any
    /// key. Then it need not take long, however many items there are.
    pub may_end_early: bool,
    /// The form of the answer.
    pub form: ListForm,
}

/// The form of a listing.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum ListForm {
    /// `ml` with these flags: one page.
    Keys(Bytes),
    /// `lru_crawler metadump`: all pages.
    Metadump,
    /// `lru_crawler mgdump`: all pages.
    Mgdump,
    /// `stats cachedump`: one page, which does not tell whether there are more.
    Cachedump,
}

impl List {
    /// Whether the client asked for all pages.
    pub fn is_dump(&self) -> bool {
        matches!(self.form, ListForm::Metadump | ListForm::Mgdump)
    }
}

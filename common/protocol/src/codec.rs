//! What a protocol must provide.

use std::collections::BTreeSet;
use std::sync::Arc;

use base::telemetry::commands::{ErrorStats, Tally};
use bytes::{Bytes, BytesMut};
use model::limits::MAX_ITEM_BYTES;
use model::request::{List, Request, WriteIds};
use model::response::{Refusal, Response};
use model::transaction::Scope;
use serde::{Deserialize, Serialize};

use super::node::Node;
use super::replies::Replies;
use super::subscription::{Change, Topic};
use super::tracking::{Invalidation, TrackingOptions};

/// A protocol: bytes to [`Request`]s, and [`Response`]s to bytes.
///
/// A connection has a codec, which decodes. The node that executes a request encodes its responses.
/// That may be another node, so encoding needs nothing but the request. The connection then gets
/// these bytes, and may [frame](Codec::frame) them.
pub trait Codec: Send + Sync + 'static {
    /// What a connection remembers of a batch, to frame its replies.
    type Framing: Send + Sync;

    /// Whether a client loses its rights when another login of it fails.
    const FAILED_LOGIN_LOGS_OUT: bool;

    /// The codec of a new connection. It accepts only what a login needs, until [`Codec::admit`].
    fn before_login() -> Self;

    /// Notes which node the connection belongs to.
    fn set_node(&mut self, _node: Arc<dyn Node>) {}

    /// Tells that node what the last requests have changed in the connection.
    #[inline]
    fn show_changes(&mut self) {}

    /// The commands that were decoded, if this protocol's are counted by name.
    #[inline]
    fn tally(&mut self) -> Option<&mut Tally> {
        None
    }

    /// Notes the rights of who has logged in. The port checks each request all the same.
    fn set_user(&mut self, _scope: Scope) {}

    /// Notes that the port needs no login any more.
    fn clear_user(&mut self) {}

    /// From now on, the client may send any request, with values of up to `max_value_bytes`.
    fn admit(&mut self, max_value_bytes: usize);

    /// Puts a decoded request under a new limit for values, if this protocol can do that.
    fn apply_limit(_request: &mut Request, _max_value_bytes: usize) {}

    /// Whether the limit for values must be known before these bytes are decoded.
    fn needs_limit(&self, _undecoded: BytesMut) -> bool {
        false
    }

    /// Whether the client is not admitted yet.
    fn awaits_login(&self) -> bool;

    /// Takes the next request from the front of `input`. Call it with the same `input`, with new
    /// bytes appended to the rest.
    fn decode(&mut self, input: &mut BytesMut) -> Parsed;

    /// Whether [`Parsed::Incomplete`] only meant that the next request must begin a batch.
    #[inline]
    fn is_paused(&self) -> bool {
        false
    }

    /// Whether the client is better served by a pause than by an error, during an outage.
    #[inline]
    fn may_pause(&self) -> bool {
        false
    }

    /// The replies to these requests, with the errors of limits in a form that this client notices.
    fn word_limits(&self, _: &[Request], replies: Replies) -> Replies {
        replies
    }

    /// The reply to the last batch, if that asks for a report that tools need in an outage.
    fn info_without_cluster(&self) -> Option<Replies> {
        None
    }

    /// Whether the client wants no replies to this batch.
    #[inline]
    fn is_muted(&self) -> bool {
        false
    }

    /// Notes that such a batch is answered.
    fn end_muted_batch(&mut self) {}

    /// Why nothing may be decoded until the last request is answered, if that is so.
    #[inline]
    fn ends_batch(&self) -> Option<BatchEnd> {
        None
    }

    /// Set if the client's last request asks for an RDB file.
    fn wanted_rdb(&self) -> Option<RdbFraming> {
        None
    }

    /// Whether the client gets the commands of the others.
    #[inline]
    fn is_monitor(&self) -> bool {
        false
    }

    /// Whether the client has subscriptions, or has asked to change them.
    #[inline]
    fn has_subscriptions(&self) -> bool {
        false
    }

    /// What the last requests change in the client's subscriptions. They must be answered.
    #[inline]
    fn take_change(&mut self) -> Option<Change> {
        None
    }

    /// The topics that the client subscribes to next: by the change that was not taken yet, and by
    /// the commands with which its `undecoded` bytes begin.
    fn next_topics(&self, _undecoded: BytesMut) -> BTreeSet<Topic> {
        BTreeSet::new()
    }

    /// Notes that the client has lost its subscriptions.
    fn forget_subscriptions(&mut self) {}

    /// Set while the client tracks keys. It holds for a whole batch.
    #[inline]
    fn tracking(&self) -> Option<&Arc<TrackingOptions>> {
        None
    }

    /// Appends an invalidation, if the client can tell that from a reply.
    fn put_invalidation(&mut self, _: &Invalidation, _is_redirected: bool, _: &mut BytesMut) {}

    /// The ids of the last request, if it is a write that has any.
    fn ids(&self) -> Option<WriteIds>;

    /// How many bytes of the current value are still missing. `input` already has room for them.
    fn missing_bytes(&self, input: &BytesMut) -> usize;

    /// The memory for requests that are still incomplete, besides the input.
    #[inline]
    fn held_bytes(&self) -> usize {
        0
    }

    /// Whether the client has begun a transaction that takes several requests.
    fn is_in_transaction(&self) -> bool {
        false
    }

    /// What another process needs to go on with the same input, if it can. All requests must be
    /// answered.
    fn save(&mut self) -> Option<CodecState>;

    /// Goes on from there.
    fn restore(&mut self, _state: CodecState) {}

    /// Notes the subscriptions that the client has brought along, after [`Codec::restore`].
    fn restore_subscriptions(&mut self, _topics: &mut dyn Iterator<Item = Topic>) {}

    /// What a request means if its client has not logged in: a login, or a request without effect
    /// that takes its place.
    fn as_login(request: Request) -> Unauthenticated;

    /// The request whose answer tells the client of the port's decision. `silent`: the client
    /// wants no answer.
    fn answer(&mut self, notice: Notice, silent: bool) -> Request;

    /// Appends a response to `request`.
    fn encode(request: &Request, response: Response<'_>, out: &mut Replies);

    /// The most bytes that an item with this key takes on a page of `list`.
    fn listed_bytes(list: &List, key: &[u8]) -> usize;

    /// The framing for the requests since the last call. `None` if replies leave as they are encoded.
    fn take_framing(&mut self) -> Option<Self::Framing>;

    /// Frames the encoded replies to a batch, except for the `earlier` and `later` requests, which
    /// are answered at another time.
    fn frame(framing: &Self::Framing, earlier: usize, later: usize, out: &mut Replies);

    /// Whether widespread clients take an error for a miss after these requests, and wait for nothing
    /// but items. `earlier` requests of the batch are answered already.
    fn hides_errors(framing: Option<&Self::Framing>, earlier: usize, left: &[Request]) -> bool;

    /// Prepares a page of a dump for its client, and returns the request for the next page.
    fn next_page(list: &List, page: &mut Replies) -> Option<List>;

    /// How many of these framed replies are refusals.
    fn count_refusals(replies: &Replies) -> u64;

    /// The same for the replies to so many requests. That may spare a walk through the last one.
    #[inline]
    fn count_refusals_among(replies: &Replies, _requests: usize) -> u64 {
        Self::count_refusals(replies)
    }

    /// Like [`Codec::count_refusals_among`]. Replies without a refusal are final, so their errors are
    /// recorded, too.
    #[inline]
    fn inspect(replies: &Replies, requests: usize, _stats: &ErrorStats) -> u64 {
        Self::count_refusals_among(replies, requests)
    }

    /// Records the errors among final replies, if the protocol has codes for them.
    fn record_errors(_replies: &Replies, _stats: &ErrorStats) {}

    /// Whether the first of these encoded replies is a refusal.
    fn begins_with_refusal(replies: &Replies) -> bool;

    /// Another node has answered the first half of a request as if it were whole. Returns that answer
    /// without its [`Response::End`], or `None` if it is a refusal.
    fn without_end(relayed: &Bytes) -> Option<Bytes>;
}

/// A codec between two requests.
#[derive(Debug, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum CodecState {
    /// memcached's protocols keep nothing.
    Memcached,
    /// Redis's protocol.
    Resp(RespState),
}

/// What a Redis client has chosen for its connection, and what it watches.
#[derive(Debug, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct RespState {
    pub(crate) is_resp3: bool,
    pub(crate) is_muted: bool,
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub(crate) peeks: bool,
    pub(crate) db: u8,
    pub(crate) name: Vec<u8>,
    pub(crate) library: Vec<u8>,
    pub(crate) library_version: Vec<u8>,
    /// `None` if a `WATCH` has failed.
    pub(crate) watched: Option<Vec<WatchedKey>>,
    /// With whether `CLIENT CACHING` was the last command.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) tracking: Option<Box<(TrackingOptions, bool)>>,
}

/// A key as `WATCH` has seen it.
#[derive(Debug, Serialize, Deserialize)]
pub(crate) struct WatchedKey {
    pub(crate) db: u8,
    pub(crate) key: Box<[u8]>,
    pub(crate) since: u64,
    pub(crate) existed: bool,
}

/// The result of a step of decoding.
#[derive(Debug)]
pub enum Parsed {
    /// A complete request.
    Request(Request),
    /// A client logs in.
    Login(Login),
    /// A client wants this process to end.
    Shutdown {
        /// Whether the words after `shutdown` are valid.
        understood: bool,
    },
    /// More bytes are needed.
    Incomplete,
    /// The start of the next request is unknown: close the connection.
    Broken,
}

/// Why a request is the last of its batch.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum BatchEnd {
    /// The next requests depend on its reply, which [`Codec::frame`] reads.
    AwaitsReply,
    /// The connection closes after its reply.
    Closes,
}

/// How a client knows that it has a whole RDB file.
#[derive(Clone, Copy, PartialEq, Eq, Default, Debug)]
pub enum RdbFraming {
    /// `$LENGTH` comes before the file.
    #[default]
    Length,
    /// `$EOF:MARK` comes before the file, and the mark behind it.
    Mark,
}

/// What a client that has not logged in has sent.
#[derive(Debug)]
pub enum Unauthenticated {
    /// A step of a login.
    Login(Login),
    /// Anything else. This request answers it.
    Other(Request),
}

/// A step of a login.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum Login {
    /// The client asks how it can log in.
    Methods,
    /// The client says who it is.
    Password {
        /// The user's name.
        name: Bytes,
        /// The user's password.
        password: Bytes,
    },
    /// The client tries another method, or its message is malformed.
    Unsupported,
    /// The client logs out.
    End,
}

/// What a port tells a client by itself.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Notice {
    /// The ways to log in.
    LoginMethods,
    /// The login has succeeded.
    LoggedIn,
    /// The client has logged out.
    LoggedOut,
    /// The name or the password is wrong.
    LoginFailed,
    /// This port has no users.
    NoLogins,
    /// The user does not have the right to do this.
    NotPermitted,
    /// Clients may not end this process.
    NoShutdown,
    /// The words after `shutdown` are wrong.
    BadShutdown,
    /// The request is not passed on.
    Refused(Refusal),
}

/// Makes room in `input` for an announced request of so many `bytes`, so that it is not moved again
/// and again. A client must send a part of a huge one before it gets all of that memory.
pub(crate) fn make_room(bytes: usize, input: &mut BytesMut) {
    /// The last read then comes back short, which shows that the socket is empty.
    const SLACK_BYTES: usize = 256;
    let bytes = if input.len() < MAX_ITEM_BYTES / 2 { bytes.min(MAX_ITEM_BYTES) } else { bytes };
    input.reserve(bytes - input.len() + SLACK_BYTES);
}

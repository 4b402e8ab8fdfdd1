//! The decoder of a Redis client, with accessors for the connection state that its handler needs.
//!
//! [`RedisDecoder`] parses RESP and passes each command to the `Dispatcher`, which turns it into a
//! request. The *handler* is the connection's state machine, which owns the decoder. The decoder
//! *pauses* before a command that must wait for the replies to all earlier ones: it leaves the
//! command in the input and handles it at the start of the next batch.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::sync::atomic::Ordering;

use base::telemetry::commands::Tally;
use bytes::{BufMut, BytesMut};
use model::commands::acl::Denial;
use model::commands::draft::too_long_error;
use model::commands::{NO_PERMISSION, Spec, Verb};
use model::item::FIRST_HIGH_DB;
use model::request::Request;
use model::transaction::{Reply, ReplyEncoding, Scope};
use protocol::resp::encode::{INVALIDATIONS, local_reply, put_bulk, put_number, put_push, refusal};
use protocol::resp::parse::{Limits, Parser, Step};
use protocol::{
    BatchEnd, Change, Decoder, Invalidation, Notice, Parsed, RdbRequest, Replies, Topic,
    TrackingOptions, Unauthenticated, resp,
};
use serde::{Deserialize, Serialize};

use super::awaited::AwaitedReply;
use super::dispatch::Dispatcher;
use super::login::{NO_AUTH, NO_PASSWORD, WRONG_PASSWORD};
use super::multi::{WatchedKey, Watches};
use super::profile::ReplyMode;
use super::subscriptions::next_topics;
use super::tracking::Tracking;
use crate::introspection::Registration;

/// Turns the commands of one Redis client into requests.
#[derive(Debug)]
pub struct RedisDecoder {
    pub(super) parser: Parser,
    pub(super) state: Dispatcher,
}

/// The options and watched keys of a Redis connection, saved for handover to another process.
#[derive(Debug, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub(crate) struct SavedCommands {
    is_resp3: bool,
    is_muted: bool,
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    peeks: bool,
    db: u8,
    /// Whether the connection uses a database numbered `FIRST_HIGH_DB` or above. The field is
    /// written only if true. A release that lacks those databases does not know the field either,
    /// so it refuses to take over the connection.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    uses_high_database: bool,
    name: Vec<u8>,
    library: Vec<u8>,
    library_version: Vec<u8>,
    /// The watched keys, or `None` if a `WATCH` has failed.
    watched: Option<Vec<WatchedKey>>,
    /// The tracking options, and whether the last command was `CLIENT CACHING`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    tracking: Option<Box<(TrackingOptions, bool)>>,
}

impl Decoder for RedisDecoder {
    const FAILED_LOGIN_LOGS_OUT: bool = false;

    fn before_login() -> Self {
        RedisDecoder { parser: Parser::default(), state: Dispatcher::new() }
    }

    #[inline]
    fn admit(&mut self, max_value_bytes: usize) {
        self.state.max_value_bytes = Some(max_value_bytes);
    }

    #[inline]
    fn awaits_login(&self) -> bool {
        self.state.max_value_bytes.is_none()
    }

    fn set_user(&mut self, scope: Scope) {
        self.state.set_scope(Some(scope));
    }

    fn clear_user(&mut self) {
        self.state.set_scope(None);
    }

    fn deny(&mut self, denial: &Denial, _: bool) -> Request {
        self.state.reply(&self.state.scope.as_ref().map_or(NO_PERMISSION, |it| it.refusal(denial)))
    }

    fn apply_limit(request: &mut Request, max_value_bytes: usize) {
        if let Request::Transaction(transaction) = request
            && transaction.max_value_bytes != max_value_bytes
            && let Ok(limited) = transaction.with_limit(max_value_bytes)
        {
            *transaction = limited;
        }
    }

    fn decode(&mut self, input: &mut BytesMut) -> Parsed {
        let RedisDecoder { parser, state } = self;
        if state.pending.is_some() {
            state.apply_pending();
        }

        // A paused command has already been parsed, so handle it again without reading further.
        let limits = state.max_value_bytes.map_or(Limits::BEFORE_LOGIN, Limits::after_login);
        let step = if state.is_paused { Ok(Step::Command) } else { parser.next(limits, input) };
        let mut parsed = match step {
            Ok(Step::Incomplete) => return Parsed::Incomplete,
            Ok(Step::Command) => state.handle(parser.command(input)),
            Ok(Step::TooLarge) => Parsed::Request(state.refuse_large(parser.command(input))),
            Ok(Step::LongerThan(limit)) => Parsed::Request(
                state.refuse(parser.command(input), &too_long_error(limit as usize)),
            ),
            Err(error) => {
                state.is_closed = true;
                let mut request = state.reply(&error);
                state.defer(&mut request);
                return Parsed::Request(request);
            }
        };

        // The command is complete, so `Incomplete` here means that the dispatcher has paused.
        state.is_paused = matches!(parsed, Parsed::Incomplete);
        if state.is_paused {
            return parsed;
        }
        if let (Some(tracking), None) = (&mut state.tracking, &state.queue) {
            tracking.track(parser.command(input), &mut parsed);
        }
        parser.remove(input);
        if let (Some(subscriptions), Parsed::Request(request)) =
            (&mut state.subscriptions, &mut parsed)
        {
            subscriptions.peek(input);
            state.defer(request);
        }
        parsed
    }

    #[inline]
    fn is_paused(&self) -> bool {
        self.state.is_paused
    }

    #[inline]
    fn ends_batch(&self) -> Option<BatchEnd> {
        match self.state.is_closed {
            true => Some(BatchEnd::Closes),
            false if self.state.subscriptions.as_ref().is_some_and(|it| it.ends_batch()) => {
                Some(BatchEnd::AwaitsReply)
            }
            false if self.state.replying.skips() => Some(BatchEnd::AwaitsReply),
            false => self.state.pending.as_ref().map(|_| BatchEnd::AwaitsReply),
        }
    }

    #[inline]
    fn missing_bytes(&self, input: &BytesMut) -> usize {
        self.parser.missing_bytes(input)
    }

    #[inline]
    fn held_bytes(&self) -> usize {
        self.parser.held_bytes() + self.state.held_bytes()
    }

    /// Never finds a login, because [`RedisDecoder::decode`] returns logins separately. Before the
    /// login, it has also already answered every other command.
    fn as_login(request: Request) -> Unauthenticated {
        match matches!(request, Request::Replied(_)) {
            true => Unauthenticated::Other(request),
            false => Unauthenticated::Other(local_reply(&NO_AUTH, ReplyEncoding::Resp2)),
        }
    }

    fn notice_request(&mut self, notice: Notice, _: bool) -> Request {
        let state = &mut self.state;
        // A Redis without a password has only the user `default`, and accepts any password from a
        // client that names that user.
        let is_anyone = notice == Notice::NoLogins && state.names_default_user;
        let notice = if is_anyone { Notice::LoggedIn } else { notice };
        let reply = match notice {
            Notice::LoggedIn => std::mem::take(&mut state.login_action).apply(&mut state.profile),
            Notice::LoggedOut => Reply::status("RESET"),
            Notice::NoLogins if !state.login_action.names_user() => NO_PASSWORD,
            Notice::LoginFailed | Notice::LoginMethods | Notice::NoLogins => WRONG_PASSWORD,
            Notice::NotPermitted | Notice::NoShutdown | Notice::BadShutdown => NO_PERMISSION,
            Notice::Refused(why) => refusal(why),
        };
        let mut request = state.reply(&reply);
        if let Notice::LoggedIn | Notice::LoggedOut = notice {
            state.defer(&mut request);
            state.report_state();
        }
        request
    }
}

impl RedisDecoder {
    /// Associates the connection with its node.
    pub(crate) fn set_node(&mut self, node: Arc<Registration>) {
        self.state.profile.id = node.client.id;
        self.state.is_monitored = node.is_monitored();
        self.state.node = Some(node);
        self.state.report_state();
    }

    /// Returns the size that `client-query-buffer-limit` applies to: the argument being read, plus
    /// the commands queued since `MULTI`. As in Redis, the earlier arguments of an incomplete
    /// command do not count.
    pub(crate) fn query_bytes(&self) -> usize {
        self.parser.awaited_argument_bytes() + self.state.queued_bytes()
    }

    /// Returns whether the client has sent `CLIENT NO-EVICT ON`.
    pub(crate) fn is_no_evict(&self) -> bool {
        self.state.profile.is_no_evict
    }

    /// Reports the connection's state to its node if recent requests changed it.
    #[inline]
    pub(crate) fn report_state_changes(&mut self) {
        if self.state.has_changed {
            self.state.report_state();
        }
    }

    /// If an `EXEC` among `requests` exceeded a limit, rewrites its error in `replies` into a form
    /// that client libraries notice. This is skipped for a client that has named its library with
    /// `CLIENT SETINFO`.
    pub(crate) fn rewrite_limit_errors(&self, requests: &[Request], replies: Replies) -> Replies {
        match self.state.profile.library.is_empty() {
            true => resp::rewrite_dropped_execs(requests, replies),
            false => replies,
        }
    }

    /// Returns a fallback reply if the last batch is an `INFO`, which tools need even during an
    /// outage.
    pub(crate) fn info_without_cluster(&self) -> Option<Replies> {
        self.state.pending.as_ref()?.0.questions.info_without_cluster()
    }

    /// Returns whether the decoder has paused before a command that the node can answer only once
    /// it knows the users.
    pub(crate) fn is_paused_for_node_command(&self, input: &[u8]) -> bool {
        self.state.is_paused
            && match Spec::of(self.parser.command(input).args()).and_then(|it| it.verb) {
                Some(Verb::Shutdown) => {
                    self.state.node.as_ref().is_some_and(|it| !it.knows_client())
                }
                verb => verb == Some(Verb::Node),
            }
    }

    /// Returns whether decoding the next command reads a file, and so must not run on the port's
    /// thread.
    #[inline]
    pub(crate) fn reads_file(&self) -> bool {
        self.state.is_paused && self.state.reads_file
    }

    /// Sets whether the decoder pauses before every command that is not a data command.
    pub(crate) fn set_only_data(&mut self, takes_only_data: bool) {
        self.state.takes_only_data = takes_only_data;
    }

    /// Returns whether `CLIENT REPLY` suppresses the replies to the current batch.
    #[inline]
    pub(crate) fn is_muted(&self) -> bool {
        self.state.replying != ReplyMode::On
    }

    /// Advances the `CLIENT REPLY` mode after a batch with suppressed replies has been answered.
    pub(crate) fn end_muted_batch(&mut self) {
        self.state.replying = self.state.replying.next();
    }

    /// Returns whether any client of this node is running `MONITOR`.
    #[inline]
    pub(crate) fn is_monitored(&self) -> bool {
        self.state.is_monitored.load(Ordering::Relaxed)
    }

    /// Returns whether this client is running `MONITOR`.
    #[inline]
    pub(crate) fn is_monitor(&self) -> bool {
        self.state.is_monitor
    }

    /// Returns the RDB request if the client's last command asked for an RDB file.
    pub(crate) fn wanted_rdb(&self) -> Option<RdbRequest> {
        self.state.replica_options.rdb_request()
    }

    /// Returns whether the client has subscriptions or has asked to change them.
    #[inline]
    pub(crate) fn has_subscriptions(&self) -> bool {
        self.state.subscriptions.is_some()
    }

    /// Returns whether the client's user has lost permission for one of its subscriptions.
    pub(crate) fn has_lost_topic(&self) -> bool {
        self.state.has_lost_topic
    }

    /// Unsubscribes from the shard channels that have moved to another shard.
    pub(crate) fn leave_moved_channels(&mut self) {
        self.state.leave_moved_channels();
    }

    /// Records that the client has lost its subscriptions.
    pub(crate) fn forget_subscriptions(&mut self) {
        self.state.subscriptions = None;
        self.state.report_state();
    }

    /// Returns the tracking options if the client tracks keys. They never change within a batch.
    #[inline]
    pub(crate) fn tracking(&self) -> Option<&Arc<TrackingOptions>> {
        self.state.tracking.as_ref().map(|it| &it.options)
    }

    /// Returns the database that is selected after the commands decoded so far.
    pub(crate) fn database(&self) -> u8 {
        self.state.profile.db
    }

    /// Returns whether the client has an open `MULTI` or watched keys.
    pub(crate) fn is_in_transaction(&self) -> bool {
        self.state.queue.is_some() || self.state.held_bytes() > 0
    }

    /// Returns the counts of decoded commands that have not been added to the statistics yet.
    #[inline]
    pub(crate) fn tally(&mut self) -> &mut Tally {
        &mut self.state.tally
    }

    /// Returns whether the client is between `MULTI` and `EXEC`.
    pub(crate) fn is_queuing(&self) -> bool {
        self.state.queue.is_some()
    }

    /// Returns the pending reply if later commands depend on the reply to the last request.
    #[inline]
    pub fn awaited(&self) -> Option<&AwaitedReply> {
        self.state.pending.as_ref().map(|(awaited, _)| awaited)
    }

    /// Takes the change that recent requests made to the client's subscriptions. Those requests
    /// must already be answered.
    #[cold]
    pub(crate) fn take_change(&mut self) -> Option<Change> {
        let state = &mut self.state;
        state.apply_pending();
        let change = state.subscriptions.as_mut()?.take_change(state.profile.is_resp3());
        state.subscriptions.take_if(|it| it.bytes() == 0);
        change
    }

    /// Returns the topics that the client is about to subscribe to. They come from the pending
    /// subscription change, and from any subscribe commands at the start of `undecoded`.
    pub(crate) fn next_topics(&self, undecoded: BytesMut) -> BTreeSet<Topic> {
        let mut next =
            next_topics(undecoded, &self.state.prefix(), self.state.subscribed_bytes(true));
        next.extend(self.state.subscriptions.iter().flat_map(|it| it.added()));
        next
    }

    /// Appends an invalidation message. A RESP2 client gets one only if it is a subscribed
    /// `REDIRECT` target, because any other RESP2 client would mistake the message for a reply.
    pub(crate) fn put_invalidation(
        &mut self,
        invalidation: &Invalidation,
        is_redirected: bool,
        out: &mut BytesMut,
    ) {
        let is_resp3 = self.state.profile.form == ReplyEncoding::Resp3;
        if let Invalidation::Undeliverable(id) = invalidation {
            self.state.tracking.iter_mut().for_each(|it| it.has_broken_redirect = true);
            if is_resp3 {
                put_push(2, "tracking-redir-broken", true, out);
                put_number(b':', *id, out);
            }
            return self.state.report_state();
        }
        if is_resp3 {
            put_push(2, "invalidate", true, out);
        } else if is_redirected && self.state.subscription_counts() != [0; 3] {
            put_push(3, "message", false, out);
            put_bulk(INVALIDATIONS, out);
        } else {
            return;
        }
        if let Invalidation::Keys(keys) = invalidation {
            put_number(b'*', keys.len(), out);
            keys.iter().for_each(|key| put_bulk(key, out));
        } else {
            out.put_slice(if is_resp3 { b"_\r\n" } else { b"$-1\r\n" });
        }
    }

    /// Saves the state that another process needs to continue with the same input. All requests
    /// must be answered. Returns `None` while a command or reply is being skipped or subscriptions
    /// are changing.
    pub(crate) fn save(&mut self) -> Option<SavedCommands> {
        let RedisDecoder { parser, state } = self;
        state.apply_pending();
        let is_changing = state.subscriptions.as_ref().is_some_and(|it| it.is_changing());
        let tracking = state.tracking.as_ref();
        let watched = state.watches.saved();
        let mut databases = watched.iter().flatten().map(|it| it.db).chain([state.profile.db]);
        let uses_high_database = databases.any(|db| db >= FIRST_HIGH_DB);

        (!is_changing && !parser.is_skipping() && !state.replying.skips()).then(|| SavedCommands {
            is_resp3: state.profile.form == ReplyEncoding::Resp3,
            is_muted: state.replying == ReplyMode::Off,
            db: state.profile.db,
            uses_high_database,
            peeks: state.profile.is_no_touch,
            name: state.profile.name.to_vec(),
            library: state.profile.library.to_vec(),
            library_version: state.profile.library_version.to_vec(),
            watched,
            tracking: tracking.map(|it| Box::new(((*it.options).clone(), it.has_caching_override))),
        })
    }

    /// Restores the state that another process saved.
    pub(crate) fn restore(&mut self, saved: SavedCommands) {
        let state = &mut self.state;
        state.profile.form =
            if saved.is_resp3 { ReplyEncoding::Resp3 } else { ReplyEncoding::Resp2 };
        state.replying = if saved.is_muted { ReplyMode::Off } else { ReplyMode::On };
        state.profile.db = saved.db;
        state.profile.is_no_touch = saved.peeks;
        state.profile.name = saved.name.into();
        state.profile.library = saved.library.into();
        state.profile.library_version = saved.library_version.into();
        state.watches = Watches::restored(saved.watched);
        state.tracking = saved.tracking.map(|it| Tracking::new(it.0, it.1));
        state.report_state();
    }

    /// Restores the subscriptions of an inherited client. Call this after
    /// [`RedisDecoder::restore`].
    pub(crate) fn restore_subscriptions(&mut self, topics: impl Iterator<Item = Topic>) {
        let own = self.state.subscriptions.get_or_insert_default();
        topics.for_each(|topic| own.set(topic, true));
        // Discard the change, because the port already knows these subscriptions.
        self.take_change();
        self.state.report_state();
    }
}

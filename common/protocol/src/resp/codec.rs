//! RESP as a [`Codec`].

use std::collections::BTreeSet;
use std::sync::Arc;

use base::telemetry::commands::{ErrorStats, Tally};
use bytes::{Buf, Bytes, BytesMut};
use model::commands::NO_PERMISSION;
use model::commands::draft::longer_than;
use model::request::{List, Request, WriteIds};
use model::response::Response;
use model::transaction::{Reply, ReplyForm, Scope};

use super::dispatch::{Resp, State};
use super::login::{NO_AUTH, NO_PASSWORD, WRONG_PASSWORD};
use super::multi::Awaited;
use super::parse::{Limits, Parser, Step};
use super::tools::Replying;
use super::{dropped, encode, scan};
use crate::codec::{BatchEnd, Codec, CodecState, Notice, Parsed, Unauthenticated};
use crate::node::Node;
use crate::replies::Replies;
use crate::{Change, Invalidation, RdbFraming, Topic, TrackingOptions};

impl Codec for Resp {
    type Framing = Awaited;

    const FAILED_LOGIN_LOGS_OUT: bool = false;

    fn before_login() -> Self {
        Resp { parser: Parser::default(), state: State::new() }
    }

    fn set_node(&mut self, node: Arc<dyn Node>) {
        self.state.profile.id = node.client_id();
        self.state.tools.is_monitored = node.is_monitored();
        self.state.tools.node = Some(node);
        self.state.show();
    }

    #[inline]
    fn show_changes(&mut self) {
        if self.state.tools.has_changed {
            self.state.show();
        }
    }

    #[inline]
    fn tally(&mut self) -> Option<&mut Tally> {
        Some(&mut self.state.tools.tally)
    }

    fn set_user(&mut self, scope: Scope) {
        self.state.scope = Some(scope);
    }

    fn clear_user(&mut self) {
        self.state.scope = None;
    }

    #[inline]
    fn admit(&mut self, max_value_bytes: usize) {
        self.state.max_value_bytes = Some(max_value_bytes);
    }

    fn apply_limit(request: &mut Request, max_value_bytes: usize) {
        if let Request::Transaction(transaction) = request
            && transaction.max_value_bytes != max_value_bytes
            && let Ok(limited) = transaction.with_limit(max_value_bytes)
        {
            *transaction = limited;
        }
    }

    #[inline]
    fn awaits_login(&self) -> bool {
        self.state.max_value_bytes.is_none()
    }

    fn decode(&mut self, input: &mut BytesMut) -> Parsed {
        let Resp { parser, state } = self;
        if state.pending.is_some() {
            state.settle();
        }
        let limits = state.max_value_bytes.map_or(Limits::BEFORE_LOGIN, Limits::after_login);
        let step =
            if state.tools.is_paused { Ok(Step::Command) } else { parser.next(limits, input) };
        let mut parsed = match step {
            Ok(Step::Incomplete) => return Parsed::Incomplete,
            Ok(Step::Command) => state.handle(parser.command(input)),
            Ok(Step::TooLarge) => Parsed::Request(state.refuse_large(parser.command(input))),
            Ok(Step::LongerThan(most)) => {
                Parsed::Request(state.refuse(parser.command(input), &longer_than(most as usize)))
            }
            Err(error) => {
                state.is_closed = true;
                let mut request = state.reply(&error);
                state.defer(&mut request);
                return Parsed::Request(request);
            }
        };
        state.tools.is_paused = matches!(parsed, Parsed::Incomplete);
        if state.tools.is_paused {
            return parsed;
        }
        if state.tracking.is_some() {
            state.track(parser.command(input), &mut parsed);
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
        self.state.tools.is_paused
    }

    /// go-redis repeats a write after three seconds without its reply, and after a close. Only an early
    /// error keeps it from counting twice.
    #[inline]
    fn may_pause(&self) -> bool {
        !self.state.profile.library.starts_with(b"go-redis")
    }

    fn word_limits(&self, requests: &[Request], replies: Replies) -> Replies {
        match self.state.profile.library.is_empty() {
            true => dropped::spread_errors(requests, replies),
            false => replies,
        }
    }

    fn info_without_cluster(&self) -> Option<Replies> {
        self.state.pending.as_ref()?.0.questions.info_without_cluster()
    }

    #[inline]
    fn is_muted(&self) -> bool {
        self.state.tools.replying != Replying::On
    }

    #[inline]
    fn is_monitor(&self) -> bool {
        self.state.tools.is_monitor
    }

    fn wanted_rdb(&self) -> Option<RdbFraming> {
        self.state.tools.syncing.wanted()
    }

    fn end_muted_batch(&mut self) {
        self.state.tools.replying = self.state.tools.replying.next();
    }

    #[inline]
    fn ends_batch(&self) -> Option<BatchEnd> {
        match self.state.is_closed {
            true => Some(BatchEnd::Closes),
            false if self.state.subscriptions.as_ref().is_some_and(|it| it.ends_batch()) => {
                Some(BatchEnd::AwaitsReply)
            }
            false if self.state.tools.replying.skips() => Some(BatchEnd::AwaitsReply),
            false => self.state.pending.as_ref().map(|_| BatchEnd::AwaitsReply),
        }
    }

    #[inline]
    fn has_subscriptions(&self) -> bool {
        self.state.subscriptions.is_some()
    }

    #[inline]
    fn take_change(&mut self) -> Option<Change> {
        self.state.take_change()
    }

    fn next_topics(&self, undecoded: BytesMut) -> BTreeSet<Topic> {
        self.state.next_topics(undecoded)
    }

    fn forget_subscriptions(&mut self) {
        self.state.subscriptions = None;
        self.state.show();
    }

    #[inline]
    fn tracking(&self) -> Option<&Arc<TrackingOptions>> {
        self.state.tracking.as_ref().map(|it| &it.options)
    }

    fn put_invalidation(&mut self, it: &Invalidation, is_redirected: bool, out: &mut BytesMut) {
        self.state.put_invalidation(it, is_redirected, out);
    }

    #[inline]
    fn ids(&self) -> Option<WriteIds> {
        None
    }

    #[inline]
    fn missing_bytes(&self, input: &BytesMut) -> usize {
        self.parser.missing_bytes(input)
    }

    #[inline]
    fn held_bytes(&self) -> usize {
        self.parser.held_bytes() + self.state.held_bytes()
    }

    fn is_in_transaction(&self) -> bool {
        self.state.queue.is_some() || self.state.held_bytes() > 0
    }

    fn save(&mut self) -> Option<CodecState> {
        self.saved().map(CodecState::Resp)
    }

    fn restore(&mut self, state: CodecState) {
        if let CodecState::Resp(saved) = state {
            self.restore_saved(saved);
        }
    }

    fn restore_subscriptions(&mut self, topics: &mut dyn Iterator<Item = Topic>) {
        self.state.restore_subscriptions(topics);
    }

    /// Before the login, [`Resp::decode`] has answered all that is no login.
    fn as_login(request: Request) -> Unauthenticated {
        match matches!(request, Request::Replied(_)) {
            true => Unauthenticated::Other(request),
            false => Unauthenticated::Other(encode::replied(&NO_AUTH, ReplyForm::Resp2)),
        }
    }

    fn answer(&mut self, notice: Notice, _: bool) -> Request {
        let state = &mut self.state;
        // Redis without a password has one user. Any password is right if the client names it.
        let is_anyone = notice == Notice::NoLogins && state.names_default_user;
        let notice = if is_anyone { Notice::LoggedIn } else { notice };
        let reply = match notice {
            Notice::LoggedIn => std::mem::take(&mut state.greeting).apply(&mut state.profile),
            Notice::LoggedOut => Reply::status("RESET"),
            Notice::NoLogins if !state.greeting.names_user() => NO_PASSWORD,
            Notice::LoginFailed | Notice::LoginMethods | Notice::NoLogins => WRONG_PASSWORD,
            Notice::NotPermitted | Notice::NoShutdown | Notice::BadShutdown => NO_PERMISSION,
            Notice::Refused(why) => encode::refusal(why),
        };
        let mut request = state.reply(&reply);
        if let Notice::LoggedIn | Notice::LoggedOut = notice {
            state.defer(&mut request);
            state.show();
        }
        request
    }

    #[inline]
    fn encode(request: &Request, response: Response<'_>, out: &mut Replies) {
        encode::encode(request, response, out);
    }

    /// A bulk string. `KEYS` and `SCAN` are transactions, so no [`List`] has this protocol.
    fn listed_bytes(_: &List, key: &[u8]) -> usize {
        key.len() + "$4096\r\n\r\n".len()
    }

    #[inline]
    fn take_framing(&mut self) -> Option<Awaited> {
        self.state.pending.as_ref().map(|(awaited, _)| awaited.clone())
    }

    fn frame(awaited: &Awaited, _: usize, later: usize, out: &mut Replies) {
        if later == 0 {
            awaited.read(out);
        }
    }

    #[inline]
    fn hides_errors(_: Option<&Awaited>, _: usize, _: &[Request]) -> bool {
        false
    }

    fn next_page(_: &List, _: &mut Replies) -> Option<List> {
        None
    }

    #[inline]
    fn count_refusals(replies: &Replies) -> u64 {
        replies.count_causes() as u64
    }

    #[inline]
    fn inspect(replies: &Replies, requests: usize, stats: &ErrorStats) -> u64 {
        if replies.count_causes() == 0 {
            scan::record_errors(replies, requests, stats);
        }
        replies.count_causes() as u64
    }

    fn record_errors(replies: &Replies, stats: &ErrorStats) {
        scan::record_errors(replies, usize::MAX, stats);
    }

    fn begins_with_refusal(replies: &Replies) -> bool {
        replies.cause_at(0).is_some()
    }

    /// No request is answered in halves.
    fn without_end(_: &Bytes) -> Option<Bytes> {
        None
    }
}

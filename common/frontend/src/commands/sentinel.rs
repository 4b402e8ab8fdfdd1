//! Implements the part of the Redis Sentinel protocol that clients use to find their master.
//!
//! Logins, `CLIENT` and subscriptions share their code with the client port. The behavior is
//! modeled on a running Sentinel 7.4 and on the commands that redis-py, ioredis, go-redis,
//! redis-rb, Jedis, Lettuce and Redisson send to it.

use bytes::BytesMut;
use model::commands;
use model::commands::{Verb, error_quoting, glob, wrong_arity};
use model::request::Request;
use model::transaction::{Reply, ReplyEncoding, Scope};
use protocol::resp::SentinelView;
use protocol::resp::encode::{put_bulk, put_push};
use protocol::resp::parse::{Command, Limits, Step};
use protocol::{Decoder, Login, Notice, Parsed};

use super::decoder::RedisDecoder;
use super::dispatch::{Dispatcher, is_http};
use super::login::NO_AUTH;
use super::profile::Mode;

/// The maximum size of a command after the login.
const MAX_COMMAND_BYTES: usize = 4 * 1024;

/// The number of subscriptions at which a connection may not add more. Sentinel has about fifty
/// channels.
const MAX_SUBSCRIPTIONS: usize = 128;

/// What the caller must do next for a sentinel connection.
pub(crate) enum SentinelStep {
    /// A command was answered, and nothing else is needed.
    Answered,
    /// Read more bytes from the client.
    Read,
    /// Check this login and [report the outcome](Sentinel::handle_login).
    Login(Login),
    /// Write the remaining output and close the connection.
    Close,
}

/// The state of one connection to a sentinel.
pub(crate) struct Sentinel {
    resp: RedisDecoder,
    /// The output waiting to be sent to the client.
    pub(crate) out: BytesMut,
}

impl Sentinel {
    /// Creates a connection that has not logged in yet. `id` is its `CLIENT ID`.
    pub(crate) fn new(id: u64) -> Self {
        let mut resp = RedisDecoder::before_login();
        resp.state.profile.id = id;
        resp.state.profile.mode = Mode::Sentinel;
        Sentinel { resp, out: BytesMut::new() }
    }

    /// Admits the client. Every user may run all sentinel commands and subscribe to all events,
    /// regardless of key permissions.
    pub(crate) fn admit(&mut self, is_user: bool) {
        self.resp.admit(0);
        self.resp.state.scope = is_user.then(Scope::default);
    }

    /// Handles the command at the front of `input`.
    pub(crate) fn next(&mut self, input: &mut BytesMut, view: &SentinelView) -> SentinelStep {
        let limits = match self.resp.awaits_login() {
            true => Limits::BEFORE_LOGIN,
            false => Limits::without_values(MAX_COMMAND_BYTES),
        };
        let RedisDecoder { parser, state } = &mut self.resp;
        let outcome = match parser.next(limits, input) {
            Ok(Step::Incomplete) => return SentinelStep::Read,
            Ok(Step::Command) => Ok(handle(state, parser.command(input), view)),
            Ok(Step::TooLarge | Step::LongerThan(_)) => {
                Err(Reply::static_error("ERR too long a command for a sentinel"))
            }
            Err(error) => Err(error),
        };
        match outcome {
            Ok(_) => parser.remove(input),
            Err(_) => state.is_closed = true,
        }
        match outcome.unwrap_or_else(|error| Parsed::Request(state.reply(&error))) {
            Parsed::Request(request) => self.write_reply(&request),
            Parsed::Login(login) => return SentinelStep::Login(login),
            _ => return SentinelStep::Close,
        }
        if self.resp.state.is_closed { SentinelStep::Close } else { SentinelStep::Answered }
    }

    /// Answers the login that the port has checked.
    pub(crate) fn handle_login(&mut self, outcome: Notice) {
        let request = self.resp.notice_request(outcome, false);
        self.write_reply(&request);
    }

    /// Returns whether the client is subscribed to any channel or pattern.
    pub(crate) fn is_subscribed(&self) -> bool {
        self.resp.state.subscription_counts().iter().any(|count| *count > 0)
    }

    /// Sends a subscriber the events for the changes from `old` to `view`.
    pub(crate) fn handle_change(&mut self, old: &SentinelView, view: &SentinelView) {
        let Some(subscriptions) = &self.resp.state.subscriptions else { return };
        let [channels, patterns, _] = &subscriptions.names;
        let is_resp3 = self.resp.state.profile.form == ReplyEncoding::Resp3;
        let mut push = |kind, parts: &[&[u8]]| {
            put_push(1 + parts.len(), kind, is_resp3, &mut self.out);
            parts.iter().for_each(|part| put_bulk(part, &mut self.out));
        };
        for (channel, text) in view.events_since(old) {
            let channel = channel.as_bytes();
            if channels.contains(channel) {
                push("message", &[channel, text.as_bytes()]);
            }
            for pattern in patterns.iter().filter(|it| glob::matches(it, channel)) {
                push("pmessage", &[pattern, channel, text.as_bytes()]);
            }
        }
    }

    fn write_reply(&mut self, request: &Request) {
        if let Some(change) = self.resp.take_change() {
            self.out.extend_from_slice(&change.replies);
        }
        if let Request::Replied(reply) = request {
            self.out.extend_from_slice(reply);
        }
    }
}

/// Runs one command. `SENTINEL`, `INFO` and `ROLE` are answered from `view`. Connection commands go
/// to this connection's dispatcher, and all other commands are rejected.
fn handle(state: &mut Dispatcher, command: Command<'_>, view: &SentinelView) -> Parsed {
    let name = command.name().to_ascii_lowercase();
    let verb = commands::check(command.args()).map(|spec| spec.verb);
    let is_full = state.subscription_counts().iter().sum::<usize>() >= MAX_SUBSCRIPTIONS;
    let reply = match (&name[..], &command.arguments()[..], verb) {
        _ if is_http(&name) => return Parsed::Broken,
        // The dispatcher has no value limit until the client is admitted.
        (b"sentinel" | b"role" | b"info", ..) if state.max_value_bytes.is_none() => NO_AUTH,
        (b"sentinel", [], _) => wrong_arity("sentinel"),
        (b"sentinel", [subcommand, rest @ ..], _) => view.reply(subcommand, rest),
        (b"info", sections, _) => view.info(sections),
        (b"role", [], _) => {
            Reply::Array(vec![Reply::bulk("sentinel"), Reply::Array(vec![Reply::bulk(&view.name)])])
        }
        (.., Err(error)) => error,
        (.., Ok(Some(Verb::Subscribe(_)))) if is_full => Reply::static_error(
            "ERR too many subscriptions: only +switch-master, +sentinel, +slave and +sdown have messages",
        ),
        // rueidis enables tracking on every connection. That is harmless, because a sentinel has no
        // keys.
        (
            ..,
            Ok(Some(
                Verb::Subscribe(_)
                | Verb::Unsubscribe(_)
                | Verb::Client
                | Verb::Tracking
                | Verb::Caching,
            )),
        )
        | (b"auth" | b"hello" | b"ping" | b"quit" | b"reset", ..) => {
            // All earlier commands are already answered. Mark this one as paused so that it does
            // not wait for a batch of its own.
            state.is_paused = true;
            let parsed = state.handle(command);
            state.tally = Default::default();
            return parsed;
        }
        _ => error_quoting(
            "ERR unknown command '",
            &name,
            "': a sentinel only tells where to connect",
        ),
    };
    Parsed::Request(state.reply(&reply))
}

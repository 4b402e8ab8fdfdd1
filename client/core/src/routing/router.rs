//! Sends requests to the best server and retries them when that is safe.
//!
//! The first known server is the leader, unless the load balancer has a different policy. Every
//! server accepts every command, so the router stays with one server until it fails and then moves
//! to the next. On a shard, the "servers" that a lookup finds are its load balancers.
//!
//! The table in `common/cluster/src/forward/attempt.rs` defines when a retry is safe. Once the
//! server has opened a session, each write carries ids that let the cluster recognize a retry. A
//! write without ids is sent only once and fails with [`Error::OutcomeUnknown`] if its reply is
//! lost. The router backs off before each retry. At the deadline, a write that may have been
//! executed fails with [`Error::OutcomeUnknown`], and any other request fails with
//! [`Error::Unreachable`].

use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use cluster::forward::{AttemptOutcome, NextStep};
use model::limits::REQUEST_DEADLINE;
use model::response::Refusal;
use protocol::memcached::parse_refusal;
use tokio::time::Instant;

use super::discovery::Discovery;
use super::hedge::first_good_after;
use super::retry::{Attempts, Backoff};
use super::session::{Call, WriteSession};
use crate::connection::access::Access;
use crate::connection::protocol::EMPTY_TRANSACTION;
use crate::connection::{Answer, CLOSED, Connection, Expect, NoReply, unix_socket};
use crate::error::{ADVICE_LB, ADVICE_MAJORITY, ADVICE_SERVER, Error};

/// The time to wait for a connection to one server before also trying the next. It is longer than
/// almost any round trip and matches the recommendation of RFC 8305.
const SERVER_HEAD_START: Duration = Duration::from_millis(250);

/// A client's timeouts, limits and access settings.
#[derive(Clone, Debug)]
pub struct Options {
    /// The timeout for a request, including all of its retries.
    pub deadline: Duration,
    /// The timeout for a single attempt.
    ///
    /// Servers reply to or refuse a request within [`REQUEST_DEADLINE`], so this timeout must be
    /// longer than that. They take longer only when the request is queued behind a long
    /// transaction. To allow for that case, the timeout doubles each time an attempt of the request
    /// times out.
    pub attempt_timeout: Duration,
    /// The timeout for connecting to one address.
    pub connect_timeout: Duration,
    /// The maximum size of a value to send or accept, in bytes. This bounds the client's memory
    /// use; the server has its own limit.
    pub max_value_bytes: usize,
    /// The maximum number of connections. Additional requests wait for a connection to become free.
    pub connections: usize,
    /// The credentials and TLS settings.
    pub access: Access,
}

impl Default for Options {
    fn default() -> Self {
        Options {
            deadline: Duration::from_secs(5),
            attempt_timeout: REQUEST_DEADLINE + Duration::from_millis(500),
            connect_timeout: Duration::from_millis(500),
            max_value_bytes: 128 * 1024 * 1024,
            connections: 16,
            access: Access::default(),
        }
    }
}

/// A connection to a server.
#[derive(Debug)]
struct ServerConnection {
    server: SocketAddr,
    connection: Connection,
    /// The number of completed lookups when the connection was opened.
    lookups: u64,
    /// Whether the server was the first choice when the connection was opened.
    was_first_choice: bool,
    /// Whether the server is known to support the `txn` command.
    has_transactions: bool,
}

/// A logical connection to the cluster, which can move from one server to another.
#[derive(Debug)]
pub(crate) struct Router {
    discovery: Arc<Discovery>,
    options: Options,
    current: Option<ServerConnection>,
    session: WriteSession,
    /// How long the next request waited for this connection. The time is deducted from its
    /// deadline.
    pub(crate) waited: Duration,
}

impl Router {
    /// Creates a router that shares `discovery` with other routers.
    pub(crate) fn with_discovery(discovery: Arc<Discovery>, options: Options) -> Self {
        Router {
            discovery,
            options,
            current: None,
            session: WriteSession::new(),
            waited: Duration::ZERO,
        }
    }

    pub(crate) fn connected_to(&self) -> Option<SocketAddr> {
        self.current.as_ref().map(|held| held.server)
    }

    /// Starts tracking a request, deducting the time spent waiting for the pool from its deadline.
    fn start_attempts(&mut self) -> Attempts {
        let left = self.options.deadline.saturating_sub(std::mem::take(&mut self.waited));
        Attempts::new(left, self.discovery.known().was_reached())
    }

    pub(crate) async fn discover(&mut self) -> Result<Vec<SocketAddr>, Error> {
        let mut attempts = self.start_attempts();
        let mut backoff = Backoff::default();
        loop {
            let servers = self.discovery.servers(&mut attempts, self.options.connect_timeout).await;
            if !servers.is_empty() {
                return Ok(servers);
            }
            if !backoff.wait(&attempts).await {
                return Err(self.unreachable(&attempts));
            }
        }
    }

    /// Opens a dedicated connection for reading a long reply.
    pub(crate) async fn open(&mut self) -> Result<Connection, Error> {
        let mut attempts = self.start_attempts();
        let mut backoff = Backoff::default();
        loop {
            match self.take_connection(&mut attempts).await {
                Ok(held) => return Ok(held.connection),
                Err(failure) => attempts.set_cause(failure.cause),
            }
            if !backoff.wait(&attempts).await {
                return Err(self.unreachable(&attempts));
            }
        }
    }

    /// Runs requests to completion. They are pipelined and take effect in order unless a server is
    /// lost.
    pub(crate) async fn run(&mut self, calls: Vec<Call>) -> Vec<Result<Answer, Error>> {
        let attempts = self.start_attempts();
        self.run_within(calls, attempts).await
    }

    /// Like [`Router::run`], but each request's deadline starts at the previous reply, so any
    /// number of requests can complete over a slow network.
    pub(crate) async fn run_each(&mut self, calls: Vec<Call>) -> Vec<Result<Answer, Error>> {
        let attempts = self.start_attempts().with_per_request_timeout(self.options.deadline);
        self.run_within(calls, attempts).await
    }

    /// Retries the requests until each has a result or no further attempt is possible.
    async fn run_within(
        &mut self,
        mut calls: Vec<Call>,
        mut attempts: Attempts,
    ) -> Vec<Result<Answer, Error>> {
        let mut backoff = Backoff::default();
        loop {
            self.send_all(&mut calls, &mut attempts).await;
            if calls.iter().all(Call::has_result) {
                break;
            }
            if !backoff.wait(&attempts).await {
                for call in calls.iter_mut().filter(|call| !call.has_result()) {
                    call.settle(Err(match call.may_have_executed() {
                        true => Error::OutcomeUnknown { cause: attempts.cause() },
                        false => self.unreachable(&attempts),
                    }));
                }
                break;
            }
        }
        calls.into_iter().map(Call::into_result).collect()
    }

    /// Makes one attempt at all requests that have no result yet.
    async fn send_all(&mut self, calls: &mut [Call], attempts: &mut Attempts) {
        let mut pending: Vec<_> = calls.iter_mut().filter(|call| !call.has_result()).collect();
        let mut replies = Vec::with_capacity(pending.len());
        let outcome = self.attempt(&mut pending, &mut replies, attempts).await;

        // If the attempt failed partway, every request without a reply gets that failure.
        let replies = replies.into_iter().map(Ok).chain(outcome.err().map(Err).into_iter().cycle());
        for (call, reply) in pending.into_iter().zip(replies) {
            if !call.has_result() {
                self.handle_result(call, reply, attempts);
            }
        }
    }

    /// Completes a request with the result of an attempt, unless the request must be retried.
    fn handle_result(
        &mut self,
        call: &mut Call,
        answer: Result<Answer, NoReply>,
        attempts: &mut Attempts,
    ) {
        let (ended, cause) = match answer {
            Ok(Answer::ServerError(text)) if parse_refusal(&text) == Some(Refusal::OtherShard) => {
                return self.handle_other_shard(call, &text, attempts);
            }
            // Some refusals allow a retry. Any other server error is the request's final result.
            Ok(Answer::ServerError(text)) => {
                match parse_refusal(&text).and_then(AttemptOutcome::from_refusal) {
                    Some(ended) => {
                        let cause = attempts.record_server_error(&text);
                        self.handle_refusal(ended, &text, &cause, attempts);
                        (ended, cause)
                    }
                    None => {
                        let text = String::from_utf8_lossy(&text).into_owned();
                        return call.settle(Err(Error::ServerError(text)));
                    }
                }
            }
            Ok(Answer::ClientError(text)) => return call.settle(Err(Error::ClientError(text))),
            Ok(answer) => return call.settle(Ok(answer)),
            Err(NoReply { sent: true, cause }) => (AttemptOutcome::Unanswered, cause),
            Err(NoReply { sent: false, cause }) => (AttemptOutcome::NotExecuted, cause),
        };

        // The session decides whether a retry is safe. If so, the request stays pending.
        match self.session.ended(call, ended) {
            NextStep::Fail(_) => call.settle(Err(Error::OutcomeUnknown { cause })),
            NextStep::Retry | NextStep::Park => attempts.set_cause(cause),
        }
    }

    /// Handles the refusal of a server whose cluster has become a shard, and has given the keys away.
    /// The next lookup finds the load balancers, which forward the request.
    fn handle_other_shard(&mut self, call: &mut Call, text: &[u8], attempts: &mut Attempts) {
        if self.discovery.known().is_fixed() && !call.may_have_executed() {
            return call.settle(Err(Error::ServerError(String::from_utf8_lossy(text).into())));
        }
        let cause = attempts.record_server_error(text);
        self.abandon_server(attempts, &cause);
        self.session.discard_ids(call);
        attempts.set_cause(cause);
    }

    /// Handles a refusal. The connection is kept if the server is merely busy or does not know the
    /// session. If the server is stopping or has no leader, the connection is dropped, because
    /// another server may do better.
    fn handle_refusal(
        &mut self,
        ended: AttemptOutcome,
        text: &[u8],
        cause: &str,
        attempts: &mut Attempts,
    ) {
        match ended {
            AttemptOutcome::SessionUnknown | AttemptOutcome::SessionOver => {}
            AttemptOutcome::NotExecuted if parse_refusal(text) == Some(Refusal::Busy) => {
                if let Some(held) = &self.current {
                    attempts.record_server_result(held.server, cause);
                }
            }
            AttemptOutcome::NotExecuted
            | AttemptOutcome::Lost
            | AttemptOutcome::Unanswered
            | AttemptOutcome::Overdue => {
                self.abandon_server(attempts, cause);
            }
        }
    }

    /// Opens a session if one is needed and the server supports sessions. If this fails, the writes
    /// have not been sent yet, so this attempt definitely did not execute them.
    async fn open_session(
        &mut self,
        held: &mut ServerConnection,
        attempts: &mut Attempts,
    ) -> Result<(), NoReply> {
        let Some(line) = self.session.open(held.server) else { return Ok(()) };
        let cause =
            match held.connection.call(&line, Expect::Ok, self.attempt_deadline(attempts)).await {
                Ok(Answer::Ok) => {
                    self.session.opened();
                    return Ok(());
                }
                Ok(Answer::ServerError(text))
                    if parse_refusal(&text) != Some(Refusal::TooManySessions) =>
                {
                    attempts.record_server_error(&text)
                }
                Ok(_) => {
                    // The server does not support sessions or has too many, so write without ids.
                    self.session.declined_by(held.server);
                    return Ok(());
                }
                Err(failure) => failure.cause,
            };
        Err(self.record_failure(held.server, &NoReply { sent: false, cause }, attempts))
    }

    /// Checks whether the server supports transactions by sending it an empty one. This happens
    /// before the first real transaction on a connection, because a server without support would
    /// parse the keys and values in the data block as commands. If the server rejects the empty
    /// transaction, the transactions among `calls` fail with the same error.
    async fn check_transactions(
        &mut self,
        held: &mut ServerConnection,
        calls: &mut [&mut Call],
        attempts: &mut Attempts,
    ) -> Result<(), NoReply> {
        let is_transaction = |call: &Call| matches!(call.expect(), Expect::Transaction);
        if held.has_transactions || !calls.iter().any(|call| is_transaction(call)) {
            return Ok(());
        }
        let until = self.attempt_deadline(attempts);
        let answer = held.connection.call(EMPTY_TRANSACTION, Expect::Transaction, until).await;
        let cause = match answer {
            Ok(Answer::ClientError(text)) => {
                // If an earlier attempt may have taken effect, leave the call pending so that
                // another server can report its outcome.
                for call in
                    calls.iter_mut().filter(|it| is_transaction(it) && !it.may_have_executed())
                {
                    call.settle(Err(Error::ClientError(text.clone())));
                }
                text
            }
            Ok(Answer::ServerError(text)) if parse_refusal(&text) != Some(Refusal::NotUpgraded) => {
                attempts.record_server_error(&text)
            }
            Ok(_) => {
                held.has_transactions = true;
                return Ok(());
            }
            Err(failure) => failure.cause,
        };
        Err(self.record_failure(held.server, &NoReply { sent: false, cause }, attempts))
    }

    /// Returns the deadline of the next attempt. The attempt timeout doubles after each timeout.
    fn attempt_deadline(&self, attempts: &Attempts) -> Instant {
        let limit =
            self.options.attempt_timeout.saturating_mul(2_u32.saturating_pow(attempts.timeouts));
        attempts.deadline().min(Instant::now() + limit)
    }

    /// Assigns ids to the writes among `calls` if there is a session, sends all requests, and
    /// collects replies in `answers` until all have arrived or one fails.
    async fn attempt(
        &mut self,
        calls: &mut [&mut Call],
        answers: &mut Vec<Answer>,
        attempts: &mut Attempts,
    ) -> Result<(), NoReply> {
        let mut held = self.take_connection(attempts).await?;
        self.check_transactions(&mut held, calls, attempts).await?;

        // Give each write its ids, opening a session first if there is none.
        for call in calls.iter_mut().filter(|call| call.takes_ids()) {
            if !self.session.assign_ids(call) {
                self.open_session(&mut held, attempts).await?;
                self.session.assign_ids(call);
            }
        }

        // If a batch has only `get` requests, a server refuses it by closing the connection,
        // because some clients mistake an error reply for a miss. After such a close, append a
        // `version` request, so that the server replies with the reason for the refusal instead.
        let asks_for_reason = attempts.was_closed
            && calls.iter().all(|call| matches!(call.expect(), Expect::Values { .. }));

        // Send all requests in one write.
        let mut until = self.attempt_deadline(attempts);
        let sent = match &*calls {
            [call] if !asks_for_reason => held.connection.send(call.bytes(), until).await,
            calls => {
                let mut parts: Vec<_> = calls.iter().map(|call| call.bytes()).collect();
                parts.extend(asks_for_reason.then_some(&b"version\r\n"[..]));
                let sent = held.connection.send(&parts.concat(), until).await;
                // Some of the requests may have arrived.
                sent.map_err(|failure| NoReply { sent: true, ..failure })
            }
        };
        sent.map_err(|failure| self.record_failure(held.server, &failure, attempts))?;

        // Read the replies in order. An early return drops the connection.
        let mut is_reusable = true;
        for call in calls {
            let answer = held.connection.receive(call.expect(), until + call.wait()).await;
            attempts.timeouts +=
                u32::from(answer.is_err() && Instant::now() >= until + call.wait());
            let answer =
                answer.map_err(|failure| self.record_failure(held.server, &failure, attempts))?;
            // After replying `CLIENT_ERROR` or `ERROR` to a storage command, the server may parse
            // the data block as commands, so the connection cannot be reused.
            is_reusable &= !matches!(answer, Answer::ClientError(_));

            // If each request has its own deadline, restart the clock for the next one.
            if !matches!(answer, Answer::ServerError(_)) && attempts.restart_deadline() {
                until = self.attempt_deadline(attempts);
            }
            answers.push(answer);
        }
        if asks_for_reason && is_reusable {
            is_reusable = held.connection.receive(Expect::Version, until).await.is_ok();
        }
        self.discovery.known().record_success(held.server);
        if is_reusable {
            self.current = Some(held);
        }
        Ok(())
    }

    /// Records that `server` failed, so that all of this client's connections try it last for a
    /// while.
    fn record_failure(
        &self,
        server: SocketAddr,
        failure: &NoReply,
        attempts: &mut Attempts,
    ) -> NoReply {
        self.discovery.known().failed(server, Instant::now());
        attempts.record_server_result(server, &failure.cause);
        attempts.was_closed |= failure.cause == CLOSED;
        let server = unix_socket::shown(server);
        NoReply { sent: failure.sent, cause: format!("{server}: {}", failure.cause) }
    }

    /// Takes the current connection, or connects to the first server that accepts.
    async fn take_connection(
        &mut self,
        attempts: &mut Attempts,
    ) -> Result<ServerConnection, NoReply> {
        let wait = self.options.connect_timeout;

        // Keep the current connection unless it is broken or there is now a better server.
        if let Some(mut held) = self.current.take() {
            self.discovery.recheck(held.server, wait);
            let now = Instant::now();
            let should_switch = self.discovery.known().should_switch(
                held.server,
                held.was_first_choice,
                held.lookups,
                now,
            );
            if !should_switch && held.connection.is_usable().await {
                attempts.mark_reached();
                return Ok(held);
            }
        }

        // There is no connection worth keeping, so open a new one.
        let servers = self.discovery.servers(attempts, wait).await;
        let access = &self.options.access;
        let open = |server| Connection::open(server, attempts.cap(wait), access);
        match first_good_after(SERVER_HEAD_START, &servers, open).await {
            Ok((server, connection)) => {
                attempts.mark_reached();
                let mut known = self.discovery.known();

                // The servers ahead of the winner failed or were too slow.
                for other in servers.iter().take_while(|other| **other != server) {
                    known.failed(*other, Instant::now());
                }
                let lookups = known.lookups();
                let was_first_choice = known.is_first(server);
                Ok(ServerConnection {
                    server,
                    connection,
                    lookups,
                    was_first_choice,
                    has_transactions: false,
                })
            }
            Err(failures) => {
                for (server, error) in &failures {
                    self.discovery.known().failed(*server, Instant::now());
                    attempts.record_connect_error(*server, error);
                }
                Err(NoReply { sent: false, cause: attempts.cause() })
            }
        }
    }

    /// Drops the current connection, if any, and records that its server failed.
    fn abandon_server(&mut self, attempts: &mut Attempts, why: &str) {
        if let Some(held) = self.current.take() {
            self.discovery.known().failed(held.server, Instant::now());
            attempts.record_server_result(held.server, why);
        }
    }

    /// Builds the error for a request that got no result, with the most relevant advice.
    fn unreachable(&self, attempts: &Attempts) -> Error {
        let known = self.discovery.known();
        let advice = match known.is_fixed() {
            true if attempts.got_server_error() => ADVICE_MAJORITY,
            true if self.options.access.unix_socket.is_some() => unix_socket::ADVICE,
            true => ADVICE_SERVER,
            false if known.lacks_leader() => ADVICE_MAJORITY,
            false => ADVICE_LB,
        };
        drop(known);
        attempts.error(attempts.advice_on_access().unwrap_or(advice))
    }
}

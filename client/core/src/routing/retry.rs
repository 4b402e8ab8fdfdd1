//! Tracks the attempts of a request and the backoff between them.
//!
//! The router (`router.rs`) creates one [`Attempts`] for each request or pipeline of requests. It
//! holds the deadline, and the latest result for each address so that the final error can list
//! them.

use std::io;
use std::net::SocketAddr;
use std::time::Duration;

use cluster::status::NodeKind;
use rand::RngExt;
use tokio::time::Instant;

use crate::error::{
    ADVICE_ACCESS, ADVICE_LOGIN, ADVICE_PASSWORD, Error, Tried, WRONG_PASSWORD, is_about_access,
    is_missing_login,
};

const INITIAL_BACKOFF: Duration = Duration::from_millis(5);
const MAX_BACKOFF: Duration = Duration::from_millis(200);

/// A request is not retried if less than this much time remains. So far, the caller may know that
/// its write was not executed. If the reply to one more attempt missed the deadline, the outcome
/// would become unknown.
const MIN_TIME_FOR_RETRY: Duration = Duration::from_millis(50);

/// How long to keep retrying if every address refuses the connection and none has ever replied.
/// Most likely nothing is running there, so the user gets the error without waiting for the full
/// deadline.
const REFUSED_TIMEOUT: Duration = Duration::from_secs(1);

/// The deadline of a request and the results of its attempts so far.
#[derive(Debug)]
pub(crate) struct Attempts {
    started: Instant,
    deadline: Instant,
    /// The latest result for each address, in order of first attempt.
    tried: Vec<Tried>,
    /// The reason why the last attempt failed.
    cause: Option<String>,
    /// Whether the client has never reached the cluster and every connect so far was refused.
    only_refused: bool,
    /// Whether a server replied but did not execute the request.
    got_server_error: bool,
    /// The time allowed from one reply to the next. It is set only if each pipelined request has
    /// its own deadline.
    per_request_timeout: Option<Duration>,
    /// The number of attempts that timed out.
    pub(crate) timeouts: u32,
    /// Whether a server has closed the connection instead of replying.
    pub(crate) was_closed: bool,
}

impl Attempts {
    /// Starts the clock for a request that may take up to `deadline`. `reached_before` says whether
    /// any node has ever replied to this client.
    pub(crate) fn new(deadline: Duration, reached_before: bool) -> Self {
        let started = Instant::now();
        Attempts {
            started,
            deadline: started + deadline,
            tried: Vec::new(),
            cause: None,
            only_refused: !reached_before,
            got_server_error: false,
            per_request_timeout: None,
            timeouts: 0,
            was_closed: false,
        }
    }

    /// Gives each pipelined request this much time, measured from the previous reply.
    pub(crate) fn with_per_request_timeout(self, time: Duration) -> Self {
        Attempts { per_request_timeout: Some(time), ..self }
    }

    /// Records that one pipelined request has completed. Returns whether the deadline was reset for
    /// the next one.
    pub(crate) fn restart_deadline(&mut self) -> bool {
        self.per_request_timeout.inspect(|time| self.deadline = Instant::now() + *time).is_some()
    }

    pub(crate) fn deadline(&self) -> Instant {
        self.deadline
    }

    /// Caps `wait` at the time remaining until the deadline.
    pub(crate) fn cap(&self, wait: Duration) -> Duration {
        wait.min(self.deadline.saturating_duration_since(Instant::now()))
    }

    /// Records why the last attempt failed.
    pub(crate) fn set_cause(&mut self, cause: String) {
        self.cause = Some(cause);
    }

    /// Records the latest result for `server`.
    pub(crate) fn record_server_result(&mut self, server: SocketAddr, said: &str) {
        self.record_result(server, NodeKind::Server, said);
    }

    /// Records the results of a lookup.
    pub(crate) fn record_lookup(&mut self, said: &[Tried], only_refused: bool) {
        self.only_refused &= only_refused;
        for tried in said {
            self.record_result(tried.address, tried.kind, &tried.said);
        }
    }

    fn record_result(&mut self, address: SocketAddr, kind: NodeKind, said: &str) {
        match self.tried.iter_mut().find(|tried| tried.address == address) {
            Some(tried) => tried.said = said.to_owned(),
            None => self.tried.push(Tried { address, kind, said: said.to_owned() }),
        }
    }

    /// Records a failure to connect to `server`.
    pub(crate) fn record_connect_error(&mut self, server: SocketAddr, error: &io::Error) {
        self.only_refused &= error.kind() == io::ErrorKind::ConnectionRefused;
        self.record_server_result(server, &error.to_string());
        self.cause = Some(format!("{server}: {error}"));
    }

    /// Records that the request got a connection, so refused connects no longer end it early.
    pub(crate) fn mark_reached(&mut self) {
        self.only_refused = false;
    }

    pub(crate) fn cause(&self) -> String {
        self.cause.clone().unwrap_or_else(|| "no address to connect to".into())
    }

    /// Returns whether every address that was tried denied this client access.
    pub(crate) fn is_denied_everywhere(&self) -> bool {
        !self.tried.is_empty() && self.tried.iter().all(|tried| is_about_access(&tried.said))
    }

    /// Returns advice if any address denied this client access. The other addresses may simply be
    /// down.
    pub(crate) fn advice_on_access(&self) -> Option<&'static str> {
        let said = || self.tried.iter().map(|tried| tried.said.as_str());
        match said().any(|said| said.starts_with(WRONG_PASSWORD)) {
            true => Some(ADVICE_PASSWORD),
            false if said().any(is_missing_login) => Some(ADVICE_LOGIN),
            false => said().any(is_about_access).then_some(ADVICE_ACCESS),
        }
    }

    /// Records that a server replied with an error, and returns a human-readable message for it.
    pub(crate) fn record_server_error(&mut self, server_error: &[u8]) -> String {
        self.got_server_error = true;
        format!("the server answered: {}", String::from_utf8_lossy(server_error))
    }

    pub(crate) fn got_server_error(&self) -> bool {
        self.got_server_error
    }

    fn is_retry_pointless(&self) -> bool {
        let is_refused = self.only_refused
            && (self.tried.is_empty() || self.started.elapsed() >= REFUSED_TIMEOUT);
        is_refused || self.is_denied_everywhere()
    }

    pub(crate) fn error(&self, advice: &'static str) -> Error {
        Error::Unreachable { tried: self.tried.clone(), advice }
    }
}

/// Exponential backoff with jitter, so that clients that lost the same leader do not all retry at
/// once.
#[derive(Debug)]
pub(crate) struct Backoff {
    wait: Duration,
}

impl Default for Backoff {
    fn default() -> Self {
        Backoff { wait: INITIAL_BACKOFF }
    }
}

impl Backoff {
    /// Sleeps before the next attempt. Returns `false` if there is no time left or retrying is
    /// pointless.
    pub(crate) async fn wait(&mut self, attempts: &Attempts) -> bool {
        if attempts.is_retry_pointless() {
            return false;
        }
        let wait = self.wait.mul_f64(rand::rng().random_range(0.5..1.0));
        self.wait = (self.wait * 2).min(MAX_BACKOFF);
        if Instant::now() + wait + MIN_TIME_FOR_RETRY >= attempts.deadline {
            return false;
        }
        tokio::time::sleep(wait).await;
        true
    }
}

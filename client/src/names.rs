//! The ids of this client's writes. With them, a write whose answer was lost can be sent again and
//! takes effect once.
//!
//! `common/src/protocol/memcached/ids.rs` describes the protocol. The first write opens a session, which is
//! valid on all connections. If a server does not support sessions, writes have no ids.

use std::net::SocketAddr;
use std::time::Duration;

use common::cluster::forward::{Attempt, Ended, Next, Session, WriteIds};
use common::protocol::memcached::{write_open_session, write_token};
use tokio::time::Instant;

use crate::connection::{Answer, Expect};
use crate::error::Error;
use crate::protocol::TOKEN_BYTES;

/// After this time, a server without sessions is asked again.
const ASK_AGAIN_AFTER: Duration = Duration::from_secs(10);

/// The session of this client.
#[derive(Debug)]
pub(crate) struct Names {
    started: Instant,
    session: Session<()>,
    /// A server that does not support sessions or has no room for one, and the time of its answer.
    without: Option<(SocketAddr, Instant)>,
}

impl Names {
    pub(crate) fn new() -> Self {
        Names { started: Instant::now(), session: Session::new(rand::random()), without: None }
    }

    fn now(&self) -> Duration {
        self.started.elapsed()
    }

    /// The line that opens a session at `server`, if the next write needs one.
    pub(crate) fn open(&mut self, server: SocketAddr) -> Option<Vec<u8>> {
        let now = self.now();
        if self.session.is_open(now) || self.goes_without(server) {
            return None;
        }
        // Only one request to open a session is pending at a time.
        self.session.link_lost(());
        let id = self.session.open(now, (), 0)?;
        let mut line = Vec::with_capacity(32);
        write_open_session(id, &mut line);
        Some(line)
    }

    /// Notes that the session is open.
    pub(crate) fn opened(&mut self) {
        self.session.opened(self.now(), true);
    }

    /// Notes that `server` opens no sessions.
    pub(crate) fn without(&mut self, server: SocketAddr) {
        self.without = Some((server, Instant::now()));
    }

    fn goes_without(&self, server: SocketAddr) -> bool {
        self.without
            .is_some_and(|(without, since)| without == server && since.elapsed() < ASK_AGAIN_AFTER)
    }

    /// Gives ids to a write. Returns false if there is no session.
    pub(crate) fn name(&mut self, call: &mut Call) -> bool {
        let ids = self.session.name(self.now(), &mut call.attempt, 1).ok();
        call.put_token(ids);
        ids.is_some()
    }

    /// Decides what to do with a request after a sending.
    pub(crate) fn ended(&mut self, call: &mut Call, ended: Ended) -> Next {
        self.session.ended(&mut call.attempt, ended, call.is_write)
    }
}

/// A request over all its sendings.
#[derive(Debug)]
pub(crate) struct Call {
    bytes: Vec<u8>,
    /// The position of the token and the blank before it, or where they would be.
    token_at: usize,
    token_bytes: usize,
    is_write: bool,
    /// Whether the command can have a token.
    has_name: bool,
    expect: Expect,
    attempt: Attempt,
    result: Option<Result<Answer, Error>>,
}

impl Call {
    /// A write. `bytes` are the command line, and the data block if there is one.
    pub(crate) fn write(bytes: Vec<u8>, expect: Expect) -> Self {
        let token_at = memchr::memchr(b'\r', &bytes).unwrap_or(bytes.len());
        let (is_write, has_name) = (true, true);
        let (attempt, result) = (Attempt::default(), None);
        Call { bytes, token_at, token_bytes: 0, is_write, has_name, expect, attempt, result }
    }

    /// A write without ids, which is sent only once.
    pub(crate) fn nameless(bytes: Vec<u8>, expect: Expect) -> Self {
        Call { has_name: false, ..Call::write(bytes, expect) }
    }

    /// A request that changes nothing, and needs no ids.
    pub(crate) fn read(bytes: Vec<u8>, expect: Expect) -> Self {
        Call { is_write: false, ..Call::nameless(bytes, expect) }
    }

    /// Ends the request with this result.
    pub(crate) fn settle(&mut self, result: Result<Answer, Error>) {
        self.result = Some(result);
    }

    pub(crate) fn is_settled(&self) -> bool {
        self.result.is_some()
    }

    /// The result.
    pub(crate) fn into_result(self) -> Result<Answer, Error> {
        let unsettled =
            || Err(Error::OutcomeUnknown { cause: "it was not sent to its end".into() });
        self.result.unwrap_or_else(unsettled)
    }

    pub(crate) fn expect(&self) -> Expect {
        self.expect
    }

    pub(crate) fn bytes(&self) -> &[u8] {
        &self.bytes
    }

    pub(crate) fn has_name(&self) -> bool {
        self.has_name
    }

    /// Whether an earlier sending may have taken effect.
    pub(crate) fn is_exposed(&self) -> bool {
        self.attempt.is_exposed()
    }

    fn put_token(&mut self, ids: Option<WriteIds>) {
        let mut token = Vec::with_capacity(TOKEN_BYTES);
        if let Some(ids) = &ids {
            // Meta commands have the token in a flag.
            let is_meta =
                matches!(self.bytes[..], [b'm', b's' | b'd' | b'a' | b'g' | b'x', b' ', ..]);
            token.extend_from_slice(if is_meta { b" P" } else { b" " });
            write_token(ids, &mut token);
        }
        let old = self.token_at..self.token_at + self.token_bytes;
        self.token_bytes = token.len();
        self.bytes.splice(old, token);
    }
}

#[cfg(test)]
#[path = "names_tests.rs"]
mod tests;

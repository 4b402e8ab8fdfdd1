//! Write sessions. A session assigns ids to a client's writes, so that a write whose reply was lost
//! can be retried and still take effect only once.
//!
//! `common/protocol/src/memcached/ids.rs` describes the protocol. The first write opens a session,
//! which stays valid across connections. If a server does not support sessions, writes are sent
//! without ids.

use std::net::SocketAddr;
use std::time::Duration;

use cluster::forward::{Attempt, AttemptOutcome, NextStep, Session, WriteIds};
use protocol::memcached::{write_open_session, write_token};
use tokio::time::Instant;

use crate::connection::protocol::TOKEN_BYTES;
use crate::connection::{Answer, Expect};
use crate::error::Error;

/// The time after which a server that did not open a session is asked again.
const SESSION_RETRY_INTERVAL: Duration = Duration::from_secs(10);

/// The session that numbers one router's writes.
#[derive(Debug)]
pub(crate) struct WriteSession {
    started: Instant,
    session: Session<()>,
    /// The server that last declined to open a session, and the time at which it did so. Such a
    /// server either does not support sessions or has no capacity for another.
    declined_by: Option<(SocketAddr, Instant)>,
}

impl WriteSession {
    pub(crate) fn new() -> Self {
        WriteSession {
            started: Instant::now(),
            session: Session::new(rand::random()),
            declined_by: None,
        }
    }

    fn now(&self) -> Duration {
        self.started.elapsed()
    }

    /// Returns the request line that opens a session at `server`, if the next write needs one.
    pub(crate) fn open(&mut self, server: SocketAddr) -> Option<Vec<u8>> {
        let now = self.now();
        if self.session.is_open(now) || self.has_recently_declined(server) {
            return None;
        }
        // Only one request to open a session is in flight at a time, so discard any earlier one.
        self.session.link_lost(());
        let id = self.session.open(now, (), 0)?;
        let mut line = Vec::with_capacity(32);
        write_open_session(id, &mut line);
        Some(line)
    }

    /// Records that the session is open.
    pub(crate) fn opened(&mut self) {
        self.session.on_open_reply(self.now(), true);
    }

    /// Records that `server` did not open a session.
    pub(crate) fn declined_by(&mut self, server: SocketAddr) {
        self.declined_by = Some((server, Instant::now()));
    }

    fn has_recently_declined(&self, server: SocketAddr) -> bool {
        self.declined_by.is_some_and(|(without, since)| {
            without == server && since.elapsed() < SESSION_RETRY_INTERVAL
        })
    }

    /// Assigns ids to a write. Returns `false` if there is no session.
    pub(crate) fn assign_ids(&mut self, call: &mut Call) -> bool {
        let ids = self.session.assign_ids(self.now(), &mut call.attempt, 1).ok();
        call.put_token(ids);
        ids.is_some()
    }

    /// Ends the session of a write that a shard has refused, unless an earlier attempt may have
    /// executed it. The shard may have recorded the refusal as the reply for the write's ids, and the
    /// other shards do not know the session.
    pub(crate) fn discard_ids(&mut self, call: &mut Call) {
        if call.attempt.has_ids() && !call.may_have_executed() {
            self.ended(call, AttemptOutcome::SessionUnknown);
        }
    }

    /// Decides what to do with a request after an attempt.
    pub(crate) fn ended(&mut self, call: &mut Call, ended: AttemptOutcome) -> NextStep {
        self.session.on_attempt_failed(&mut call.attempt, ended, call.is_write)
    }
}

/// A request and its state across all attempts.
#[derive(Debug)]
pub struct Call {
    bytes: Vec<u8>,
    /// The offset in `bytes` of the end of the command's arguments. The token that carries the
    /// write's ids is inserted here, starting with a space.
    token_at: usize,
    /// The length of the token that is currently in `bytes`, or 0 if there is none.
    token_bytes: usize,
    is_write: bool,
    /// Whether the command can carry a token with write ids.
    takes_ids: bool,
    expect: Expect,
    /// The extra time allowed for the reply.
    wait: Duration,
    attempt: Attempt,
    result: Option<Result<Answer, Error>>,
}

impl Call {
    /// Creates a write. `bytes` holds the command line and the data block, if any.
    pub(crate) fn write(bytes: Vec<u8>, expect: Expect) -> Self {
        let token_at = memchr::memchr(b'\r', &bytes).unwrap_or(bytes.len());
        let is_write = true;
        let takes_ids = true;
        let attempt = Attempt::default();
        let result = None;
        let token_bytes = 0;
        let wait = Duration::ZERO;
        Call { bytes, token_at, token_bytes, is_write, takes_ids, expect, wait, attempt, result }
    }

    /// Creates a write that has no ids and is therefore never retried once it may have been
    /// executed.
    pub(crate) fn without_ids(bytes: Vec<u8>, expect: Expect) -> Self {
        Call { takes_ids: false, ..Call::write(bytes, expect) }
    }

    /// Creates a read-only request, which needs no ids.
    pub(crate) fn read(bytes: Vec<u8>, expect: Expect) -> Self {
        Call { is_write: false, ..Call::without_ids(bytes, expect) }
    }

    /// Allows the reply to each attempt to take `wait` longer, even beyond the deadline.
    pub(crate) fn with_extra_wait(self, wait: Duration) -> Self {
        Call { wait, ..self }
    }

    pub(crate) fn wait(&self) -> Duration {
        self.wait
    }

    /// Completes the request with this result.
    pub(crate) fn settle(&mut self, result: Result<Answer, Error>) {
        self.result = Some(result);
    }

    pub(crate) fn has_result(&self) -> bool {
        self.result.is_some()
    }

    pub(crate) fn into_result(self) -> Result<Answer, Error> {
        let unsettled =
            || Err(Error::OutcomeUnknown { cause: "the request was not sent completely".into() });
        self.result.unwrap_or_else(unsettled)
    }

    pub(crate) fn expect(&self) -> Expect {
        self.expect
    }

    pub(crate) fn bytes(&self) -> &[u8] {
        &self.bytes
    }

    pub(crate) fn takes_ids(&self) -> bool {
        self.takes_ids
    }

    /// Returns whether an earlier attempt may have taken effect.
    pub(crate) fn may_have_executed(&self) -> bool {
        self.attempt.may_have_executed()
    }

    /// Replaces the token in the request line with one for `ids`, or removes it if `ids` is `None`.
    fn put_token(&mut self, ids: Option<WriteIds>) {
        let mut token = Vec::with_capacity(TOKEN_BYTES);
        if let Some(ids) = &ids {
            // Meta commands carry the token in the `P` flag.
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
mod tests {
    use std::collections::BTreeSet;

    use fake_server::{Act, Fake, clock, reply};

    use super::*;
    use crate::api::cluster::Cluster;
    use crate::error::Error;
    use crate::routing::router::Options;

    fn options(deadline: Duration) -> Options {
        let attempt_timeout = Duration::from_millis(100);
        Options { deadline, attempt_timeout, ..Options::default() }
    }

    fn patient(servers: &[&Fake]) -> Cluster {
        let addresses = servers.iter().map(|server| server.address).collect();
        Cluster::with_servers(addresses, options(Duration::from_secs(10)))
    }

    /// Starts a server that accepts every session and responds to each write with the next of
    /// `acts`.
    fn scripted(acts: impl IntoIterator<Item = Act, IntoIter: Send + 'static>) -> Fake {
        let mut acts = acts.into_iter();
        Fake::with_sessions(move |line, _| match line.starts_with("session ") {
            true => reply("OK\r\n"),
            false => acts.next().unwrap_or_else(|| reply("SERVER_ERROR nothing more\r\n")),
        })
    }

    /// Returns the lines that the servers received, with session ids replaced by letters in order
    /// of appearance.
    fn shown(fakes: &[&Fake]) -> Vec<String> {
        let lines: Vec<String> = fakes.iter().flat_map(|fake| fake.log()).collect();
        let mut sessions: Vec<&str> = Vec::new();
        for line in &lines {
            let token =
                line.split_once('@').map(|(_, token)| token.split('.').next().unwrap_or(""));
            let session = line.strip_prefix("session ").or(token);
            sessions.extend(session.filter(|session| !sessions.contains(session)));
        }
        let name = |line: &String| {
            let numbered = sessions.iter().zip('A'..);
            numbered.fold(line.clone(), |line, (id, letter)| line.replace(id, &letter.to_string()))
        };
        lines.iter().map(name).collect()
    }

    const UNKNOWN: &str = "SERVER_ERROR timeout, outcome unknown\r\n";
    const SESSION_UNKNOWN: &str = "SERVER_ERROR session unknown, not executed\r\n";
    const SESSION_OVER: &str = "SERVER_ERROR session unknown, outcome unknown\r\n";

    #[tokio::test]
    async fn each_write_gets_unique_ids() {
        clock::start();
        let acts = ["STORED\r\n", "1\r\n", "DELETED\r\n", "END\r\n", "STORED\r\n"].map(reply);
        let server = scripted(acts);
        let cluster = patient(&[&server]);
        cluster.set("a", "x\r\ny").await.unwrap();
        assert_eq!(cluster.incr("a", 1).await, Ok(Some(1)));
        assert_eq!(cluster.delete("a").await, Ok(true));
        assert!(cluster.get(&["a"]).await.unwrap().is_empty());
        assert_eq!(cluster.cas("a", "x", 7).await, Ok(crate::api::cluster::Outcome::Stored));
        let lines = [
            "session A",
            "set a 0 0 4 @A.1.1",
            "incr a 1 @A.2.2",
            "delete a @A.3.3",
            "get a",
            "cas a 0 0 1 7 @A.4.4",
        ];
        assert_eq!(shown(&[&server]), lines);
    }

    #[tokio::test]
    async fn retried_write_keeps_its_ids() {
        clock::start();
        let server = scripted([
            reply("SERVER_ERROR busy, not executed\r\n"),
            Act::Close,
            reply("SERVER_ERROR no leader, not executed\r\n"),
            Act::Silence,
            reply(UNKNOWN),
            reply("garbage\r\n"),
            reply("6\r\n"),
            reply("7\r\n"),
        ]);
        let cluster = patient(&[&server]);
        assert_eq!(cluster.incr("n", 1).await, Ok(Some(6)));
        assert_eq!(cluster.incr("n", 1).await, Ok(Some(7)));
        let mut lines = vec!["session A", "incr n 1 @A.1.1", "incr n 1 @A.1.1"];
        lines.extend(["incr n 1 @A.1.1!"; 5]);
        lines.push("incr n 1 @A.2.2");
        assert_eq!(shown(&[&server]), lines);
    }

    #[tokio::test]
    async fn write_keeps_its_ids_after_failover() {
        clock::start();
        let old = scripted([reply("STORED\r\n"), Act::Close]);
        let new = scripted([reply("STORED\r\n")]);
        let cluster = patient(&[&old, &new]);
        cluster.set("a", "1").await.unwrap();
        cluster.set("a", "2").await.unwrap();
        assert_eq!(cluster.connected_to(), Some(new.address));
        let lines =
            ["session A", "set a 0 0 1 @A.1.1", "set a 0 0 1 @A.2.2", "set a 0 0 1 @A.2.2!"];
        assert_eq!(shown(&[&old, &new]), lines);
    }

    #[tokio::test]
    async fn possibly_executed_write_is_not_retried_in_new_session() {
        clock::start();
        let server = scripted([SESSION_OVER, "1\r\n"].map(reply));
        let cluster = patient(&[&server]);
        assert!(matches!(cluster.incr("n", 1).await, Err(Error::OutcomeUnknown { .. })));
        assert_eq!(cluster.incr("n", 1).await, Ok(Some(1)));
        let lines = ["session A", "incr n 1 @A.1.1", "session B", "incr n 1 @B.1.1"];
        assert_eq!(shown(&[&server]), lines);
    }

    #[tokio::test]
    async fn lost_session_fails_only_possibly_executed_writes() {
        clock::start();
        let acts =
            [SESSION_UNKNOWN, "1\r\n", UNKNOWN, SESSION_OVER, "4\r\n", UNKNOWN, SESSION_UNKNOWN];
        let server = scripted(acts.map(reply));
        let cluster = patient(&[&server]);
        assert_eq!(cluster.incr("n", 1).await, Ok(Some(1)));
        assert!(matches!(cluster.incr("n", 1).await, Err(Error::OutcomeUnknown { .. })));
        assert_eq!(cluster.incr("n", 1).await, Ok(Some(4)));
        assert!(matches!(cluster.incr("n", 1).await, Err(Error::OutcomeUnknown { .. })));
        let lines = [
            "session A",
            "incr n 1 @A.1.1",
            "session B",
            "incr n 1 @B.1.1",
            "incr n 1 @B.2.2",
            "incr n 1 @B.2.2!",
            "session C",
            "incr n 1 @C.1.1",
            "incr n 1 @C.2.2",
            "incr n 1 @C.2.2!",
        ];
        assert_eq!(shown(&[&server]), lines);
    }

    #[tokio::test]
    async fn each_attempt_to_open_session_uses_new_id() {
        clock::start();
        let mut acts = [
            Act::Close,
            Act::Silence,
            reply(UNKNOWN),
            reply("SERVER_ERROR no leader, not executed\r\n"),
            reply("OK\r\n"),
            reply("1\r\n"),
        ]
        .into_iter();
        let server = Fake::with_sessions(move |_, _| acts.next().unwrap());
        assert_eq!(patient(&[&server]).incr("n", 1).await, Ok(Some(1)));
        let log = server.log();
        assert_eq!(log[..5].iter().collect::<BTreeSet<_>>().len(), 5, "{log:?}");
        assert!(log[..5].iter().all(|line| line.starts_with("session ")), "{log:?}");
        assert_eq!(shown(&[&server])[5], "incr n 1 @E.1.1");
    }

    #[tokio::test]
    async fn deadline_error_shows_whether_write_may_have_run() {
        clock::start();
        let silent = scripted((0..100).map(|_| Act::Silence));
        let options = options(Duration::from_millis(750));
        let cluster = Cluster::with_servers(vec![silent.address], options.clone());
        let result = cluster.incr("n", 1).await;
        assert!(matches!(result, Err(Error::OutcomeUnknown { .. })), "{result:?}");
        let refusals = (0..1000).map(|_| reply("SERVER_ERROR no leader, not executed\r\n"));
        let refusing = scripted(refusals);
        let cluster = Cluster::with_servers(vec![refusing.address], options);
        let result = cluster.incr("n", 1).await;
        assert!(matches!(result, Err(Error::Unreachable { .. })), "{result:?}");
    }

    #[tokio::test]
    async fn cancelled_write_is_not_retried() {
        clock::start();
        let acts = [reply("1\r\n"), Act::Silence, reply("3\r\n")];
        let server = scripted(acts);
        let cluster = patient(&[&server]);
        cluster.incr("n", 1).await.unwrap();
        let sent = async {
            while server.log().len() < 3 {
                tokio::time::sleep(Duration::from_millis(1)).await;
            }
        };
        tokio::select! {
            result = cluster.incr("n", 1) => panic!("{result:?}"),
            () = sent => {}
        }
        cluster.incr("n", 1).await.unwrap();
        let lines = ["session A", "incr n 1 @A.1.1", "incr n 1 @A.2.2", "incr n 1 @A.3.3"];
        assert_eq!(shown(&[&server]), lines);
    }

    #[tokio::test]
    async fn writes_have_no_ids_without_session() {
        clock::start();
        for answer in ["ERROR\r\n", "SERVER_ERROR too many sessions, not executed\r\n"] {
            let server = Fake::with_sessions(move |line, _| match line.split(' ').next() {
                Some("session") => reply(answer),
                Some("incr") => Act::Close,
                _ => reply("DELETED\r\n"),
            });
            let cluster = patient(&[&server]);
            assert_eq!(cluster.delete("a").await, Ok(true));
            assert!(matches!(cluster.incr("n", 1).await, Err(Error::OutcomeUnknown { .. })));
            assert_eq!(cluster.delete("a").await, Ok(true));
            let lines = ["session A", "delete a", "incr n 1", "delete a"];
            assert_eq!(shown(&[&server]), lines, "asked once for a while");

            // Another server may support sessions.
            let other = scripted([reply("DELETED\r\n")]);
            let cluster = patient(&[&server, &other]);
            cluster.delete("a").await.unwrap();
            server.stop();
            tokio::time::sleep(Duration::from_millis(30)).await;
            cluster.delete("a").await.unwrap();
            assert_eq!(shown(&[&other]), ["session A", "delete a @A.1.1"]);
        }
    }

    #[test]
    fn the_token_is_the_last_word_of_the_line() {
        let mut write = Call::write(b"set k 0 0 4\r\na\r\nb\r\n".to_vec(), Expect::Store);
        let ids = WriteIds { session: 0xab, first_sequence: 9, done_below: 8, is_retry: false };
        for is_retry in [false, true] {
            write.put_token(Some(WriteIds { is_retry, ..ids }));
            let mark = if is_retry { "!" } else { "" };
            let expected = format!("set k 0 0 4 @ab.9.8{mark}\r\na\r\nb\r\n");
            assert_eq!(write.bytes(), expected.as_bytes());
        }
        write.put_token(None);
        assert_eq!(write.bytes(), b"set k 0 0 4\r\na\r\nb\r\n");
        let mut delete = Call::write(b"md k q\r\n".to_vec(), Expect::Delete);
        delete.put_token(Some(ids));
        assert_eq!(delete.bytes(), b"md k q P@ab.9.8\r\n");
    }
}

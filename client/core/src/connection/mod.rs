//! A single connection, which sends requests and reads their replies under a deadline and with
//! bounded memory.
//!
//! A connection speaks the memcached text protocol and never retries a request. Choosing a server
//! and retrying are left to `routing/router.rs`.

pub mod access;
pub mod protocol;
#[cfg(test)]
mod tests;
pub mod unix_socket;

use std::future::poll_fn;
use std::io;
use std::net::SocketAddr;
use std::task::Poll;
use std::time::Duration;

use ::protocol::memcached::{NOT_PERMITTED, UNAUTHENTICATED};
use bytes::{Buf, BytesMut};
use model::limits::{MAX_DISCOVERY_LINES, MAX_LONG_FRAME_BYTES};
use model::transaction::Reply;
use tokio::io::{AsyncRead, AsyncReadExt, AsyncWrite, AsyncWriteExt, ReadBuf};
use tokio::net::TcpStream;
use tokio::time::{Instant, timeout, timeout_at};
use tokio_util::either::Either;

use crate::error::{is_about_access, is_client_error_text};
use access::{Access, Stream};
use protocol::{Line, ListedPage, MAX_REPLY_LINE_BYTES, UNKNOWN_COMMAND};

pub use protocol::Value;
pub(crate) use protocol::{Answer, Expect, Flags};

/// The maximum number of lines in a reply to `stats`. A peer that sends more is considered broken.
const MAX_STATS_LINES: usize = 10_000;

/// The maximum number of lines in a reply to `get-servers`. A peer that sends more is considered
/// broken. Load balancers of this version send fewer.
const MAX_SERVER_LINES: usize = MAX_DISCOVERY_LINES * 20;

/// The buffer capacity to reserve for one read.
const READ_BYTES: usize = 4096;

/// A connection that has been idle for this long is checked before it is reused. The server may
/// have closed it, in which case a write would needlessly end with an unknown outcome.
const CHECK_AFTER_IDLE: Duration = Duration::from_millis(20);

/// A harmless request that tests whether a port grants access. Every port supports it, but a
/// password-protected port rejects it before login.
pub const ACCESS_PROBE: &[u8] = b"version\r\n";

/// A harmless request that a port also rejects if the client has less than all permissions.
const PERMISSIONS_PROBE: &[u8] = b"stats permissions\r\n";

/// The minimum timeout for the reply to a login. A server takes half a second to reject a wrong
/// password.
const LOGIN_TIMEOUT: Duration = Duration::from_secs(1);

/// The cause of a [`NoReply`] if the server has closed the connection.
pub(crate) const CLOSED: &str = "the server closed the connection";

/// The reason why a request got no reply. The connection is unusable afterward.
#[derive(Clone, Debug)]
pub struct NoReply {
    /// Whether the last byte of the request was handed to the kernel. If not, no server can have
    /// executed the request.
    pub(crate) sent: bool,
    /// A human-readable description of the failure.
    pub cause: String,
}

/// One connection to a server or a load balancer.
#[derive(Debug)]
pub struct Connection<S = Stream> {
    stream: S,
    input: BytesMut,
    used_at: Instant,
    /// The maximum line length allowed in the current reply.
    max_line_bytes: usize,
}

impl Connection {
    /// Connects, performs the TLS handshake and logs in, as `access` requires.
    pub(crate) async fn open(
        address: SocketAddr,
        wait: Duration,
        access: &Access,
    ) -> io::Result<Self> {
        let is_down = |error: &io::Error| {
            matches!(error.kind(), io::ErrorKind::ConnectionRefused | io::ErrorKind::TimedOut)
        };
        match (Self::connect_and_log_in(address, wait, access).await, access.otherwise()) {
            // A node with a different cluster key aborts the handshake, so try the fallback
            // settings.
            (Err(error), Some(other)) if access.uses_cluster_key && !is_down(&error) => {
                Box::pin(Self::connect_and_log_in(address, wait, other)).await
            }
            (entered, _) => entered,
        }
    }

    /// Connects and logs in. If the port denies access to a client without a login, this connects
    /// again with the fallback settings, if there are any. If those use the cluster key, it also
    /// does so if the port restricts such a client in any way.
    async fn connect_and_log_in(
        address: SocketAddr,
        wait: Duration,
        access: &Access,
    ) -> io::Result<Self> {
        let mut connection = Self::dial(address, wait, access).await?;
        let until = Instant::now() + wait.max(LOGIN_TIMEOUT);
        if access.is_by_login() {
            connection.log_in(access, until).await.map_err(|error| access.explain(error))?;
        } else if access.otherwise().is_some() || access.may_be_rejected_after_handshake() {
            // Probe the port, so that a denial is detected before the first real request.
            let probe = match access.otherwise().is_some_and(|other| other.uses_cluster_key) {
                true => (PERMISSIONS_PROBE, Expect::Stats),
                false => (ACCESS_PROBE, Expect::Version),
            };
            let refusal =
                connection.probe(probe, until).await.map_err(|error| access.explain(error))?;
            if let Some(other) = access.otherwise()
                && refusal.is_some_and(|why| {
                    is_about_access(&why) || is_client_error_text(&why, NOT_PERMITTED)
                })
            {
                drop(connection);
                return Self::dial(address, wait, other).await;
            }
        }
        Ok(connection)
    }

    /// Connects and performs the TLS handshake, if any, within `wait`. Does not log in.
    async fn dial(address: SocketAddr, wait: Duration, access: &Access) -> io::Result<Self> {
        let opened = timeout(wait, async {
            let stream = match &access.unix_socket {
                Some(path) => TcpStream::from_std(unix_socket::connect(path)?)?,
                None => {
                    let stream = TcpStream::connect(address).await?;
                    stream.set_nodelay(true)?;
                    stream
                }
            };
            Ok(Connection::new(access.secure(address, stream).await?))
        });
        opened.await.unwrap_or_else(|_| {
            let why = format!("no connection within {} ms", wait.as_millis());
            Err(io::Error::new(io::ErrorKind::TimedOut, why))
        })
    }

    /// Returns whether a request can be sent, meaning that the connection is open and has no
    /// unexpected input.
    pub(crate) async fn is_usable(&mut self) -> bool {
        if !self.input.is_empty() {
            return false;
        }
        if self.used_at.elapsed() < CHECK_AFTER_IDLE {
            return true;
        }
        // The runtime notices a close only when it polls its sockets.
        tokio::task::yield_now().await;
        let socket = match &self.stream {
            Either::Left(plain) => plain,
            Either::Right(tls) => tls.get_ref().0,
        };

        // No reply is outstanding, so a readable socket means a close, an error or stray input.
        let mut byte = [0u8; 1];
        let mut byte = ReadBuf::new(&mut byte);
        poll_fn(|cx| Poll::Ready(socket.poll_peek(cx, &mut byte).is_pending())).await
    }
}

impl<S: AsyncRead + AsyncWrite + Unpin> Connection<S> {
    pub(crate) fn new(stream: S) -> Self {
        let input = BytesMut::with_capacity(READ_BYTES);
        Connection { stream, input, used_at: Instant::now(), max_line_bytes: MAX_REPLY_LINE_BYTES }
    }

    /// Logs in if the port requires it. A memcached login has the form of a `set` command. A port
    /// without passwords would store it as an item, which would put the password into the log and
    /// backups of every server.
    async fn log_in(&mut self, access: &Access, until: Instant) -> io::Result<()> {
        match self.probe((ACCESS_PROBE, Expect::Version), until).await? {
            None => return Ok(()),
            Some(why) if is_client_error_text(&why, UNAUTHENTICATED) => {}
            Some(why) => return Err(io::Error::other(why)),
        }

        // Try each interpretation of the credentials. A rejection is slow, so each one extends the
        // deadline.
        for (rejections, login) in (0..).zip(access.logins()) {
            match self.call(&login, Expect::Store, until + LOGIN_TIMEOUT * rejections).await {
                Ok(Answer::Stored) => {
                    access.note_accepted(&login);
                    return Ok(());
                }
                Ok(_) => {}
                Err(failure) => return Err(io::Error::other(failure.cause)),
            }
        }
        Err(access.wrong_password())
    }

    /// Probes the port and returns its reason for denying access, or `None` if access is granted.
    async fn probe(
        &mut self,
        (request, expect): (&[u8], Expect),
        until: Instant,
    ) -> io::Result<Option<String>> {
        match self.call(request, expect, until).await {
            Ok(Answer::ClientError(why)) => Ok(Some(why)),
            Ok(_) => Ok(None),
            Err(failure) => Err(io::Error::other(failure.cause)),
        }
    }

    /// Sends `request` and reads its reply, giving up at the deadline `until`.
    pub(crate) async fn call(
        &mut self,
        request: &[u8],
        expect: Expect,
        until: Instant,
    ) -> Result<Answer, NoReply> {
        self.send(request, until).await?;
        self.receive(expect, until).await
    }

    /// Reads the reply to the oldest pending request.
    pub(crate) async fn receive(
        &mut self,
        expect: Expect,
        until: Instant,
    ) -> Result<Answer, NoReply> {
        self.max_line_bytes = expect.max_line_bytes();
        let answer = match timeout_at(until, self.read_reply(expect)).await {
            Ok(answer) => answer,
            Err(_) => Err("no answer in time".into()),
        };
        self.used_at = Instant::now();
        answer.map_err(|cause| NoReply { sent: true, cause })
    }

    /// Reads the next line of a multi-line reply.
    pub async fn line(&mut self, until: Instant) -> Result<Vec<u8>, NoReply> {
        self.max_line_bytes = MAX_REPLY_LINE_BYTES;
        let line = match timeout_at(until, self.read_line()).await {
            Ok(line) => line.map(|line| line.to_vec()),
            Err(_) => Err("the next line did not arrive in time".into()),
        };
        line.map_err(|cause| NoReply { sent: true, cause })
    }

    /// Asks a load balancer for the servers, with the leader first. The list is empty if there is
    /// no leader.
    pub async fn discover(&mut self, until: Instant) -> Result<Vec<SocketAddr>, NoReply> {
        self.send(b"get-servers\r\n", until).await?;
        match timeout_at(until, self.read_servers()).await {
            Ok(servers) => servers,
            Err(_) => Err("no answer to get-servers in time".into()),
        }
        .map_err(|cause| NoReply { sent: true, cause })
    }

    /// Sends one or more requests. Replies are buffered in the meantime, because a server that
    /// cannot send its replies stops reading requests.
    pub async fn send(&mut self, request: &[u8], until: Instant) -> Result<(), NoReply> {
        let (mut reader, mut writer) = tokio::io::split(&mut self.stream);
        let buffer_replies = async {
            loop {
                self.input.reserve(READ_BYTES);
                if !matches!(reader.read_buf(&mut self.input).await, Ok(1..)) {
                    // The error will be reported when the replies are read.
                    std::future::pending::<()>().await;
                }
            }
        };
        let sent = timeout_at(until, async {
            tokio::select! {
                biased;
                sent = async {
                    writer.write_all(request).await?;
                    // The TLS layer buffers whatever the socket did not accept immediately.
                    writer.flush().await
                } => sent,
                never = buffer_replies => never,
            }
        });
        let cause = match sent.await {
            Ok(Ok(())) => return Ok(()),
            Ok(Err(error)) => format!("connection lost: {error}"),
            Err(_) => "the request could not be sent in time".into(),
        };
        Err(NoReply { sent: false, cause })
    }

    async fn read_servers(&mut self) -> Result<Vec<SocketAddr>, String> {
        let mut servers = Vec::new();
        loop {
            let line = self.read_line().await?;
            if line.eq_ignore_ascii_case(b"end") {
                return Ok(servers);
            }
            let address = std::str::from_utf8(&line).ok().and_then(|text| text.trim().parse().ok());
            match address {
                Some(address) if servers.len() < MAX_SERVER_LINES => servers.push(address),
                Some(_) => return Err("the reply to get-servers lists too many servers".into()),
                None => {
                    return Err(match Line::parse(&line) {
                        Line::ClientError(text) | Line::ServerError(text) => lossy(text),
                        _ => unexpected("get-servers", &line),
                    });
                }
            }
        }
    }

    /// Reads one complete reply. Fails if it is not one of the replies that `expect` allows. An
    /// error reply from the server is valid for every request.
    async fn read_reply(&mut self, expect: Expect) -> Result<Answer, String> {
        let mut values = Vec::new();
        let mut stats = Vec::new();
        let mut page = ListedPage::default();
        loop {
            let text = self.read_line().await?;

            // A page of keys has its own line format. Any other line, such as an error, falls
            // through to the general parser.
            if let Expect::Page { at_most } = expect
                && let Some(is_last) = page.parse_line(&text)
            {
                match is_last {
                    true => return Ok(Answer::Page(page)),
                    false if page.items.len() <= at_most => continue,
                    false => return Err("a page of keys has more entries than expected".into()),
                }
            }
            let line = Line::parse(&text);
            match (expect, line) {
                (Expect::Store, Line::Stored) => return Ok(Answer::Stored),
                (Expect::Store, Line::NotStored) => return Ok(Answer::NotStored),
                (Expect::Store, Line::Exists) => return Ok(Answer::Exists),
                (
                    Expect::Store | Expect::Delete | Expect::Touch | Expect::Number,
                    Line::NotFound,
                ) => return Ok(Answer::NotFound),
                (Expect::Ok, Line::Ok) => return Ok(Answer::Ok),
                (Expect::Delete, Line::Deleted) => return Ok(Answer::Deleted),
                (Expect::Touch, Line::Touched) => return Ok(Answer::Touched),
                (Expect::Number, Line::Number(number)) => return Ok(Answer::Number(number)),
                (Expect::Version, Line::Version(text)) => return Ok(Answer::Version(lossy(text))),
                (Expect::Values { .. }, Line::End) => return Ok(Answer::Values(values)),
                (Expect::Stats | Expect::Json, Line::End) => return Ok(Answer::Stats(stats)),
                (Expect::Json, Line::Stat { name, value }) if stats.is_empty() => {
                    stats.push((lossy(name), lossy(value)));
                }
                (Expect::Stats, Line::Stat { name, value }) if stats.len() < MAX_STATS_LINES => {
                    stats.push((lossy(name), lossy(value)));
                }
                (
                    Expect::Values { at_most, max_value_bytes },
                    Line::Value { key, flags, bytes, cas },
                ) if values.len() < at_most => {
                    let value = self.read_value(bytes, max_value_bytes).await?;
                    values.push(Value { key: key.to_vec(), flags, cas, value });
                }
                (Expect::Meta { max_value_bytes }, Line::Meta { status, bytes, flags }) => {
                    let value = match bytes {
                        Some(bytes) => self.read_value(bytes, max_value_bytes).await?,
                        None => Vec::new(),
                    };
                    return Ok(Answer::Meta(status, Flags(flags.to_vec()), value));
                }
                (Expect::Transaction, Line::Transaction { bytes }) => {
                    let block = self.read_value(bytes, MAX_LONG_FRAME_BYTES).await?;
                    let reply = Reply::decode(&block).map(Answer::Transaction);
                    return reply.ok_or_else(|| unexpected("the transaction", &block));
                }
                (_, Line::ServerError(text)) => return Ok(Answer::ServerError(text.to_vec())),
                (_, Line::ClientError(text)) => return Ok(Answer::ClientError(lossy(text))),
                (_, Line::Error(text)) => {
                    let text = format!("{UNKNOWN_COMMAND} {}", lossy(text));
                    return Ok(Answer::ClientError(text.trim_end().into()));
                }
                _ => return Err(unexpected("the request", &text)),
            }
        }
    }

    /// Reads the next line. Returns it without its CRLF or LF.
    async fn read_line(&mut self) -> Result<BytesMut, String> {
        let mut searched = 0;
        loop {
            if let Some(at) = memchr::memchr(b'\n', &self.input[searched..]) {
                let mut line = self.input.split_to(searched + at + 1);
                line.truncate(line.len() - 1);
                if line.last() == Some(&b'\r') {
                    line.truncate(line.len() - 1);
                }
                return Ok(line);
            }
            searched = self.input.len();
            if searched > self.max_line_bytes {
                return Err(unexpected("the request", &self.input));
            }
            self.fill().await?;
        }
    }

    async fn read_value(&mut self, bytes: usize, limit: usize) -> Result<Vec<u8>, String> {
        match bytes <= limit {
            true => self.read_block(bytes).await,
            false => {
                Err(format!("a value of {bytes} bytes was announced, the limit here is {limit}"))
            }
        }
    }

    /// Reads a data block and its line ending. The buffer grows with the bytes actually received,
    /// rather than trusting the announced length.
    async fn read_block(&mut self, bytes: usize) -> Result<Vec<u8>, String> {
        let mut block = Vec::with_capacity(bytes.min(64 * 1024));
        while block.len() < bytes {
            if self.input.is_empty() {
                self.fill().await?;
            }
            let part = self.input.len().min(bytes - block.len());
            block.extend_from_slice(&self.input[..part]);
            self.input.advance(part);
        }
        match self.read_line().await? {
            line if line.is_empty() => Ok(block),
            line => Err(unexpected("the request (after a value)", &line)),
        }
    }

    async fn fill(&mut self) -> Result<(), String> {
        self.input.reserve(READ_BYTES);
        match self.stream.read_buf(&mut self.input).await {
            Ok(0) => Err(CLOSED.into()),
            Ok(_) => Ok(()),
            Err(error) => Err(format!("connection lost: {error}")),
        }
    }
}

fn lossy(bytes: &[u8]) -> String {
    String::from_utf8_lossy(bytes).into_owned()
}

fn unexpected(what: &str, line: &[u8]) -> String {
    let cut = &line[..line.len().min(80)];
    format!("unexpected answer to {what}: `{}`", cut.escape_ascii())
}

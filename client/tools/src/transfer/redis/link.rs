//! A RESP2 connection to a Redis server, which limits the memory used for each reply to what the
//! caller allows.

use std::net::SocketAddr;
use std::str::FromStr;
use std::time::Duration;
use std::{fmt, io};

use base::input::{Address, RedisUrl};
use client_core::api::transaction::printable;
use client_core::connection::access::{Access, Stream};
use client_core::connection::protocol::{MAX_REPLY_LINE_BYTES, put_redis_command};
use client_core::error::Error;
use tokio::io::{AsyncBufReadExt, AsyncReadExt, AsyncWriteExt, BufReader};
use tokio::net::TcpStream;
use tokio::time::timeout;

/// The timeout for connecting, including the TLS handshake.
const CONNECT_TIMEOUT: Duration = Duration::from_secs(5);

/// The timeout for receiving a reply or for sending requests.
const REPLY_TIMEOUT: Duration = Duration::from_secs(60);

/// The maximum nesting depth of arrays, which the reply to `XINFO STREAM FULL` reaches.
const MAX_DEPTH: usize = 7;

/// The overhead counted for each part of a reply, in addition to its bytes.
const PART_OVERHEAD_BYTES: usize = 1;

/// The reason why a Redis server cannot be read. The message never contains the password.
#[derive(Clone, PartialEq, Eq, Debug, thiserror::Error)]
#[non_exhaustive]
pub enum SourceError {
    /// The connection could not be established or was lost.
    #[error("{0}")]
    Connection(String),
    /// The server requires a login, but none was given.
    #[error("it demands a login")]
    NoLogin,
    /// The server refused the login or a command.
    #[error("{0}")]
    Refused(String),
    /// Large data could not be written to a temporary file.
    #[error("{0}")]
    Spool(String),
}

impl From<Error> for SourceError {
    fn from(error: Error) -> Self {
        SourceError::Spool(error.to_string())
    }
}

impl From<io::Error> for SourceError {
    fn from(error: io::Error) -> Self {
        SourceError::Connection(match error.kind() {
            io::ErrorKind::UnexpectedEof => "it has closed the connection".to_owned(),
            _ => error.to_string(),
        })
    }
}

#[derive(Clone, PartialEq, Eq, Debug)]
pub(super) enum Reply {
    /// A simple string or a bulk string.
    Bytes(Vec<u8>),
    Error(String),
    Integer(i64),
    Nil,
    Array(Vec<Reply>),
    /// A reply that exceeded the size limit and was discarded.
    TooLarge,
}

impl Reply {
    /// Returns the error for receiving this reply to `command`.
    pub(super) fn unexpected(&self, command: &str) -> SourceError {
        SourceError::Refused(match self {
            Reply::Error(text) => format!("it refuses {command}: {text}"),
            _ => format!("its reply to {command} is not that of a Redis"),
        })
    }
}

#[derive(Debug)]
pub(super) struct Link {
    stream: BufReader<Stream>,
    /// The requests that have not been sent yet.
    output: Vec<u8>,
    pub(super) has_logged_in: bool,
}

impl Link {
    /// Connects and logs in.
    pub(super) async fn open(url: &Url, access: Access) -> Result<Self, SourceError> {
        let addresses = url.address.resolve(url.port());
        let mut stream = Err(SourceError::Connection("the host has no address".into()));
        for address in addresses.map_err(SourceError::Connection)? {
            let access = access.clone().with_server_name(&url.to_string(), address);
            stream = with_timeout(CONNECT_TIMEOUT, connect(address, &access)).await;
            if stream.is_ok() {
                break;
            }
        }
        let mut link = Link {
            stream: BufReader::with_capacity(64 * 1024, stream?),
            output: Vec::new(),
            has_logged_in: false,
        };
        let logins = url.login.clone().map_or_else(|| access.passwords(), |login| vec![login]);
        match link.log_in(&logins).await {
            Err(SourceError::Connection(why)) => Err(access.explain(io::Error::other(why)).into()),
            result => result.map(|()| link),
        }
    }

    /// Tries each of the `logins` in order. No password is sent until the peer has replied like a
    /// Redis server.
    async fn log_in(&mut self, logins: &[(String, String)]) -> Result<(), SourceError> {
        let greeting = self.request(&[b"PING"], MAX_REPLY_LINE_BYTES).await?;
        match &greeting {
            Reply::Error(text) if logins.is_empty() && text.starts_with("NOAUTH") => {
                return Err(SourceError::NoLogin);
            }
            // A long-running script will end eventually, so report this as a retryable error.
            Reply::Error(text) if text.starts_with("BUSY") => {
                return Err(SourceError::Connection(greeting.unexpected("PING").to_string()));
            }
            Reply::Error(text) if !text.starts_with("NO") => {
                return Err(greeting.unexpected("PING"));
            }
            _ if logins.is_empty() => return Ok(()),
            _ => {}
        }
        for (user, password) in logins {
            let user = Some(user.as_bytes()).filter(|user| !user.is_empty());
            let args: Vec<_> = [Some(&b"AUTH"[..]), user, Some(password.as_bytes())]
                .into_iter()
                .flatten()
                .collect();
            if self.request(&args, MAX_REPLY_LINE_BYTES).await? == Reply::Bytes(b"OK".to_vec()) {
                self.has_logged_in = true;
                return Ok(());
            }
        }
        // Do not include the server's error message, which may quote the password.
        Err(SourceError::Refused(match greeting {
            Reply::Error(_) => "the name or the password is wrong".into(),
            _ => "it refuses the login, and does not require one".into(),
        }))
    }

    /// Returns the underlying stream, for reading data other than replies.
    pub(super) fn into_stream(self) -> BufReader<Stream> {
        self.stream
    }

    /// Queues a request for the next [`send`](Self::send).
    pub(super) fn push(&mut self, args: &[&[u8]]) {
        put_redis_command(args, &mut self.output);
    }

    pub(super) async fn send(&mut self) -> Result<(), SourceError> {
        let output = std::mem::take(&mut self.output);
        with_timeout(REPLY_TIMEOUT, async {
            self.stream.write_all(&output).await?;
            self.stream.flush().await
        })
        .await
    }

    /// Reads the next reply. Returns [`Reply::TooLarge`] if its values exceed `max_bytes`.
    pub(super) async fn receive(&mut self, max_bytes: usize) -> Result<Reply, SourceError> {
        let mut budget = Some(max_bytes.saturating_add(PART_OVERHEAD_BYTES));
        let reply = with_timeout(REPLY_TIMEOUT, self.read(&mut budget, 0)).await?;
        Ok(if budget.is_some() { reply } else { Reply::TooLarge })
    }

    /// Sends one request and reads its reply. No other request may be in flight.
    pub(super) async fn request(
        &mut self,
        args: &[&[u8]],
        max_bytes: usize,
    ) -> Result<Reply, SourceError> {
        self.push(args);
        self.send().await?;
        self.receive(max_bytes).await
    }

    /// Like [`Link::request`], but takes space-separated arguments and limits the reply to 1 MiB.
    pub(super) async fn request_line(&mut self, line: &str) -> Result<Reply, SourceError> {
        self.request(&Vec::from_iter(line.split(' ').map(str::as_bytes)), 1024 * 1024).await
    }

    /// Reads a parameter with `CONFIG GET`. Returns `None` if the server refuses the command or
    /// does not know the name.
    pub(super) async fn parameter(&mut self, name: &str) -> Result<Option<String>, SourceError> {
        let Reply::Array(pair) = self.request_line(&format!("CONFIG GET {name}")).await? else {
            return Ok(None);
        };
        Ok(if let [_, Reply::Bytes(value)] = &pair[..] { Some(printable(value)) } else { None })
    }

    /// Reads a reply or a nested part of one. `budget` is the number of bytes that may still be
    /// kept, and becomes `None` once it is exceeded.
    async fn read(&mut self, budget: &mut Option<usize>, depth: usize) -> io::Result<Reply> {
        let line = self.line().await?;
        let (code, rest) = line.split_first().ok_or_else(malformed_reply)?;
        let number =
            || str::from_utf8(rest).ok().and_then(|it| it.parse().ok()).ok_or_else(malformed_reply);
        let mut charge = |bytes: usize| {
            *budget = budget.and_then(|it| it.checked_sub(bytes)?.checked_sub(PART_OVERHEAD_BYTES));
            budget.is_some()
        };
        match code {
            b'+' | b'-' | b':' => {
                // Do not count a top-level line. It is short, and may be an error sent in place of
                // a value.
                charge(if depth == 0 { 0 } else { rest.len() });
                Ok(match code {
                    b'+' => Reply::Bytes(rest.to_vec()),
                    b'-' => {
                        Reply::Error(String::from_utf8_lossy(rest).replace(char::is_control, " "))
                    }
                    _ => Reply::Integer(number()?),
                })
            }
            b'$' | b'*' if rest == b"-1" => {
                charge(0);
                Ok(Reply::Nil)
            }
            b'$' => {
                let bytes = usize::try_from(number()?).map_err(|_| malformed_reply())?;
                let mut value = vec![0; if charge(bytes) { bytes } else { 0 }];
                self.stream.read_exact(&mut value).await?;
                let mut excess = (&mut self.stream).take((bytes - value.len()) as u64);
                tokio::io::copy_buf(&mut excess, &mut tokio::io::sink()).await?;
                if self.line().await?.is_empty() {
                    Ok(Reply::Bytes(value))
                } else {
                    Err(malformed_reply())
                }
            }
            b'*' if depth < MAX_DEPTH => {
                charge(0);
                let mut parts = Vec::new();
                for _ in 0..number()? {
                    let part = Box::pin(self.read(budget, depth + 1)).await?;
                    parts.extend(budget.map(|_| part));
                }
                Ok(Reply::Array(parts))
            }
            _ => Err(malformed_reply()),
        }
    }

    async fn line(&mut self) -> io::Result<Vec<u8>> {
        let mut line = Vec::new();
        (&mut self.stream).take(MAX_REPLY_LINE_BYTES as u64).read_until(b'\n', &mut line).await?;
        match line.strip_suffix(b"\r\n").map(<[u8]>::len) {
            Some(length) => {
                line.truncate(length);
                Ok(line)
            }
            None if line.is_empty() => Err(io::ErrorKind::UnexpectedEof.into()),
            None => Err(malformed_reply()),
        }
    }
}

async fn connect(address: SocketAddr, access: &Access) -> io::Result<Stream> {
    let stream = TcpStream::connect(address).await?;
    stream.set_nodelay(true)?;
    access.secure(address, stream).await
}

pub(super) async fn with_timeout<T>(
    wait: Duration,
    work: impl Future<Output = io::Result<T>>,
) -> Result<T, SourceError> {
    let late = |_| SourceError::Connection(format!("no answer within {} s", wait.as_secs()));
    Ok(timeout(wait, work).await.map_err(late)??)
}

fn malformed_reply() -> io::Error {
    io::Error::new(io::ErrorKind::InvalidData, "its answer is not that of a Redis")
}

/// The URL of a Redis server. It is displayed without its credentials, and parse errors never quote
/// any part of it.
#[derive(Clone, PartialEq, Eq)]
pub struct Url {
    pub(super) address: Address,
    /// The user name, which may be empty, and the password.
    pub(super) login: Option<(String, String)>,
    pub(super) db: Option<u8>,
    is_tls: bool,
}

impl Url {
    /// Returns whether `text` begins with a Redis or Valkey URL scheme.
    pub fn is_meant(text: &str) -> bool {
        RedisUrl::has_scheme(text)
    }

    /// Returns whether the URL's scheme requires TLS.
    pub fn is_tls(&self) -> bool {
        self.is_tls
    }

    /// Returns whether the URL includes a password.
    pub fn has_login(&self) -> bool {
        self.login.is_some()
    }

    /// Returns this URL with its address replaced, keeping the login and all other settings.
    pub(super) fn at(&self, address: Address) -> Url {
        Url { address, ..self.clone() }
    }

    pub(super) fn port(&self) -> u16 {
        self.address.port.unwrap_or(RedisUrl::DEFAULT_PORT)
    }
}

impl FromStr for Url {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        let RedisUrl { address, login, db, is_tls } = RedisUrl::parse(text)?;
        Ok(Url { address, login, db, is_tls })
    }
}

impl fmt::Display for Url {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        Address { port: Some(self.port()), ..self.address.clone() }.fmt(f)
    }
}

impl fmt::Debug for Url {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "Url({self})")
    }
}

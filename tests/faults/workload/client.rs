//! Sends requests in either protocol and classifies their outcomes. A request is never retried.

use std::io::{self, BufRead, BufReader, ErrorKind, Write};
use std::net::{SocketAddr, TcpStream};
use std::time::Duration;

use support::resp::{Redis, command};

/// A request may wait through an outage. No test makes one that is nearly as long.
const HANGS_AFTER: Duration = Duration::from_secs(60);

/// A request that takes effect as a whole. Blanks separate the words of Redis's commands.
#[derive(Debug)]
pub(super) enum Request {
    /// The lines of a request in memcached's text protocol.
    Memcached(String),
    Command(String),
    Multi(Vec<String>),
    /// The source, and the further words of `EVAL`.
    Script(&'static str, String),
}

/// Why a request has no usual reply, with the text of the error.
#[derive(PartialEq, Eq, Debug)]
pub(crate) enum Failure {
    /// It must never take effect.
    Refused(String),
    /// It may take effect once, at any time, or never.
    Unknown(String),
}

impl Failure {
    /// The failure that a reply of either protocol reports, if any.
    pub(crate) fn of(reply: &str) -> Option<Failure> {
        if reply.ends_with(", outcome unknown") {
            return Some(Failure::Unknown(reply.to_owned()));
        }
        let is_refusal = reply.contains(", not executed") || reply.starts_with("-LOADING ");
        is_refusal.then(|| Failure::Refused(reply.to_owned()))
    }
}

/// A connection for each protocol, to one node.
pub(super) struct Client {
    memcached: BufReader<TcpStream>,
    redis: Redis,
}

impl Client {
    pub(super) fn connect(node: SocketAddr) -> io::Result<Client> {
        let connect = || {
            let stream = TcpStream::connect_timeout(&node, HANGS_AFTER)?;
            stream.set_nodelay(true)?;
            stream.set_read_timeout(Some(HANGS_AFTER))?;
            stream.set_write_timeout(Some(HANGS_AFTER))?;
            io::Result::Ok(stream)
        };
        Ok(Client { memcached: BufReader::new(connect()?), redis: Redis::over(connect()?) })
    }

    /// The reply, in the notation of [`support::resp`]. After a failure, connect again.
    ///
    /// A hang or a malformed reply comes back as a reply that no caller expects.
    pub(super) fn call(&mut self, request: &Request) -> Result<String, Failure> {
        use ErrorKind::{BrokenPipe, ConnectionReset, UnexpectedEof};
        match self.exchange(request) {
            Ok(reply) => Failure::of(&reply).map_or(Ok(reply), Err),
            Err(error) if matches!(error.kind(), BrokenPipe | ConnectionReset | UnexpectedEof) => {
                Err(Failure::Unknown(error.to_string()))
            }
            Err(error) => Ok(format!("(no reply: {error})")),
        }
    }

    fn exchange(&mut self, request: &Request) -> io::Result<String> {
        let encode = |line: &str| command(&line.split(' ').collect::<Vec<_>>());
        match request {
            Request::Memcached(lines) => return self.exchange_with_memcached(lines),
            Request::Command(line) => self.redis.send(encode(line))?,
            Request::Script(source, words) => {
                let words: Vec<_> = ["EVAL", source].into_iter().chain(words.split(' ')).collect();
                self.redis.send(command(&words))?;
            }
            Request::Multi(lines) => {
                let queued = lines.iter().flat_map(|line| encode(line)).collect();
                self.redis.send([encode("MULTI"), queued, encode("EXEC")].concat())?;
                for expected in ["+OK"].into_iter().chain(lines.iter().map(|_| "+QUEUED")) {
                    let (reply, _) = self.redis.reply_with_bytes()?;
                    if reply != expected {
                        return Ok(reply);
                    }
                }
            }
        }
        Ok(self.redis.reply_with_bytes()?.0)
    }

    fn exchange_with_memcached(&mut self, lines: &str) -> io::Result<String> {
        self.memcached.get_mut().write_all(format!("{lines}\r\n").as_bytes())?;
        let mut line = String::new();
        self.memcached.read_line(&mut line)?;
        Ok(line.strip_suffix("\r\n").ok_or(ErrorKind::UnexpectedEof)?.to_owned())
    }
}

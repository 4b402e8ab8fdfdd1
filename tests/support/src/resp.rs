//! A minimal blocking RESP client.
//!
//! Tests compare replies either as raw bytes or in the following text form:
//!
//! | reply | text |
//! | --- | --- |
//! | status, error, integer, boolean, double | its line: `+OK`, `-ERR ...`, `:1`, `#t`, `,1.5` |
//! | bulk or verbatim string | its content |
//! | any nil | `nil` |
//! | array, set, map, push | `[a, b]`, `~[a, b]`, `%[name, value]`, `>[a, b]` |

use std::io::{self, BufRead, BufReader, Read, Write};
use std::net::{SocketAddr, TcpStream};

use super::cluster::PATIENCE;
use super::eventually;

/// A socket of any kind, or TLS over one.
pub trait Stream: Read + Write + Send {}

impl<T: Read + Write + Send> Stream for T {}

/// One connection.
pub struct Redis(BufReader<Box<dyn Stream>>);

/// A command as libraries send it.
pub fn command(words: &[impl AsRef<[u8]>]) -> Vec<u8> {
    let mut bytes = format!("*{}\r\n", words.len()).into_bytes();
    for word in words.iter().map(AsRef::as_ref) {
        bytes.extend([format!("${}\r\n", word.len()).as_bytes(), word, b"\r\n"].concat());
    }
    bytes
}

/// Whether this is an error by which a node of any release reports that it has no leader.
pub fn is_of_outage(reply: &str) -> bool {
    ["-LOADING ", "-TRYAGAIN ", "-UNKNOWN "].iter().any(|code| reply.starts_with(code))
}

impl Redis {
    pub fn open(address: SocketAddr) -> io::Result<Self> {
        let stream = TcpStream::connect_timeout(&address, PATIENCE)?;
        stream.set_nodelay(true)?;
        stream.set_read_timeout(Some(PATIENCE))?;
        stream.set_write_timeout(Some(PATIENCE))?;
        Ok(Redis::over(stream))
    }

    pub fn over(stream: impl Stream + 'static) -> Self {
        Redis(BufReader::new(Box::new(stream)))
    }

    /// Sends any bytes, such as several [`command`]s.
    pub fn send(&mut self, bytes: impl AsRef<[u8]>) -> io::Result<()> {
        self.0.get_mut().write_all(bytes.as_ref())?;
        self.0.get_mut().flush()
    }

    /// The next reply as text, and its bytes.
    pub fn reply_with_bytes(&mut self) -> io::Result<(String, Vec<u8>)> {
        let mut bytes = Vec::new();
        Ok((self.read(&mut bytes)?, bytes))
    }

    /// The next reply as text.
    #[track_caller]
    pub fn reply(&mut self) -> String {
        self.reply_with_bytes().expect("a reply").0
    }

    /// Sends a command, and returns its reply as text.
    #[track_caller]
    pub fn call(&mut self, words: &[impl AsRef<[u8]>]) -> String {
        self.send(command(words)).expect("an open connection");
        self.reply()
    }

    /// [`Self::call`] over a connection that may close.
    pub fn try_call(&mut self, words: &[impl AsRef<[u8]>]) -> io::Result<String> {
        self.send(command(words))?;
        Ok(self.reply_with_bytes()?.0)
    }

    /// [`Self::call`] for words without blanks in them.
    #[track_caller]
    pub fn ask(&mut self, line: &str) -> String {
        self.call(&line.split_whitespace().collect::<Vec<_>>())
    }

    /// Asks each line in turn, and asserts its reply.
    #[track_caller]
    pub fn expect(&mut self, exchanges: &[(&str, &str)]) {
        for (line, reply) in exchanges {
            assert_eq!(self.ask(line), *reply, "{line}");
        }
    }

    /// True once the other side has closed, without another byte.
    pub fn is_closed(&mut self) -> bool {
        match self.0.fill_buf() {
            Ok(rest) => rest.is_empty(),
            Err(error) => error.kind() == io::ErrorKind::ConnectionReset,
        }
    }

    fn read(&mut self, bytes: &mut Vec<u8>) -> io::Result<String> {
        let start = bytes.len();
        self.0.read_until(b'\n', bytes)?;
        let line = bytes[start..].strip_suffix(b"\r\n").ok_or(io::ErrorKind::UnexpectedEof)?;
        let line = String::from_utf8_lossy(line).into_owned();
        let (kind, rest) = line.split_at_checked(1).ok_or(io::ErrorKind::InvalidData)?;
        match (kind, rest.parse::<usize>()) {
            ("+" | "-" | ":" | "#" | ",", _) => Ok(line),
            ("$" | "=", Ok(length)) => {
                let start = bytes.len();
                bytes.resize(start + length + 2, 0);
                self.0.read_exact(&mut bytes[start..])?;
                let value =
                    bytes[start..].strip_suffix(b"\r\n").ok_or(io::ErrorKind::InvalidData)?;
                Ok(String::from_utf8_lossy(value).into_owned())
            }
            ("*" | "~" | "%" | ">", Ok(count)) => {
                let count = if kind == "%" { 2 * count } else { count };
                let parts: Vec<_> =
                    (0..count).map(|_| self.read(bytes)).collect::<Result<_, _>>()?;
                Ok(format!("{}[{}]", kind.trim_matches('*'), parts.join(", ")))
            }
            _ if ["_", "$-1", "*-1"].contains(&&*line) => Ok("nil".to_owned()),
            _ => Err(io::Error::other(format!("no reply of RESP: {line}"))),
        }
    }
}

/// The commands of `lines`, which `;` separates, to be sent at once.
pub fn pipeline(lines: &str) -> Vec<u8> {
    let words = |line: &str| command(&line.split_whitespace().collect::<Vec<_>>());
    lines.split(';').flat_map(words).collect()
}

/// Sends the commands of `lines` at once. Returns their replies, also separated by `;`.
pub fn ask_all(client: &mut Redis, lines: &str) -> String {
    client.send(pipeline(lines)).unwrap();
    lines.split(';').map(|_| client.reply()).collect::<Vec<_>>().join("; ")
}

/// Whether a transaction of this client runs.
pub fn executes(client: &mut Redis) -> bool {
    match &ask_all(client, "MULTI; SET done 1; EXEC")[..] {
        "+OK; +QUEUED; [+OK]" => true,
        "+OK; +QUEUED; nil" => false,
        other => panic!("{other}"),
    }
}

/// A new client that has subscribed to a channel.
pub fn subscriber(node: SocketAddr, channel: &str) -> Redis {
    let mut client = Redis::open(node).unwrap();
    assert_eq!(client.call(&["SUBSCRIBE", channel]), format!("[subscribe, {channel}, :1]"));
    client
}

/// Waits until a channel has this many subscribers.
pub fn await_count(client: &mut Redis, channel: &str, count: usize) {
    eventually("the count of subscribers", PATIENCE, || {
        let reply = client.call(&["PUBSUB", "NUMSUB", channel]);
        (reply == format!("[{channel}, :{count}]")).ok_or(reply)
    });
}

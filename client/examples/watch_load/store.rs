//! `SET` and `XREAD` by RESP2.

use std::net::SocketAddr;

use bytes::{Buf, BytesMut};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpStream;

use crate::grpc::Failure;
use crate::{System, Watcher};

pub(crate) struct Store {
    socket: TcpStream,
    request: Vec<u8>,
    buffer: BytesMut,
}

impl Store {
    /// Sends a command whose reply must be `OK`.
    pub(crate) async fn write(&mut self, words: &[&[u8]]) -> Result<(), Failure> {
        self.send(words).await?;
        match self.parse(|input| Some(line(input)? == b"+OK")).await? {
            true => Ok(()),
            false => Err("a write has another reply than OK".into()),
        }
    }

    async fn send(&mut self, words: &[&[u8]]) -> Result<(), Failure> {
        let (out, mut digits) = (&mut self.request, itoa::Buffer::new());
        let mut header = |out: &mut Vec<u8>, kind, length: usize| {
            out.push(kind);
            out.extend_from_slice(digits.format(length).as_bytes());
            out.extend_from_slice(b"\r\n");
        };
        out.clear();
        header(out, b'*', words.len());
        for word in words {
            header(out, b'$', word.len());
            out.extend_from_slice(word);
            out.extend_from_slice(b"\r\n");
        }
        Ok(self.socket.write_all(out).await?)
    }

    /// Receives until `read` finds all that it needs, and consumes that.
    async fn parse<T>(&mut self, read: impl Fn(&mut &[u8]) -> Option<T>) -> Result<T, Failure> {
        loop {
            let mut rest = &self.buffer[..];
            if rest.starts_with(b"-") {
                if let Some(error) = line(&mut rest) {
                    return Err(format!("the store says: {}", error[1..].escape_ascii()).into());
                }
            } else if let Some(found) = read(&mut rest) {
                self.buffer.advance(self.buffer.len() - rest.len());
                return Ok(found);
            }
            self.receive(1024).await?;
        }
    }

    async fn receive(&mut self, room: usize) -> Result<(), Failure> {
        self.buffer.reserve(room);
        match self.socket.read_buf(&mut self.buffer).await? {
            0 => Err("the store has closed a connection; see its --max-connections".into()),
            _ => Ok(()),
        }
    }

    /// The id of the newest event.
    async fn newest(&mut self) -> Result<Vec<u8>, Failure> {
        self.send(&[b"XINFO", b"STREAM", b"changes:"]).await?;
        self.parse(|input| {
            while line(input)? != b"last-generated-id" {}
            bulk(input).map(<[u8]>::to_vec)
        })
        .await
    }

    async fn leads(&mut self) -> Result<bool, Failure> {
        self.socket.write_all(b"stats raft\r\n").await?;
        self.parse(|input| {
            let mut lines = std::iter::from_fn(|| line(input));
            lines.find_map(|line| Some(line.strip_prefix(b"STAT raft_role ")? == b"leader"))
        })
        .await
    }
}

impl System for Store {
    type Watcher = Reader;

    async fn leader(endpoints: &[SocketAddr]) -> Result<SocketAddr, Failure> {
        for endpoint in endpoints {
            if Store::connect(*endpoint).await?.leads().await? {
                return Ok(*endpoint);
            }
        }
        Err("no endpoint says that it leads; give all servers, each with --endpoint".into())
    }

    async fn connect(endpoint: SocketAddr) -> Result<Self, Failure> {
        let socket = TcpStream::connect(endpoint)
            .await
            .map_err(|error| format!("cannot connect to the store at {endpoint}: {error}"))?;
        socket.set_nodelay(true)?;
        Ok(Store { socket, request: Vec::new(), buffer: BytesMut::new() })
    }

    async fn set(&mut self, key: &str, value: &[u8]) -> Result<(), Failure> {
        self.write(&[b"SET", key.as_bytes(), value]).await
    }

    async fn watch(at: SocketAddr, prefixes: &[String]) -> Result<Vec<Reader>, Failure> {
        let after = Store::connect(at).await?.newest().await?;
        let mut readers = Vec::new();
        for prefix in prefixes {
            // The reply shows that the server has taken the connection.
            let (mut store, stream) = (Store::connect(at).await?, format!("changes:{prefix}"));
            store.send(&[b"PING"]).await?;
            store.parse(|input| line(input).map(drop)).await?;
            readers.push(Reader { store, stream, after: after.clone() });
        }
        Ok(readers)
    }
}

/// A connection that repeats `XREAD` with the last id that it has got.
pub(crate) struct Reader {
    store: Store,
    stream: String,
    after: Vec<u8>,
}

/// An entry of a stream.
#[derive(Default)]
pub(crate) struct Entry<'a> {
    id: &'a [u8],
    pub(crate) event: &'a [u8],
    pub(crate) key: &'a [u8],
    value: &'a [u8],
    pub(crate) deadline: &'a [u8],
}

impl Reader {
    /// Visits the entries of one `XREAD`.
    pub(crate) async fn entries(
        &mut self,
        mut visit: impl FnMut(&Entry<'_>) -> Result<(), Failure>,
    ) -> Result<(), Failure> {
        let Reader { store, stream, after } = self;
        store.send(&[b"XREAD", b"BLOCK", b"0", b"STREAMS", stream.as_bytes(), after]).await?;
        // One stream, which is a pair of its name and its entries.
        let entries = |input: &mut &[u8]| {
            length(input)?;
            length(input)?;
            bulk(input)?;
            length(input)
        };
        let mut left = store.parse(entries).await?;
        loop {
            let mut rest = &store.buffer[..];
            while left > 0
                && let Some((entry, behind)) = entry(rest)
            {
                visit(&entry)?;
                (rest, left) = (behind, left - 1);
                if left == 0 {
                    entry.id.clone_into(after);
                }
            }
            store.buffer.advance(store.buffer.len() - rest.len());
            if left == 0 {
                return Ok(());
            }
            store.receive(64 * 1024).await?;
        }
    }
}

impl Watcher for Reader {
    async fn values(
        &mut self,
        mut visit: impl FnMut(&[u8]) -> Result<(), Failure>,
    ) -> Result<(), Failure> {
        self.entries(|entry| if entry.event == b"bookmark" { Ok(()) } else { visit(entry.value) })
            .await
    }
}

/// The first entry, and what is behind it. Like the functions below, it returns `None` if the input
/// ends too early.
#[inline]
fn entry(mut rest: &[u8]) -> Option<(Entry<'_>, &[u8])> {
    length(&mut rest)?;
    let mut entry = Entry { id: bulk(&mut rest)?, ..Entry::default() };
    for _ in 0..length(&mut rest)? / 2 {
        match (bulk(&mut rest)?, bulk(&mut rest)?) {
            (b"event", event) => entry.event = event,
            (b"key", key) => entry.key = key,
            (b"value", value) => entry.value = value,
            (b"deadline", deadline) => entry.deadline = deadline,
            _ => {}
        }
    }
    Some((entry, rest))
}

#[inline]
fn bulk<'a>(input: &mut &'a [u8]) -> Option<&'a [u8]> {
    let length = length(input)?;
    input.split_off(..length + 2).map(|bulk| &bulk[..length])
}

/// That of an array or a bulk string.
#[inline]
fn length(input: &mut &[u8]) -> Option<usize> {
    number(line(input)?.get(1..)?)
}

#[inline]
fn line<'a>(input: &mut &'a [u8]) -> Option<&'a [u8]> {
    let end = input.iter().position(|byte| *byte == b'\r')?;
    input.split_off(..end + 2).map(|line| &line[..end])
}

#[inline]
pub(crate) fn number(digits: &[u8]) -> Option<usize> {
    let add = |sum: usize, digit: &u8| {
        digit.is_ascii_digit().then(|| sum.wrapping_mul(10).wrapping_add((digit - b'0').into()))
    };
    digits.iter().try_fold(0, add).filter(|_| !digits.is_empty())
}

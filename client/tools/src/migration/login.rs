//! Client logins, for a memcached server that requires them.
//!
//! The proxy does not know the clients' passwords. The store behind it validates a client's login,
//! and the proxy replays that login on every further connection that it opens for the client,
//! including connections to the cluster. The memcached server and the cluster must therefore have
//! the same users.

use std::io;
use std::time::Duration;

use bytes::BytesMut;
use client_core::connection::access::Stream;
use client_core::connection::protocol::parse_number;
use protocol::memcached::{STORED, UNAUTHENTICATED};
use tokio::io::{AsyncRead, AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpStream;
use tokio::time::timeout;

/// The maximum size of a login's request line, of its value, and of its reply.
const MAX_BYTES: usize = 4096;

/// The timeout for a store's reply to a login.
const REPLY_TIMEOUT: Duration = Duration::from_secs(5);

/// Reads the next login, which is a `set` with its value, from a client that is not logged in. Any
/// requests before it are rejected, and any bytes after it remain in `input`.
pub(super) async fn next(client: &mut TcpStream, input: &mut BytesMut) -> io::Result<BytesMut> {
    loop {
        let line = buffer_line(client, input).await?;
        let words = input[..line].split(u8::is_ascii_whitespace).filter(|word| !word.is_empty());
        let value = match words.collect::<Vec<_>>()[..] {
            [b"set", _, _, _, bytes, ..] => parse_number(bytes),
            _ => None,
        };
        let Some(value) = value else {
            drop(input.split_to(line));
            client.write_all(format!("{UNAUTHENTICATED}\r\n").as_bytes()).await?;
            continue;
        };
        if value > MAX_BYTES as u64 {
            return Err(io::ErrorKind::InvalidData.into());
        }
        let whole = line + value as usize + 2;
        while input.len() < whole {
            fill(client, input).await?;
        }
        return Ok(input.split_to(whole));
    }
}

/// Sends a request that has a one-line reply, and returns that line including its line ending.
pub(super) async fn ask(store: &mut Stream, request: &[u8]) -> io::Result<BytesMut> {
    let asked = timeout(REPLY_TIMEOUT, async {
        store.write_all(request).await?;
        store.flush().await?;
        let mut reply = BytesMut::new();
        buffer_line(store, &mut reply).await?;
        Ok(reply)
    });
    asked
        .await
        .unwrap_or_else(|_| Err(io::Error::new(io::ErrorKind::TimedOut, "no answer in time")))
}

/// Returns whether `reply` indicates a successful login.
pub(super) fn is_accepted(reply: &[u8]) -> bool {
    reply.trim_ascii_end() == STORED.as_bytes()
}

/// Reads until `input` begins with a complete line, and returns that line's length.
async fn buffer_line(
    from: &mut (impl AsyncRead + Unpin),
    input: &mut BytesMut,
) -> io::Result<usize> {
    loop {
        match memchr::memchr(b'\n', input) {
            Some(end) => return Ok(end + 1),
            None if input.len() > MAX_BYTES => return Err(io::ErrorKind::InvalidData.into()),
            None => fill(from, input).await?,
        }
    }
}

async fn fill(from: &mut (impl AsyncRead + Unpin), input: &mut BytesMut) -> io::Result<()> {
    input.reserve(MAX_BYTES);
    match from.read_buf(input).await? {
        0 => Err(io::Error::new(io::ErrorKind::UnexpectedEof, "the connection was closed")),
        _ => Ok(()),
    }
}

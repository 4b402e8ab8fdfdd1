//! Connections above the limit.
//!
//! A client is told that there are too many, and closed. But a server notices the end of its leader's
//! process by a connection like this one, and must do so even while clients have taken all places. It
//! answers the error line with [`WATCHING`], and may stay.

use std::sync::Arc;
use std::time::Duration;

use protocol::memcached::TOO_MANY_CONNECTIONS;
use protocol::resp;
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::TcpStream;
use tokio::task::JoinSet;
use tokio::time::timeout;

use crate::introspection::Counters;

/// What a connection above the limit is told, before a line end, unless it has begun in RESP.
pub const OVER_LIMIT: &str = TOO_MANY_CONNECTIONS;

/// The answer of a server that only waits for the end of this process.
pub const WATCHING: &[u8] = b"watching\r\n";

/// Most connections above the limit. They are some of the files that a node keeps for itself.
const MAX_CONNECTIONS: usize = 32;

/// The time for a client to show that it speaks RESP. Libraries send a command at once.
const FIRST_BYTE_WITHIN: Duration = Duration::from_millis(50);

/// The time for the answer of a server.
const ANSWER_WITHIN: Duration = Duration::from_millis(250);

/// The connections above the limit that are not closed yet.
#[derive(Default)]
pub(super) struct OverLimit(JoinSet<()>);

impl OverLimit {
    /// Tells a client that there are too many connections, and closes its own unless it belongs to a
    /// server.
    pub(super) fn add(&mut self, socket: TcpStream, counters: &Arc<Counters>) {
        counters.rejected_connections.add(1);
        while self.0.try_join_next().is_some() {}
        if self.0.len() < MAX_CONNECTIONS {
            self.0.spawn(turn_away(socket));
        } else {
            tell(&socket, OVER_LIMIT);
        }
    }
}

async fn turn_away(mut socket: TcpStream) {
    let mut first = [0];
    let _ = timeout(FIRST_BYTE_WITHIN, socket.peek(&mut first)).await;
    if first != [resp::ARRAY] {
        tell(&socket, OVER_LIMIT);
        return keep_if_watching(socket).await;
    }
    tell(&socket, resp::TOO_MANY_CONNECTIONS);
    // Closing with unread bytes would reset the connection, and the client could miss the reason.
    let _ = socket.shutdown().await;
    let _ = timeout(ANSWER_WITHIN, tokio::io::copy(&mut socket, &mut tokio::io::sink())).await;
}

/// A new socket's buffer has room for the line. A client that has already left misses nothing.
fn tell(socket: &TcpStream, line: &str) {
    let _ = socket.try_write([line, "\r\n"].concat().as_bytes());
}

async fn keep_if_watching(mut socket: TcpStream) {
    let mut answer = [0; WATCHING.len()];
    let read = timeout(ANSWER_WITHIN, socket.read(&mut answer)).await;
    if matches!(read, Ok(Ok(_))) && answer == WATCHING {
        // It says no more. Whatever comes now is its end.
        let _ = socket.read(&mut answer).await;
    }
}

//! Connections above the limit.
//!
//! A client is told that there are too many, and closed. But a server notices the end of its leader's
//! process by a connection like this one, and must do so even while clients have taken all places. It
//! answers the error line with [`WATCHING`], and may stay.

use std::sync::Arc;
use std::time::Duration;

use tokio::io::AsyncReadExt as _;
use tokio::net::TcpStream;
use tokio::task::JoinSet;
use tokio::time::timeout;

use super::Counters;
use crate::protocol::memcached::TOO_MANY_CONNECTIONS;

/// What a connection above the limit is told, before a line end. Its protocol is not known yet.
pub const OVER_LIMIT: &str = TOO_MANY_CONNECTIONS;

/// The answer of a server that only waits for the end of this process.
pub const WATCHING: &[u8] = b"watching\r\n";

/// Most connections above the limit. They are some of the files that a node keeps for itself.
const PLACES: usize = 32;

/// The time for that answer.
const ANSWER_WITHIN: Duration = Duration::from_millis(250);

/// The connections above the limit that are not closed yet.
#[derive(Default)]
pub(super) struct OverLimit(JoinSet<()>);

impl OverLimit {
    /// Tells a client that there are too many connections, and closes its own unless it belongs to a
    /// server.
    pub(super) fn add(&mut self, socket: TcpStream, counters: &Arc<Counters>) {
        counters.rejected();
        let line = [OVER_LIMIT.as_bytes(), b"\r\n"].concat();
        // A new socket's buffer has room for the line. A client that has already left misses
        // nothing.
        let _ = socket.try_write(&line);
        while self.0.try_join_next().is_some() {}
        if self.0.len() < PLACES {
            self.0.spawn(keep_if_watching(socket));
        }
    }
}

async fn keep_if_watching(mut socket: TcpStream) {
    let mut answer = [0; WATCHING.len()];
    let read = timeout(ANSWER_WITHIN, socket.read(&mut answer)).await;
    if matches!(read, Ok(Ok(_))) && answer == WATCHING {
        // It says no more. Whatever comes now is its end.
        let _ = socket.read(&mut answer).await;
    }
}

//! The requests of a client, as bytes for the store, with the items that they change.

use std::io;

use base::os::time::unix_ms;
use bytes::BytesMut;
use model::request::Request;
use protocol::Parsed;
use protocol::memcached::Parser;
use tokio::io::{AsyncRead, AsyncReadExt};

use super::dirty_keys::DirtyKeys;

/// Room for one read.
const READ_BYTES: usize = 16 * 1024;

/// Cuts the bytes of a client at the end of a request.
#[derive(Debug)]
pub(super) struct Requests {
    parser: Parser,
    /// What the parser has not taken yet. It is the end of `received`.
    unparsed: BytesMut,
    received: BytesMut,
    changed: DirtyKeys,
}

impl Requests {
    /// `received` has the bytes that were read from the client already.
    pub(super) fn new(received: BytesMut) -> Self {
        // The store decides what is too large.
        let parser = Parser::new(usize::MAX);
        Requests { parser, unparsed: received.clone(), received, changed: DirtyKeys::default() }
    }

    /// Waits for complete requests. Returns `None` if the client ends the connection.
    ///
    /// # Errors
    /// The connection is broken, or the end of a request is unknown.
    pub(super) async fn next(
        &mut self,
        client: &mut (impl AsyncRead + Unpin),
    ) -> io::Result<Option<(BytesMut, DirtyKeys)>> {
        loop {
            self.parse()?;
            let complete = self.received.len() - self.unparsed.len();
            if complete > 0 && self.parser.is_between_requests() {
                let requests = self.received.split_to(complete);
                return Ok(Some((requests, std::mem::take(&mut self.changed))));
            }
            let before = self.received.len();
            self.received.reserve(READ_BYTES);
            if client.read_buf(&mut self.received).await? == 0 {
                return Ok(None);
            }
            self.unparsed.extend_from_slice(&self.received[before..]);
        }
    }

    fn parse(&mut self) -> io::Result<()> {
        loop {
            match self.parser.next(&mut self.unparsed) {
                Parsed::Request(Request::Write { operation, .. }) => {
                    self.changed.note(&operation, unix_ms());
                }
                Parsed::Broken | Parsed::Request(Request::Answered { close: true, .. }) => {
                    return Err(io::ErrorKind::InvalidData.into());
                }
                Parsed::Request(_) | Parsed::Login(_) | Parsed::Shutdown { .. } => {}
                Parsed::Incomplete => break,
            }
        }
        // Only whoever answers needs what the parser knows about frames.
        drop(self.parser.take_asked());
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The pieces in which requests are passed on, and the keys that they change.
    async fn cut(reads: &[&'static [u8]]) -> Vec<(Vec<u8>, Vec<String>)> {
        let (mut client, mut server) = tokio::io::duplex(1024);
        let (mut requests, mut pieces) = (Requests::new(BytesMut::new()), Vec::new());
        for read in reads {
            tokio::io::AsyncWriteExt::write_all(&mut client, read).await.unwrap();
            let next = requests.next(&mut server);
            // In memory, what can be read is there at once.
            let Ok(next) = tokio::time::timeout(std::time::Duration::ZERO, next).await else {
                continue;
            };
            let (bytes, changed) = next.unwrap().unwrap();
            let mut keys: Vec<_> =
                changed.keys().map(|key| String::from_utf8(key.clone()).unwrap()).collect();
            keys.sort_unstable();
            pieces.push((bytes.to_vec(), keys));
        }
        pieces
    }

    #[tokio::test(start_paused = true)]
    async fn requests_are_cut_where_they_end() {
        let pieces =
            cut(&[b"get a\r\nincr b 1\r\nset c 0 0 5\r\nhe", b"llo\r\ntouch d 5 nore", b"ply\r\n"])
                .await;
        let keys = |keys: &[&str]| keys.iter().map(ToString::to_string).collect::<Vec<_>>();
        assert_eq!(
            pieces,
            [
                (b"get a\r\nincr b 1\r\n".to_vec(), keys(&["b"])),
                (b"set c 0 0 5\r\nhello\r\n".to_vec(), keys(&["c"])),
                (b"touch d 5 noreply\r\n".to_vec(), keys(&["d"])),
            ]
        );
    }
}

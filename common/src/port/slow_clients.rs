//! Clients that make this process hold bytes for them: they do not read their replies, or have sent
//! half a request.
//!
//! They may take their time, as long as there is memory for all of them.

use std::future::Future;
use std::io;
use std::pin::pin;
use std::time::{Duration, Instant};

use super::counters::Counters;

/// While memory is short, a client may take this long for the rest of a request, or for reading its
/// replies.
const PATIENCE: Duration = Duration::from_secs(1);

/// Bytes that are held for a client since a moment. They count until this is dropped.
pub(super) struct Slow<'a> {
    counters: &'a Counters,
    bytes: u64,
    since: Instant,
}

impl<'a> Slow<'a> {
    pub(super) fn new(counters: &'a Counters, since: Instant) -> Self {
        Slow { counters, bytes: 0, since }
    }

    /// Waits for the client, for which `held` bytes are held meanwhile.
    ///
    /// # Errors
    /// The client has taken too long, and memory is short.
    pub(super) async fn wait<T>(
        mut self,
        held: impl Fn() -> usize,
        is_short: impl Fn() -> bool,
        client: impl Future<Output = T>,
    ) -> io::Result<T> {
        let mut client = pin!(client);
        self.count(held());
        loop {
            let done = tokio::time::timeout(PATIENCE, client.as_mut()).await;
            if self.since.elapsed() >= PATIENCE {
                self.count(held());
                if is_short() {
                    self.counters.cut_off();
                    return Err(io::ErrorKind::TimedOut.into());
                }
            }
            if let Ok(done) = done {
                return Ok(done);
            }
        }
    }

    fn count(&mut self, bytes: usize) {
        let before = std::mem::replace(&mut self.bytes, bytes as u64);
        self.counters.buffer(self.bytes);
        self.counters.release(before);
    }
}

impl Drop for Slow<'_> {
    fn drop(&mut self) {
        self.counters.release(self.bytes);
    }
}

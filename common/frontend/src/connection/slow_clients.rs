//! Clients that make this process hold bytes for them: they do not read their replies, or have sent
//! half a request.
//!
//! They may take their time, as long as there is memory for all of them.

use std::sync::Arc;
use std::time::Duration;

use crate::config::KEEP_BYTES;
use crate::introspection::Counters;

/// While memory is short, a client may take this long for the rest of a request, or for reading its
/// replies.
pub(super) const GRACE_PERIOD: Duration = Duration::from_secs(1);

/// The bytes that are held for one client. They count for its port until this is dropped.
pub(super) struct HeldBytes {
    counters: Arc<Counters>,
    bytes: usize,
    /// When half a request had taken so much memory.
    pub(super) half_sent: Option<(Duration, usize)>,
}

impl HeldBytes {
    pub(super) fn new(counters: Arc<Counters>) -> Self {
        HeldBytes { counters, bytes: 0, half_sent: None }
    }

    pub(super) fn bytes(&self) -> usize {
        self.bytes
    }

    #[inline]
    pub(super) fn count(&mut self, bytes: usize) {
        let before = std::mem::replace(&mut self.bytes, bytes);
        if bytes > before {
            self.counters.buffer_bytes.add((bytes - before) as u64);
        } else if bytes < before {
            self.counters.buffer_bytes.sub((before - bytes) as u64);
        }
    }

    /// When the client last sent another [`KEEP_BYTES`] of a request that has so many `bytes` now.
    /// The time for all of it also depends on how busy this process is.
    pub(super) fn progress(&mut self, now: Duration, bytes: usize) -> Duration {
        match self.half_sent {
            Some((since, before)) if bytes < before + KEEP_BYTES => since,
            _ => self.half_sent.insert((now, bytes)).0,
        }
    }
}

impl Drop for HeldBytes {
    fn drop(&mut self) {
        self.count(0);
    }
}

//! Accounting for slow clients, which tie up memory by not reading their replies or by sending only
//! part of a request.
//!
//! They may take as long as they like while there is enough memory for all of them.

use std::sync::Arc;
use std::time::Duration;

use crate::config::SMALL_BUFFER_BYTES;
use crate::introspection::Counters;

/// How long a client may take to send more of a request or to read its replies while memory is
/// scarce.
pub(super) const GRACE_PERIOD: Duration = Duration::from_secs(1);

/// The bytes held for one client. They count toward the port's total until this is dropped.
pub(super) struct HeldBytes {
    counters: Arc<Counters>,
    bytes: usize,
    /// When the incomplete request last made progress, and its size at that time.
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
    pub(super) fn set(&mut self, bytes: usize) {
        let before = std::mem::replace(&mut self.bytes, bytes);
        if bytes > before {
            self.counters.buffer_bytes.add((bytes - before) as u64);
        } else if bytes < before {
            self.counters.buffer_bytes.sub((before - bytes) as u64);
        }
    }

    /// Returns when the client last added another [`SMALL_BUFFER_BYTES`] to its incomplete request,
    /// whose size is now `bytes`. The total time for the request would be an unfair measure,
    /// because it also depends on how busy this process is.
    pub(super) fn progress(&mut self, now: Duration, bytes: usize) -> Duration {
        match self.half_sent {
            Some((since, before)) if bytes < before + SMALL_BUFFER_BYTES => since,
            _ => self.half_sent.insert((now, bytes)).0,
        }
    }
}

impl Drop for HeldBytes {
    fn drop(&mut self) {
        self.set(0);
    }
}

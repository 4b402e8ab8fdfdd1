//! Draining a connection at shutdown. The goal is to end it at a point where the client has no
//! reason to repeat a command that was already executed.
//!
//! If possible, the connection moves to the next process between two batches, and the client
//! notices nothing.
//!
//! Otherwise it must close between two pipelines, because many clients repeat an entire pipeline if
//! one reply is missing. Nothing marks the end of a pipeline, and a busy client sends the next one
//! as soon as it has its replies. The replies are therefore withheld until the client goes quiet:
//!
//! ```text
//! client                          connection
//! sends a pipeline -------------> runs the commands and withholds their replies
//! sends nothing for a while
//!                  <------------- sends all replies and closes
//! sends its next pipeline ------> (not executed, so the client can safely resend it elsewhere)
//! ```

use std::time::Duration;

use super::STOP_TIMEOUT;
use crate::config::DRAIN_TIMEOUT;

/// The number of bytes that any network delivers in one packet. A pipeline that is shorter than
/// this cannot have been split in transit, so it is known to be complete.
pub(crate) const UNSPLIT_BYTES: usize = 512;

/// How long to wait for the rest of a pipeline. TCP retransmits a lost packet after 200 ms.
pub(crate) const WITHHOLD_PERIOD: Duration = Duration::from_millis(250);

/// If a client keeps sending small requests for this long while its replies are withheld, it is
/// evidently not waiting for them. Such a client retries only unanswered requests, so its
/// connection can close without waiting for a pause.
const TRICKLE_THRESHOLD: Duration = Duration::from_millis(500);

/// The state of a connection whose port is draining.
#[derive(Default)]
pub(crate) struct Draining {
    /// The time after which the connection starts no further batch.
    pub(super) until: Duration,
    /// Whether the connection can move, which requires a successor process and a socket without
    /// TLS.
    pub(crate) may_move: bool,
    /// The time since which all requests have been executed and no input has arrived. Silence
    /// before the drain does not count. A worker that has just popped a job is silent, but may be
    /// about to record the job through this connection.
    silent_since: Option<Duration>,
    has_had_reply: bool,
    first_read_at: Option<Duration>,
    last_read_bytes: usize,
}

impl Draining {
    pub(super) fn new(now: Duration, may_move: bool) -> Self {
        Draining { until: now + DRAIN_TIMEOUT, may_move, ..Draining::default() }
    }

    /// Records that a batch was answered. If the first batch took almost the entire drain, for
    /// example behind a slow script, extends the drain briefly so that the rest of its pipeline can
    /// run. Returns whether the drain was extended.
    #[cold]
    pub(super) fn handle_batch_done(&mut self, now: Duration) -> bool {
        let is_first = !std::mem::replace(&mut self.has_had_reply, true);
        let is_late = is_first && self.may_move && now + STOP_TIMEOUT > self.until;
        if is_late {
            self.until = now + STOP_TIMEOUT;
        }
        is_late
    }

    /// Returns whether the client has sent anything during the drain.
    pub(super) fn has_read(&self) -> bool {
        self.first_read_at.is_some()
    }

    /// Returns when to close if the client sends nothing more. Call this once all requests are
    /// executed.
    pub(super) fn closes_at(&mut self, now: Duration) -> Duration {
        let trickles = self.last_read_bytes <= UNSPLIT_BYTES
            && self.first_read_at.is_some_and(|at| now >= at + TRICKLE_THRESHOLD);
        let since = *self.silent_since.get_or_insert(now);
        if trickles { now } else { since + WITHHOLD_PERIOD }
    }

    #[cold]
    pub(super) fn handle_input(&mut self, now: Duration, bytes: usize) {
        self.silent_since = None;
        self.first_read_at.get_or_insert(now);
        self.last_read_bytes = bytes;
    }
}

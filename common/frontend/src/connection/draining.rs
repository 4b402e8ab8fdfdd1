//! A connection of a port that drains. It ends where its client has no reason to repeat anything that
//! was executed.
//!
//! If it can, it moves to the next process between two batches, and the client sees nothing.
//!
//! Otherwise it must close between two pipelines, as many clients repeat a whole pipeline if one reply
//! is missing. Nothing marks the end of a pipeline, and a busy client sends the next as soon as it has
//! its replies. So these are withheld until the client is silent:
//!
//! ```text
//! client       INCR INCR ... INCR INCR                      INCR (repeated elsewhere)
//! connection   runs them     runs them   silence   replies, close
//! ```

use std::time::Duration;

use super::STOP_WITHIN;
use crate::config::DRAIN_WITHIN;

/// No network splits a write within its first so many bytes. So a shorter pipeline is known to be
/// whole.
pub(crate) const UNSPLIT_BYTES: usize = 512;

/// The time for the rest of a pipeline to arrive. TCP repeats a lost packet after 200 ms.
pub(crate) const WITHHOLD: Duration = Duration::from_millis(250);

/// A client that trickles requests for so long without any reply does not wait for replies. Such
/// clients repeat only what is unanswered.
const TRICKLES_AFTER: Duration = Duration::from_millis(500);

#[derive(Default)]
pub(crate) struct Draining {
    pub(super) until: Duration,
    /// There is a next process, and the socket has no TLS.
    pub(crate) may_move: bool,
    /// Since when all requests are executed, and no byte has come. Silence before the drain does not
    /// count: a worker that has just popped a job may be about to record it on this connection.
    silent_since: Option<Duration>,
    has_had_reply: bool,
    first_read_at: Option<Duration>,
    last_read_bytes: usize,
}

impl Draining {
    pub(super) fn new(now: Duration, may_move: bool) -> Self {
        Draining { until: now + DRAIN_WITHIN, may_move, ..Draining::default() }
    }

    /// A batch is answered. If a slow script has held up the first one for the whole drain, the rest of its
    /// pipeline still gets a moment to run. Returns whether that is so.
    #[cold]
    pub(super) fn handle_answered(&mut self, now: Duration) -> bool {
        let is_first = !std::mem::replace(&mut self.has_had_reply, true);
        let is_late = is_first && self.may_move && now + STOP_WITHIN > self.until;
        if is_late {
            self.until = now + STOP_WITHIN;
        }
        is_late
    }

    /// Whether the client has sent anything during the drain.
    pub(super) fn has_read(&self) -> bool {
        self.first_read_at.is_some()
    }

    /// When to close, now that all requests are executed, unless the client sends more.
    pub(super) fn closes_at(&mut self, now: Duration) -> Duration {
        let trickles = self.last_read_bytes <= UNSPLIT_BYTES
            && self.first_read_at.is_some_and(|at| now >= at + TRICKLES_AFTER);
        let since = *self.silent_since.get_or_insert(now);
        if trickles { now } else { since + WITHHOLD }
    }

    #[cold]
    pub(super) fn handle_input(&mut self, now: Duration, bytes: usize) {
        self.silent_since = None;
        self.first_read_at.get_or_insert(now);
        self.last_read_bytes = bytes;
    }
}

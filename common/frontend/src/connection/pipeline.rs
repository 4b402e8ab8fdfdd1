//! Keeps refusals from making a Redis client repeat what was executed.
//!
//! This is for clients that get no pause in an outage (`outage.rs`).
//!
//! go-redis sends a whole pipeline again if its first reply is `TRYAGAIN`, or if its replies take
//! three seconds. Nothing in RESP marks the end of a pipeline. So there are two rules:
//!
//! - `TRYAGAIN` is said only if the batch is the whole pipeline, and none of its writes may have
//!   taken effect. Otherwise the code is `ERR`, on which no client acts.
//! - If a batch fails after a long wait, the rest of its pipeline is refused at once. It would
//!   otherwise wait, too, and run after its client has given up and sent it again.
//!
//! For both, replies may be withheld for a moment. What arrives meanwhile was sent without waiting for
//! them, so it belongs to the same pipeline.

use std::time::Duration;

use model::request::Request;
use protocol::{Replies, resp};

/// No network splits a write within its first so many bytes. So a shorter pipeline is known to be
/// whole.
pub(super) const UNSPLIT_BYTES: usize = 512;

/// The time for the rest of a pipeline to arrive. TCP repeats a lost packet after 200 ms.
pub(super) const WITHHOLD: Duration = Duration::from_millis(250);

/// What a client has sent since it last had all of its replies.
#[derive(Default)]
pub(super) struct Pipeline {
    pub(super) bytes: usize,
    pub(super) batches: usize,
    /// No reply leaves before this time.
    pub(super) withheld_until: Option<Duration>,
    /// The refusal of one long command, until it is known whether another follows.
    undecided: Option<Replies>,
    refuses_rest: bool,
}

impl Pipeline {
    /// The client has all of its replies, and has sent nothing more.
    #[inline]
    pub(super) fn end(&mut self) {
        self.bytes = 0;
        self.batches = 0;
    }

    /// Whether requests for data must be refused now.
    #[inline]
    pub(super) fn refuses_rest(&self) -> bool {
        self.refuses_rest
    }

    /// Takes replies with a refusal among them. Returns them as the client may see them, or leaves
    /// that to [`Pipeline::poll`].
    pub(super) fn refused(
        &mut self,
        now: Duration,
        (requests, replies): (&[Request], Replies),
        has_more: bool,
        is_late: bool,
    ) -> Option<Replies> {
        if !resp::has_failure(&replies) {
            return Some(replies);
        }
        let is_whole = !has_more && self.bytes <= UNSPLIT_BYTES;
        if is_late && !is_whole {
            self.withheld_until.get_or_insert(now + WITHHOLD);
            self.refuses_rest = true;
        }
        let is_harmless = self.batches == 1 && resp::are_writes_refused(requests, &replies);
        if is_harmless && is_whole {
            return Some(replies);
        }
        if is_harmless && !has_more && requests.len() == 1 {
            self.withheld_until = Some(now + WITHHOLD);
            self.undecided = Some(replies);
            return None;
        }
        Some(resp::without_try_again(replies))
    }

    /// Ends the withholding in time. Returns the undecided refusal once it is decided.
    pub(super) fn poll(&mut self, now: Duration, has_more: bool) -> Option<Replies> {
        let is_over = self.withheld_until.take_if(|until| now >= *until).is_some();
        self.refuses_rest &= !is_over;
        let replies = self.undecided.take_if(|_| is_over || has_more)?;
        Some(if has_more { resp::without_try_again(replies) } else { replies })
    }
}

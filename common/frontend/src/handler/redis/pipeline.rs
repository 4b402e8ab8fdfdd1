//! Prevents refusals from making a Redis client repeat commands that were executed.
//!
//! This applies to ports with `--answer-within`, whose clients are not paused during an outage
//! (`outage.rs`).
//!
//! go-redis resends an entire pipeline if its first reply is `TRYAGAIN`, or if its replies take
//! three seconds. Nothing in RESP marks the end of a pipeline, so there are two rules:
//!
//! - `TRYAGAIN` is sent only if the batch is the entire pipeline and none of its writes can have
//!   taken effect. Otherwise the error code is `ERR`, which no client retries.
//! - If a batch fails after a long wait, the rest of its pipeline is refused immediately. It would
//!   otherwise wait too, and run after the client has given up and resent it.
//!
//! Both rules may withhold replies briefly. Input that arrives in that time was sent without
//! waiting for the replies, so it belongs to the same pipeline.

use std::time::Duration;

use model::request::Request;
use protocol::resp::scan;
use protocol::{Replies, resp};

use crate::commands::RedisDecoder;
use crate::connection::{Connection, UNSPLIT_BYTES, WITHHOLD_PERIOD};
use crate::handler::core::{Core, Delivery};

/// Tracks what a client has sent since it last received all of its replies.
#[derive(Default)]
pub(super) struct Pipeline {
    pub(super) bytes: usize,
    pub(super) batches: usize,
    /// No reply is written before this time.
    pub(super) withheld_until: Option<Duration>,
    /// The refusal of a single large command, held until it is known whether another command
    /// follows.
    undecided: Option<Replies>,
    refuses_rest: bool,
}

impl Pipeline {
    /// Starts a new pipeline, after the client has received all replies and sent nothing more.
    #[inline]
    pub(super) fn end(&mut self) {
        self.bytes = 0;
        self.batches = 0;
    }

    /// Returns whether data requests must currently be refused.
    #[inline]
    pub(super) fn refuses_rest(&self) -> bool {
        self.refuses_rest
    }

    /// Queues the replies to `requests`, unless the client has turned replies off.
    #[inline]
    pub(super) fn deliver(
        &mut self,
        now: Duration,
        core: &mut Core<RedisDecoder>,
        (requests, out): (&[Request], Replies),
        delivery: Delivery,
    ) {
        self.batches += 1;
        let Some(out) = core.handle_replies(now, out, delivery) else { return };
        if core.batcher.decoder.is_muted() {
            if !core.exchange.is_rest {
                core.batcher.decoder.end_muted_batch();
            }
        } else if delivery == Delivery::HasRefusals {
            let Connection { config, read_at, .. } = &core.connection;
            scan::record_errors(&out, requests, &config.counters.error_stats);
            let is_late = now - core.exchange.began.min(*read_at) >= config.answer_within / 2;
            if let Some(out) = self.refused(now, (requests, out), core.has_more(), is_late) {
                core.queue(now, out);
                core.protect_pops(requests);
            }
        } else {
            core.queue(now, out);
            core.protect_pops(requests);
        }
    }

    /// Handles replies that include a refusal. Returns them in the form that the client may see, or
    /// `None` if the decision is left to [`Pipeline::poll`].
    fn refused(
        &mut self,
        now: Duration,
        (requests, replies): (&[Request], Replies),
        has_more: bool,
        is_late: bool,
    ) -> Option<Replies> {
        if !resp::has_failure(&replies) {
            return Some(replies);
        }

        // After a long wait, refuse the rest of the pipeline too, unless this batch is all of it.
        let is_whole = !has_more && self.bytes <= UNSPLIT_BYTES;
        if is_late && !is_whole {
            self.withheld_until.get_or_insert(now + WITHHOLD_PERIOD);
            self.refuses_rest = true;
        }

        // Keep `TRYAGAIN` only if the client can safely resend the entire pipeline.
        let is_harmless = self.batches == 1 && resp::are_writes_refused(requests, &replies);
        if is_harmless && is_whole {
            return Some(replies);
        }

        // A single large command may be the entire pipeline. Wait to see whether more follows.
        if is_harmless && !has_more && requests.len() == 1 {
            self.withheld_until = Some(now + WITHHOLD_PERIOD);
            self.undecided = Some(replies);
            return None;
        }
        Some(resp::replace_tryagain_with_err(replies))
    }

    /// Stops withholding replies once the time is up. Returns the held refusal as soon as its error
    /// code can be decided.
    pub(super) fn poll(&mut self, now: Duration, has_more: bool) -> Option<Replies> {
        let is_over = self.withheld_until.take_if(|until| now >= *until).is_some();
        self.refuses_rest &= !is_over;
        let replies = self.undecided.take_if(|_| is_over || has_more)?;
        Some(if has_more { resp::replace_tryagain_with_err(replies) } else { replies })
    }
}

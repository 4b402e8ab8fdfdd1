//! Keeps several batches of one connection in flight, for clients that multiplex.
//!
//! Such a client sends its next command while the previous one is waiting for a disk sync. With one
//! batch at a time, the new command would wait for the rest of that sync and then for its own.
//! Instead, the leader reports a batch's [place](LogPosition) in the log as soon as it has logged
//! it, and the handler sends a *follow-up*:
//!
//! ```text
//! handler                                  leader
//! sends INCR a --------------------------> appends INCR a to the log
//!              <-------------------------- reports the log position of INCR a
//! sends INCR b with that position -------> appends INCR b after it, or returns it unexecuted
//! ```
//!
//! **Invariant**, checked by the simulator: a follow-up takes effect only after all batches before
//! it have fully taken effect. If one of them is refused or must run again, the later ones come
//! back unexecuted and wait for their turn like any other batch.
//!
//! A follow-up contains only single data commands, and never changes the state of its handler.

use std::collections::VecDeque;
use std::sync::Arc;
use std::time::Duration;

use bytes::BytesMut;
use model::limits::{MAX_BATCH_BYTES, MAX_BATCH_REQUESTS};
use model::request::Request;
use protocol::Protocol;

use crate::batch::{Batch, BatchOrigin, FinishedBatch, LogPosition};
use crate::commands::RedisDecoder;
use crate::config::SMALL_BUFFER_BYTES;
use crate::connection::{Ending, Step};
use crate::handler::core::Core;

/// The maximum number of follow-ups in flight.
const MAX_FOLLOW_UPS: usize = 16;

/// A follow-up that was sent to the service.
struct SentFollowUp {
    requests: usize,
    bytes: usize,
    began: Duration,
}

/// The batches in flight behind the oldest one. The handler's [`Core`] tracks the oldest.
#[derive(Default)]
pub(super) struct FollowUps {
    /// The log position of the newest batch, while another batch may follow it.
    pub(super) place: Option<LogPosition>,
    /// Set by a poll that wants to read from the socket for a follow-up.
    pub(super) reads: bool,
    /// The follow-ups in flight, oldest first.
    sent: VecDeque<SentFollowUp>,
    /// The saved value of `batcher.bytes`, which is the size of the oldest batch. Set while the
    /// batcher holds a decoded follow-up, whose size has replaced that value.
    displaced_bytes: Option<usize>,
    /// The number of batches that came back unexecuted and are waiting in the batcher.
    returned: usize,
}

impl FollowUps {
    /// Returns whether the oldest batch is the only one outstanding.
    #[inline]
    pub(super) fn is_empty(&self) -> bool {
        self.sent.is_empty() && self.displaced_bytes.is_none() && self.returned == 0
    }

    /// Returns whether the replies to the oldest batch in flight may be sent next. That is not so
    /// if earlier requests came back unexecuted and are waiting to run again.
    #[inline]
    pub(super) fn is_in_turn(&self, core: &Core<RedisDecoder>) -> bool {
        self.returned == 0 && (core.batcher.requests.is_empty() || self.displaced_bytes.is_some())
    }

    /// Decodes and offers a follow-up, if there is one. The handler's state must allow follow-ups.
    pub(super) fn offer(&mut self, core: &mut Core<RedisDecoder>) -> Step {
        // Decode a follow-up, unless one is already waiting to be taken.
        if self.displaced_bytes.is_none() {
            if core.batcher.has_requests() || !self.has_capacity(core) {
                return Step::Wait;
            }
            if core.connection.inbox.is_exhausted {
                let lacks_little =
                    core.missing_bytes().is_some_and(|bytes| bytes <= SMALL_BUFFER_BYTES);
                self.reads = core.connection.is_readable && lacks_little;
                return Step::Wait;
            }
            let bytes = core.batcher.bytes;
            core.batcher.decoder.set_only_data(true);
            core.decode();
            core.batcher.decoder.set_only_data(false);
            if core.batcher.requests.is_empty() && core.connection.inbox.is_exhausted {
                core.batcher.bytes = bytes;
                return Step::Wait;
            }
            self.displaced_bytes = Some(bytes);
        }

        // Only short transactions that include a write may run as a follow-up. Any other batch is
        // postponed until those in flight are answered.
        let requests = &core.batcher.requests;
        if requests.iter().all(|it| it.transaction().is_some() && !it.is_long())
            && requests.iter().any(Request::is_write)
            && core.batcher.ending.is_none()
            && core.behind_subscription == 0
        {
            return Step::Call(core.batcher.bytes);
        }
        self.stop(core);
        Step::Wait
    }

    /// Returns whether another follow-up fits. Together, the batches in flight stay smaller than
    /// one full batch, so a long pipeline gets no larger share of the leader's time.
    fn has_capacity(&self, core: &Core<RedisDecoder>) -> bool {
        let requests = core.exchange.count + self.sent.iter().map(|it| it.requests).sum::<usize>();
        let bytes = core.batcher.bytes + self.sent.iter().map(|it| it.bytes).sum::<usize>();
        self.sent.len() < MAX_FOLLOW_UPS
            && requests < MAX_BATCH_REQUESTS
            && bytes + core.undecoded_bytes() < MAX_BATCH_BYTES
    }

    /// Stops sending follow-ups. One that is already decoded waits until the batches in flight are
    /// answered.
    pub(super) fn stop(&mut self, core: &mut Core<RedisDecoder>) {
        self.place = None;
        if let Some(bytes) = self.displaced_bytes.take() {
            core.batcher.postpone_decoded(&mut core.connection.inbox);
            core.batcher.bytes = bytes;
        }
    }

    /// Takes the batch of the follow-up that was [offered](FollowUps::offer).
    pub(super) fn take_batch(
        &mut self,
        now: Duration,
        core: &mut Core<RedisDecoder>,
        origin: Arc<dyn BatchOrigin>,
    ) -> Box<Batch> {
        let requests = std::mem::take(&mut core.batcher.requests);
        let displaced_bytes = self.displaced_bytes.take().expect("`offer` has decoded a follow-up");
        let bytes = std::mem::replace(&mut core.batcher.bytes, displaced_bytes);
        self.sent.push_back(SentFollowUp { requests: requests.len(), bytes, began: now });
        core.exchange.has_follow_ups = true;
        let mut batch = Batch::new(requests, BytesMut::new(), bytes, origin)
            .with_time_limit(core.connection.config.answer_within);
        batch.protocol = Protocol::Resp;
        batch.follows = self.place.take();
        batch.is_resubmitted = true;
        batch
    }

    /// Handles the return of the oldest batch. Returns the batch if the handler must process its
    /// replies.
    pub(super) fn handle_finished(
        &mut self,
        core: &mut Core<RedisDecoder>,
        finished: FinishedBatch,
    ) -> Option<FinishedBatch> {
        if self.displaced_bytes.is_some() {
            self.stop(core);
        }
        core.exchange.has_follow_ups = !self.sent.is_empty();
        if self.is_in_turn(core) {
            return Some(finished);
        }

        // Earlier requests must run again, so this batch has to wait for them if it is unexecuted.
        if finished.complete && finished.out.is_empty() {
            let Core { batcher, connection, .. } = core;
            batcher.postpone(self.returned, finished.rest.requests, &mut connection.inbox);
            self.returned += 1;
        } else {
            // The batch failed, and its refusal must not overtake the replies to earlier requests,
            // so close the connection.
            core.connection.ending.get_or_insert(Ending::Lingering);
        }
        core.exchange.is_in_flight = false;
        None
    }

    /// Promotes the next follow-up to be the oldest batch, after its predecessor has been handled.
    pub(super) fn advance(&mut self, core: &mut Core<RedisDecoder>) {
        let Some(next) = self.sent.pop_front() else {
            self.place = None;
            self.returned = 0;
            return;
        };
        core.exchange.is_in_flight = true;
        core.exchange.has_follow_ups = !self.sent.is_empty();
        if self.is_in_turn(core) {
            core.exchange.count = next.requests;
            core.exchange.began = next.began;
            core.batcher.bytes = next.bytes;
        } else {
            core.batcher.bytes = core.batcher.bytes.max(next.bytes);
        }
    }
}

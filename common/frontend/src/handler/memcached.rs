//! The [handler](super) for memcached clients: the state machine that turns one client's input into
//! batches of requests, and queues their replies. Its only state between requests is the login.

use std::sync::Arc;
use std::time::Duration;

use bytes::BytesMut;
use protocol::memcached::{Memcached, RequestHead};
use protocol::{Protocol, Replies};

use super::core::{Core, Delivery, Flow};
use super::logins::Logins;
use super::resumed::{SavedConnection, SavedDecoder};
use crate::batch::{Batch, BatchOrigin, FinishedBatch};
use crate::connection::{Ending, Step};

/// Wraps the origin of a binary-protocol batch, and frames the replies before they are sent.
struct Framing {
    origin: Arc<dyn BatchOrigin>,
    heads: Arc<Vec<RequestHead>>,
    /// The number of requests answered by earlier parts of the batch.
    earlier: usize,
}

impl BatchOrigin for Framing {
    fn finish(&self, mut finished: FinishedBatch) {
        if finished.complete {
            let later = finished.rest.requests.len();
            Memcached::frame(&self.heads, self.earlier, later, &mut finished.out);
        }
        self.origin.finish(finished);
    }
}

/// The handler of a client that speaks one of memcached's protocols.
pub struct MemcachedHandler {
    pub(super) core: Core<Memcached>,
    logins: Logins,
    /// The frame headers of the current batch's requests, if the client uses the binary protocol.
    heads: Option<Arc<Vec<RequestHead>>>,
}

impl MemcachedHandler {
    pub(super) fn new(core: Core<Memcached>) -> Self {
        MemcachedHandler { core, logins: Logins::default(), heads: None }
    }

    #[inline]
    pub(super) fn flow(&self) -> Flow {
        Flow { keeps_reading: false, keeps_running: self.withholds_replies(), follows_up: false }
    }

    #[inline]
    pub(super) fn withholds_replies(&self) -> bool {
        self.core.connection.withholds_for_drain()
    }

    #[inline]
    pub(super) fn poll(&mut self, now: Duration) -> Step {
        self.core.connection.begin_poll(now);
        loop {
            let step =
                if self.core.exchange.is_in_flight { Some(Step::Wait) } else { self.advance(now) };
            match step {
                None => {}
                Some(step @ Step::Close(_)) => return step,
                Some(step) => match self.core.account_memory(now, self.flow()) {
                    Some(ending) => self.core.connection.abort(ending),
                    None => return step,
                },
            }
        }
    }

    /// Makes one transition while no batch is in flight. Returns `None` if the caller should try
    /// another.
    #[inline]
    fn advance(&mut self, now: Duration) -> Option<Step> {
        let core = &mut self.core;
        if let Some(ending) = core.connection.ending {
            return Some(core.connection.close(now, ending, false));
        }
        if core.has_new_rules() {
            return self.logins.review_between_batches(now, core, false);
        }

        // During a restart, hand the connection to the next process between two batches.
        if core.connection.has_successor()
            && core.is_between_batches()
            && core.batcher.decoder.can_hand_over()
        {
            let resumed = SavedConnection::new(SavedDecoder::Memcached, &core.batcher.gate);
            core.moved = Some(Box::new((resumed, BytesMut::new())));
            return core.connection.end(Ending::Orderly);
        }
        if core.must_stop(now) {
            return core.connection.end(Ending::Orderly);
        }
        if !core.connection.may_run(core.connection.withholds_for_drain()) {
            return Some(Step::Wait);
        }

        // Finish what has already been decoded before decoding more.
        if core.batcher.login.is_some() {
            return self.logins.log_in(now, core);
        }
        if !core.batcher.requests.is_empty() {
            return self.offer_batch(now);
        }
        if let Some(ending) = core.batcher.ending {
            return core.connection.end(ending);
        }
        if core.connection.inbox.is_starved() {
            return core.connection.await_input(now, false);
        }
        core.refill(now);
        if core.awaits_rules(now) {
            return Some(Step::Wait);
        }
        // Wait for the settings, because the cluster's maximum value size may differ from this
        // node's.
        if !core.is_confirmed
            && core.connection.is_trusted
            && core.batcher.decoder.needs_limit(core.connection.inbox.peek())
            && !core.is_overdue(now)
        {
            return Some(Step::Wait);
        }
        if core.is_long_to_decode() {
            return Some(Step::Decode);
        }
        core.decode();
        None
    }

    /// Decides what to do with the decoded requests: hold them back, start a watch, or pass them to
    /// the service.
    #[inline]
    fn offer_batch(&mut self, now: Duration) -> Option<Step> {
        let core = &mut self.core;
        if let Some(step) = core.hold_if_paused(now) {
            return step;
        }
        let newest = core.behind_subscription;
        if self.logins.is_paused(now, &mut core.connection)
            || (newest != 0 && core.awaits_subscription(now, newest, |core| core.is_overdue(now)))
            || core.awaits_settings(now)
        {
            return Some(Step::Wait);
        }
        if core.is_confirmed && core.watch().is_some() {
            return core.offer_watch().unwrap_or_else(|refusal| {
                self.handle_watched(now, refusal);
                None
            });
        }
        Some(Step::Call(core.batcher.bytes))
    }

    #[inline]
    pub(super) fn take_batch(
        &mut self,
        now: Duration,
        mut origin: Arc<dyn BatchOrigin>,
    ) -> Box<Batch> {
        self.core.audit_batch();
        let Core { exchange, batcher, .. } = &mut self.core;
        if !exchange.is_rest {
            self.heads = batcher.decoder.take_framing().map(Arc::new);
            exchange.earlier = 0;
        }
        // Close the connection instead of sending an error that the client would misread. For
        // example, after the first values of a split `get`, an error would be mistaken for another
        // value.
        let breaks = exchange.is_second_half
            || Memcached::hides_errors(self.heads.as_deref(), exchange.earlier, &batcher.requests);
        if let Some(heads) = self.heads.clone() {
            origin = Arc::new(Framing { origin, heads, earlier: exchange.earlier });
        }
        let mut batch = self.core.take_batch(now, origin, false);
        batch.closes_on_error = breaks;
        batch
    }

    #[inline]
    pub(super) fn handle_finished(
        &mut self,
        now: Duration,
        finished: FinishedBatch,
        delivery: Delivery,
    ) {
        let FinishedBatch { requests, out, rest, complete, .. } = finished;
        let core = &mut self.core;
        core.exchange.is_in_flight = false;
        if delivery == Delivery::HasRefusals {
            core.connection.config.counters.record_errors(Protocol::Memcached.count_refusals(&out));
        }
        if !complete || core.connection.ending.is_some() {
            // Linger, because closing with unread requests causes a reset, which libmemcached
            // treats as a cache miss.
            core.connection.ending.get_or_insert(Ending::Lingering);
            return;
        }
        core.handle_rest(now, rest, delivery);
        if let Some(out) = core.handle_replies(now, out, delivery) {
            core.queue(now, out);
            core.protect_pops(&requests);
        }
    }

    pub(super) fn handle_watched(&mut self, now: Duration, out: Replies) {
        let core = &mut self.core;
        core.take_polled(now);
        core.connection.config.counters.record_errors(Protocol::Memcached.count_refusals(&out));
        if let Some(out) = core.handle_replies(now, out, Delivery::Pending) {
            core.queue(now, out);
        }
    }
}

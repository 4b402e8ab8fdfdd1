//! Sends a Redis client's batches to the service, and processes their replies.

use std::sync::Arc;
use std::time::Duration;

use protocol::resp::RefusedReplies;
use protocol::{Protocol, Replies};

use super::RedisHandler;
use crate::batch::{Batch, BatchOrigin, FinishedBatch, LogPosition};
use crate::commands::AwaitedReply;
use crate::connection::{Ending, Step};
use crate::handler::core::{Core, Delivery};
use crate::handler::limits::has_irreversible_pop;
use crate::handler::redis::blocked::blocking_transaction;
use crate::handler::redis::caching::ReflectedState;
use crate::handler::redis::outage::max_pause;
use crate::handler::redis::script_denials;
use crate::handler::redis::states::HandlerState;

/// Wraps the origin of a batch whose last reply the handler must inspect.
#[derive(Clone)]
struct ReplyInspector {
    origin: Arc<dyn BatchOrigin>,
    awaited: AwaitedReply,
}

impl BatchOrigin for ReplyInspector {
    fn finish(&self, finished: FinishedBatch) {
        if self.awaited.writes_file()
            && let Ok(runtime) = tokio::runtime::Handle::try_current()
        {
            let this = self.clone();
            runtime.spawn_blocking(move || this.read(finished));
        } else {
            self.read(finished);
        }
    }
}

impl ReplyInspector {
    fn read(&self, mut finished: FinishedBatch) {
        if finished.complete && finished.rest.requests.is_empty() {
            self.awaited.process_reply(&mut finished.out);
        }
        self.origin.finish(finished);
    }
}

impl RedisHandler {
    /// Decides what to do with the decoded requests: hold them back, start a watch or a blocking
    /// command, or pass them to the service.
    #[inline]
    pub(super) fn offer_batch(&mut self, now: Duration) -> Option<Step> {
        if self.logins.is_paused(now, &mut self.core.connection) {
            return Some(Step::Wait);
        }
        if let Some(step) = self.core.hold_if_paused(now) {
            return step;
        }
        if self.pause.may_hold_batch(&self.core)
            && let Some(held) = self.outage().hold_batch(now)
        {
            return held;
        }

        // Do not overtake another client's subscription that has not taken effect yet.
        let core = &mut self.core;
        if core.behind_subscription != 0 {
            let newest = self.subscription.newest_before_own(core.behind_subscription);
            let since = core.connection.read_at;
            if core.awaits_subscription(now, newest, |core| {
                self.pause.should_stop_waiting(core, now, since)
            }) {
                return Some(Step::Wait);
            }
        }

        // A client with a cache waits until the tracker has caught up.
        if core.connection.outbox.fences_before_reply > 0
            || self.caching.as_ref().is_some_and(|it| it.must_wait())
        {
            return Some(Step::Wait);
        }

        // `take_batch` will replace the data requests with refusals, so there is no need to wait.
        if self.pipeline.refuses_rest() {
            return Some(Step::Call(0));
        }
        if core.awaits_settings(now) {
            return Some(Step::Wait);
        }
        if core.is_confirmed && core.watch().is_some() {
            return core.offer_watch().unwrap_or_else(|refusal| {
                self.handle_watched(now, refusal);
                None
            });
        }
        if core.is_confirmed && blocking_transaction(core).is_some() && self.block(now) {
            return None;
        }
        Some(Step::Call(self.core.batcher.bytes))
    }

    #[inline]
    pub(in crate::handler) fn take_batch(
        &mut self,
        now: Duration,
        mut origin: Arc<dyn BatchOrigin>,
    ) -> Box<Batch> {
        if !self.core.batcher.gate.passes_all() {
            origin = script_denials::with_denial_logging(&self.core.batcher, origin);
        }

        // If another batch is in flight, this one is a follow-up.
        if self.core.exchange.is_in_flight {
            origin = self.monitored.send(&mut self.core, origin);
            let mut batch = self.follow_ups.take_batch(now, &mut self.core, origin);
            batch.wants_place = true;
            self.pause.extend_batch_timeout(&self.core, now, &mut batch);
            return batch;
        }

        // The origin is the callback that receives the finished batch. Wrap it once for each
        // feature that must see the replies before the client does.
        if let Some(awaited) = self.core.batcher.decoder.awaited() {
            origin = Arc::new(ReplyInspector { origin, awaited: awaited.clone() });
        }
        if let Some(caching) = &mut self.caching {
            origin = caching.send(now, &mut self.core.batcher.requests, origin);
        }
        origin = self.monitored.send(&mut self.core, origin);
        let mut batch = self.core.take_batch(now, origin, self.pipeline.refuses_rest());
        batch.protocol = Protocol::Resp;
        batch.wants_place = true;
        if self.gets_invalidations() {
            self.reflected_state = ReflectedState::of(&batch.requests);
        }
        self.pause.extend_batch_timeout(&self.core, now, &mut batch);
        batch
    }

    /// Records where the leader has logged the newest batch.
    #[inline]
    pub(in crate::handler) fn handle_place(&mut self, place: LogPosition) {
        self.follow_ups.place = Some(place);
    }

    /// Checks for a disconnect and sends follow-ups while a batch is in flight.
    #[inline]
    pub(super) fn await_batch(&mut self, now: Duration) -> Step {
        let step = self.pause.await_batch(&mut self.core, now);
        if self.follow_ups.place.is_some() && self.core.has_more() {
            return self.follow_up();
        }
        step
    }

    #[inline(never)]
    fn follow_up(&mut self) -> Step {
        if self.may_follow_up() {
            return self.follow_ups.offer(&mut self.core);
        }
        self.follow_ups.stop(&mut self.core);
        Step::Wait
    }

    /// Returns whether follow-ups are allowed, which requires that the handler is running only
    /// ordinary batches and that nothing unusual is happening.
    fn may_follow_up(&mut self) -> bool {
        let Core { connection, batcher, .. } = &self.core;
        let is_usual = |state| state == HandlerState::Commands || !self.is_in_state(state);
        HandlerState::ALL.into_iter().all(is_usual)
            && !self.filters_replies()
            && !self.gets_unsolicited_output()
            && self.pause.is_undisturbed()
            && self.pipeline.withheld_until.is_none()
            && batcher.decoder.awaited().is_none()
            && batcher.ending.is_none()
            && connection.outbox.is_empty()
            && connection.has_capacity()
            && !connection.is_stopping()
            && !connection.config.counters.client_pause.may_be_on()
            && connection.config.isolation.period().is_none()
            && !self.core.has_new_rules()
            && self.core.is_confirmed
    }

    /// Handles the return of the oldest batch in flight.
    #[inline]
    pub(in crate::handler) fn handle_finished(
        &mut self,
        now: Duration,
        finished: FinishedBatch,
        delivery: Delivery,
    ) {
        if self.follow_ups.is_empty() && self.core.batcher.requests.is_empty() {
            self.follow_ups.place = None;
            return self.handle_replies(now, finished, delivery);
        }
        self.handle_finished_with_follow_ups(now, finished, delivery);
    }

    #[inline(never)]
    fn handle_finished_with_follow_ups(
        &mut self,
        now: Duration,
        finished: FinishedBatch,
        delivery: Delivery,
    ) {
        if let Some(finished) = self.follow_ups.handle_finished(&mut self.core, finished) {
            self.handle_replies(now, finished, delivery);
        }
        self.follow_ups.advance(&mut self.core);
    }

    /// Processes a finished batch. Requests that were refused because of an outage may be kept for
    /// a retry. The other replies go to the client.
    #[inline(always)]
    fn handle_replies(&mut self, now: Duration, finished: FinishedBatch, delivery: Delivery) {
        let FinishedBatch { mut requests, mut out, mut rest, complete, waits, .. } = finished;
        if (waits.has_lacked_leader || self.pause.has_begun()) && max_pause(&self.core).is_some() {
            self.pause.note_wait(now, self.core.exchange.began);
        }
        if let Some(shown) = self.reflected_state.take() {
            self.invalidator().fence_replies(now, shown, delivery);
        }
        self.core.exchange.is_in_flight = false;
        let stays_open = complete && self.core.connection.ending.is_none();

        // Let the outage logic retry or convert refusals. It returns the replies if it does not.
        if delivery == Delivery::HasRefusals {
            let refusals = Protocol::Resp.count_refusals(&out);
            out = self.core.batcher.decoder.rewrite_limit_errors(&requests, out);
            if stays_open {
                let pops = has_irreversible_pop(&requests);
                let Err(plain) = self.outage().pause_refused(now, (&mut requests, &mut rest), out)
                else {
                    // The replies before the first refusal are now in the output, and may contain
                    // popped elements.
                    if pops {
                        self.core.connection.outbox.mark_only_copy();
                    }
                    return;
                };
                out = plain;
            }
            self.core.connection.config.counters.record_errors(refusals);
        }
        if !stays_open {
            self.core.connection.ending.get_or_insert(Ending::Orderly);
            return;
        }
        self.pause.end();
        self.core.handle_rest(now, rest, delivery);
        self.pipeline.deliver(now, &mut self.core, (&requests, out), delivery);
    }

    /// Handles the reply to a [`Step::Watch`] or to a blocking command. These requests have already
    /// waited through any outage, so they are not retried.
    pub(in crate::handler) fn handle_watched(&mut self, now: Duration, mut out: Replies) {
        if let Some(node) = &self.core.batcher.registration {
            node.adapt_redirections(&self.core.batcher.requests, &mut out);
        }
        let refusals = Protocol::Resp.inspect(
            &out,
            &self.core.batcher.requests,
            &self.core.connection.config.counters.error_stats,
        );
        self.pause.end();
        let requests = self.core.take_polled(now);
        if self.gets_invalidations() {
            self.invalidator().fence_unblocked(now, &requests, &out);
        }
        // A blocking command is also refused if the client has sent too much input after it. That
        // refusal is not due to an outage, and `may_read_ahead` excludes it.
        if refusals > 0 && max_pause(&self.core).is_some() && self.core.connection.may_read_ahead()
        {
            match RefusedReplies::of(&requests, out) {
                Ok(refused) => return self.outage().give_up(now, refused),
                Err(plain) => out = plain,
            }
        }
        self.core.connection.config.counters.record_errors(refusals);
        let delivery = if refusals > 0 { Delivery::HasRefusals } else { Delivery::Pending };
        self.pipeline.deliver(now, &mut self.core, (&requests, out), delivery);
    }

    #[cold]
    pub(super) fn release_withheld(&mut self, now: Duration) {
        if let Some(replies) = self.pipeline.poll(now, self.core.has_more()) {
            self.core.queue(now, replies);
        }
        if let Some(until) = self.pipeline.withheld_until {
            self.core.connection.wake_at(until);
        }
    }
}

//! The handler for Redis clients. It owns the state of everything that a client has in progress,
//! and decides the order in which the parts below run. State that belongs to the decoder, such as
//! `MULTI`, is in [`commands`](crate::commands).
//!
//! | module | responsibility |
//! | --- | --- |
//! | `states` | how an outage, a restart and a changed login affect each state |
//! | `outage`, `arrivals` | pausing the client during an outage |
//! | `pipeline` | refusals for clients that are not paused |
//! | `follow_ups` | further batches, sent while the first waits for its sync |
//! | `blocked` | blocking commands |
//! | `subscription` | Pub/Sub |
//! | `caching` | invalidations, and the fences that keep them in order |
//! | `script_denials` | denied calls from scripts, for `ACL LOG` |
//! | `monitored` | calls from scripts, for `MONITOR` |
//! | `sync` | sending an RDB file |
//!
//! The simulator checks these invariants:
//!
//! - No reply prompts a client to retry a command that may have been executed.
//! - An outage appears to the client as a pause, and no request is sent after its client has
//!   disconnected.

mod arrivals;
mod blocked;
mod caching;
mod follow_ups;
mod monitored;
mod outage;
mod pipeline;
mod script_denials;
mod states;
mod subscription;
mod sync;

use std::sync::Arc;
use std::task::Waker;
use std::time::Duration;

use base::telemetry::commands::Tally;
use bytes::{Bytes, BytesMut};
use model::request::Request;
use model::request::waiter::BlockingCommand;
use protocol::resp::RefusedReplies;
use protocol::resp::encode::put_command;
use protocol::{Invalidation, Login, Protocol, Replies};

use super::core::{Core, Delivery, Flow};
use super::limits::has_irreversible_pop;
use super::logins::Logins;
use super::resumed::{SavedConnection, SavedDecoder};
use crate::batch::{Batch, BatchOrigin, FinishedBatch, LogPosition};
use crate::commands::{AwaitedReply, RedisDecoder};
use crate::config::SMALL_BUFFER_BYTES;
use crate::connection::{Ending, Step};
use crate::polls::channels::{DropReason, Mail};
use crate::polls::{Call, Unacked, Waiter, unblocked, watch};
use blocked::{Blocked, WaiterOutcome, blocking_transaction};
use caching::{Caching, Invalidator, ReflectedState, is_redirect_target};
use follow_ups::FollowUps;
use monitored::Monitored;
use outage::{Outage, Pause, max_pause};
use pipeline::Pipeline;
use states::{HandlerState, OnLogin, OnOutage, OnRestart, Rules};
use subscription::Subscription;
use sync::RdbTransfer;

/// What the handler is currently doing.
enum Activity {
    /// Running ordinary batches of commands.
    Commands,
    Blocked(Box<Blocked>),
    /// Sending an RDB file. `SYNC` is always the last command of its connection.
    Syncing(Box<RdbTransfer>),
}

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

/// The handler of a client that speaks RESP.
pub struct RedisHandler {
    pub(super) core: Core<RedisDecoder>,
    logins: Logins,
    activity: Activity,
    pause: Pause,
    pipeline: Pipeline,
    follow_ups: FollowUps,
    monitored: Monitored,
    subscription: Subscription,
    caching: Option<Box<Caching>>,
    /// Which cluster state the replies to the current batch reflect. Set only if the client
    /// receives invalidations.
    reflected_state: Option<ReflectedState>,
    /// Whether the last blocking command completed without waiting, in which case the next probably
    /// will too.
    is_eager: bool,
    /// The remaining timeout of the first blocking command, if the previous process started it.
    wait_left: Option<Duration>,
}

// Inputs and outputs.
impl RedisHandler {
    pub(super) fn new(core: Core<RedisDecoder>) -> Self {
        let mut pipeline = Pipeline::default();
        pipeline.bytes = core.connection.inbox.input.len();
        RedisHandler {
            logins: Logins::default(),
            activity: Activity::Commands,
            pause: Pause::new(&core.connection.config),
            pipeline,
            follow_ups: FollowUps::default(),
            monitored: Monitored::default(),
            subscription: Subscription::default(),
            caching: None,
            reflected_state: None,
            is_eager: false,
            wait_left: None,
            core,
        }
    }

    /// Restores the state that the previous process saved for this connection.
    pub(super) fn resume(&mut self, resumed: SavedConnection) {
        if let SavedDecoder::Resp(saved) = resumed.decoder {
            self.core.batcher.decoder.restore(saved);
        }
        if let Some((departure, subscriber)) = resumed.subscriptions.zip(resumed.subscriber) {
            self.subscription.resume(&mut self.core, &departure, subscriber);
        }
        if let Some(node) = self.core.batcher.registration.as_ref().filter(|_| resumed.is_target) {
            node.client.redirected.add(vec![Invalidation::Everything]);
        }
        self.wait_left = resumed.wait_left;
        // The previous process may have executed the start of the current pipeline.
        self.pipeline.batches = 1;
    }

    pub(super) fn set_waker(&self, waker: &Waker) {
        self.subscription.set_waker(waker);
    }

    #[inline]
    pub(super) fn poll(&mut self, now: Duration) -> Step {
        self.core.connection.begin_poll(now);
        self.pause.keeps_reading_since = None;
        self.follow_ups.reads = false;
        if self.pipeline.withheld_until.is_some() {
            self.release_withheld(now);
        }
        if self.is_in_state(HandlerState::Tracking) {
            self.invalidator().take_invalidations(now);
        }
        if self.has_redirected() {
            self.invalidator().take_redirected(now);
        }
        loop {
            let step = match self.core.exchange.is_in_flight {
                true => Some(self.await_batch(now)),
                false => self.advance(now),
            };
            let Some(step) = step else { continue };
            if let Step::Close(_) = step {
                self.invalidator().end_tracking();
                return step;
            }
            if self.core.connection.is_fenced() && self.invalidator().open_fences(now) {
                continue;
            }
            if let Some(ending) = self.core.account_memory(now, self.flow()) {
                self.abort(ending);
                continue;
            }
            let connection = &mut self.core.connection;
            if connection.has_input_ended
                && let Some(until) = connection.outbox.probe(now)
            {
                connection.wake_at(until);
            }
            return step;
        }
    }

    /// Records that `bytes` bytes were read. Must be called before the connection records them.
    #[inline]
    pub(super) fn handle_input(&mut self, now: Duration, bytes: usize) {
        let Core { connection, batcher, exchange, .. } = &self.core;

        // A new pipeline starts if the client had received all replies before it sent this input.
        let was_empty = connection.inbox.is_starved() && connection.inbox.input.len() == bytes;
        let was_idle = was_empty
            && !connection.is_readable
            && !batcher.has_requests()
            && !exchange.is_in_flight;
        let had_replies = connection.outbox.is_empty() && self.pipeline.withheld_until.is_none();
        if was_idle && had_replies && !batcher.decoder.is_muted() {
            self.pipeline.end();
        }
        self.pause.handle_input(now, bytes);
        self.pipeline.bytes += bytes;
    }

    #[inline]
    pub(super) fn decode(&mut self) {
        self.core.decode();
        self.publish_decoder_changes();
    }

    #[inline]
    pub(super) fn take_batch(&mut self, now: Duration, mut origin: Arc<dyn BatchOrigin>) -> Batch {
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
    pub(super) fn handle_place(&mut self, place: LogPosition) {
        self.follow_ups.place = Some(place);
    }

    /// Handles the return of the oldest batch in flight.
    #[inline]
    pub(super) fn handle_finished(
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
        let FinishedBatch { mut requests, mut out, mut rest, complete, waits } = finished;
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
    pub(super) fn handle_watched(&mut self, now: Duration, mut out: Replies) {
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

    pub(super) fn take_call(&mut self) -> Option<Call> {
        let Activity::Blocked(blocked) = &mut self.activity else { return None };
        blocked.call.take()
    }

    pub(super) fn update_waiter(&mut self, update: impl FnOnce(&mut Waiter)) {
        if let Activity::Blocked(blocked) = &mut self.activity {
            blocked.update_waiter(&self.core.connection.config, update);
        }
    }

    /// Applies `CLIENT UNBLOCK` to a blocking command or a watch.
    pub(crate) fn handle_unblock(&mut self, now: Duration, as_error: bool) {
        self.update_waiter(|waiter| waiter.unblock(as_error));
        if let Some(watch) = self.core.watch().filter(|_| self.core.connection.is_parked) {
            self.handle_watched(now, watch::encode(watch, &Ok(unblocked(as_error))));
        }
    }

    /// Records that the other connections have now read the input that they received before this
    /// connection's batch.
    pub(crate) fn handle_others_read(&mut self) {
        self.core.behind_subscription = self.core.connection.config.pending_subscriptions.newest();
    }

    /// Ends the handler and discards its remaining replies.
    pub(super) fn abort(&mut self, ending: Ending) {
        self.core.connection.abort(ending);
        self.pipeline = Pipeline::default();
        self.pause.abandon();
    }

    /// Returns the counts of commands that have not been added to the statistics yet.
    #[inline]
    pub(crate) fn tally(&mut self) -> &mut Tally {
        self.core.batcher.decoder.tally()
    }
}

// State queries.
impl RedisHandler {
    #[inline]
    fn is_in_state(&self, state: HandlerState) -> bool {
        let decoder = &self.core.batcher.decoder;
        match state {
            HandlerState::Commands => true,
            HandlerState::Queuing => decoder.is_queuing(),
            HandlerState::Blocked => matches!(self.activity, Activity::Blocked(_)),
            HandlerState::Watching => self.core.watch().is_some_and(watch::may_wait),
            HandlerState::Subscribed => self.subscription.is_subscribed(),
            HandlerState::Tracking => self.caching.is_some() || decoder.tracking().is_some(),
            HandlerState::Monitoring => decoder.is_monitor(),
            HandlerState::Syncing => matches!(self.activity, Activity::Syncing(_)),
        }
    }

    /// Returns the rules of every state that the handler is in.
    fn rules(&self) -> impl Iterator<Item = Rules> {
        HandlerState::ALL
            .into_iter()
            .filter(|state| self.is_in_state(*state))
            .map(HandlerState::rules)
    }

    /// Returns whether a changed login requires closing the connection in `state`. Each state
    /// checks this before it sends any output.
    fn is_revoked_in(&self, state: HandlerState) -> bool {
        let batcher = &self.core.batcher;
        match state.rules().login {
            OnLogin::CheckAgain => false,
            OnLogin::CloseIfOtherPrefix => {
                batcher.decoder.has_lost_topic()
                    || self.subscription.has_other_prefix(batcher.prefix())
            }
            OnLogin::CloseIfOtherUser => {
                batcher.registration.as_ref().is_none_or(|it| !it.is_same_monitor())
            }
            OnLogin::CloseIfRestricted => !batcher.gate.allows("sync"),
        }
    }

    /// Returns whether the client has subscriptions or is waiting for its first.
    #[inline]
    pub(crate) fn is_subscribed(&self) -> bool {
        self.is_in_state(HandlerState::Subscribed)
    }

    /// Returns whether a blocking command is waiting for an element, a watch for an event, or a
    /// batch for the end of `CLIENT PAUSE`.
    pub(super) fn is_waiting(&self) -> bool {
        match &self.activity {
            Activity::Blocked(blocked) => blocked.is_waiting(),
            Activity::Commands | Activity::Syncing(_) => {
                self.core.connection.is_parked && (self.core.is_held || self.core.watch().is_some())
            }
        }
    }

    /// Returns how long this client may be paused during an outage, or `None` if it gets refusals
    /// immediately.
    pub(crate) fn max_pause(&self) -> Option<Duration> {
        max_pause(&self.core)
    }

    #[inline]
    pub(super) fn flow(&self) -> Flow {
        Flow {
            keeps_reading: self.pause.keeps_reading_since.is_some(),
            keeps_running: self.pipeline.refuses_rest() || self.withholds_for_drain(),
            follows_up: self.follow_ups.reads,
        }
    }

    #[inline]
    pub(super) fn withholds_replies(&self) -> bool {
        self.pipeline.withheld_until.is_some() || self.withholds_for_drain()
    }

    /// Returns whether a drain holds back replies. Replies within a transaction are exempt, because
    /// the client may need them to complete it.
    #[inline]
    fn withholds_for_drain(&self) -> bool {
        self.core.connection.withholds_for_drain() && !self.core.batcher.decoder.is_in_transaction()
    }

    /// Returns whether replies must go through the handler, either to be dropped or to be sent
    /// together with their invalidations.
    #[inline]
    pub(super) fn filters_replies(&self) -> bool {
        self.core.batcher.decoder.is_muted()
            || self.gets_invalidations()
            || self.core.connection.ending.is_some()
            || (self.core.exchange.is_in_flight && !self.follow_ups.is_in_turn(&self.core))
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

    /// Returns whether the client receives output that it did not request: Pub/Sub messages,
    /// `MONITOR` lines or redirected invalidations. Such output is held while a batch is in flight.
    #[inline]
    pub(super) fn gets_unsolicited_output(&self) -> bool {
        let decoder = &self.core.batcher.decoder;
        decoder.has_subscriptions() || decoder.is_monitor() || self.has_redirected()
    }

    /// Returns whether the client tracks keys or is the target of redirected invalidations.
    #[inline]
    fn gets_invalidations(&self) -> bool {
        self.caching.is_some() || is_redirect_target(&self.core)
    }

    /// Returns whether invalidations from other connections are waiting for this one.
    #[inline]
    fn has_redirected(&self) -> bool {
        self.core.batcher.registration.as_ref().is_some_and(|it| !it.client.redirected.is_empty())
    }

    /// Returns whether the decoded requests are being retried after a refusal.
    #[inline]
    pub(crate) fn is_retrying(&self) -> bool {
        self.pause.has_begun() && self.core.exchange.is_rest
    }

    /// Returns whether the next batch must not overtake a subscription that is still unread in
    /// another connection's socket.
    #[inline]
    pub(crate) fn follows_unread(&self) -> bool {
        let pending = &self.core.connection.config.pending_subscriptions;
        let mut transactions = self.core.batcher.requests.iter().filter_map(Request::transaction);
        transactions.any(|it| it.may_publish() || pending.may_name_channel(it))
    }

    /// Returns whether a subscription waiting in this socket would be read soon, so that publishers
    /// can afford to wait for it.
    pub(crate) fn reads_soon(&self) -> bool {
        let is_blocked = self.is_in_state(HandlerState::Blocked)
            || self.core.watch().is_some()
            || self.core.connection.outbox.is_blocked;
        if is_blocked
            || !self.core.connection.is_trusted
            || self.core.undecoded_bytes() > SMALL_BUFFER_BYTES
        {
            return false;
        }
        // A subscriber's batch in flight is usually its last `SUBSCRIBE`, which returns quickly.
        let is_sent = self.core.exchange.is_in_flight || self.core.batcher.has_requests();
        let waits = self.core.behind_subscription != 0 || self.follows_unread();
        let is_subscribing = is_sent && !waits && self.core.batcher.decoder.has_subscriptions();
        self.core.wants_input(self.flow()) || is_subscribing
    }

    fn outage(&mut self) -> Outage<'_> {
        let is_plain = self.core.batcher.decoder.awaited().is_none() && self.caching.is_none();
        Outage {
            core: &mut self.core,
            pause: &mut self.pause,
            pipeline: &mut self.pipeline,
            is_plain,
        }
    }

    fn invalidator(&mut self) -> Invalidator<'_> {
        Invalidator {
            is_popping: matches!(&self.activity, Activity::Blocked(it) if it.waiter().has_run()),
            has_settled_subscriptions: !self.subscription.is_changing()
                && self.is_subscribed() == self.core.batcher.decoder.has_subscriptions(),
            core: &mut self.core,
            caching: &mut self.caching,
        }
    }
}

// Transitions. Each returns the next step, or `None` if the caller should try another transition.
impl RedisHandler {
    /// Checks for a disconnect and sends follow-ups while a batch is in flight.
    #[inline]
    fn await_batch(&mut self, now: Duration) -> Step {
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

    /// Makes one transition while no batch is in flight.
    #[inline]
    fn advance(&mut self, now: Duration) -> Option<Step> {
        if self.core.connection.config.isolation.period().is_some() {
            self.check_isolation();
        }
        if self.subscription.is_in_use() || self.core.batcher.decoder.has_subscriptions() {
            self.take_mail(now);
            self.update_pending_subscriptions();
        }
        if self.is_in_state(HandlerState::Blocked) {
            return self.advance_blocked(now);
        }
        if let Some(ending) = self.core.connection.ending {
            return Some(self.core.connection.close(
                now,
                ending,
                self.pipeline.withheld_until.is_some(),
            ));
        }
        if self.core.has_new_rules() {
            let step = self.logins.review_between_batches(
                now,
                &mut self.core,
                self.subscription.is_subscribed(),
            );
            self.core.batcher.decoder.leave_moved_channels();
            self.publish_decoder_changes();
            return step;
        }

        // During a restart, hand the connection to the next process between two batches.
        let may_move = self.core.connection.has_successor()
            && self.core.is_between_batches()
            && !self.pipeline.refuses_rest()
            && !self.pause.refuses_rest();
        if (may_move && self.try_to_move(now, None)) || self.core.must_stop(now) {
            return self.core.connection.end(Ending::Orderly);
        }

        // Apply a subscription change once the requests before it are answered. Later requests wait
        // until it has taken effect.
        let batcher = &mut self.core.batcher;
        if batcher.decoder.has_subscriptions()
            && !batcher.has_requests()
            && let Some(change) = batcher.decoder.take_change()
        {
            self.subscription.change(&mut self.core, now, change);
        }
        if self.subscription.is_changing() {
            return self.await_change(now);
        }
        if !self.core.connection.may_run(self.flow().keeps_running) {
            return Some(Step::Wait);
        }

        // Finish what has already been decoded before decoding more.
        if self.core.batcher.login.is_some() {
            return self.log_in(now);
        }
        if !self.core.batcher.requests.is_empty() {
            return self.offer_batch(now);
        }
        if let Some(ending) = self.core.batcher.ending {
            return self.end_after_rdb(now, ending);
        }
        if self.core.connection.inbox.is_starved() {
            return self.await_input(now);
        }
        self.core.refill(now);
        if self.core.awaits_rules(now) || self.awaits_users(now) {
            return Some(Step::Wait);
        }
        if self.core.is_long_to_decode() || self.core.batcher.decoder.reads_file() {
            return Some(Step::Decode);
        }
        self.decode();
        None
    }

    /// Returns whether the next command must wait for the cluster's settings, either because the
    /// node cannot answer it without them or because the command renames may be outdated.
    #[inline]
    fn awaits_users(&mut self, now: Duration) -> bool {
        let Core { batcher, connection, is_confirmed, .. } = &self.core;
        // If the node has no settings at all, as while a server is loading, the renames from its
        // own file apply.
        let has_old_names = || {
            batcher.gate.scope().is_some_and(|it| it.renames().is_some())
                && connection.config.access.settings().version() > 0
        };
        !is_confirmed
            && (batcher.decoder.is_paused_for_node_command(&connection.inbox.input)
                || has_old_names())
            && !self.core.is_overdue(now)
    }

    /// Reports the effects of the decoded commands to the node and the tracker.
    #[inline]
    fn publish_decoder_changes(&mut self) {
        self.core.batcher.decoder.report_state_changes();
        if self.is_in_state(HandlerState::Tracking) {
            self.invalidator().update_tracking();
        }
    }

    #[inline]
    fn await_input(&mut self, now: Duration) -> Option<Step> {
        self.pause.arrivals = None;
        // The rest of a pipeline is being refused with `LOADING`, and the input has run out. There
        // is no way to tell whether further input would belong to that pipeline or to a new one, so
        // close the connection.
        if self.pause.refuses_rest() {
            return self.core.connection.end(Ending::Lingering);
        }
        let drains =
            self.core.connection.draining.is_some() && !self.core.connection.has_input_ended;
        if drains && self.core.batcher.decoder.is_in_transaction() {
            return Some(Step::Wait);
        }
        if !drains && self.is_in_state(HandlerState::Monitoring) {
            return self.forward_monitor_lines(now);
        }
        self.core.connection.await_input(now, self.subscription.is_subscribed())
    }

    /// Decides what to do with the decoded requests: hold them back, start a watch or a blocking
    /// command, or pass them to the service.
    #[inline]
    fn offer_batch(&mut self, now: Duration) -> Option<Step> {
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

    /// Answers a login. This node's users may be outdated until the cluster has confirmed its
    /// settings, and Redis clients do not retry a rejected password. A login that would fail
    /// therefore waits for that confirmation, as a data request does.
    #[cold]
    fn log_in(&mut self, now: Duration) -> Option<Step> {
        let since = self.logins.began(now);
        if let Some(Login::Password { name, password }) = &self.core.batcher.login
            && !self.core.is_confirmed
            && !self.core.batcher.gate.would_accept(name, password)
        {
            let is_late = self.pause.should_stop_waiting(&mut self.core, now, since);
            return if is_late {
                self.core.connection.end(Ending::Lingering)
            } else {
                Some(Step::Wait)
            };
        }
        self.logins.log_in(now, &mut self.core)
    }

    /// Starts a command that may block. Returns false if it turns out to be an ordinary batch.
    fn block(&mut self, now: Duration) -> bool {
        let Some(transaction) = blocking_transaction(&self.core) else { return false };
        match BlockingCommand::from_transaction(transaction) {
            None => return false,
            Some(Err(error)) => self.handle_watched(now, watch::encode(transaction, &Ok(error))),
            Some(Ok(mut command)) => {
                command.timeout = self.wait_left.take().unwrap_or(command.timeout);
                if self.pause.has_begun() {
                    self.pause.note_wait(now, now);
                }

                // The time that an outage has delayed the command counts toward its timeout.
                let bytes_after = self.core.connection.inbox.input.len()
                    + self.core.connection.inbox.backlog_bytes();
                let delay =
                    self.pause.arrivals.as_ref().map_or(Duration::ZERO, |it| it.delay(bytes_after));
                let waiter = Waiter::new(
                    now,
                    command,
                    self.is_eager,
                    self.core.connection.config.answer_within,
                )
                .with_max_pause(max_pause(&self.core))
                .in_outage(self.core.connection.config.isolation.is_outage())
                .with_acks(&self.core.connection.config.acks)
                .delayed(delay, self.pipeline.batches == 0);
                self.activity = Activity::Blocked(Blocked::new(waiter));
            }
        }
        true
    }

    fn advance_blocked(&mut self, now: Duration) -> Option<Step> {
        let Activity::Blocked(blocked) = &mut self.activity else { return None };
        let outcome = blocked.advance(&mut self.core, now, self.pipeline.batches == 0);
        if !matches!(outcome, WaiterOutcome::Pending(_)) {
            self.is_eager = !blocked.waiter().has_waited();
            self.activity = Activity::Commands;
        }
        match outcome {
            WaiterOutcome::Pending(step) => step,
            WaiterOutcome::Cancelled => None,
            WaiterOutcome::Replied(reply, unacked) => {
                self.reply_to_waiter(now, reply, unacked);
                None
            }
            WaiterOutcome::Interrupted(rest) => {
                if HandlerState::Blocked.rules().restart == OnRestart::Move {
                    self.try_to_move(now, rest.as_ref());
                }
                self.core.connection.end(Ending::Orderly)
            }
        }
    }

    fn reply_to_waiter(&mut self, now: Duration, reply: Replies, unacked: Option<Unacked>) {
        let is_muted = self.core.batcher.decoder.is_muted();
        self.handle_watched(now, reply);
        match unacked {
            // The client has turned replies off, so there is no write to wait for.
            Some(unacked) if is_muted => unacked.ack(),
            Some(unacked) => self.core.connection.outbox.ack_when_written(unacked),
            None => {}
        }
    }

    /// Waits for a subscription change to take effect. Without a leader, the wait ends after
    /// `max_pause`, and is unlimited if that is not set. The connection keeps reading to detect a
    /// disconnect. If it cannot, for example because the client has half-closed, the normal request
    /// deadline applies.
    #[cold]
    fn await_change(&mut self, now: Duration) -> Option<Step> {
        let cannot_read =
            self.core.connection.has_input_ended || !self.core.connection.may_read_ahead();
        if cannot_read && self.core.is_overdue(now) {
            return self.core.connection.end(Ending::Orderly);
        }
        if max_pause(&self.core).is_some_and(|limit| {
            self.core.connection.is_due(now, self.core.connection.read_at + limit)
        }) {
            return self.core.connection.end(Ending::Lingering);
        }
        self.core.connection.is_parked = true;
        Some(Step::Wait)
    }

    /// Moves a subscriber's pending messages to the output.
    #[inline(never)]
    fn take_mail(&mut self, now: Duration) {
        if !self.subscription.expects_mail(&self.core) {
            return;
        }
        if self.is_revoked_in(HandlerState::Subscribed) {
            self.subscription.leave();
            self.core.connection.end(Ending::Revoked);
            return;
        }
        // In RESP2, an invalidation must not precede the reply to the first `SUBSCRIBE`.
        let may_fence = !self.subscription.is_changing() || self.caching.is_some();
        match self.subscription.take_mail(&mut self.core, now) {
            Ok(None) => {}
            Ok(Some(mail)) => {
                if may_fence && self.gets_invalidations() {
                    self.invalidator().fence(now, None);
                }
                self.core.connection.push_mail(now, mail);
            }
            Err(why) => self.dismiss(now, why),
        }
    }

    fn update_pending_subscriptions(&mut self) {
        let connection = &self.core.connection;
        let is_stuck = connection.ending.is_some()
            || self.is_in_state(HandlerState::Blocked)
            || self.core.watch().is_some()
            || (connection.is_blocked() && !connection.may_run(self.flow().keeps_running));
        self.subscription.update_pending(&self.core, is_stuck);
    }

    /// Handles a subscriber that the Pub/Sub hub has dropped. A subscriber that fell behind is
    /// disconnected at once. Any other gets an error for each unanswered subscription command.
    #[cold]
    fn dismiss(&mut self, now: Duration, why: DropReason) {
        let commands = self.subscription.leave();
        self.core.batcher.decoder.forget_subscriptions();
        match why {
            DropReason::PortFull | DropReason::TooManyPrefixes => {
                self.core.connection.ending = Some(Ending::Dismissed(why));
            }
            DropReason::Behind | DropReason::PortBehind | DropReason::Flooded => {
                self.core.connection.config.counters.cut_off_connections.add(1);
                return self.abort(Ending::Dismissed(why));
            }
        }
        let errors = format!("-STORELIMIT {why}\r\n").repeat(commands);
        self.core.queue(now, BytesMut::from(errors.as_str()).into());
    }

    /// Moves other clients' commands to the output of a monitor.
    #[cold]
    fn forward_monitor_lines(&mut self, now: Duration) -> Option<Step> {
        // Until the cluster's users are known, any client may appear to have full permissions.
        if self.core.is_confirmed && self.core.connection.outbox.is_empty() {
            if self.is_revoked_in(HandlerState::Monitoring) {
                return self.core.connection.end(Ending::Revoked);
            }
            let pieces = self
                .core
                .batcher
                .registration
                .as_ref()
                .map(|it| it.take_monitored())
                .unwrap_or_default();
            let share_bytes = pieces.iter().map(Bytes::len).sum();
            let mail = Mail { pieces, share_bytes, ..Mail::default() };
            self.core.connection.push_mail(now, mail);
        }
        self.core.connection.await_input(now, true)
    }

    /// Ends the handler after its last request. If that request is `SYNC`, sends the file first.
    #[cold]
    fn end_after_rdb(&mut self, now: Duration, ending: Ending) -> Option<Step> {
        let is_revoked = self.is_revoked_in(HandlerState::Syncing);
        let core = &mut self.core;
        match (&mut self.activity, core.batcher.decoder.wanted_rdb()) {
            (_, None) => core.connection.end(ending),
            (Activity::Syncing(_), _) if is_revoked => core.connection.end(Ending::Revoked),
            (Activity::Syncing(transfer), _) => transfer.advance(core, now, ending),
            // Until the cluster's users are known, any client may appear to have full permissions.
            _ if !core.is_confirmed && !core.is_overdue(now) => Some(Step::Wait),
            (activity, Some(request)) => {
                *activity = Activity::Syncing(RdbTransfer::begin(core, now, request)?.into());
                None
            }
        }
    }

    /// Disconnects a client that is waiting for messages, events or elements at an *isolated* port,
    /// one that has lost contact with the leader. The client can then look for another port.
    #[cold]
    fn check_isolation(&mut self) {
        let listens = self.rules().any(|rules| rules.outage == OnOutage::CloseIfIsolated);
        if listens && !self.pause.may_stay(&self.core.connection.config) {
            self.core.connection.ending.get_or_insert(Ending::Lingering);
        }
    }

    /// Prepares to move the connection to the next process. `waits` is the blocking command in
    /// progress, if any, which moves with it. Returns whether the connection can move.
    fn try_to_move(&mut self, now: Duration, waits: Option<&BlockingCommand>) -> bool {
        let may_move = self.core.connection.has_successor()
            && self.rules().all(|rules| rules.restart == OnRestart::Move);
        let Some(saved) = may_move.then(|| self.core.batcher.decoder.save()).flatten() else {
            return false;
        };
        let subscriptions = self.subscription.depart(&mut self.core, now);
        if self.is_subscribed() {
            return false;
        }
        let mut input = BytesMut::new();
        if let Some(words) = waits.and_then(|it| it.transaction.parts().commands().next()) {
            put_command(words, &mut input);
        }
        let resumed = SavedConnection {
            wait_left: waits.map(|it| it.timeout).or(self.wait_left),
            subscriptions,
            is_target: is_redirect_target(&self.core),
            ..SavedConnection::new(SavedDecoder::Resp(saved), &self.core.batcher.gate)
        };
        self.core.moved = Some(Box::new((resumed, input)));
        true
    }

    #[cold]
    fn release_withheld(&mut self, now: Duration) {
        if let Some(replies) = self.pipeline.poll(now, self.core.has_more()) {
            self.core.queue(now, replies);
        }
        if let Some(until) = self.pipeline.withheld_until {
            self.core.connection.wake_at(until);
        }
    }
}

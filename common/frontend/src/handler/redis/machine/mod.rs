//! The state machine of a Redis client's connection. This file has its state and the loop that
//! polls it.
//!
//! | module | responsibility |
//! | --- | --- |
//! | `transitions` | what to do next while no batch is in flight |
//! | `batches` | sending a batch, and processing its replies |
//! | `blocking` | starting and ending a blocking command |
//! | `pushes` | Pub/Sub messages and `MONITOR` lines |
//! | `queries` | questions about the current state |
//!
//! A *transition* is a method that returns `Option<Step>`: the connection's next step, or `None` if
//! the caller should try another transition.

mod batches;
mod blocking;
mod pushes;
mod queries;
mod transitions;

use std::task::Waker;
use std::time::Duration;

use base::telemetry::commands::Tally;
use protocol::Invalidation;

use crate::commands::RedisDecoder;
use crate::connection::{Ending, Step};
use crate::handler::core::Core;
use crate::handler::logins::Logins;
use crate::handler::redis::blocked::Blocked;
use crate::handler::redis::caching::{Caching, Invalidator, ReflectedState};
use crate::handler::redis::follow_ups::FollowUps;
use crate::handler::redis::monitored::Monitored;
use crate::handler::redis::outage::{Outage, Pause};
use crate::handler::redis::pipeline::Pipeline;
use crate::handler::redis::states::HandlerState;
use crate::handler::redis::subscription::Subscription;
use crate::handler::redis::sync::RdbTransfer;
use crate::handler::resumed::{SavedConnection, SavedDecoder};

/// What the handler is currently doing.
enum Activity {
    /// Running ordinary batches of commands.
    Commands,
    Blocked(Box<Blocked>),
    /// Sending an RDB file. `SYNC` is always the last command of its connection.
    Syncing(Box<RdbTransfer>),
}

/// The handler of a client that speaks RESP.
pub struct RedisHandler {
    pub(in crate::handler) core: Core<RedisDecoder>,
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

impl RedisHandler {
    pub(in crate::handler) fn new(core: Core<RedisDecoder>) -> Self {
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
    pub(in crate::handler) fn resume(&mut self, resumed: SavedConnection) {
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

    pub(in crate::handler) fn set_waker(&self, waker: &Waker) {
        self.subscription.set_waker(waker);
    }

    #[inline]
    pub(in crate::handler) fn poll(&mut self, now: Duration) -> Step {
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
    pub(in crate::handler) fn handle_input(&mut self, now: Duration, bytes: usize) {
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
    pub(in crate::handler) fn decode(&mut self) {
        self.core.decode();
        self.publish_decoder_changes();
    }

    /// Reports the effects of the decoded commands to the node and the tracker.
    #[inline]
    fn publish_decoder_changes(&mut self) {
        self.core.batcher.decoder.report_state_changes();
        if self.is_in_state(HandlerState::Tracking) {
            self.invalidator().update_tracking();
        }
    }

    /// Records that the other connections have now read the input that they received before this
    /// connection's batch.
    pub(crate) fn handle_others_read(&mut self) {
        self.core.behind_subscription = self.core.connection.config.pending_subscriptions.newest();
    }

    /// Ends the handler and discards its remaining replies.
    pub(in crate::handler) fn abort(&mut self, ending: Ending) {
        self.core.connection.abort(ending);
        self.pipeline = Pipeline::default();
        self.pause.abandon();
    }

    /// Returns the counts of commands that have not been added to the statistics yet.
    #[inline]
    pub(crate) fn tally(&mut self) -> &mut Tally {
        self.core.batcher.decoder.tally()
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

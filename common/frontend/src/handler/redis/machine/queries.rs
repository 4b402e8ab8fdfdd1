//! Answers questions about the state of a Redis client's handler, without changing it.

use std::time::Duration;

use model::request::Request;

use super::{Activity, RedisHandler};
use crate::config::SMALL_BUFFER_BYTES;
use crate::handler::core::Flow;
use crate::handler::redis::caching::is_redirect_target;
use crate::handler::redis::outage::max_pause;
use crate::handler::redis::states::{HandlerState, OnLogin, Rules};
use crate::polls::watch;

impl RedisHandler {
    #[inline]
    pub(super) fn is_in_state(&self, state: HandlerState) -> bool {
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
    pub(super) fn rules(&self) -> impl Iterator<Item = Rules> {
        HandlerState::ALL
            .into_iter()
            .filter(|state| self.is_in_state(*state))
            .map(HandlerState::rules)
    }

    /// Returns whether a changed login requires closing the connection in `state`. Each state
    /// checks this before it sends any output.
    pub(super) fn is_revoked_in(&self, state: HandlerState) -> bool {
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
    pub(in crate::handler) fn is_waiting(&self) -> bool {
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
    pub(in crate::handler) fn flow(&self) -> Flow {
        Flow {
            keeps_reading: self.pause.keeps_reading_since.is_some(),
            keeps_running: self.pipeline.refuses_rest() || self.withholds_for_drain(),
            follows_up: self.follow_ups.reads,
        }
    }

    #[inline]
    pub(in crate::handler) fn withholds_replies(&self) -> bool {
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
    pub(in crate::handler) fn filters_replies(&self) -> bool {
        self.core.batcher.decoder.is_muted()
            || self.gets_invalidations()
            || self.core.connection.ending.is_some()
            || (self.core.exchange.is_in_flight && !self.follow_ups.is_in_turn(&self.core))
    }

    /// Returns whether the client receives output that it did not request: Pub/Sub messages,
    /// `MONITOR` lines or redirected invalidations. Such output is held while a batch is in flight.
    #[inline]
    pub(in crate::handler) fn gets_unsolicited_output(&self) -> bool {
        let decoder = &self.core.batcher.decoder;
        decoder.has_subscriptions() || decoder.is_monitor() || self.has_redirected()
    }

    /// Returns whether the client tracks keys or is the target of redirected invalidations.
    #[inline]
    pub(super) fn gets_invalidations(&self) -> bool {
        self.caching.is_some() || is_redirect_target(&self.core)
    }

    /// Returns whether invalidations from other connections are waiting for this one.
    #[inline]
    pub(super) fn has_redirected(&self) -> bool {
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

    /// See [`Handler::is_quiet`](crate::handler::Handler::is_quiet).
    #[inline]
    pub(in crate::handler) fn is_quiet(&self) -> bool {
        self.core.is_quiet()
            && matches!(self.activity, Activity::Commands)
            && self.pause.is_undisturbed()
            && self.pipeline.withheld_until.is_none()
            && !self.subscription.is_in_use()
            && !self.subscription.is_changing()
            && !self.gets_unsolicited_output()
            && !self.is_in_state(HandlerState::Tracking)
    }
}

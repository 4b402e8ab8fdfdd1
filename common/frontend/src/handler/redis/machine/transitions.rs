//! Decides what a Redis client's handler does next while no batch is in flight.

use std::time::Duration;

use bytes::BytesMut;
use model::request::waiter::BlockingCommand;
use protocol::Login;
use protocol::resp::encode::put_command;

use super::{Activity, RedisHandler};
use crate::connection::{Ending, Step};
use crate::handler::core::Core;
use crate::handler::redis::caching::is_redirect_target;
use crate::handler::redis::states::{HandlerState, OnOutage, OnRestart};
use crate::handler::redis::sync::RdbTransfer;
use crate::handler::resumed::{SavedConnection, SavedDecoder};

impl RedisHandler {
    /// Makes one transition while no batch is in flight.
    #[inline]
    pub(super) fn advance(&mut self, now: Duration) -> Option<Step> {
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

    #[inline]
    pub(super) fn await_input(&mut self, now: Duration) -> Option<Step> {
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
    pub(super) fn try_to_move(&mut self, now: Duration, waits: Option<&BlockingCommand>) -> bool {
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
}

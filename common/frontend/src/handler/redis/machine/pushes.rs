//! Delivers the output that a Redis client receives without a request: Pub/Sub messages and
//! `MONITOR` lines.

use std::time::Duration;

use bytes::{Bytes, BytesMut};

use super::RedisHandler;
use crate::connection::{Ending, Step};
use crate::handler::redis::outage::max_pause;
use crate::handler::redis::states::HandlerState;
use crate::polls::channels::{DropReason, Mail};

impl RedisHandler {
    /// Waits for a subscription change to take effect. Without a leader, the wait ends after
    /// `max_pause`, and is unlimited if that is not set. The connection keeps reading to detect a
    /// disconnect. If it cannot, for example because the client has half-closed, the normal request
    /// deadline applies.
    #[cold]
    pub(super) fn await_change(&mut self, now: Duration) -> Option<Step> {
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
    pub(super) fn take_mail(&mut self, now: Duration) {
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
                    self.invalidator().fence(now);
                }
                self.core.connection.push_mail(now, mail);
            }
            Err(why) => self.dismiss(now, why),
        }
    }

    pub(super) fn update_pending_subscriptions(&mut self) {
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
    pub(super) fn forward_monitor_lines(&mut self, now: Duration) -> Option<Step> {
        // Until the cluster's users are known, any client may appear to have full permissions.
        if self.core.is_confirmed && self.core.connection.outbox.is_empty() {
            if self.is_revoked_in(HandlerState::Monitoring) {
                return self.core.connection.end(Ending::Revoked);
            }
            let pieces =
                self.core.batcher.registration.as_ref().map_or_default(|it| it.take_monitored());
            let share_bytes = pieces.iter().map(Bytes::len).sum();
            let mail = Mail { pieces, share_bytes, ..Mail::default() };
            self.core.connection.push_mail(now, mail);
        }
        self.core.connection.await_input(now, true)
    }
}

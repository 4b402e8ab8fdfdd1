//! Starts and ends a Redis client's blocking command. [`Blocked`] holds the state in between.

use std::time::Duration;

use model::request::waiter::BlockingCommand;
use protocol::Replies;

use super::{Activity, RedisHandler};
use crate::connection::{Ending, Step};
use crate::handler::redis::blocked::{Blocked, WaiterOutcome, blocking_transaction};
use crate::handler::redis::outage::max_pause;
use crate::handler::redis::states::{HandlerState, OnRestart};
use crate::polls::{Call, Unacked, Waiter, unblocked, watch};

impl RedisHandler {
    /// Starts a command that may block. Returns false if it turns out to be an ordinary batch.
    pub(super) fn block(&mut self, now: Duration) -> bool {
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

    pub(super) fn advance_blocked(&mut self, now: Duration) -> Option<Step> {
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

    pub(in crate::handler) fn take_call(&mut self) -> Option<Call> {
        let Activity::Blocked(blocked) = &mut self.activity else { return None };
        blocked.call.take()
    }

    pub(in crate::handler) fn update_waiter(&mut self, update: impl FnOnce(&mut Waiter)) {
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
}

//! A connection whose next request is a blocking command. It reads on meanwhile, to notice that its
//! client leaves.

use std::sync::Arc;
use std::time::Duration;

use model::request::poll::KeysAnswer;
use model::request::waiter::Blocking;
use model::response::Refusal;
use model::transaction::Transaction;
use protocol::{Codec, Replies};

use super::outage::HALF_CLOSE_WITHIN;
use super::{Connection, Ending, Step};
use crate::batch::Finished;
use crate::introspection::Counters;
use crate::polls::{Call, Unacked, Waiter, WaiterStep, unblocked, watch};

/// The waiter of a connection.
pub(super) struct Blocked {
    waiter: Waiter,
    /// What [`Step::Ask`] is about.
    call: Option<Call>,
    /// Set once it counts as a waiter there.
    counters: Option<Arc<Counters>>,
}

impl Drop for Blocked {
    fn drop(&mut self) {
        if let Some(counters) = &self.counters {
            counters.waiters.sub(1);
        }
    }
}

impl<C: Codec> Connection<C> {
    /// The request for the service, right after [`Step::Ask`].
    pub fn take_call(&mut self) -> Option<Call> {
        self.blocked.as_mut()?.call.take()
    }

    /// The answer to the last call that [wants one](Call::wants_answer).
    pub fn handle_answer(&mut self, now: Duration, finished: Finished) {
        self.tell_waiter(|waiter| waiter.handle_answer(now, finished));
    }

    /// The receipt for that call, before its answer.
    pub fn handle_receipt(&mut self, receipt: &KeysAnswer) {
        self.tell_waiter(|waiter| waiter.handle_receipt(receipt));
    }

    /// Shares with the port what the waiter learns about an outage.
    fn tell_waiter(&mut self, tell: impl FnOnce(&mut Waiter)) {
        let Some(blocked) = &mut self.blocked else { return };
        let was_in_outage = blocked.waiter.is_in_outage();
        tell(&mut blocked.waiter);
        if blocked.waiter.is_in_outage() != was_in_outage {
            self.config.isolation.set_outage(!was_in_outage);
        }
    }

    /// Whether a blocking command waits for an element.
    pub fn is_waiting(&self) -> bool {
        self.blocked.as_ref().is_some_and(|it| it.counters.is_some() && !it.waiter.is_ending())
    }

    /// Whether a blocking command may have taken an element, and has no reply yet.
    pub(super) fn is_popping(&self) -> bool {
        self.blocked.as_ref().is_some_and(|it| it.waiter.has_run())
    }

    /// `CLIENT UNBLOCK`, of a blocking command or a watch.
    pub(crate) fn handle_unblock(&mut self, now: Duration, as_error: bool) {
        if let Some(blocked) = &mut self.blocked {
            blocked.waiter.unblock(as_error);
        }
        if let Some(watch) = self.watch().filter(|_| self.is_parked) {
            self.handle_watched(now, watch::encode(watch, &Ok(unblocked(as_error))));
        }
    }

    /// The next batch, if that is a command which may block.
    #[inline]
    pub(super) fn blocking(&self) -> Option<&Transaction> {
        let [only] = &self.decoder.requests[..] else { return None };
        only.transaction().filter(|it| it.may_block())
    }

    /// Begins that command. Returns false if it is an ordinary batch after all.
    pub(super) fn block(&mut self, now: Duration) -> bool {
        let Some(transaction) = self.blocking() else { return false };
        match Blocking::of(transaction) {
            None => return false,
            Some(Err(error)) => self.handle_watched(now, watch::encode(transaction, &Ok(error))),
            Some(Ok(mut command)) => {
                command.timeout = self.wait_left.take().unwrap_or(command.timeout);
                if self.pause.has_begun() {
                    self.pause.note_wait(now, now);
                }
                let behind = self.inbox.input.len() + self.inbox.backlog_bytes();
                let delay =
                    self.pause.arrivals.as_ref().map_or(Duration::ZERO, |it| it.delay(behind));
                let waiter = Waiter::new(now, command, self.is_eager, self.config.answer_within)
                    .pausing(self.max_pause())
                    .in_outage(self.config.isolation.is_outage())
                    .acked_by(&self.config.acks)
                    .delayed(delay, self.pipeline.batches == 0);
                self.blocked = Some(Box::new(Blocked { waiter, call: None, counters: None }));
            }
        }
        true
    }

    /// Makes one transition while there is a waiter. `None` if another may follow.
    pub(super) fn advance_waiter(&mut self, now: Duration) -> Option<Step> {
        let stops = self.stops_at.is_some() || self.draining.is_some();
        let unblocks = self.drain_unblocks();
        let may_read = self.may_read_ahead();
        let Blocked { waiter, call, counters } = &mut **self.blocked.as_mut()?;
        self.is_parked = true;
        if call.is_some() {
            return Some(Step::Ask);
        }
        // Only a client that has closed right behind its command may still be reading. As at Redis, it
        // gets an element that is there. That is safe if the pop can be undone.
        let has_given_up =
            self.has_input_ended && self.active_at > waiter.began() + HALF_CLOSE_WITHIN;
        let may_read_on = !has_given_up && !waiter.has_waited() && waiter.can_requeue();
        let has_left = (self.has_input_ended && !may_read_on) || self.ending.is_some();
        if has_left {
            waiter.handle_close();
        } else if unblocks {
            // Nil is only true once it has found its keys empty.
            if waiter.has_waited() {
                waiter.unblock(false);
            }
        } else if stops {
            waiter.interrupt(None);
        } else if !may_read {
            waiter.interrupt(Some(&Err(Refusal::Busy)));
        } else if self.decoder.gate.is_outdated() && !waiter.has_run() {
            return self.review_waiter();
        }
        match waiter.poll(now) {
            WaiterStep::Call(next) => {
                *call = Some(next);
                Some(Step::Ask)
            }
            WaiterStep::Wait(until) => {
                if waiter.is_queued() && counters.is_none() {
                    counters.insert(self.config.counters.clone()).waiters.add(1);
                }
                until.into_iter().for_each(|at| self.wake_at(at));
                Some(Step::Wait)
            }
            WaiterStep::Done(reply) => {
                self.is_eager = !waiter.has_waited();
                let rest = stops.then(|| waiter.rest(now));
                let unacked = waiter.take_unacked();
                self.is_parked = false;
                self.blocked = None;
                match reply {
                    _ if self.ending.is_some() => {}
                    Some(_) if has_given_up && unacked.is_some() => {
                        return self.end(Ending::Orderly);
                    }
                    Some(reply) => self.reply_to_waiter(now, reply, unacked),
                    None if has_left || stops => {
                        self.try_to_move(now, rest.as_ref());
                        return self.end(Ending::Orderly);
                    }
                    None => {}
                }
                None
            }
        }
    }

    fn reply_to_waiter(&mut self, now: Duration, reply: Replies, unacked: Option<Unacked>) {
        let is_muted = self.decoder.codec.is_muted();
        self.handle_watched(now, reply);
        match unacked {
            // Its client has asked for no reply.
            Some(unacked) if is_muted => unacked.ack(),
            Some(unacked) => self.outbox.ack_when_written(unacked),
            None => {}
        }
    }

    /// Applies new rules. If they change the command's rights, it begins anew, or is refused.
    #[cold]
    fn review_waiter(&mut self) -> Option<Step> {
        let before = self.blocking().cloned();
        let step = self.review();
        if self.blocking() != before.as_ref() {
            self.blocked.as_mut()?.waiter.interrupt(None);
        }
        step
    }
}

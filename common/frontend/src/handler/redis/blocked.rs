//! The state of a handler whose next request is a blocking command. The handler keeps reading
//! meanwhile, to detect a disconnect.
//!
//! A [`Waiter`] runs the command against the leader. This module drives it, and ends it early if
//! the client disconnects, the port stops or the client's permissions change.

use std::sync::Arc;
use std::time::Duration;

use base::os::sync::locked;
use model::request::waiter::BlockingCommand;
use model::response::Refusal;
use model::transaction::Transaction;
use protocol::Replies;

use super::outage::HALF_CLOSE_WINDOW;
use crate::commands::RedisDecoder;
use crate::config::PortConfig;
use crate::connection::{Ending, Step};
use crate::handler::core::Core;
use crate::handler::logins::review;
use crate::introspection::Counters;
use crate::polls::{Call, Unacked, Waiter, WaiterStep};

/// A blocking command in progress.
pub(super) struct Blocked {
    waiter: Waiter,
    /// The call that [`Step::Ask`] tells the connection to submit.
    pub(super) call: Option<Call>,
    /// The port's counters, set once this command has been counted as a waiter.
    counters: Option<Arc<Counters>>,
}

impl Drop for Blocked {
    fn drop(&mut self) {
        if let Some(counters) = &self.counters {
            counters.waiters.sub(1);
            locked(&counters.awaited_keys).count(self.waiter.command(), -1);
        }
    }
}

/// The result of one transition of a blocking command.
pub(super) enum WaiterOutcome {
    /// The command continues with this step or, if `None`, with another transition.
    Pending(Option<Step>),
    /// The command completed with this reply, and with a pending ack if it popped an element.
    Replied(Replies, Option<Unacked>),
    /// The command ended without a reply, because the client disconnected or the port is stopping.
    /// In the latter case, this holds the remainder of the command, which the next process may
    /// resume.
    Interrupted(Option<BlockingCommand>),
    /// The command ended without a reply. Unless the connection is ending, it restarts under the
    /// new permissions.
    Cancelled,
}

/// Returns the transaction of the next batch if that batch is a single command that may block.
#[inline]
pub(super) fn blocking_transaction(core: &Core<RedisDecoder>) -> Option<&Transaction> {
    let [only] = &core.batcher.requests[..] else { return None };
    only.transaction().filter(|it| it.may_block())
}

impl Blocked {
    pub(super) fn new(waiter: Waiter) -> Box<Self> {
        Box::new(Blocked { waiter, call: None, counters: None })
    }

    pub(super) fn waiter(&self) -> &Waiter {
        &self.waiter
    }

    /// Returns whether the command is waiting for an element.
    pub(super) fn is_waiting(&self) -> bool {
        self.counters.is_some() && !self.waiter.is_ending()
    }

    /// Passes an input to the waiter through `update`, and informs the port if the waiter saw an
    /// outage begin or end.
    pub(super) fn update_waiter(&mut self, config: &PortConfig, update: impl FnOnce(&mut Waiter)) {
        let was_in_outage = self.waiter.is_in_outage();
        update(&mut self.waiter);
        if self.waiter.is_in_outage() != was_in_outage {
            config.isolation.set_outage(!was_in_outage);
        }
    }

    /// Makes one transition. `is_first` is true if the command is the first of its pipeline.
    pub(super) fn advance(
        &mut self,
        core: &mut Core<RedisDecoder>,
        now: Duration,
        is_first: bool,
    ) -> WaiterOutcome {
        core.audit_waiting();
        let stops = core.connection.is_stopping();
        // If the connection cannot move to the next process during a drain, end the command as if
        // it had timed out. Closing the connection might make the client resend the whole pipeline,
        // including the commands that have already run.
        let unblocks =
            !is_first && core.connection.draining.as_ref().is_some_and(|it| !it.may_move);
        let Blocked { waiter, call, counters } = self;
        core.connection.is_parked = true;
        if call.is_some() {
            return WaiterOutcome::Pending(Some(Step::Ask));
        }
        // A client that closes its sending side right after its command may still be reading
        // replies. One that closes later has given up. As in Redis, the first kind gets an element
        // if one is already available. The client may be gone after all, so this requires that the
        // pop can be undone.
        let has_given_up = core.connection.has_input_ended
            && core.connection.active_at > waiter.began() + HALF_CLOSE_WINDOW;
        let may_read_on = !has_given_up && !waiter.has_waited() && waiter.may_go_unread();
        let has_left =
            (core.connection.has_input_ended && !may_read_on) || core.connection.ending.is_some();

        // Tell the waiter about anything that ends the command early.
        if has_left {
            waiter.handle_close();
        } else if unblocks {
            // Nil is a correct reply only once the waiter has found its keys empty.
            if waiter.has_waited() {
                waiter.unblock(false);
            }
        } else if stops {
            waiter.interrupt(None);
        } else if !core.connection.may_read_ahead() {
            // The connection cannot keep reading, so it would not notice a disconnect.
            waiter.interrupt(Some(&Err(Refusal::Busy)));
        } else if core.batcher.gate.is_outdated() && !waiter.has_run() {
            // Apply the new access rules, and cancel the wait if they deny or alter the command.
            let before = blocking_transaction(core).cloned();
            let step = review(core);
            if blocking_transaction(core) != before.as_ref() {
                waiter.interrupt(None);
            }
            return WaiterOutcome::Pending(step);
        }

        match waiter.poll(now) {
            WaiterStep::Call(next) => {
                *call = Some(next);
                WaiterOutcome::Pending(Some(Step::Ask))
            }
            WaiterStep::Wait(until) => {
                if waiter.is_queued() && counters.is_none() {
                    let counters = counters.insert(core.connection.config.counters.clone());
                    counters.waiters.add(1);
                    locked(&counters.awaited_keys).count(waiter.command(), 1);
                }
                until.into_iter().for_each(|at| core.connection.wake_at(at));
                WaiterOutcome::Pending(Some(Step::Wait))
            }
            WaiterStep::Done(reply) => {
                core.connection.is_parked = false;
                let unacked = waiter.take_unacked();
                match reply {
                    _ if core.connection.ending.is_some() => WaiterOutcome::Cancelled,
                    // Nobody will read the reply. Dropping `unacked` requeues the element.
                    Some(_) if has_given_up && unacked.is_some() => {
                        core.connection.end(Ending::Orderly);
                        WaiterOutcome::Cancelled
                    }
                    Some(reply) => WaiterOutcome::Replied(reply, unacked),
                    None if has_left || stops => {
                        WaiterOutcome::Interrupted(stops.then(|| waiter.remaining_command(now)))
                    }
                    None => WaiterOutcome::Cancelled,
                }
            }
        }
    }
}

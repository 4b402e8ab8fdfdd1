//! The state machine of one blocking command, from its arrival to its reply, without a socket or a
//! clock. The messages are defined in [`model::request::waiter`].
//!
//! A *waiter* polls the leader until an element is ready, and then makes an *attempt*, which runs
//! the command itself. The leader acknowledges the first poll with a *receipt*, whose *ticket* is
//! the waiter's position in the queues of its keys.
//!
//! | State | Event | Next step |
//! | --- | --- | --- |
//! | Polling | No element is ready yet. | Poll again. |
//! | Polling | An element is ready. | Make an attempt. |
//! | Polling | The timeout expires. | Reply nil. |
//! | Attempting | Another client has taken the element. | Poll again. |
//! | Attempting | The command returns an element or an error. | Send that reply. |
//!
//! `WAIT` and `WAITAOF` stay in the state Polling. Their polls
//! [count replicas](model::request::replicas), and their timeout replies with the last count.
//!
//! The simulator checks these invariants:
//!
//! - An attempt ends only with its reply, because a timeout could drop an element that was already
//!   popped.
//! - No attempt starts or is resent after [`Waiter::handle_close`].
//! - If the outcome of an attempt is unknown, its elements are requeued and the waiter continues.
//! - A failover is not an error. The waiter simply polls again.
//! - If a waiter's timeout expires during an outage, the waiter *lapses* and takes no element. Some
//!   clients have abandoned the call by then but keep their connection open.
//! - A waiter keeps the ticket from its receipt, regardless of which node retries its poll.

use std::sync::Arc;
use std::time::Duration;

use model::limits::MAX_FAILOVER_TIME;
use model::request::poll::{KeysPoll, KeysReply, Poll, PollKind, PollReply, QueueTicket};
use model::request::replicas::ReplicaWait;
use model::request::waiter::BlockingCommand;
use model::response::Refusal;
use model::transaction::Reply;
use protocol::Replies;
use protocol::resp::Popped;

use super::acks::{Acks, Unacked};
use super::poller::{Call, Outcome, Poller};
use super::watch::encode;
use crate::batch::FinishedBatch;

/// The leader normally replies at the timeout. If its reply is this much later, the waiter times
/// out by itself.
const OVERDUE_AFTER: Duration = Duration::from_millis(50);

/// A client is assumed to accept a reply this long after its command's timeout. Valkey GLIDE waits
/// twice as long.
const GRACE: Duration = Duration::from_millis(250);

/// How long a waiter that must end still waits for its ticket, counted from its first poll. It
/// needs the ticket to leave the leader's queue. If it stayed in the queue, the next element would
/// be offered to it first, which would delay the other waiters.
const TICKET_TIMEOUT: Duration = Duration::from_millis(500);

/// The refusals that a failover may cause, or that lead to one. Nothing was executed.
const TRANSIENT: [Refusal; 6] = [
    Refusal::NoLeader,
    Refusal::Busy,
    Refusal::ShuttingDown,
    Refusal::DiskFull,
    Refusal::NotLogged,
    Refusal::DataDiffer,
];

const UNBLOCKED: Reply = Reply::static_error("UNBLOCKED client unblocked via CLIENT UNBLOCK");

/// The reply to a lapsed command that is not the first of its pipeline. It is a plain `ERR`,
/// because `LOADING` or a closed connection might make the client resend the whole pipeline,
/// including commands that have already run.
const LAPSED: Reply = Reply::static_error("ERR the timeout has passed while there was no leader");

/// The reply to a command that `CLIENT UNBLOCK` ends.
pub(crate) fn unblocked(as_error: bool) -> Reply {
    if as_error { UNBLOCKED } else { Reply::NilArray }
}

/// The next action that a [`Waiter`] needs from its caller.
#[derive(Debug)]
pub enum WaiterStep {
    /// Give this call to the service, and poll again.
    Call(Call),
    /// Poll again when a reply arrives, or at this time at the latest.
    Wait(Option<Duration>),
    /// The command has ended, with this reply. After a close, there may be no reply.
    Done(Option<Replies>),
}

#[derive(Debug)]
enum WaiterState {
    Polling,
    /// The next step is an attempt.
    Ready,
    Attempting,
    Done(Option<Replies>),
}

/// The state machine of one blocking command. Times count from any fixed moment.
#[derive(Debug)]
pub struct Waiter {
    command: BlockingCommand,
    /// Set if the command waits for replicas instead of elements.
    replicas: Option<ReplicaWait>,
    state: WaiterState,
    poller: Poller,
    ticket: Option<QueueTicket>,
    /// Whether the waiter still has to tell the leader that it leaves the queue. Until then, the
    /// leader may hold a poll or reserve an element for its ticket.
    must_leave: bool,
    /// Whether the leader gives up the ticket by itself when the waiter's pop arrives.
    pop_leaves: bool,
    /// Set while a first poll has neither a receipt nor an answer: see [`TICKET_TIMEOUT`].
    ticket_due_at: Option<Duration>,
    /// Whether the command's keys were empty at some moment, so that nil is a linearizable reply.
    /// For a command that waits for replicas, whether they have been counted.
    was_empty: bool,
    has_waited: bool,
    began: Duration,
    reply_timeout: Duration,
    /// When the waiter last heard from a leader, or when it started if it has not.
    last_contact_at: Duration,
    /// Whether the cluster is known to have had no leader for longer than a failover takes.
    is_in_outage: bool,
    /// Set if the command lapsed before the waiter started. Holds the reply to send unless the keys
    /// are found empty.
    lapsed: Option<Replies>,
    /// How long to wait for a leader during an outage. This applies only until the waiter has found
    /// its keys empty. After that, it can reply nil without a leader.
    max_pause: Option<Duration>,
    /// The forwarder, which sends requests on to the leader, retries the current call as long as
    /// this `Arc` lives.
    interest: Option<Arc<()>>,
    /// Set once the waiter must end. Holds the reply, if any, to send unless the current attempt
    /// gets an element.
    interrupted: Option<Option<Replies>>,
    /// Set if the attempts get delivery tags.
    acks: Option<Acks>,
    /// The delivery tag of the next attempt, once a poll has announced it.
    next_tag: Option<u64>,
    /// The pending ack of the current attempt, or of its reply.
    unacked: Option<Unacked>,
}

impl Waiter {
    /// Creates a waiter for `command`. If `is_eager`, it starts with an attempt instead of a poll,
    /// which saves a round trip if there is an element and costs one otherwise.
    pub fn new(
        now: Duration,
        command: BlockingCommand,
        is_eager: bool,
        reply_timeout: Duration,
    ) -> Self {
        let replicas = ReplicaWait::of(&command);
        let has_keys = replicas.is_none();
        Waiter {
            command,
            replicas,
            state: if is_eager && has_keys { WaiterState::Ready } else { WaiterState::Polling },
            poller: Poller::new(now, has_keys.then_some(PollKind::Keys)),
            ticket: None,
            must_leave: false,
            pop_leaves: false,
            ticket_due_at: None,
            was_empty: false,
            has_waited: false,
            began: now,
            last_contact_at: now,
            is_in_outage: false,
            lapsed: None,
            reply_timeout,
            max_pause: None,
            interest: None,
            interrupted: None,
            acks: None,
            next_tag: None,
            unacked: None,
        }
    }

    /// Makes the waiter wait through an outage of up to `max_pause`.
    #[must_use]
    pub fn with_max_pause(self, max_pause: Option<Duration>) -> Self {
        Waiter { max_pause, ..self }
    }

    /// Makes the waiter settle its pops through `acks`. The cluster keeps the popped elements until
    /// they are acked or requeued.
    #[must_use]
    pub fn with_acks(self, acks: &Acks) -> Self {
        Waiter { acks: self.command.transaction.needs().entry.then(|| acks.clone()), ..self }
    }

    /// Tells the waiter whether its port already knows of an outage. If so, the waiter does not
    /// allow extra time for a failover before it lapses.
    pub(crate) fn in_outage(self, is_in_outage: bool) -> Self {
        Waiter { is_in_outage, ..self }
    }

    /// Deducts from the timeout the `delay` that an outage has caused the command. `is_first` is
    /// true if the command is the first of its pipeline.
    pub(crate) fn delayed(mut self, delay: Duration, is_first: bool) -> Self {
        if self.command.transaction.needs().entry
            && delay >= self.command.timeout.saturating_add(GRACE)
        {
            self.lapsed =
                Some(self.encode(&if is_first { Err(Refusal::NoLeader) } else { Ok(LAPSED) }));
            self.state = WaiterState::Polling;
        }
        self.command.timeout = self.command.timeout.saturating_sub(delay);
        self
    }

    /// Takes the pending ack that must travel with the reply. Call this once the waiter is
    /// [done](WaiterStep::Done).
    pub fn take_unacked(&mut self) -> Option<Unacked> {
        self.unacked.take()
    }

    /// Returns whether the waiter's attempts can be undone.
    fn can_requeue(&self) -> bool {
        self.acks.is_some() && self.command.needs_ack()
    }

    /// Returns whether nothing is lost if the client never reads the reply.
    pub(crate) fn may_go_unread(&self) -> bool {
        self.can_requeue() || self.replicas.is_some()
    }

    /// Returns whether the waiter started during an outage and has not heard from a leader since,
    /// or has lapsed during an outage.
    pub(crate) fn is_in_outage(&self) -> bool {
        self.is_in_outage
    }

    /// Returns when the command started.
    pub(crate) fn began(&self) -> Duration {
        self.began
    }

    pub(crate) fn command(&self) -> &BlockingCommand {
        &self.command
    }

    /// Returns the command with its timeout reduced to the remaining time.
    pub(crate) fn remaining_command(&self, now: Duration) -> BlockingCommand {
        let mut rest = self.command.clone();
        rest.timeout = self.deadline().saturating_sub(now);
        rest
    }

    /// Returns whether the command failed to get an element immediately.
    pub fn has_waited(&self) -> bool {
        self.has_waited
    }

    /// Returns whether the waiter is waiting in the queues of its keys, or for replicas.
    pub fn is_queued(&self) -> bool {
        self.has_waited && (self.ticket.is_some() || self.replicas.is_some())
    }

    /// Returns whether the waiter has stopped waiting for an element.
    pub fn is_ending(&self) -> bool {
        self.interrupted.is_some() || matches!(self.state, WaiterState::Done(_))
    }

    /// Returns whether the command is running or has run, and so may have a reply that must not be
    /// lost.
    pub fn has_run(&self) -> bool {
        matches!(self.state, WaiterState::Attempting | WaiterState::Done(Some(_)))
    }

    /// Advances the waiter as far as possible. Each call, and the reply, is returned only once.
    pub fn poll(&mut self, now: Duration) -> WaiterStep {
        // A waiter that must end first waits for its ticket, which it needs to leave the queue.
        if self.interrupted.is_some() && self.ticket_due_at.is_some_and(|at| now < at) {
            return WaiterStep::Wait(self.ticket_due_at);
        }

        // Apply an interruption or the timeout, unless an attempt may have taken an element. Nil is
        // a correct reply only if the keys were seen empty, so otherwise make one attempt.
        if !self.has_run() {
            if let Some(reply) = self.interrupted.take() {
                self.state = WaiterState::Done(reply);
            } else if self.times_out_at().is_some_and(|at| now >= at) {
                self.state = if self.was_empty { self.timed_out() } else { WaiterState::Ready };
            }
        }

        // A lapsed command must not take an element.
        if matches!(self.state, WaiterState::Ready) && self.lapsed.is_some() {
            self.state = if self.was_empty {
                self.timed_out()
            } else {
                WaiterState::Done(self.lapsed.take())
            };
        }

        // Give up the ticket once it is no longer needed.
        let leaves = match self.state {
            // The request to leave the queue is sent after the attempt, so it reaches the leader
            // after the element has been taken.
            WaiterState::Attempting => !self.pop_leaves,
            WaiterState::Done(_) => true,
            WaiterState::Polling | WaiterState::Ready => false,
        };
        if let Some(ticket) = self.ticket.filter(|_| leaves)
            && std::mem::take(&mut self.must_leave)
        {
            let poll = KeysPoll::leaving(&self.command, ticket);
            return WaiterStep::Call(Call::new(Poll::Keys(poll)));
        }

        // Send the next poll or attempt, if one is due.
        let mut call = match &mut self.state {
            WaiterState::Polling
                if let Some(replicas) =
                    self.replicas.as_ref().filter(|_| self.poller.is_due(now)) =>
            {
                self.poller.send(replicas.request(&self.command))
            }
            WaiterState::Polling if self.poller.is_due(now) => {
                self.must_leave = self.ticket.is_some();
                self.pop_leaves = false;
                self.ticket_due_at = self.ticket.is_none().then(|| now + TICKET_TIMEOUT);
                let wait = self.deadline().saturating_sub(now);
                let mut poll = KeysPoll::waiting(&self.command, self.ticket, wait);
                poll.tag = self.take_tag();
                self.next_tag = Some(poll.tag);
                self.poller.send(Poll::Keys(poll))
            }
            WaiterState::Polling => {
                return WaiterStep::Wait(self.poller.due_at().or(self.times_out_at()));
            }
            WaiterState::Ready => {
                self.state = WaiterState::Attempting;
                let mut pop = self.command.transaction.clone();
                pop.delivery_tag = self.take_tag();
                let acks = self.acks.as_ref().filter(|_| self.can_requeue());
                self.unacked = acks.map(|acks| acks.begin(pop.delivery_tag));
                self.poller.send(pop)
            }
            WaiterState::Attempting => return WaiterStep::Wait(None),
            WaiterState::Done(reply) => return WaiterStep::Done(reply.take()),
        };
        call.interest = Some(Arc::downgrade(self.interest.insert(Arc::new(()))));
        call.lapses_after = self.lapses_at().map(|at| at.saturating_sub(now));
        WaiterStep::Call(call)
    }

    /// Handles the reply to the last call that [wants one](Call::wants_reply).
    pub fn handle_reply(&mut self, now: Duration, finished: FinishedBatch) {
        self.ticket_due_at = None;
        self.state = match self.state {
            WaiterState::Attempting if finished.is_given_back() => {
                self.handle_attempt_outcome(now, Popped::Refused(Refusal::NoLeader))
            }
            WaiterState::Attempting if finished.complete => {
                self.handle_attempt_outcome(now, Popped::of(finished.out))
            }
            WaiterState::Attempting if self.command.transaction.needs().entry => {
                self.handle_unknown_outcome(now, self.encode(&Err(Refusal::OutcomeUnknown)))
            }
            WaiterState::Attempting => self.handle_refusal(now, Refusal::NoLeader),
            WaiterState::Polling => self.handle_poll_reply(now, finished),
            WaiterState::Ready | WaiterState::Done(_) => return,
        };
    }

    /// Handles the receipt for the current poll. The poll itself remains parked at the leader.
    pub fn handle_receipt(&mut self, receipt: &KeysReply) {
        self.ticket_due_at = None;
        self.must_leave = true;
        self.update_from_leader(receipt);
    }

    /// Ends the wait because the client has disconnected or may not continue. An attempt that was
    /// already sent still produces its reply.
    pub fn handle_close(&mut self) {
        self.interest = None;
        self.interrupted = Some(None);
    }

    /// Handles `CLIENT UNBLOCK`: the command ends as if it had timed out, or with an error.
    pub fn unblock(&mut self, as_error: bool) {
        self.interrupt(Some(&if as_error { Ok(UNBLOCKED) } else { self.reply_at_timeout() }));
    }

    /// Ends the command with `answer`, or with no reply, unless an attempt in flight gets an
    /// element.
    pub(crate) fn interrupt(&mut self, answer: Option<&Result<Reply, Refusal>>) {
        if self.interrupted.is_none() {
            self.interrupted = Some(answer.map(|answer| self.encode(answer)));
        }
    }

    /// Handles the reply to a poll, and returns the next state.
    fn handle_poll_reply(&mut self, now: Duration, finished: FinishedBatch) -> WaiterState {
        let answer = match self.poller.handle_reply(now, finished) {
            Outcome::Answered(PollReply::Keys(answer)) => answer,
            Outcome::Refused(why) if TRANSIENT.contains(&why) => {
                return self.handle_refusal(now, why);
            }
            Outcome::Replied(reply) if let Some(replicas) = &mut self.replicas => {
                let Some(delay) = replicas.handle_reply(reply) else { return self.timed_out() };
                self.poller.repeat((now + delay).min(self.deadline()));
                self.was_empty = true;
                self.has_waited = true;
                self.is_in_outage = false;
                return WaiterState::Polling;
            }
            // Run the command itself, which produces a clearer error.
            _ if !self.was_empty => return WaiterState::Ready,
            error @ (Outcome::Answered(_) | Outcome::Replied(_) | Outcome::Refused(_)) => {
                return WaiterState::Done(Some(self.encode(&error.into_result())));
            }
        };
        self.last_contact_at = now;
        self.update_from_leader(&answer);
        self.must_leave = answer.is_ready && self.command.transaction.needs().entry;
        self.pop_leaves = answer.is_ready && answer.knows_pop;
        if answer.is_ready { WaiterState::Ready } else { WaiterState::Polling }
    }

    /// Updates the waiter from the leader's receipt or reply to a poll.
    fn update_from_leader(&mut self, answer: &KeysReply) {
        self.is_in_outage = false;
        self.command.set_ids(&answer.ids);
        self.ticket = Some(answer.ticket);
        self.was_empty |= answer.was_empty;
        self.has_waited |= !answer.is_ready;
    }

    fn take_tag(&mut self) -> u64 {
        self.next_tag.take().unwrap_or_else(|| self.acks.as_ref().map_or(0, Acks::next_tag))
    }

    /// Handles the outcome of an attempt, and returns the next state.
    fn handle_attempt_outcome(&mut self, now: Duration, popped: Popped) -> WaiterState {
        let is_empty = matches!(popped, Popped::Nothing | Popped::Refused(_));
        self.unacked.take_if(|_| is_empty).into_iter().for_each(Unacked::forget);
        // Only these outcomes prove that the pop has reached the leader.
        if matches!(popped, Popped::Nothing | Popped::Replied(_)) {
            self.must_leave = false;
            self.is_in_outage = false;
        }
        match popped {
            Popped::Nothing => {
                self.was_empty = true;
                self.has_waited = true;
                self.poller.repeat(now);
                WaiterState::Polling
            }
            Popped::Refused(why) if TRANSIENT.contains(&why) => self.handle_refusal(now, why),
            Popped::Refused(why) => WaiterState::Done(Some(self.encode(&Err(why)))),
            Popped::Unknown(error) => self.handle_unknown_outcome(now, error),
            Popped::Replied(reply) => WaiterState::Done(Some(reply)),
        }
    }

    /// Handles an attempt that may have been executed: undoes it if possible, or else gives the
    /// client `error`.
    fn handle_unknown_outcome(&mut self, now: Duration, error: Replies) -> WaiterState {
        match self.unacked.take() {
            Some(_requeued) => self.handle_refusal(now, Refusal::NoLeader),
            None => WaiterState::Done(Some(error)),
        }
    }

    /// Handles a transient refusal, by polling again or ending the command. The waiter keeps
    /// polling long enough for a failover, even if the command's timeout is shorter. When it gives
    /// up, it replies nil. The exception is a waiter with a `max_pause` that has never found its
    /// keys empty, which replies with the refusal.
    fn handle_refusal(&mut self, now: Duration, why: Refusal) -> WaiterState {
        self.has_waited = true;
        self.poller.back_off(now);
        let max_pause = self.max_pause.filter(|_| !self.was_empty);
        let max_wait = max_pause.filter(|_| why.is_outage()).unwrap_or(self.reply_timeout);
        let lapses_at = self.lapses_at().filter(|_| why.is_outage() && why != Refusal::Busy);
        match max_pause {
            _ if now < lapses_at.unwrap_or(self.deadline().max(self.began + max_wait)) => {
                WaiterState::Polling
            }
            Some(_) => {
                // Once a client has disconnected, its call is refused in this way even if there is
                // a leader. The refusal therefore indicates an outage only while `interest` is set.
                self.is_in_outage |= lapses_at.is_some() && self.interest.is_some();
                WaiterState::Done(Some(self.encode(&Err(why))))
            }
            None => self.timed_out(),
        }
    }

    /// Returns when the waiter lapses if there is still no leader. Returns `None` if it never
    /// lapses, for example because the command removes no elements.
    fn lapses_at(&self) -> Option<Duration> {
        // The minimum time to wait for a leader, counted from the last contact with one.
        let min_wait = match self.max_pause {
            _ if !self.command.transaction.needs().entry => return None,
            _ if self.was_empty && self.can_requeue() => Duration::ZERO,
            Some(_) if self.is_in_outage => Duration::ZERO,
            Some(_) => MAX_FAILOVER_TIME,
            None if self.can_requeue() => self.reply_timeout,
            None => return None,
        };
        Some(self.deadline().checked_add(GRACE)?.max(self.last_contact_at + min_wait))
    }

    /// Returns when the command's timeout expires.
    fn deadline(&self) -> Duration {
        self.began.saturating_add(self.command.timeout)
    }

    /// Returns when the waiter stops polling. It never stops before it has checked its keys.
    fn times_out_at(&self) -> Option<Duration> {
        match (&self.state, self.poller.due_at()) {
            _ if !self.was_empty && self.ticket.is_none() => None,
            (WaiterState::Polling, Some(until)) => Some(self.deadline().max(until)),
            (WaiterState::Polling, None) => self.deadline().checked_add(OVERDUE_AFTER),
            (WaiterState::Ready | WaiterState::Attempting | WaiterState::Done(_), _) => None,
        }
    }

    fn timed_out(&self) -> WaiterState {
        WaiterState::Done(Some(self.encode(&self.reply_at_timeout())))
    }

    fn reply_at_timeout(&self) -> Result<Reply, Refusal> {
        match &self.replicas {
            Some(replicas) => replicas.reply().ok_or(Refusal::NoLeader),
            None => Ok(Reply::NilArray),
        }
    }

    fn encode(&self, answer: &Result<Reply, Refusal>) -> Replies {
        encode(&self.command.transaction, answer)
    }
}

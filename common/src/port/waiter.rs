//! One blocking command, from its arrival to its reply, without a socket or a clock.
//! [`model::request::waiter`] has the messages.
//!
//! ```text
//!            +-- not yet --+       +------- nil: another client was faster ----+
//!            v             |       v                                           |
//! begins --> poll ---------+---> poll -- ready --> attempt: the command runs --+--> its reply
//!                                  +-- the time is up --> nil
//! ```
//!
//! Invariants, which the simulator checks:
//!
//! - Only its reply ends an attempt. A timeout could drop an element that is already popped.
//! - No attempt begins after [`Waiter::handle_close`], and none is sent again.
//! - The lack of a leader is no error: the waiter asks again.

use std::sync::{Arc, Weak};
use std::time::Duration;

use bytes::BytesMut;
use model::request::Request;
use model::request::poll::{Answer, KeysPoll, PollKind, QueueTicket};
use model::request::waiter::Blocking;
use model::response::refusal::Refusal;
use model::transaction::{Reply, Transaction};

use super::batch::{Batch, Finish, Finished};
use super::watch::encode;
use crate::protocol::{Replies, memcached};

/// The leader keeps the timeout. If its answer is this late, the waiter does without.
const OVERDUE_AFTER: Duration = Duration::from_millis(50);

/// The pause after a refusal.
const RETRY_AFTER: Duration = Duration::from_millis(50);

/// The refusals that a failover may cause, or that lead to one. Nothing was executed.
const TRANSIENT: [Refusal; 6] = [
    Refusal::NoLeader,
    Refusal::Busy,
    Refusal::ShuttingDown,
    Refusal::DiskFull,
    Refusal::NotLogged,
    Refusal::DataDiffer,
];

/// Neither nil nor a refusal is longer.
const SHORT_REPLY_BYTES: usize = 64;

const UNBLOCKED: Reply = Reply::fixed_error("UNBLOCKED client unblocked via CLIENT UNBLOCK");

/// The reply to a command that `CLIENT UNBLOCK` ends.
pub(super) fn unblocked(as_error: bool) -> Reply {
    if as_error { UNBLOCKED } else { Reply::NilArray }
}

/// What a [`Waiter`] needs next.
#[derive(Debug)]
pub enum WaiterStep {
    /// Give this to the service, and poll again.
    Call(Call),
    /// Poll again after an answer, and at this time at the latest.
    Wait(Option<Duration>),
    /// It has ended, with this reply. After a close, there may be none.
    Done(Option<Replies>),
}

/// A request of a waiter.
#[derive(Debug)]
pub struct Call {
    transaction: Transaction,
    interest: Option<Weak<()>>,
    answer_within: Duration,
}

impl Call {
    /// Whether its answer goes to [`Waiter::handle_answer`]. Those to earlier calls then do not.
    pub fn is_heard(&self) -> bool {
        self.interest.is_some()
    }

    /// Its batch, which returns to `origin`.
    pub fn into_batch(self, origin: Arc<dyn Finish>) -> Batch {
        // A pop shares the bytes that its connection holds. If they counted, the large batches of
        // other clients could leave it no room to wait for the next leader.
        let bytes = if self.transaction.needs().entry { 0 } else { self.transaction.body().len() };
        let requests = vec![Request::Transaction(self.transaction)];
        let mut batch = Batch::new(requests, BytesMut::new(), bytes, origin);
        batch.interest = self.interest;
        batch.within(self.answer_within)
    }
}

#[derive(Debug)]
enum State {
    /// It polls at this time.
    Pausing(Duration),
    Polling,
    /// It makes an attempt next.
    Ready,
    Attempting,
    Done(Option<Replies>),
}

/// See the top of this file. Times count from any fixed moment.
#[derive(Debug)]
pub struct Waiter {
    command: Blocking,
    state: State,
    ticket: Option<QueueTicket>,
    /// The leader may keep a poll or an element for this ticket.
    is_known: bool,
    /// Its keys were empty at some moment, so nil is a linearizable reply.
    was_empty: bool,
    has_waited: bool,
    began: Duration,
    answer_within: Duration,
    /// While this lives, forwarders repeat the current call.
    interest: Option<Arc<()>>,
    /// It ends with this reply, or with none, unless the current attempt gets an element.
    interrupted: Option<Option<Replies>>,
}

impl Waiter {
    /// A waiter for this command. One that `is_eager` begins with an attempt, which saves a round
    /// trip if there is an element, and costs an entry of the log if not.
    pub fn new(now: Duration, command: Blocking, is_eager: bool, answer_within: Duration) -> Self {
        Waiter {
            command,
            state: if is_eager { State::Ready } else { State::Pausing(now) },
            ticket: None,
            is_known: false,
            was_empty: false,
            has_waited: false,
            began: now,
            answer_within,
            interest: None,
            interrupted: None,
        }
    }

    /// Its command, with the time that is left.
    pub(super) fn rest(&self, now: Duration) -> Blocking {
        let mut rest = self.command.clone();
        rest.timeout = self.deadline().saturating_sub(now);
        rest
    }

    /// Whether there was no element for it at first.
    pub fn has_waited(&self) -> bool {
        self.has_waited
    }

    /// Whether it has a place in the queues of its keys, and has to wait there.
    pub fn is_queued(&self) -> bool {
        self.has_waited && self.ticket.is_some()
    }

    /// Whether its command runs, or has run, so that it may have a reply that must not be lost.
    pub fn has_run(&self) -> bool {
        matches!(self.state, State::Attempting | State::Done(Some(_)))
    }

    /// Goes on as far as possible. It returns each call, and its reply, only once.
    pub fn poll(&mut self, now: Duration) -> WaiterStep {
        if !self.has_run() {
            if let Some(reply) = self.interrupted.take() {
                self.state = State::Done(reply);
            } else if self.times_out_at().is_some_and(|at| now >= at) {
                self.state = if self.was_empty { self.timed_out() } else { State::Ready };
            }
        }
        // Behind an attempt, this reaches the leader when the element is taken.
        if let (State::Attempting | State::Done(_), Some(ticket)) = (&self.state, self.ticket)
            && std::mem::take(&mut self.is_known)
        {
            return self.call(KeysPoll::leaving(&self.command, ticket), None);
        }
        match &mut self.state {
            State::Pausing(until) if now < *until => WaiterStep::Wait(Some(*until)),
            State::Pausing(_) => {
                self.is_known = self.ticket.is_some();
                // The first poll returns at once, so that the ticket outlasts its leader.
                let wait = self.ticket.map_or(Duration::ZERO, |_| self.deadline() - now);
                self.ask(State::Polling, KeysPoll::waiting(&self.command, self.ticket, wait))
            }
            State::Ready => self.ask(State::Attempting, self.command.transaction.clone()),
            State::Polling | State::Attempting => WaiterStep::Wait(self.times_out_at()),
            State::Done(reply) => WaiterStep::Done(reply.take()),
        }
    }

    /// Takes the answer to the last call that [is heard](Call::is_heard).
    pub fn handle_answer(&mut self, now: Duration, finished: Finished) {
        let Finished { out, complete, .. } = finished;
        self.state = match self.state {
            State::Attempting if complete => self.attempted(now, out),
            State::Attempting if self.command.transaction.needs().entry => {
                State::Done(Some(self.encode(&Err(Refusal::OutcomeUnknown))))
            }
            State::Polling if complete => self.polled(now, out),
            State::Attempting | State::Polling => self.refused(now),
            State::Pausing(_) | State::Ready | State::Done(_) => return,
        };
    }

    /// The client has left, or may not go on. It still gets the reply of an attempt that was sent.
    pub fn handle_close(&mut self) {
        self.interest = None;
        self.interrupted = Some(None);
    }

    /// `CLIENT UNBLOCK`: it ends as if its time were up, or with an error.
    pub fn unblock(&mut self, as_error: bool) {
        self.interrupt(Some(&Ok(unblocked(as_error))));
    }

    /// It ends with this answer, or with none, unless an attempt under way gets an element.
    pub(super) fn interrupt(&mut self, answer: Option<&Result<Reply, Refusal>>) {
        if self.interrupted.is_none() {
            self.interrupted = Some(answer.map(|answer| self.encode(answer)));
        }
    }

    fn polled(&mut self, now: Duration, out: Replies) -> State {
        let answer = memcached::result_of_transaction(&out.into_text());
        let Some(Answer::Keys(turn)) =
            answer.as_ref().ok().and_then(|it| Answer::of(PollKind::Keys, it))
        else {
            return match answer {
                Err(why) if TRANSIENT.contains(&why) => self.refused(now),
                // The command itself gets a clearer error, as from a server of an earlier release.
                _ if !self.was_empty => State::Ready,
                error => State::Done(Some(self.encode(&error))),
            };
        };
        self.command.set_ids(&turn.ids);
        self.ticket = Some(turn.ticket);
        self.is_known = turn.is_ready && self.command.transaction.needs().entry;
        self.was_empty |= turn.was_empty;
        self.has_waited |= !turn.is_ready;
        if turn.is_ready { State::Ready } else { State::Pausing(now) }
    }

    fn attempted(&mut self, now: Duration, out: Replies) -> State {
        if out.len() > SHORT_REPLY_BYTES {
            return State::Done(Some(out));
        }
        let text = out.into_text();
        let is_refusal = |why: &Refusal| self.encode(&Err(*why)).into_text() == text;
        match &text[..] {
            b"*-1\r\n" | b"$-1\r\n" | b"_\r\n" => {
                self.was_empty = true;
                self.has_waited = true;
                State::Pausing(now)
            }
            [b'-', ..] if TRANSIENT.iter().any(is_refusal) => self.refused(now),
            _ => State::Done(Some(text.into())),
        }
    }

    /// However short its timeout is, it waits for a leader as long as any request.
    fn refused(&mut self, now: Duration) -> State {
        self.has_waited = true;
        match now >= self.deadline().max(self.began + self.answer_within) {
            true => self.timed_out(),
            false => State::Pausing(now + RETRY_AFTER),
        }
    }

    fn deadline(&self) -> Duration {
        self.began.saturating_add(self.command.timeout)
    }

    /// When it stops polling. It never does so before it has looked at its keys.
    fn times_out_at(&self) -> Option<Duration> {
        match self.state {
            _ if !self.was_empty && self.ticket.is_none() => None,
            State::Pausing(until) => Some(self.deadline().max(until)),
            State::Polling => self.deadline().checked_add(OVERDUE_AFTER),
            State::Ready | State::Attempting | State::Done(_) => None,
        }
    }

    fn timed_out(&self) -> State {
        State::Done(Some(self.encode(&Ok(Reply::NilArray))))
    }

    fn ask(&mut self, state: State, transaction: Transaction) -> WaiterStep {
        self.state = state;
        let interest = Arc::downgrade(self.interest.insert(Arc::new(())));
        self.call(transaction, Some(interest))
    }

    fn call(&self, transaction: Transaction, interest: Option<Weak<()>>) -> WaiterStep {
        WaiterStep::Call(Call { transaction, interest, answer_within: self.answer_within })
    }

    fn encode(&self, answer: &Result<Reply, Refusal>) -> Replies {
        encode(&self.command.transaction, answer)
    }
}

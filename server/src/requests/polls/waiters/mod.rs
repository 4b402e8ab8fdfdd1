//! The leader tells the connections of blocking commands when it is their turn.
//! `model::request::waiter` has the messages, and `queues.rs` the order.
//!
//! A waiter that pops is woken by the lookahead, as soon as the push is proposed. Its pop follows that
//! push in the log, so it cannot get an element that is never committed. A waiter that only reads is
//! woken when the entry is applied.
//!
//! Nothing here is replicated. A leader that steps down gives all polls back, and their forwarders
//! send them to the next one.

mod queues;
mod session;
mod shared_sync;

use common::cluster::forward::Ended;
use model::commands::Demand;
use model::limits::MAX_ITEM_BYTES;
use model::request::Request;
use model::request::poll::{Answer, KeysAnswer, KeysPoll, Poll, QueueTicket, WaiterStage};
use model::response::refusal::Refusal;
use model::transaction::{Budget, Draft, Facts, Reply, Scope, Transaction};
use model::version::COLLECTIONS;
use raft::{Index, Term, Time};
use state::command::Action;
use state::keystore::{Keystore, Lookahead, View};

use crate::requests::job::Job;
use crate::requests::{Driver, Node, Now};
use queues::{Queues, Waiter};
use shared_sync::SharedSync;

/// The waiters at this server.
#[derive(Default)]
pub(crate) struct Waiters {
    queues: Queues,
    shared_sync: SharedSync,
    /// The number of the last ticket.
    issued: u64,
    /// The last entry by which this server has opened a session for itself.
    opening: (Term, Index),
}

impl Waiters {
    /// Whether the core's output waits for a pop: see `shared_sync.rs`.
    #[inline]
    pub(crate) fn hold_output(&mut self, now: Now, node: &Node) -> bool {
        self.shared_sync.holds(now.mono_us, node, self.queues.has_claims())
    }

    /// When that ends at the latest.
    #[inline]
    pub(crate) fn held_until(&self) -> Option<Time> {
        self.shared_sync.held_until
    }

    /// Notes an entry that was proposed or applied.
    #[inline]
    pub(crate) fn note(&mut self, action: &Action<'_>) {
        match action {
            _ if self.queues.is_empty() => {}
            Action::Effects(effects) if effects.flushes == 0 => {
                effects.iter().for_each(|effect| self.queues.note_key(effect.db, effect.key));
            }
            Action::Effects(_) => self.queues.note_all(),
            Action::Part(part) if part.is_last => self.queues.note_all(),
            // No other entry adds an element.
            _ => {}
        }
    }
}

impl Job {
    /// Its request, if that is the poll of a waiter.
    #[inline]
    pub(crate) fn waiter_poll(&self) -> Option<&Transaction> {
        let [Request::Transaction(only)] = &self.batch.requests[..] else { return None };
        WaiterStage::of(only).map(|_| only)
    }
}

impl Driver {
    /// Routes the poll of a waiter. Only its first one needs a read index.
    pub(crate) fn route_waiter(&mut self, now: Now, job: Box<Job>) {
        let may_overtake = job.forwarded.is_none() && !self.forwarding.parked.is_empty();
        let stage = job.waiter_poll().and_then(WaiterStage::of);
        if may_overtake && stage == Some(WaiterStage::Leaves) {
            return self.ended(now, job, Ended::NotExecuted);
        }
        let is_first = stage == Some(WaiterStage::Joins);
        match self.node.leader() {
            Some(leader) if !self.node.is_leader() => self.hand_on(now, leader, job),
            Some(_) if is_first => self.reads.push(job),
            Some(_) | None => self.take_waiter(now, job),
        }
    }

    /// Takes the poll of a waiter, with its read index applied if it needs one.
    pub(crate) fn take_waiter(&mut self, now: Now, job: Box<Job>) {
        let is_serving = self.node.is_leader() && !self.obstacles.stopping;
        let poll = match job.waiter_poll().filter(|_| is_serving).and_then(Poll::of) {
            None | Some(Ok(Poll::Events(_) | Poll::Messages(_))) => {
                return self.ended(now, job, Ended::NotExecuted);
            }
            Some(Err(error)) => return job.finish_with(&error),
            Some(Ok(Poll::Keys(poll))) => poll,
        };
        let KeysPoll { ticket, wait, db, demand } = poll;
        ticket.into_iter().for_each(|ticket| self.waiters.queues.remove(ticket));
        let Some(mut demand) = demand else { return job.finish_with(&Reply::OK) };
        let turn = match ticket {
            Some(ticket) => KeysAnswer { ticket, ..KeysAnswer::default() },
            None => self.first_turn(db, &mut demand),
        };
        if turn.is_ready || turn.was_empty {
            job.finish_with(&Answer::Keys(turn).into_reply());
        } else if self.waiters.queues.is_full() {
            job.give_up(Refusal::Busy);
        } else {
            let until = now.mono_us + wait.as_micros() as Time;
            self.waiters.queues.insert(Waiter { job, db, demand, turn, until });
        }
    }

    /// Issues a ticket, and reads the keys of a new waiter.
    fn first_turn(&mut self, db: u8, demand: &mut Demand) -> KeysAnswer {
        self.waiters.issued += 1;
        let ticket = QueueTicket { term: self.node.term(), number: self.waiters.issued };
        let is_refused = self.version() < COLLECTIONS;
        read(&self.keystore, None, db, |draft| KeysAnswer {
            ticket,
            ids: demand.resolve_ids(draft),
            is_ready: is_refused || demand.must_run(draft),
            was_empty: demand.wants.iter().all(|(key, want)| want.supply(draft, key) == 0),
        })
    }

    /// Answers the polls whose turn or time has come.
    #[inline]
    pub(crate) fn serve_waiters(&mut self, now: Now) {
        if !self.waiters.queues.is_empty() {
            self.serve_queues(now);
        }
    }

    fn serve_queues(&mut self, now: Now) {
        if !self.node.is_leader() {
            return self.give_back_waiters(now);
        }
        if self.may_wake() {
            let looks_ahead = self.look_ahead();
            let Driver { waiters, keystore, transactions, .. } = self;
            waiters.queues.wake(now.mono_us, |db, key, want| {
                let lookahead = (looks_ahead && want.takes()).then_some(&transactions.lookahead);
                read(keystore, lookahead, db, |draft| want.supply(draft, key))
            });
        }
        self.waiters.queues.expire(now.mono_us);
    }

    /// While pops are held up, one element would wake one waiter after the other.
    fn may_wake(&self) -> bool {
        self.waiters.queues.has_changes()
            && !self.holds_writes()
            && !self.opens_session()
            && !self.keystore.is_half_applied()
    }

    /// When there is something to do for a waiter, apart from new entries.
    #[inline]
    pub(crate) fn next_for_waiters(&self) -> Option<Time> {
        self.waiters.queues.next_time().map(|at| if self.may_wake() { 0 } else { at })
    }

    /// Gives all polls back to their senders, which ask again.
    pub(crate) fn give_back_waiters(&mut self, now: Now) {
        let kept = std::mem::take(&mut self.waiters.queues).into_jobs();
        let sent = self.forwarding.sent.take_if(|_, job| job.waiter_poll().is_some());
        for job in kept.chain(sent.into_iter().map(|(_, job)| job)) {
            self.ended(now, job, Ended::NotExecuted);
        }
    }
}

/// Reads items of this database. The rights to them are checked with the poll.
fn read<T>(
    keystore: &Keystore,
    lookahead: Option<&Lookahead>,
    db: u8,
    read: impl FnOnce(&mut Draft<'_>) -> T,
) -> T {
    let view = View { keystore, lookahead, now: keystore.present(), facts: &Facts::default };
    let scope = Scope::default();
    let mut draft = Draft::new(&view, &scope, MAX_ITEM_BYTES, Budget::TURN);
    draft.select(db);
    read(&mut draft)
}

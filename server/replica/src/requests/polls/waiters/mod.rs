//! The leader tells the connections of blocking commands when it is their turn.
//! `model::request::waiter` has the messages, and `queues.rs` the order.
//!
//! A waiter that pops is woken by the lookahead, as soon as the push is proposed. Its pop follows that
//! push in the log, so it cannot get an element that is never committed. A waiter that only reads is
//! woken when the entry is applied.

mod groups;
mod queues;
mod shared_sync;

use cluster::forward::Ended;
use model::commands::Demand;
use model::limits::MAX_ITEM_BYTES;
use model::request::poll::{Answer, KeysAnswer, KeysPoll, QueueTicket, WaiterStage};
use model::response::refusal::Refusal;
use model::transaction::{Budget, Draft, Scope};
use model::version::{COLLECTIONS, RECEIPTS};
use raft::Time;
use state::command::Action;
use state::keystore::Lookahead;

use crate::requests::forwarding::Forwarding;
use crate::requests::job::Job;
use crate::requests::local::{LocalState, Node, Now};
use crate::requests::transactions::{Executor, view_of};
use groups::Wanted;
use queues::{Queues, Terms};
use shared_sync::SharedSync;

/// The waiters at this server.
#[derive(Default)]
pub(crate) struct Waiters {
    queues: Queues,
    shared_sync: SharedSync,
    /// The number of the last ticket.
    issued: u64,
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

    /// Marks the keys of an entry as ready, when it is proposed and again when it is applied.
    #[inline]
    pub(crate) fn signal_keys(&mut self, action: &Action<'_>) {
        match action {
            _ if !self.queues.table.has_parked() => {}
            Action::Effects(effects) if !effects.change_databases() => {
                for effect in effects.iter() {
                    self.queues.signal_key_as_ready(effect.db, effect.key);
                }
            }
            Action::Effects(_) => self.queues.signal_all_as_ready(),
            Action::Part(part) if part.is_last => self.queues.signal_all_as_ready(),
            // No other entry adds an element.
            _ => {}
        }
    }

    /// Ends the claim of a waiter if this batch is its pop.
    #[inline]
    pub(crate) fn note_write(&mut self, job: &Job) {
        if self.queues.has_claims()
            && let Some(pop) = job.only_transaction().filter(|it| it.delivery_tag != 0)
        {
            self.queues.end_claims_of(pop.delivery_tag);
        }
    }

    /// Takes a poll, which replaces the last poll or the claim of its ticket.
    pub(crate) fn add(
        &mut self,
        now: Now,
        local: &LocalState,
        job: Box<Job>,
        poll: KeysPoll,
        deadline: Time,
    ) {
        let KeysPoll { ticket, db, demand, stay, tag, .. } = poll;
        ticket.into_iter().for_each(|ticket| self.queues.remove(ticket));
        let Some(mut demand) = demand else { return job.finish_with(&Answer::Left.into_reply()) };
        let mut answer = match ticket {
            Some(ticket) => KeysAnswer { ticket, ..KeysAnswer::default() },
            None => self.first_answer(local, db, &mut demand),
        };
        // A server of an earlier release may stand in between. It passes on neither receipts nor tags.
        let has_receipts = local.version() >= RECEIPTS;
        answer.knows_pop = has_receipts && tag != 0;
        let stays_until =
            (has_receipts && !stay.is_zero()).then(|| now.mono_us + stay.as_micros() as Time);
        if answer.is_ready || (answer.was_empty && stays_until.is_none()) {
            return job.finish_with(&Answer::Keys(answer).into_reply());
        }
        let wanted = Wanted::new(db, demand.wants);
        if self.queues.has_room(&job, &wanted) {
            let terms = Terms { count: demand.count, tag, stays_until, answer };
            return self.queues.block_for_keys(job, wanted, terms, (now.mono_us, deadline));
        }
        // Without a place in the queues, it still gets the elements that are there when it asks.
        let is_ready = read(local, None, db, |draft| {
            wanted.wants.iter().any(|(key, want)| want.supply(draft, key) > 0)
        });
        match is_ready || answer.was_empty {
            true => job.finish_with(&Answer::Keys(KeysAnswer { is_ready, ..answer }).into_reply()),
            false => job.give_up(Refusal::Busy),
        }
    }

    /// Issues a ticket, and reads the keys of a new waiter.
    fn first_answer(&mut self, local: &LocalState, db: u8, demand: &mut Demand) -> KeysAnswer {
        self.issued += 1;
        let ticket = QueueTicket { term: local.node.term(), number: self.issued };
        let is_refused = local.version() < COLLECTIONS;
        read(local, None, db, |draft| KeysAnswer {
            ticket,
            ids: demand.resolve_ids(draft),
            is_ready: is_refused || demand.must_run(draft),
            was_empty: demand.wants.iter().all(|(key, want)| want.supply(draft, key) == 0),
            knows_pop: false,
        })
    }

    /// Whether there is neither a poll nor a claim.
    #[inline]
    pub(crate) fn is_empty(&self) -> bool {
        !self.queues.table.has_parked() && !self.queues.has_claims()
    }

    /// Answers the polls whose turn or deadline has come.
    pub(crate) fn serve(
        &mut self,
        now: Now,
        local: &LocalState,
        executor: &mut Executor,
        forwarding: &mut Forwarding,
    ) {
        if !local.node.is_leader() {
            return self.give_back(now, local, forwarding);
        }
        if self.may_wake(local, forwarding) {
            let looks_ahead = executor.look_ahead(local);
            self.queues.serve_ready_keys(now.mono_us, |db, key, want| {
                let lookahead = (looks_ahead && want.takes()).then_some(&executor.lookahead);
                read(local, lookahead, db, |draft| want.supply(draft, key))
            });
        }
        self.queues.expire(now.mono_us);
    }

    /// Nobody is woken while pops are held up: one element would wake one waiter after the other.
    fn may_wake(&self, local: &LocalState, forwarding: &Forwarding) -> bool {
        self.queues.has_ready_keys() && !local.blocks_writes() && !forwarding.opens_session(local)
    }

    #[inline]
    pub(crate) fn next(&self, local: &LocalState, forwarding: &Forwarding) -> Time {
        let Some((at, _)) = self.queues.next_deadline() else { return Time::MAX };
        if self.may_wake(local, forwarding) { 0 } else { at }
    }

    /// Gives back all polls of waiters, also those that this server has forwarded.
    pub(crate) fn give_back(&mut self, now: Now, local: &LocalState, forwarding: &mut Forwarding) {
        let mut jobs = std::mem::take(&mut self.queues).table.into_jobs();
        jobs.append(&mut forwarding.take_sent(|_, job| waiter_stage(job).is_some()));
        forwarding.all_ended(now, local, jobs, Ended::NotExecuted);
    }
}

/// The stage of a batch that is the poll of a waiter.
#[inline]
pub(crate) fn waiter_stage(job: &Job) -> Option<WaiterStage> {
    WaiterStage::of(job.only_transaction()?)
}

/// Reads items of this database. The rights to them are checked with the poll.
fn read<T>(
    local: &LocalState,
    lookahead: Option<&Lookahead>,
    db: u8,
    read: impl FnOnce(&mut Draft<'_>) -> T,
) -> T {
    let view = view_of(local, lookahead, local.keystore.present());
    let scope = Scope::default();
    let mut draft = Draft::new(&view, &scope, MAX_ITEM_BYTES, Budget::TURN);
    draft.select(db);
    read(&mut draft)
}

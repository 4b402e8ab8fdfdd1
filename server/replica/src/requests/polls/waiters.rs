//! Wakes *waiters*, the connections that are blocked in a command such as `BRPOP`. The leader gives
//! each waiter a *ticket* that fixes its place in line, and tells it when its turn has come. The
//! messages are defined in `model::request::waiter`.
//!
//! A waiter that pops is woken as soon as the push is executed, which is before it is committed.
//! Its pop follows that push in the log, so it cannot receive an element that is never committed. A
//! waiter that only reads is woken when the entry is committed, because it may read on a follower.
//!
//! [`Waiters`] is the driver's interface. The rest of the file has three parts, each with its own
//! introduction: the queues of each key (`Queues`), the grouping of waiters that wait for the same
//! keys (`Groups`), and a way for a push and its pop to share one disk sync (`SharedSync`).

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use cluster::forward::AttemptOutcome;
use model::commands::{Demand, Want};
use model::item::Db;
use model::limits::{MAX_ITEM_BYTES, MAX_POLLS, MAX_POLLS_BYTES};
use model::request::poll::{KeysPoll, KeysReply, PollReply, QueueTicket, WaiterStage};
use model::response::Refusal;
use model::transaction::{Budget, Draft, Scope, ServerInfo};
use raft::{Index, Time};
use state::command::Action;
use state::keystore::View;

use crate::requests::forwarding::Forwarding;
use crate::requests::job::{Job, Step};
use crate::requests::local::{LocalState, Node, Now};
use crate::requests::polls::rechecks::Rechecks;
use crate::requests::polls::table::{Parked, Table};

/// The waiters at this server.
#[derive(Default)]
pub(crate) struct Waiters {
    queues: Queues,
    shared_sync: SharedSync,
    /// The number of the last ticket issued.
    issued: u64,
}

impl Waiters {
    /// Returns whether the Raft core's output must be held back until a woken waiter's pop arrives.
    #[inline]
    pub(crate) fn hold_output(&mut self, now: Now, node: &Node) -> bool {
        self.shared_sync.holds(now.mono_us, node, self.queues.has_claims())
    }

    /// Returns the deadline at which held output is released.
    #[inline]
    pub(crate) fn held_until(&self) -> Option<Time> {
        self.shared_sync.held_until
    }

    /// Marks the keys of an entry as ready. Called when the entry is executed.
    #[inline]
    pub(crate) fn signal_keys(&mut self, action: &Action<'_>) {
        match action {
            _ if !self.queues.table.has_parked() => {}
            Action::Effects(effects) if !effects.flushes_or_swaps() => {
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

    /// If this batch is the pop of a woken waiter, ends that waiter's claim. A claim keeps other
    /// waiters from being woken for the same element.
    #[inline]
    pub(crate) fn note_write(&mut self, job: &Job) {
        if self.queues.has_claims()
            && let Some(pop) = job.only_transaction().filter(|it| it.delivery_tag != 0)
        {
            self.queues.end_claims_of(pop.delivery_tag);
        }
    }

    /// Handles a waiter's poll, which replaces any previous poll or claim with the same ticket.
    pub(crate) fn add(
        &mut self,
        now: Now,
        local: &LocalState,
        mut job: Box<Job>,
        poll: &KeysPoll,
        deadline: Time,
    ) -> Step {
        poll.ticket.into_iter().for_each(|ticket| self.queues.remove(ticket));

        // A poll without a demand only announces that the waiter has left.
        let Some(mut demand) = poll.demand() else {
            job.finish_with(&PollReply::Left.into_reply());
            return Step::Done;
        };
        let mut reply = match (poll.ticket, job.first_answer.take()) {
            (Some(ticket), _) => KeysReply { ticket, ..KeysReply::default() },
            (None, Some(committed)) => {
                self.answer_or_block(now, local, job, (poll, deadline), *committed);
                return Step::Done;
            }
            (None, None) => self.first_answer(local, poll.db.into(), &mut demand),
        };

        // That a command can run is only a hint. But the waiter relies on the resolved IDs and on
        // its keys having been empty, so these must come from committed entries.
        if let Some(index) = local.keystore.take_dependency().filter(|_| poll.ticket.is_none()) {
            if !reply.is_ready || !reply.ids.is_empty() {
                job.first_answer = Some(Box::new((reply, demand)));
                return Step::AwaitCommit(job, index);
            }
            reply.was_empty = false;
        }
        self.answer_or_block(now, local, job, (poll, deadline), (reply, demand));
        Step::Done
    }

    /// Answers a poll at once if its waiter need not wait, and otherwise parks it.
    fn answer_or_block(
        &mut self,
        now: Now,
        local: &LocalState,
        job: Box<Job>,
        (poll, deadline): (&KeysPoll, Time),
        (mut reply, demand): (KeysReply, Demand),
    ) {
        let KeysPoll { db, hold, tag, .. } = *poll;
        let db = Db::from(db);
        // If this shard does not serve the keys, report them as ready. The command then runs, and
        // replies with the redirection or the error itself.
        if poll.is_misrouted(local.keystore.settings()) {
            (reply.is_ready, reply.was_empty) = (true, false);
        }
        reply.knows_pop = tag != 0;
        let parked_until = (!hold.is_zero()).then(|| now.mono_us + hold.as_micros() as Time);

        // Reply immediately if the command can run now, or if the keys of a new waiter are empty
        // and its poll cannot stay parked after a receipt.
        if reply.is_ready || (reply.was_empty && parked_until.is_none()) {
            return job.finish_with(&PollReply::Keys(reply).into_reply());
        }
        let wanted = GroupKey::new(db, demand.wants);
        if self.queues.has_capacity(&job, &wanted) {
            let terms = WaitParams { count: demand.count, tag, parked_until, reply };
            return self.queues.block_for_keys(job, wanted, terms, (now.mono_us, deadline));
        }
        // The queues have no space for this poll, so it cannot be parked. Still check its keys
        // once, so that the waiter can pop the elements that are already there.
        let is_ready = read(local, db, |draft| {
            wanted.wants.iter().any(|(key, want)| want.available_count(draft, key) > 0)
        });
        match is_ready || reply.was_empty {
            true => job.finish_with(&PollReply::Keys(KeysReply { is_ready, ..reply }).into_reply()),
            false => job.abandon(Refusal::Busy),
        }
    }

    /// Issues a ticket, and reads the keys of a new waiter.
    fn first_answer(&mut self, local: &LocalState, db: Db, demand: &mut Demand) -> KeysReply {
        self.issued += 1;
        let tag = local.shard_layout().map_or(0, model::shards::Layout::index_tag);
        let ticket = QueueTicket { term: local.node.term(), number: tag | self.issued };
        read(local, db, |draft| KeysReply {
            ticket,
            ids: demand.resolve_ids(draft),
            is_ready: demand.must_run(draft),
            was_empty: demand.wants.iter().all(|(key, want)| want.available_count(draft, key) == 0),
            knows_pop: false,
        })
    }

    /// Returns whether there are no polls and no claims.
    #[inline]
    pub(crate) fn is_empty(&self) -> bool {
        !self.queues.table.has_parked() && !self.queues.has_claims()
    }

    /// Answers the polls whose turn or deadline has come.
    pub(crate) fn serve(&mut self, now: Now, local: &LocalState, forwarding: &mut Forwarding) {
        if !local.node.is_leader() {
            return self.return_to_senders(now, local, forwarding);
        }
        while let Some(key) = self.queues.rechecks.pop_due(now.mono_us) {
            self.queues.ready_keys.insert(key);
        }
        let applied = local.keystore.applied();
        self.queues.signal_committed_keys(applied);
        if self.may_wake(local, forwarding) {
            self.queues.serve_ready_keys(now.mono_us, applied, |db, key, want| {
                local.keystore.take_dependency();
                read(local, db, |draft| Supply {
                    elements: want.available_count(draft, key),
                    grows_in: want.next_available_in(draft, key),
                    uncommitted: local.keystore.take_dependency(),
                })
            });
        }
        self.queues.expire(now.mono_us);
    }

    /// Returns whether waiters may be woken now. None are woken while the leader could not propose
    /// their pops. Otherwise each woken waiter's claim would expire before its pop, and a single
    /// element would wake one waiter after another.
    fn may_wake(&self, local: &LocalState, forwarding: &Forwarding) -> bool {
        self.queues.has_ready_keys()
            && !local.blocks_writes()
            && !forwarding.is_opening_session(local)
    }

    /// Returns when [`Waiters::serve`] next has work to do.
    #[inline]
    pub(crate) fn next_deadline(&self, local: &LocalState, forwarding: &Forwarding) -> Time {
        let Some((at, _)) = self.queues.next_deadline() else { return Time::MAX };
        if self.may_wake(local, forwarding) { 0 } else { at.min(self.queues.rechecks.next_at()) }
    }

    /// Ends all polls of waiters as not executed, also those that this server has forwarded.
    pub(crate) fn return_to_senders(
        &mut self,
        now: Now,
        local: &LocalState,
        forwarding: &mut Forwarding,
    ) {
        let mut jobs = std::mem::take(&mut self.queues).table.into_jobs();
        jobs.append(&mut forwarding.take_sent(|_, job| waiter_stage(job).is_some()));
        forwarding.attempts_ended(now, local, jobs, AttemptOutcome::NotExecuted);
    }
}

/// Returns the waiter's stage, if the batch is a waiter's poll.
#[inline]
pub(crate) fn waiter_stage(job: &Job) -> Option<WaiterStage> {
    job.poll()?.waiter_stage()
}

/// Runs `read` on the items of database `db`. Permissions are not checked here, but with the poll.
fn read<T>(local: &LocalState, db: Db, read: impl FnOnce(&mut Draft<'_>) -> T) -> T {
    let (keystore, facts) = (&local.keystore, &ServerInfo::default);
    let view = View { keystore, is_next_entry: false, now: keystore.now_stamp(), facts };
    let scope = Scope::default();
    let mut draft = Draft::new(&view, &scope, MAX_ITEM_BYTES, Budget::TURN);
    draft.select(db);
    read(&mut draft)
}

// The queues of waiters for each key, ordered by ticket.
//
// An element wakes one waiter, which then has a *claim* on it until its pop arrives. A claim only
// keeps other waiters asleep, and any client can still pop the element.
//
// ```text
// Event                  State                      Result
// RPUSH jobs a b         waiters 7, 8 and 9 wait    7 and 8 are woken, with a claim each
// waiter 7 pops          1 element, claimed by 8    9 keeps waiting
// waiter 8 does not pop  its claim is late          9 is asked to poll again, and then woken
// ```
//
// A load balancer that dies leaves many polls behind. When a claim is late, the leader therefore
// answers all polls in its queue, and only the live waiters poll again. This is a *roll call*.
// Claims are also late on an overloaded machine, where roll calls would add to the load, so they
// are rate-limited.
//
// **Invariant.** If a queue has a waiter and more elements than claims, its key is in `ready_keys`,
// is due in `rechecks`, or is in `uncommitted_keys`.

/// A claim is late after this time, and ends after twice as long.
const CLAIM_US: Time = 200_000;

/// The maximum number of keys examined and polls answered in one call.
const MAX_STEPS_PER_CALL: usize = 256;

/// The rate limit of roll calls. A roll call is charged this much time for each poll, and for each
/// key of a poll. The charges are paid off as time passes. A new roll call may start while at most
/// one second of charges is outstanding.
const ROLL_CALL_US_PER_POLL: Time = 1000;
const ROLL_CALL_US_PER_KEY: Time = 10;
const ROLL_CALL_AHEAD_US: Time = 1_000_000;

/// The minimum interval at which a joining waiter causes its group's keys to be reexamined.
/// Reexamining is necessary because a stream may expire without any signal.
const EXAMINE_EVERY_US: Time = 1_000_000;

/// Polls up to this size have an additional memory allowance, so that waiters on many keys cannot
/// crowd them out.
const SMALL_POLL_BYTES: usize = 4 * 1024;
const SMALL_POLLS_BYTES: usize = MAX_POLLS_BYTES / 4;

/// What a parked poll waits for.
struct Waiter {
    group: GroupId,
    params: WaitParams,
}

/// The parameters of a waiter's poll, apart from its keys.
struct WaitParams {
    /// The maximum number of elements that the waiter pops.
    count: usize,
    /// The delivery tag of the waiter's pop.
    tag: u64,
    /// Set for a waiter's first poll. If the waiter is not woken by the poll's deadline, the leader
    /// sends a *receipt*, an interim reply with the waiter's ticket. The poll then stays parked
    /// until this time.
    parked_until: Option<Time>,
    /// The reply to send if the waiter is not woken.
    reply: KeysReply,
}

fn poll_bytes(job: &Job) -> usize {
    job.poll().map_or(0, |poll| poll.bytes())
}

/// Replies to a waiter's poll. `is_ready` tells the waiter whether to run its command now.
fn answer(Parked { job, poll, .. }: Parked<Waiter>, is_ready: bool) {
    job.finish_with(&PollReply::Keys(KeysReply { is_ready, ..poll.params.reply }).into_reply());
}

/// The elements that are available to a queue.
struct Supply {
    elements: usize,
    /// The time after which there is another element, even if the key does not change.
    grows_in: Option<Duration>,
    /// The uncommitted entry that the elements depend on, if any.
    uncommitted: Option<Index>,
}

/// Elements that are reserved for a woken waiter.
struct Claim {
    db: Db,
    key: Bytes,
    want: Want,
    count: usize,
    tag: u64,
    until: Time,
    is_late: bool,
}

/// The waiters that have the same `Want` on one key.
#[derive(Default)]
struct Queue {
    /// The groups of the waiters, by rank.
    waiting: BTreeSet<(QueueTicket, GroupId)>,
    /// The number of elements that woken waiters have claimed.
    claimed: usize,
    /// The earliest time for the queue's next roll call.
    next_roll_call_at: Time,
    /// The entry whose commit wakes the queue's waiters, if they only read.
    awaited_commit: Option<Index>,
}

/// All queues. A ticket has a poll or a claim, never both.
#[derive(Default)]
struct Queues {
    by_key: BTreeMap<Db, BTreeMap<Bytes, BTreeMap<Want, Queue>>>,
    table: Table<QueueTicket, Waiter>,
    groups: Groups,
    /// The time up to which past roll calls have consumed the rate limit.
    roll_calls_until: Time,
    claims: BTreeMap<QueueTicket, Claim>,
    claim_deadlines: BTreeSet<(Time, QueueTicket)>,
    /// The claims by the tags of their pops. A first poll that was sent twice may have two.
    claim_tags: BTreeSet<(u64, QueueTicket)>,
    /// Keys that may have new elements for their waiters.
    ready_keys: BTreeSet<(Db, Bytes)>,
    rechecks: Rechecks,
    /// Keys that become ready when the entry at the given index is committed.
    uncommitted_keys: BTreeSet<(Index, Db, Bytes)>,
}

impl Queues {
    #[inline]
    fn has_ready_keys(&self) -> bool {
        !self.ready_keys.is_empty()
    }

    #[inline]
    fn has_claims(&self) -> bool {
        !self.claims.is_empty()
    }

    /// Returns the earliest deadline of any poll or claim.
    #[inline]
    fn next_deadline(&self) -> Option<(Time, QueueTicket)> {
        let Some(&claim) = self.claim_deadlines.first() else { return self.table.next_deadline() };
        Some(self.table.next_deadline().map_or(claim, |poll| poll.min(claim)))
    }

    /// Notes that this key may have new elements.
    fn signal_key_as_ready(&mut self, db: Db, key: &[u8]) {
        if let Some((key, _)) = self.by_key.get(&db).and_then(|it| it.get_key_value(key)) {
            self.ready_keys.insert((db, key.clone()));
        }
    }

    /// Marks the keys as ready whose readers have waited for an entry up to `applied`.
    fn signal_committed_keys(&mut self, applied: Index) {
        while self.uncommitted_keys.first().is_some_and(|(index, ..)| *index <= applied)
            && let Some((_, db, key)) = self.uncommitted_keys.pop_first()
        {
            self.signal_key_as_ready(db, &key);
        }
    }

    /// Notes that any key with a queue may have new elements.
    fn signal_all_as_ready(&mut self) {
        for (&db, keys) in &self.by_key {
            self.ready_keys.extend(keys.keys().map(|key| (db, key.clone())));
        }
    }

    /// Returns whether there is capacity to park another poll.
    fn has_capacity(&self, job: &Job, wanted: &GroupKey) -> bool {
        let held = self.table.bytes() + self.groups.bytes();
        let is_small = || poll_bytes(job) + self.groups.bytes_for(wanted) <= SMALL_POLL_BYTES;
        self.table.len() + self.claims.len() < MAX_POLLS
            && (held <= MAX_POLLS_BYTES
                || (held <= MAX_POLLS_BYTES + SMALL_POLLS_BYTES && is_small()))
    }

    /// Parks a poll in the queues of all its keys.
    fn block_for_keys(
        &mut self,
        job: Box<Job>,
        wanted: GroupKey,
        params: WaitParams,
        (now, deadline): (Time, Time),
    ) {
        let ticket = params.reply.ticket;
        self.remove(ticket);
        let id = self.groups.id_for(wanted);
        let group = self.groups.get(id);
        group.waiting.insert(ticket);
        if group.rank.is_none_or(|rank| ticket < rank) {
            self.update_rank(id);
        }
        let group = self.groups.get(id);
        if now >= group.examine_from {
            group.examine_from = now + EXAMINE_EVERY_US;
            let GroupKey { db, wants } = &*group.wanted;
            self.ready_keys.extend(wants.iter().map(|(key, _)| (*db, key.clone())));
        }
        let bytes = poll_bytes(&job);
        let poll = Waiter { group: id, params };
        self.table.park(ticket, Parked { job, poll, deadline, bytes });
    }

    /// Answers the poll of this ticket, or ends its claim.
    fn remove(&mut self, ticket: QueueTicket) {
        if let Some(waiter) = self.unblock(ticket) {
            answer(waiter, false);
        } else if let Some(Claim { db, key, want, count, tag, until, .. }) =
            self.claims.remove(&ticket)
        {
            self.claim_deadlines.remove(&(until, ticket));
            self.claim_tags.remove(&(tag, ticket));
            self.edit(db, &key, &want, |queue| queue.claimed -= count);
            self.signal_key_as_ready(db, &key);
        }
    }

    /// Ends the claims whose pop, which has this delivery tag, has arrived.
    fn end_claims_of(&mut self, tag: u64) {
        while let Some(&(found, ticket)) =
            self.claim_tags.range((tag, QueueTicket::default())..).next()
            && found == tag
        {
            self.remove(ticket);
        }
    }

    /// Wakes waiters on the ready keys.
    fn serve_ready_keys(
        &mut self,
        now: Time,
        applied: Index,
        supply: impl Fn(Db, &Bytes, &Want) -> Supply,
    ) {
        let mut steps = 0;
        while steps < MAX_STEPS_PER_CALL
            && let Some((db, key)) = self.ready_keys.pop_first()
        {
            steps += 1;
            let queues =
                self.by_key.get_mut(&db).and_then(|it| it.get_mut(&key)).into_iter().flatten();
            let mut unclaimed = Vec::new();
            for (want, queue) in queues.filter(|(_, queue)| !queue.waiting.is_empty()) {
                let Supply { mut elements, grows_in, uncommitted } = supply(db, &key, want);
                // Readers wait for the first entry that has given them an element. The latest one
                // may never be committed at a moment at which a busy key is examined.
                let awaited = queue.awaited_commit.take().or(uncommitted);
                if let Some(index) = awaited.filter(|it| *it > applied && !want.consumes()) {
                    queue.awaited_commit = (std::mem::take(&mut elements) > 0).then_some(index);
                    self.uncommitted_keys.insert((index, db, key.clone()));
                }
                unclaimed.push((want.clone(), elements.saturating_sub(queue.claimed)));
                if let Some(delay) = grows_in {
                    self.rechecks.schedule((db, key.clone()), now, delay);
                }
            }
            for (want, mut elements) in unclaimed {
                while elements > 0
                    && let Some(claimed) = self.wake_first(now, (db, &key, &want), elements)
                {
                    elements -= claimed;
                    steps += 1;
                    if steps >= MAX_STEPS_PER_CALL {
                        return self.signal_key_as_ready(db, &key);
                    }
                }
            }
        }
    }

    /// Wakes the waiter that has waited longest in a queue. Returns how many of the `elements` it
    /// claims.
    fn wake_first(
        &mut self,
        now: Time,
        (db, key, want): (Db, &Bytes, &Want),
        elements: usize,
    ) -> Option<usize> {
        // A group's rank may be the ticket of a waiter that has left. Correct the rank of the first
        // group until it belongs to a waiter that is still there.
        let ticket = loop {
            let (rank, id) = *self.by_key.get(&db)?.get(key)?.get(want)?.waiting.first()?;
            if self.groups.get(id).waiting.contains(&rank) {
                break rank;
            }
            self.update_rank(id);
        };
        let waiter = self.unblock(ticket)?;
        let WaitParams { count, tag, .. } = waiter.poll.params;
        let count = if want.consumes() { count.min(elements) } else { 0 };
        if count > 0 {
            self.edit(db, key, want, |queue| queue.claimed += count);
            let until = now + CLAIM_US;
            let claim = Claim {
                db,
                key: key.clone(),
                want: want.clone(),
                count,
                tag,
                until,
                is_late: false,
            };
            self.claim_deadlines.insert((until, ticket));
            self.claim_tags.insert((tag, ticket));
            self.claims.insert(ticket, claim);
        }
        answer(waiter, true);
        Some(count)
    }

    /// Handles the polls and claims whose deadline has passed.
    fn expire(&mut self, now: Time) {
        for _ in 0..MAX_STEPS_PER_CALL {
            let Some((_, ticket)) = self.next_deadline().filter(|(at, _)| *at <= now) else {
                return;
            };

            // A poll is answered or gets its receipt, and a claim that was already late ends.
            let Some(claim) = self.claims.get_mut(&ticket).filter(|claim| !claim.is_late) else {
                if !self.send_receipt(now, ticket) {
                    self.remove(ticket);
                }
                continue;
            };

            // The claim has just become late. Extend it once, and check who is still waiting.
            claim.is_late = true;
            self.claim_deadlines.remove(&(claim.until, ticket));
            claim.until = now + CLAIM_US;
            self.claim_deadlines.insert((claim.until, ticket));
            let db = claim.db;
            let key = claim.key.clone();
            let want = claim.want.clone();
            self.start_roll_call(now, (db, &key, &want));
        }
    }

    /// Sends the receipt for a first poll that has not been woken at once. Returns whether the poll
    /// stays parked.
    fn send_receipt(&mut self, now: Time, ticket: QueueTicket) -> bool {
        let Some(mut parked) = self.table.remove(ticket) else { return false };
        let Parked { job, poll: Waiter { params, .. }, deadline, .. } = &mut parked;
        let until = params.parked_until.take().filter(|_| job.batch.pass_receipt(&params.reply));
        if let Some(until) = until {
            *deadline = until;
            job.deadline = Duration::from_micros(now) + job.batch.time_left();
        }
        self.table.park(ticket, parked);
        until.is_some()
    }

    /// Starts a roll call: makes all polls of a queue due now, unless the rate limits forbid it.
    fn start_roll_call(&mut self, now: Time, (db, key, want): (Db, &Bytes, &Want)) {
        let queue = self.by_key.get_mut(&db).and_then(|it| it.get_mut(key)?.get_mut(want));
        let may_call = self.roll_calls_until <= now + ROLL_CALL_AHEAD_US;
        let Some(queue) = queue.filter(|it| may_call && it.next_roll_call_at <= now) else {
            return;
        };
        queue.next_roll_call_at = now + CLAIM_US;
        self.roll_calls_until = self.roll_calls_until.max(now);
        for (_, id) in &queue.waiting {
            let Group { wanted, waiting, .. } = self.groups.get(*id);
            let each_us = ROLL_CALL_US_PER_POLL + wanted.wants.len() as Time * ROLL_CALL_US_PER_KEY;
            self.roll_calls_until += waiting.len() as Time * each_us;
            for ticket in waiting.iter() {
                let waiter = self.table.remove(*ticket).expect("queued tickets are parked");
                self.table.park(*ticket, Parked { deadline: now, ..waiter });
            }
        }
    }

    /// Takes a poll out of the table, and out of its group.
    fn unblock(&mut self, ticket: QueueTicket) -> Option<Parked<Waiter>> {
        let waiter = self.table.remove(ticket)?;
        let id = waiter.poll.group;
        let waiting = &mut self.groups.get(id).waiting;
        waiting.remove(&ticket);
        if waiting.is_empty() {
            self.update_rank(id);
            self.groups.remove(id);
        }
        Some(waiter)
    }

    /// Moves a group to the place of its first waiter in all its queues. An empty group leaves the
    /// queues.
    fn update_rank(&mut self, id: GroupId) {
        let group = self.groups.get(id);
        let new = group.waiting.first().copied();
        let old = std::mem::replace(&mut group.rank, new);
        let wanted = Arc::clone(&group.wanted);
        for (key, want) in &wanted.wants {
            self.edit(wanted.db, key, want, |queue| {
                if let Some(old) = old {
                    queue.waiting.remove(&(old, id));
                }
                queue.waiting.extend(new.map(|new| (new, id)));
            });
        }
    }

    /// Changes a queue, which exists only while it has a waiter or a claim.
    fn edit<T>(&mut self, db: Db, key: &Bytes, want: &Want, edit: impl FnOnce(&mut Queue) -> T) {
        let keys = self.by_key.entry(db).or_default();
        let queues = keys.entry(key.clone()).or_default();
        let queue = queues.entry(want.clone()).or_default();
        edit(queue);
        if queue.waiting.is_empty() && queue.claimed == 0 {
            queues.remove(want);
        }
        if queues.is_empty() {
            keys.remove(key);
            let key = (db, key.clone());
            self.ready_keys.remove(&key);
            self.rechecks.cancel(&key);
        }
    }
}

// Waiters that want the same things from the same keys form a *group*, which represents them in
// each key's queue. A thousand workers on the same 400 queues therefore occupy only 400 places, and
// a worker can join or leave without changing any queue.
//
// A group's position in the queues is its *rank*, which is a ticket.
//
// **Invariant.** A group's rank is at most the ticket of its first waiter. It may be lower, because
// it is not updated when that waiter leaves. The rank is corrected only when the group is at the
// front of a queue that has an element.

/// The approximate memory of a group's place in one queue.
const QUEUE_ENTRY_BYTES: usize = 128;

/// What the waiters of a group wait for.
#[derive(PartialEq, Eq, PartialOrd, Ord)]
struct GroupKey {
    db: Db,
    /// The keys and wants, sorted because many workers shuffle their keys. The pop still tries the
    /// keys in the client's order.
    wants: Vec<(Bytes, Want)>,
}

impl GroupKey {
    fn new(db: Db, mut wants: Vec<(Bytes, Want)>) -> Self {
        wants.sort_unstable();
        wants.dedup();
        GroupKey { db, wants }
    }

    fn bytes(&self) -> usize {
        self.wants.iter().map(|(key, _)| key.len() + QUEUE_ENTRY_BYTES).sum()
    }
}

type GroupId = u64;

struct Group {
    wanted: Arc<GroupKey>,
    waiting: BTreeSet<QueueTicket>,
    /// The group's place in all its queues. `None` until it is queued.
    rank: Option<QueueTicket>,
    /// The group's keys are reexamined when a waiter joins at or after this time.
    examine_from: Time,
}

#[derive(Default)]
struct Groups {
    ids: BTreeMap<Arc<GroupKey>, GroupId>,
    all: BTreeMap<GroupId, Group>,
    last_id: GroupId,
    bytes: usize,
}

impl Groups {
    /// Returns the approximate memory of all groups, including their places in the queues.
    fn bytes(&self) -> usize {
        self.bytes
    }

    /// Returns the memory that a waiter for these keys would add, which is 0 if its group exists.
    fn bytes_for(&self, wanted: &GroupKey) -> usize {
        if self.ids.contains_key(wanted) { 0 } else { wanted.bytes() }
    }

    /// Finds or creates the group for `wanted`.
    fn id_for(&mut self, wanted: GroupKey) -> GroupId {
        if let Some(id) = self.ids.get(&wanted) {
            return *id;
        }
        self.last_id += 1;
        self.bytes += wanted.bytes();
        let wanted = Arc::new(wanted);
        self.ids.insert(Arc::clone(&wanted), self.last_id);
        let group = Group { wanted, waiting: BTreeSet::new(), rank: None, examine_from: 0 };
        self.all.insert(self.last_id, group);
        self.last_id
    }

    fn get(&mut self, id: GroupId) -> &mut Group {
        self.all.get_mut(&id).expect("a group lasts as long as its waiters")
    }

    fn remove(&mut self, id: GroupId) {
        if let Some(Group { wanted, .. }) = self.all.remove(&id) {
            self.bytes -= wanted.bytes();
            self.ids.remove(&wanted);
        }
    }
}

// An optimization that lets a push and its waiter's pop share one sync.
//
// ```text
// without holding:  push | sync of the push      | sync of the pop | reply
//                          wake --> pop arrives
// with holding:     push   wake --> pop arrives | sync of both | reply
// ```
//
// A leader that has woken a waiter holds back the Raft core's output until the pop arrives. It does
// so only if all earlier entries are committed, because new entries otherwise accumulate behind the
// current sync anyway.

/// The maximum time for which output is held back.
const HOLD_US: Time = 1000;

/// How long holding is disabled after a pop has failed to arrive in time, which suggests that the
/// waiters are far away or busy.
const PAUSE_US: Time = 200_000;

/// Decides whether the Raft core's output is held back.
#[derive(Default)]
struct SharedSync {
    held_until: Option<Time>,
    paused_until: Time,
    /// The last log index when output was last released.
    released: Index,
}

impl SharedSync {
    /// Returns whether to hold back the output now. `awaits_pop` is whether a woken waiter has yet
    /// to send its pop.
    #[inline]
    fn holds(&mut self, now: Time, node: &Node, awaits_pop: bool) -> bool {
        self.held_until = match self.held_until {
            _ if !awaits_pop || now < self.paused_until => None,
            None => {
                let was_at_rest = node.commit() == self.released;
                (was_at_rest && node.last_index() > self.released).then_some(now + HOLD_US)
            }
            Some(until) if now < until => Some(until),
            Some(_) => {
                self.paused_until = now + PAUSE_US;
                None
            }
        };
        if self.held_until.is_none() {
            self.released = node.last_index();
        }
        self.held_until.is_some()
    }
}

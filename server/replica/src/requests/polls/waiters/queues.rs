//! The waiters of each key, in the order of their tickets.
//!
//! An element wakes one waiter, which then has a *claim* on it until its pop arrives. A claim only
//! keeps other waiters asleep: any client can still pop the element.
//!
//! ```text
//! RPUSH jobs a b       waiting: 7 8 9       -->  7 and 8 are woken, with a claim each
//! 7 pops               1 element, 1 claim   -->  9 sleeps on
//! 8 is silent          its claim is late    -->  9 is asked to poll again, and then woken
//! ```
//!
//! A load balancer that dies leaves many polls behind. So a late claim has all polls of its queue
//! answered, and only the live waiters return. Claims are also late on an overloaded machine, and these
//! *roll calls* would add to its load. So their rate is bounded.
//!
//! **Invariant.** If a queue has a waiter and more elements than claims, its key is in `ready_keys`.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use model::commands::Want;
use model::limits::{MAX_POLLS, MAX_POLLS_BYTES};
use model::operation::DATABASES;
use model::request::poll::{Answer, KeysAnswer, QueueTicket};
use raft::Time;

use super::groups::{Group, GroupId, Groups, Wanted};
use crate::requests::job::Job;
use crate::requests::polls::table::{Parked, Table};

/// A claim is late after this time, and ends after twice as long.
const CLAIM_US: Time = 200_000;

/// Most keys that are examined, and most polls that are answered, in one go.
const STEPS: usize = 256;

/// Waiters are asked to poll again at this pace, and a second's worth of them at once.
const ROLL_CALL_US_PER_POLL: Time = 1000;
const ROLL_CALL_US_PER_KEY: Time = 10;
const ROLL_CALL_AHEAD_US: Time = 1_000_000;

/// A stream may expire without a signal. So the keys of a group are examined again this often.
const EXAMINE_EVERY_US: Time = 1_000_000;

/// Polls of up to this size have further room, so that waiters on many keys cannot crowd them out.
const SMALL_POLL_BYTES: usize = 4 * 1024;
const SMALL_POLLS_BYTES: usize = MAX_POLLS_BYTES / 4;

/// What a parked poll waits for.
pub(super) struct Waiter {
    group: GroupId,
    terms: Terms,
}

/// How a poll waits, whatever its keys are.
pub(super) struct Terms {
    /// The most elements that it takes.
    pub(super) count: usize,
    /// The delivery tag of its pop.
    pub(super) tag: u64,
    /// Set for a first poll. At its deadline it gets a receipt, and this further deadline.
    pub(super) stays_until: Option<Time>,
    /// Its answer, unless it is woken.
    pub(super) answer: KeysAnswer,
}

fn bytes_of(job: &Job) -> usize {
    job.only_transaction().map_or(0, |poll| poll.body().len())
}

fn answer(Parked { job, poll, .. }: Parked<Waiter>, is_ready: bool) {
    job.finish_with(&Answer::Keys(KeysAnswer { is_ready, ..poll.terms.answer }).into_reply());
}

/// Elements that are meant for a woken waiter.
struct Claim {
    db: u8,
    key: Bytes,
    want: Want,
    count: usize,
    tag: u64,
    until: Time,
    is_late: bool,
}

/// The waiters that want the same of one key.
#[derive(Default)]
struct Queue {
    /// Their groups, by rank.
    waiting: BTreeSet<(QueueTicket, GroupId)>,
    /// The elements of all its claims.
    claimed: usize,
    /// Its waiters are not asked to poll again before this time.
    trusted_until: Time,
}

/// All queues. A ticket has a poll or a claim, never both.
#[derive(Default)]
pub(super) struct Queues {
    by_key: [BTreeMap<Bytes, BTreeMap<Want, Queue>>; DATABASES as usize],
    pub(super) table: Table<QueueTicket, Waiter>,
    groups: Groups,
    /// When the roll calls so far are over, at their pace.
    roll_calls_until: Time,
    claims: BTreeMap<QueueTicket, Claim>,
    claim_deadlines: BTreeSet<(Time, QueueTicket)>,
    /// The claims by the tags of their pops. A first poll that was sent twice may have two.
    claim_tags: BTreeSet<(u64, QueueTicket)>,
    /// Keys that may have new elements for their waiters.
    ready_keys: BTreeSet<(u8, Bytes)>,
}

impl Queues {
    #[inline]
    pub(super) fn has_ready_keys(&self) -> bool {
        !self.ready_keys.is_empty()
    }

    #[inline]
    pub(super) fn has_claims(&self) -> bool {
        !self.claims.is_empty()
    }

    /// The earliest deadline of a poll or a claim.
    #[inline]
    pub(super) fn next_deadline(&self) -> Option<(Time, QueueTicket)> {
        let Some(&claim) = self.claim_deadlines.first() else { return self.table.next_deadline() };
        Some(self.table.next_deadline().map_or(claim, |poll| poll.min(claim)))
    }

    /// Notes that this key may have new elements.
    pub(super) fn signal_key_as_ready(&mut self, db: u8, key: &[u8]) {
        if let Some((key, _)) =
            self.by_key.get(usize::from(db)).and_then(|it| it.get_key_value(key))
        {
            self.ready_keys.insert((db, key.clone()));
        }
    }

    /// The same for all keys.
    pub(super) fn signal_all_as_ready(&mut self) {
        for (db, keys) in (0..).zip(&self.by_key) {
            self.ready_keys.extend(keys.keys().map(|key| (db, key.clone())));
        }
    }

    /// Whether one more poll may be parked.
    pub(super) fn has_room(&self, job: &Job, wanted: &Wanted) -> bool {
        let held = self.table.bytes() + self.groups.bytes();
        let is_small = || bytes_of(job) + self.groups.bytes_for(wanted) <= SMALL_POLL_BYTES;
        self.table.len() + self.claims.len() < MAX_POLLS
            && (held <= MAX_POLLS_BYTES
                || (held <= MAX_POLLS_BYTES + SMALL_POLLS_BYTES && is_small()))
    }

    /// Parks a poll in the queues of all its keys.
    pub(super) fn block_for_keys(
        &mut self,
        job: Box<Job>,
        wanted: Wanted,
        terms: Terms,
        (now, deadline): (Time, Time),
    ) {
        let ticket = terms.answer.ticket;
        self.remove(ticket);
        let id = self.groups.id_for(wanted);
        let group = self.groups.get(id);
        group.waiting.insert(ticket);
        if group.rank.is_none_or(|rank| ticket < rank) {
            self.rank_anew(id);
        }
        let group = self.groups.get(id);
        if now >= group.examine_from {
            group.examine_from = now + EXAMINE_EVERY_US;
            let Wanted { db, wants } = &*group.wanted;
            self.ready_keys.extend(wants.iter().map(|(key, _)| (*db, key.clone())));
        }
        let bytes = bytes_of(&job);
        let poll = Waiter { group: id, terms };
        self.table.park(ticket, Parked { job, poll, deadline, bytes });
    }

    /// Answers the poll of this ticket, or ends its claim.
    pub(super) fn remove(&mut self, ticket: QueueTicket) {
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

    /// The pop with this tag has arrived.
    pub(super) fn end_claims_of(&mut self, tag: u64) {
        while let Some(&(found, ticket)) =
            self.claim_tags.range((tag, QueueTicket::default())..).next()
            && found == tag
        {
            self.remove(ticket);
        }
    }

    /// Wakes waiters of the ready keys. `supply` counts the elements for a queue.
    pub(super) fn serve_ready_keys(
        &mut self,
        now: Time,
        supply: impl Fn(u8, &Bytes, &Want) -> usize,
    ) {
        let mut steps = 0;
        while steps < STEPS
            && let Some((db, key)) = self.ready_keys.pop_first()
        {
            steps += 1;
            let queues = self.by_key[usize::from(db)].get(&key).into_iter().flatten();
            let unclaimed: Vec<_> = queues
                .filter(|(_, queue)| !queue.waiting.is_empty())
                .map(|(want, it)| (want.clone(), supply(db, &key, want).saturating_sub(it.claimed)))
                .collect();
            for (want, mut elements) in unclaimed {
                while elements > 0
                    && let Some(claimed) = self.wake_first(now, (db, &key, &want), elements)
                {
                    elements -= claimed;
                    steps += 1;
                    if steps >= STEPS {
                        return self.signal_key_as_ready(db, &key);
                    }
                }
            }
        }
    }

    /// Wakes the longest waiting of a queue. Returns how many of these elements it claims.
    fn wake_first(
        &mut self,
        now: Time,
        (db, key, want): (u8, &Bytes, &Want),
        elements: usize,
    ) -> Option<usize> {
        let ticket = loop {
            let (rank, id) = *self.by_key[usize::from(db)].get(key)?.get(want)?.waiting.first()?;
            if self.groups.get(id).waiting.contains(&rank) {
                break rank;
            }
            self.rank_anew(id);
        };
        let waiter = self.unblock(ticket)?;
        let Terms { count, tag, .. } = waiter.poll.terms;
        let count = if want.takes() { count.min(elements) } else { 0 };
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

    /// Handles the polls and claims whose time is up.
    pub(super) fn expire(&mut self, now: Time) {
        for _ in 0..STEPS {
            let Some((_, ticket)) = self.next_deadline().filter(|(at, _)| *at <= now) else {
                return;
            };
            let Some(claim) = self.claims.get_mut(&ticket).filter(|claim| !claim.is_late) else {
                if !self.let_stay(now, ticket) {
                    self.remove(ticket);
                }
                continue;
            };
            claim.is_late = true;
            self.claim_deadlines.remove(&(claim.until, ticket));
            claim.until = now + CLAIM_US;
            self.claim_deadlines.insert((claim.until, ticket));
            let (db, key, want) = (claim.db, claim.key.clone(), claim.want.clone());
            self.call_roll(now, (db, &key, &want));
        }
    }

    /// Sends the receipt for a first poll that has not been woken at once. Returns whether it stays.
    fn let_stay(&mut self, now: Time, ticket: QueueTicket) -> bool {
        let Some(mut parked) = self.table.remove(ticket) else { return false };
        let Parked { job, poll: Waiter { terms, .. }, deadline, .. } = &mut parked;
        let until = terms.stays_until.take().filter(|_| job.batch.pass_receipt(&terms.answer));
        if let Some(until) = until {
            *deadline = until;
            job.deadline = Duration::from_micros(now) + job.batch.time_left();
        }
        self.table.park(ticket, parked);
        until.is_some()
    }

    /// Has all polls of a queue answered, unless that was done too recently.
    fn call_roll(&mut self, now: Time, (db, key, want): (u8, &Bytes, &Want)) {
        let queue = self.by_key[usize::from(db)].get_mut(key).and_then(|it| it.get_mut(want));
        let may_call = self.roll_calls_until <= now + ROLL_CALL_AHEAD_US;
        let Some(queue) = queue.filter(|it| may_call && it.trusted_until <= now) else { return };
        queue.trusted_until = now + CLAIM_US;
        self.roll_calls_until = self.roll_calls_until.max(now);
        for (_, id) in &queue.waiting {
            let Group { wanted, waiting, .. } = self.groups.get(*id);
            let each_us = ROLL_CALL_US_PER_POLL + wanted.wants.len() as Time * ROLL_CALL_US_PER_KEY;
            self.roll_calls_until += waiting.len() as Time * each_us;
            for ticket in waiting.iter() {
                let waiter = self.table.remove(*ticket).expect("a queue has only waiters");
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
            self.rank_anew(id);
            self.groups.remove(id);
        }
        Some(waiter)
    }

    /// Moves a group to the place of its first waiter in all its queues. An empty one leaves them.
    fn rank_anew(&mut self, id: GroupId) {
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
    fn edit<T>(&mut self, db: u8, key: &Bytes, want: &Want, edit: impl FnOnce(&mut Queue) -> T) {
        let keys = &mut self.by_key[usize::from(db)];
        let queues = keys.entry(key.clone()).or_default();
        let queue = queues.entry(want.clone()).or_default();
        edit(queue);
        if queue.waiting.is_empty() && queue.claimed == 0 {
            queues.remove(want);
        }
        if queues.is_empty() {
            keys.remove(key);
            self.ready_keys.remove(&(db, key.clone()));
        }
    }
}

//! The waiters of each key, in the order of their tickets.
//!
//! An element wakes one waiter, which then has a *claim* on it until it has sent its pop. A claim only
//! keeps other waiters asleep: any client can still pop the element.
//!
//! ```text
//! RPUSH jobs a b       waiting: 7 8 9       -->  7 and 8 are woken, with a claim each
//! 7 pops and leaves    1 element, 1 claim   -->  9 sleeps on
//! 8 is silent          its claim is late    -->  9 is asked to poll again, and then woken
//! ```
//!
//! A load balancer that dies leaves many polls behind. So a late claim has all polls of its queue
//! answered, and only the live waiters return.
//!
//! **Invariant.** If a queue has a waiter and more elements than claims, its key is in `ready_keys`.

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;
use model::commands::{Demand, Want};
use model::limits::MAX_POLLS;
use model::operation::DATABASES;
use model::request::poll::{Answer, KeysAnswer, QueueTicket};
use raft::Time;

use crate::requests::job::Job;
use crate::requests::polls::table::{Parked, Table};

/// A claim is late after this time, and ends after twice as long.
const CLAIM_US: Time = 200_000;

/// Most keys that are examined, and most polls that are answered, in one go.
const STEPS: usize = 256;

/// About the memory of a waiter's place in one queue.
const QUEUE_ENTRY_BYTES: usize = 128;

/// What a parked poll waits for.
pub(super) struct Waiter {
    pub(super) db: u8,
    pub(super) demand: Demand,
    /// Its answer, unless it is woken.
    pub(super) answer: KeysAnswer,
}

fn answer(Parked { job, poll, .. }: Parked<Waiter>, is_ready: bool) {
    job.finish_with(&Answer::Keys(KeysAnswer { is_ready, ..poll.answer }).into_reply());
}

/// Elements that are meant for a woken waiter.
struct Claim {
    db: u8,
    key: Bytes,
    want: Want,
    count: usize,
    until: Time,
    is_late: bool,
}

/// The waiters that want the same of one key.
#[derive(Default)]
struct Queue {
    waiting: BTreeSet<QueueTicket>,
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
    claims: BTreeMap<QueueTicket, Claim>,
    claim_deadlines: BTreeSet<(Time, QueueTicket)>,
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

    /// Parks a poll in the queues of all its keys, if there is room.
    pub(super) fn block_for_keys(&mut self, job: Box<Job>, waiter: Waiter, deadline: Time) {
        let Some(job) = self.table.admit(job, MAX_POLLS - self.claims.len()) else { return };
        let ticket = waiter.answer.ticket;
        self.remove(ticket);
        for (key, want) in &waiter.demand.wants {
            self.edit(waiter.db, key, want, |queue| queue.waiting.insert(ticket));
            self.signal_key_as_ready(waiter.db, key);
        }
        let body = job.only_transaction().map_or(0, |poll| poll.body().len());
        let bytes = body + waiter.demand.wants.len() * QUEUE_ENTRY_BYTES;
        self.table.park(ticket, Parked { job, poll: waiter, deadline, bytes });
    }

    /// Answers the poll of this ticket, or ends its claim.
    pub(super) fn remove(&mut self, ticket: QueueTicket) {
        if let Some(waiter) = self.unblock(ticket) {
            answer(waiter, false);
        } else if let Some(Claim { db, key, want, count, until, .. }) = self.claims.remove(&ticket)
        {
            self.claim_deadlines.remove(&(until, ticket));
            self.edit(db, &key, &want, |queue| queue.claimed -= count);
            self.signal_key_as_ready(db, &key);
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
        let ticket = *self.by_key[usize::from(db)].get(key)?.get(want)?.waiting.first()?;
        let waiter = self.unblock(ticket)?;
        let count = if want.takes() { waiter.poll.demand.count.min(elements) } else { 0 };
        if count > 0 {
            self.edit(db, key, want, |queue| queue.claimed += count);
            let until = now + CLAIM_US;
            let claim =
                Claim { db, key: key.clone(), want: want.clone(), count, until, is_late: false };
            self.claim_deadlines.insert((until, ticket));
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
                self.remove(ticket);
                continue;
            };
            claim.is_late = true;
            self.claim_deadlines.remove(&(claim.until, ticket));
            claim.until = now + CLAIM_US;
            self.claim_deadlines.insert((claim.until, ticket));
            let queues = self.by_key[usize::from(claim.db)].get_mut(&claim.key);
            let queue = queues.and_then(|queues| queues.get_mut(&claim.want));
            if let Some(queue) = queue.filter(|queue| queue.trusted_until <= now) {
                queue.trusted_until = claim.until;
                for ticket in &queue.waiting {
                    let waiter = self.table.remove(*ticket).expect("a queue has only waiters");
                    self.table.park(*ticket, Parked { deadline: now, ..waiter });
                }
            }
        }
    }

    /// Takes a poll out of the table, and out of all its queues.
    fn unblock(&mut self, ticket: QueueTicket) -> Option<Parked<Waiter>> {
        let waiter = self.table.remove(ticket)?;
        for (key, want) in &waiter.poll.demand.wants {
            self.edit(waiter.poll.db, key, want, |queue| queue.waiting.remove(&ticket));
        }
        Some(waiter)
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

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
//! **Invariant.** If a queue has a waiter and more elements than claims, its key is in `changed`.

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;
use model::commands::{Demand, Want};
use model::limits::{MAX_POLLS, MAX_POLLS_BYTES};
use model::operation::DATABASES;
use model::request::poll::{Answer, KeysAnswer, QueueTicket};
use raft::Time;

use crate::requests::job::Job;

/// A claim is late after this time, and ends after twice as long.
const CLAIM_US: Time = 200_000;

/// Most keys that are examined, and most polls that are answered, in one go.
const STEPS: usize = 256;

/// About the memory of a waiter's place in one queue.
const PLACE_BYTES: usize = 128;

/// A poll that waits.
pub(super) struct Waiter {
    pub(super) job: Box<Job>,
    pub(super) db: u8,
    pub(super) demand: Demand,
    /// Its answer, unless it is woken.
    pub(super) turn: KeysAnswer,
    pub(super) until: Time,
}

impl Waiter {
    fn bytes(&self) -> usize {
        let body = self.job.waiter_poll().map_or(0, |poll| poll.body().len());
        body + self.demand.wants.len() * PLACE_BYTES
    }

    fn answer(self, is_ready: bool) {
        self.job.finish_with(&Answer::Keys(KeysAnswer { is_ready, ..self.turn }).into_reply());
    }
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

/// All queues. A ticket has a poll or a claim, with one timer.
#[derive(Default)]
pub(super) struct Queues {
    by_key: [BTreeMap<Bytes, BTreeMap<Want, Queue>>; DATABASES as usize],
    waiters: BTreeMap<QueueTicket, Waiter>,
    claims: BTreeMap<QueueTicket, Claim>,
    timers: BTreeSet<(Time, QueueTicket)>,
    changed: BTreeSet<(u8, Bytes)>,
    /// The size of all waiters.
    bytes: usize,
}

impl Queues {
    #[inline]
    pub(super) fn is_empty(&self) -> bool {
        self.timers.is_empty()
    }

    pub(super) fn is_full(&self) -> bool {
        self.timers.len() >= MAX_POLLS || self.bytes > MAX_POLLS_BYTES
    }

    #[inline]
    pub(super) fn has_changes(&self) -> bool {
        !self.changed.is_empty()
    }

    #[inline]
    pub(super) fn has_claims(&self) -> bool {
        !self.claims.is_empty()
    }

    /// When the time of the next poll or claim is up.
    #[inline]
    pub(super) fn next_time(&self) -> Option<Time> {
        self.timers.first().map(|(at, _)| *at)
    }

    /// Notes that this key may have new elements.
    pub(super) fn note_key(&mut self, db: u8, key: &[u8]) {
        if let Some((key, _)) =
            self.by_key.get(usize::from(db)).and_then(|it| it.get_key_value(key))
        {
            self.changed.insert((db, key.clone()));
        }
    }

    /// The same for all keys.
    pub(super) fn note_all(&mut self) {
        for (db, keys) in (0..).zip(&self.by_key) {
            self.changed.extend(keys.keys().map(|key| (db, key.clone())));
        }
    }

    pub(super) fn insert(&mut self, waiter: Waiter) {
        let ticket = waiter.turn.ticket;
        self.remove(ticket);
        for (key, want) in &waiter.demand.wants {
            self.edit(waiter.db, key, want, |queue| queue.waiting.insert(ticket));
            self.note_key(waiter.db, key);
        }
        self.bytes += waiter.bytes();
        self.timers.insert((waiter.until, ticket));
        self.waiters.insert(ticket, waiter);
    }

    /// Answers the poll of this ticket, or ends its claim.
    pub(super) fn remove(&mut self, ticket: QueueTicket) {
        if let Some(waiter) = self.take(ticket) {
            waiter.answer(false);
        } else if let Some(Claim { db, key, want, count, until, .. }) = self.claims.remove(&ticket)
        {
            self.timers.remove(&(until, ticket));
            self.edit(db, &key, &want, |queue| queue.claimed -= count);
            self.note_key(db, &key);
        }
    }

    /// Wakes waiters of the changed keys. `supply` counts the elements for a queue.
    pub(super) fn wake(&mut self, now: Time, supply: impl Fn(u8, &Bytes, &Want) -> usize) {
        let mut steps = 0;
        while steps < STEPS
            && let Some((db, key)) = self.changed.pop_first()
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
                        return self.note_key(db, &key);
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
        let waiter = self.take(ticket)?;
        let count = if want.takes() { waiter.demand.count.min(elements) } else { 0 };
        if count > 0 {
            self.edit(db, key, want, |queue| queue.claimed += count);
            let until = now + CLAIM_US;
            let claim =
                Claim { db, key: key.clone(), want: want.clone(), count, until, is_late: false };
            self.timers.insert((until, ticket));
            self.claims.insert(ticket, claim);
        }
        waiter.answer(true);
        Some(count)
    }

    /// Handles the polls and claims whose time is up.
    pub(super) fn expire(&mut self, now: Time) {
        for _ in 0..STEPS {
            let Some(&(_, ticket)) = self.timers.first().filter(|(at, _)| *at <= now) else {
                return;
            };
            let Some(claim) = self.claims.get_mut(&ticket).filter(|claim| !claim.is_late) else {
                self.remove(ticket);
                continue;
            };
            claim.is_late = true;
            move_timer(&mut self.timers, ticket, &mut claim.until, now + CLAIM_US);
            let queues = self.by_key[usize::from(claim.db)].get_mut(&claim.key);
            let queue = queues.and_then(|queues| queues.get_mut(&claim.want));
            if let Some(queue) = queue.filter(|queue| queue.trusted_until <= now) {
                queue.trusted_until = claim.until;
                for ticket in &queue.waiting {
                    let waiter = self.waiters.get_mut(ticket).expect("a queue has only waiters");
                    move_timer(&mut self.timers, *ticket, &mut waiter.until, now);
                }
            }
        }
    }

    /// All polls, unanswered, in the order of their tickets.
    pub(super) fn into_jobs(self) -> impl Iterator<Item = Box<Job>> {
        self.waiters.into_values().map(|waiter| waiter.job)
    }

    fn take(&mut self, ticket: QueueTicket) -> Option<Waiter> {
        let waiter = self.waiters.remove(&ticket)?;
        for (key, want) in &waiter.demand.wants {
            self.edit(waiter.db, key, want, |queue| queue.waiting.remove(&ticket));
        }
        self.bytes -= waiter.bytes();
        self.timers.remove(&(waiter.until, ticket));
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
            self.changed.remove(&(db, key.clone()));
        }
    }
}

fn move_timer(
    timers: &mut BTreeSet<(Time, QueueTicket)>,
    ticket: QueueTicket,
    at: &mut Time,
    to: Time,
) {
    timers.remove(&(std::mem::replace(at, to), ticket));
    timers.insert((to, ticket));
}

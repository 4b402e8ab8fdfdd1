//! The table in which long polls are *parked*, that is, wait until there is something to report or
//! their deadline passes. It tracks their batches, deadlines and total size. Each kind of poll in
//! the [parent module](super) has its own table.

use std::collections::{BTreeMap, BTreeSet, VecDeque};

use model::limits::MAX_POLLS_BYTES;
use model::response::Refusal;
use raft::Time;

use crate::requests::job::{Job, Jobs};

/// A parked poll, with the batch that receives its reply.
pub(super) struct Parked<P> {
    pub(super) job: Box<Job>,
    pub(super) poll: P,
    /// The poll is answered by this time, even if there is nothing new.
    pub(super) deadline: Time,
    /// The poll's size, which counts against [`MAX_POLLS_BYTES`].
    pub(super) bytes: usize,
}

/// Parked polls, in the order of their ids.
pub(super) struct Table<Id, P> {
    polls: BTreeMap<Id, Parked<P>>,
    deadlines: BTreeSet<(Time, Id)>,
    /// Polls that were woken and are waiting for a turn with enough budget to answer them.
    ready: VecDeque<Parked<P>>,
    bytes: usize,
}

impl<Id: Ord, P> Default for Table<Id, P> {
    fn default() -> Self {
        Self { polls: [].into(), deadlines: [].into(), ready: [].into(), bytes: 0 }
    }
}

impl<Id: Ord + Copy, P> Table<Id, P> {
    /// Returns the number of polls, parked or ready.
    pub(super) fn len(&self) -> usize {
        self.polls.len() + self.ready.len()
    }

    pub(super) fn has_parked(&self) -> bool {
        !self.polls.is_empty()
    }

    pub(super) fn has_ready(&self) -> bool {
        !self.ready.is_empty()
    }

    /// Returns the total size of all polls.
    pub(super) fn bytes(&self) -> usize {
        self.bytes
    }

    /// Returns the batch of a new poll if the table has space for it. Otherwise refuses it as busy.
    pub(super) fn admit(&self, job: Box<Job>, max_polls: usize) -> Option<Box<Job>> {
        if self.len() < max_polls && self.bytes <= MAX_POLLS_BYTES {
            return Some(job);
        }
        job.abandon(Refusal::Busy);
        None
    }

    /// Parks a poll under an id that is not in use.
    pub(super) fn park(&mut self, id: Id, parked: Parked<P>) {
        self.bytes += parked.bytes;
        self.deadlines.insert((parked.deadline, id));
        self.polls.insert(id, parked);
    }

    pub(super) fn remove(&mut self, id: Id) -> Option<Parked<P>> {
        let parked = self.polls.remove(&id)?;
        self.deadlines.remove(&(parked.deadline, id));
        self.bytes -= parked.bytes;
        Some(parked)
    }

    pub(super) fn push_ready(&mut self, woken: Parked<P>) {
        self.bytes += woken.bytes;
        self.ready.push_back(woken);
    }

    pub(super) fn pop_ready(&mut self) -> Option<Parked<P>> {
        self.ready.pop_front().inspect(|woken| self.bytes -= woken.bytes)
    }

    /// Returns the earliest deadline and the ID of its poll.
    #[inline]
    pub(super) fn next_deadline(&self) -> Option<(Time, Id)> {
        self.deadlines.first().copied()
    }

    /// Returns the IDs of the matching parked polls.
    pub(super) fn select(&self, matches: impl Fn(&Parked<P>) -> bool) -> Vec<Id> {
        self.polls.iter().filter(|(_, parked)| matches(parked)).map(|(id, _)| *id).collect()
    }

    /// Returns the batches of all polls, without answering them.
    pub(super) fn into_jobs(self) -> Jobs {
        self.ready.into_iter().chain(self.polls.into_values()).map(|it| it.job).collect()
    }
}

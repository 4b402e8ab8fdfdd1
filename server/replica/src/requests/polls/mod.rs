//! Long polls that wait at this server. The messages are defined in `model::request::poll`.
//!
//! `table.rs` parks the polls and enforces their deadlines and limits. Each kind of poll has its
//! own table, so that it cannot crowd out the others, and its own rule for when a poll is ready:
//!
//! | Module | Used for | Condition for a reply | On a leader change |
//! | --- | --- | --- | --- |
//! | `watches` | Watches | The history has an event for a watched prefix. | Answered |
//! | `waiters` | Blocking commands | A key has an element, and the poll is first in its queue. | Given back |
//! | `channels` | Pub/Sub | A new message was published. | Answered |
//! | `changes` | Client-side caching | The history has any new event. | Answered |
//!
//! None of this state is replicated. A poll that is *given back* ends as not executed, and its
//! sender repeats it.

mod changes;
mod channels;
mod first_readers;
mod rechecks;
mod table;
pub(super) mod waiters;
mod watches;

use cluster::forward::AttemptOutcome;
use model::commands::SPREAD_DATABASE;
use model::request::poll::Poll;
use raft::Time;

use super::forwarding::Forwarding;
use super::job::{Job, Jobs, Step};
use super::local::{LocalState, Now};
use changes::Changes;
use channels::Channels;
use first_readers::FirstReaders;
use waiters::Waiters;
use watches::{Obstacle, Watches, obstacle};

#[derive(Default)]
pub(super) struct Polls {
    pub(super) watches: Watches,
    pub(super) waiters: Waiters,
    pub(super) channels: Channels,
    pub(super) changes: Changes,
    pub(super) first_readers: FirstReaders,
}

impl Polls {
    /// Takes over the batch if it is a poll, and otherwise returns it unchanged. If the poll needs
    /// a read index, that index must already be applied.
    #[inline]
    pub(super) fn park_if_poll(
        &mut self,
        now: Now,
        local: &LocalState,
        job: Box<Job>,
    ) -> Result<Box<Job>, Step> {
        let Some(poll) = job.poll().cloned() else { return Ok(job) };
        let serves_waiters = local.node.is_leader() && !local.obstacles.stopping;
        if !serves_waiters && poll.waiter_stage().is_some() {
            return Err(Step::Retry(job));
        }
        let deadline = now.mono_us + poll.wait().as_micros() as Time;
        match poll {
            Poll::Events(poll) => match obstacle(&local.keystore, poll.db) {
                None => self.watches.add(job, poll, deadline),
                Some(Obstacle::Spread) => job.finish_with(&SPREAD_DATABASE),
                Some(Obstacle::Refused(why)) => job.abandon(why),
            },
            Poll::Keys(poll) => return Err(self.waiters.add(now, local, job, &poll, deadline)),
            Poll::Messages(poll) => self.channels.add(job, &poll, deadline),
            Poll::Changes(poll) => self.changes.add(job, poll, deadline),
        }
        Err(Step::Done)
    }

    /// Returns when the polls next need attention if no new entries arrive.
    #[inline]
    pub(super) fn next_deadline(&self, local: &LocalState, forwarding: &Forwarding) -> Time {
        let waiters = self.waiters.next_deadline(local, forwarding);
        self.watches
            .next_deadline()
            .min(self.channels.next_deadline())
            .min(self.changes.next_deadline())
            .min(waiters)
    }

    /// Removes and returns the polls that read the keystore's history or its message ring.
    pub(super) fn take_readers(&mut self) -> Jobs {
        let mut jobs = std::mem::take(&mut self.watches).into_jobs();
        jobs.append(&mut self.channels.take_all());
        jobs.append(&mut self.changes.take_all());
        jobs
    }

    /// Gives all polls back to their senders.
    pub(super) fn return_to_senders(
        &mut self,
        now: Now,
        local: &LocalState,
        forwarding: &mut Forwarding,
    ) {
        forwarding.attempts_ended(now, local, self.take_readers(), AttemptOutcome::NotExecuted);
        self.waiters.return_to_senders(now, local, forwarding);
    }
}

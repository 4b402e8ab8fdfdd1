//! Transactions that need more than a turn's budget. Their first run is dropped, and they run again
//! on a thread, on a copy of the state. The loop goes on with heartbeats, votes and reads.
//!
//! ```text
//! loop    first run | reads, heartbeats ... | part 0 | part 1 | last part | the writes that waited
//! thread            | second run            |
//! ```
//!
//! One read and one write run at a time. Further ones wait in their order.
//!
//! **Invariant.** From the copy until the last entry of a write, its leader proposes nothing that
//! changes an item or moves the clock. So the effects meet the state that they were computed from.

use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use bytes::Buf;
use common::protocol::Replies;
use model::limits::{DEFAULT_SCRIPT_TIME, MAX_SCRIPT_TIME};
use model::operation::Stamp;
use model::settings::SCRIPT_TIME;
use model::transaction::Budget;
use raft::Time;
use script::Scripts;

use super::task::{Ran, Task};
use crate::requests::job::{Job, Jobs};
use crate::requests::writes::long::Write;
use crate::requests::{Driver, Now};

/// Numbers the tasks. A server may start anew within its process, and then get an earlier result.
static TASKS: AtomicU64 = AtomicU64::new(0);

/// The sizes from which on a transaction is long, and its effects are a series.
#[derive(Clone, Copy, Debug)]
pub struct Thresholds {
    /// The budget of a run on the loop.
    pub turn: Budget,
    /// The size of a part.
    pub part_bytes: usize,
}

impl Default for Thresholds {
    fn default() -> Self {
        Thresholds { turn: Budget::TURN, part_bytes: 256 * 1024 }
    }
}

/// See the top of this file.
#[derive(Default)]
pub(crate) struct Long {
    pub(super) thresholds: Thresholds,
    write: Option<Box<Write>>,
    /// The number of the task that reads, and its batch unless that has ended.
    read: Option<(u64, Option<Box<Job>>)>,
    waiting_writes: Jobs,
    waiting_reads: Jobs,
    /// Tasks for the loop to start.
    pub(crate) tasks: Vec<Task>,
    /// The tasks whose result has not come yet, also the abandoned ones.
    running: usize,
    /// The interpreter for the next write, with the scripts that it has compiled.
    scripts: Option<Scripts>,
    pub(crate) ignores_the_clock: bool,
}

impl Long {
    /// Whether nothing runs or waits.
    #[inline]
    pub(crate) fn is_idle(&self) -> bool {
        self.write.is_none() && self.read.is_none() && self.waiting_writes.is_empty()
    }

    /// Takes out the matching batches. Their remaining requests were not executed.
    pub(crate) fn take_if(&mut self, matches: impl Fn(&Job) -> bool) -> Jobs {
        let mut taken = Jobs::new();
        taken.extend(self.write.take_if(|write| matches(&write.job)).map(|write| write.job));
        taken.extend(self.read.as_mut().and_then(|(_, job)| job.take_if(|job| matches(job))));
        for waiting in [&mut self.waiting_writes, &mut self.waiting_reads] {
            let (mut matching, others) = waiting.drain(..).partition(|job| matches(job));
            taken.append(&mut matching);
            *waiting = others;
        }
        taken
    }

    fn start(&mut self, task: Task) -> u64 {
        let number = task.number;
        self.running += 1;
        self.tasks.push(task);
        number
    }
}

impl Job {
    /// Answers the transaction at the cursor with the reply that its task has encoded.
    pub(crate) fn answer_encoded(&mut self, mut reply: Replies) {
        if self.batch.out.is_empty() {
            self.batch.out = reply;
        } else {
            while reply.has_remaining() {
                self.batch.out.append(reply.copy_to_bytes(reply.chunk().len()));
            }
        }
        self.pass();
    }
}

impl Driver {
    /// Takes the result of a [`Task`].
    pub fn handle_ran(&mut self, now: Now, ran: Ran) {
        self.telemetry.counts.add_get(ran.keys_read, ran.hits);
        let long = &mut self.transactions.long;
        long.running = long.running.saturating_sub(1);
        match long.read.take_if(|(number, _)| *number == ran.number) {
            Some((_, job)) => self.end_long_read(now, job, ran.reply),
            None => self.take_effects(now, ran),
        }
    }

    /// Goes on with long transactions, once in each turn.
    #[inline]
    pub(crate) fn mind_long_work(&mut self, now: Now) {
        if !self.transactions.long.is_idle() {
            if self.transactions.long.read.is_some() {
                self.note_progress(now);
            }
            self.mind_long_write(now);
        }
    }

    /// When [`Driver::mind_long_work`] has something to do without any input.
    #[inline]
    pub(crate) fn next_long_work(&self) -> Option<Time> {
        let is_due = match &self.transactions.long.write {
            Some(write) => write.may_propose(&self.node),
            None => !self.transactions.long.waiting_writes.is_empty(),
        };
        is_due.then_some(0)
    }

    /// Makes smaller transactions long.
    #[cfg(any(test, feature = "simulation"))]
    pub fn set_thresholds(&mut self, thresholds: Thresholds) {
        self.transactions.long.thresholds = thresholds;
    }

    fn script_time(&self) -> Duration {
        let set = self.keystore.settings().get(SCRIPT_TIME).map(Duration::from_millis);
        set.unwrap_or(DEFAULT_SCRIPT_TIME).min(MAX_SCRIPT_TIME)
    }

    /// The task that runs the transaction at `position` on the applied state.
    fn task(&self, job: &Job, position: usize, stamp: Stamp) -> Task {
        let transaction = job.batch.requests[position].transaction().expect("it has run before");
        let Driver { node, keystore, telemetry, clock, .. } = self;
        let whole = Budget::whole(stamp.version, self.script_time());
        Task {
            number: TASKS.fetch_add(1, Ordering::Relaxed),
            is_exposed: job.attempt.is_exposed(),
            transaction: transaction.clone(),
            protocol: job.batch.protocol,
            keystore: keystore.fork(),
            lookahead: None,
            stamp,
            id: job.id_of(position),
            facts: super::facts(node, keystore, telemetry, &self.obstacles, clock.wall_ms()),
            scripts: Scripts::default(),
            budget: Budget { reply_bytes: whole.reply_bytes.min(job.reply_room()), ..whole },
            part_bytes: self.transactions.long.thresholds.part_bytes,
        }
    }
}

//! Reads of items or fields whose deadline has come, but not yet by the replicated clock.
//!
//! Such a read must miss. It must also stay a miss for every later read at every server, whoever
//! leads next. So the log decides, and only these reads pay for that:
//!
//! | this server | the read |
//! | --- | --- |
//! | follows, and the deadline is near or past | goes to the leader |
//! | leads | waits for an entry that carries the time |
//! | leads, but its log is stuck, as with full disks | misses once a majority was told the time |
//!
//! In the last case, a write of the same key may be stuck in the log, and still give the item more
//! time. Then the read waits for that write.

use common::cluster::forward::Ended;
use model::operation::{Target, packed_keys};
use model::request::Request;
use model::transaction::Transaction;
use state::command::{Action, Command};

use crate::requests::job::Job;
use crate::requests::{Driver, Now};

/// The log is stuck if an entry is not applied after this many milliseconds.
const STUCK_AFTER_MS: u64 = 1000;

impl Job {
    /// Whether it may read items under other keys than those that it names.
    fn lists(&self) -> bool {
        matches!(self.left(), [Request::List(_)]) || self.reads_any_key()
    }

    fn reads_any_key(&self) -> bool {
        self.transactions().any(|transaction| transaction.needs().any_key || transaction.is_large())
    }

    /// The keys that its reads name, each with its database.
    fn named_keys(&self) -> impl Iterator<Item = (u8, &[u8])> {
        let plain = self.keys_to_read().map(|key| (0, key));
        plain.chain(self.transactions().flat_map(Transaction::keys))
    }
}

impl Driver {
    /// Returns a batch of confirmed reads if it can be answered now.
    #[inline]
    pub(crate) fn mind_deadlines(&mut self, now: Now, mut job: Box<Job>) -> Option<Box<Job>> {
        if !self.keystore.has_deadlines() {
            return Some(job);
        }
        let (clock, context) = self.clock();
        let time_ms = match context.node.is_leader() {
            // Later deadlines must not hold up a batch that has waited.
            true => job.read_at_ms.or_else(|| clock.time_ms(now, context)),
            false => clock.bound_ms(now, context),
        };
        if !self.reads_what_ends(&job, 0, time_ms.unwrap_or(u64::MAX)) {
            return Some(job);
        }
        match (self.node.leader(), time_ms) {
            (None, _) => self.ended(now, job, Ended::NotExecuted),
            (Some(leader), _) if leader != self.node.id() => self.hand_on(now, leader, job),
            (Some(_), None) => self.reads.await_time(job),
            (Some(_), Some(time_ms)) => {
                job.read_at_ms = Some(time_ms);
                if !self.holds_writes() && self.is_stuck(now) {
                    return self.without_the_log(job, time_ms);
                }
                if self.newest_stamp().clock_ms < time_ms {
                    self.propose_own(now, Action::Clock);
                }
                self.reads.await_time(job);
            }
        }
        None
    }

    /// Whether the batch reads an item or a field that ends after `after_ms`, and up to `until_ms`.
    fn reads_what_ends(&self, job: &Job, after_ms: u64, until_ms: u64) -> bool {
        let ends = |(db, key)| {
            self.keystore.end_of(db, key).is_some_and(|at| at > after_ms && at <= until_ms)
                || self.keystore.next_field_end(db, key, after_ms).is_some_and(|at| at <= until_ms)
        };
        self.keystore.may_expire_by(until_ms)
            && after_ms < until_ms
            && (job.lists() || job.named_keys().any(ends))
    }

    /// The commands in this server's log that are not applied yet.
    fn unapplied(&self) -> impl Iterator<Item = Command<'_>> {
        let payloads = self.node.commands_after(self.keystore.applied());
        payloads.filter_map(|payload| Command::decode(&payload.0).ok())
    }

    fn is_stuck(&mut self, now: Now) -> bool {
        let time_ms = self.stamp(now).map_or(0, |stamp| stamp.clock_ms);
        let is_old = |oldest: Command<'_>| oldest.clock_ms + STUCK_AFTER_MS < time_ms;
        self.obstacles.to_writes().is_some() || self.unapplied().next().is_some_and(is_old)
    }

    /// Returns the batch if the time that a majority was told is enough to answer it.
    fn without_the_log(&mut self, job: Box<Job>, time_ms: u64) -> Option<Box<Job>> {
        let promised_ms = self.clock.promised_ms();
        let matters = |db: u8, key: &[u8]| {
            let ends = [self.keystore.end_of(db, key), self.keystore.next_field_end(db, key, 0)];
            ends.into_iter().flatten().any(|at| at <= promised_ms)
                && (job.reads_any_key() || job.named_keys().any(|read| read == (db, key)))
        };
        let may_prolong = |command: Command<'_>| match &command.action {
            Action::Write(operation) => match operation.target() {
                Target::Item(key) => matters(0, key),
                Target::Items(keys) => packed_keys(keys).any(|key| matters(0, key)),
                // It would replace a later flush.
                Target::All(_) => true,
                Target::Prefix(_) | Target::Session(_) => false,
            },
            Action::Effects(effects) => {
                effects.flushes != 0 || effects.iter().any(|effect| matters(effect.db, effect.key))
            }
            Action::Part(_) => true,
            _ => false,
        };
        if self.reads_what_ends(&job, promised_ms, time_ms) || self.unapplied().any(may_prolong) {
            self.reads.await_time(job);
            return None;
        }
        self.keystore.hide_until(promised_ms);
        #[cfg(any(test, feature = "simulation"))]
        self.reads.hidden_ms.replace(promised_ms);
        Some(job)
    }

    /// The latest time by which this server has let reads miss without an entry.
    #[cfg(any(test, feature = "simulation"))]
    pub fn hidden_ms(&self) -> u64 {
        self.reads.hidden_ms.unwrap_or(0)
    }
}

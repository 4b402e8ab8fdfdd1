//! Applies committed entries, and answers the requests that waited for them.

use common::cluster::forward::{Ended, Rejection};
use model::operation::Operation;
use model::response::refusal::Refusal;
use model::transaction::Effects;
use raft::{Entry, Index};
use state::command::{Action, Command, Payload};
use state::keystore::{Applied, PREFETCH_KEYS};

use super::series::Unfinished;
use crate::requests::job::{Job, Jobs, prefetch};
use crate::requests::{Driver, Now};

/// Applying so many entries, or answering so many batches, takes longer than letting messages leave.
const MANY: usize = 8;

/// Most entries of one turn, however small they are.
const MOST_ENTRIES: usize = 16 * 1024;

/// Why an entry is not applied.
enum Stop {
    /// This turn has spent its budget.
    NoTime,
    Unreadable(String),
}

impl Driver {
    /// Whether [`Driver::apply`] has so much to do that messages should leave before.
    pub fn has_much_to_apply(&self) -> bool {
        self.committed.len() + self.reads.next_confirmed() >= MANY
    }

    /// Whether [`Driver::apply`] has left entries for the next turn.
    pub(crate) fn has_more_to_apply(&self) -> bool {
        self.committed.len() > 0 || self.keystore.is_half_applied()
    }

    /// The most entries that are applied at once.
    ///
    /// Clients that wait for their answers move in step. If a leader answered all of them before it
    /// read again, the disks would rest meanwhile, and then the leader while they work. So it answers
    /// half of them, and proposes their next writes before it answers the others.
    fn most_at_once(&self) -> usize {
        // Entries of earlier terms have no clients that wait here.
        if !self.node.is_leader() || !self.committed.begins_in(self.node.term()) {
            return MOST_ENTRIES;
        }
        let waiting = self.node.last_index() - self.keystore.applied();
        (waiting as usize).div_ceil(2).clamp(2 * MANY, MOST_ENTRIES)
    }

    /// Applies committed entries and sends the answers that are now due.
    pub fn apply(&mut self, now: Now) {
        match self.keystore.is_half_applied() {
            true => self.apply_part(now),
            false => self.apply_committed(now),
        }
        if !self.keystore.is_half_applied() {
            self.answer_due(now);
        }
    }

    fn apply_committed(&mut self, now: Now) {
        let mut entries = self.committed.take(self.most_at_once());
        assert!(entries.is_empty() || !self.awaits_state, "the core returns none for now");
        let mut parts = entries.chunks(PREFETCH_KEYS);
        if let Err(Stop::Unreadable(why)) =
            parts.try_for_each(|entries| self.apply_entries(now, entries))
        {
            self.committed.end(why);
        }
        entries.drain(..entries.partition_point(|entry| entry.index <= self.keystore.applied()));
        if !entries.is_empty() {
            self.note_progress(now);
        }
        self.committed.reuse(entries);
    }

    fn answer_due(&mut self, now: Now) {
        self.wake_transactions(now);
        if let Some(jobs) = self.reads.take_awaiting_time() {
            self.resume(now, jobs);
        }
        while let Some(jobs) = self.reads.take_confirmed(self.keystore.applied()) {
            self.answer_confirmed(now, jobs);
        }
        self.serve_waiters(now);
        self.serve_watches(now);
        self.serve_channels(now);
        self.prune_hashes(now);
        self.report_expiries(now);
        self.telemetry.process.counters.set_replaced_bytes(self.keystore.replaced_bytes());
    }

    /// Continues with batches that have waited for the time or for their turn, in their order.
    fn resume(&mut self, now: Now, jobs: Jobs) {
        for job in jobs {
            // The state that a read index was for may have made room for a snapshot.
            match job.has_writes() || self.awaits_state {
                true => self.route(now, job),
                false => self.answer_confirmed(now, Jobs::from([job])),
            }
        }
    }

    /// Answers batches of reads.
    fn answer_confirmed(&mut self, now: Now, mut jobs: Jobs) {
        let mut prefetched = 0;
        loop {
            if prefetched == 0 {
                prefetched = prefetch::of_reads(&self.keystore, &jobs);
            }
            let Some(job) = jobs.pop_front() else { return };
            prefetched = prefetched.saturating_sub(job.keys_to_read().count());
            let Some(job) = self.mind_deadlines(now, job) else { continue };
            if job.waiter_poll().is_some() {
                self.take_waiter(now, job);
                continue;
            }
            let Some(job) = self.channels.take(now, job) else { continue };
            let Some(job) = self.watches.take(now, job) else { continue };
            let Some(job) = self.reads.lists.take(job) else { continue };
            let Some(mut job) = self.pace_reads(now, job) else { continue };
            if self.claim_stale(&mut job) {
                self.route(now, job);
                continue;
            }
            job.leave_too_many_keys();
            self.answer_until_log(&mut job);
            if job.is_at_long_read() { self.begin_long_read(job) } else { job.finish() }
        }
    }

    /// Why this server cannot apply the next committed entry, if that is so.
    pub fn unreadable(&self) -> Option<&str> {
        self.committed.unreadable()
    }

    /// Applies entries whose items are read into the processor's cache together.
    ///
    /// # Errors
    /// The reason why one of them, and so none after it, can be applied.
    fn apply_entries(&mut self, now: Now, entries: &[Entry<Payload>]) -> Result<(), Stop> {
        let commands: Vec<_> = entries.iter().map(prefetch::decode).collect();
        let hashes = prefetch::of_writes(&self.keystore, &commands);
        for ((entry, command), hash) in entries.iter().zip(&commands).zip(hashes) {
            if let Some(Ok(command)) = command
                && !self.keystore.prepare(entry.index, command)
            {
                return Err(Stop::NoTime);
            }
            let job = self.take_job(now, entry);
            match command {
                None => self.keystore.advance(entry.index),
                Some(Ok(command)) => self.apply_command(now, entry, (command, hash), job)?,
                // It must come from a newer program.
                Some(Err(error)) => {
                    if let Some(job) = job {
                        job.give_up(Refusal::OutcomeUnknown);
                    }
                    return Err(Stop::Unreadable(format!(
                        "entry {} of the log cannot be applied: {error}. Start this server with the \
                         newest program of its cluster. Its files are unharmed",
                        entry.index
                    )));
                }
            }
        }
        Ok(())
    }

    /// Applies a command, and answers the batch that waits for it.
    fn apply_command(
        &mut self,
        now: Now,
        entry: &Entry<Payload>,
        (command, hash): (&Command<'_>, u64),
        mut job: Option<Box<Job>>,
    ) -> Result<(), Stop> {
        // Reads that came before this write see the state before it, at the time of its entry.
        self.keystore.begin(entry.index, command);
        if !command.reads.is_empty() {
            self.keep_early_reads(now, command);
        }
        if let Some(job) = &mut job {
            // Transactions have entries even for the reads between their writes.
            if job.cursor == 0 && !job.has_transactions {
                prefetch::of_next_reads(&self.keystore, job);
            }
            let is_past = job.attempt.is_exposed() && !self.keystore.is_new(command);
            self.answer_reads(job, is_past);
            #[cfg(any(test, feature = "simulation"))]
            if is_past && job.has_transactions {
                self.count_repeat();
            }
        }
        let before = self.keystore.cas_counter();
        let applied = self.keystore.apply_begun(command, hash);
        // The token of the item that this entry stores.
        let cas = Some(self.keystore.cas_counter()).filter(|cas| *cas != before);
        if applied == Applied::Unfinished {
            self.unfinished = Some(Unfinished { entry: entry.clone(), job });
            return Err(Stop::NoTime);
        }
        self.answer_applied(now, entry.index, command, (applied, cas), job);
        Ok(())
    }

    /// Does what follows from a command that was just applied. `cas` is the token of its item.
    #[inline(always)]
    fn answer_applied(
        &mut self,
        now: Now,
        index: Index,
        command: &Command<'_>,
        (applied, cas): (Applied, Option<u64>),
        job: Option<Box<Job>>,
    ) {
        self.waiters.note(&command.action);
        self.admission.activity.note_applied(now, &self.node, &self.keystore);
        let verdict = self.integrity.applied(&self.node, &mut self.keystore, &command.action);
        if let Some(verdict) = verdict {
            self.propose_own(now, verdict);
        }
        // Each eviction is counted by the leader alone.
        if let Applied::Evicted(evicted) = applied
            && self.node.is_leader()
        {
            self.telemetry.count_evicted(evicted);
        }
        if applied == Applied::Outdated {
            return self.run_again(now, index, job);
        }
        let Some(mut job) = job else {
            if let Action::Write(Operation::OpenSession(open)) = &command.action {
                self.note_session(now, open.session);
            }
            return;
        };
        match applied {
            Applied::Done(outcome) => match &command.action {
                Action::Effects(effects) => {
                    self.answer_effects(&mut job, (command, effects), outcome);
                }
                Action::Part(_) => {
                    self.answer_effects(&mut job, (command, &Effects::default()), outcome);
                }
                _ => self.answer_write(&mut job, outcome, cas),
            },
            // The session has ended between two parts of the batch. Its forwarder opens another one
            // for the rest, of which nothing is executed.
            Applied::NoSession if job.has_outlived_its_session() => {
                self.proposals.abandon(index);
                return job.leave_rest();
            }
            Applied::NoSession if job.batch.needs_outcome() => {
                self.proposals.abandon(index);
                return self.ended(now, job, Ended::SessionUnknown);
            }
            Applied::NoSession => job.answer_without_session(),
            Applied::Noted
            | Applied::Evicted(_)
            | Applied::Forgotten
            | Applied::Outdated
            | Applied::Unfinished => {
                job.answer_refused(Refusal::OutcomeUnknown);
                job.applied();
            }
        }
        // If the next write may have taken effect before, the reads in front of it wait until that
        // is known.
        if !job.attempt.is_exposed() || !job.has_writes() {
            self.answer_until_log(&mut job);
        }
        let Some(job) = self.proposals.applied(index, job) else { return };
        // Writes of such a batch that the core did not take were not executed either.
        let is_whole = job.cursor == job.batch.requests.len();
        if is_whole || (job.forwarded.is_some() && job.has_no_session()) {
            self.finish(job);
        } else {
            // The core took only a part of the batch. If the sender had to begin again, a large
            // batch would never come to its end.
            self.route(now, job);
        }
    }

    /// Ends a batch whose requests are all answered.
    fn finish(&mut self, job: Box<Job>) {
        match job.forwarded {
            // If the forwarder sent the batch only once, it can send it again under another
            // session.
            Some(id) if job.has_no_session() => {
                self.forwarding.refuse(id, Rejection::SessionUnknown);
            }
            _ => job.finish(),
        }
    }

    /// Takes the batch that waits for this entry. Batches that have lost their place in the log are
    /// routed again.
    fn take_job(&mut self, now: Now, entry: &Entry<Payload>) -> Option<Box<Job>> {
        while let Some(lost) = self.proposals.take_lost(entry) {
            self.ended(now, lost, Ended::NotExecuted);
            self.forwarding.unpark = true;
        }
        self.proposals.take(entry)
    }
}

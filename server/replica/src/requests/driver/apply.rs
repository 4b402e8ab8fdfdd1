//! Applies committed entries to the keystore, and answers the requests that waited for them.
//!
//! A `Job` is a batch of requests with its processing state. Most entries hold one command. A
//! *bundle* is an entry that holds several transactions, and a *series* is one large write that
//! spans several entries. A batch is *exposed* if an earlier attempt may have executed it.

use base::telemetry::counts::Counted;
use cluster::forward::{AttemptOutcome, Rejection};
use frontend::Batch;
use model::operation::Operation;
use model::response::{Refusal, Response};
use raft::{Entry, Index};
use state::command::{Action, Command, Payload};
use state::keystore::{Applied, PREFETCH_KEYS};

use super::Driver;
use crate::requests::job::prefetch::{self, decode};
use crate::requests::job::{Job, Jobs};
use crate::requests::local::{LocalState, Now};
use crate::requests::writes::answer_entry;
use crate::requests::writes::unlogged::Results;

/// With this many entries to apply or batches to answer, it pays to flush outgoing messages first.
/// The flush takes less time than that work, and the peers can work in the meantime.
const FLUSH_THRESHOLD: usize = 8;

/// The maximum number of entries applied in one turn, however small they are.
const MAX_ENTRIES_PER_TURN: usize = 16 * 1024;

/// The reason why applying entries stops early.
enum StopReason {
    /// This turn has spent its budget.
    BudgetSpent,
    /// The previous entry swapped databases, so the precomputed key hashes are outdated.
    Swapped,
    Unreadable(String),
}

impl Driver {
    /// Returns whether [`Driver::apply`] has so much to do that outgoing messages should be flushed
    /// first.
    pub fn has_much_to_apply(&self) -> bool {
        self.local.committed.len() + self.reads.next_confirmed() >= FLUSH_THRESHOLD
    }

    /// Applies committed entries and sends the answers that are now due.
    pub fn apply(&mut self, now: Now) {
        match self.local.keystore.is_half_applied() {
            true => self.apply_part(now),
            false => self.apply_committed(now),
        }
        if !self.local.keystore.is_half_applied() {
            self.answer_due(now);
        }
    }

    fn apply_committed(&mut self, now: Now) {
        let mut entries = self.local.committed.take(max_entries_to_apply(&self.local));
        assert!(
            entries.is_empty() || !self.local.awaits_snapshot,
            "the Raft core must not return committed entries while a snapshot is being installed"
        );
        let mut parts = entries.chunks(PREFETCH_KEYS);
        if let Err(StopReason::Unreadable(why)) =
            parts.try_for_each(|entries| self.apply_entries(now, entries))
        {
            self.local.committed.halt(why);
        }

        // Return the entries that were not applied to the queue.
        let applied = self.local.keystore.applied();
        entries.drain(..entries.partition_point(|entry| entry.index <= applied));
        if !entries.is_empty() {
            self.local.note_progress(now);
        }
        self.local.committed.reuse(entries);
    }

    /// Applies a group of entries, prefetching their items into the CPU cache together.
    ///
    /// # Errors
    /// Returns the reason why an entry, and therefore all later ones, cannot be applied now.
    fn apply_entries(&mut self, now: Now, entries: &[Entry<Payload>]) -> Result<(), StopReason> {
        let commands: Vec<_> = entries.iter().map(prefetch::decode).collect();
        let hashes = prefetch::of_writes(&self.local.keystore, &commands);
        for ((entry, command), hash) in entries.iter().zip(&commands).zip(hashes) {
            self.writes.unlogged.check(&self.local.keystore);
            if let Some(Ok(command)) = command
                && !self.local.keystore.prepare(entry.index, command)
            {
                return Err(StopReason::BudgetSpent);
            }
            // Reroute the batches whose entries were overwritten in the log.
            while let Some(lost) = self.writes.proposals.take_lost(entry) {
                self.forwarding.retry(now, &self.local, lost);
                self.forwarding.unpark = true;
            }
            let job = self.writes.proposals.take(entry);
            match command {
                None => self.local.keystore.advance(entry.index),
                Some(Ok(command)) => self.apply_command(now, entry, (command, hash), job)?,
                // An undecodable command must come from a newer release.
                Some(Err(error)) => {
                    if let Some(job) = job {
                        job.abandon(Refusal::OutcomeUnknown);
                    }
                    return Err(StopReason::Unreadable(format!(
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
    ) -> Result<(), StopReason> {
        // Reads that precede this write in the batch see the state before it, at the entry's
        // timestamp.
        self.local.keystore.begin(entry.index, command);
        if matches!(command.action, Action::Bundle(_)) {
            self.apply_bundle(now, entry.index, command, job);
            return Ok(());
        }
        self.local.telemetry.changes += u64::from(command.may_change_items());
        if !command.reads.is_empty() {
            self.reads.recalled.keep_early_reads(now, &self.local, command);
        }
        if let Some(job) = &mut job {
            self.answer_before(job, command);
        }
        let before = self.local.keystore.cas_counter();
        let applied = self.local.keystore.finish_apply(command, hash);
        // The CAS token of the item that this entry stored, if any.
        let cas = Some(self.local.keystore.cas_counter()).filter(|cas| *cas != before);
        if applied == Applied::Unfinished {
            self.unfinished = Some((entry.clone(), job));
            return Err(StopReason::BudgetSpent);
        }
        self.answer_applied(now, entry.index, command, (applied, cas), job);
        if command.swaps_databases() { Err(StopReason::Swapped) } else { Ok(()) }
    }

    /// Answers the requests that precede this command's write in the batch.
    #[inline(always)]
    fn answer_before(&mut self, job: &mut Job, command: &Command<'_>) {
        // Batches of transactions need no prefetch here, because even the reads between their
        // writes have entries.
        if job.cursor == 0 && !job.has_transactions && job.batch.requests.len() > 1 {
            prefetch::of_requests(&self.local.keystore, job.remaining());
        }
        let is_past =
            job.attempt.may_have_executed() && !self.local.keystore.is_first_application(command);
        self.answer_reads(job, is_past);
        if is_past && job.has_transactions {
            self.local.telemetry.repeated += 1;
        }
    }

    /// Applies and answers the transactions of a bundle, which share one entry. The batch continues
    /// only after the last of them, so that nothing runs against a partially applied entry.
    #[inline(never)]
    fn apply_bundle(
        &mut self,
        now: Now,
        index: Index,
        command: &Command<'_>,
        mut job: Option<Box<Job>>,
    ) {
        let mut bundle = Vec::with_capacity(PREFETCH_KEYS);
        bundle.extend(command.unbundle());
        let mut hashes = [0; PREFETCH_KEYS];
        // The transaction whose result determines how the batch continues. It is the first one that
        // interrupts the batch, or else the last one of the bundle.
        let mut decisive = None;
        for (number, bundled) in bundle.iter().enumerate() {
            if number.is_multiple_of(PREFETCH_KEYS) {
                hashes = prefetch::of_bundle(&self.local.keystore, &bundle[number..]);
            }
            if let (Some(job), None) = (&mut job, &decisive) {
                self.answer_before(job, bundled);
            }
            let applied =
                self.local.keystore.apply_bundled(bundled, hashes[number % PREFETCH_KEYS]);
            self.polls.waiters.signal_keys(&bundled.action);
            self.local.telemetry.changes += u64::from(bundled.may_change_items());

            // An outdated transaction interrupts the batch. So does an unknown session, if the
            // batch is then handed back or retried (see `answer_applied`).
            let is_interrupted =
                |job: &Job| job.has_outlived_its_session() || job.batch.needs_outcome();
            let is_decisive = number + 1 == bundle.len()
                || applied == Applied::Outdated
                || (applied == Applied::NoSession && job.as_deref().is_some_and(is_interrupted));
            if is_decisive {
                decisive.get_or_insert((bundled, applied));
            } else if let (Some(job), None) = (&mut job, &decisive) {
                answer_entry(&mut self.local, job, bundled, applied, None);
            }
        }
        let (bundled, applied) = decisive.expect("a bundle has a last transaction");
        self.answer_applied(now, index, bundled, (applied, None), job);
    }

    /// Applies the next part of a series (a large write that spans several entries). Nothing reads
    /// the keystore until the last part is applied.
    #[cold]
    fn apply_part(&mut self, now: Now) {
        self.local.note_progress(now);
        let applied = self.local.keystore.apply_next_part();
        if applied != Applied::Unfinished
            && let Some((entry, job)) = self.unfinished.take()
            && let Some(Ok(command)) = decode(&entry)
        {
            self.answer_applied(now, entry.index, &command, (applied, None), job);
        }
    }

    /// Handles the consequences of a command that was just applied, and answers its batch. `cas` is
    /// the CAS token of the stored item.
    #[inline(always)]
    fn answer_applied(
        &mut self,
        now: Now,
        index: Index,
        command: &Command<'_>,
        (applied, cas): (Applied, Option<u64>),
        job: Option<Box<Job>>,
    ) {
        let Driver { local, forwarding, executor, polls, writes, .. } = self;
        let LocalState { node, keystore, integrity, .. } = local;
        polls.waiters.signal_keys(&command.action);
        writes.admission.activity.note_applied(now, node, keystore);
        if let Some(verdict) = integrity.applied(node, keystore, &command.action) {
            local.propose_internal(now, verdict);
        }
        // Only the leader counts evictions, so that each is counted once.
        if let Applied::Evicted(evicted) = applied
            && local.node.is_leader()
        {
            local.telemetry.count_evicted(evicted);
        }
        if applied == Applied::Outdated {
            executor.note_outdated(index, &local.node);
            local.telemetry.outdated += 1;
            // The entry is *outdated*: it was computed from a different state than it was applied
            // to, so it had no effect. All later entries of the batch are outdated too, so rerun
            // the batch from here.
            let Some(job) = job else { return };
            writes.proposals.abandon(index);
            return self.route(now, job);
        }
        let Some(mut job) = job else {
            if let Action::Write(Operation::OpenSession(open)) = &command.action {
                forwarding.note_session(now, local, open.session);
            }
            return;
        };
        // The session that identifies the batch's writes ended after some of them were applied.
        // None of the remaining requests were executed. The server or load balancer that forwarded
        // the batch opens a new session for them.
        if applied == Applied::NoSession && job.has_outlived_its_session() {
            writes.proposals.abandon(index);
            return job.finish_in_part();
        }
        if applied == Applied::NoSession && job.batch.needs_outcome() {
            writes.proposals.abandon(index);
            return forwarding.attempt_ended(now, local, job, AttemptOutcome::SessionUnknown);
        }
        answer_entry(local, &mut job, command, applied, cas);
        // If an earlier attempt may have executed the next write, the reads before it must wait
        // until that is known.
        if !job.attempt.may_have_executed() || !job.has_writes() {
            self.answer_reads(&mut job, false);
        }
        let Some(job) = self.writes.proposals.applied(index, job) else { return };
        match job.forwarded.filter(|_| job.has_no_session()) {
            // Nothing was executed, so a forwarder that sent the batch only once can retry with
            // another session.
            Some(id) => self.forwarding.refuse(id, Rejection::SessionUnknown),
            None if job.cursor == job.batch.requests.len() => job.finish(),
            // The core accepted only part of the batch. Continue here, because a large batch would
            // never finish if the sender had to start over.
            None => self.route(now, job),
        }
    }

    /// Serves everything that waits for the applied state: deferred batches, reads, polls and
    /// expiry.
    fn answer_due(&mut self, now: Now) {
        self.executor.pacing.wake(now.mono_us);
        if self.local.shard_layout().is_some() {
            self.advance_moves(now);
        }
        if !self.writes.unlogged.is_empty() {
            self.answer_unlogged(now);
        }
        if !self.deferred.is_empty() {
            for job in std::mem::take(&mut self.deferred) {
                // The state that the read index referred to may have been released for a snapshot.
                match job.has_writes() || self.local.awaits_snapshot {
                    true => self.route(now, job),
                    false => self.answer_confirmed(now, Jobs::from([job])),
                }
            }
        }
        while let Some(jobs) = self.reads.take_confirmed(self.local.keystore.applied()) {
            self.answer_confirmed(now, jobs);
        }
        if self.local.keystore.is_preparing() && !self.local.awaits_snapshot {
            let jobs = self.reads.take_overtaking(&self.local);
            self.answer_confirmed(now, jobs);
        }
        if !self.polls.waiters.is_empty() {
            self.polls.waiters.serve(now, &self.local, &mut self.executor, &mut self.forwarding);
        }
        if self.polls.watches.len() > 0 {
            self.polls.watches.serve(now, &self.local);
            if self.polls.watches.needs_read(now, &self.local.node) {
                self.handle_client(now, Batch::detached(Vec::new()));
                self.reads.request_read_index(now, &mut self.local.node);
            }
        }
        self.propose_own_transactions(now);
        let Driver { local, polls, expiry, .. } = self;
        polls.channels.serve(now, local);
        polls.changes.serve(now, local);
        expiry.report_expiries(now, local);
        local.process.counters.set_replaced_bytes(local.keystore.replaced_bytes());
    }
}

/// Returns the maximum number of entries to apply at once.
///
/// Clients that wait for their replies move in lockstep. If the leader answered all of them before
/// reading new requests, the disks would be idle while it works, and it would be idle while they
/// work. The leader therefore answers half of the clients and proposes their next writes before
/// answering the rest.
fn max_entries_to_apply(local: &LocalState) -> usize {
    // No clients are waiting here for entries from earlier terms.
    if !local.node.is_leader() || !local.committed.begins_in(local.node.term()) {
        return MAX_ENTRIES_PER_TURN;
    }
    let waiting = local.node.last_index() - local.keystore.applied();
    (waiting as usize).div_ceil(2).clamp(2 * FLUSH_THRESHOLD, MAX_ENTRIES_PER_TURN)
}

// Replies to writes that needed no log entry. See `writes/unlogged.rs`.

impl Driver {
    /// Answers the unlogged writes that are due, and reroutes the remainder of their batches.
    fn answer_unlogged(&mut self, now: Now) {
        while let Some((mut job, results)) = self.writes.unlogged.take_due(&self.local) {
            if let Some(results) = results {
                self.answer_with(&mut job, results);
            }
            if job.remaining().is_empty() { job.finish() } else { self.route(now, job) }
        }
    }

    /// Answers a batch's unlogged writes, which needed no log entry, with their computed `results`.
    fn answer_with(&mut self, job: &mut Job, results: Results) {
        match results {
            Results::Short(results) => {
                // The reads among these results must not run again on a later state.
                job.log_reads(job.cursor..results.last().map_or(job.cursor, |(last, _)| last + 1));
                for (position, done) in results {
                    self.answer_reads(job, false);
                    debug_assert_eq!(job.cursor, position);
                    self.local.telemetry.counts.add_get(done.keys_read, done.hits);
                    self.local.telemetry.counts.add(Counted::CmdSet, job.is_at_write().into());
                    job.batch.responder(job.cursor).send(Response::Replied(&done.reply));
                    job.advance();
                }
            }
            Results::Long => {
                self.answer_reads(job, false);
                self.local.telemetry.counts.add(Counted::CmdSet, job.is_at_write().into());
                let reply =
                    job.encoded_reply.take().expect("a long transaction's task stores its reply");
                job.answer_encoded(*reply);
            }
        }
        // The reads that follow need no separate confirmation of leadership. The confirmation for
        // the unlogged write covers them, just as the commit of a logged write would.
        self.answer_reads(job, false);
    }
}

//! Executes log entries on the keystore, and answers the batches that wait for them.
//!
//! Every server executes each committed entry. A leader also *runs ahead*: it executes its own
//! entries before they are committed, so that the next transaction sees their effects. The keystore
//! can undo such entries (see `dataset/undo` in the `state` crate), and their replies stay in their
//! batches until the commit (see `proposals.rs`).
//!
//! A transaction is executed as it is proposed (`transactions.rs`). A memcached write does not
//! depend on earlier entries until it is executed, so it usually waits for its commit, when a whole
//! group of them can be prefetched together. It is executed earlier only if something needs the
//! state after it.
//!
//! **Invariant.** Nothing that depends on an uncommitted entry leaves the leader, except that entry
//! itself, the hint that wakes a blocked pop, and the samples of queues in monitoring reports.

use base::telemetry::counts::Counted;
use model::item::Stamp;
use model::operation::{Operation, Outcome};
use model::request::Request;
use model::response::{Refusal, Response};
use model::transaction::{Effects, Reply};
use raft::{Entry, Index};
use state::command::{Action, Command, Payload};
use state::keystore::{Applied, PREFETCH_KEYS, PostWriteView, WorkShare};

use super::Writes;
use super::expiry::MAX_SWEEP_SLOTS;
use crate::requests::job::items::answer_write;
use crate::requests::job::{Job, prefetch};
use crate::requests::local::status::{Backlog, answer_stats};
use crate::requests::local::{LocalState, Now};
use crate::requests::polls::Polls;
use crate::requests::reads::Reads;
use crate::requests::reads::answer::answer_each;
use crate::requests::transactions::Executor;

/// The components that executing an entry involves.
pub(crate) struct Engine<'a> {
    pub(crate) local: &'a mut LocalState,
    pub(crate) executor: &'a mut Executor,
    pub(crate) reads: &'a mut Reads,
    pub(crate) polls: &'a mut Polls,
    pub(crate) writes: &'a mut Writes,
    /// The number of batches that wait for a leader, for statistics.
    pub(crate) parked: usize,
}

impl Engine<'_> {
    /// Executes the entries up to the end of the log, and returns whether that was possible. If not,
    /// more entries must be committed first.
    #[inline]
    pub(crate) fn run_ahead(&mut self, now: Now) -> bool {
        while !self.local.is_caught_up() && !self.local.ahead.is_blocked {
            self.local.ahead.is_blocked = !self.execute_next(now);
        }
        self.local.is_caught_up()
    }

    /// Like [`Engine::run_ahead`], for a batch that waits if this fails. Also ensures that an entry
    /// with this `stamp` does not have to expire too many items at once.
    #[inline]
    pub(crate) fn prepare_state(&mut self, now: Now, stamp: Stamp) -> bool {
        self.run_ahead(now);
        if !self.local.require_state(now) {
            return false;
        }
        // Such an entry would be a barrier. Still more items would expire while it commits, so the
        // next entry could be one as well. Advance the clock in steps instead, one per turn.
        let Some(clock_ms) = self.local.keystore.clock_step_before(stamp.clock_ms) else {
            return true;
        };
        if !self.local.ahead.needs_next_turn {
            if !self.local.propose_stamped(now, Stamp { clock_ms, ..stamp }, Action::Clock) {
                return true;
            }
            self.local.ahead.needs_next_turn = self.run_ahead(now);
        }
        false
    }

    /// Executes the next entry ahead of its commit, and returns whether that was possible.
    fn execute_next(&mut self, now: Now) -> bool {
        let LocalState { node, keystore, committed, .. } = &*self.local;
        let index = keystore.executed() + 1;
        let entry = self.local.may_run_ahead().then(|| node.entry(index).or(committed.get(index)));
        let Some(entry) = entry.flatten().cloned() else { return false };
        let Ok(command) = prefetch::decode(&entry).transpose() else { return false };

        // A reply that only the batch has would be lost if it were withdrawn. And this server must
        // not use a session of its own before that is committed.
        let awaits_commit = match self.writes.proposals.job_of(&entry) {
            Some(job) => job.encoded_reply.is_some(),
            None => command.is_some_and(|it| opened_session(&it).is_some()),
        };
        if awaits_commit || !self.try_run_ahead(command.as_ref()) {
            return false;
        }
        match &command {
            Some(command) => {
                self.execute(now, &entry, command, self.local.keystore.first_key_hash(command));
            }
            None => self.local.keystore.advance(index),
        }
        true
    }

    /// Makes the keystore record the next entry, which must then be executed. Returns `false` if
    /// that entry has to wait.
    #[inline]
    pub(super) fn try_run_ahead(&mut self, command: Option<&Command<'_>>) -> bool {
        let LocalState { node, keystore, ahead, .. } = self.local;
        ahead.term = Some(node.term());
        ahead.needs_next_turn |= keystore.slots_left(WorkShare::Applying) == 0;
        keystore.try_run_ahead(command)
    }

    /// Executes an entry, and answers the batch that waits for it. `hash` is the command's
    /// `first_key_hash`. Returns `false` if the entry ends a series, which is then half applied.
    #[inline]
    pub(crate) fn execute(
        &mut self,
        now: Now,
        entry: &Entry<Payload>,
        command: &Command<'_>,
        hash: u64,
    ) -> bool {
        let mut lent = self.writes.proposals.lend(entry);
        let mut job = lent.as_mut().map(|(_, job)| &mut **job);
        self.begin(entry.index, command, job.as_deref());
        if !command.reads.is_empty() {
            self.reads.recalled.keep_early_reads(now, self.local, command);
        }
        let applied = match command.action {
            Action::Bundle(_) => self.execute_bundle(command, job.as_deref_mut()),
            _ => self.execute_write(command, hash, job.as_deref_mut(), None),
        };
        let is_finished = applied != Applied::Unfinished;
        if is_finished {
            self.end(now, command, applied);
            job.into_iter().for_each(|job| self.answer_reads_after(job));
        }
        if let Some((place, job)) = lent {
            self.writes.proposals.give_back(place, entry.index - u64::from(!is_finished), job);
        }
        is_finished
    }

    /// Answers the batch of a series, whose last part has just been applied with this result.
    #[cold]
    pub(crate) fn end_series(&mut self, now: Now, entry: &Entry<Payload>, applied: Applied) {
        let Some(Ok(command)) = prefetch::decode(entry) else { return };
        self.polls.waiters.signal_keys(&command.action);
        self.end(now, &command, applied);
        if let Some((place, mut job)) = self.writes.proposals.lend(entry) {
            answer_entry(self.local, &mut job, &command, (applied, None), None);
            self.answer_reads_after(&mut job);
            self.writes.proposals.give_back(place, entry.index, job);
        }
    }

    /// Advances the keystore's index and clock to those of an entry.
    #[inline(always)]
    pub(super) fn begin(&mut self, index: Index, command: &Command<'_>, job: Option<&Job>) {
        if let Some(job) = job.filter(|_| self.local.keystore.is_ahead()) {
            self.writes.proposals.mark(index, job);
        }
        self.local.keystore.begin(index, command);
    }

    /// Executes the transactions of a bundle, which share one entry.
    #[inline(never)]
    fn execute_bundle(&mut self, command: &Command<'_>, mut job: Option<&mut Job>) -> Applied {
        let mut bundle = Vec::with_capacity(PREFETCH_KEYS);
        bundle.extend(command.unbundle());
        let mut applied = Applied::Internal;
        for group in bundle.chunks(PREFETCH_KEYS) {
            let hashes = prefetch::of_bundle(&self.local.keystore, group);
            for (bundled, hash) in group.iter().zip(hashes) {
                applied = self.execute_write(bundled, hash, job.as_deref_mut(), None);
            }
        }
        applied
    }

    /// Executes the action of the entry that has [begun](Engine::begin), or one transaction of its
    /// bundle, and answers `job` up to that request. `reply` is the transaction's reply, if the
    /// caller has just computed it.
    #[inline(always)]
    pub(super) fn execute_write(
        &mut self,
        command: &Command<'_>,
        hash: u64,
        job: Option<&mut Job>,
        reply: Option<&Reply>,
    ) -> Applied {
        // Reads that precede this write in the batch see the state before it, at the entry's
        // timestamp.
        let mut job = job.filter(|job| !job.has_lost_session);
        if let Some(job) = &mut job {
            self.answer_reads_before(job, command);
        }
        let before = self.local.keystore.cas_counter();
        let applied = self.local.keystore.finish_apply(command, hash);
        self.polls.waiters.signal_keys(&command.action);
        if let Some(job) = job.filter(|_| applied != Applied::Unfinished) {
            // The CAS token of the item that this entry stored, if any.
            let cas = Some(self.local.keystore.cas_counter()).filter(|cas| *cas != before);
            answer_entry(self.local, job, command, (applied, cas), reply);
        }
        applied
    }

    /// Does the bookkeeping for an entry that has been executed.
    #[inline(always)]
    pub(super) fn end(&mut self, now: Now, command: &Command<'_>, applied: Applied) {
        let LocalState { node, keystore, integrity, telemetry, .. } = self.local;
        // Only the leader counts evictions, and only the first time that it executes their entry.
        if let Applied::Evicted(evicted) = applied
            && node.is_leader()
            && (node.term(), keystore.executed()) > self.writes.last_eviction
        {
            self.writes.last_eviction = (node.term(), keystore.executed());
            telemetry.count_evicted(evicted);
        }
        if let Some(verdict) = integrity.applied(node, keystore, &command.action) {
            self.local.propose_internal(now, verdict);
        }
    }

    /// Answers the requests that precede this command's write in the batch.
    #[inline(always)]
    fn answer_reads_before(&mut self, job: &mut Job, command: &Command<'_>) {
        // Batches of transactions need no prefetch here, because even the reads between their
        // writes have entries.
        if job.cursor == 0 && !job.has_transactions && job.batch.requests.len() > 1 {
            prefetch::of_requests(&self.local.keystore, job.remaining());
        }
        let is_past =
            job.attempt.may_have_executed() && !self.local.keystore.is_first_application(command);
        self.answer_among_writes(job, is_past);
        if is_past && job.has_transactions {
            self.local.telemetry.repeated += 1;
        }
    }

    /// Answers the requests that follow the write which was just answered.
    ///
    /// Reads before a later write are left in two cases. If an earlier attempt may have executed
    /// that write, they must wait until that is known. If the batch continues after a barrier, they
    /// must be logged with that write, so that a retry gets the same replies.
    #[inline(always)]
    pub(super) fn answer_reads_after(&mut self, job: &mut Job) {
        let leaves_reads = job.attempt.may_have_executed() || job.is_at_barrier;
        if !job.has_lost_session && !(leaves_reads && job.has_writes()) {
            self.answer_among_writes(job, false);
        }
    }

    /// Like [`Engine::answer_reads`], for a batch whose replies wait for all executed entries.
    /// `is_past` is whether the next write already took effect in an earlier attempt.
    #[inline(always)]
    pub(super) fn answer_among_writes(&mut self, job: &mut Job, is_past: bool) {
        if job.is_at_read(is_past) {
            // A revision that one of these reads reports must include the batch's own writes.
            self.local.keystore.depend_on_all();
            self.answer_requests(job, is_past, true);
        }
    }

    /// Answers requests from the cursor up to the next one that needs a log entry.
    #[inline]
    pub(crate) fn answer_reads(&mut self, job: &mut Job) {
        self.answer_requests(job, false, false);
    }

    fn answer_requests(&mut self, job: &mut Job, is_past: bool, awaits_commit: bool) {
        let past = is_past.then_some(&self.reads.recalled);
        while answer_each(self.local, self.executor, job, past)
            && let mut to = job.batch.responder(job.cursor)
            && let Request::Stats { what } = to.request
        {
            // Sweep a little first. Otherwise the statistics would still count the items that a
            // prefix delete (`mx`) has just removed, even if there are only a few.
            self.local.keystore.sweep(MAX_SWEEP_SLOTS);
            let backlog = backlog(self.reads, self.polls, self.writes, self.parked);
            answer_stats(self.local, (backlog, awaits_commit), what, &mut to);
            job.advance();
        }
    }
}

/// Counts the batches that are waiting in each component.
pub(crate) fn backlog(reads: &Reads, polls: &Polls, writes: &Writes, parked: usize) -> Backlog {
    let (proposed, watches) = (writes.proposals.len(), polls.watches.len());
    Backlog { proposed, reads: reads.len(), parked, watches }
}

/// Returns the session that `command` opens, if any.
#[inline]
pub(crate) fn opened_session(command: &Command<'_>) -> Option<u64> {
    let Action::Write(Operation::OpenSession(open)) = &command.action else { return None };
    Some(open.session)
}

/// Answers the write that was just executed. `cas` is the CAS token of the item that it stored.
#[inline(always)]
fn answer_entry(
    local: &mut LocalState,
    job: &mut Job,
    command: &Command<'_>,
    (applied, cas): (Applied, Option<u64>),
    reply: Option<&Reply>,
) {
    match applied {
        Applied::Done(outcome) => match &command.action {
            Action::Effects(_) | Action::Part(_) => {
                answer_effects(local, job, command, outcome, reply);
            }
            _ => answer_operation(local, job, outcome, cas),
        },
        // None of the remaining requests were executed, and their sender can open a new session.
        Applied::NoSession if job.has_outlived_its_session() || job.batch.needs_outcome() => {
            job.has_lost_session = true;
            return;
        }
        Applied::NoSession => return job.answer_without_session(),
        Applied::Internal
        | Applied::Evicted(_)
        | Applied::Forgotten
        | Applied::Outdated
        | Applied::Unfinished => job.answer_refused(Refusal::OutcomeUnknown),
    }
    job.applied();
}

fn answer_operation(local: &mut LocalState, job: &mut Job, outcome: Outcome, cas: Option<u64>) {
    let limit = job.reply_limit();
    if job.cursor < job.batch.requests.len()
        && let mut to = job.batch.responder(job.cursor)
        && let Request::Write { operation, confirm } = to.request
    {
        local.telemetry.counts.add_write(operation, confirm, outcome);
        let lookups = answer_write(outcome, cas, &PostWriteView(&local.keystore), limit, &mut to);
        local.telemetry.counts.add_missing(&lookups);
    }
    job.advance();
}

#[inline]
fn answer_effects(
    local: &mut LocalState,
    job: &mut Job,
    command: &Command<'_>,
    outcome: Outcome,
    computed: Option<&Reply>,
) {
    // The effects of a series were already counted when its transaction ran.
    let effects = if let Action::Effects(it) = &command.action { it } else { &Effects::default() };
    let counts = &mut local.telemetry.counts;
    counts.add(
        if effects.flushes.is_empty() { Counted::CmdSet } else { Counted::CmdFlush },
        job.is_at_write().into(),
    );
    counts.add(Counted::TotalItems, local.keystore.last_stored_items());

    // A duplicate gets the reply of its first execution, whatever this attempt has computed.
    let is_duplicate = local.keystore.has_skipped();
    if let Some(reply) = job.encoded_reply.take().filter(|_| !is_duplicate) {
        return job.answer_encoded(*reply);
    }
    if let Some(reply) = computed.filter(|_| !is_duplicate) {
        job.batch.responder(job.cursor).send(Response::Replied(reply));
        return job.advance();
    }
    let reply = local.keystore.reply_to(command, effects, outcome);
    let space = job.reply_capacity();
    job.batch.responder(job.cursor).send(match &reply {
        Some(reply) if reply.is_error() || reply.bytes() <= space => Response::Replied(reply),
        Some(_) | None => Response::Refused(Refusal::OutcomeUnknown),
    });
    job.advance();
}

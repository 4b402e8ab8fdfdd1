//! Runs the transactions of a batch on the leader, in order, and proposes their effects.
//!
//! If none of them has effects, they need no entries (`unlogged.rs`). Otherwise all are logged,
//! including those without effects, so that their replies are committed and a retry gets the same
//! replies.
//!
//! Each transaction runs against the state at the end of the log. Its effects are then executed at
//! once, by the same code as on a follower, and its reply goes into the batch. If its entry is a
//! *barrier*, which cannot be executed before it is committed, the rest of the batch waits for that.
//!
//! Small transactions share an entry, called a *bundle*. A transaction gets its own entry if its
//! log index matters. For example, a flush removes the items that were written at lower indexes,
//! and `WATCH` compares the index of an item's last write with the index at which it was read.

use std::time::Duration;

use base::telemetry::counts::Counted;
use bytes::BytesMut;
use frontend::LogPosition;
use model::item::Stamp;
use model::limits::REPLY_PART_BYTES;
use model::response::{PREFETCH_KEYS, Response};
use model::transaction::{OUT_OF_MEMORY, REPLY_TOO_LARGE, Reply, RunOutput, Transaction};
use raft::Index;
use state::command::{Action, Command, Payload, RequestId};
use state::keystore::sessions::WriteStatus;

use super::Writes;
use super::disk_limit::{self, DISK_FULL};
use super::engine::Engine;
use super::proposals::Span;
use super::unlogged::may_skip_log;
use crate::requests::job::early_reads::{LoggedReads, MAX_LOGGED_BYTES, referred_key};
use crate::requests::job::{Job, Step, prefetch};
use crate::requests::local::{LocalState, Node, Now};
use crate::requests::placement;
use crate::requests::transactions::task::is_large_read;
use crate::requests::transactions::write_view;

/// A batch that is still waiting this close to its deadline is refused as not executed. Otherwise
/// its outcome would be reported as unknown.
pub(crate) const DEADLINE_MARGIN: Duration = Duration::from_millis(300);

/// Effects larger than this get their own entry, which avoids copying them.
const MAX_BUNDLED_EFFECTS_BYTES: usize = 4 * 1024;

/// A bundle is closed at this size, or after this much work. It is applied in one turn, and
/// watchers receive its events in one reply.
const BUNDLE_BYTES: usize = 16 * 1024;
const BUNDLE_WORK_BYTES: usize = 256 * 1024;

/// A bundle whose transactions are executed, but that is not proposed yet.
struct OpenBundle {
    id: Option<RequestId>,
    /// The batch position of the bundle's first transaction.
    first: usize,
    work_bytes: usize,
}

/// The entries that were proposed together for a batch.
#[derive(Default)]
struct Proposed {
    span: Option<Span>,
    /// The last of these entries that was executed, or 0 if none was.
    executed: Index,
    /// The batch position after the last logged transaction.
    end: usize,
    /// The results so far and their positions, as long as none has needed an entry.
    unlogged: Vec<(usize, RunOutput)>,
    bundle: Option<OpenBundle>,
    /// The batch position after the last transaction that may be proposed together with these.
    planned_end: usize,
    /// The total size of the replies, and its limit.
    reply_bytes: usize,
    reply_capacity: usize,
    reads: LoggedReads,
}

impl Proposed {
    /// Proposes an entry, for which [`Node::check_proposal`] has succeeded.
    #[inline(always)]
    fn add(&mut self, now: Now, node: &mut Node, entry: Payload) {
        let (index, term) = node.propose(now.mono_us, entry).expect("the proposal was checked");
        self.span.get_or_insert(Span { first: index, last: index, term }).last = index;
    }
}

/// The reason why the next transaction of a batch is not proposed now.
enum StopReason {
    /// All transactions are proposed, or the next one must wait for a later turn or a commit.
    EndOfRun,
    /// The core refuses proposals, because too much is uncommitted or leadership is being
    /// transferred.
    Refused,
    /// The next transaction only reads, and its reply is too large for the log.
    LargeRead,
    /// The transaction at this position needs a thread.
    Long(usize),
    /// A transaction used its own revision (its log index), and assumed that the transactions
    /// before it need no entries. They turned out to need entries, so the revision was wrong.
    WrongRevision,
}

fn transaction_at(job: &Job, position: usize) -> &Transaction {
    job.batch.requests[position].transaction().expect("the position is that of a transaction")
}

impl Engine<'_> {
    /// Proposes the batch's next transactions. Those that must wait are proposed once the last of
    /// these is committed.
    #[inline]
    pub(crate) fn propose_transactions(
        &mut self,
        now: Now,
        stamp: Stamp,
        mut job: Box<Job>,
    ) -> Step {
        let follows_barrier = std::mem::take(&mut job.is_at_barrier) && !job.should_flush_replies();
        if job.is_done_in_part() && !follows_barrier {
            // Send the replies so far. The remaining requests are resent with a fresh time limit.
            job.finish_in_part();
            return Step::Done;
        }
        if job.cursor > 0 {
            self.local.note_progress(now);
        }
        if !self.prepare_state(now, stamp) {
            job.is_at_barrier = follows_barrier;
            return Step::Throttle(job);
        }
        let mut job = match placement::admit_writes(&self.local.keystore, stamp, job) {
            Ok(job) => job,
            Err(step) => return step,
        };
        job.encoded_reply = None;
        let (planned_end, reply_capacity) = (job.plan_entries(), job.reply_capacity());
        let mut proposed = Proposed { planned_end, reply_capacity, ..Proposed::default() };
        let stop = self.propose_each(now, stamp, &mut job, &mut proposed);
        self.close_bundle(now, stamp, &mut proposed);
        if self.executor.pacing.next_deadline().is_some() {
            self.local.note_progress(now);
        }
        if let Some(span) = proposed.span {
            // Allow a follow-up batch only if the replies are small. Large replies must be sent
            // before their connection produces more.
            if proposed.end == job.batch.requests.len()
                && proposed.reply_bytes <= MAX_LOGGED_BYTES
                && !job.batch.has_deferred()
                && !job.attempt.has_ids()
            {
                job.batch.report_place(LogPosition { term: span.term });
            }
            match proposed.executed == span.last {
                true => self.answer_reads_after(&mut job),
                false => job.is_at_barrier = true,
            }
            self.writes.proposals.wait(now, span, proposed.executed.max(span.first - 1), job);
            return Step::Done;
        }
        if !proposed.unlogged.is_empty() {
            self.answer_unlogged(now, job, proposed.unlogged);
            return Step::Done;
        }

        // Nothing was proposed and no result was kept, so `stop` decides the next step.
        match stop {
            StopReason::WrongRevision => {
                job.needs_entries = true;
                Step::Route(job)
            }
            StopReason::Refused => Step::Retry(job),
            StopReason::LargeRead => {
                job.split_before_writes();
                Step::Route(job)
            }
            StopReason::Long(position) => {
                let task = self.executor.task(self.local, &job, position, stamp);
                self.writes.long.begin(now, self.local, self.executor, task, job);
                Step::Done
            }
            StopReason::EndOfRun => Step::Throttle(job),
        }
    }

    /// Runs and proposes as many of the batch's transactions as currently possible.
    #[inline]
    fn propose_each(
        &mut self,
        now: Now,
        stamp: Stamp,
        job: &mut Job,
        proposed: &mut Proposed,
    ) -> StopReason {
        let end = proposed.planned_end;
        let (mut next, mut prefetched_end) = (job.cursor, job.cursor);
        while let Some(position) = job.next_transaction(next..end) {
            next = position + 1;
            let is_script = transaction_at(job, position).needs().interpreter;
            if proposed.reply_bytes > REPLY_PART_BYTES
                || !self.executor.pacing.allows(now.mono_us, is_script)
            {
                break;
            }
            if position >= prefetched_end && next < end {
                prefetch::of_requests(&self.local.keystore, &job.batch.requests[position..end]);
                prefetched_end = position + PREFETCH_KEYS;
            }

            // A retry of a write that has taken effect need not run, because its entry is skipped.
            let done = match self.is_repeat(stamp, job, position) {
                true => RunOutput::of_reply(Reply::Nil),
                false => match self.run(now, stamp, (job, position), proposed) {
                    Ok(done) => done,
                    Err(stop) => return stop,
                },
            };
            proposed.reply_bytes += done.reply.bytes();
            if self.may_omit(stamp, job, &done, proposed) {
                // Stop after a large reply, because a later write would force it into the log.
                if is_large_read(&done)
                    && referred_key(transaction_at(job, position), &done).is_none()
                {
                    next = end;
                }
                proposed.unlogged.push((position, done));
                continue;
            }

            // This transaction needs an entry, so the ones before it must be logged too.
            if !proposed.unlogged.is_empty()
                && let Err(stop) = self.log_earlier(now, stamp, job, &done, proposed)
            {
                return stop;
            }
            if let Err(stop) = self.log(now, stamp, (job, position), &done, proposed) {
                return stop;
            }
            self.executor.recycle(done);
        }
        StopReason::EndOfRun
    }

    /// Runs the transaction at `position`, and checks its result against all limits.
    #[inline(always)]
    fn run(
        &mut self,
        now: Now,
        stamp: Stamp,
        (job, position): (&Job, usize),
        proposed: &mut Proposed,
    ) -> Result<RunOutput, StopReason> {
        // If the entry can refer to a key instead of holding the reply, the limit on logged reads
        // does not apply.
        let transaction = transaction_at(job, position);
        let mut done = self.executor.run(self.local, transaction, stamp, true);
        let refers_to_key = referred_key(transaction, &done).is_some();
        if !refers_to_key && !proposed.reads.admit(transaction, &done) {
            return Err(StopReason::LargeRead);
        }
        let is_large = !refers_to_key && is_large_read(&done) && !job.attempt.may_have_executed();
        if done.is_unfinished || (is_large && !self.may_omit(stamp, job, &done, proposed)) {
            return Err(StopReason::Long(position));
        }
        let space = proposed.reply_capacity.saturating_sub(proposed.reply_bytes);
        if done.reply.bytes() > space {
            done.abort(REPLY_TOO_LARGE);
        }

        // Enforce the memory and disk limits. If the memory limit refuses a script, run it again
        // with its writes refused, so that it can catch the error.
        if self.has_limit()
            && !self.admit(now, stamp, &mut done, proposed)
            && transaction.needs().interpreter
        {
            done = self.executor.run_in_full_store(self.local, transaction, stamp);
            if done.is_unfinished || is_large_read(&done) || done.reply.bytes() > space {
                return Err(StopReason::Long(position));
            }
            self.admit(now, stamp, &mut done, proposed);
        }
        Ok(done)
    }

    /// Returns whether a transaction may skip the log. It must change nothing, and no earlier
    /// transaction of this run may be logged.
    #[inline]
    fn may_omit(&self, stamp: Stamp, job: &Job, done: &RunOutput, proposed: &Proposed) -> bool {
        done.needs_no_entry()
            && proposed.span.is_none()
            && proposed.bundle.is_none()
            && (!proposed.unlogged.is_empty() || may_skip_log(self.local, job, stamp))
    }

    /// Answers transactions that needed no entry. The replies wait until the state that they saw is
    /// confirmed. That confirmation also covers the reads around them.
    fn answer_unlogged(&mut self, now: Now, mut job: Box<Job>, results: Vec<(usize, RunOutput)>) {
        let mark = job.mark();
        for (position, done) in results {
            job.log_reads(position..position + 1);
            self.answer_among_writes(&mut job, false);
            debug_assert_eq!(job.cursor, position);
            self.local.telemetry.counts.add_get(done.keys_read, done.hits);
            self.local.telemetry.counts.add(Counted::CmdSet, job.is_at_write().into());
            job.batch.responder(job.cursor).send(Response::Replied(&done.reply));
            job.advance();
        }
        self.answer_among_writes(&mut job, false);
        self.writes.unlogged.wait(now, &mut self.local.node, job, mark);
    }

    /// Logs the transactions without effects that ran before `next`, which needs an entry.
    #[inline(never)]
    fn log_earlier(
        &mut self,
        now: Now,
        stamp: Stamp,
        job: &mut Job,
        next: &RunOutput,
        proposed: &mut Proposed,
    ) -> Result<(), StopReason> {
        let earlier = std::mem::take(&mut proposed.unlogged);
        if next.observed_revision || earlier[1..].iter().any(|(_, done)| done.observed_revision) {
            return Err(StopReason::WrongRevision);
        }
        earlier.iter().try_for_each(|(at, done)| self.log(now, stamp, (job, *at), done, proposed))
    }

    /// Logs and executes the result of the transaction at `position`.
    ///
    /// # Errors
    /// Returns the reason why no later transaction can be logged now, whether or not this one was.
    #[inline(always)]
    fn log(
        &mut self,
        now: Now,
        stamp: Stamp,
        (job, position): (&mut Job, usize),
        done: &RunOutput,
        proposed: &mut Proposed,
    ) -> Result<(), StopReason> {
        // Do not bundle a transaction that would be the only one in its bundle, that is a barrier,
        // that depends on its log index, or that is large.
        let effects = done.effects(None, &[]);
        let needs_own_entry = (proposed.bundle.is_none() && position + 1 == proposed.planned_end)
            || done.changes_more_than_items()
            || done.observed_revision
            || effects.changes.len() + done.reply.bytes() > MAX_BUNDLED_EFFECTS_BYTES;
        if needs_own_entry {
            self.close_bundle(now, stamp, proposed);
        }
        if proposed.bundle.is_none() && self.local.node.check_proposal().is_err() {
            return Err(StopReason::Refused);
        }

        let mut reply = std::mem::take(&mut self.writes.reply);
        encode_reply(self.local, stamp, transaction_at(job, position), done, &mut reply);
        self.local.telemetry.counts.add_get(done.keys_read, done.hits);
        job.log_reads(position..position + 1);
        proposed.end = position + 1;
        let id = job.request_id_at(position);
        let effects = done.effects(Some(self.local.keystore.position().skips), &reply);
        let command = Command::new(stamp, id, Action::Effects(effects));

        let is_executed = proposed.bundle.is_some() || self.begin_entry(&command, job, proposed);
        if is_executed {
            let hash = self.local.keystore.first_key_hash(&command);
            self.execute_write(&command, hash, Some(job), Some(&done.reply));
        }
        if needs_own_entry || !is_executed {
            let encode = |out: &mut BytesMut| command.encode(out);
            let payload = self.writes.proposals.payload(effects.encoded_bytes(), encode);
            proposed.add(now, &mut self.local.node, payload);
        } else {
            let open =
                proposed.bundle.get_or_insert(OpenBundle { id, first: position, work_bytes: 0 });
            open.work_bytes += done.work_bytes;
            self.writes.bundle.add(position - open.first, &effects);
            // A skipped write changes the guard, which all transactions of a bundle share.
            if self.local.keystore.has_skipped()
                || open.work_bytes >= BUNDLE_WORK_BYTES
                || self.writes.bundle.encoded_bytes() >= BUNDLE_BYTES
            {
                self.close_bundle(now, stamp, proposed);
            }
        }
        reply.clear();
        reply.shrink_to(REPLY_PART_BYTES);
        self.writes.reply = reply;
        if is_executed && !job.has_lost_session { Ok(()) } else { Err(StopReason::EndOfRun) }
    }

    /// Begins to execute the next entry, whose first transaction is `command`. Returns `false` if
    /// the entry cannot be executed now.
    #[inline(always)]
    fn begin_entry(&mut self, command: &Command<'_>, job: &Job, proposed: &mut Proposed) -> bool {
        if !self.local.may_run_ahead() || !self.try_run_ahead(Some(command)) {
            return false;
        }
        proposed.executed = self.local.node.last_index() + 1;
        self.begin(proposed.executed, command, Some(job));
        self.local.integrity.count_command();
        true
    }

    /// Proposes the open bundle, if there is one.
    #[inline]
    fn close_bundle(&mut self, now: Now, stamp: Stamp, proposed: &mut Proposed) {
        let Some(open) = proposed.bundle.take() else { return };
        let Writes { bundle, proposals, .. } = &mut *self.writes;
        let command = Command::new(stamp, open.id, bundle.action());
        let payload = proposals.payload(bundle.encoded_bytes(), |out| command.encode(out));
        bundle.clear();
        proposed.add(now, &mut self.local.node, payload);
    }

    /// Returns whether the request at `position` has already taken effect in an earlier attempt.
    #[inline]
    fn is_repeat(&self, stamp: Stamp, job: &Job, position: usize) -> bool {
        let id = job.attempt.may_have_executed().then(|| job.request_id_at(position)).flatten();
        let known = id.map(|id| self.local.keystore.look_up_write(id, stamp));
        matches!(known, Some(WriteStatus::Applied(_)))
    }

    /// Makes space for the effects, or discards them all. Returns `false` if the memory limit
    /// refuses them.
    fn admit(
        &mut self,
        now: Now,
        stamp: Stamp,
        done: &mut RunOutput,
        proposed: &mut Proposed,
    ) -> bool {
        let growth = write_view(self.local, stamp).growth_by(&done.effects(None, &[]));
        if done.needs_memory && !disk_limit::allows(self.local, growth) {
            done.abort(DISK_FULL);
            return true;
        }
        let choices = self.writes.admission.evictions.pending_choices();
        let fits = self.writes.admission.admit_effects(&mut self.local.keystore, growth);
        // An eviction spares a victim only if a later entry than the current one stores it again.
        if self.writes.admission.evictions.pending_choices() > choices {
            self.close_bundle(now, stamp, proposed);
        }
        if fits || !done.needs_memory {
            return true;
        }
        let LocalState { keystore, telemetry, .. } = self.local;
        telemetry.count_out_of_memory(now, 1, keystore);
        done.abort(OUT_OF_MEMORY);
        false
    }
}

/// Encodes a transaction's reply for its entry, which can refer to an item instead of copying its
/// value.
#[inline]
fn encode_reply(
    local: &LocalState,
    stamp: Stamp,
    transaction: &Transaction,
    done: &RunOutput,
    out: &mut Vec<u8>,
) {
    if !matches!(done.reply, Reply::Bulk(_) | Reply::Array(_)) {
        return done.reply.encode(out);
    }
    match referred_key(transaction, done) {
        Some(key) => write_view(local, stamp).encode_read(&done.reply, (0, key), out),
        None => write_view(local, stamp).encode_reply(done, out),
    }
}

//! Runs the transactions of a batch on the leader, in order, and proposes their effects.
//!
//! If none of them has effects, they need no entries (`unlogged.rs`). Otherwise all are logged,
//! including those without effects, so that their replies are committed and a retry gets the same
//! replies.
//!
//! Transactions run against the *lookahead*, the leader's prediction of the state after all entries
//! in its log are applied. An entry's *guard* records the assumption that the earlier entries take
//! effect as predicted. If that turns out to be wrong, the entry is *outdated* and has no effect.
//!
//! Small transactions share an entry, called a *bundle*. A transaction gets its own entry if its
//! log index matters. For example, a flush removes the items that were written at lower indexes,
//! and `WATCH` compares the index of an item's last write with the index at which it was read. A
//! database swap also gets its own entry, because the lookahead cannot predict the state after it.

use std::time::Duration;

use bytes::BytesMut;
use frontend::LogPosition;
use model::item::Stamp;
use model::limits::REPLY_PART_BYTES;
use model::response::PREFETCH_KEYS;
use model::settings::Class;
use model::transaction::{OUT_OF_MEMORY, REPLY_TOO_LARGE, Reply, Requirements, RunOutput};
use state::command::{Action, Command, Payload, RequestId};
use state::keystore::sessions::WriteStatus;

use super::Writes;
use super::disk_limit::{self, DISK_FULL};
use super::proposals::{Cost, Span};
use super::unlogged::{ObservedState, Results, may_skip_log};
use crate::requests::job::early_reads::{LoggedReads, MAX_LOGGED_BYTES, referred_key};
use crate::requests::job::{Job, Step, prefetch};
use crate::requests::local::{LocalState, Node, Now};
use crate::requests::polls::waiters::Waiters;
use crate::requests::transactions::task::is_large_read;
use crate::requests::transactions::{Executor, view_of};

/// A batch that is still waiting this close to its deadline is refused as not executed. Otherwise
/// its outcome would be reported as unknown.
pub(crate) const DEADLINE_MARGIN: Duration = Duration::from_millis(300);

/// Effects larger than this get their own entry, which avoids copying them.
const MAX_BUNDLED_EFFECTS_BYTES: usize = 4 * 1024;

/// A bundle is closed at this size, or after this much work. It is applied in one turn, and
/// watchers receive its events in one reply.
const BUNDLE_BYTES: usize = 16 * 1024;
const BUNDLE_WORK_BYTES: usize = 256 * 1024;

/// A bundle that is not proposed yet. If it has a guard, the lookahead already has its
/// transactions.
struct OpenBundle {
    id: Option<RequestId>,
    /// The batch positions of the bundle's first and last transactions.
    first: usize,
    last: usize,
    work_bytes: usize,
}

/// The entries that were proposed together for a batch.
#[derive(Default)]
struct Proposed {
    span: Option<Span>,
    cost: Cost,
    /// The batch position after the last proposed transaction.
    end: usize,
    /// Whether the entries have guards. Either all or none do, because if one entry is outdated,
    /// all later entries of the batch must be too.
    is_guarded: bool,
    /// The results so far and their positions, as long as none has needed an entry.
    unlogged: Vec<(usize, RunOutput)>,
    bundle: Option<OpenBundle>,
    /// The batch position after the last transaction that may be proposed together with these.
    planned_end: usize,
    reply_bytes: usize,
}

impl Proposed {
    /// Proposes the entry for the transactions up to the position `last`.
    #[inline(always)]
    fn add(
        &mut self,
        now: Now,
        node: &mut Node,
        entry: Payload,
        last: usize,
    ) -> Result<(), StopReason> {
        let (index, term) = node.propose(now.mono_us, entry).or(Err(StopReason::Refused))?;
        self.span.get_or_insert(Span { first: index, last: index, term }).last = index;
        self.end = last + 1;
        Ok(())
    }
}

/// The reason why the next transaction of a batch is not proposed now.
enum StopReason {
    /// All transactions are proposed, or the next one must wait for a later turn.
    EndOfRun,
    /// The core refused the proposal, because too much is uncommitted or leadership is being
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

/// The components needed to turn transactions into log entries.
pub(crate) struct Proposer<'a> {
    pub(crate) local: &'a mut LocalState,
    pub(crate) executor: &'a mut Executor,
    pub(crate) writes: &'a mut Writes,
    pub(crate) waiters: &'a mut Waiters,
}

impl Proposer<'_> {
    /// Proposes the batch's next transactions. Those that must wait are proposed once the last of
    /// these is answered.
    #[inline]
    pub(crate) fn propose(&mut self, now: Now, stamp: Stamp, mut job: Box<Job>) -> Step {
        if job.is_done_in_part() {
            // Send the replies so far. The remaining requests are resent with a fresh time limit.
            job.finish_in_part();
            return Step::Done;
        }
        if job.cursor > 0 {
            self.local.note_progress(now);
        }
        job.encoded_reply = None;
        let end = job.plan_entries();
        // Enforcing a limit requires the sizes of the items that the writes replace, and therefore
        // a guard.
        let is_guarded = self.has_limit()
            || job.follows().is_some()
            || self.notifications_need_state()
            || self.local.may_become_shard()
            || job.to_propose(end).any(|(_, transaction)| transaction.needs().state);
        let mut proposed =
            Proposed { end: job.cursor, planned_end: end, is_guarded, ..Proposed::default() };
        let stop = self.propose_each(now, stamp, &job, &mut proposed);
        let stop = self.close_bundle(now, stamp, &mut proposed).err().unwrap_or(stop);
        job.log_reads(job.cursor..proposed.end);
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
                let guard = is_guarded.then(|| self.executor.lookahead.guard());
                job.batch.report_place(LogPosition { term: span.term, guard });
            }
            self.writes.proposals.wait(now, span, job, proposed.cost);
            return Step::Done;
        }

        // No transaction needed an entry. Their replies wait until the state they saw is confirmed.
        if !proposed.unlogged.is_empty() {
            let guard = is_guarded.then(|| self.executor.lookahead.guard());
            let seen = ObservedState::at_end(&self.local.node, stamp, guard);
            let results = Results::Short(proposed.unlogged);
            self.writes.unlogged.wait(now, &mut self.local.node, job, results, seen);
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
            StopReason::Long(position) if self.executor.look_ahead(self.local) => {
                let task = self.executor.task(self.local, &job, position, stamp);
                self.writes.long.begin(now, self.local, self.executor, task, job);
                Step::Done
            }
            StopReason::Long(_) | StopReason::EndOfRun => Step::Throttle(job),
        }
    }

    /// Runs and proposes as many of the batch's transactions as currently possible.
    #[inline]
    fn propose_each(
        &mut self,
        now: Now,
        stamp: Stamp,
        job: &Job,
        proposed: &mut Proposed,
    ) -> StopReason {
        let Proposed { is_guarded, planned_end: end, .. } = *proposed;
        let mut reads = LoggedReads::default();
        let mut net_growth = 0;
        let mut prefetched_end = job.cursor;
        for (position, transaction) in job.to_propose(end) {
            let Requirements { interpreter, .. } = transaction.needs();
            let may_run = proposed.reply_bytes <= REPLY_PART_BYTES
                && self.executor.pacing.allows(now.mono_us, interpreter)
                && self.look_ahead(proposed);
            if !may_run {
                break;
            }
            if is_guarded && position >= prefetched_end {
                prefetch::of_requests(&self.local.keystore, &job.batch.requests[position..end]);
                prefetched_end = position + PREFETCH_KEYS;
            }

            // Run the transaction. If its entry can refer to a key instead of holding the reply,
            // the limit on logged reads does not apply.
            let mut done = self.executor.run(self.local, transaction, stamp, is_guarded);
            let refers_to_key = is_guarded && referred_key(transaction, &done).is_some();
            if !refers_to_key && !reads.admit(transaction, &done) {
                return StopReason::LargeRead;
            }

            // A transaction that changes nothing may skip the log, unless an earlier one is logged.
            let may_omit = |local: &LocalState, done: &RunOutput| {
                done.needs_no_entry()
                    && proposed.span.is_none()
                    && proposed.bundle.is_none()
                    && (!proposed.unlogged.is_empty() || may_skip_log(local, job, stamp))
            };

            // Move a long transaction to a thread. That is unnecessary for a retry of a write that
            // has taken effect, because its new entry is skipped.
            let is_large =
                !refers_to_key && is_large_read(&done) && !job.attempt.may_have_executed();
            let is_long = done.is_unfinished || (is_large && !may_omit(self.local, &done));
            if is_long && !self.is_repeat(stamp, job.request_id_at(position)) {
                return StopReason::Long(position);
            }
            if proposed.reply_bytes + done.reply.bytes() > job.reply_capacity() {
                done.abort(REPLY_TOO_LARGE);
            }

            // Enforce the memory and disk limits. If the memory limit refuses a script, run it
            // again with its writes refused, so that it can catch the error.
            let mut growth = self.admit(now, stamp, &mut done, net_growth);
            if growth.is_none()
                && interpreter
                && !self.is_repeat(stamp, job.request_id_at(position))
            {
                done = self.executor.run_in_full_store(self.local, transaction, stamp);
                let fits = proposed.reply_bytes + done.reply.bytes() <= job.reply_capacity();
                if done.is_unfinished || is_large_read(&done) || !fits {
                    return StopReason::Long(position);
                }
                growth = self.admit(now, stamp, &mut done, net_growth);
            }
            let growth = growth.unwrap_or(0);
            proposed.reply_bytes += done.reply.bytes();
            if may_omit(self.local, &done) {
                proposed.unlogged.push((position, done));
                // Stop here, because a later write would force this large reply into the log.
                if is_large {
                    break;
                }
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
            proposed.cost.growth += growth.max(0).unsigned_abs();
            // Only later transactions of this batch may use the memory that it frees. If the entry
            // that frees the memory turns out to be outdated, their entries are outdated too. That
            // is not guaranteed for other batches.
            net_growth += growth;
        }
        StopReason::EndOfRun
    }

    /// Logs the transactions without effects that ran before `next`, which needs an entry.
    #[inline(never)]
    fn log_earlier(
        &mut self,
        now: Now,
        stamp: Stamp,
        job: &Job,
        next: &RunOutput,
        proposed: &mut Proposed,
    ) -> Result<(), StopReason> {
        let earlier = std::mem::take(&mut proposed.unlogged);
        if next.observed_revision || earlier[1..].iter().any(|(_, done)| done.observed_revision) {
            return Err(StopReason::WrongRevision);
        }
        for (at, done) in &earlier {
            self.log(now, stamp, (job, *at), done, proposed)?;
            if !self.look_ahead(proposed) {
                return Err(StopReason::EndOfRun);
            }
        }
        Ok(())
    }

    /// Proposes the result of the transaction at `position`, or adds it to the bundle.
    #[inline(always)]
    fn log(
        &mut self,
        now: Now,
        stamp: Stamp,
        (job, position): (&Job, usize),
        done: &RunOutput,
        proposed: &mut Proposed,
    ) -> Result<(), StopReason> {
        self.local.telemetry.counts.add_get(done.keys_read, done.hits);
        let id = job.request_id_at(position);
        let effects = done.effects(None, &[]);

        // Do not bundle a transaction that would be the only one in its bundle, that depends on its
        // log index, or that is large.
        let needs_own_entry = (proposed.bundle.is_none() && position + 1 == proposed.planned_end)
            || effects.flushes_or_swaps()
            || done.observed_revision
            || effects.changes.len() + done.reply.bytes() > MAX_BUNDLED_EFFECTS_BYTES;
        if needs_own_entry {
            self.close_bundle(now, stamp, proposed)?;
        }
        let guard = proposed.is_guarded.then(|| self.executor.lookahead.guard());

        // Encode the reply for the entry. A guarded entry can refer to the state instead of
        // copying values from it.
        let reply = &mut self.writes.reply;
        reply.clear();
        match (guard, &done.reply) {
            (Some(_), Reply::Bulk(_) | Reply::Array(_)) => {
                let view = view_of(self.local, Some(&self.executor.lookahead), stamp);
                let transaction = job.batch.requests[position].transaction();
                match transaction.and_then(|it| referred_key(it, done)) {
                    Some(key) => view.encode_read(&done.reply, (0, key), reply),
                    None => view.encode_reply(done, reply),
                }
            }
            _ => done.reply.encode(reply),
        }
        let effects = done.effects(guard, reply);
        let command = Command::new(stamp, id, Action::Effects(effects));
        self.waiters.signal_keys(&command.action);
        if needs_own_entry {
            let encode = |out: &mut BytesMut| command.encode(out);
            let payload = self.writes.proposals.payload(effects.encoded_bytes(), encode);
            reply.shrink_to(REPLY_PART_BYTES);
            return proposed.add(now, &mut self.local.node, payload, position);
        }

        // The bundle is not in the log yet, so add the effects to the lookahead directly. The next
        // transaction must see them.
        let lookahead = &mut self.executor.lookahead;
        match (guard, &proposed.bundle) {
            (None, _) => {}
            (Some(_), None) => lookahead.push(&self.local.keystore, Some(&command)),
            (Some(_), Some(_)) => lookahead.push_bundled(&self.local.keystore, &command),
        }
        let new = OpenBundle { id, first: position, last: position, work_bytes: 0 };
        let open = proposed.bundle.get_or_insert(new);
        open.last = position;
        open.work_bytes += done.work_bytes;
        self.writes.bundle.add(position - open.first, &effects);
        // Close the bundle if the guard has changed. That happens when the lookahead predicts that
        // this transaction will be skipped, and the next transaction then needs the new guard.
        let is_complete = guard.is_some_and(|guard| guard != lookahead.guard())
            || open.work_bytes >= BUNDLE_WORK_BYTES
            || self.writes.bundle.encoded_bytes() >= BUNDLE_BYTES;
        if is_complete { self.close_bundle(now, stamp, proposed) } else { Ok(()) }
    }

    /// Proposes the open bundle, if there is one.
    #[inline]
    fn close_bundle(
        &mut self,
        now: Now,
        stamp: Stamp,
        proposed: &mut Proposed,
    ) -> Result<(), StopReason> {
        let Some(open) = proposed.bundle.take() else { return Ok(()) };
        let Writes { bundle, proposals, .. } = &mut *self.writes;
        let command = Command::new(stamp, open.id, bundle.action());
        let payload = proposals.payload(bundle.encoded_bytes(), |out| command.encode(out));
        bundle.clear();
        let added = proposed.add(now, &mut self.local.node, payload, open.last);
        added.inspect_err(|_| self.executor.lookahead.clear())
    }

    /// Prepares the lookahead if the next transaction needs it. Returns whether that transaction
    /// can run now.
    #[inline]
    fn look_ahead(&mut self, proposed: &Proposed) -> bool {
        !proposed.is_guarded || proposed.bundle.is_some() || self.executor.look_ahead(self.local)
    }

    /// Returns whether even a plain `SET` must run against the lookahead, mainly because of
    /// keyspace notifications. There are two cases:
    ///
    /// - Notifications of new keys are enabled, so the `SET` must know whether its key exists.
    /// - Entries from an earlier term are still unapplied. They may contain an acknowledged change
    ///   of `notify-keyspace-events`. On a shard, they may also contain the handover of a slot.
    #[inline]
    fn notifications_need_state(&self) -> bool {
        self.local.keystore.keyspace_events().has(Class::New)
            || self.local.has_earlier_terms_to_apply()
    }

    /// Returns whether this write has already taken effect. If so, its new entry will be skipped,
    /// whatever it contains.
    fn is_repeat(&self, stamp: Stamp, id: Option<RequestId>) -> bool {
        let known = id.map(|id| self.local.keystore.look_up_write(id, stamp));
        matches!(known, Some(WriteStatus::Applied(_)))
    }

    /// Returns whether a memory or disk limit applies to the items.
    #[inline]
    fn has_limit(&self) -> bool {
        self.local.keystore.limits().memory_bytes.is_some()
            || self.local.obstacles.disk_limit.is_some()
    }

    /// Makes space for the effects, or discards them all. Returns how much they grow the keystore,
    /// or `None` if the memory limit refuses them. `earlier` is the growth caused by the preceding
    /// entries of the batch.
    fn admit(&mut self, now: Now, stamp: Stamp, done: &mut RunOutput, earlier: i64) -> Option<i64> {
        if !self.has_limit() {
            return Some(0);
        }
        let view = view_of(self.local, Some(&self.executor.lookahead), stamp);
        let growth = view.growth_by(&done.effects(None, &[]));
        let in_flight = self.writes.proposals.cost().growth.cast_signed() + earlier;
        if done.needs_memory && !disk_limit::allows(self.local, growth, in_flight) {
            done.abort(DISK_FULL);
            return Some(0);
        }
        let LocalState { keystore, telemetry, .. } = self.local;
        if self.writes.admission.admit_effects(keystore, growth, in_flight) || !done.needs_memory {
            return Some(growth);
        }
        telemetry.count_out_of_memory(now, 1, keystore);
        done.abort(OUT_OF_MEMORY);
        None
    }
}

//! Routes a batch between the driver's components until one of them answers it or holds it.
//!
//! This is where requests enter the driver. Each batch is wrapped in a `Job`, which tracks how far
//! it has been answered. The leader proposes a batch with writes, and any other server forwards it
//! to the leader. A batch of reads normally waits for a *read index*, the log index that this
//! server must have applied for the reads to be linearizable.

use std::time::Duration;

use cluster::forward::{ForwardReply, Mandate, Rejection, WriteIds};
use frontend::{Batch, LogPosition, Wait};
use model::request::RequestKind;
use model::request::poll::{Poll, WaiterStage};
use model::response::Refusal;
use model::transaction::Transaction;
use raft::NodeId;

use super::Driver;
use crate::requests::job::{ForwardId, Job, Jobs, Step, prefetch};
use crate::requests::local::Now;
use crate::requests::moves::awaits_slots;
use crate::requests::placement::{give_back, is_misplaced, is_outdated, refuse_partial_covers};
use crate::requests::polls::waiters::waiter_stage;
use crate::requests::reads::answer::claim_stale;
use crate::requests::reads::expiry::check_expiry;
use crate::requests::reads::lists::is_listing;
use crate::requests::transactions::task::TaskResult;
use crate::requests::writes::transactions::DEADLINE_MARGIN;

impl Driver {
    /// Handles a batch from one of this server's own clients, which may have assigned IDs to its
    /// writes.
    ///
    /// An empty batch is a barrier. It finishes once this server has applied everything that was
    /// acknowledged before it, and is dropped if that cannot be confirmed.
    pub fn handle_client(&mut self, now: Now, mut batch: Box<Batch>) {
        refuse_partial_covers(self.local.keystore.settings(), &mut batch);
        let deadline = self.deadline(now, &batch);
        let ids = batch.ids;
        self.note_arrival(now, &batch);
        let mut job = Job::new(batch, ids, deadline, None);
        job.lapses_at = job.batch.leader_wait_deadline(now.mono());
        self.route(now, job);
    }

    /// Handles a batch from a load balancer, or from a peer that believes this server to be the
    /// leader. `ids` identify the writes.
    pub fn handle_forwarded(
        &mut self,
        now: Now,
        from: ForwardId,
        ids: WriteIds,
        batch: Box<Batch>,
    ) {
        let deadline = self.deadline(now, &batch);
        self.note_arrival(now, &batch);
        self.route(now, Job::new(batch, ids, deadline, Some(from)));
    }

    /// Handles reads from a load balancer that checks this server's leadership itself. `mandate`
    /// names the term and the voters. The load balancer asks the followers whether the mandate
    /// still holds, and discards the replies if it does not.
    pub fn handle_mandated(
        &mut self,
        now: Now,
        from: ForwardId,
        ids: WriteIds,
        mandate: Mandate,
        batch: Box<Batch>,
    ) {
        let deadline = self.deadline(now, &batch);
        self.note_arrival(now, &batch);
        let mut job = Job::new(batch, ids, deadline, Some(from));
        job.mandate = Some(mandate);
        self.route(now, job);
    }

    /// Handles a load balancer's question whether `mandate` still holds, that is, whether its term
    /// and voters are still current on this server.
    pub fn handle_mandate_check(&mut self, now: Now, from: ForwardId, mandate: Mandate) {
        self.reads.handle_mandate_query(now, &mut self.local.node, from, mandate);
    }

    /// Counts a new batch for the hot key statistics, and for the pacing of long work.
    #[inline]
    fn note_arrival(&mut self, now: Now, batch: &Batch) {
        self.local.telemetry.hot_keys.count(&batch.requests);
        self.executor.pacing.note_arrival(now.mono_us, &batch.requests);
    }

    /// Returns the deadline for answering a batch. A batch that has already waited a long time
    /// behind others still gets a short grace period, unless no leader is known.
    fn deadline(&self, now: Now, batch: &Batch) -> Duration {
        let remaining = match self.local.node.leader() {
            Some(_) => batch.time_left().max(batch.min_time_limit()),
            None => batch.time_left(),
        };
        now.mono() + remaining
    }

    /// Handles the leader's reply to a forwarded batch.
    pub fn handle_forward_reply(
        &mut self,
        now: Now,
        from: NodeId,
        number: u64,
        reply: &ForwardReply,
    ) {
        self.forwarding.handle_reply(now, &self.local, from, number, reply);
    }

    /// Handles a batch that could not be sent to `to`, and so was not executed there.
    pub fn handle_forward_failed(&mut self, now: Now, to: NodeId, number: u64) {
        self.handle_forward_reply(now, to, number, &ForwardReply::Refused(Rejection::NotLeader));
    }

    /// Handles the result that a long transaction's thread has produced.
    pub fn handle_task_result(&mut self, now: Now, ran: TaskResult) {
        self.executor.scripts.add_bytecodes_from(&ran.scripts);
        self.local.telemetry.counts.add_get(ran.keys_read, ran.hits);
        self.executor.running = self.executor.running.saturating_sub(1);
        if !self.reads.long.awaits(&ran) {
            return self.writes.handle_task_result(now, &mut self.local, ran);
        }
        let step = self.reads.long.finish(ran.reply, &mut self.deferred);
        self.dispatch(now, step);
    }

    /// Passes a batch to the component that its remaining requests need.
    pub(super) fn route(&mut self, now: Now, mut job: Box<Job>) {
        self.undo_if_deposed();
        if let Some(place) = job.follows()
            && !self.may_follow(now, place, &job)
        {
            return job.batch.defer_all();
        }
        let Some(need) = job.required_kind() else {
            self.engine().answer_reads(&mut job);
            return job.finish();
        };
        let step = match self.local.obstacles.refusal_for_all() {
            // The forwarder may know a better server.
            Some(_) if job.forwarded.is_some() => Step::Retry(job),
            Some(why) => return job.abandon(why),
            None if job.batch.is_abandoned() => return job.abandon(Refusal::NoLeader),
            None if need == RequestKind::Read && is_outdated(&self.local.keystore, &job) => {
                give_back(job)
            }
            None if self.mover.is_courier_poll(&job) => {
                self.mover.handle_courier(now, job);
                return self.advance_moves(now);
            }
            None if job.mandate.is_some() => self.route_mandated(now, need, job),
            None if need == RequestKind::Read => self.route_read(now, job),
            None if self.local.node.is_leader() => self.propose(now, job),
            None => Step::Forward(job),
        };
        self.dispatch(now, step);
    }

    /// Returns whether a follow-up batch may be proposed. A follow-up batch is proposed before the
    /// previous batch of its connection is answered. Its entries must take effect only if the
    /// previous batch's entries, at `place`, take effect too. That is no longer certain once the
    /// term has changed.
    #[inline(never)]
    fn may_follow(&mut self, now: Now, place: LogPosition, job: &Job) -> bool {
        let local = &self.local;
        let has_term = local.node.is_leader() && local.node.term() == place.term;
        has_term
            && job.has_writes()
            && local.obstacles.refusal_for_all().or(local.obstacles.refusal_for_commits()).is_none()
            && !local.blocks_writes()
            && self.engine().run_ahead(now)
    }

    /// Carries out the step that one of the driver's components has returned.
    #[inline(always)]
    pub(super) fn dispatch(&mut self, now: Now, step: Step) {
        match step {
            Step::Done => {}
            Step::Route(job) => self.route(now, job),
            Step::Forward(job) => self.forwarding.forward(now, &self.local, job),
            Step::Retry(job) => self.forwarding.retry(now, &self.local, job),
            Step::AwaitTime(job) => self.deferred.push_back(job),
            Step::AwaitCommit(job, index) => {
                let mark = job.mark();
                self.reads.held.push(now, job, mark, index);
            }
            Step::Throttle(job) => self.throttle(now, job),
        }
    }

    /// Defers a batch to a later turn, or refuses it as busy if its deadline is near.
    fn throttle(&mut self, now: Now, job: Box<Job>) {
        let last_moment = DEADLINE_MARGIN.min(job.batch.time_limit() / 4);
        match now.mono() + last_moment < self.local.progress.deadline_of(&job) {
            true => self.deferred.push_back(job),
            false => self.forwarding.refuse_busy(now, &self.local, job),
        }
    }

    fn route_mandated(&mut self, now: Now, need: RequestKind, mut job: Box<Job>) -> Step {
        // Only pure reads may run under a mandate, because the load balancer discards the replies
        // if the mandate turns out not to hold. The reply to a write must never be discarded. Even
        // a read counts as a write if it claims a stale item.
        if need != RequestKind::Read {
            return Step::Retry(job);
        }
        job.split_by_reply_size(&self.local.keystore);
        self.reads.push_mandated(now, &self.local.node, job)
    }

    /// Decides where a batch without writes goes. It normally waits here for a read index. It is
    /// forwarded if only the leader can answer it, or if this follower cannot serve reads promptly.
    fn route_read(&mut self, now: Now, mut job: Box<Job>) -> Step {
        let Driver { local, forwarding, polls, reads, .. } = self;
        let needs_leader = |job: &Job| {
            job.transactions().any(Transaction::needs_leader)
                || job.poll().is_some_and(Poll::needs_leader)
        };
        match waiter_stage(&job) {
            // This poll removes a blocked client from the queue of waiters. The client's pop may be
            // among the parked batches, and the poll must not overtake it.
            Some(WaiterStage::Leaves)
                if job.forwarded.is_none() && !forwarding.parked.is_empty() =>
            {
                return Step::Retry(job);
            }
            Some(_) if !local.node.is_leader() => return Step::Forward(job),
            // Only a waiter's first poll needs a read index.
            Some(WaiterStage::Joins) => {}
            Some(_) => {
                return polls.park_if_poll(now, local, job).map_or_else(|step| step, Step::Retry);
            }
            None if local.other_leader().is_some()
                && (!local.can_read() || needs_leader(&job))
                && !job.is_about_this_server() =>
            {
                return Step::Forward(job);
            }
            None => {
                job.split_by_reply_size(&local.keystore);
                job.waits.begin(Wait::Majority, now.mono());
            }
        }
        reads.push(job);
        Step::Done
    }

    /// Proposes a batch's writes on the leader, either as plain operations or as transactions.
    fn propose(&mut self, now: Now, job: Box<Job>) -> Step {
        let Driver { local, forwarding, polls, writes, .. } = self;
        if local.awaits_current_format() {
            return Step::Throttle(job);
        }
        if awaits_slots(local, &job) || local.awaits_other_shards(now, &job) {
            return Step::Throttle(job);
        }
        polls.waiters.note_write(&job);
        let (stamp, mut job) = match writes.prepare(now, local, job) {
            Ok(prepared) => prepared,
            Err(step) => return step,
        };
        if !job.proposes_transactions() {
            return self.engine().propose_operations(now, stamp, job);
        }

        // Drop the IDs that this server assigned for forwarding, unless the batch may already have
        // been executed. A blocked client's pop needs IDs even on the leader, because its outcome
        // must be recoverable after a leader change.
        if !job.batch.needs_outcome() {
            job.forget_own_ids();
        } else if !forwarding.assign_ids_to_own_pop(now, local, &mut job) {
            return Step::Retry(job);
        }
        self.engine().propose_transactions(now, stamp, job)
    }

    /// Answers batches of reads whose read index is applied.
    pub(super) fn answer_confirmed(&mut self, now: Now, mut jobs: Jobs) {
        let mut prefetched = 0;
        loop {
            if prefetched == 0 {
                prefetched = prefetch::of_reads(&self.local.keystore, &jobs);
            }
            let Some(job) = jobs.pop_front() else { return };
            prefetched -= 1;
            if let Err(step) = self.read(now, job) {
                self.dispatch(now, step);
            }
        }
    }

    /// Answers one batch of confirmed reads. `Err` is the next step of a batch that must wait or go
    /// elsewhere.
    #[inline(always)]
    fn read(&mut self, now: Now, job: Box<Job>) -> Result<(), Step> {
        let Driver { local, executor, reads, polls, .. } = self;
        if local.awaits_current_format() && (local.node.is_leader() || !job.is_about_this_server())
        {
            return Err(Step::Throttle(job));
        }
        if is_misplaced(&local.keystore, &job) {
            return Err(give_back(job));
        }
        if local.awaits_other_shards(now, &job) {
            return Err(Step::Throttle(job));
        }

        // Each of the following steps may take over the batch, for example if it is a poll, a
        // listing or a save.
        let job = check_expiry(now, local, job)?;
        let job = polls.first_readers.admit(now, local, job)?;
        local.keystore.take_dependency();
        let job = polls.park_if_poll(now, local, job)?;
        // A listing reads the committed state, which must first reach the one that `check_expiry`
        // has seen.
        if local.keystore.is_ahead() && is_listing(&job) {
            return Err(Step::AwaitCommit(job, local.keystore.executed()));
        }
        let Some(mut job) = reads.lists.queue_if_listing(job) else { return Ok(()) };
        if job.has_transactions {
            if let Some(mode) = job.only_transaction().and_then(Transaction::save_mode) {
                return Err(reads.saves.answer(now, local, mode, job));
            }
            if awaits_slots(local, &job) {
                return Err(Step::Throttle(job));
            }
            if !executor.pacing.allows(now.mono_us, false) {
                local.note_progress(now);
                return Err(Step::Throttle(job));
            }
            reads.refresh_time(now, local);
        }

        // A read that claims a stale item counts as a write, so the batch must be routed again.
        if claim_stale(local, &mut job) {
            return Err(Step::Route(job));
        }
        job.split_by_key_count();
        let mark = job.mark();
        self.engine().answer_reads(&mut job);
        // A long read runs on a copy of the committed state, so wait for all executed entries.
        if job.is_at_long_read() {
            self.local.keystore.depend_on_all();
        }
        match self.local.keystore.take_dependency() {
            Some(index) => self.reads.held.push(now, job, mark, index),
            None if job.is_at_long_read() => {
                self.reads.long.begin(&mut self.local, &mut self.executor, job);
            }
            None => job.finish(),
        }
        Ok(())
    }

    /// Continues with a batch of reads that has waited for a commit.
    pub(super) fn end_read(&mut self, now: Now, job: Box<Job>) -> Step {
        if !job.remaining().is_empty() && is_misplaced(&self.local.keystore, &job) {
            return give_back(job);
        }
        let job = match self.polls.park_if_poll(now, &self.local, job) {
            Ok(job) => self.reads.lists.queue_if_listing(job),
            Err(step) => return step,
        };
        match job {
            Some(job) if job.is_at_long_read() => {
                self.reads.long.begin(&mut self.local, &mut self.executor, job);
            }
            Some(job) => job.finish(),
            None => {}
        }
        Step::Done
    }
}

//! Handles writes on the leader: admits them, proposes their entries, and replies once those are
//! applied.
//!
//! A memcached write is logged as is. A transaction runs first, and its effects are logged.

pub(super) mod admission;
mod disk_limit;
pub(super) mod expiry;
mod long;
pub(super) mod proposals;
pub(super) mod shards;
pub(super) mod transactions;
pub(super) mod unlogged;

use base::telemetry::counts::Counted;
use model::item::Stamp;
use model::operation::Outcome;
use model::request::Request;
use model::response::{Refusal, Response};
use model::transaction::Effects;
use state::command::{Action, BundleBuilder, Command};
use state::keystore::{Applied, PostWriteView};

use super::job::items::answer_write;
use super::job::{Job, Step};
use super::local::{LocalState, Now};
use super::reads::answer::claim_stale;
use super::transactions::task::{TaskResult, stored_by};
use admission::Admission;
use long::LongWrites;
use proposals::Proposals;
use unlogged::Unlogged;

#[derive(Default)]
pub(super) struct Writes {
    pub(super) admission: Admission,
    pub(super) proposals: Proposals,
    pub(super) long: LongWrites,
    pub(super) unlogged: Unlogged,
    /// The buffer for encoding the reply to a transaction.
    reply: Vec<u8>,
    bundle: BundleBuilder,
}

impl Writes {
    /// Checks whether this leader can write now. If so, returns the batch with the *stamp* for its
    /// entries, which holds the cluster time and the format version. Otherwise returns the batch's
    /// next step.
    #[inline(always)]
    pub(super) fn prepare(
        &mut self,
        now: Now,
        local: &mut LocalState,
        mut job: Box<Job>,
    ) -> Result<(Stamp, Box<Job>), Step> {
        if local.blocks_writes() {
            self.long.blocked.push_back(job);
            return Err(Step::Done);
        }
        let Some(stamp) = local.stamp(now) else { return Err(Step::AwaitTime(job)) };
        if self.admission.evictions.is_behind() {
            return Err(Step::Throttle(job));
        }
        job.split_by_reply_size(&local.keystore);
        claim_stale(local, &mut job);

        // While entries cannot commit, refuse the writes, except for deletes that may use the disk
        // reserve. If an earlier attempt may have executed the writes, a refusal could be wrong, so
        // have the batch retried instead.
        if let Some(refusal) = local.obstacles.refusal_for_commits()
            && !local.obstacles.admits_to_reserve(&job)
        {
            if job.attempt.may_have_executed() {
                return Err(Step::Retry(job));
            }
            job.refuse_writes(refusal);
        }
        Ok((stamp, job))
    }

    /// Proposes the batch's writes up to its first transaction, as far as memory and disk space
    /// allow.
    #[inline]
    pub(super) fn propose(
        &mut self,
        now: Now,
        local: &mut LocalState,
        stamp: Stamp,
        mut job: Box<Job>,
    ) -> Step {
        // In a resent batch, a store that was refused must not run after a later, logged write.
        if job.attempt.may_have_executed() && local.keystore.limits().memory_bytes.is_some() {
            match admission::refuse_overtaken(local, stamp, &mut job) {
                Some(true) => return Step::Route(job),
                Some(false) => {}
                None => return Step::Throttle(job),
            }
        }
        // Use the stamp's time, because the keystore's clock does not advance between writes.
        let now_here = Now { wall_ms: stamp.clock_ms, ..now };
        let in_flight = self.proposals.cost();
        let growth = local
            .obstacles
            .disk_limit
            .map(|_| disk_limit::admit(local, in_flight.growth, &mut job));
        let mut admitted = self.admission.admit(now_here, local, in_flight, &mut job);
        if local.keystore.limits().memory_bytes.is_none() {
            admitted.cost.growth = growth.unwrap_or(0);
        }
        if !job.has_writes() {
            return Step::Route(job);
        }
        job.forget_own_ids();
        // Raft refuses a proposal if too much is uncommitted, or during a leadership transfer. The
        // batch is then retried, either here or by the server or load balancer that forwarded it.
        // It is not answered with an error, because some clients avoid a server for seconds after a
        // single error.
        let refused = self.proposals.propose(now, &mut local.node, stamp, job, &admitted);
        refused.map_or(Step::Done, Step::Retry)
    }

    /// Handles the result of a long write, unless that write was abandoned.
    pub(super) fn handle_task_result(&mut self, now: Now, local: &mut LocalState, ran: TaskResult) {
        let in_flight = self.proposals.cost().growth.cast_signed();
        self.long.handle_task_result(
            now,
            local,
            ran,
            in_flight,
            &mut self.unlogged,
            |keystore, growth| self.admission.admit_effects(keystore, growth, in_flight),
        );
    }

    #[inline]
    pub(super) fn evict(&mut self, now: Now, local: &mut LocalState) {
        self.admission.evictions.evict(now, local, self.proposals.cost());
    }
}

/// Answers the write whose entry was just applied. `cas` is the CAS token of the item that the
/// entry stored.
#[inline(always)]
pub(crate) fn answer_entry(
    local: &mut LocalState,
    job: &mut Job,
    command: &Command<'_>,
    applied: Applied,
    cas: Option<u64>,
) {
    match applied {
        Applied::Done(outcome) => match &command.action {
            Action::Effects(_) | Action::Part(_) => answer_effects(local, job, command, outcome),
            _ => answer_operation(local, job, outcome, cas),
        },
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

fn answer_effects(local: &mut LocalState, job: &mut Job, command: &Command<'_>, outcome: Outcome) {
    // The effects of a series were already counted when its transaction ran.
    let effects = if let Action::Effects(it) = &command.action { it } else { &Effects::default() };
    let stored = stored_by(effects);
    let counts = &mut local.telemetry.counts;
    counts.add(
        if effects.flushes.is_empty() { Counted::CmdSet } else { Counted::CmdFlush },
        job.is_at_write().into(),
    );
    counts.add(Counted::TotalItems, stored as u64);
    if let Some(reply) = job.encoded_reply.take()
        && !local.keystore.has_skipped()
    {
        return job.answer_encoded(*reply);
    }
    let reply = local.keystore.reply_to(command, effects, outcome);
    let space = job.reply_capacity();
    job.batch.responder(job.cursor).send(match &reply {
        Some(reply) if reply.is_error() || reply.bytes() <= space => Response::Replied(reply),
        Some(_) | None => Response::Refused(Refusal::OutcomeUnknown),
    });
    job.advance();
}

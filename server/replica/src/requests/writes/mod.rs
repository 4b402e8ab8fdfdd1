//! Handles writes on the leader: admits them, proposes and executes their entries, and replies once
//! those are committed.
//!
//! A memcached write is logged as is. A transaction runs first, and its effects are logged.

pub(super) mod admission;
mod disk_limit;
pub(super) mod engine;
pub(super) mod expiry;
mod long;
mod operations;
pub(super) mod proposals;
pub(super) mod transactions;
pub(super) mod unlogged;

use model::item::Stamp;
use raft::{Index, Term};
use state::command::BundleBuilder;

use super::job::{Job, Step};
use super::local::{LocalState, Now};
use super::reads::answer::claim_stale;
use super::transactions::task::TaskResult;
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
    /// The last eviction entry that the statistics have counted.
    last_eviction: (Term, Index),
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

    /// Handles the result of a long write, unless that write was abandoned.
    pub(super) fn handle_task_result(&mut self, now: Now, local: &mut LocalState, ran: TaskResult) {
        self.long.handle_task_result(now, local, ran, &mut self.unlogged, |keystore, growth| {
            self.admission.admit_effects(keystore, growth)
        });
    }
}

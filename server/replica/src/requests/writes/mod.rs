//! Writes at the leader: it admits them, proposes their entries, and answers when these are applied.
//!
//! A write of memcached is an entry as it is. A transaction runs first, and its effects are the entry.

pub(super) mod admission;
pub(super) mod answer;
pub(super) mod expiry;
mod long;
pub(super) mod proposals;
pub(super) mod transactions;
pub(super) mod unlogged;

use model::operation::Stamp;
use state::command::BundleBuilder;

use super::job::{Job, Step};
use super::local::{LocalState, Now};
use super::reads::answer::claim_stale;
use super::transactions::task::Ran;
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
    /// Returns the batch with its stamp if this leader can write now, and otherwise its next step.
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
        if let Some(why) = local.obstacles.to_commits() {
            if job.attempt.is_exposed() {
                return Err(Step::Retry(job));
            }
            job.refuse_writes(why);
        }
        Ok((stamp, job))
    }

    /// Proposes the batch's writes up to its first transaction, as far as there is room for them.
    #[inline]
    pub(super) fn propose(
        &mut self,
        now: Now,
        local: &mut LocalState,
        stamp: Stamp,
        mut job: Box<Job>,
    ) -> Step {
        if job.attempt.is_exposed()
            && local.keystore.limits().memory_bytes.is_some()
            && admission::repeats::refuse_overtaken(local, stamp, &mut job)
        {
            return Step::Route(job);
        }
        // The keystore's clock stands still between writes.
        let now_here = Now { wall_ms: stamp.clock_ms, ..now };
        let admitted = self.admission.admit(now_here, local, self.proposals.cost(), &mut job);
        if !job.has_writes() {
            return Step::Route(job);
        }
        job.forget_own_ids();
        // The core refuses if too much is uncommitted, or leadership moves. The batch then waits here
        // or at its forwarder: some clients avoid a server for seconds after a single error.
        let refused = self.proposals.propose(now, &mut local.node, stamp, job, &admitted);
        refused.map_or(Step::Done, Step::Retry)
    }

    /// Takes the result of a long write, unless that was abandoned.
    pub(super) fn handle_ran(&mut self, now: Now, local: &mut LocalState, ran: Ran) {
        let under_way = self.proposals.cost().growth.cast_signed();
        self.long.handle_ran(now, local, ran, &mut self.unlogged, |keystore, growth| {
            self.admission.admit_effects(keystore, growth, under_way)
        });
    }

    #[inline]
    pub(super) fn evict(&mut self, now: Now, local: &mut LocalState) {
        self.admission.evictions.evict(now, local, self.proposals.cost());
    }
}

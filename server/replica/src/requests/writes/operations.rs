//! Admits and proposes memcached writes, which are logged as they are.
//!
//! They are applied without any check of their slots, so a shard makes that check here.

use model::item::Stamp;
use model::operation::Operation;

use super::engine::Engine;
use super::{admission, disk_limit};
use crate::requests::job::{Job, Step};
use crate::requests::local::Now;
use crate::requests::placement;

impl Engine<'_> {
    /// Proposes the batch's writes up to its first transaction, as far as memory and disk space
    /// allow.
    #[inline]
    pub(crate) fn propose_operations(&mut self, now: Now, stamp: Stamp, job: Box<Job>) -> Step {
        if self.needs_state(now, &job) && !self.prepare_state(now, stamp) {
            return Step::Throttle(job);
        }
        let Engine { local, writes, .. } = self;
        let mut job = match placement::admit_writes(&local.keystore, stamp, job) {
            Ok(job) => job,
            Err(step) => return step,
        };
        if let Some(layout) = local.shard_layout()
            && placement::refuse_foreign_writes((&local.keystore, layout), stamp, &mut job)
        {
            return Step::Route(job);
        }
        // In a resent batch, a store that was refused must not run after a later, logged write.
        if job.attempt.may_have_executed()
            && local.keystore.limits().memory_bytes.is_some()
            && admission::refuse_overtaken(&local.keystore, stamp, &mut job)
        {
            return Step::Route(job);
        }
        if local.obstacles.disk_limit.is_some() {
            disk_limit::admit(local, &mut job);
        }
        // Use the stamp's time, because the keystore's clock does not advance between writes.
        let end = writes.admission.admit(Now { wall_ms: stamp.clock_ms, ..now }, local, &mut job);
        if !job.has_writes() {
            return Step::Route(job);
        }
        job.forget_own_ids();
        // Raft refuses a proposal if too much is uncommitted, or during a leadership transfer. The
        // batch is then retried, either here or by the server or load balancer that forwarded it.
        // It is not answered with an error, because some clients avoid a server for seconds after a
        // single error.
        let refused = writes.proposals.propose(now, &mut local.node, stamp, job, end);
        refused.map_or(Step::Done, Step::Retry)
    }

    /// Returns whether the batch can be admitted only against the state at the end of the log.
    #[inline]
    fn needs_state(&self, now: Now, job: &Job) -> bool {
        // An entry can turn the cluster into a shard only if a setup of shards has begun, or if an
        // earlier leader wrote the entry.
        let may_be_shard = self.local.shard_layout().is_some()
            || self.local.may_become_shard()
            || self.local.has_earlier_terms_to_apply();
        let needs_state = may_be_shard
            || self.has_limit()
            || self.local.is_state_wanted(now)
            || job.writes().any(|(_, write)| matches!(write, Operation::OpenSession(_)));
        needs_state && job.has_writes()
    }

    /// Returns whether a memory or disk limit applies to the items.
    #[inline]
    pub(crate) fn has_limit(&self) -> bool {
        self.local.keystore.limits().memory_bytes.is_some()
            || self.local.obstacles.disk_limit.is_some()
    }
}

//! Admits and proposes memcached writes, which are logged as they are.
//!
//! A shard refuses these writes, because they would be applied without any check of their slots.

use model::item::Stamp;
use model::operation::Operation;
use model::response::Refusal;

use super::engine::Engine;
use super::{admission, disk_limit};
use crate::requests::job::{Job, Step};
use crate::requests::local::Now;

impl Engine<'_> {
    /// Proposes the batch's writes up to its first transaction, as far as memory and disk space
    /// allow.
    #[inline]
    pub(crate) fn propose_operations(&mut self, now: Now, stamp: Stamp, mut job: Box<Job>) -> Step {
        if self.needs_state(now, &job) && !self.prepare_state(now, stamp) {
            return Step::Throttle(job);
        }
        let Engine { local, writes, .. } = self;
        if local.shard_layout().is_some() && refuse_on_shard(&mut job) {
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
        let may_be_shard = self.local.may_become_shard() || self.local.has_earlier_terms_to_apply();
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

/// Refuses a batch's next memcached writes, and returns whether there are any.
#[cold]
fn refuse_on_shard(job: &mut Job) -> bool {
    // A shard still opens sessions, which recognize retried writes, because transactions also rely
    // on them to take effect only once.
    let writes = job.writes().filter(|(_, write)| !matches!(write, Operation::OpenSession(_)));
    let positions = Vec::from_iter(writes.map(|(position, _)| position));
    let has_any = !positions.is_empty();
    // If this batch is a retry, an earlier attempt may have taken effect before the cluster became
    // a shard. The client must then not be told that the write has definitely failed.
    let may_have_executed = job.attempt.may_have_executed();
    job.refuse(
        positions,
        if may_have_executed { Refusal::OutcomeUnknown } else { Refusal::Sharded },
    );
    has_any
}

//! Refuses writes that would add more data than the disks have space for. As with the memory limit,
//! commands that drain a queue are always accepted. This limit never causes evictions.

use model::response::Refusal;
use model::transaction::Reply;

use super::admission::memory_before_and_after;
use crate::requests::job::Job;
use crate::requests::local::LocalState;

/// The reply to a refused transaction. Its text matches [`Refusal::DiskFull`].
pub(super) const DISK_FULL: Reply = Reply::static_error("MISCONF disk full, not executed");

/// Returns whether the items may grow by `growth` bytes.
#[inline]
pub(super) fn allows(local: &LocalState, growth: i64) -> bool {
    let after = || local.keystore.memory_bytes().saturating_add_signed(growth);
    growth <= 0 || local.obstacles.disk_limit.is_none_or(|limit| after() <= limit)
}

/// Refuses all of a batch's memcached writes if they exceed the limit together, so that the sender
/// can retry them in order.
#[cold]
pub(super) fn admit(local: &LocalState, job: &mut Job) {
    let growths = job.writes().filter_map(|(_, write)| {
        let (old, new) = memory_before_and_after(&local.keystore, write.key()?, write);
        Some(new?.saturating_sub(old.unwrap_or(0)))
    });
    // A write that may have been executed before can no longer be refused.
    if !allows(local, growths.sum::<u64>().cast_signed()) && !job.attempt.may_have_executed() {
        job.refuse_writes(Refusal::DiskFull);
    }
}

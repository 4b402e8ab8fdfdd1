//! Refuses writes that would add more data than the disks have space for. As with the memory limit,
//! commands that drain a queue are always accepted. This limit never causes evictions.

use model::response::Refusal;
use model::transaction::Reply;

use super::admission::memory_before_and_after;
use crate::requests::job::Job;
use crate::requests::local::LocalState;

/// The reply to a refused transaction. Its text matches [`Refusal::DiskFull`].
pub(super) const DISK_FULL: Reply = Reply::static_error("MISCONF disk full, not executed");

/// Returns whether the items may grow by `growth` bytes, in addition to the `in_flight` bytes that
/// unapplied writes will add.
#[inline]
pub(super) fn allows(local: &LocalState, growth: i64, in_flight: i64) -> bool {
    let after = || local.keystore.memory_bytes().saturating_add_signed(growth + in_flight);
    growth <= 0 || local.obstacles.disk_limit.is_none_or(|limit| after() <= limit)
}

/// Returns how much a batch's memcached writes grow the items. If that exceeds the limit, refuses
/// all of them, so that the sender can retry them in order.
#[cold]
pub(super) fn admit(local: &LocalState, in_flight: u64, job: &mut Job) -> u64 {
    let growths = job.writes().filter_map(|(_, write)| {
        let (old, new) = memory_before_and_after(&local.keystore, write.key()?, write);
        Some(new?.saturating_sub(old.unwrap_or(0)))
    });
    let growth: u64 = growths.sum();
    // A write that may have been executed before can no longer be refused.
    if job.attempt.may_have_executed()
        || allows(local, growth.cast_signed(), in_flight.cast_signed())
    {
        return growth;
    }
    job.refuse_writes(Refusal::DiskFull);
    0
}

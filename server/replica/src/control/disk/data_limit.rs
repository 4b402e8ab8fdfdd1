//! Limits the size of the data, so that a checkpoint still fits on the disks.
//!
//! Only a checkpoint frees log space, and pops and deletes need log space, too. So a leader starts
//! to refuse growth while the next checkpoint still fits, and a queue can always drain.
//!
//! The limit in force is the highest one that a majority of the voters has space for. So a single
//! full disk stops no writes, like any other failure of a minority.

use std::collections::BTreeMap;
use std::time::Duration;

use cluster::control::ToPeer;
use raft::{NodeId, Time};

use super::space::DiskSpace;
use crate::control::network::send_to_peer;
use crate::control::{Links, elapsed};
use crate::requests::{Driver, Now};

/// If the data can still grow by at least this many bytes, the limit is not enforced. Enforcing it
/// costs an extra lookup for each write.
const ENFORCE_WITHIN_BYTES: u64 = 1 << 30;

/// A follower's report expires after this time, unless the follower renews it.
const REPORT_TTL: Duration = Duration::from_secs(2);

/// The followers' limits in bytes, and when they were reported.
#[derive(Default)]
pub(crate) struct DataLimits(BTreeMap<NodeId, (u64, Time)>);

impl DataLimits {
    /// Records the limit that a follower has reported.
    pub(crate) fn reported(&mut self, now: Now, from: NodeId, bytes: u64) {
        self.0.insert(from, (bytes, now.mono_us));
    }

    /// Reports this server's limit to the leader, and gives the driver the limit in force.
    pub(super) fn tick(
        &mut self,
        now: Now,
        disk: Option<DiskSpace>,
        driver: &mut Driver,
        links: &mut impl Links,
    ) {
        // Ignore this server's limit while the data is far below it.
        let near = driver.keystore().memory_bytes() + ENFORCE_WITHIN_BYTES;
        let own = disk.and_then(DiskSpace::data_limit).filter(|limit| *limit < near);
        driver.local.obstacles.own_disk_limit = own;
        if let Some((bytes, leader)) = own.zip(driver.local.other_leader()) {
            send_to_peer(leader, &ToPeer::DiskLimit { bytes }, links);
        }

        // Combine the limits of the connected voters. A voter without a recent report has no limit.
        self.0.retain(|_, (_, at)| elapsed(now, *at) < REPORT_TTL);
        if own.is_none() && self.0.is_empty() {
            driver.local.obstacles.disk_limit = None;
            return;
        }
        let node = driver.node();
        let others = node
            .membership()
            .voters()
            .filter(|id| *id != node.id() && links.path_stats(*id).is_some());
        let limits = others.map(|id| self.0.get(&id).map(|(bytes, _)| *bytes)).chain([own]);
        driver.local.obstacles.disk_limit =
            majority_limit(limits.collect(), node.membership().voters().count());
    }
}

/// Returns the highest limit that a majority of `voters` has space for. `limits` holds the limit of
/// each connected voter, where `None` means unlimited.
fn majority_limit(mut limits: Vec<Option<u64>>, voters: usize) -> Option<u64> {
    limits.sort_by_key(|limit| std::cmp::Reverse(limit.unwrap_or(u64::MAX)));
    *limits.get(voters / 2).or(limits.last())?
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn small_disk_sets_limit_only_when_needed_for_majority() {
        assert_eq!(majority_limit(vec![Some(5)], 1), Some(5));
        assert_eq!(majority_limit(vec![None, Some(5), None], 3), None);
        assert_eq!(majority_limit(vec![None, Some(5)], 3), Some(5));
        assert_eq!(majority_limit(vec![None, Some(5), Some(7)], 3), Some(7));
    }
}

//! Runs the same workload on two Raft libraries. Three nodes share one thread, and entries of
//! [`PAYLOAD_BYTES`] bytes are proposed to the leader in batches until every node has committed,
//! stored and applied them.
//!
//! Both libraries are driven in the same way:
//!
//! - Messages pass by value through a queue. Each is delivered on its own, and the receiving node's
//!   output is then processed.
//! - Payloads are shared [`Bytes`](bytes::Bytes), so cloning an entry does not copy its payload.
//! - Appending a batch of entries to an in-memory list counts as a sync. That list and the core's
//!   own copy each keep about [`KEPT_ENTRIES`] entries.
//! - Pre-vote and check-quorum are enabled. An append carries at most 256 KiB, and the number of
//!   appends in flight is not limited.

mod ours;
mod raft_rs;

pub use ours::Ours;
pub use raft_rs::RaftRs;

/// Size of a proposal.
pub const PAYLOAD_BYTES: usize = 100;

/// Entries that stay in memory for slow peers, which these have none of.
pub const KEPT_ENTRIES: usize = 8_192;

/// Bytes of appends in one message at the most.
const MAX_APPEND_BYTES: usize = 256 * 1024;

/// Three nodes with an elected leader.
pub trait Cluster {
    /// Elects the first node.
    fn new() -> Self;

    /// Replicates `count` entries in batches of `batch`.
    ///
    /// # Panics
    /// When not every node has applied every entry in the end.
    fn replicate(&mut self, count: u64, batch: u64);
}

#[cfg(test)]
mod tests {
    use super::{Cluster, Ours, RaftRs};

    #[test]
    fn both_libraries_replicate_more_entries_than_they_retain() {
        Ours::new().replicate(10_240, 64);
        RaftRs::new().replicate(10_240, 64);
    }
}

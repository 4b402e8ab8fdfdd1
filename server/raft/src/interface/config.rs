//! The configuration of a replica, and the persistent state from which it starts.

use alloc::vec::Vec;

use super::types::{Entry, HardState, Index, Membership, NodeId, Position, SnapshotMeta, Term};

/// The configuration of a replica. All durations are in microseconds.
#[derive(Clone, Debug)]
pub struct Config {
    /// The id of this replica.
    pub id: NodeId,
    /// The minimum election timeout. A follower that hears from no leader campaigns after a random
    /// time in `election_timeout_min_us ..= election_timeout_max_us`.
    pub election_timeout_min_us: u64,
    /// The maximum election timeout.
    pub election_timeout_max_us: u64,
    /// The limit to which the election timeouts grow when leaders stall intermittently or elections
    /// keep failing. A value of `election_timeout_max_us` or less disables this growth.
    pub election_timeout_limit_us: u64,
    /// The maximum interval between two messages from the leader to a peer.
    pub heartbeat_us: u64,
    /// The seed of the random number generator for election timeouts.
    pub seed: u64,
    /// The approximate maximum size of one append, in bytes.
    pub max_append_bytes: usize,
    /// The maximum number of unacknowledged bytes in flight to one peer.
    pub window_bytes: usize,
    /// While an append is in flight, the next one is delayed until it holds this many bytes or
    /// `append_gap_us` has passed since the previous one was sent. As with Nagle's algorithm, small
    /// appends thus wait for the reply and are sent as one batch.
    pub append_full_bytes: usize,
    /// The maximum time for which a small append is delayed. See `append_full_bytes`.
    pub append_gap_us: u64,
    /// The number of bytes of entries to keep in memory for slow peers. Older entries are fetched
    /// from disk.
    pub cache_bytes: usize,
    /// The number of uncommitted bytes at which the leader starts refusing proposals.
    pub max_uncommitted_bytes: usize,
    /// Whether the leader serves reads under a lease instead of confirming each with a majority.
    pub lease_reads: bool,
    /// The time that must pass after a replica last granted a lease before a new leader may commit.
    /// All replicas of a cluster must use the same value. Use 0 only if none of them uses leases.
    pub lease_us: u64,
    /// The maximum number of entries by which a learner may lag and still be promoted. A learner
    /// that has recently kept up with the leader can be promoted regardless.
    pub promote_lag: u64,
}

impl Config {
    /// Creates the default configuration: a heartbeat every 50 ms, and an election timeout of 200
    /// to 400 ms that grows up to 2 s if heartbeats are delayed.
    pub fn new(id: NodeId, seed: u64) -> Self {
        Config {
            id,
            election_timeout_min_us: 200_000,
            election_timeout_max_us: 400_000,
            election_timeout_limit_us: 2_000_000,
            heartbeat_us: 50_000,
            seed,
            max_append_bytes: 256 * 1024,
            window_bytes: 4 * 1024 * 1024,
            append_full_bytes: 64 * 1024,
            append_gap_us: 2_000,
            cache_bytes: 4 * 1024 * 1024,
            max_uncommitted_bytes: 64 * 1024 * 1024,
            lease_reads: false,
            lease_us: 0,
            promote_lag: 1_000,
        }
    }
}

/// The state that a replica reads from its disk at startup.
#[derive(Clone, Debug)]
pub struct RestoredState<P> {
    /// The persisted term and vote.
    pub hard_state: HardState,
    /// The checkpoint from which the state machine was restored. Without a checkpoint, the index
    /// is 0. The membership is then the initial one on a founding server of a new cluster, and
    /// empty on a server that is waiting to be admitted.
    pub snapshot: SnapshotMeta,
    /// The first index and the term of each run of same-term entries in the log on disk, in
    /// ascending order. Empty if the log is empty.
    ///
    /// The log may start before `snapshot.index`, and those entries can be fetched for slow peers.
    /// If the log ends before `snapshot.index` because the state machine was ahead of the disk, the
    /// driver must start a new log after the snapshot and pass it as empty.
    pub spans: Vec<(Index, Term)>,
    /// Memberships found in the log after `snapshot.index`, ascending.
    pub memberships: Vec<(Index, Membership)>,
    /// All entries after `snapshot.index`, consecutive.
    pub entries: Vec<Entry<P>>,
    /// An index that the write-ahead log records as committed, or 0.
    pub commit: Index,
    /// The position at which the log ended before durable entries were lost, or any later position.
    /// `None` if nothing was lost.
    ///
    /// Until its log reaches this position again, the replica votes as if the log still ended
    /// there, and does not campaign. A floor that the log already reaches has no effect.
    pub floor: Option<Position>,
}

impl<P> RestoredState<P> {
    /// Discards the log if it does not connect to the last entry of the snapshot. This happens if
    /// the process crashed after installing a snapshot but before resetting the log file, or if the
    /// state machine was ahead of the disk.
    ///
    /// Returns `true` if the log was discarded. The driver must then reset its log file to start
    /// after the snapshot before writing to it. [`Node::new`](crate::Node::new) also discards such
    /// a log, but has no way to notify the driver.
    pub fn discard_unconnected(&mut self) -> bool {
        let snapshot = &self.snapshot;
        let last = self.entries.last().map(|entry| entry.index);
        let span = self.spans.iter().rev().find(|&&(first, _)| first <= snapshot.index);
        let connected = match (self.spans.first(), span) {
            (None, _) => true,
            // The log begins directly after the snapshot.
            (Some(&(first, _)), None) => first == snapshot.index + 1,
            (Some(_), Some(&(_, term))) => snapshot.index == 0 || term == snapshot.term,
        };
        if !connected {
            self.spans.clear();
            self.entries.clear();
            self.memberships.clear();
        } else if last.is_none() {
            self.spans.retain(|&(first, _)| first <= self.snapshot.index);
        }
        !connected
    }
}

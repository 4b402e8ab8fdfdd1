//! Settings of one replica, and the state it restarts from.

use alloc::vec::Vec;

use super::types::{Entry, HardState, Index, Membership, NodeId, Position, SnapshotMeta, Term};

/// Settings of one replica. Times are microseconds.
#[derive(Clone, Debug)]
pub struct Config {
    /// The id of this replica.
    pub id: NodeId,
    /// The shortest election timeout. A follower that hears nothing campaigns after a time drawn
    /// from `election_timeout_min_us ..= election_timeout_max_us`.
    pub election_timeout_min_us: u64,
    /// The longest election timeout.
    pub election_timeout_max_us: u64,
    /// The election timeouts grow up to this while leaders are silent now and then, but come back,
    /// and while elections fail. With `election_timeout_max_us` or less they never grow.
    pub election_timeout_limit_us: u64,
    /// The longest time between two messages of a leader to a peer.
    pub heartbeat_us: u64,
    /// Seed of the generator that draws election timeouts.
    pub seed: u64,
    /// The approximate limit for the bytes in one append.
    pub max_append_bytes: usize,
    /// The limit for bytes of appends on the way to one peer.
    pub window_bytes: usize,
    /// While an append is on the way, the next one waits until it carries this many bytes, or until
    /// `append_gap_us` have passed since the last one left. So small appends wait for the answer
    /// and travel as one batch, as with Nagle's algorithm.
    pub append_full_bytes: usize,
    /// See `append_full_bytes`.
    pub append_gap_us: u64,
    /// Bytes of entries to keep in memory for slow peers. Older entries are fetched.
    pub cache_bytes: usize,
    /// The uncommitted bytes at which a leader refuses proposals.
    pub max_uncommitted_bytes: usize,
    /// As leader, serve reads on a lease instead of asking a majority for each.
    pub lease_reads: bool,
    /// A new leader commits nothing until no replica has heard a leader with a lease for this time.
    /// All replicas of a cluster must have the same value. 0: none of them uses leases.
    pub lease_us: u64,
    /// A learner can be promoted if it is within this many entries of the leader, or has kept up
    /// with it for a while.
    pub promote_lag: u64,
}

impl Config {
    /// The defaults: heartbeat 50 ms, election timeout 200 to 400 ms, with jitter up to 2 s.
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

/// The contents of a replica's disk at a start.
#[derive(Clone, Debug)]
pub struct Restored<P> {
    /// Term and vote.
    pub hard_state: HardState,
    /// The checkpoint that the state machine was restored from. The default one has index 0. On a
    /// server of a new cluster, it carries the first membership. On a server that waits to be
    /// admitted, it is empty.
    pub snapshot: SnapshotMeta,
    /// The terms in the log on disk, each with the index of its first entry, ascending. Empty for
    /// an empty log.
    ///
    /// The log may begin before `snapshot.index`; those entries can be fetched for slow peers. If
    /// it ends before `snapshot.index`, because the state machine was ahead of the disk, the driver
    /// must begin it anew after the snapshot, and pass it as empty.
    pub spans: Vec<(Index, Term)>,
    /// Memberships found in the log after `snapshot.index`, ascending.
    pub memberships: Vec<(Index, Membership)>,
    /// All entries after `snapshot.index`, consecutive.
    pub entries: Vec<Entry<P>>,
    /// An index that a mark in the stream states as committed, or 0.
    pub commit: Index,
    /// The end of the log before durable entries were lost, or a later position. Until the log has
    /// reached it again, the replica votes as if it still ended there, and does not campaign.
    /// `None`: nothing was lost. A floor that the log reaches has no effect.
    pub floor: Option<Position>,
}

impl<P> Restored<P> {
    /// Drops the log if it does not contain the last entry of the snapshot. There are two possible
    /// reasons: a crash came after a snapshot was installed, but before the log file was begun
    /// anew, or the state machine was ahead of the disk.
    ///
    /// Returns true if it did so. The driver must then begin its log file anew after the snapshot
    /// before it writes to it. [`Node::new`](crate::Node::new) also drops such a log, but cannot
    /// tell the driver.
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

//! The output of the Raft core, and the types with which the driver reports back. The *driver* is
//! the code that owns a [`Node`](crate::Node) and performs all I/O on its behalf.

use alloc::sync::Arc;
use alloc::vec::Vec;

use super::message::Envelope;
use super::types::{
    Entry, HardState, Index, Membership, NodeId, Position, SnapshotMeta, Suffrage, Term, Time,
};

/// The reason given in [`Event::Rejected`] when an append conflicts with committed entries in this
/// server's log. This can only happen if one of the two logs was altered.
pub const COMMITTED_DIFFERS: &str = "append contradicts what is committed";

/// The output of one turn of the driver's loop. The driver handles the fields in declaration order.
/// See the crate documentation for the full contract.
#[derive(Clone, Debug)]
pub struct Output<P> {
    /// Set by the driver while the disk is busy. The core then holds back the next batch and keeps
    /// adding new entries to it.
    pub holds_batch: bool,
    /// Messages that may be sent immediately, without waiting for `persist` to become durable.
    pub send: Vec<Envelope<P>>,
    /// The next batch for the write-ahead log. Batches must be written in order. Once this batch is
    /// durable, the driver calls `Node::synced` with `persist.mark`. Votes and acknowledgements
    /// that depend on the batch appear in `send` after that call.
    pub persist: Option<Persist<P>>,
    /// Consecutive committed entries to apply. Each entry is returned exactly once.
    pub committed: Vec<Entry<P>>,
    /// Reads that may be served once `index` is applied.
    pub reads: Vec<ReadReady>,
    /// The ids of reads that cannot be served here because leadership was lost or there is no
    /// leader. The driver retries or refuses them.
    pub reads_failed: Vec<u64>,
    /// Requests for entries that a peer needs but that are no longer in memory. The driver may
    /// supply them at any later time with `Node::fetched`.
    pub fetch: Vec<Fetch>,
    /// Snapshot I/O for the driver to perform. [`SnapshotTask`] describes how to report the
    /// results.
    pub snapshots: Vec<SnapshotTask>,
    /// State changes, for logging, statistics and the simulator.
    pub events: Vec<Event>,
}

impl<P> Default for Output<P> {
    fn default() -> Self {
        Output {
            holds_batch: false,
            send: Vec::new(),
            persist: None,
            committed: Vec::new(),
            reads: Vec::new(),
            reads_failed: Vec::new(),
            fetch: Vec::new(),
            snapshots: Vec::new(),
            events: Vec::new(),
        }
    }
}

/// A batch to write to the write-ahead log.
#[derive(Clone, Debug)]
pub struct Persist<P> {
    /// The new term and vote, if either has changed. They must be written before the entries.
    pub hard_state: Option<HardState>,
    /// Entries to append. If the first one has an existing index, it replaces all entries from
    /// there on.
    pub entries: Vec<Entry<P>>,
    /// The commit index when the batch was created, to be recorded in the log. The driver must not
    /// record a later commit index with this batch. A later index may cover entries of the next
    /// batch, and the disk may still hold different entries at those indexes until that batch
    /// replaces them.
    pub commit: Index,
    /// The mark that is reached when this batch and all before it are durable.
    pub mark: DurableMark,
}

/// Identifies the point up to which the write-ahead log is durable. An index alone would be
/// ambiguous, because the entry at an index can be truncated and rewritten in another term.
#[derive(Clone, Copy, PartialEq, Eq, Default, Debug)]
pub struct DurableMark {
    /// Term and vote after this batch.
    pub hard_state: HardState,
    /// The last index of the log after this batch.
    pub index: Index,
    /// The term of the entry at `index`.
    pub term: Term,
}

/// A read that may be served.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct ReadReady {
    /// The id that the driver passed to `Node::read`.
    pub request: u64,
    /// The index that must be applied before the read is served.
    pub index: Index,
}

/// A request to read entries from disk.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Fetch {
    /// The peer that needs the entries.
    pub peer: NodeId,
    /// The first index to read.
    pub from: Index,
    /// The last index to read.
    pub to: Index,
    /// The approximate limit in bytes. At least one entry must be returned.
    pub max_bytes: usize,
}

/// A snapshot I/O task for the driver.
#[derive(Clone, Debug)]
pub enum SnapshotTask {
    /// Read a chunk of the newest local snapshot and pass it to `Node::snapshot_chunk`, which sends
    /// it to `peer`.
    Read {
        /// The peer that receives the snapshot.
        peer: NodeId,
        /// The index of the snapshot being sent, or 0 to select the newest snapshot.
        index: Index,
        /// The offset of the first byte to read. A misbehaving peer can cause this to be past the
        /// end of the snapshot, in which case the driver returns an empty chunk.
        offset: u64,
    },
    /// Write a received chunk to the temporary snapshot file, and report the result with
    /// `Node::snapshot_written`.
    Write {
        /// The snapshot's index, term and membership.
        meta: SnapshotMeta,
        /// The byte offset of `data`. An offset of 0 starts a new temporary file. The offset can be
        /// past the end of the file if the replica restarted during the transfer and lost data that
        /// it had acknowledged. The driver then reports the file's actual length.
        offset: u64,
        /// The contents of the chunk.
        data: Vec<u8>,
        /// Whether this is the last chunk. If so, the driver must verify the complete snapshot,
        /// make it durable, replace the state machine with it, and reset the log file to start
        /// after it.
        done: bool,
    },
}

/// The role of a replica.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum RoleKind {
    /// The replica follows a leader, or is waiting for one.
    Follower,
    /// The replica is running a pre-vote or an election.
    Candidate,
    /// The replica is the leader.
    Leader,
}

/// A notable change in the state of a replica.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum Event {
    /// The role, the term or the known leader changed.
    Role {
        /// The new role.
        role: RoleKind,
        /// The current term.
        term: Term,
        /// The leader, as far as this replica knows.
        leader: Option<NodeId>,
    },
    /// A new membership took effect. It is not necessarily committed yet.
    Membership {
        /// The index of the entry or snapshot that supplied the membership. This is 0 if a
        /// truncation restored the initial membership.
        index: Index,
        /// The new membership.
        membership: Membership,
    },
    /// A suffix of the log was replaced.
    Truncated {
        /// The first removed index.
        from: Index,
    },
    /// The log has grown back to its floor (`RestoredState::floor`), so the lost entries have been
    /// recovered.
    FloorReached {
        /// The current end of the log.
        last: Position,
    },
    /// An invalid message was rejected. If the reason is [`COMMITTED_DIFFERS`], this server's log
    /// has diverged from the cluster's.
    Rejected {
        /// The sender.
        from: NodeId,
        /// Why the message was rejected.
        why: &'static str,
    },
}

/// A point-in-time summary of a replica's state.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Status {
    /// The id of this replica.
    pub id: NodeId,
    /// The current role.
    pub role: RoleKind,
    /// The current term.
    pub term: Term,
    /// The candidate that this replica voted for in `term`.
    pub vote: Option<NodeId>,
    /// The known leader, which may be this replica.
    pub leader: Option<NodeId>,
    /// The index of the oldest entry still available in memory or on disk.
    pub first_index: Index,
    /// The index of the last log entry.
    pub last_index: Index,
    /// The position at which the log ended before durable entries were lost, or a later position.
    /// Until the log reaches this position again, the replica does not campaign, and does not vote
    /// for candidates whose logs end before it.
    pub floor: Option<Position>,
    /// The index up to which the log is durable.
    pub durable: Index,
    /// The highest index known to be committed.
    pub commit: Index,
    /// The index of the last entry returned to the driver to be applied.
    pub applied: Index,
    /// The last index covered by the newest checkpoint.
    pub checkpoint: Index,
    /// The current membership, which may not be committed yet.
    pub membership: Arc<Membership>,
    /// The index of the entry that contains `membership`.
    pub membership_index: Index,
    /// The replication state of each peer. Empty unless this replica is the leader.
    pub peers: Vec<PeerStatus>,
    /// The total size of the entries that are not known to be committed, in bytes.
    pub uncommitted_bytes: usize,
    /// The number of invalid messages rejected since startup.
    pub rejected: u64,
}

/// The leader's view of one peer.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct PeerStatus {
    /// The id of the peer.
    pub id: NodeId,
    /// Whether the peer is a voter or a learner.
    pub suffrage: Suffrage,
    /// The index up to which the peer's log is durable and matches the leader's.
    pub matched: Index,
    /// The next index to send.
    pub next: Index,
    /// How the leader is currently replicating to the peer.
    pub state: PeerState,
    /// The number of unacknowledged bytes in flight to the peer.
    pub inflight_bytes: usize,
    /// The arrival time of the peer's last reply. A new leader initializes this to the time of its
    /// election. The reply may have been delayed, so the peer was not necessarily still alive at
    /// this time.
    pub last_contact: Time,
    /// A time at which the peer was certainly alive: the send time of a heartbeat to which it
    /// replied. `None` if it has not replied to a heartbeat in this term.
    pub alive_at: Option<Time>,
}

/// The mode in which the leader replicates to a peer.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum PeerState {
    /// The leader does not know yet where the logs agree, and sends one append at a time.
    Probe,
    /// Appends are pipelined within the window.
    Replicate,
    /// The peer is receiving a snapshot, because it needs entries that are no longer in the log.
    Snapshot {
        /// The index of the snapshot being sent, or 0 until the driver has selected a snapshot.
        index: Index,
        /// The number of bytes that the peer has acknowledged.
        offset: u64,
    },
}

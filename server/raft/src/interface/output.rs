//! The core's output, and the driver's answers to it.

use alloc::sync::Arc;
use alloc::vec::Vec;

use super::message::Envelope;
use super::types::{
    Entry, HardState, Index, Membership, NodeId, Position, SnapshotMeta, Suffrage, Term, Time,
};

/// The reason of an [`Event::Rejected`] for an append that contradicts committed entries in this
/// server's log. One of the two logs must have changed.
pub const COMMITTED_DIFFERS: &str = "append contradicts what is committed";

/// The output of one turn. The driver handles the parts in the order of the fields. The crate's
/// page has the whole contract.
#[derive(Clone, Debug)]
pub struct Output<P> {
    /// Set by the driver: the disk is busy. A batch stays in the core until it is free, and takes in
    /// everything that comes meanwhile.
    pub holds_batch: bool,
    /// Messages that may leave at once, before anything is durable.
    pub send: Vec<Envelope<P>>,
    /// A batch for the write-ahead stream, to be written in this order. Once it is durable, the
    /// driver calls `Node::synced` with `persist.mark`. Votes and acknowledgements that depend on
    /// it come out after that, in `send`.
    pub persist: Option<Persist<P>>,
    /// Committed entries to apply, consecutive, each exactly once.
    pub committed: Vec<Entry<P>>,
    /// Reads that may be served once `index` is applied.
    pub reads: Vec<ReadReady>,
    /// Reads that cannot be served here, because leadership was lost or there is no leader. The
    /// driver retries or refuses them.
    pub reads_failed: Vec<u64>,
    /// Entries that a peer needs and that are no longer in memory. The driver answers with
    /// `Node::fetched` at any later time.
    pub fetch: Vec<Fetch>,
    /// Work on snapshots. [`SnapshotTask`] describes the answers.
    pub snapshots: Vec<SnapshotTask>,
    /// Changes, for logs, statistics and the simulator.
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

/// A batch for the write-ahead stream.
#[derive(Clone, Debug)]
pub struct Persist<P> {
    /// Present if term or vote has changed. It is written before the entries.
    pub hard_state: Option<HardState>,
    /// Entries to append. If the first one has an existing index, it replaces all entries from
    /// there on.
    pub entries: Vec<Entry<P>>,
    /// The commit index at the moment when the batch was made, for a mark in the stream. A later one
    /// must not be written with this batch: the entries that it is about may replace some in the
    /// stream, and come with the next batch.
    pub commit: Index,
    /// The mark that is reached when this batch and all before it are durable.
    pub mark: DurableMark,
}

/// How far the write-ahead stream is durable. An index alone does not suffice: an entry may have
/// been written there, truncated, and written again in another term.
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
    /// The driver's number, as passed to `Node::read`.
    pub request: u64,
    /// Serve it once this index is applied.
    pub index: Index,
}

/// A request for entries from the disk.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Fetch {
    /// The peer that needs them.
    pub peer: NodeId,
    /// The first index to read.
    pub from: Index,
    /// The last index that exists.
    pub to: Index,
    /// The approximate limit in bytes. At least one entry must be returned.
    pub max_bytes: usize,
}

/// A task with snapshots for the driver.
#[derive(Clone, Debug)]
pub enum SnapshotTask {
    /// Read a chunk of the newest local snapshot and pass it to `Node::snapshot_chunk`, which sends
    /// it to `peer`.
    Read {
        /// The peer that receives it.
        peer: NodeId,
        /// The snapshot that is being sent. 0: choose the newest.
        index: Index,
        /// The first byte to read. If a peer sends nonsense, this may lie beyond the end. The
        /// answer then has no bytes.
        offset: u64,
    },
    /// Write a received chunk to the side file, and answer with `Node::snapshot_written`.
    Write {
        /// The snapshot's index, term and membership.
        meta: SnapshotMeta,
        /// Byte offset of `data`. 0 begins the side file anew. The offset may lie beyond the file's
        /// end if the replica restarted during the transfer and lost a part that it had confirmed.
        /// The answer is then the file's actual length.
        offset: u64,
        /// The bytes.
        data: Vec<u8>,
        /// This is the last chunk. Verify the whole snapshot, make it durable, replace the state
        /// machine with it, and begin the log file anew after it.
        done: bool,
    },
}

/// The role of a replica.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum RoleKind {
    /// Follows a leader, or waits for one.
    Follower,
    /// Asks whether it could win, or campaigns.
    Candidate,
    /// Leads.
    Leader,
}

/// A change.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum Event {
    /// Role, term or known leader changed.
    Role {
        /// The role now.
        role: RoleKind,
        /// The term now.
        term: Term,
        /// The leader, as far as this replica knows.
        leader: Option<NodeId>,
    },
    /// Another membership is in force (not necessarily committed yet).
    Membership {
        /// The index of its entry. 0: it came with a snapshot, or a truncation brought the initial
        /// one back.
        index: Index,
        /// The membership.
        membership: Membership,
    },
    /// A suffix of the log was replaced.
    Truncated {
        /// The first removed index.
        from: Index,
    },
    /// The log had ended below its floor (`Restored::floor`) and has reached it now. The lost
    /// entries are back.
    FloorReached {
        /// The end of the log now.
        last: Position,
    },
    /// A message was refused as impossible. With [`COMMITTED_DIFFERS`], this server's log no longer
    /// fits the cluster's.
    Rejected {
        /// The sender.
        from: NodeId,
        /// The reason.
        why: &'static str,
    },
}

/// The state of a replica.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Status {
    /// The id of this replica.
    pub id: NodeId,
    /// Its role.
    pub role: RoleKind,
    /// Its term.
    pub term: Term,
    /// The replica that it voted for in that term.
    pub vote: Option<NodeId>,
    /// The leader, as far as it knows. On the leader, itself.
    pub leader: Option<NodeId>,
    /// The first index whose entry it still has, in memory or on disk.
    pub first_index: Index,
    /// The last index of its log.
    pub last_index: Index,
    /// The position where the log ended before durable entries were lost, or a later one. Until the
    /// log has reached it again, the replica votes for no shorter log, and does not campaign.
    pub floor: Option<Position>,
    /// Its log is durable up to here.
    pub durable: Index,
    /// The highest index that it knows to be committed.
    pub commit: Index,
    /// The last committed entry that was handed out to be applied.
    pub applied: Index,
    /// The last index in its newest checkpoint.
    pub checkpoint: Index,
    /// The membership in force.
    pub membership: Arc<Membership>,
    /// The index of the entry with that membership.
    pub membership_index: Index,
    /// All peers on the leader, none elsewhere.
    pub peers: Vec<PeerStatus>,
    /// Bytes of entries that are not known to be committed.
    pub uncommitted_bytes: usize,
    /// The number of messages that were refused as impossible since the start.
    pub rejected: u64,
}

/// A leader's knowledge about a peer.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct PeerStatus {
    /// The peer.
    pub id: NodeId,
    /// Whether it votes.
    pub suffrage: Suffrage,
    /// The peer's log equals the leader's up to this index, durably.
    pub matched: Index,
    /// The next index to send.
    pub next: Index,
    /// How the leader supplies it.
    pub state: PeerState,
    /// Bytes of appends on the way to it.
    pub inflight_bytes: usize,
    /// The time at which it was last heard. A new leader counts all peers as heard. The message may
    /// have been on its way for long, so the peer may have died before.
    pub last_contact: Time,
    /// A time at which the peer was certainly alive: it has answered a heartbeat that left then.
    /// `None` if it has answered none in this term.
    pub alive_at: Option<Time>,
}

/// How a leader supplies a peer.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum PeerState {
    /// The leader does not know yet where the logs agree, and sends one append at a time.
    Probe,
    /// Appends are pipelined within the window.
    Replicate,
    /// It needs entries that are no longer in the log.
    Snapshot {
        /// The snapshot that is being sent. 0 until the driver has named it.
        index: Index,
        /// The bytes that have arrived.
        offset: u64,
    },
}

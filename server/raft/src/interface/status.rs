//! A replica's view of itself, for statistics and tests.

use alloc::sync::Arc;
use alloc::vec::Vec;

use super::output::RoleKind;
use super::types::{Index, Membership, NodeId, Position, Suffrage, Term, Time};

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

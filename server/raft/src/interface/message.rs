//! The messages between replicas. Each has its own variant, with only the fields that it needs.

use alloc::vec::Vec;

use super::types::{Entry, Index, NodeId, SnapshotMeta, Term};

/// A message with its sender's term, as it travels between replicas.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Envelope<P> {
    /// The sender.
    pub from: NodeId,
    /// The receiver.
    pub to: NodeId,
    /// The sender's term. For a pre-vote, the term in which it would campaign.
    pub term: Term,
    /// The contents.
    pub message: Message<P>,
}

/// A message from one replica to another.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum Message<P> {
    /// Asks whether the receiver would vote for the sender. It changes no state there
    /// (dissertation, section 9.6).
    PreVote {
        /// The index of the candidate's last entry.
        last_index: Index,
        /// The term of that entry.
        last_term: Term,
    },
    /// Answer to [`Message::PreVote`].
    PreVoteReply {
        /// Whether the sender would grant the vote.
        granted: bool,
    },
    /// RequestVote (paper, figure 2).
    Vote {
        /// The index of the candidate's last entry.
        last_index: Index,
        /// The term of that entry.
        last_term: Term,
        /// Whether the leader itself asked for this election (transfer). Then leader stickiness
        /// does not apply (dissertation, section 3.10).
        transfer: bool,
    },
    /// Answer to [`Message::Vote`]. It only leaves once the vote is durable.
    VoteReply {
        /// Whether the vote was granted.
        granted: bool,
        /// An earlier leader may still have a lease for this time, by the sender's knowledge.
        lease_us: u64,
    },
    /// AppendEntries (paper, figure 2).
    Append {
        /// Index of the entry before `entries`.
        prev_index: Index,
        /// The term of that entry.
        prev_term: Term,
        /// The leader's commit index.
        commit: Index,
        /// The newest read round (see [`Message::Heartbeat`]).
        read_round: u64,
        /// Consecutive entries from `prev_index + 1`; may be empty (a probe).
        entries: Vec<Entry<P>>,
    },
    /// The append matched. This only leaves once everything up to `match_index` is durable.
    AppendReply {
        /// The sender's log equals the leader's up to this index, durably.
        match_index: Index,
        /// The newest read round that the sender has seen.
        read_round: u64,
    },
    /// The append did not match. The hint lets the leader go back quickly (paper, section 5.3).
    AppendReject {
        /// The refused `prev_index`.
        prev_index: Index,
        /// The last index up to which the sender's log may match. It is at most `prev_index`, and
        /// its term at most the refused one.
        hint_index: Index,
        /// The term of the sender's entry at `hint_index`.
        hint_term: Term,
    },
    /// Maintains leadership. It carries no entries, so it never waits behind any.
    Heartbeat {
        /// The leader's commit index, but not above the entries that the receiver is known to have.
        commit: Index,
        /// The newest read round. Its echo proves that the sender was still the leader when the
        /// round began (dissertation, section 6.4).
        read_round: u64,
        /// Whether the echo also extends the leader's lease.
        lease: bool,
    },
    /// Answer to [`Message::Heartbeat`].
    HeartbeatReply {
        /// The number from the heartbeat.
        read_round: u64,
        /// The sender's last log index. It shows the leader which appends were lost.
        last_index: Index,
    },
    /// A follower or learner asks for the index from which a read is linearizable.
    ReadIndex {
        /// The sender's number for the request.
        request: u64,
    },
    /// Answer to [`Message::ReadIndex`].
    ReadIndexReply {
        /// The number from the request.
        request: u64,
        /// The read may be served once this index is applied. `None`: the sender is not the leader,
        /// or cannot answer yet.
        index: Option<Index>,
    },
    /// The leader asks the receiver to campaign at once (dissertation, 3.10). It has committed an
    /// entry of its term, so no earlier leader has a lease, and it has given up its own.
    TimeoutNow,
    /// One chunk of a snapshot.
    SnapshotChunk {
        /// The snapshot's index, term and membership.
        meta: SnapshotMeta,
        /// Byte offset of `data` in the snapshot.
        offset: u64,
        /// Bytes of the state machine's snapshot.
        data: Vec<u8>,
        /// Whether this is the last chunk.
        done: bool,
    },
    /// The progress of a snapshot transfer.
    SnapshotReply {
        /// The index of the snapshot.
        index: Index,
        /// The first missing byte, at which the next chunk must begin.
        next_offset: u64,
        /// The snapshot is installed, or was not needed. The leader continues with appends.
        installed: bool,
    },
}

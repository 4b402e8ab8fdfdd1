//! The messages that replicas exchange.

use alloc::vec::Vec;

use super::types::{Entry, Index, NodeId, SnapshotMeta, Term};

/// A message together with its sender, receiver and term.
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
    /// Asks whether the receiver would vote for the sender, without changing the receiver's state
    /// (dissertation, section 9.6).
    PreVote {
        /// The index of the candidate's last entry.
        last_index: Index,
        /// The term of the candidate's last entry.
        last_term: Term,
    },
    /// The reply to [`Message::PreVote`].
    PreVoteReply {
        /// Whether the sender would grant the vote.
        granted: bool,
    },
    /// RequestVote (paper, figure 2).
    Vote {
        /// The index of the candidate's last entry.
        last_index: Index,
        /// The term of the candidate's last entry.
        last_term: Term,
        /// Whether the receiver must consider the request even if it has recently heard from a
        /// leader (overriding leader stickiness). Set if the election was started by a leadership
        /// transfer (dissertation, section 3.10) or by `Node::campaign`.
        transfer: bool,
    },
    /// The reply to [`Message::Vote`]. It is sent only once the vote is durable.
    VoteReply {
        /// Whether the vote was granted.
        granted: bool,
        /// How much longer an earlier leader may hold a lease, as far as the sender knows.
        lease_us: u64,
    },
    /// AppendEntries (paper, figure 2).
    Append {
        /// Index of the entry before `entries`.
        prev_index: Index,
        /// The term of the entry at `prev_index`.
        prev_term: Term,
        /// The leader's commit index.
        commit: Index,
        /// The newest read round (see [`Message::Heartbeat`]).
        read_round: u64,
        /// Consecutive entries from `prev_index + 1`. May be empty if the leader only wants to find
        /// out whether the logs match at `prev_index`.
        entries: Vec<Entry<P>>,
    },
    /// Acknowledges an append. It is sent only once all entries up to `match_index` are durable.
    AppendReply {
        /// The index up to which the sender's log is durable and matches the leader's.
        match_index: Index,
        /// The newest read round that the sender has seen.
        read_round: u64,
    },
    /// Rejects an append that did not match the sender's log. The hint lets the leader skip back
    /// quickly (paper, section 5.3).
    AppendReject {
        /// The `prev_index` of the rejected append.
        prev_index: Index,
        /// The last index at which the sender's log may match the leader's. This is at most
        /// `prev_index`, and its term is at most the `prev_term` of the rejected append.
        hint_index: Index,
        /// The term of the sender's entry at `hint_index`.
        hint_term: Term,
    },
    /// Maintains leadership. A heartbeat carries no entries, so it is never queued behind appends.
    Heartbeat {
        /// The leader's commit index, capped at the last entry that the receiver is known to have.
        commit: Index,
        /// The number of the newest read round. Receivers echo it, which confirms that the sender
        /// was still the leader when the round began (dissertation, section 6.4).
        read_round: u64,
        /// Whether the reply also extends the leader's lease.
        lease: bool,
    },
    /// The reply to [`Message::Heartbeat`].
    HeartbeatReply {
        /// The `read_round` of the heartbeat.
        read_round: u64,
        /// The sender's last log index, from which the leader detects lost entries.
        last_index: Index,
    },
    /// Asks the leader for the index that a follower or learner must apply before it can serve a
    /// linearizable read.
    ReadIndex {
        /// A request id chosen by the sender.
        request: u64,
    },
    /// The reply to [`Message::ReadIndex`].
    ReadIndexReply {
        /// The id of the request.
        request: u64,
        /// The index that must be applied before the read is served. `None` if the sender is not
        /// the leader or cannot provide an index yet.
        index: Option<Index>,
    },
    /// Asks the receiver to campaign immediately (dissertation, section 3.10). The receiver need
    /// not wait for any lease to expire. The sending leader has given up its own lease. It has also
    /// committed an entry of its term, which means that the leases of earlier leaders have expired.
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
    /// Reports the progress of a snapshot transfer to the leader.
    SnapshotReply {
        /// The index of the snapshot.
        index: Index,
        /// The offset of the first missing byte, at which the next chunk must begin.
        next_offset: u64,
        /// Whether the snapshot has been installed or was not needed. If so, the leader resumes
        /// sending appends.
        installed: bool,
    },
}

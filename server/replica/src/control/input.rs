//! The events that drive a replica's event loop. The runtime or the simulator passes them to
//! `Replica::handle_input`. They are client requests, messages from the network, and the results of
//! I/O that the replica requested through the traits in `devices.rs`.

use std::net::SocketAddr;
use std::sync::mpsc::Sender;
use std::time::Duration;

use bytes::Bytes;
use cluster::control::{Incarnation, MemberRecord, Shipped, ToServer, Trouble, WrittenBackup};
use frontend::Batch;
use model::request::WriteIds;
use model::settings::Options;
use raft::{DurableMark, Entry, Index, NodeId, Term};
use state::command::Payload;
use state::keystore::Keystore;
use storage::keystore_file::WriteError;
use transport::Lane;

use super::disk::snapshots::{Chunk, ChunkReadError, ReceivedSnapshot};
use crate::requests::TaskResult;

/// An event for the replica.
#[derive(Debug)]
pub enum Input {
    /// A client's batch of requests.
    Client(Box<Batch>),
    /// A frame received over the current link to a member.
    Frame {
        /// The member that sent the frame.
        from: NodeId,
        /// The lane on which the frame arrived.
        lane: Lane,
        /// The frame's contents.
        frame: Bytes,
    },
    /// A frame of client requests forwarded by a load balancer.
    Routed {
        /// The number that identifies the load balancer's link.
        link: u64,
        /// The frame's contents.
        frame: Bytes,
    },
    /// Requests forwarded by the load balancer in this process, without being encoded into a frame.
    Direct {
        /// The number that identifies the load balancer's link.
        link: u64,
        /// The load balancer's number for this attempt.
        number: u64,
        /// The IDs of the writes in the batch.
        ids: WriteIds,
        /// The requests.
        batch: Box<Batch>,
    },
    /// A message from a load balancer.
    FromLb {
        /// The load balancer's address.
        lb: SocketAddr,
        /// The message.
        message: ToServer,
    },
    /// The number of load balancers that this server registers with has changed to this value.
    LbCount(usize),
    /// The other members of a fixed cluster, with the addresses that their names currently resolve
    /// to.
    AddressesResolved(Vec<MemberRecord>),
    /// A link to a member was established.
    LinkUp {
        /// The member at the other end of the link.
        peer: NodeId,
        /// The incarnation that the member claims for its data directory. An incarnation identifies
        /// one start of a server on that directory.
        incarnation: Option<Incarnation>,
        /// The newest protocol version that the member supports.
        newest: u32,
        /// Whether the link replaces an existing one. No [`Input::LinkLost`] is produced for the
        /// old link.
        replaces: bool,
    },
    /// A member runs a release that is too old for a link.
    OutdatedMember(NodeId),
    /// The link to a member was lost.
    LinkLost(NodeId),
    /// A member refused to let this server participate, for the given reason.
    RefusedByPeer(String),
    /// A server of a rival cluster sent its claim, the description of its cluster that is used to
    /// decide which of the two clusters prevails.
    Rival(Box<cluster::rivals::Claim>),
    /// The leader's process has exited.
    LeaderGone {
        /// The server that was the leader.
        leader: NodeId,
        /// The term in which it was the leader.
        term: Term,
    },
    /// The batch with this mark is written but still being synced. The log can accept the next
    /// batch.
    Syncing(DurableMark),
    /// The oldest batch that was being written in the background is durable.
    Synced {
        /// The end of the durable log.
        mark: DurableMark,
        /// The time that writing and syncing took.
        took: Duration,
    },
    /// The log is temporarily not writable. The devices report each failed attempt and retry after
    /// [`RETRY_LOG_AFTER`](super::RETRY_LOG_AFTER).
    LogUnwritable {
        /// The kind of trouble.
        trouble: Trouble,
        /// The operating system's error message.
        error: String,
    },
    /// The log has failed permanently, for the given reason.
    LogFailed(String),
    /// An old entry of the log is damaged.
    LogDamaged,
    /// Entries for a lagging peer were read from the log.
    Fetched {
        /// The peer that needs the entries.
        peer: NodeId,
        /// The entries, or an empty list if they could not be read.
        entries: Vec<Entry<Payload>>,
    },
    /// The checkpoint up to this index was written, or the attempt failed.
    Checkpointed(Result<Index, WriteError>),
    /// A chunk of a snapshot was read, or the attempt failed.
    ChunkRead {
        /// The peer that the chunk is for.
        peer: NodeId,
        /// The chunk, or the error.
        chunk: Result<Chunk, ChunkReadError>,
    },
    /// A received snapshot chunk was written.
    ChunkWritten {
        /// The last index in the snapshot.
        index: Index,
        /// The number of bytes written so far, or 0 if the snapshot was abandoned.
        next_offset: u64,
    },
    /// A complete snapshot is stored next to the keystore-file and is about to be loaded. The
    /// replica must first send its old state to this channel to be freed, because memory may not
    /// hold both.
    ReleaseState(Sender<Keystore>),
    /// A complete snapshot was received.
    SnapshotReceived(Box<ReceivedSnapshot>),
    /// The received snapshot has replaced the keystore-file, and the log now starts after it.
    SnapshotPlaced,
    /// The backup repository was read or written. On success, this holds the cluster's newest
    /// backup, if there is one.
    BackedUp(Result<Option<WrittenBackup>, String>),
    /// The search for another server's backup has ended. Holds whether the backup was found.
    BackupFound(bool),
    /// The result of a log shipping attempt, or `None` if it failed.
    Shipped(Option<Shipped>),
    /// A long transaction has finished running on its thread.
    TaskFinished(Box<TaskResult>),
    /// This server's options have changed.
    Options(Options),
    /// The process was asked to stop.
    Stop,
}

/// The result of a log write that the event loop performed synchronously during a turn.
#[derive(Debug)]
pub enum WriteOutcome {
    /// The batch is durable.
    Synced {
        /// The end of the durable log.
        mark: DurableMark,
        /// The time that writing and syncing took.
        took: Duration,
    },
    /// The write continues in the background, and [`Input::Synced`] reports success. Either the
    /// disk temporarily rejects writes, or the caller chose not to block on it.
    Pending,
    /// The log has failed permanently, for the given reason.
    Failed(String),
}

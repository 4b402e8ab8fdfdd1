//! The inputs of a replica.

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

use super::disk::snapshots::{Arrived, Chunk, Unread};
use crate::requests::Ran;

/// An event for the replica.
#[derive(Debug)]
pub enum Input {
    /// A client's batch of requests.
    Client(Batch),
    /// A frame from a member, over the current link to it.
    Frame {
        /// The member.
        from: NodeId,
        /// The lane that it came by.
        lane: Lane,
        /// The frame's contents.
        frame: Bytes,
    },
    /// A load balancer forwards requests of its clients.
    Routed {
        /// The number of its link.
        link: u64,
        /// The newest version that it speaks.
        newest: u32,
        /// The frame's contents.
        frame: Bytes,
    },
    /// The load balancer in this process forwards requests, without a frame.
    Direct {
        /// The number of its link.
        link: u64,
        /// Its number for this sending.
        number: u64,
        /// The ids of the writes.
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
    /// The server registers with this many load balancers from now on.
    LbCount(usize),
    /// The other members of a fixed cluster, with the addresses that their names have now.
    LookedUp(Vec<MemberRecord>),
    /// A new link to a member.
    LinkUp {
        /// The member.
        peer: NodeId,
        /// The incarnation that the member claims for its folder.
        incarnation: Option<Incarnation>,
        /// The newest version that its program speaks.
        newest: u32,
        /// The link replaces another one, for which no [`Input::LinkLost`] comes.
        replaces: bool,
    },
    /// The link to a member is gone.
    LinkLost(NodeId),
    /// A member refuses this server's participation, for this reason.
    TurnedAway(String),
    /// A server of this other cluster is at the other end of a new link. Its release makes no claims.
    Met(cluster::ids::ClusterId),
    /// A server of a rival cluster has made this claim.
    Rival(Box<cluster::rivals::Claim>),
    /// The process of the leader of this term has ended.
    LeaderGone {
        /// The server that led.
        leader: NodeId,
        /// Its term.
        term: Term,
    },
    /// The batch with this mark is written. The log takes the next one, although its sync still runs.
    Syncing(DurableMark),
    /// The oldest batch that was written beside the loop is durable.
    Synced {
        /// The end of the durable log.
        mark: DurableMark,
        /// The time that writing and syncing took.
        took: Duration,
    },
    /// The log cannot be written for now. The devices report each failed attempt, and make the next
    /// one after [`RETRY_LOG_AFTER`](super::RETRY_LOG_AFTER).
    NotLogged {
        /// The kind of trouble.
        trouble: Trouble,
        /// The operating system's message.
        error: String,
    },
    /// The log cannot be written any more, for this reason.
    LogFailed(String),
    /// An old entry of the log is damaged.
    LogDamaged,
    /// Entries for a slow peer were read. An empty list means that they could not be.
    Fetched {
        /// The peer.
        peer: NodeId,
        /// The entries.
        entries: Vec<Entry<Payload>>,
    },
    /// The checkpoint up to this index was written, or the attempt failed.
    Checkpointed(Result<Index, WriteError>),
    /// A chunk of a snapshot was read, or the attempt failed.
    ChunkRead {
        /// The peer that the chunk is for.
        peer: NodeId,
        /// The chunk, or the error.
        chunk: Result<Chunk, Unread>,
    },
    /// A chunk of an arriving snapshot was written.
    ChunkWritten {
        /// The last index in the snapshot.
        index: Index,
        /// The snapshot's length so far. 0: it was given up.
        next_offset: u64,
    },
    /// A whole snapshot lies beside the keystore-file, and is about to be read. The old state is
    /// sent here first, to be freed: there may be no memory for both.
    ReleaseState(Sender<Keystore>),
    /// A whole snapshot has arrived.
    Arrived(Box<Arrived>),
    /// The snapshot that arrived is now the keystore-file, and the log begins after it.
    Placed,
    /// The newest backup of this cluster in the repository, after looking there or writing one.
    BackedUp(Result<Option<WrittenBackup>, String>),
    /// The log beside the backups was continued. `None`: that failed.
    Shipped(Option<Shipped>),
    /// A long transaction has run.
    Ran(Box<Ran>),
    /// This server's options have changed.
    Options(Options),
    /// The process is asked to stop.
    Stop,
}

/// The result of writing a batch that a turn has waited for.
#[derive(Debug)]
pub enum Wrote {
    /// The batch is durable.
    Synced {
        /// The end of the durable log.
        mark: DurableMark,
        /// The time that writing and syncing took.
        took: Duration,
    },
    /// The disk accepts no writes for now. The devices keep trying beside the loop, and
    /// [`Input::Synced`] reports success.
    Waits,
    /// The log cannot be written any more, for this reason.
    Failed(String),
}

//! What a turn of the driver leads to.

use cluster::control::ToPeer;
use raft::{Envelope, Fetch, NodeId, Persist, SnapshotTask};
use state::command::Payload;

use crate::requests::forwarding::messages::{Forward, Refused};
use crate::requests::job::ForwardId;
use crate::requests::local::integrity::{DigestReport, IntegrityFailure};
use crate::requests::transactions::task::Task;

/// The work for the control loop after a turn.
#[derive(Debug, Default)]
pub struct Actions {
    /// Set by the loop: the log-file is being written, and takes no batch before that ends.
    pub log_is_busy: bool,
    /// Raft messages that may leave at once.
    pub send: Vec<Envelope<Payload>>,
    /// A batch to append to the log-file. `handle_synced` follows once it is durable.
    pub persist: Option<Persist<Payload>>,
    /// Requests for the leader to execute.
    pub forward: Vec<Forward>,
    /// Forwarded requests that this server did not execute, for their senders to know.
    pub refuse: Vec<Refused>,
    /// The questions of load balancers whose mandates this server confirms.
    pub confirm: Vec<ForwardId>,
    /// Questions about the time, for peers.
    pub tell: Vec<(NodeId, ToPeer)>,
    /// Entries to read from the log-file and pass to the core.
    pub fetch: Vec<Fetch>,
    /// Long transactions, each for a thread. `handle_ran` follows.
    pub tasks: Vec<Task>,
    /// Snapshot chunks to read or write.
    pub snapshots: Vec<SnapshotTask>,
    /// This server's digests at integrity checks, for the leader.
    pub digests: Vec<(NodeId, DigestReport)>,
    /// This server's keystore differs from that of the majority. It must stop answering and fetch
    /// the data from the others again.
    pub integrity_failure: Option<IntegrityFailure>,
    /// The log of this leader contradicts entries that are committed here. This server must stop
    /// answering.
    pub contradicted_by: Option<NodeId>,
    /// The role, the leader or the membership changed, or this leader hands over.
    pub changed: bool,
}

//! Sends batches to the leader, also again if the leader changes.
//!
//! **After each sending**, the table in `common/src/cluster/forward/attempt.rs` decides what happens next,
//! as it does in a load balancer and in the client library. A write is sent under the ids that its
//! client has given it, else under those of this server's session. That session is opened with the
//! first write that needs it.
//!
//! **A load balancer that does not reach the leader** sends its clients' requests to this server.
//! They go to the leader like those of this server's own clients, under the ids that they came
//! with. But this server neither parks them nor sends them again. It only reports how the sending
//! ended, and the load balancer decides what comes next:
//!
//! - A load balancer sees more servers than a server that has lost its leader.
//! - Only the load balancer knows how long its client waits. If a write were parked here beyond
//!   that time, its outcome would count as unknown, though it was never executed.
//!
//! **Batches from a peer** are not forwarded. The peer took this server for the leader. This server
//! may take the peer for the leader in turn, and the batch would go back and forth.

use bytes::{Buf, BufMut, BytesMut};
use common::cluster::forward::{self, InFlight, ParkingLot, Rejection, Session, WriteIds};
use common::protocol::Replies;
use model::limits::MAX_BATCH_BYTES;
use raft::NodeId;

use super::Now;
use super::job::Job;
use super::local::health::progress::Progress;
use super::local::status::stats::ProcessInfo;

/// The sender of a forwarded batch.
#[derive(Clone, Copy, PartialEq, Eq, Hash, Debug)]
pub enum Forwarder {
    /// Another server.
    Peer(NodeId),
    /// A load balancer, by the runtime's number for its link.
    LoadBalancer(u64),
}

/// The sender's name for a batch that it forwarded to this server.
#[derive(Clone, Copy, PartialEq, Eq, Hash, Debug)]
pub struct ForwardId {
    /// The sender.
    pub from: Forwarder,
    /// The sender's number for the batch.
    pub number: u64,
}

/// A batch of requests on its way to the leader.
#[derive(Debug)]
pub struct Forward {
    /// The leader.
    pub to: NodeId,
    /// This server's number for the batch.
    pub number: u64,
    /// The ids of its writes.
    pub ids: WriteIds,
    /// The requests, encoded by `common::cluster::forward::encode_requests`.
    pub requests: Replies,
}

impl Forward {
    /// Appends the batch as a frame.
    pub fn encode(self, out: &mut BytesMut) {
        forward::encode_requests_head(self.number, &self.ids, out);
        out.put(self.requests);
    }

    /// The same frame, without a copy.
    pub fn into_frame(self) -> impl Buf + Send {
        let mut head = BytesMut::new();
        forward::encode_requests_head(self.number, &self.ids, &mut head);
        head.chain(self.requests)
    }
}

/// A forwarded batch that was not executed, or only in part.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Refused {
    /// The sender's name for the batch.
    pub id: ForwardId,
    /// The reason.
    pub why: Rejection,
}

impl Refused {
    /// Appends the refusal as a frame.
    pub fn encode(&self, out: &mut BytesMut) {
        forward::encode_rejection(self.id.number, self.why, out);
    }
}

/// Batches that are on their way to the leader or wait for one.
pub(super) struct Forwarding {
    pub(super) session: Session<NodeId>,
    pub(super) sent: InFlight<NodeId, Box<Job>>,
    pub(super) parked: ParkingLot<Box<Job>>,
    /// Whether parked batches should be tried again.
    pub(super) unpark: bool,
    /// The long work here or at the leader, which forwarders are told of.
    pub(super) progress: Progress,
    outgoing: Vec<Forward>,
    pub(super) refused: Vec<Refused>,
}

impl Forwarding {
    pub(super) fn new(process: &ProcessInfo) -> Self {
        Forwarding {
            session: Session::new(process.session_seed),
            // Numbers that no earlier life of this server has used.
            sent: InFlight::new(process.started_ms << 20),
            parked: ParkingLot::default(),
            unpark: false,
            progress: Progress::default(),
            outgoing: Vec::new(),
            refused: Vec::new(),
        }
    }

    /// Reports to the forwarder that there are no replies to its batch.
    pub(super) fn refuse(&mut self, id: ForwardId, why: Rejection) {
        self.refused.push(Refused { id, why });
    }

    pub(super) fn has_output(&self) -> bool {
        self.unpark || !self.refused.is_empty() || !self.outgoing.is_empty()
    }

    pub(super) fn flush(&mut self, forward: &mut Vec<Forward>, refuse: &mut Vec<Refused>) {
        forward.append(&mut self.outgoing);
        refuse.append(&mut self.refused);
    }

    /// Opens this server's session at the leader.
    pub(super) fn open_session(&mut self, now: Now, leader: NodeId) {
        let number = self.sent.number();
        if let Some(session) = self.session.open(now.mono(), leader, number) {
            let mut requests = Replies::default();
            forward::share_requests(
                &[forward::open_session(session)],
                model::version::OLDEST,
                &mut requests,
            );
            let ids = WriteIds::default();
            self.outgoing.push(Forward { to: leader, number, ids, requests });
        }
    }

    /// Sends a batch to the leader.
    pub(super) fn send(
        &mut self,
        now: Now,
        leader: NodeId,
        version: u32,
        ids: WriteIds,
        mut job: Box<Job>,
    ) {
        job.waits.send(&ids, now.mono());
        let mut requests =
            BytesMut::with_capacity(job.batch.bytes.min(MAX_BATCH_BYTES) + 64).into();
        forward::share_requests(job.left(), version, &mut requests);
        let number = self.sent.number();
        self.sent.insert(number, leader, job);
        self.outgoing.push(Forward { to: leader, number, ids, requests });
    }
}

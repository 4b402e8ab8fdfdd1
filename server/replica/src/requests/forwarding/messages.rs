//! The frames of forwarding: a batch for the leader, and a refusal for a forwarder.

use bytes::{Buf, BufMut, BytesMut};
use cluster::forward::{self, Rejection, WriteIds};
use protocol::Replies;
use raft::NodeId;

use crate::requests::job::ForwardId;

/// A batch of requests on its way to the leader.
#[derive(Debug)]
pub struct Forward {
    /// The leader.
    pub to: NodeId,
    /// This server's number for the batch.
    pub number: u64,
    /// The ids of its writes.
    pub ids: WriteIds,
    /// The requests, encoded by `cluster::forward::encode_requests`.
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

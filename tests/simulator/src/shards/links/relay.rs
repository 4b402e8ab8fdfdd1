//! Runs the batches that arrive on a link from another shard, as the receiving half of
//! `lb/src/runtime/shard_links/forwarded.rs` does.

use std::sync::{Arc, Mutex};
use std::time::Duration;

use base::os::sync::locked;
use bytes::{Bytes, BytesMut};
use cluster::forward::{self, DecodedBatch, ForwardFrame, Rejection, WriteIds};
use frontend::{Batch, BatchOrigin, FinishedBatch};
use lb::routing::{RelayedOutcome, relayed_outcome};
use model::request::poll::KeysReply;

use crate::shards::balancer::LoadBalancer;

#[derive(Default)]
pub(super) struct Relay {
    /// Exists while the link is open. Without it, the router drops the link's waiting batches.
    presence: Arc<()>,
    replies: Arc<Mutex<Vec<Bytes>>>,
}

impl Relay {
    /// Hands the batch in `frame` to the router of the `listener`.
    pub(super) fn handle_frame(&self, listener: &mut LoadBalancer, frame: &Bytes) {
        let Ok(ForwardFrame::Requests { number, ids, requests }) = forward::decode_forward(frame)
        else {
            panic!("{frame:?} is not a batch");
        };
        let bytes = requests.len();
        let DecodedBatch { requests, layout_version, .. } =
            forward::decode_batch(requests).expect("a router sends valid batches");
        let origin = Origin { replies: Arc::clone(&self.replies), number, ids };
        if !listener.has_route() {
            return origin.reject(Rejection::NotLeader);
        }
        let mut batch = Batch::new(requests, BytesMut::new(), bytes, Arc::new(origin));
        (batch.ids, batch.layout_version) = (ids, layout_version);
        batch.set_outage_wait(&self.presence, Duration::ZERO);
        listener.call_own_cluster(batch);
    }

    /// Takes the frames that are ready to be sent back.
    pub(super) fn take_replies(&self) -> Vec<Bytes> {
        std::mem::take(&mut *locked(&self.replies))
    }
}

/// Encodes the outcome of one batch.
struct Origin {
    replies: Arc<Mutex<Vec<Bytes>>>,
    number: u64,
    ids: WriteIds,
}

impl Origin {
    fn send(&self, encode: impl FnOnce(&mut BytesMut)) {
        let mut frame = BytesMut::new();
        encode(&mut frame);
        locked(&self.replies).push(frame.freeze());
    }

    fn reject(&self, why: Rejection) {
        self.send(|out| forward::encode_rejection(self.number, why, out));
    }
}

impl BatchOrigin for Origin {
    fn finish(&self, finished: FinishedBatch) {
        match relayed_outcome(self.ids, finished) {
            RelayedOutcome::Answered(reply) => self.send(|out| reply.encode(self.number, out)),
            RelayedOutcome::Rejected(why) => self.reject(why),
        }
    }

    fn take_receipt(&self, receipt: &KeysReply) -> bool {
        self.send(|out| forward::encode_receipt(self.number, receipt, out));
        true
    }
}

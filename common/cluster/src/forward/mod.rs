//! Forwarding of requests to the server that executes them.
//!
//! There are three kinds of *forwarders*: load balancers, servers that are not the leader, and the
//! client library. Each resends a write whose reply was lost, in a way that makes the write take
//! effect only once. This module implements the rules for that. They perform no I/O and are shared
//! by all three, so a forwarder only has to decide where to send a batch.
//!
//! - [`Session`] assigns ids to writes. [`Attempt`] tracks one batch, and decides what to do after
//!   each attempt to send it.
//! - [`ParkingLot`] holds batches that are waiting for a server. [`InFlight`] holds batches that
//!   are awaiting a reply.
//! - For reads, a load balancer confirms the leader's [`Mandate`] itself (`mandate.rs`).
//! - Servers and load balancers exchange binary frames (`frame.rs`). The client library uses the
//!   text protocol ([`write_token`](protocol::memcached::write_token)).
//!
//! # Sessions
//!
//! A write keeps its [`WriteIds`] across all attempts:
//!
//! 1. The forwarder picks a random nonzero id and opens a session with it.
//! 2. It numbers the requests that it sends in this session. The requests of a batch, including
//!    reads, get consecutive sequence numbers starting at `first_sequence`.
//! 3. A write that is resent with the same ids takes effect only once.
//!
//! A receiver that does not know the session reports this and executes nothing. Session 0 means no
//! session, and is used for read-only batches and for the request that opens a session. A read-only
//! batch has a random first sequence number, which identifies it in the logs of all nodes
//! ([`TraceId`](model::request::TraceId)).
//!
//! If the outcome of an attempt is unknown, the batch may have taken effect, and is called
//! *exposed*. From then on, it is sent in *requests again* frames. A receiver that has no capacity
//! for such a batch may only report that this attempt was not executed, not that the requests never
//! were.
//!
//! A forwarder never duplicates an attempt, and only accepts the reply to the latest one. The
//! leader relies on both when it answers a write that has no effects without recording it.

mod attempt;
mod frame;
mod in_flight;
mod mandate;
mod parking;
mod requests;
mod session;

use std::time::Duration;

pub use attempt::{Attempt, AttemptOutcome, Failure, NextStep};
pub use frame::{
    BatchReply, ForwardError, ForwardFrame, ForwardReply, MAX_HEADER_BYTES, PROGRESS_FRAME,
    Rejection, SYNCING_FRAME, ServerLatency, attempt_number, decode_forward, encode_confirmation,
    encode_digest, encode_done, encode_open_session, encode_pace, encode_question,
    encode_reads_head, encode_receipt, encode_rejection, encode_requests_header, is_question,
    is_requests, open_session,
};
pub use in_flight::InFlight;
pub use mandate::{Confirmation, Mandate};
pub use model::request::WriteIds;
pub use parking::ParkingLot;
pub use requests::{
    DecodeError, DecodedBatch, EncodedWrites, decode_batch, decode_requests, encode_layout_version,
    encode_requests, encode_requests_shared,
};
pub use session::{AssignError, Session};

/// The bit of a batch's layout version that makes the batch a *probe*. A shard executes nothing of a
/// probe. It gives the batch back, unless it has already applied one of its writes. It then repeats
/// the reply if the batch has one request, and reports an unknown outcome if it has several.
pub const PROBE: u64 = 1 << 63;

/// A batch that waits in a forwarder.
pub trait PendingBatch {
    /// Returns the time by which the client must have its reply, on the forwarder's own clock.
    fn deadline(&self) -> Duration;

    /// Returns the approximate memory that the batch holds, in bytes.
    fn bytes(&self) -> usize;
}

impl<J: PendingBatch> PendingBatch for Box<J> {
    fn deadline(&self) -> Duration {
        J::deadline(self)
    }

    fn bytes(&self) -> usize {
        J::bytes(self)
    }
}

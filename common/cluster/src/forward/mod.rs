//! Forwarding: sending requests to a server that executes them.
//!
//! Three kinds of processes forward requests: load balancers, servers that do not lead, and the
//! client library. Each of them sends a write again if its answer is lost, and the write takes
//! effect once. The rules for that are in this module. They are pure, and the same for all three. A
//! forwarder decides only where to send.
//!
//! - [`Session`] gives ids to writes. [`Attempt`] holds what is known of one batch, and decides
//!   what to do after each sending.
//! - [`ParkingLot`] holds batches that wait for a server. [`InFlight`] holds batches that were sent
//!   and are not answered.
//! - A load balancer confirms the leader's [`Mandate`] for its reads itself (`mandate.rs`).
//! - Servers and load balancers exchange frames (`frame.rs`). The client library speaks the text
//!   protocol ([`write_token`](protocol::memcached::write_token)).
//!
//! # Sessions
//!
//! A *write* keeps its [`WriteIds`] over all its sendings:
//!
//! 1. The forwarder draws a random id, which is not 0, and opens a session with it.
//! 2. It numbers the requests that it sends in this session. The requests of a batch, reads
//!    included, have consecutive sequences from `first_sequence` on, in their order.
//! 3. If a write is sent again with the same ids, it takes effect once.
//!
//! A receiver that does not know the session says so, and has executed nothing. Session 0 means no
//! session. It is for batches that only read, and for the request that opens a session. Batches that
//! only read have a random first sequence, by which the logs of all nodes name them
//! ([`TraceId`](model::request::TraceId)).
//!
//! If the outcome of a sending is unknown, the batch may have taken effect: it is *exposed*. From
//! then on, it is sent as *requests again*. A receiver without room for it may then only say that
//! this sending was not executed, not that the requests were not.
//!
//! A forwarder never duplicates a sending, and takes only the answer to the latest one. The leader
//! relies on both when it answers a write without effects, and keeps no record of it.

mod attempt;
mod frame;
mod in_flight;
mod mandate;
mod parking;
mod requests;
mod session;

use std::time::Duration;

pub use attempt::{Attempt, Ended, Failure, Next};
pub use frame::{
    BatchAnswer, ForwardError, ForwardFrame, ForwardReply, HEAD_BYTES, PROGRESS_FRAME, Pace,
    Rejection, SYNCING_FRAME, decode_forward, encode_confirmation, encode_digest, encode_done,
    encode_open_session, encode_pace, encode_question, encode_reads_head, encode_receipt,
    encode_rejection, encode_requests_head, is_question, is_requests, number_of_requests,
    open_session,
};
pub use in_flight::InFlight;
pub use mandate::{Confirmation, Mandate};
pub use model::request::WriteIds;
pub use parking::ParkingLot;
pub use requests::{
    DecodeError, EncodedWrites, decode_batch, decode_requests, encode_requests, share_requests,
};
pub use session::{Session, Unnamed};

/// A batch that waits in a forwarder.
pub trait Pending {
    /// When the client must have its answer, by the forwarder's own clock.
    fn deadline(&self) -> Duration;

    /// The approximate memory that the batch holds.
    fn bytes(&self) -> usize;
}

impl<J: Pending> Pending for Box<J> {
    fn deadline(&self) -> Duration {
        J::deadline(self)
    }

    fn bytes(&self) -> usize {
        J::bytes(self)
    }
}

//! The interface through which the router sends frames on a link.

use bytes::{BufMut, BytesMut};
use cluster::forward::{
    PendingBatch, encode_layout_version, encode_requests, encode_requests_shared,
};
use model::limits::{MAX_LARGE_IN_FLIGHT_BYTES, MIN_SHARED_VALUE_BYTES};
use model::request::WriteIds;
use protocol::Replies;
use transport::SendError;

use super::Job;

/// A link to a server on which frames can be sent.
pub trait Wire {
    /// Queues a frame. Never blocks.
    ///
    /// # Errors
    /// Fails if the frame cannot be queued, in which case it will not be sent.
    fn send(&self, encode: impl FnOnce(&mut BytesMut)) -> Result<(), SendError>;

    /// Queues a frame that contains large values or is many megabytes long. Never blocks.
    ///
    /// # Errors
    /// Fails if the frame cannot be queued, in which case it will not be sent.
    fn send_long(&self, frame: Replies) -> Result<(), SendError> {
        self.send(|out| out.put(frame))
    }

    /// Sends a short frame by the fastest available means, which may lose it. Never blocks.
    ///
    /// # Errors
    /// Fails if the frame cannot be queued, in which case it will not be sent.
    fn send_unreliably(&self, encode: impl Fn(&mut BytesMut)) -> Result<(), SendError> {
        self.send(encode)
    }

    /// Resends a read that was sent with `send_unreliably`. Does nothing on a link that never loses
    /// frames. The server executes only one of the two copies.
    fn repeat(&self, _frame: &[u8]) {}

    /// Hands the job's slice to the server if that runs in this process. Returns `false` if the
    /// slice must be sent as a frame instead. The reply is delivered to
    /// [`Router::handle_direct_reply`](super::Router::handle_direct_reply).
    fn send_directly(&self, _number: u64, _: WriteIds, _: &Job) -> bool {
        false
    }
}

/// Sends a job's slice in a frame whose header is written by `head`.
#[inline]
pub(super) fn send_slice(
    link: &impl Wire,
    head: impl FnOnce(&mut BytesMut),
    job: &Job,
) -> Result<(), SendError> {
    if job.bytes() > MAX_LARGE_IN_FLIGHT_BYTES.min(job.slice().len() * MIN_SHARED_VALUE_BYTES) {
        let mut frame = Replies::default();
        head(&mut frame.text);
        encode_layout_version(job.layout_version(), &mut frame.text);
        encode_requests_shared(job.slice(), &mut frame);
        return link.send_long(frame);
    }
    link.send(|out| {
        head(out);
        encode_layout_version(job.layout_version(), out);
        encode_requests(job.slice(), out);
    })
}

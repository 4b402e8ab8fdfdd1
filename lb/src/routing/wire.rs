//! What the router needs of a link.

use bytes::{BufMut, BytesMut};
use cluster::forward::{Pending, encode_requests, share_requests};
use model::limits::{MAX_LARGE_BYTES, SHARED_FROM_BYTES};
use model::request::{Request, WriteIds};
use protocol::Replies;
use transport::SendError;

use super::Job;

/// A link that frames are sent over.
pub trait Wire {
    /// Queues a frame. Never blocks.
    ///
    /// # Errors
    /// The reason why the frame will not be sent.
    fn send(&self, encode: impl FnOnce(&mut BytesMut)) -> Result<(), SendError>;

    /// Queues a frame with large values, or of many megabytes. Never blocks.
    ///
    /// # Errors
    /// The reason why the frame will not be sent.
    fn send_long(&self, frame: Replies) -> Result<(), SendError> {
        self.send(|out| out.put(frame))
    }

    /// Sends a short frame by the quickest way, on which it may be lost. Never blocks.
    ///
    /// # Errors
    /// The reason why the frame will not be sent.
    fn send_unreliably(&self, encode: impl Fn(&mut BytesMut)) -> Result<(), SendError> {
        self.send(encode)
    }

    /// Repeats a read that was sent in that way, unless this link loses nothing. The server executes
    /// only one of the two.
    fn repeat(&self, _frame: &[u8]) {}

    /// Hands these requests of so many bytes to the server, if that is in this process. Returns whether it
    /// is. [`Router::handle_direct_reply`](super::Router::handle_direct_reply) takes the answer.
    fn send_directly(&self, _number: u64, _: WriteIds, _: &[Request], _bytes: usize) -> bool {
        false
    }
}

/// Sends the slice of a job in a frame that begins with `head`.
#[inline]
pub(super) fn send_slice(
    link: &impl Wire,
    head: impl FnOnce(&mut BytesMut),
    job: &Job,
    version: u32,
) -> Result<(), SendError> {
    if job.bytes() > MAX_LARGE_BYTES.min(job.slice().len() * SHARED_FROM_BYTES) {
        let mut frame = Replies::default();
        head(&mut frame.text);
        share_requests(job.slice(), version, &mut frame);
        return link.send_long(frame);
    }
    link.send(|out| {
        head(out);
        encode_requests(job.slice(), version, out);
    })
}

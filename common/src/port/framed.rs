//! Replies to connections that use the binary protocol.

use std::sync::Arc;

use super::batch::{Finish, Finished};
use super::reply_side::ReplySide;
use crate::protocol::memcached::{Asked, write_replies};

/// The origin of a batch from such a connection. It converts the replies.
pub(super) struct Framed {
    pub(super) link: Arc<ReplySide>,
    /// One for each request of the batch.
    pub(super) asked: Arc<Vec<Asked>>,
}

impl Finish for Framed {
    fn finish(&self, mut finished: Finished) {
        if finished.complete {
            let answered = self.asked.len().saturating_sub(finished.rest.requests.len());
            finished.out = write_replies(&self.asked[..answered], &mut finished.out);
        }
        self.link.finish(finished);
    }
}

//! Replies that the connection's codec frames before they leave.

use std::sync::Arc;

use super::batch::{Finish, Finished};
use crate::protocol::Codec;

/// The origin of a batch with such replies.
pub(super) struct Framed<C: Codec> {
    pub(super) origin: Arc<dyn Finish>,
    pub(super) framing: Arc<C::Framing>,
    /// The requests that earlier parts of the batch have answered.
    pub(super) earlier: usize,
}

impl<C: Codec> Finish for Framed<C> {
    fn finish(&self, mut finished: Finished) {
        if finished.complete {
            let later = finished.rest.requests.len();
            C::frame(&self.framing, self.earlier, later, &mut finished.out);
        }
        self.origin.finish(finished);
    }
}

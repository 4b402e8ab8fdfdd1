//! Classifies requests for a [shard](crate::shards) that does not know yet whether it may serve.

use super::Request;
use super::poll::Poll;
use crate::commands::{Place, SET_LAYOUT};
use crate::operation::Operation;

impl Request {
    /// Returns whether the request must wait while another cluster may have replaced this shard.
    /// That applies to all writes, which would be lost, and to reads of keys, which may be outdated.
    ///
    /// A change of the layout must not wait, because it is what records the replacement. Neither
    /// must the session that it needs.
    pub fn needs_current_shard(&self) -> bool {
        let has_keys = |place| !matches!(place, Place::Near(_));
        match self {
            Request::Transaction(transaction) => {
                transaction.single_command(SET_LAYOUT).is_none()
                    && (self.is_write() || transaction.home(true).is_some_and(has_keys))
            }
            Request::Write { operation, .. } => !matches!(operation, Operation::OpenSession(_)),
            Request::Get { .. } | Request::MetaGet { .. } | Request::List(_) => true,
            Request::Poll(poll) => matches!(**poll, Poll::Events(_)),
            Request::Replied(_)
            | Request::Version
            | Request::Stats { .. }
            | Request::Verbosity { .. }
            | Request::Discover { .. }
            | Request::Quit
            | Request::Answered { .. } => false,
        }
    }
}

//! Reports the outcome of a batch that another shard's load balancer has forwarded to this one.
//!
//! The sender's router treats this load balancer as a server. If the batch has failed here, the
//! sender therefore gets a rejection, and decides for itself whether to retry.

use cluster::forward::{BatchReply, Rejection, WriteIds};
use frontend::FinishedBatch;
use model::response::Refusal;

/// What a load balancer sends back for another shard's batch.
#[derive(Debug)]
pub enum RelayedOutcome {
    /// The replies.
    Answered(BatchReply),
    /// The reason why there are none.
    Rejected(Rejection),
}

/// Returns the outcome of a batch that has arrived with `ids`.
pub fn relayed_outcome(ids: WriteIds, finished: FinishedBatch) -> RelayedOutcome {
    RelayedOutcome::Rejected(match finished.failure.map(|failure| failure.writes) {
        _ if !finished.complete => Rejection::Lost,
        Some(Refusal::SessionUnknown) => Rejection::SessionUnknown,
        // The sender concludes the same, once it knows that the batch may have been executed.
        Some(Refusal::SessionOver) if ids.is_retry => Rejection::SessionUnknown,
        Some(Refusal::SessionOver | Refusal::OutcomeUnknown) => Rejection::Lost,
        Some(why) if why.is_outage() => Rejection::NotLeader,
        Some(_) | None => return RelayedOutcome::Answered(finished.into_forward_reply()),
    })
}

//! Relays the messages of a slot move from the source's leader to the target shard, and the target's
//! answers back, whenever the balancer decides that this load balancer is the courier.

use std::collections::BTreeMap;

use bytes::Bytes;
use model::commands::{NEXT_MESSAGE, RECEIVE_MESSAGE, answer_in};
use model::shards::ShardId;
use model::shards::messages::{Body, Message};
use model::transaction::Reply;
use raft::Time;

use super::Context;
use super::route::Route;
use crate::shards::request::{Pending, request, transaction};

/// The longest time until an idle load balancer checks again whether it is the courier.
const IDLE_INTERVAL_US: Time = 100_000;

/// The delay after a request that failed or returned no message.
const RETRY_DELAY_US: Time = 5_000;

pub(super) enum Courier {
    Idle { until: Time },
    Fetching(Pending),
    Delivering { ticket: Bytes, to: ShardId },
}

impl Default for Courier {
    fn default() -> Self {
        Courier::Idle { until: 0 }
    }
}

impl Courier {
    pub(super) fn step(
        &mut self,
        routes: &mut BTreeMap<ShardId, Route>,
        context: &mut Context<'_>,
    ) {
        let retry = Courier::Idle { until: context.now_us + RETRY_DELAY_US };
        *self = match self {
            Courier::Idle { until } if context.now_us < *until => return,
            Courier::Idle { .. } => Courier::fetch(&[], &[], context),
            Courier::Fetching(pending) => {
                let Some(reply) = pending.poll_packed() else { return };
                let last_token = context.clusters[context.own.cluster].last_token;
                reply.and_then(|it| Courier::deliver(&it, last_token, routes)).unwrap_or(retry)
            }
            Courier::Delivering { ticket, to } => {
                match routes.get_mut(to).map_or(Some(None), Route::poll) {
                    None => return,
                    Some(None) => retry,
                    Some(Some(reply)) => Courier::fetch(ticket, &answer_in(reply), context),
                }
            }
        };
    }

    /// Passes the answer to the previous message to the leader, and asks for the next message.
    fn fetch(ticket: &[u8], answer: &[u8], context: &mut Context<'_>) -> Courier {
        if !context.own().balancer().is_courier() {
            return Courier::Idle { until: context.now_us + context.rng.below(IDLE_INTERVAL_US) };
        }
        Courier::Fetching(context.own().submit(request(&[NEXT_MESSAGE.as_bytes(), ticket, answer])))
    }

    /// Sends the message in the leader's `reply` to its target. Returns `None` if there is none.
    /// `committed_token` is the last CAS token that the source's committed entries have issued.
    fn deliver(
        reply: &Reply,
        committed_token: u64,
        routes: &mut BTreeMap<ShardId, Route>,
    ) -> Option<Courier> {
        let Reply::Array(parts) = reply else { return None };
        let [Reply::Bulk(ticket), Reply::Integer(to), Reply::Bulk(message), Reply::Bulk(data)] =
            &parts[..]
        else {
            panic!("{reply:?} is not a message");
        };
        let Message { body, .. } = serde_json::from_slice(message).expect("a message is JSON");
        if let Body::Copy { last_token, .. } = body {
            assert!(last_token <= committed_token, "a move sends items that are not committed");
        }
        let to = *to as ShardId;
        routes.get_mut(&to)?.send(transaction(&[RECEIVE_MESSAGE.as_bytes(), message, data]));
        Some(Courier::Delivering { ticket: ticket.clone(), to })
    }
}

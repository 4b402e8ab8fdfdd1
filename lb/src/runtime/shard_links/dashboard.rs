//! Serves the requests that the dashboard of another shard sends over a link: the
//! [overview](cluster::overview) of this shard and, for administrators, the names of its longest
//! queues and hot keys.

use std::sync::Arc;

use base::os::sync::locked;
use cluster::json::Json;
use cluster::overview::{GET_OVERVIEW, Overview};
use cluster::status::Status;
use frontend::{Batch, Service};
use model::transaction::Transaction;

use crate::runtime::client_port::ClientPort;
use crate::stats::event_list;

/// Returns whether `transaction` is one of the dashboard's requests. None of them changes anything.
pub(super) fn is_request(transaction: &Transaction) -> bool {
    let names = [GET_OVERVIEW, "item.longest", "item.hottest"];
    names.into_iter().any(|name| transaction.single_command(name).is_some())
}

/// A service that replies to [`GET_OVERVIEW`] itself, and passes all other requests to this
/// shard's servers.
#[derive(Debug)]
pub(super) struct WithOverview(pub(super) Arc<ClientPort>);

impl Service for WithOverview {
    fn call(&self, mut batch: Box<Batch>) {
        let transaction = batch.requests.first().and_then(|request| request.transaction());
        let Some(args) = transaction.and_then(|it| it.single_command(GET_OVERVIEW)) else {
            return self.0.call_own_cluster(batch);
        };
        let mut numbers = args.skip(1).map(|arg| str::from_utf8(arg).ok()?.parse::<u64>().ok());
        let last_received = numbers.next().flatten().zip(numbers.next().flatten());
        batch.out.append(overview(&self.0, last_received).to_json().into());
        batch.finish();
    }
}

/// Describes this shard. `last_received` is the process and the number of the last event that the
/// requester has.
fn overview(port: &ClientPort, last_received: Option<(u64, u64)>) -> Overview {
    let status = Status { shards: Vec::new(), ..port.status() };
    let balancer = locked(&port.balancer);
    let process = balancer.process_id().unwrap_or_default();
    let last = last_received.filter(|(known, _)| *known == process).map_or(0, |(_, last)| last);
    let mut events = event_list(&balancer, port.now());
    events.retain(|event| event.number > last && !event.is_about_shards);
    Overview { status, process, events }
}

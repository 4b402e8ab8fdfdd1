//! Metrics of lists, streams, and the clients that wait for them or for messages.

use common::cluster::control::Queue;
use common::cluster::status::Status;
use common::telemetry::vitals::Vitals;

use super::exposition::{Exposition, Type};
use super::reports;

const WAITERS: &str = "Clients that wait in a blocking command.";
const SUBSCRIBERS: &str = "Clients that have subscribed to a channel or a pattern.";

/// The clients of this node.
pub(super) fn of_port(vitals: &Vitals, text: &mut Exposition) {
    text.gauge("store_waiters", WAITERS, vitals.waiters);
    text.gauge("store_subscribers", SUBSCRIBERS, vitals.subscribers);
}

/// What the servers have reported to the load balancer.
pub(super) fn of_servers(status: &Status, text: &mut Exposition) {
    let live = || reports(status).filter(|(name, _)| status.servers[*name].state.is_live());
    let waiters = live().map(|(name, said)| ([("server", name)], said.vitals.waiters));
    text.each("store_lb_server_waiters", Type::Gauge, WAITERS, waiters);
    let subscribers = live().map(|(name, said)| ([("server", name)], said.vitals.subscribers));
    text.each("store_lb_server_subscribers", Type::Gauge, SUBSCRIBERS, subscribers);
    let newest = live().map(|(_, said)| said).max_by_key(|said| said.applied_index);
    longest(newest.map_or(&[], |said| &said.longest), text);
}

/// Ranks are a fixed set of labels. Keys are labels only as far as an operator has chosen them.
pub(super) fn longest(queues: &[Queue], text: &mut Exposition) {
    let of_types = queues.chunk_by(|one, next| one.type_name == next.type_name);
    let ranked = of_types.flat_map(|queues| queues.iter().zip(1_usize..));
    let ranked: Vec<_> =
        ranked.map(|(it, rank)| (it, rank.to_string(), it.db.to_string())).collect();
    let by_rank =
        ranked.iter().map(|(it, rank, _)| ([("type", &*it.type_name), ("rank", rank)], it.length));
    let help = "Elements of the longest lists and streams.";
    text.each("store_longest_length", Type::Gauge, help, by_rank);
    let by_key = ranked.iter().filter_map(|(it, _, db)| {
        Some(([("type", &*it.type_name), ("db", db), ("key", it.key.as_deref()?)], it.length))
    });
    let help = "Elements of those among them whose keys are public.";
    text.each("store_queue_length", Type::Gauge, help, by_key);
}

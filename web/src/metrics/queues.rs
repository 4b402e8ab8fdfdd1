//! Metrics of queues, and of the clients that wait for them or for messages.

use base::telemetry::vitals::Vitals;
use cluster::control::Queue;
use cluster::status::Status;
use model::transaction::{Backlog, Measured};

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
    // Each server has watched the queues since its own start, so the choice must be steady.
    let is_leader = |name: &str| status.leader.as_deref() == Some(name);
    let newest = live().max_by_key(|(name, said)| (is_leader(name), said.applied_index));
    longest(newest.map_or(&[], |(_, said)| &said.longest), text);
}

/// Ranks are a fixed set of labels. Keys are labels only as far as an operator has chosen them.
pub(super) fn longest(queues: &[Queue], text: &mut Exposition) {
    let of_types = queues.chunk_by(|one, next| one.type_name == next.type_name);
    let ranked = of_types.flat_map(|queues| queues.iter().zip(1..=Measured::RANKS));
    let ranked: Vec<_> = ranked.map(|(it, rank)| (it, rank.to_string())).collect();
    let by_rank =
        ranked.iter().map(|(it, rank)| ([("type", &*it.type_name), ("rank", rank)], it.length));
    let help = "Elements of the longest lists, streams and sorted sets.";
    text.each("store_longest_length", Type::Gauge, help, by_rank);

    let with_db: Vec<_> = queues.iter().map(|it| (it, it.db.to_string())).collect();
    for (name, help, of) in OF_PUBLIC_QUEUES {
        let by_key = with_db.iter().filter_map(|(it, db)| {
            Some(([("type", &*it.type_name), ("db", db), ("key", it.key.as_deref()?)], of(it)?))
        });
        text.each(name, Type::Gauge, help, by_key);
    }
}

type Figure = fn(&Queue) -> Option<u64>;

const OF_PUBLIC_QUEUES: [(&str, &str, Figure); 6] = [
    ("store_queue_length", "Elements of a public queue.", |it| Some(it.length)),
    ("store_queue_waiting", "Elements that wait for a consumer now.", |it| {
        Some(it.backlog.as_ref()?.waiting)
    }),
    ("store_queue_undrained_seconds", "Time in which elements waited and none was taken.", |it| {
        Some(it.backlog.as_ref()?.undrained_secs)
    }),
    ("store_queue_groups", "Consumer groups of a stream.", |it| Some(of_stream(it)?.groups)),
    ("store_queue_pending", "Entries that its slowest group has not acknowledged.", |it| {
        Some(of_stream(it)?.pending)
    }),
    ("store_queue_lag", "Entries that its slowest group has not read.", |it| {
        of_stream(it).map(|backlog| backlog.waiting.saturating_sub(backlog.pending))
    }),
];

fn of_stream(queue: &Queue) -> Option<&Backlog> {
    queue.backlog.as_ref().filter(|_| queue.type_name == "stream")
}

//! Metrics of watches and their history.

use cluster::control::WatchCounts;
use cluster::status::Status;

use super::exposition::{Exposition, Type};
use super::reports;

/// In the order of [`WatchCounts::named`].
const HELP: [&str; 5] = [
    "Polls of watches that wait for an event.",
    "Size of the history.",
    "Limit of the history; 0 if there are no watches.",
    "The oldest revision that a watch can resume after.",
    "The revision of the newest event.",
];

/// A server's own.
pub(super) fn of_server(counts: &WatchCounts, text: &mut Exposition) {
    for ((name, value), help) in counts.named().into_iter().zip(HELP) {
        text.gauge(&format!("store_{name}"), help, value);
    }
}

/// Those that the servers have reported to the load balancer.
pub(super) fn of_servers(status: &Status, text: &mut Exposition) {
    for (at, (name, _)) in WatchCounts::default().named().into_iter().enumerate() {
        let values = reports(status)
            .map(|(server, said)| ([("server", server)], said.watches.named()[at].1));
        text.each(&format!("store_lb_server_{name}"), Type::Gauge, HELP[at], values);
    }
}

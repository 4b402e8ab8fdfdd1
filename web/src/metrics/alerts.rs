//! Metrics by which the alerts of `docs/monitoring/alerts.yml` fire when only load balancers are
//! scraped, and by which they tell clusters apart.

use cluster::ids::ClusterId;
use cluster::status::{Said, Status};

use super::exposition::{Exposition, Type};

/// A request that takes longer is slow. It is the bound of a bucket.
const SLOW_US: u64 = 100_000;

/// The id of the node's cluster, once it has one.
pub(crate) fn cluster(id: Option<ClusterId>, text: &mut Exposition) {
    let id = id.map(|id| id.to_string());
    let ids = id.iter().map(|id| ([("id", id.as_str())], 1));
    text.each("store_cluster_info", Type::Gauge, "The id of the node's cluster.", ids);
}

/// How fast the servers are, as they have reported to the load balancer.
pub(crate) fn speeds(status: &Status, text: &mut Exposition) {
    type Of = fn(&Said) -> f64;
    let of_report: [(&str, Type, &str, Of); 3] = [
        (
            "store_lb_server_log_sync_seconds",
            Type::Gauge,
            "Time for a write to the log with its sync, as a moving average.",
            |said| said.sync_us as f64 / 1e6,
        ),
        ("store_lb_server_requests_total", Type::Counter, "Requests answered.", |said| {
            said.request_times.count() as f64
        }),
        (
            "store_lb_server_slow_requests_total",
            Type::Counter,
            "Requests that took longer than 100 ms.",
            |said| {
                let buckets = said.request_times.buckets();
                let slow = buckets.filter(|(bound_us, _)| bound_us.is_none_or(|us| us > SLOW_US));
                slow.map(|(_, count)| count).sum::<u64>() as f64
            },
        ),
    ];
    for (name, kind, help, of) in of_report {
        let values = status.servers.iter().filter_map(|(name, server)| {
            Some(([("server", name.as_str())], of(server.said.as_ref()?)))
        });
        text.each(name, kind, help, values);
    }
}

//! The metrics that alerts are based on, chiefly the *findings* about the cluster, which are the
//! results of the checks in [`cluster::health`].

use std::collections::BTreeSet;

use cluster::health::{Finding, Kind};
use cluster::ids::ClusterId;
use cluster::status::{Said, Status};

use super::exposition::{Exposition, Type};
use crate::health::{findings, status};
use crate::node::Node;

/// Adds the metrics for the findings and the voters.
pub(super) async fn add(node: &Node, text: &mut Exposition) {
    let status = status(node).await;
    let findings = findings(status.as_ref());
    // Export every kind, even with a count of zero, because an alert cannot rely on a series that
    // comes and goes.
    let counts = Kind::ALL.iter().map(|kind| {
        let count = findings.iter().filter(|finding| finding.id == *kind).count();
        ([("id", kind.name()), ("severity", kind.severity().name())], count)
    });
    text.family("store_finding", Type::Gauge, "Findings of this kind about the cluster.", counts);
    let of_nodes = findings.iter().filter_map(|Finding { id, severity, node, .. }| {
        Some([("id", id.name()), ("severity", severity.name()), ("node", node.as_deref()?)])
    });
    // Remove duplicates: both of a node's certificates may be expiring, but a series must not
    // appear twice.
    let of_nodes = BTreeSet::from_iter(of_nodes).into_iter().map(|it| (it, 1));
    text.family("store_node_finding", Type::Gauge, "The node that a finding is about.", of_nodes);
    let Some(status) = status else { return };
    let (live, voters, _) = status.voters();
    text.gauge("store_voters", "Voters in the membership.", voters);
    let wanted = status.wanted_voters.unwrap_or(voters);
    text.gauge("store_voters_wanted", "Voters that the cluster should have.", wanted);
    if status.lb.is_some() {
        text.gauge("store_voters_live", "Voters that are in contact.", live);
    }
}

// Metrics that let the alerts in `docs/monitoring/alerts.yml` tell clusters apart, and fire even if
// only load balancers are scraped.

/// The duration above which a request counts as slow, in microseconds. It must be a bucket
/// boundary.
const SLOW_US: u64 = 100_000;

/// Adds the id of the node's cluster, once it has one.
pub(crate) fn add_cluster_info(id: Option<ClusterId>, text: &mut Exposition) {
    let id = id.map(|id| id.to_string());
    let ids = id.iter().map(|id| ([("id", id.as_str())], 1));
    text.family("store_cluster_info", Type::Gauge, "The id of the node's cluster.", ids);
}

/// Adds the sync latency and request counts that the servers have reported to the load balancer.
pub(crate) fn add_latency_metrics(status: &Status, text: &mut Exposition) {
    type Of = fn(&Said) -> f64;
    let of_report: [(&str, Type, &str, Of); 3] = [
        (
            "store_lb_server_log_sync_seconds",
            Type::Gauge,
            "Moving average of the time to write and sync the log.",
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
        text.family(name, kind, help, values);
    }
}

//! The findings about the cluster, at `/health/cluster` and as metrics.

use std::collections::BTreeSet;
use std::sync::Arc;

use axum::extract::State;
use axum::http::StatusCode;
use axum::http::header::{CONTENT_TYPE, HeaderName};
use common::cluster::health::{self, Finding, Kind};
use common::cluster::status::{NodeKind, Status};
use serde_json::json;

use crate::metrics::exposition::{Exposition, Type};
use crate::node::Node;

/// The cluster as this node knows it. `None` if the node does not answer.
async fn status(node: &Node) -> Option<Status> {
    match node.kind {
        NodeKind::Server => node.report().await.as_ref().map(health::status_of_server),
        NodeKind::LoadBalancer => node.status().await,
    }
}

fn findings(status: Option<&Status>) -> Vec<Finding> {
    status.map_or_else(|| vec![health::no_answer()], health::findings)
}

/// Answers `/health/cluster`. Plain `/health` must not fail with the cluster: a supervisor restarts
/// the process then, which mends none of this.
pub(crate) async fn cluster(
    State(node): State<Arc<Node>>,
) -> (StatusCode, [(HeaderName, &'static str); 1], String) {
    let findings = findings(status(&node).await.as_ref());
    let is_well = health::is_well(&findings);
    let code = if is_well { StatusCode::OK } else { StatusCode::SERVICE_UNAVAILABLE };
    let body = json!({ "well": is_well, "findings": findings });
    (code, [(CONTENT_TYPE, "application/json")], format!("{body}\n"))
}

/// Adds the metrics of the findings and of the voters.
pub(crate) async fn metrics(node: &Node, text: &mut Exposition) {
    let status = status(node).await;
    let findings = findings(status.as_ref());
    // Each kind is always there: an alert cannot wait for a series that comes and goes.
    let counts = Kind::ALL.iter().map(|kind| {
        let count = findings.iter().filter(|finding| finding.id == *kind).count();
        ([("id", kind.name()), ("severity", kind.severity().name())], count)
    });
    text.each("store_finding", Type::Gauge, "Findings of this kind about the cluster.", counts);
    let of_nodes = findings.iter().filter_map(|Finding { id, severity, node, .. }| {
        Some([("id", id.name()), ("severity", severity.name()), ("node", node.as_deref()?)])
    });
    // Both certificates of a node may expire, but a series must not be there twice.
    let of_nodes = BTreeSet::from_iter(of_nodes).into_iter().map(|it| (it, 1));
    text.each("store_node_finding", Type::Gauge, "The node that a finding is about.", of_nodes);
    let Some(status) = status else { return };
    let (live, voters, _) = status.voters();
    text.gauge("store_voters", "Voters in the membership.", voters);
    let wanted = status.wanted_voters.unwrap_or(voters);
    text.gauge("store_voters_wanted", "Voters that the cluster should have.", wanted);
    if status.lb.is_some() {
        text.gauge("store_voters_live", "Voters that are in contact.", live);
    }
}

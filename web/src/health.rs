//! The findings about the cluster, at `/health/cluster`.

use std::sync::Arc;

use axum::extract::State;
use axum::http::StatusCode;
use axum::http::header::{CONTENT_TYPE, HeaderName};
use cluster::health::{self, Finding};
use cluster::status::{NodeKind, Status};
use serde_json::json;

use crate::node::Node;

/// The cluster as this node knows it. `None` if the node does not answer.
pub(crate) async fn status(node: &Node) -> Option<Status> {
    match node.kind {
        NodeKind::Server => node.report().await.as_ref().map(health::status_of_server),
        NodeKind::LoadBalancer => node.status().await,
    }
}

pub(crate) fn findings(status: Option<&Status>) -> Vec<Finding> {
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

//! The `/health/cluster` endpoint, which reports the *findings* about the cluster: the results of
//! the checks in [`cluster::health`](mod@cluster::health).

use std::sync::Arc;

use axum::extract::State;
use axum::http::StatusCode;
use axum::http::header::{CONTENT_TYPE, HeaderName};
use cluster::health::{self, Finding};
use cluster::status::{NodeKind, Status};
use serde_json::json;

use crate::node::Node;

/// Returns the cluster's status as this node sees it, or `None` if the node does not reply.
pub(crate) async fn status(node: &Node) -> Option<Status> {
    match node.kind {
        NodeKind::Server => node.report().await.as_ref().map(health::status_of_server),
        NodeKind::LoadBalancer => node.status().await,
    }
}

/// Returns the findings for `status`, or a single finding that the node does not reply.
pub(crate) fn findings(status: Option<&Status>) -> Vec<Finding> {
    status.map_or_else(|| vec![health::no_reply_finding()], health::findings)
}

/// Handles `/health/cluster`. This is separate from `/health`, which must not fail because of
/// cluster problems: a supervisor would restart the process, and that would fix none of them.
pub(crate) async fn cluster(
    State(node): State<Arc<Node>>,
) -> (StatusCode, [(HeaderName, &'static str); 1], String) {
    let findings = findings(status(&node).await.as_ref());
    let is_well = health::is_healthy(&findings);
    let code = if is_well { StatusCode::OK } else { StatusCode::SERVICE_UNAVAILABLE };
    let body = json!({ "well": is_well, "findings": findings });
    (code, [(CONTENT_TYPE, "application/json")], format!("{body}\n"))
}

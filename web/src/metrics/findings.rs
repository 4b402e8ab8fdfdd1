//! The findings about the cluster, as metrics.

use std::collections::BTreeSet;

use cluster::health::{Finding, Kind};

use super::exposition::{Exposition, Type};
use crate::health::{findings, status};
use crate::node::Node;

/// Adds the metrics of the findings and of the voters.
pub(super) async fn add(node: &Node, text: &mut Exposition) {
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

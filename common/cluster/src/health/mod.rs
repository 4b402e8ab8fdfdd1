//! The health of a cluster: one pure function from its [`Status`] to [`Finding`]s.
//!
//! ```text
//! warning  fewer-voters  the cluster has 2 voters, but 3 are wanted
//!                        -> replace what was lost with `store addsrv`, or accept it with ...
//! ```
//!
//! `store status`, `store doctor`, the dashboard, the metrics and `/health/cluster` show these
//! findings, and judge nothing about the cluster themselves. Nothing here reads a clock or remembers
//! anything: a check that needs history gets it as a fact in the servers' reports.
//!
//! | file | judges |
//! | --- | --- |
//! | `members.rs` | the leader, the voters, and each server's part in replication, load balancers |
//! | `standbys.rs` | the lag of standbys, and the option that makes them |
//! | `rivals.rs` | writes that were left in a cluster that has given way to this one |
//! | `capacity.rs` | the memory limit, the memory of processes, connections |
//! | `nodes.rs` | certificates, settings, open ports, versions |
//! | `nodes.rs` | the cluster's time, and the nodes' clocks |
//! | `data.rs` | scheduled backups |
//! | `data.rs` | pops in doubt |
//! | `data.rs` | unfinished moves from a Redis |
//!
//! A new check needs a [`Kind`], a test, and a row in `docs/reference/health.md`.

mod capacity;
mod data;
mod finding;
mod members;
mod nodes;
mod rivals;
mod standbys;
#[cfg(test)]
mod tests;

use std::cmp::Reverse;

use super::control::Report;
use super::status::{State, Status};

pub use finding::{Finding, Kind, Severity};

/// Everything that is wrong with the cluster or could be better, the worst first.
pub fn findings(status: &Status) -> Vec<Finding> {
    let checks = [
        members::check,
        standbys::check,
        capacity::check,
        nodes::check,
        nodes::check_clocks,
        data::check_backups,
        data::check_queues,
        data::check_moves,
        rivals::check,
    ];
    let mut found: Vec<_> = checks.iter().flat_map(|check| check(status)).collect();
    found.iter_mut().for_each(|finding| name_host(status, finding));
    found.sort_by_key(|finding| Reverse(finding.severity));
    found
}

/// Advice about a node is read on any host, but must be followed on the node's own.
fn name_host(status: &Status, finding: &mut Finding) {
    if let Some(node) = &finding.node
        && let Some(host) = status.host_of(node)
        && !finding.advice.contains(&host.to_string())
    {
        finding.advice += &format!(" ({node} is on {host})");
    }
}

/// The status as one server knows it. It has no reports of the others, so they count as live, and
/// [`findings`] says nothing that would need their reports.
pub fn status_of_server(report: &Report) -> Status {
    let mut status = Status::of_servers(std::slice::from_ref(report));
    for server in status.servers.values_mut().filter(|server| server.said.is_none()) {
        server.state = State::Live;
    }
    status
}

/// The finding in place of all others, if a node gives no status.
pub fn no_answer() -> Finding {
    Finding::new(
        Kind::NoAnswer,
        "the node does not tell its state",
        "a server that starts reads its disk first; if this lasts, look at its server.log",
    )
}

/// Whether there is nothing but hints.
pub fn is_well(findings: &[Finding]) -> bool {
    !findings.iter().any(|finding| finding.severity.is_problem())
}

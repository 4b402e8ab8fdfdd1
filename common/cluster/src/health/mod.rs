//! Cluster health checks, implemented as a pure function from a [`Status`] to [`Finding`]s.
//!
//! ```text
//! warning  fewer-voters  the cluster has 2 voters, but 3 are wanted
//!                        -> replace what was lost with `store addsrv`, or accept it with ...
//! ```
//!
//! `store status`, `store doctor`, the dashboard, the metrics and `/health/cluster` all display
//! these findings, and have no cluster checks of their own. The checks read no clock and keep no
//! state. Any history that a check needs is included in the servers' reports.
//!
//! | File | Checks |
//! | --- | --- |
//! | `members.rs` | the leader, the voters, each server's replication state, load balancers |
//! | `standbys.rs` | the lag of standbys, and the `--standby` option |
//! | `rivals.rs` | writes left behind in a rival cluster that has yielded to this one |
//! | `shards.rs` | the state, settings and slot moves of each shard of a deployment |
//! | `capacity.rs` | the memory limit, process memory, disk space, connections |
//! | `nodes.rs` | certificates, settings, open ports, versions, the cluster's time, clocks |
//! | `data.rs` | scheduled backups, pops in doubt, unfinished migrations from Redis |
//!
//! A new check needs a [`Kind`], a test, and a row in `docs/reference/health.md`.

mod capacity;
mod data;
mod finding;
mod members;
mod nodes;
mod rivals;
mod shards;
mod standbys;
#[cfg(test)]
mod tests;

use std::cmp::Reverse;
use std::collections::BTreeSet;

use super::control::Report;
use super::status::{State, Status};

pub use finding::{Finding, Kind, Severity};

/// Runs all checks and returns their findings, most severe first.
pub fn findings(status: &Status) -> Vec<Finding> {
    let checks = [
        members::check,
        standbys::check,
        capacity::check,
        nodes::check,
        nodes::check_clocks,
        data::check_backups,
        data::check_queues,
        data::check_migrations,
        rivals::check,
        shards::check,
    ];
    let mut found: Vec<_> = checks.iter().flat_map(|check| check(status)).collect();
    found.iter_mut().for_each(|finding| append_host_to_advice(status, finding));
    found.sort_by_key(|finding| Reverse(finding.severity));
    found
}

/// Returns the ids of the warnings and critical findings that a shard reports to the other shards.
/// The checks in `shards.rs` are skipped. Otherwise, two shards would keep reporting each other's
/// `shard-trouble` after its cause was gone.
pub fn problems_of_shard(status: Status) -> Vec<String> {
    let found = findings(&Status { shards: Vec::new(), ..status });
    let problems = found.iter().filter(|finding| finding.severity.is_problem());
    BTreeSet::from_iter(problems.map(|it| it.id.name())).into_iter().map(str::to_owned).collect()
}

/// Appends the node's host to the advice, because the advice can be read on any host but must be
/// carried out on the node's own.
fn append_host_to_advice(status: &Status, finding: &mut Finding) {
    if let Some(node) = &finding.node
        && let Some(host) = status.host_of(node)
        && !finding.advice.contains(&host.to_string())
    {
        finding.advice += &format!(" ({node} is on {host})");
    }
}

/// Builds a status from the report of a single server. The other servers have no reports and are
/// assumed to be live, so [`findings`] skips the checks that would need their reports.
pub fn status_of_server(report: &Report) -> Status {
    let mut status = Status::of_servers(std::slice::from_ref(report));
    for server in status.servers.values_mut().filter(|server| server.said.is_none()) {
        server.state = State::Live;
    }
    status
}

/// Returns the only finding to show when a node does not provide a status.
pub fn no_reply_finding() -> Finding {
    Finding::new(
        Kind::NoAnswer,
        "the node does not report its status",
        "a server reads its disk first when it starts; if this persists, look at its \
             server.log",
    )
}

/// Returns whether the cluster is healthy, meaning that all findings are hints.
pub fn is_healthy(findings: &[Finding]) -> bool {
    !findings.iter().any(|finding| finding.severity.is_problem())
}

//! Notifies a supervisor such as systemd when this node's start is complete, and of its state
//! afterwards.
//!
//! `systemctl restart` then returns only once the node is ready, so that the next server may be
//! stopped. A node must not, however, wait for others that are started only after it. The rules
//! are:
//!
//! - The start is complete as soon as the node is ready, as `/ready` reports.
//! - While the node reads its disk or catches up, the start continues, however long that takes.
//! - If the node is new and has not heard of a cluster, the start is complete after two seconds,
//!   because the other nodes may not exist yet.
//! - If the node cannot reach a leader, the start is complete after ten seconds in that state,
//!   because the other nodes may be down too.
//! - If the node cannot write, or serves no clients, the start never completes. It fails when the
//!   supervisor times out.

use std::time::{Duration, Instant};

use base::os::systemd;
use cluster::readiness::WaitingFor;

use crate::node::Node;

/// How long a new node waits to hear of a cluster before its start counts as complete.
const CLUSTER_TIMEOUT: Duration = Duration::from_secs(2);

/// How long a node that knows its cluster waits for a leader before its start counts as complete.
const LEADER_TIMEOUT: Duration = Duration::from_secs(10);

/// The interval between readiness checks, during the start and afterwards.
const POLL_AT_START: Duration = Duration::from_millis(100);
const POLL: Duration = Duration::from_secs(1);

/// Reports the start and the state of `node` until the future is dropped. Returns immediately if
/// there is no supervisor.
pub async fn report_start(node: Node) {
    let mut last_status = String::new();
    let mut start = Start::default();
    while systemd::is_supervised() {
        let (needs, status) = match node.ready().await {
            Ok(()) => (None, "takes clients".to_owned()),
            Err(not_ready) => (Some(not_ready.needs), not_ready.why),
        };
        systemd::set_stuck(needs == Some(WaitingFor::Operator));
        if systemd::is_waiting_for_startup() && start.is_complete(Instant::now(), needs) {
            systemd::started(&status);
            last_status = status;
        } else if status != last_status {
            systemd::status(&status);
            last_status = status;
        }
        tokio::time::sleep(if systemd::is_waiting_for_startup() { POLL_AT_START } else { POLL })
            .await;
    }
}

#[derive(Default)]
struct Start {
    /// The time since which the node has been waiting for other nodes.
    alone_since: Option<Instant>,
}

impl Start {
    /// Returns whether the start counts as complete, given what the node `needs` now. `None` means
    /// that it is ready.
    fn is_complete(&mut self, now: Instant, needs: Option<WaitingFor>) -> bool {
        let since = self.alone_since.take().unwrap_or(now);
        let timeout = match needs {
            None => return true,
            Some(WaitingFor::Time | WaitingFor::Operator) => return false,
            Some(WaitingFor::Cluster) => CLUSTER_TIMEOUT,
            Some(WaitingFor::Leader) => LEADER_TIMEOUT,
        };
        self.alone_since = Some(since);
        now - since > timeout
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_time_without_a_leader_completes_the_start_of_a_node_that_is_not_ready() {
        let began = Instant::now();
        let mut start = Start::default();
        for (second, needs, expected) in [
            (0, WaitingFor::Leader, false),
            (1, WaitingFor::Time, false),
            (600, WaitingFor::Time, false),
            (700, WaitingFor::Operator, false),
            // Time spent catching up does not count toward the timeout.
            (701, WaitingFor::Cluster, false),
            (704, WaitingFor::Leader, false),
            (711, WaitingFor::Leader, false),
            (712, WaitingFor::Leader, true),
        ] {
            let now = began + Duration::from_secs(second);
            assert_eq!(start.is_complete(now, Some(needs)), expected, "{second}");
        }
    }
}

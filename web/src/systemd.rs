//! Tells the supervisor, such as systemd, when the start of this node is complete, and its state
//! from then on.
//!
//! So `systemctl restart` returns once the node is ready, and the next server may stop. But a node
//! must not wait for others that are started only after it:
//!
//! | the node | its start is complete |
//! | --- | --- |
//! | is ready, as `/ready` says | yes |
//! | reads its disk, or catches up | not yet, however long that takes |
//! | is new, and hears of no cluster | after two seconds: the other nodes may not be there |
//! | reaches no leader | after ten seconds of that: the others may be down, too |
//! | cannot write, or serves no clients | no: the start fails when the supervisor's time is up |

use std::time::{Duration, Instant};

use base::os::systemd;
use cluster::readiness::Needs;

use crate::node::Node;

/// A new node waits so long to hear of a cluster.
const CLUSTER_WITHIN: Duration = Duration::from_secs(2);

/// A node that knows its cluster waits so long for a leader.
const LEADER_WITHIN: Duration = Duration::from_secs(10);

/// The time between two looks at the node: during its start, and later.
const POLL_AT_START: Duration = Duration::from_millis(100);
const POLL: Duration = Duration::from_secs(1);

/// Reports the start and the state of `node` until it is dropped. Ends at once if there is no
/// supervisor.
pub async fn report_start(node: Node) {
    let (mut told, mut start) = (String::new(), Start::default());
    while systemd::listens() {
        let (needs, status) = match node.ready().await {
            Ok(()) => (None, "takes clients".to_owned()),
            Err(not) => (Some(not.needs), not.why),
        };
        systemd::set_stuck(needs == Some(Needs::Operator));
        if systemd::waits() && start.is_complete(Instant::now(), needs) {
            systemd::started(&status);
            told = status;
        } else if status != told {
            systemd::status(&status);
            told = status;
        }
        tokio::time::sleep(if systemd::waits() { POLL_AT_START } else { POLL }).await;
    }
}

#[derive(Default)]
struct Start {
    /// Since when the node has been waiting for others.
    alone_since: Option<Instant>,
}

impl Start {
    /// Takes what the node `needs` now; `None` if it is ready.
    fn is_complete(&mut self, now: Instant, needs: Option<Needs>) -> bool {
        let since = self.alone_since.take().unwrap_or(now);
        let timeout = match needs {
            None => return true,
            Some(Needs::Time | Needs::Operator) => return false,
            Some(Needs::Cluster) => CLUSTER_WITHIN,
            Some(Needs::Leader) => LEADER_WITHIN,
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
        let (began, mut start) = (Instant::now(), Start::default());
        for (second, needs, expected) in [
            (0, Needs::Leader, false),
            (1, Needs::Time, false),
            (600, Needs::Time, false),
            (700, Needs::Operator, false),
            // The time that it has spent on catching up does not count.
            (701, Needs::Cluster, false),
            (704, Needs::Leader, false),
            (711, Needs::Leader, false),
            (712, Needs::Leader, true),
        ] {
            let now = began + Duration::from_secs(second);
            assert_eq!(start.is_complete(now, Some(needs)), expected, "{second}");
        }
    }
}

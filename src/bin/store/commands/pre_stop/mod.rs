//! `store pre-stop`: the preStop hook of the Helm chart and of the Kubernetes manifests.
//!
//! Our StatefulSets need `podManagementPolicy: Parallel`, because no server is ready until a
//! majority runs. With that policy, a rolling update waits only for pods with higher numbers. It
//! deletes a ready pod even if a lower-numbered one is down, and it ignores disruption budgets.
//!
//! A deleted pod keeps running until its hook returns. So this command returns only once the
//! cluster can do without the pod. The controller updates no further pod meanwhile.
//!
//! | module | contents |
//! | --- | --- |
//! | `peers` | finds the nodes that could take over from this pod, and checks their readiness |
//! | `presence` | lets the hooks of pods that are deleted at the same time find each other |
//! | `decision` | decides when the pod may stop |

mod decision;
mod peers;
mod presence;

use std::time::{Duration, Instant};

use decision::{Countdown, Verdict};
use host::data_dir::DataDir;
use host::output::{CommandResult, Failure, say};
use peers::OwnNode;
use presence::Presence;

use crate::command_line::PreStopArgs;

/// The pause between two checks of the cluster.
const POLL_INTERVAL: Duration = Duration::from_millis(400);

/// Runs `store pre-stop`.
pub(crate) fn run(args: &PreStopArgs) -> CommandResult {
    let began = Instant::now();
    // The pod needs the delay even if the check fails, so that it can leave its services first.
    let finish_delay = || std::thread::sleep(args.delay.saturating_sub(began.elapsed()));
    match DataDir::at(args.data_dir.dir()).and_then(|dir| OwnNode::find(&dir)) {
        Ok(Some(mut own)) => {
            let mut presence = Presence::announce(&own.name, own.ip, args.port);
            let outcome = wait_until_spare(&mut own, &mut presence, args.wait);
            presence.announce_stopping();
            finish_delay();
            outcome
        }
        without_node => {
            finish_delay();
            without_node.map(drop)
        }
    }
}

/// Waits until the cluster can do without `own`, for at most `timeout`.
fn wait_until_spare(
    own: &mut OwnNode,
    presence: &mut Presence,
    timeout: Duration,
) -> CommandResult {
    let began = Instant::now();
    let mut countdown = Countdown::default();
    let mut reported = None;
    loop {
        let verdict = own.survey(presence).map_or(Verdict::Outage, |group| group.verdict());
        if countdown.has_elapsed(&verdict, began.elapsed()) {
            return Ok(());
        }
        if let Verdict::Needed(why) = verdict {
            let name = &own.name;
            if began.elapsed() >= timeout {
                return Err(Failure::refused(format!(
                    "the cluster still needs {name} after {} s, because {why}. Expect an outage \
                     until this pod is back; `store status` in another pod shows what to repair",
                    timeout.as_secs()
                )));
            }
            if reported.as_ref() != Some(&why) {
                say!("{name} keeps running, because {why}.");
                reported = Some(why);
            }
        }
        std::thread::sleep(POLL_INTERVAL);
    }
}

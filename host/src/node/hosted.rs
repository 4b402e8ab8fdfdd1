//! The life cycle of a *hosted* node, which shares the process of `store redis-server`.
//!
//! A dedicated thread starts the node and waits for it to end. The node restarts by the rules of
//! [`auto_restart`](super::auto_restart), but without a re-exec, so that the other node keeps
//! running.

use std::sync::Arc;

use base::os::sync::locked;
use config::{Config, NodeKind};
use tracing::error;

use super::announce::Announcement;
use super::auto_restart::{STABLE_AFTER, pause_after};
use super::placement::{Hosting, Placement};
use super::{lifecycle, load_balancer, server};
use crate::data_dir::launcher::Launcher;
use crate::data_dir::{DataDir, Node, last_exit};
use crate::output::CommandResult;
use crate::process::{handover, reexec};

/// Runs a node until it is stopped or must stay down. The caller must hold the lock on the node's
/// directory.
pub fn run(
    kind: NodeKind,
    options: &Config,
    data_dir: &DataDir,
    node: &Node,
    hosting: &Arc<Hosting>,
) {
    let placement = &Placement::Hosted(Arc::clone(hosting));
    let serve = || match kind {
        NodeKind::LoadBalancer => load_balancer::serve(options, data_dir, node, placement, None),
        NodeKind::Server => server::serve(options, data_dir, node, placement, None),
    };

    // A node without a disk is not restarted, and has no directory to keep records in.
    if hosting.memory.is_some() {
        return lifecycle::report_exit(node, &serve(), placement);
    }
    Launcher::record(&node.dir, None);
    handover::take_from_keeper(&node.dir);
    let result = keep_running(node, hosting, serve);
    handover::finish(&node.dir);
    lifecycle::report_exit(node, &result, placement);
}

/// Calls `serve`, and calls it again after each transient failure, with a growing pause. Returns
/// the failure if it is permanent, or if the node has never served.
fn keep_running(
    node: &Node,
    hosting: &Hosting,
    serve: impl Fn() -> CommandResult,
) -> CommandResult {
    let mut failures = 0;
    while let Err(failure) = serve() {
        if locked(&hosting.serving_since)
            .take()
            .is_some_and(|since| since.elapsed() >= STABLE_AFTER)
        {
            failures = 0;
        }
        let has_ever_served = reexec::has_served() || !matches!(node.settings(), Ok(None));
        let pause = (failure.is_transient && has_ever_served).then(|| pause_after(failures));
        last_exit::record(node, &failure.message, pause);
        let Some(pause) = pause else { return Err(failure) };
        error!(name = node.name, ?pause, "restarts after a pause: {failure}");
        let _ = hosting.announcements.send(Announcement::Waits { why: failure.message });
        let stopped = async { tokio::time::timeout(pause, hosting.stop.cancelled()).await };
        if hosting.runtime.block_on(stopped).is_ok() {
            break;
        }
        reexec::HOSTED_HAS_SERVED.set(true);
        failures += 1;
    }
    Ok(())
}

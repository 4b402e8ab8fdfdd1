//! Tests `store pre-stop` without Kubernetes. `tests/shipping/helm/rolling_updates.rs` runs it as a
//! hook.

use support::cluster::{PATIENCE, TestCluster};
use support::eventually;
use support::ports::free_port;

#[test]
fn pre_stop_times_out_unless_the_peers_form_a_majority() {
    let mut cluster = TestCluster::start(3);
    // In a directory with several servers, the command acts for the last one.
    let command = format!("pre-stop --port {}", free_port());
    cluster.stop("srv-1");
    // On a busy machine, the other two servers may look unready for a while, too.
    eventually("the command names the missing server", PATIENCE, || {
        let finished = cluster.store(&format!("{command} --wait 1s"));
        let is_refused = finished.code == 1
            && finished
                .err
                .contains("the cluster still needs srv-3 after 1 s, because srv-1 is not");
        if is_refused { Ok(()) } else { Err(finished.out + &finished.err) }
    });
    cluster.start_server("srv-1");
    cluster.store(&command).expect(0);
}

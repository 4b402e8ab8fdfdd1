//! Checks that nodes of a release without standby support never make a standby a voter.

use support::cluster::{PATIENCE, TestCluster};
use support::eventually;
use support::ports::free_port;
use support::releases::Release;

pub(super) fn admit_after_upgrade(from: Release) {
    let Some(old) = from.programs() else { return };
    let ports = || format!("--cport {} --sport {}", free_port(), free_port());
    let mut cluster = TestCluster::empty(2);
    cluster.start_lb_as(&[], "--http off");
    cluster.start_server_as(&old.prefix(), "srv-1", &ports());
    cluster.start_server_as(&[], "srv-2", &ports());
    cluster.wait_for_servers(2);
    cluster.start_server_as(&[], "far", &format!("--standby {}", ports()));
    for (leader, why) in
        [("srv-1", "a release that has standbys"), ("srv-2", "standbys need the new program")]
    {
        eventually(why, PATIENCE, || {
            cluster.store(&format!("transfer {leader}"));
            let log = cluster.server("far").log_text();
            log.find(why).ok_or(log)
        });
    }
    cluster.stop("srv-1");
    cluster.start_server_as(&[], "srv-1", "");
    eventually("it stands by", PATIENCE, || {
        let status = cluster.store("status").out;
        status.find("Standby far: 0.0 s").ok_or(status)
    });
}

//! Tests installing, resizing and rolling back a Helm release with shards. Requires root, `ip` and
//! `nft`.

use std::net::SocketAddr;

use support::eventually;

use super::cluster::{Cluster, SETTLES_WITHIN, with_cluster};
use super::kubelet::IPV4;
use super::play::log_in;

/// Waits until the first shard redirects `foo` to the pod of the second, and returns that pod's reply.
fn follow_redirection(cluster: &Cluster, line: &str) -> String {
    let password = cluster.password();
    let address = |service| {
        let pod = cluster.api.endpoints(service).pop().ok_or("the service has no pod")?;
        Ok::<SocketAddr, String>(pod.port("tcp-redis"))
    };
    eventually("the first shard knows the second", SETTLES_WITHIN, || {
        let second = address("store-shard-2")?;
        match log_in(address("store")?, &password).ask(line) {
            reply if reply == format!("-MOVED 12182 {second}") => {
                Ok(log_in(second, &password).ask(line))
            }
            reply => Err(reply),
        }
    })
}

#[test]
fn shards_reconnect_after_pod_restarts_and_resize_on_upgrade_and_rollback() {
    with_cluster(IPV4, |cluster| {
        cluster.set_values("shards: 2\narchitecture: standalone\nnetworkPolicy: {enabled: true}");
        cluster.upgrade("--wait");
        assert_eq!(follow_redirection(cluster, "SET foo 1"), "+OK");

        cluster.run("kubectl delete pod store-0 store-shard-2-0");
        cluster.run("kubectl rollout status statefulset/store statefulset/store-shard-2");
        assert_eq!(follow_redirection(cluster, "GET foo"), "1");

        let expect_shards = |cluster: &Cluster, count| {
            let status = cluster.run("kubectl exec store-0 -- store status").out;
            assert_eq!(status.matches(" serving ").count(), count, "{status}");
            assert!(!status.contains(" none ") && !status.contains("not served"), "{status}");
        };
        cluster.upgrade("--set shards=3 --wait");
        expect_shards(cluster, 3);
        for (revision, count) in [(1, 2), (2, 3), (2, 3)] {
            cluster.run(&format!("helm rollback store {revision} --wait"));
            expect_shards(cluster, count);
        }
        for count in [2, 1] {
            cluster.upgrade(&format!("--set shards={count} --wait"));
            expect_shards(cluster, count);
        }
        let first = cluster.api.endpoints("store").pop().unwrap().port("tcp-redis");
        assert_eq!(log_in(first, &cluster.password()).ask("GET foo"), "1");
    });
}

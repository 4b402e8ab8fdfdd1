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
            // The fourth column of the table of shards has the slots.
            let mut rows = status.lines().filter(|line| line.contains(" serving "));
            assert!(rows.all(|row| row.split_whitespace().nth(3) != Some("none")), "{status}");
            assert!(!status.contains("does not serve"), "{status}");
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
            let sets = cluster.run("kubectl get statefulsets -o name").out;
            assert_eq!(sets.lines().count(), count, "drained shards are deleted: {sets}");
        }
        let first = cluster.api.endpoints("store").pop().unwrap().port("tcp-redis");
        assert_eq!(log_in(first, &cluster.password()).ask("GET foo"), "1");
    });
}

#[test]
fn a_timed_out_upgrade_can_be_lowered_and_a_rollback_keeps_shards_with_slots() {
    with_cluster(IPV4, |cluster| {
        cluster.set_values("architecture: standalone");
        cluster.upgrade("--wait");
        let ask_first = |line| {
            let first = cluster.api.endpoints("store").pop().unwrap().port("tcp-redis");
            log_in(first, &cluster.password()).ask(line)
        };
        assert_eq!(ask_first("SET foo 1"), "+OK");

        // No volume satisfies this claim, so the third shard never runs.
        let claim = r#"{"apiVersion": "v1", "kind": "PersistentVolumeClaim",
            "metadata": {"name": "data-store-shard-3-0"},
            "spec": {"accessModes": ["ReadWriteOnce"], "resources": {"requests": {"storage": "1Pi"}}}}"#;
        cluster.run(&format!("echo '{claim}' | kubectl create -f -"));
        cluster.try_upgrade("--set shards=3 --timeout 3s").expect(1);
        assert_eq!(ask_first("GET foo"), "1");
        cluster.upgrade("--set shards=2 --wait");

        // Clients keep using the first service, wherever their database is.
        cluster.run("kubectl exec store-0 -- store shards move --database 0 --to 2");
        assert_eq!(ask_first("GET foo"), "1");
        cluster.run("kubectl exec store-0 -- store shards move --database 0 --to 1");
        cluster.upgrade("--set shards=2 --set clusterClients=true --wait");
        assert_eq!(follow_redirection(cluster, "GET foo"), "1");

        // The first revision has no hook that could drain the second shard.
        cluster.run("helm rollback store 1 --wait");
        assert_eq!(follow_redirection(cluster, "GET foo"), "1");
        cluster.upgrade("--set shards=0 --wait");
        assert_eq!(ask_first("GET foo"), "1");
        assert_eq!(cluster.run("kubectl get statefulsets -o name").out, "statefulset.apps/store\n");
    });
}

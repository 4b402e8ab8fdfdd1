//! Tests rolling updates by the real StatefulSet controller while a pod is down, for both the chart
//! and the plain manifests. With `podManagementPolicy: Parallel`, the controller deletes the
//! highest-numbered pod regardless of the state of the others.

use std::time::{Duration, Instant};

use serde_json::Value;
use support::resp::Redis;
use support::{eventually, http};

use super::CHART;
use super::cluster::{Cluster, SETTLES_WITHIN, with_cluster};
use super::kubelet::IPV4;
use super::play::{expect_everywhere, while_counting};

/// Longer than any of the timers after which a hook lets its pod stop.
const HOLD_FOR: Duration = Duration::from_secs(15);

/// Deletes pods, and leaves their replacements without a machine until [`uncordon`].
fn take_down(cluster: &Cluster, pods: &str) {
    cluster.run(&format!("kubectl cordon -l kubernetes.io/hostname; kubectl delete pod {pods}"));
}

fn uncordon(cluster: &Cluster) {
    cluster.run("kubectl uncordon -l kubernetes.io/hostname");
}

/// Waits until the controller has deleted `pod`. Then asserts that the pod keeps running, and that
/// it takes writes at its port 6379 or 5002.
fn expect_held(cluster: &Cluster, pod: &str, port: u16, password: &str) {
    let get = || cluster.api.call("GET", &format!("pods/{pod}"), &Value::Null);
    let deleted = eventually("the pod is deleted", SETTLES_WITHIN, || {
        let pod = get();
        if pod["metadata"]["deletionTimestamp"].is_string() {
            Ok(pod)
        } else {
            Err(pod.to_string())
        }
    });
    let ip = deleted["status"]["podIP"].as_str().unwrap().parse().unwrap();
    let mut client = Redis::open(std::net::SocketAddr::new(ip, port)).unwrap();
    assert_eq!(client.call(&["AUTH", password]), "+OK");
    let began = Instant::now();
    while began.elapsed() < HOLD_FOR {
        let reply = client.try_call(&["SET", "held", pod]);
        assert_eq!(reply.ok().as_deref(), Some("+OK"), "{pod} stopped while the cluster needed it");
        std::thread::sleep(Duration::from_millis(200));
    }
    assert_eq!(get()["metadata"]["uid"], deleted["metadata"]["uid"]);
}

/// Asserts that the HTTP ports of a service's pods show other machines nothing but the probes.
fn expect_only_probes(cluster: &Cluster, service: &str, ports: &[u16]) {
    for pod in cluster.api.endpoints(service) {
        for &port in ports {
            let status = |path| http::get((pod.ip, port).into(), path).unwrap().status;
            assert_eq!(["/health", "/", "/metrics"].map(status), [200, 403, 403], "port {port}");
        }
    }
}

#[test]
fn an_update_of_rendered_manifests_keeps_the_majority_while_the_first_pod_is_down() {
    with_cluster(IPV4, |cluster| {
        let apply = |flags: &str| {
            let render = format!("helm template store {CHART} -f values.yaml {flags}");
            cluster.run(&format!("{render} | kubectl apply -f -"));
        };
        cluster.run(
            "kubectl create secret generic key --from-literal=cluster.key=$(openssl rand -hex 32)",
        );
        cluster.set_values("auth: {password: secret}\nclusterKey: {existingSecret: key}");
        apply("");
        cluster.wait_for_rollout();
        cluster.wait_until_well(3);
        expect_only_probes(cluster, "store", &[5080, 7080]);
        while_counting(cluster, || {
            take_down(cluster, "store-0");
            apply("--set maxmemory=100mb");
            expect_held(cluster, "store-2", 6379, "secret");
            uncordon(cluster);
            cluster.wait_for_rollout();
            cluster.wait_until_well(3);
            // Two pods that are deleted together stop one after the other.
            cluster.run("kubectl delete pod store-0 store-1");
            cluster.wait_for_rollout();
            cluster.wait_until_well(3);
        });
        expect_everywhere(cluster, "CONFIG GET maxmemory", "[maxmemory, 104857600]");

        // Pods do not wait for each other if all of them are deleted, even if one is down.
        take_down(cluster, "store-0");
        cluster.run("kubectl delete pods --all");
        uncordon(cluster);
        cluster.wait_for_rollout();
        cluster.wait_until_well(3);

        // The manual's way to stop a pod that waits.
        take_down(cluster, "store-0");
        cluster.run("kubectl delete pod store-2 --wait=false");
        cluster.shell("kubectl exec store-2 -- store down");
        cluster.wait_for("kubectl get pod store-2", |out| out.contains("Pending"));
        uncordon(cluster);
        cluster.wait_for_rollout();
        cluster.wait_until_well(3);
        expect_everywhere(cluster, "GET held", "store-2");
    });
}

#[test]
fn last_released_chart_upgrades_with_reused_values_and_keeps_the_majority() {
    let Some(released) = support::releases::LAST.source().map(|source| source.join(CHART)) else {
        return;
    };
    with_cluster(IPV4, |cluster| {
        cluster.run(&format!("helm install store {} -f values.yaml", released.display()));
        cluster.wait_for_rollout();
        cluster.wait_until_well(3);
        while_counting(cluster, || {
            take_down(cluster, "store-0");
            cluster
                .run(&format!("helm upgrade store {CHART} --reuse-values --set maxmemory=100mb"));
            expect_held(cluster, "store-2", 6379, &cluster.password());
            uncordon(cluster);
            cluster.wait_for_rollout();
            cluster.wait_until_well(3);
        });
        expect_everywhere(cluster, "CONFIG GET maxmemory", "[maxmemory, 104857600]");
    });
}

#[test]
fn an_update_of_the_plain_manifests_keeps_the_majority_and_a_load_balancer() {
    with_cluster(IPV4, |cluster| {
        cluster.follow("On Kubernetes");
        let users =
            cluster.run("kubectl get secret store-users -o jsonpath={.data.users} | base64 -d");
        let password = users.out.strip_prefix("default:").unwrap();
        for (set, last, port) in [("store", "store-2", 7001), ("store-lb", "store-lb-1", 5002)] {
            let wait_for_rollout = || cluster.run(&format!("kubectl rollout status sts/{set}"));
            wait_for_rollout();
            take_down(cluster, &format!("{set}-0"));
            cluster.run(&format!("kubectl rollout restart sts/{set}"));
            expect_held(cluster, last, port, password);
            uncordon(cluster);
            wait_for_rollout();
        }
        expect_only_probes(cluster, "store-lb", &[5080]);
        let lb = cluster.api.endpoints("store-lb")[0].port("clients");
        let login = format!("AUTH {password}");
        Redis::open(lb).unwrap().expect(&[(&login, "+OK"), ("GET held", "store-lb-1")]);
        cluster.run("kubectl delete -f packaging/kubernetes/store.yaml --cascade=foreground");
    });
}

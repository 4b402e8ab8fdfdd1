//! Provides Kubernetes as a user of the chart sees it: a shell with `helm` and `kubectl`. The API
//! server, controllers and scheduler are real, and run in their own network.

use std::fs;
use std::net::{SocketAddr, TcpStream};
use std::os::unix::fs::symlink;
use std::time::Duration;

use serde_json::{Value, json};
use support::cluster::PATIENCE;
use support::ports::free_port;
use support::process::{Finished, assert_no_panic, finish};
use support::{Stop, eventually, has, places, skipped};

use super::api::{Api, list, text};
use super::kubelet::{Kubelet, Subnet};
use super::{CHART, PLAY};
use crate::api_server::{self, ApiServer};
use crate::kubernetes::commands;

const CONTROLLERS: &str = "statefulset,job,endpointslice,disruption,garbagecollector,serviceaccount,\
                           persistentvolume-binder,pvc-protection";

/// `kubectl exec POD -- COMMAND` would need a real kubelet.
const SHELL: &str = r#"
    kubectl() { if [ "$1" = exec ]; then sh "$2.exec" "${@:4}"; else command kubectl "$@"; fi; }
    set -eo pipefail
"#;

/// These values only save time.
const VALUES: &str = "
preStopSeconds: 2
startupProbe: {periodSeconds: 1}
readinessProbe: {periodSeconds: 1}
";

/// A leader removes a server after 30 s of silence, but does not count its own waits for a processor.
pub(super) const SETTLES_WITHIN: Duration = PATIENCE.saturating_mul(3);

pub(super) struct Cluster {
    server: ApiServer,
    pub(super) api: Api,
}

/// Runs a test on an empty cluster.
pub(super) fn with_cluster(subnet: Subnet, test: impl FnOnce(&Cluster)) {
    let more = ["helm", "kube-controller-manager", "kube-scheduler", "openssl", "redis-cli"];
    if !has(&[&api_server::PROGRAMS[..], &more].concat(), PLAY) {
        return;
    }
    let _places = places::several(2);
    let hub = match netpath::Namespace::create() {
        Ok(hub) => hub,
        Err(why) => return skipped(PLAY, why, "Install iproute2, and run this as root"),
    };
    hub.enter().unwrap();
    let cluster = Cluster::start(subnet);
    let kubelet = Kubelet::new(cluster.api, cluster.server.dir().to_owned(), hub, subnet);
    std::thread::scope(|scope| {
        let _stop = Stop(&kubelet.ends);
        scope.spawn(|| kubelet.run());
        test(&cluster);
    });
}

impl Cluster {
    fn start(subnet: Subnet) -> Cluster {
        let mut server = ApiServer::start(subnet.loopback.parse().unwrap());
        let alone = "--kubeconfig kubeconfig --leader-elect=false --secure-port 0";
        server.daemon("kube-controller-manager", &format!("{alone} --controllers {CONTROLLERS}"));
        // The scheduler can miss that a pod's claim has become bound, and by default tries such a
        // pod again only after five minutes.
        let retry = "--pod-max-in-unschedulable-pods-duration 5s";
        server.daemon("kube-scheduler", &format!("{alone} {retry}"));
        let api = Api(SocketAddr::from(([127, 0, 0, 1], free_port())));
        server.daemon("kubectl", &format!("proxy --port {}", api.0.port()));
        eventually("the proxy listens", PATIENCE, || {
            TcpStream::connect(api.0).map_err(|it| it.to_string())
        });
        // Most machines are in one zone.
        for (number, zone) in "aaaaaaaabc".chars().enumerate() {
            let name = format!("machine-{number}");
            let labels =
                json!({ "kubernetes.io/hostname": name, "topology.kubernetes.io/zone": zone });
            let status = json!({ "capacity": { "cpu": "8", "memory": "32Gi", "pods": "10" } });
            let metadata = json!({ "name": name, "labels": labels });
            api.create("/api/v1/nodes", &json!({ "metadata": metadata, "status": status }));
            let spec = json!({
                "capacity": { "storage": "100Gi" },
                "accessModes": ["ReadWriteOnce", "ReadWriteMany"],
                "hostPath": { "path": "/unused" },
            });
            let metadata = json!({ "name": format!("volume-{number}") });
            api.create("/api/v1/persistentvolumes", &json!({ "metadata": metadata, "spec": spec }));
        }
        symlink(support::root().join("packaging"), server.dir().join("packaging")).unwrap();
        let cluster = Cluster { server, api };
        cluster
            .run("kubectl label namespace default pod-security.kubernetes.io/enforce=restricted");
        cluster.set_values("");
        cluster
    }

    /// Writes the user's `values.yaml`.
    pub(super) fn set_values(&self, values: &str) {
        fs::write(self.server.dir().join("values.yaml"), format!("{VALUES}{values}")).unwrap();
    }

    pub(super) fn shell(&self, line: &str) -> Finished {
        eprintln!("{} $ {line}", jiff::Timestamp::now());
        // `kubectl delete` would wait for ever if the kubelet has failed.
        finish(self.server.command("timeout").args(["4m", "bash", "-c", &format!("{SHELL}{line}")]))
    }

    /// Runs a line that must succeed.
    pub(super) fn run(&self, line: &str) -> Finished {
        self.shell(line).expect(0)
    }

    /// Runs the commands of a section of the manual's page.
    pub(super) fn follow(&self, section: &str) {
        for line in commands(section).iter().filter(|line| !line.starts_with("docker ")) {
            self.run(line);
        }
    }

    /// Installs or upgrades the release `store`, without waiting for its pods.
    pub(super) fn try_upgrade(&self, flags: &str) -> Finished {
        self.shell(&format!("helm upgrade --install store {CHART} -f values.yaml {flags}"))
    }

    pub(super) fn upgrade(&self, flags: &str) {
        assert_eq!(self.try_upgrade(flags).expect(0).err, "", "no warnings");
        self.wait_for_rollout();
    }

    pub(super) fn wait_for_rollout(&self) {
        self.run("kubectl rollout status statefulset/store --timeout=2m");
    }

    pub(super) fn password(&self) -> String {
        self.run("kubectl get secret store -o jsonpath={.data.redis-password} | base64 -d").out
    }

    /// Runs a line until its output is as `wanted`.
    pub(super) fn wait_for(&self, line: &str, wanted: impl Fn(&str) -> bool) {
        eventually(line, SETTLES_WITHIN, || {
            let finished = self.shell(line);
            if wanted(&finished.out) {
                return Ok(());
            }
            std::thread::sleep(Duration::from_millis(500));
            Err(finished.out + &finished.err)
        });
    }

    /// Waits until just so many pods vote and are in the service, and none reports a problem.
    pub(super) fn wait_until_well(&self, hosts: usize) {
        let wanted = Vec::from_iter((0..hosts).map(|number| format!("srv-store-{number}")));
        for number in 0..hosts {
            self.wait_for(&format!("kubectl exec store-{number} -- store status --json"), |out| {
                let status: Value = serde_json::from_str(out).unwrap_or_default();
                let servers = status["servers"].as_object().into_iter().flatten();
                let voters = servers.filter(|(_, it)| it["vote"] == "voter").map(|(name, _)| name);
                voters.eq(&wanted)
                    && list(&status["findings"]).iter().all(is_harmless)
                    && self.api.endpoints("store").len() == hosts
            });
        }
    }

    pub(super) fn zone_of(&self, pod: &str) -> String {
        let pod = self.api.get(&format!("pods/{pod}"));
        let node = self.api.get(&format!("/api/v1/nodes/{}", text(&pod["spec"]["nodeName"])));
        text(&node["metadata"]["labels"]["topology.kubernetes.io/zone"]).to_owned()
    }
}

/// Whether a finding is a hint, or only says that this machine is busy.
fn is_harmless(finding: &Value) -> bool {
    finding["severity"] == "hint" || text(&finding["cause"]).contains("has a problem: slow-")
}

impl Drop for Cluster {
    fn drop(&mut self) {
        if std::thread::panicking() {
            eprintln!(
                "{}",
                self.shell("kubectl get pods,pvc -o wide; grep -hv slow_log store-*.log").out
            );
        } else {
            assert_no_panic(&self.run("cat store-*.log").out);
        }
    }
}

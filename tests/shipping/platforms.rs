//! Validates our Kubernetes manifests with a real API server, and our alert rules and metrics with
//! `promtool`, if those programs are installed.

mod alerts;

use std::fs::{self, File};
use std::net::SocketAddr;
use std::path::Path;
use std::process::Stdio;

use support::cluster::{PATIENCE, TestCluster};
use support::places::beside_another;
use support::ports::free_port;
use support::process::{command, finish};
use support::{Running, eventually, has, http};

use crate::api_server::{self, ApiServer};

/// A file of this repository.
fn ours(path: &str) -> String {
    Path::new(env!("CARGO_MANIFEST_DIR")).join(path).display().to_string()
}

/// Starts a program, with its log in the folder.
fn daemon(dir: &Path, program: &str, line: &str) -> Running {
    let log = File::create(dir.join(format!("{program}.log"))).unwrap();
    let mut command = command(program, dir, &line.split_whitespace().collect::<Vec<_>>());
    Running::start(command.stdout(Stdio::null()).stderr(log))
}

#[test]
fn kubernetes_accepts_the_manifests() {
    if !has(&api_server::PROGRAMS, "a check of the manifests by Kubernetes") {
        return;
    }
    let _place = beside_another();
    let server = ApiServer::start([127, 0, 0, 1].into());
    let kubectl = |line: &str| server.kubectl(line);
    let manifests = ours("packaging/kubernetes/store.yaml");
    let applied = kubectl(&format!("apply --validate=strict -f {manifests}")).expect(0);
    assert_eq!(applied.err, "", "no warnings");
    applied.says("statefulset.apps/store created");
}

#[test]
fn prometheus_accepts_the_alerts_and_the_metrics() {
    if !has(&["promtool"], "a check of alerts and metrics by promtool") {
        return;
    }
    let mut cluster = TestCluster::empty(1);
    let rules = ours("docs/monitoring/alerts.yml");
    finish(&mut command("promtool", cluster.cwd(), &["check", "rules", &rules])).expect(0);

    let nodes = [(); 2].map(|()| SocketAddr::from(([127, 0, 0, 1], free_port())));
    cluster.start_lb_with(&format!("--http {}", nodes[0]));
    let ports = format!("--cport {} --sport {}", free_port(), free_port());
    cluster.start_server_with("srv-1", &format!("{ports} --http {}", nodes[1]));
    cluster.wait_for_servers(1);
    for node in nodes {
        eventually("the node is ready", PATIENCE, || {
            let metrics = http::get(node, "/metrics").unwrap().body;
            fs::write(cluster.cwd().join("metrics"), &metrics).unwrap();
            if metrics.contains("store_ready 1") { Ok(()) } else { Err(metrics) }
        });
        let check = "promtool check metrics < metrics";
        finish(&mut command("bash", cluster.cwd(), &["-c", check])).expect(0);
    }
}
